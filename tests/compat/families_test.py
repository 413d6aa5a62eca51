"""Logits, names of blocks and bytes of KV of every family are exactly those of earlier releases.

Each family is tried as a hub folder, as the GGUF file of llama.cpp's converter, and as the file that the release
quantized from a repository and kept. The record has that file's header; its weights are made again and compared.
"""

import hashlib
import json
import os
import pathlib
import tempfile
import unittest
from unittest import mock

import tiny_models
from arithmetic_test import observe_file
from harness import cli, digest, family_folder, gguf_file, packed, records, unpacked

TOKENS = 70  # More than a window, and than the original context of a scaled RoPE.
KV_TYPES = {"folder": "f16", "gguf": "int8", "kept": "k=int8,v=int4"}  # Latent attention has only f16.
COMMIT = "1" * 40


def run(*args):
    done = cli.kvasir(*args)
    assert done.returncode == 0, done.stderr.decode()


class Forms:
    """One family in its three forms. The folder is also the repository a/NAME in a hub's cache."""

    def __init__(self, name, work):
        self.name, self.work, self.family = name, pathlib.Path(work), tiny_models.family(name)
        self.folder = family_folder.write_folder(self.family, self.work / "folder")
        self.options = ["--ctx", "256", "--models-dir", str(self.work / "models")]
        self.variables = {"HF_HUB_CACHE": str(self.work / "hub"), "HF_HUB_OFFLINE": "1"}
        repo = self.work / "hub" / f"models--a--{name}"
        for part in ("blobs", "refs", f"snapshots/{COMMIT}"):
            (repo / part).mkdir(parents=True)
        (repo / "refs" / "main").write_text(COMMIT)
        for file in self.folder.iterdir():
            blob = repo / "blobs" / hashlib.sha256(file.read_bytes()).hexdigest()
            os.link(file, blob)
            (repo / "snapshots" / COMMIT / file.name).symlink_to(blob)

    def digest(self):
        files = [file.read_bytes() for file in sorted(self.folder.iterdir())]
        return digest(b"".join(files) + json.dumps(self.family.get("gguf_keys")).encode())

    def quantized(self, kind):
        path = self.work / f"{kind}.gguf"
        run("quantize", str(self.folder), str(path), kind, "--threads", "1")
        return gguf_file.read(path)

    def weights(self):
        return b"".join(gguf_file.padded(data) for _, _, data in self.quantized("Q8_0")[1].values())

    def kept_files(self):
        return {str(path.relative_to(self.work)): path.read_bytes() for path in self.work.glob("models/**/*.gguf")}

    def observe(self, form, block_count=None):
        model = f"a/{self.name}" if form == "kept" else str(self.folder)
        if form == "gguf":
            keys, tensors = self.quantized("F16")
            vocabulary = {key: value for key, value in keys.items() if key.startswith("tokenizer.")}
            model = str(self.work / "converted.gguf")
            pathlib.Path(model).write_bytes(gguf_file.file_bytes(vocabulary | self.family.get("gguf_keys", keys), tensors))
        kv_type = "f16" if "kv_lora_rank" in json.dumps(self.family["config"]) else KV_TYPES[form]
        with mock.patch.dict(os.environ, self.variables):
            seen = observe_file(model, [*self.options, "--kv-type", kv_type], TOKENS, block_count)
        return {**seen, "root": seen["root"][:16], "count": len(seen["blocks"]),
                "blocks": digest(json.dumps(seen["blocks"], sort_keys=True).encode())}


def observe_family(name):
    with tempfile.TemporaryDirectory() as work:
        forms = Forms(name, work)
        record = {"model": forms.digest(), **{form: forms.observe(form) for form in KV_TYPES}}
        [(path, data)], weights = forms.kept_files().items(), forms.weights()
        assert data.endswith(weights)
        return {**record, "weights": digest(weights), "header": packed({path: data.removesuffix(weights)})}


def observe():
    return {path.stem: observe_family(path.stem) for path in sorted(family_folder.GOLDEN.glob("*.json"))}


class FamiliesTest(unittest.TestCase):
    maxDiff = None

    def check(self, forms, record):
        self.assertEqual(forms.digest(), record["model"], "a recorded test model was changed; add a new one instead")
        weights = forms.weights()
        self.assertEqual(digest(weights), record["weights"], "quantizing gives other weights")
        [(path, header)] = unpacked(record["header"]).items()
        (forms.work / path).parent.mkdir(parents=True)
        (forms.work / path).write_bytes(header + weights)
        for form in KV_TYPES:
            with self.subTest(form):
                self.assertEqual(forms.observe(form, record[form]["count"]), record[form])
        self.assertTrue(forms.kept_files() == {path: header + weights}, "the kept file was made again")


def add_test(release, name, record):
    def test(self):
        with tempfile.TemporaryDirectory() as work:
            self.check(Forms(name, work), record)

    setattr(FamiliesTest, f"test_{name}_is_as_in_{release}", test)


def load_tests(loader, *_):
    for release, families in records("families").items():
        for name, record in families.items():
            add_test(release, name, record)
    return loader.loadTestsFromTestCase(FamiliesTest)


if __name__ == "__main__":
    unittest.main()
