"""Every family of models against Transformers, as a hub folder and as the GGUF file that llama.cpp's converter writes.

tools/make_hub_families.py has computed the expected results. To add a family, see tools/hub_families.py.
"""
import json
import math
import pathlib
import sys
import tempfile
import unittest
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import family_folder
from cli_harness import ProgramTest

REFERENCE_ERROR = 1e-3  # Of a logit. Transformers computes in float32.
FAST_KL = 1e-4  # The fast path keeps KV in F16.


def log_softmax(row: list[float]) -> list[float]:
    total = math.log(sum(math.exp(logit) for logit in row))
    return [logit - total for logit in row]


def divergence(expected: list[list[float]], found: list[list[float]]) -> float:
    """The mean KL divergence."""
    pairs = [pair for p, q in zip(expected, found, strict=True) for pair in zip(log_softmax(p), log_softmax(q), strict=True)]
    return sum(math.exp(p) * (p - q) for p, q in pairs) / len(expected)


class Families(ProgramTest):
    def logits(self, model: pathlib.Path, family: dict[str, Any], *options: str) -> list[list[float]]:
        result = self.works("logits", str(model), "--tokens", ",".join(map(str, family["tokens"])),
                            "--positions", ",".join(map(str, family["positions"])), *options)
        rows = json.loads(result.stdout)["positions"]
        return [[logit for _, logit in sorted(zip(row["ids"], row["logits"]))] for row in rows]

    def converted(self, folder: pathlib.Path, family: dict[str, Any]) -> pathlib.Path:
        """The converter's file: its keys, and Kvasir's tensors once their hashes have shown that they are the same."""
        path = folder.with_suffix(".gguf")
        self.works("quantize", str(folder), str(path), "F16", "--threads", "1")
        keys, tensors = family_folder.read_gguf(path)
        found = dict(family_folder.fingerprints(tensors))
        self.assertEqual(set(found), set(family["gguf_tensors"]))
        for kind, expected in family["gguf_tensors"].items():
            if isinstance(expected, str):
                self.assertEqual(found[kind], expected, kind)
                continue
            for ours, theirs in zip(found[kind], expected, strict=True):
                self.assertAlmostEqual(ours / theirs, 1, delta=1e-5, msg=kind)
        vocabulary = {key: value for key, value in keys.items() if key.startswith("tokenizer.")}
        path.write_bytes(family_folder.gguf(vocabulary | family["gguf_keys"], tensors))
        return path

    def check(self, family: dict[str, Any], work: pathlib.Path) -> None:
        folder = family_folder.write_folder(family, work / "model")
        gguf = self.converted(folder, family)
        for model in (folder, gguf):
            found = self.logits(model, family, "--reference", "--threads", "1")
            errors = [abs(a - b) for p, q in zip(family["logits"], found, strict=True) for a, b in zip(p, q, strict=True)]
            self.assertLess(max(errors), REFERENCE_ERROR, model.name)
            fast = self.logits(model, family, "--threads", "1")
            self.assertLess(divergence(family["logits"], fast), FAST_KL, model.name)
        self.assertEqual(self.logits(gguf, family, "--threads", "2", "--isa", "scalar"), fast)

        # Quantized weights run, and their bytes do not depend on threads.
        small = [work / "one.gguf", work / "three.gguf"]
        self.works("quantize", str(folder), str(small[0]), "Q8_0", "--threads", "1")
        self.works("quantize", str(folder), str(small[1]), "Q8_0", "--threads", "3")
        self.assertEqual(small[0].read_bytes(), small[1].read_bytes())
        self.assertLess(divergence(family["logits"], self.logits(small[0], family, "--threads", "1")), 0.5)


def add_test(path: pathlib.Path) -> None:
    def test(self: Families) -> None:
        with tempfile.TemporaryDirectory() as work:
            self.check(json.loads(path.read_text()), pathlib.Path(work))

    setattr(Families, f"test_{path.stem}_agrees_with_transformers", test)


for golden in sorted(family_folder.GOLDEN.glob("*.json")):
    add_test(golden)

if __name__ == "__main__":
    unittest.main()
