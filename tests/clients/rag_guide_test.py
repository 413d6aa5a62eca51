"""The program of docs/CLIENTS.md#questions-about-your-documents, with the guide's encoders and a scripted chat model."""

import pathlib
import subprocess
import sys
import tempfile
import unittest

from client_harness import ROOT, Server, scripted_model
from support.models.encoder_cases import EMBEDDER, QUERY, RERANKER, released

PAGES = {
    "bees": "A honey bee that has found flowers returns to the hive and dances on the comb.",
    "bread": "Yeast turns the sugar in the dough into gas, which makes a loaf of bread rise.",
    "chess": "A bishop moves along the diagonals of the board, and so it never changes its colour.",
    "lakes": "Lakes freeze from the top because ice is lighter than water, and therefore floats.",
}


class RagGuideTest(unittest.TestCase):
    def test_the_chat_model_gets_the_paragraph_with_the_answer(self):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in PAGES.items():
            (folder / f"{name}.md").write_text(text)
        scripted_model.write(str(folder / "chat.gguf"), {"lighter": "Ice floats.", "": "Unknown."}, "<tool_call>")
        with Server(folder / "chat.gguf", released(EMBEDDER), released(RERANKER), "--threads", 1) as server:
            command = [sys.executable, f"{ROOT}/docs/guides/rag.py", folder, QUERY, f"{server.url}/v1"]
            self.assertRegex(subprocess.check_output(command, text=True), r"^Ice floats\.\nSources: lakes\.md, ")
