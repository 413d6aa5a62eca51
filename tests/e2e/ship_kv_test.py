"""Runs the commands of docs/KV.md#ship-a-documents-kv, with a folder for each machine and tiny models."""

import json
import pathlib
import re
import shlex
import shutil
import subprocess
import tarfile
import tempfile
import unittest
from contextlib import chdir

from cli_harness import ROOT, clean_environment, slim_model
from server_harness import WAIT_LIMIT_S, Server, words
from support.pasted_pages import section_of
import hybrid_model

GUIDE = section_of(pathlib.Path(ROOT, "docs/KV.md").read_text(), "Ship a document's KV")
SERVE_LARGE, PREFILL, PACK, UNPACK, SERVE_SMALL, ASK = "".join(re.findall(r"(?s)```sh\n(.*?) *```", GUIDE)).replace("|\n", "|").splitlines()
DOCUMENT = words("rule", 150) + '\n"Quoted", and née.\n'
PRIVATE = [{"role": "user", "content": words("secret", 30)}]


def serve(command, model, machine):
    """The machine's folder is also its home, and has the default places of KV and responses."""
    environment = clean_environment(XDG_CACHE_HOME=str(machine), XDG_STATE_HOME=str(machine), KVASIR_KV_DISK="auto")
    with chdir(machine):
        return Server(model, *shlex.split(command)[3:], "--threads", 1, "--ctx", 4096, env=environment)


def shell(command, machine, server=None):
    if server:
        command = command.replace("http://127.0.0.1:8080", server.url)
    return subprocess.run(["bash", "-o", "pipefail", "-c", command], cwd=machine, stdout=subprocess.PIPE, check=True).stdout


class ShipKvTest(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.large, self.small, self.model = self.folder / "large", self.folder / "small", str(self.folder / "model.gguf")
        for machine in (self.large, self.small):
            machine.mkdir()
            (machine / "handbook.txt").write_text(DOCUMENT)

    def stop(self, server):
        server.terminate()
        self.assertEqual(server.process.wait(WAIT_LIMIT_S), 0)

    def follow_the_guide(self, model):
        ask = ASK.replace("max_tokens: 500", "max_tokens: 8, seed: 1, logprobs: true")
        with serve("kvasir serve MODEL --fast", model, self.large) as usual:
            response = usual.post("/v1/responses", {"input": PRIVATE, "max_output_tokens": 16})
            self.assertTrue(response["store"])
            cold = json.loads(shell(ask, self.large, usual))
            document_tokens = usual.post("/tokenize", {"content": DOCUMENT})["count"]
            self.stop(usual)

        with serve(SERVE_LARGE, model, self.large) as server:
            self.assertEqual(json.loads(shell(PREFILL, self.large, server))["usage"]["output_tokens"], 0)
            self.stop(server)
        shell(PACK, self.large)
        with tarfile.open(shutil.move(self.large / "handbook-kv.tar", self.small)) as archive:
            self.assertEqual([name for name in archive.getnames() if "responses" in name], [])
        shutil.rmtree(self.large)

        shell(UNPACK, self.small)
        with serve(SERVE_SMALL, model, self.small) as server:
            reply = json.loads(shell(ask, self.small, server))
            self.assertGreater(reply["kvasir"]["cached_tokens"]["disk"], document_tokens - 16)
            self.assertEqual(reply["choices"], cold["choices"])
            self.assertEqual(server.post("/v1/kv/find", {"messages": PRIVATE})["cached_tokens"]["disk"], 0)
            self.assertEqual(server.request("GET", f"/v1/responses/{response['id']}")[0], 404)

    def test_the_document_arrives_without_other_chats_or_responses(self):
        self.follow_the_guide(slim_model())

    def test_a_recurrent_state_arrives_with_it(self):
        hybrid_model.write(self.model, "qwen35", large_states=True)
        self.follow_the_guide(self.model)

    def test_a_sliding_window_arrives_with_it(self):
        hybrid_model.write_windows(self.model)
        self.follow_the_guide(self.model)


if __name__ == "__main__":
    unittest.main()
