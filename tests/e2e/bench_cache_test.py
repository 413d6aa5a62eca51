"""bench/peers/cache.py counts the tokens that Kvasir computes, and continues a run from its file."""

import json
import pathlib
import subprocess
import sys
import tempfile
import unittest
from xml.etree import ElementTree

from cli_harness import BINARY, ROOT, clean_environment, small_model


class BenchCacheTest(unittest.TestCase):
    def test_a_run_in_two_parts_measures_each_case_once(self):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

        def bench(*options, code=0):
            done = subprocess.run([sys.executable, f"{ROOT}/bench/peers/cache.py", small_model(), "--kvasir", BINARY, "--only", "Kvasir",
                                   "--text", f"{ROOT}/LICENSE", "--scale", "0.05", "--rounds", "1", "--threads", "1",
                                   "--json", folder / "runs.json", *options], env=clean_environment(), capture_output=True, text=True)
            self.assertEqual(done.returncode, code, done.stderr)
            return {case: rounds.get("Kvasir") for case, rounds in json.loads((folder / "runs.json").read_text())["runs"].items()}

        first = bench("--cases", "prompt", "--rounds", "2")
        # Memory and stores have all but the last token.
        self.assertEqual([[row["computed"] for row in rows.values()] for rows in first["prompt"]], [[400, 1, 1, 1, 1, 1], [1, 1, 1, 1, 1]])
        self.assertIsNone(first["burst"])

        second = bench("--chart", folder / "cache.svg")
        self.assertEqual(second["prompt"], first["prompt"])
        (burst,), (agents,) = second["burst"][0].values(), second["agents"][0].values()
        self.assertIn(burst["computed"], range(200, 200 + 16 * 16))
        self.assertIn(agents["computed"], range(8 * 25, 8 * 34 + 1))
        self.assertEqual(len(ElementTree.parse(folder / "cache.svg").findall("{*}rect[@x]")), 5)
        self.assertEqual(bench("--scale", "0.5", code=2), second)
        self.assertEqual(bench("--text", folder, "--json", folder / "new.json", code=2), second)
        self.assertEqual(bench("--rounds", "0", "--json", folder / "misspelled.json", code=2), second)


if __name__ == "__main__":
    unittest.main()
