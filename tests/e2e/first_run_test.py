"""What `./dev run` shows without a prompt, with a scripted model."""

import os
import re
import subprocess
import sys
import tempfile
import unittest

from cli_harness import BINARY, HOME, ROOT, clean_environment, kvasir
from support.hub_mock import Hub, tiny_folder
import scripted_model


def first_run(model):
    return subprocess.run([sys.executable, os.path.join(ROOT, "tools", "first_run.py"), BINARY, model],
                          env=clean_environment(KVASIR_THREADS="1"), capture_output=True, text=True, timeout=300, check=False)


class FirstRunTest(unittest.TestCase):
    def test_the_second_process_reuses_the_document(self):
        model = os.path.join(HOME.name, "model.gguf")
        scripted_model.write(model, {"Where does the hut get": "From the sun.", "": "People drink it."})
        done = first_run(model)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(re.findall(r"Answer: +(.*)", done.stdout), ["From the sun.", "People drink it."])
        (cold, _), (reused, total) = ([int(count.replace(",", "")) for count in pair]
                                      for pair in re.findall(r"([\d,]+) of ([\d,]+) prompt tokens reused", done.stdout))
        self.assertEqual(cold, 0)
        self.assertLess(total - reused, 100)  # The question, and the rest of its block.

    def test_each_notice_comes_once_and_none_between_a_question_and_its_answer(self):
        hub = Hub()
        self.addCleanup(hub.close)
        hub.repos = {("o/folder", "main"): tiny_folder(max_position_embeddings=32768)}
        home = self.enterContext(tempfile.TemporaryDirectory())
        environment = {name: value for name, value in clean_environment().items() if not name.startswith(("HF_", "HUGGING", "XDG_CACHE"))}
        # Each process warns of the stated memory.
        environment |= {"HOME": home, "HF_ENDPOINT": hub.url("/"), "no_proxy": "*", "KVASIR_THREADS": "1",
                        "KVASIR_AVAILABLE_MEMORY": "100000G", "KVASIR_KV_MEMORY": "64M"}
        done = subprocess.run([sys.executable, os.path.join(ROOT, "tools", "first_run.py"), BINARY, "o/folder"], env=environment,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False)
        self.assertEqual(done.returncode, 0, done.stdout)
        for notice in ("using Q8_0", "quantizing to", "warning: --available-memory"):
            self.assertEqual(done.stdout.count(notice), 1, done.stdout)
        self.assertEqual(len(re.findall(r"Question: .*\n +Answer: ", done.stdout)), 2, done.stdout)

    def test_serve_without_a_model_names_the_other_way(self):
        self.assertIn(b"offer all local models with --all", kvasir("serve").stderr)

    def test_a_missing_model_is_named(self):
        done = first_run(os.path.join(HOME.name, "missing.gguf"))
        self.assertEqual(done.returncode, 1)
        self.assertIn("missing.gguf", done.stderr)
        self.assertNotIn("Traceback", done.stderr)


if __name__ == "__main__":
    unittest.main()
