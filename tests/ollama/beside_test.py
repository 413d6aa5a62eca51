"""Kvasir beside the real Ollama, on a store that `ollama create` has built: the same replies, and Ollama's own client.

The real Ollama gets only the names of its models, and never a pull or a push.
"""

import http.client
import json
import pathlib
import socket
import sys
import tempfile
import unittest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from cli_harness import SMOLLM2, kvasir, need, wait_until  # noqa: E402
from server_harness import Server  # noqa: E402
from support.ollama_store import serve_store  # noqa: E402
from real_ollama import RealOllama  # noqa: E402

NAME = "pirate:latest"
OPTIONS = {"num_predict": 3, "temperature": 0}
CHAT = {"model": NAME, "messages": [{"role": "user", "content": "What is the capital of France?"}], "options": OPTIONS}
TEXT = {"model": NAME, "prompt": "What is the capital of France?", "options": OPTIONS}
WHOLE = {"stream": False}
SCHEMA = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
REQUESTS = [
    ("/", None), ("/api/version", None), ("/api/tags", None), ("/api/show", {"model": NAME}), ("/api/show", {"name": NAME}), ("/api/show", {}),
    *(("/api/chat", CHAT | more) for more in (
        {}, WHOLE, {"logprobs": True}, WHOLE | {"logprobs": True, "top_logprobs": 2}, {"top_logprobs": 2}, {"format": "json"}, {"format": ""},
        WHOLE | {"format": SCHEMA}, {"think": False}, {"think": True}, {"think": "x"}, {"messages": []}, {"messages": 3}, {"model": ""},
        {"options": OPTIONS | {"num_keep": 4, "mirostat": 1, "unknown": 1}, "keep_alive": "1h"})),
    *(("/api/generate", TEXT | more) for more in (
        {}, WHOLE, {"raw": True, "prompt": "One, two,"}, WHOLE | {"system": "Be brief.", "context": [1, 2, 3], "logprobs": True}, {"raw": True, "system": "a"},
        {"suffix": "a"}, {"prompt": ""})),
    ("/api/ps", None),
    *(("/api/embed", {"model": NAME, "input": given}) for given in ("a", ["a", "b"], [], "", [1])),
    ("/api/embed", {"model": NAME, "input": "a", "dimensions": 3}), ("/api/embeddings", {"model": NAME, "prompt": "a"}),
    ("/api/embeddings", {"model": NAME}), ("/api/chat", {"model": NAME, "keep_alive": 0}), ("/api/generate", {"model": NAME, "keep_alive": "0s"}),
]


def shape_of(value):
    """The members and their types. An array has the shapes of its items."""
    if isinstance(value, dict):
        return {name: shape_of(member) for name, member in value.items()}
    if isinstance(value, list):
        return sorted({json.dumps(shape_of(item), sort_keys=True) for item in value})
    return "number" if type(value) in (int, float) else type(value).__name__


class BesideTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        need(SMOLLM2)
        cls.real = cls.enterClassContext(RealOllama(cls.enterClassContext(tempfile.TemporaryDirectory())))
        cls.real.create(NAME, SMOLLM2, "SYSTEM You are a pirate.", "PARAMETER num_predict 8", "PARAMETER temperature 0", "PARAMETER num_thread 1")
        cls.kvasir = cls.enterClassContext(serve_store(cls.real.store))

    def ask(self, server, path, body):
        """The status, the type, and the JSON of each line."""
        self.assertIn((body or {}).get("model") or (body or {}).get("name") or NAME, self.real.names())
        connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=300)
        self.addCleanup(connection.close)
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body))
        reply = connection.getresponse()
        kind, lines = reply.headers.get_content_type(), reply.read().splitlines()
        return reply.status, kind, lines if kind == "text/plain" else [json.loads(line) for line in lines]

    def test_the_same_requests_give_the_same_statuses_members_and_types(self):
        for path, body in REQUESTS:
            with self.subTest(path=path, body=body):
                real, own = (self.ask(server, path, body) for server in (self.real, self.kvasir))
                if path == "/api/show" and body:  # Kvasir shows a few keys of the file, and none of its tensors.
                    real[2][0]["model_info"] = {key: real[2][0]["model_info"][key] for key in own[2][0]["model_info"]}
                    real[2][0]["tensors"].clear()
                self.assertEqual((own[:2], shape_of(own[2])), (real[:2], shape_of(real[2])))

    def test_both_make_the_same_prompt_and_the_same_answer(self):
        history = [{"role": "user", "content": "Hi"}, {"role": "assistant", "content": "Ahoy"}]
        for messages in (CHAT["messages"], history + CHAT["messages"], [{"role": "system", "content": "Be brief."}, *CHAT["messages"]]):
            body = CHAT | WHOLE | {"messages": messages}
            prompt = self.ask(self.real, "/api/chat", body | {"_debug_render_only": True})[2][0]["_debug_info"]["rendered_template"]
            self.assertEqual(self.kvasir.post("/apply-template", {"model": NAME, "messages": messages})["prompt"], prompt)
        real, own = (self.ask(server, "/api/generate", TEXT | WHOLE)[2][0] for server in (self.real, self.kvasir))
        for name in ("response", "context", "prompt_eval_count", "eval_count", "done_reason"):
            self.assertEqual(own[name], real[name])

    def test_ollamas_client_lists_shows_runs_and_stops(self):
        def output(*arguments):
            done = self.real.command(self.kvasir.port, *arguments)
            self.assertEqual(done.returncode, 0, done.stderr)
            return done.stdout

        row = self.real.command(self.real.port, "list").stdout.splitlines()[1].split()[:4]  # The name, the id and the size.
        self.assertIn(row, [line.split()[:4] for line in output("list").splitlines()])
        self.assertRegex(output("show", "pirate"), r"(?s)architecture +llama.*parameters +134\.52M.*quantization +Q4_1.*You are a pirate")
        self.assertIn("Paris", output("run", "pirate", TEXT["prompt"]))
        self.assertRegex(output("ps"), r"pirate:latest .* 100% CPU .* Forever")
        output("stop", "pirate")
        wait_until(lambda: NAME not in output("ps"), "the model to sleep")
        self.assertIn("kvasir pull", self.real.command(self.kvasir.port, "run", "unknown", "Hi").stderr)


class DefaultPortTest(unittest.TestCase):
    def test_ps_tries_ollamas_port_too(self):
        """The test opens both default ports itself, and fails before `ps` if another program has one."""
        need(SMOLLM2)
        self.enterContext(socket.socket()).bind(("127.0.0.1", 8080))
        self.enterContext(Server(SMOLLM2, "--served-model-name", NAME, "--threads", 1, "--kv-disk", "off", port=11434))
        self.assertIn(NAME, kvasir("ps").stdout.decode())
        self.assertIn("no server answers", kvasir("ps", "--url", "http://127.0.0.1:8080").stderr.decode())


if __name__ == "__main__":
    unittest.main()
