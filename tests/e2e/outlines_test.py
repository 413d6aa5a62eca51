"""Every family by its name at an imitated hub, where Kvasir judges a model by an outline: its files without their weights.

The whole download is the judge. A family that reads a setting from a tensor fails here, until src/hub/model_outline.cc names that tensor.
"""

import json
import pathlib
import re
import struct
import unittest

from support.catalog import CatalogCase
from support.family_logits import golden_family
from support.models import encoder_folders, family_folder, image_folder, quantized_folders
import gguf_file

FIRST_PIECE = 256 << 10  # Kvasir always fetches this much of a file. Here, the header fills it, so all tensors lie beyond.
WEIGHTS = "model.safetensors"
FAMILIES = sorted(path.stem for path in family_folder.GOLDEN.glob("*.json"))


def with_long_header(weights):
    end = 8 + int.from_bytes(weights[:8], "little")
    assert end <= FIRST_PIECE
    return struct.pack("<Q", FIRST_PIECE - 8) + weights[8:end].ljust(FIRST_PIECE - 8) + weights[end:]


def gguf_with_long_header(path):
    keys, tensors = gguf_file.read(path)
    keys["general.description"] = [gguf_file.STRING, ""]
    header_bytes = len(gguf_file.file_bytes(keys, tensors)) - sum(len(gguf_file.padded(data)) for _, _, data in tensors.values())
    keys["general.description"][1] = " " * (FIRST_PIECE - header_bytes)
    return gguf_file.file_bytes(keys, tensors)


def files_in(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


class OutlinesTest(CatalogCase):
    def setUp(self):
        super().setUp()
        self.hub = self.use_hub({})

    def publish(self, name, files):
        if WEIGHTS in files:
            files = files | {WEIGHTS: with_long_header(files[WEIGHTS])}
        self.hub.repos[f"o/{name}", "main"] = files
        self.hub.sent.clear()
        self.hub.http.peeks.clear()
        return f"o/{name}"

    def report(self, model):
        """Without what follows the memory that is free at that moment, and without the folder that a message begins with."""
        report = json.loads(re.sub(r'"/[^":]+: ', '"', self.output("inspect", model, "--json")))
        return report | {"memory_plan": report["memory_plan"]["weight_bytes"], "context_tokens": None}

    def check(self, name, files):
        repo = self.publish(name, files)
        outlined = self.report(repo)
        self.assertFalse({WEIGHTS, "m-F16.gguf"} & set(self.hub.sent))
        self.assertLess(sum(self.hub.http.peeks), FIRST_PIECE + 1024)
        self.output("pull", repo)
        self.assertEqual(outlined, self.report(repo))

    def test_each_family_as_a_folder_and_as_a_gguf_file(self):
        for name in FAMILIES:
            with self.subTest(name):
                folder, file = family_folder.write_folder(golden_family(name), self.home / name), self.home / f"{name}.gguf"
                self.check(name, files_in(folder))
                self.output("quantize", folder, file, "F16", "--threads", 1)
                self.check(f"{name}-GGUF", {"m-F16.gguf": gguf_with_long_header(file)})

    def test_each_quantized_folder(self):
        for name in quantized_folders.FORMS:
            with self.subTest(name):
                quantized_folders.write_folder(name, self.home / name)
                self.check(name, files_in(self.home / name))

    def test_each_vision_model(self):
        for name in sorted(path.stem for path in image_folder.GOLDEN.glob("*.json")):
            with self.subTest(name):
                self.check(name, files_in(image_folder.write_folder(image_folder.load(name), self.home / name)))

    def test_each_text_encoder(self):
        golden = json.loads(encoder_folders.GOLDEN.read_text())
        for name, texts in encoder_folders.MODELS.items():
            with self.subTest(name):
                files = {file: data if isinstance(data, bytes) else json.dumps(data).encode() for file, data in texts.items()}
                self.check(re.sub(r"\W", "-", name), files | {WEIGHTS: encoder_folders.weights(golden[name]["shapes"])})

    def test_a_model_with_settings_in_its_tensors_starts_and_is_updated(self):
        def logits(model):
            return self.output("logits", model, "--tokens", "5,9", "--threads", 1)

        quantized_folders.write_folder("inkling2_loop", self.home / "inkling")
        family_folder.write_folder(golden_family("qwen4_exp"), self.home / "qwen4")
        for name, head_name in (("inkling", "unembed"), ("qwen4", "embed_tokens")):
            with self.subTest(name):
                path, results = pathlib.Path(self.home, name, WEIGHTS), []
                for _ in range(2):
                    results.append(logits(self.publish(name, files_in(path.parent))))
                    self.assertEqual(results[-1], logits(f"{path.parent}:Q8_0"))
                    weights = bytearray(path.read_bytes())
                    start = 8 + int.from_bytes(weights[:8], "little")
                    head = next(entry for key, entry in json.loads(weights[8:start]).items() if head_name in key)
                    weights[start + head["data_offsets"][0] + 1] ^= 0x80  # The sign of a weight.
                    path.write_bytes(weights)
                self.assertNotEqual(*results)


if __name__ == "__main__":
    unittest.main()
