"""The default draft: it comes only with a download of a large chat model, and never gets in the way."""

import functools
import json
import pathlib
import tempfile
import threading
import time
import unittest
from unittest import mock

from cli_harness import ProgramTest, clean_environment
from server_harness import Server
from support import hub_mock
from support.large_chat import CHATS, DRAFT, large_folder

LARGE = "acme/large:BF16"
ADVICE = f"kvasir pull {DRAFT}"


class DefaultDraftTest(ProgramTest):
    def setUp(self):
        self.enterContext(mock.patch.object(hub_mock, "entry", functools.cache(hub_mock.entry)))
        self.hub = hub_mock.Hub()
        self.addCleanup(self.hub.close)
        self.hub.repos = {("acme/large", "main"): large_folder(), ("acme/small", "main"): hub_mock.tiny_folder() | CHATS,
                          (DRAFT, "main"): hub_mock.tiny_folder(seed=2) | CHATS}
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = clean_environment(HF_ENDPOINT=self.hub.url(""), HF_HOME=f"{self.home}/hf", XDG_CACHE_HOME=str(self.home),
                                     KVASIR_MODELS_DIR=f"{self.home}/kvasir/models")

    def says(self, *args):
        result = self.works(*args, env=self.env)
        return (result.stdout + result.stderr).decode()

    def serve(self, *options):
        return Server(LARGE, "--threads", 2, *options, env=self.env)

    def draft_requests(self):
        return sum(DRAFT in path for path, _ in self.hub.seen)

    def test_it_comes_with_a_large_model_and_is_no_model_itself(self):
        self.says("pull", "acme/small")
        self.assertEqual(self.draft_requests(), 0)
        with self.serve("--ctx", 512) as server:
            self.assertIn(f"also downloading {DRAFT}", server.log_text())
            server.wait_for_output(f"draft model {DRAFT}, in 8 windows")
            self.assertRegex(server.output(), rf"memory plan: .*draft [\d.]+ MiB \({DRAFT}\)")
            self.assertIn(DRAFT, self.says("ps", "--url", f"http://127.0.0.1:{server.port}"))
        with Server("--all", env=self.env) as parent:
            self.assertNotIn("SmolLM2", json.dumps(parent.request("GET", "/v1/models")[2]))

        asked = self.draft_requests()
        for options, line in ((("--draft", "off"), None), (("--speculate", "ngram"), None),
                              (("--available-memory", "1500M"), "it would shorten the context")):
            with self.subTest(options), self.serve(*options) as server:
                self.assertNotIn("kvasir_draft_guesses_total", server.metrics())
                self.assertIn(line or "", server.log_text())
        for file in self.home.glob("kvasir/models/.draft/*.gguf"):
            file.write_bytes(file.read_bytes()[:5000])
        self.assertIn(ADVICE, self.says("run", LARGE, "Hi", "-n", "2"))
        self.assertEqual(self.draft_requests(), asked)

    def test_pull_can_leave_it_out_list_shows_it_and_rm_removes_it(self):
        self.says("pull", LARGE, "--draft", "off")
        self.assertEqual(self.draft_requests(), 0)
        self.says("pull", LARGE, "--force")
        (file,) = self.home.glob("kvasir/models/.draft/*.gguf")
        listed = {model["name"]: model["bytes"] for model in json.loads(self.says("list", "--json"))["models"]}
        self.assertEqual(listed[f"{DRAFT}:DRAFT"], file.stat().st_size)
        self.says("rm", f"{DRAFT}:DRAFT")
        self.assertFalse(file.parent.exists())
        self.assertNotIn("SmolLM2", self.says("list"))

    def test_a_distant_hub_does_not_cost_it(self):
        self.hub.meddle = lambda handler, file: DRAFT in handler.path and time.sleep(0.8)
        self.assertNotIn(ADVICE, self.says("pull", LARGE))
        self.assertGreater(self.draft_requests() * 0.8, 3, "the requests must outlast the patience")
        self.assertIn(f"{DRAFT}:DRAFT", self.says("list"))

    def test_a_silent_hub_fails_no_pull_and_the_advised_pull_helps(self):
        ended = threading.Event()
        self.addCleanup(ended.set)
        self.hub.meddle = lambda handler, file: DRAFT in handler.path and file.endswith(".safetensors") and ended.wait()
        self.assertIn(ADVICE, self.says("pull", LARGE))
        self.hub.meddle = lambda handler, file: False
        asked = self.draft_requests()
        self.assertIn(ADVICE, self.says("run", LARGE, "Hi", "-n", "2"))
        self.assertEqual(self.draft_requests(), asked)
        self.says("pull", DRAFT)
        with self.serve("--ctx", 512) as server:
            self.assertEqual(server.metrics()[f'kvasir_draft_model_info{{draft="{DRAFT}"}}'], 1)


if __name__ == "__main__":
    unittest.main()
