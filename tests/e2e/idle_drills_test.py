"""A stream that waits gets events that the vendors' SDKs pass on, and its answer stays the same."""

import os
import shutil
import signal
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import wait_until
from server_harness import Router, Server, Stream, text_of
from support.assembled import CHAT, MESSAGES, PATHS, RESPONSES, Clients, body_of
from support.route_harness import children_of
import scripted_model

ANSWERS = {"": '<tool_call>{"name": "write", "arguments": {"text": "Dark is the night"}}</tool_call>'}
OPENING_EVENTS = {CHAT: 0, MESSAGES: 1, RESPONSES: 2}
SMALL = ("--kv-memory", "64M", "--threads", 1)
PLAIN = {"model": "m", "prompt": "x", "max_tokens": 5, "temperature": 0, "priority": 1000}


class IdleTest(unittest.TestCase):
    def setUp(self):
        self.folder = self.enterContext(tempfile.TemporaryDirectory())
        self.model = os.path.join(self.folder, "m.gguf")
        scripted_model.write(self.model, ANSWERS, "<tool_call>")
        self.pool = self.enterContext(ThreadPoolExecutor(6))

    def check(self, server, release):
        """Calls `release` when each stream, with and without a router, has had an event beyond its opening."""
        doors = [self.enterContext(Clients(door)) for door in (server, self.enterContext(Router(server.url)))]
        seen = {(door, path): [] for door in doors for path in PATHS}
        streams = {(door, path): self.pool.submit(door.streamed, path, body_of(path, "Hi"), events.append, priority=1000)
                   for (door, path), events in seen.items()}
        plain = self.enterContext(Stream(server, "/v1/completions", PLAIN))
        self.assertEqual((plain.open(), next(rest := plain.events())["choices"][0]["text"]), (200, ""))
        wait_until(lambda: all(len(events) > OPENING_EVENTS[path] for (_, path), events in seen.items()), "empty events")
        release()
        self.assertEqual(text_of(rest)[0], server.post("/v1/completions", PLAIN)["choices"][0]["text"])
        for (door, path), stream in streams.items():
            answer, events = stream.result()
            self.assertEqual(answer, door.whole(path, body_of(path, "Hi")))
            self.assertEqual(answer.calls, [("write", {"text": "Dark is the night"})])
            if path == RESPONSES:
                self.assertEqual(door.openai.responses.retrieve(events[0].response.id).status, "completed")

    def test_in_the_queue(self):
        server = self.enterContext(Server(self.model, *SMALL, "--max-batch", 1, "--max-queue", 1000))
        busy = self.enterContext(Stream(server, "/v1/completions", {"prompt": ["x"] * 256, "ignore_eos": True, "stream": False}))
        server.wait_for_metric("kvasir_engine_running_sequences", lambda count: count == 1)
        self.check(server, busy.close)

    def test_while_a_model_loads(self):
        other = shutil.copy(self.model, os.path.join(self.folder, "other.gguf"))
        server = self.enterContext(Server(self.model, other, *SMALL, "--models-max", 1))
        server.post(CHAT, body_of(CHAT, "Hi", model="other"))
        os.kill(slow := children_of(server)["other"], signal.SIGSTOP)
        self.check(server, lambda: os.kill(slow, signal.SIGKILL))


if __name__ == "__main__":
    unittest.main()
