"""The files that earlier releases kept under --cache-weights are used, and not written again.

A record has the end of a file, with its checksums. The weights before that are made again and compared.
"""

import os
import pathlib
import tempfile
import unittest

import tiny_models
from arithmetic_test import logits_of
from harness import digest, entries, packed, unpacked

MODELS = ("llama", "llama:R8", "qwen3_5:Q4_0", "gemma4_moe:Q8_0", "weights_q4_k", "weights_q6_k")
END_BYTES = 1024


def logits_with_cache(name, work):
    """Returns a digest of the logits, and the repacked file."""
    family, colon, kind = name.partition(":")
    model = tiny_models.write(tiny_models.shapes()[name]) if name.startswith("weights_") else tiny_models.family_path(family)
    options = ["--ctx", "256", "--threads", "1", "--models-dir", f"{work}/models", "--cache-weights", f"{work}/repacked"]
    logits = logits_of(model + colon + kind, options, 20)
    [file] = pathlib.Path(work).glob("repacked/*.weights")
    return logits, file


def observe_model(name):
    with tempfile.TemporaryDirectory() as work:
        logits, file = logits_with_cache(name, work)
        data = file.read_bytes()
        return {"logits": logits, "weights": digest(data[:-END_BYTES]), "file": packed({"end": data[-END_BYTES:]})}


def observe():
    return {name: observe_model(name) for name in MODELS}


class RepackedTest(unittest.TestCase):
    def test_a_recorded_file_is_used(self):
        for name in MODELS:
            for record in entries("repacked", name):
                with self.subTest(name), tempfile.TemporaryDirectory() as work:
                    file = logits_with_cache(name, work)[1]
                    weights = file.read_bytes()[:-END_BYTES]
                    self.assertEqual(digest(weights), record["weights"], "repacking gives other bytes")
                    file.write_bytes(weights + unpacked(record["file"])["end"])
                    with file.open("rb") as recorded:  # While it is open, no other file can get its inode.
                        self.assertEqual(logits_with_cache(name, work), (record["logits"], file))
                        self.assertEqual(file.stat().st_ino, os.fstat(recorded.fileno()).st_ino, "the file was written again")


if __name__ == "__main__":
    unittest.main()
