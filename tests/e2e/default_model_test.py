"""The default draft is never the default model beside another chat model."""

import json
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment
from server_harness import Router, Server
from support import hub_mock

DRAFT = "HuggingFaceTB/SmolLM2-135M-Instruct"
CHATS = {"tokenizer_config.json": json.dumps({"chat_template": "{{ messages[0].content }}"}).encode()}


def answerer(door, **fields):
    return door.post("/v1/chat/completions", {"messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1} | fields)["model"]


class DefaultModelTest(ProgramTest):
    def test_the_draft_answers_unnamed_chats_only_while_it_is_alone(self):
        hub = hub_mock.Hub()
        self.addCleanup(hub.close)
        hub.repos = {("acme/chat", "main"): hub_mock.tiny_folder() | CHATS, (DRAFT, "main"): hub_mock.tiny_folder(seed=2) | CHATS}
        home = self.enterContext(tempfile.TemporaryDirectory())
        env = clean_environment(HF_ENDPOINT=hub.url(""), HF_HOME=f"{home}/hf", XDG_CACHE_HOME=home, KVASIR_MODELS_DIR=f"{home}/models")

        def serve():
            return self.enterContext(Server("--all", "--threads", 1, "--kv-memory", "16M", "--kv-disk", "off", env=env))

        self.works("pull", DRAFT, env=env)
        earlier = serve()
        self.assertIn(DRAFT, answerer(earlier))
        self.works("pull", "acme/chat", env=env)
        for parent in (earlier, serve()):
            self.assertIn("acme/chat", parent.request("GET", "/v1/models")[2]["data"][0]["id"])
            self.assertIn("acme/chat", answerer(parent, model="gpt-4o"))
            for door in (parent, self.enterContext(Router(parent.url))):
                self.assertIn("acme/chat", answerer(door))
            self.assertIn(DRAFT, answerer(parent, model=DRAFT))


if __name__ == "__main__":
    unittest.main()
