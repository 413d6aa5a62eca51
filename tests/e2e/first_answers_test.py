"""`./dev run` answers both of its questions rightly, with the real model that it downloads."""

import pathlib
import re
import subprocess
import sys
import unittest

from cli_harness import BINARY, ROOT, clean_environment
from plain_environment import USERS_ENVIRONMENT

MODEL = re.search(r"(?m)^FIRST_RUN_MODEL=(\S+)", pathlib.Path(ROOT, "dev").read_text())[1]
FOR_DOWNLOADS = {name: value for name, value in USERS_ENVIRONMENT.items() if name.startswith("HF_") or name.lower().endswith("_proxy")}


class FirstAnswersTest(unittest.TestCase):
    def test_each_answer_is_one_sentence_with_the_documents_fact(self):
        done = subprocess.run([sys.executable, f"{ROOT}/tools/first_run.py", BINARY, MODEL], env=clean_environment(**FOR_DOWNLOADS),
                              capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        electricity, swimming = re.findall(r"Answer: +(.*)", done.stdout)
        self.assertRegex(electricity, r"^[^.]*solar panels[^.]*\.$")
        self.assertRegex(swimming, r"^[^.]*village[^.]*drinking water[^.]*\.$")


if __name__ == "__main__":
    unittest.main()
