"""Under a cap of 2 GiB, no request and no crowd ends a server or a router, and work for a client that left stops."""

import concurrent.futures
import json
import socket
import unittest

from cli_harness import process_file, small_model, wait_until
from server_harness import Router, Server, Stream
from support.memory_limits import MIB, capped

HELLO = [{"role": "user", "content": "Hello"}]
WITH_BODY = ("/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages", "/v1/messages/count_tokens",
             "/v1/embeddings", "/tokenize", "/detokenize", "/apply-template", "/v1/kv/find", "/v1/kv/pin",
             "/v1/kv/unpin", "/v1/kv/clear")


def compact(body):
    return json.dumps(body, separators=(",", ":")).encode()


def head(path, length):
    return f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n".encode()


def status_bytes(process, field):
    return int(process_file(process.process.pid, "status").split(f"{field}:")[1].split()[0]) * 1024


class LimitsTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        model = small_model()
        with capped():  # Without --kv-memory: the default must leave room for the requests.
            cls.server = cls.enterClassContext(Server(model, "--threads", "1"))
            cls.router = cls.enterClassContext(Router(cls.server.url))

    def tearDown(self):
        wait_until(lambda: self.server.metrics()["kvasir_http_request_memory_bytes"] == 0, "the memory to come back")
        self.assertEqual(self.router.complete("1, 2,", max_tokens=1)["usage"]["completion_tokens"], 1)

    def refused(self, path, body, status, says):
        got, _, reply = self.server.request("POST", path, body)
        self.assertEqual(got, status, (path, str(reply)[:300]))
        self.assertIn(says, reply["error"]["message"], path)

    def with_growth(self, path, body):
        """(reply, by how many bytes the server's memory grew at most)"""
        with open(f"/proc/{self.server.process.pid}/clear_refs", "w", encoding="ascii") as file:
            file.write("5")
        before = status_bytes(self.server, "VmRSS")
        return self.server.post(path, body), status_bytes(self.server, "VmHWM") - before

    def connect(self, process, request):
        client = self.enterContext(socket.create_connection(("127.0.0.1", process.port), timeout=300))
        client.sendall(request)
        return client

    def test_every_endpoint_names_the_limit_that_a_body_exceeds(self):
        for path in WITH_BODY:
            self.refused(path, b'{"x":[' + b"1," * 2_000_000 + b"1]}", 400, "2000000 values")
            self.refused(path, b'{"x":' + b"[" * 100_000, 400, "64 levels")
            with self.connect(self.server, head(path, 64 * MIB + 1)) as client:
                self.assertRegex(client.recv(1000), b"(?s)HTTP/1.1 413.*67108864 bytes")
            self.refused(path, compact({"messages": HELLO, "input": "a"}).ljust(16 * MIB + 1), 413, "16777216 bytes")

    def test_tokens_take_memory_near_the_size_of_their_reply(self):
        reply, growth = self.with_growth("/tokenize", {"content": "1" * MIB, "with_pieces": True})
        self.assertEqual(reply["tokens"], [reply["tokens"][0] | {"piece": "1"}] * MIB)
        self.assertLess(growth, 50 * MIB)
        word = "ab" * MIB
        reply, growth = self.with_growth("/tokenize", {"content": word})
        self.assertLess(growth, 20 * len(word))
        self.assertEqual(self.server.post("/detokenize", {"tokens": reply["tokens"]})["content"], word)

    def test_a_reply_beyond_the_limit_is_refused(self):
        says = "the limit is 128 MiB"
        self.refused("/tokenize", {"content": "1" * (7 * MIB), "with_pieces": True}, 400, says)
        longest = max(self.server.post("/tokenize", {"content": "-" * 1000, "with_pieces": True})["tokens"],
                      key=lambda token: len(token["piece"]))
        count = 70 * MIB // len(longest["piece"])
        self.refused("/detokenize", compact({"tokens": [longest["id"]] * count}), 400, says)

    def test_a_crowd_of_tiny_values_is_answered_or_refused(self):
        # All of these at once would take more than the cap.
        bodies = [compact({"messages": HELLO, "max_tokens": 1, "x": [{}] * 999_000, "y": "a" * (12 * MIB)})] * 9
        bodies += [compact({"messages": HELLO, "max_tokens": 1, "x": [{}] * 340_000})] * 8
        before = status_bytes(self.server, "VmRSS")
        with concurrent.futures.ThreadPoolExecutor(len(bodies)) as pool:
            statuses = list(pool.map(lambda body: self.server.request("POST", "/v1/chat/completions", body)[0], bodies))
        self.assertLessEqual(set(statuses), {200, 429})
        self.assertEqual(statuses[-1], 200)
        self.server.post("/v1/chat/completions", bodies[0])
        wait_until(lambda: status_bytes(self.server, "VmRSS") < before + 100 * MIB, "the pages to go back to the system")

    def test_senders_that_stall_starve_nobody(self):
        unfinished = head("/tokenize", 16 * MIB) + b" " * (16 * MIB - 1)
        largest = b'{"content": "a"}'.ljust(16 * MIB)
        for process in (self.server, self.router):
            clients = [self.connect(process, unfinished) for _ in range(140)]
            self.assertEqual(process.post("/tokenize", {"content": "a " * 100_000})["count"], 100_001)
            # The body's own time limit is 60 s; before that, the stalled bodies must have given way.
            wait_until(lambda: process.request("POST", "/tokenize", largest)[0] == 200, "room for a large body", 50)
            for client in clients:
                client.close()
        self.assertGreater(self.server.metrics()["kvasir_http_memory_refusals_total"], 100)

    def test_replies_that_are_not_read_share_the_budget(self):
        body = compact({"messages": [{"role": "user", "content": "a" * (15 * MIB)}]})
        with self.connect(self.server, head("/apply-template", len(body)) + body) as client:
            self.assertEqual(client.recv(12), b"HTTP/1.1 200")
            self.assertGreaterEqual(self.server.metrics()["kvasir_http_request_memory_bytes"], 15 * MIB)

    def test_work_ends_when_its_client_leaves(self):
        text = "ab" * (7 * MIB)
        for number, (path, body) in enumerate((("/tokenize", {"content": text}),
                                               ("/tokenize", {"messages": [{"role": "user", "content": text}]}))):
            before = self.server.metrics()["kvasir_http_requests_total"]
            asked = iter(range(1, 1_000_000))  # Each question for the metrics counts as a request too.
            with Stream(self.server, path, {**body, "stream": False}, [f"X-Request-Id: left{number}"]):
                wait_until(lambda: self.server.metrics()["kvasir_http_requests_total"] > before + next(asked),
                           "the work to begin")
            self.assertEqual(self.server.log_of(f"left{number}", 120)["status"], "499")

    def test_a_full_queue_of_the_costliest_sequences_fits(self):
        body = {"prompt": ["a"] * 4, "n": 128, "max_tokens": 1, "repetition_penalty": 1.1}
        reply, growth = self.with_growth("/v1/completions", body)
        self.assertEqual(len(reply["choices"]), 512)
        self.assertLess(growth, 100 * MIB)


if __name__ == "__main__":
    unittest.main()
