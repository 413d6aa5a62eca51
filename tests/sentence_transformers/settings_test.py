"""Combinations of settings, with sentence-transformers itself as the judge. KVASIR_TEST_SEEDS=N tries N seeds."""
import json
import os
import pathlib
import sys
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests" / "e2e"), str(ROOT / "tools")]
from support.models import setting_cases as cases  # noqa: E402
from support.models.vector_folders import write  # noqa: E402
from make_settings_golden import expected  # noqa: E402

ONLY = os.environ.get("KVASIR_TEST_SEED")
SEEDS = [int(ONLY)] if ONLY else range(int(os.environ.get("KVASIR_TEST_SEEDS", "200")))


class SettingsTest(unittest.TestCase):
    def test_each_embedding_is_the_librarys_and_so_are_the_recorded_ones(self):
        recorded = json.loads(cases.GOLDEN.read_text())
        for kind in cases.KINDS:
            for seed in SEEDS:
                with self.subTest(kind=kind, seed=seed), tempfile.TemporaryDirectory() as work:
                    case = cases.draw(kind, seed)
                    folder = write(case.files, pathlib.Path(work))
                    wanted = expected(case, folder)
                    cases.check(self, case, folder, wanted)
                    if seed in cases.RECORDED_SEEDS:
                        cases.compare(self, case, recorded[f"{kind} {seed}"], wanted)


if __name__ == "__main__":
    unittest.main()
