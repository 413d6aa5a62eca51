"""Pastes the commands of docs/TOUR.md into one shell, unchanged, and expects the outputs that the page shows.

It needs the page's own ports, because the nodes' addresses decide where the blocks go.
"""

import contextlib
import os
import pathlib
import re
import sys
import tempfile
import time
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from cli_harness import BINARY, MODELS, ROOT, clean_environment
from support.pasted_pages import FOR_DOWNLOADS, Shell, need_free_port, steps_of

PAGE = pathlib.Path(ROOT, "docs/TOUR.md").read_text()
STEPS = [(step.code, step.shown) for step in steps_of(PAGE) if step.language == "sh"]
PORTS = {int(port) for commands, _ in STEPS for port in re.findall(r"\b[78]\d{3}\b", commands)}
REPEATED = "nodes\n"  # The reader repeats this step until the nodes have finished copying.
MAX_REPEATS = 90


def start_shell(folder):
    (folder / "kvasir").symlink_to(os.path.abspath(BINARY))
    return Shell(folder, clean_environment(PATH=f"{folder}:{os.environ['PATH']}", KVASIR_THREADS="1",
                                           KVASIR_MODELS_DIR=MODELS, no_proxy="127.0.0.1", **FOR_DOWNLOADS))


class TourTest(unittest.TestCase):
    maxDiff = None

    def test_every_step_prints_what_the_page_shows(self):
        self.assertEqual(sum(bool(shown) for _, shown in STEPS), PAGE.count("```text"))
        for port in PORTS:
            need_free_port(port)
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        shell = self.enterContext(contextlib.closing(start_shell(folder)))
        for commands, shown in STEPS:
            printed = shell.run(commands)
            for _ in range(MAX_REPEATS if commands == REPEATED else 0):
                if printed == shown:
                    break
                time.sleep(1)
                printed = shell.run(commands)
            with self.subTest(commands):
                self.assertEqual(printed, shown)


if __name__ == "__main__":
    unittest.main()
