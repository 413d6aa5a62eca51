"""Merged adapters keep the bits of their weights and logits, and the names of their blocks."""

import json
import pathlib
import tempfile
import unittest

import tiny_models
from arithmetic_test import observe_file
from harness import adapter_folder, records

CASES = json.loads(adapter_folder.GOLDEN.read_text())


def observe_adapter(case, block_count=None):
    """`case` is NAME[:TYPE]. The root of the names has a digest of all weights."""
    name, colon, kind = case.partition(":")
    with tempfile.TemporaryDirectory() as work:
        folder = adapter_folder.write_adapter(CASES[name], pathlib.Path(work, name), tiny_models.family_path(CASES[name]["family"]))
        return observe_file(f"{folder}{colon}{kind}", ["--ctx", "256", "--models-dir", f"{work}/models"], 20, block_count)


def observe():
    return {case: observe_adapter(case) for case in (*CASES, "llama:Q8_0", "gemma4:R8")}


class AdaptersTest(unittest.TestCase):
    maxDiff = None

    def test_merged_adapters_keep_logits_names_and_kv(self):
        for release, record in records("adapters").items():
            for case, results in record.items():
                with self.subTest(release=release, case=case):
                    self.assertEqual(observe_adapter(case, len(results["blocks"])), results)


if __name__ == "__main__":
    unittest.main()
