"""Comparing a family's logits with those of Transformers."""

import json
import math
import pathlib
import tempfile
from typing import Any

from cli_harness import ProgramTest
from support.models import family_folder
import gguf_file

REFERENCE_ERROR = 1e-3  # Of a logit. Transformers computes in float32.
FAST_KL = 1e-4  # The fast path keeps KV in F16.


def log_softmax(row: list[float]) -> list[float]:
    total = math.log(sum(math.exp(logit) for logit in row))
    return [logit - total for logit in row]


def divergence(expected: list[list[float]], found: list[list[float]]) -> float:
    """The mean KL divergence."""
    pairs = [pair for p, q in zip(expected, found, strict=True) for pair in zip(log_softmax(p), log_softmax(q), strict=True)]
    return sum(math.exp(p) * (p - q) for p, q in pairs) / len(expected)


def golden_family(name: str) -> dict[str, Any]:
    return json.loads((family_folder.GOLDEN / f"{name}.json").read_text())


class FamilyTest(ProgramTest):
    def setUp(self) -> None:
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def logits(self, model: pathlib.Path, family: dict[str, Any], *options: str) -> list[list[float]]:
        result = self.works("logits", str(model), "--tokens", ",".join(map(str, family["tokens"])),
                            "--positions", ",".join(map(str, family["positions"])), *options)
        rows = json.loads(result.stdout)["positions"]
        return [[logit for _, logit in sorted(zip(row["ids"], row["logits"]))] for row in rows]

    def converted(self, folder: pathlib.Path, family: dict[str, Any]) -> pathlib.Path:
        """The converter's file: its keys, and Kvasir's tensors once their hashes have shown that they are the same."""
        path = folder.with_suffix(".gguf")
        self.works("quantize", str(folder), str(path), "F16", "--threads", "1")
        if "gguf_keys" not in family:  # The converter does not know it.
            return path
        keys, tensors = gguf_file.read(path)
        found = dict(family_folder.fingerprints(tensors))
        self.assertEqual(set(found), set(family["gguf_tensors"]))
        for kind, expected in family["gguf_tensors"].items():
            if isinstance(expected, str):
                self.assertEqual(found[kind], expected, kind)
                continue
            for ours, theirs in zip(found[kind], expected, strict=True):
                self.assertAlmostEqual(ours / theirs, 1, delta=1e-5, msg=kind)
        vocabulary = {key: value for key, value in keys.items() if key.startswith("tokenizer.")}
        path.write_bytes(gguf_file.file_bytes(vocabulary | family["gguf_keys"], tensors))
        return path

    def agrees(self, model: pathlib.Path, family: dict[str, Any]) -> None:
        found = self.logits(model, family, "--reference", "--threads", "1")
        errors = [abs(a - b) for p, q in zip(family["logits"], found, strict=True) for a, b in zip(p, q, strict=True)]
        self.assertLess(max(errors), REFERENCE_ERROR, model.name)
