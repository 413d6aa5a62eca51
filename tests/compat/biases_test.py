"""`--fast` chooses the same KV type as earlier releases, and so gives the same block names, on both sides of its threshold.

It keeps f16 if the norms of a head's query and key biases have a product above 10,000.
"""

import pathlib
import struct
import tempfile
import unittest

import tiny_models
from arithmetic_test import observe_file
from harness import entries, family_folder

QUERY_NORM = 100
KEY_NORMS = {"at the threshold": 100, "above the threshold": 100.5}  # The second is the next number in bfloat16.
OPTIONS = ["--ctx", "256", "--fast"]
TOKENS = 40


def observe_model(key_norm, block_count=None):
    family = tiny_models.family("qwen2")
    tensors = family_folder.tensors_of(family)
    for part, norm in (("q", QUERY_NORM), ("k", key_norm)):
        name = f"model.layers.1.self_attn.{part}_proj.bias"
        shape, data = tensors[name]
        tensors[name] = shape, struct.pack("<f", norm)[2:].ljust(len(data), b"\0")  # Only the first channel has a bias.
    with tempfile.TemporaryDirectory() as work:
        folder = family_folder.write_folder(family, pathlib.Path(work, "model"))
        (folder / "model.safetensors").write_bytes(family_folder.safetensors(tensors))
        return observe_file(f"{folder}:F32", OPTIONS, TOKENS, block_count)


def observe():
    return {name: observe_model(norm) for name, norm in KEY_NORMS.items()}


class BiasesTest(unittest.TestCase):
    maxDiff = None

    def test_logits_names_and_kv_are_those_of_the_record(self):
        for name, norm in KEY_NORMS.items():
            for record in entries("biases", name):
                with self.subTest(name):
                    self.assertEqual(observe_model(norm, len(record["blocks"])), record)


if __name__ == "__main__":
    unittest.main()
