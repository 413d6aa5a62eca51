"""Stores keep the partial block that ends a prompt, so a repeated prompt computes one token at any length."""

import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, slim_model, wait_until
from server_harness import Server
from support.clears import block_files
from support.stores import Node, Redis

HEADER_BYTES = 4096
LENGTHS = (7, 32, 33, 34, 47)


def prompt_of(length):
    return [100 + length + 3 * i for i in range(length)]


def ask(server, prompt, max_tokens=20):
    """(what must never change, tokens by origin)"""
    reply = server.complete(prompt, max_tokens=max_tokens, ignore_eos=True, logprobs=2, kvasir=True)
    return reply["choices"], reply["kvasir"]["cached_tokens"]


def stop(server):
    server.terminate()
    server.process.wait()


class TailsTest(ProgramTest):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def serve(self, *options):
        return self.enterContext(Server(slim_model(), "--threads", 1, "--kv-memory", "16M", *options))

    def check(self, place, count_blocks, *options):
        first = self.serve(*options)
        wanted = {length: ask(first, prompt_of(length))[0] for length in LENGTHS}
        stop(first)
        blocks = sum((length + 19) // 16 + 1 for length in LENGTHS)
        wait_until(lambda: count_blocks() == blocks, "the full blocks, and one tail for each request")
        second = self.serve(*options)
        wait_until(lambda: second.post("/v1/kv/find", {"prompt": prompt_of(32)})["cached_tokens"][place] == 32, "the store")
        for length in LENGTHS:
            answer, cached = ask(second, prompt_of(length))
            self.assertEqual((answer, cached[place], cached["memory"]), (wanted[length], length - 1, 0))
        second.post("/v1/kv/clear", {})
        wait_until(lambda: count_blocks() == 0, "the clear")
        self.assertEqual(sum(ask(second, prompt_of(7))[1].values()), 0)

    def test_on_an_encrypted_disk(self):
        (self.folder / "key").write_text("5a" * 32)
        self.check("disk", lambda: len(block_files(self.folder / "kv")), "--kv-disk", self.folder / "kv",
                   "--store-key", self.folder / "key", "--kv-type", "r8")

    def test_on_several_nodes(self):
        nodes = [self.enterContext(Node()) for _ in range(3)]
        self.check("remote", lambda: sum(len(node.block_files()) for node in nodes), "--copies", 1,
                   "--kv-remote", ",".join(f"node://127.0.0.1:{node.port}" for node in nodes))

    def test_in_redis(self):
        redis = self.enterContext(Redis())
        self.check("remote", lambda: sum(":owns-" not in key for key in redis.data_keys()),
                   "--kv-remote", f"redis://127.0.0.1:{redis.port}", "--kv-type", "k=int8,v=int4")

    def test_a_tail_has_no_bytes_of_earlier_requests_or_of_its_answer(self):
        payloads = []
        for name, earlier, max_tokens in (("fresh", 0, 1), ("used", 3, 6)):
            server = self.serve("--kv-disk", self.folder / name)
            for number in range(earlier):  # Their blocks are free again at once.
                server.complete(prompt_of(60 + number), max_tokens=1, no_store=True)
            ask(server, prompt_of(7), max_tokens)
            stop(server)
            [file] = block_files(self.folder / name)
            payloads.append(pathlib.Path(file).read_bytes()[HEADER_BYTES:])
        self.assertEqual(payloads[0], payloads[1])
        self.assertGreaterEqual(payloads[0].count(0), len(payloads[0]) * 9 // 16)

    def test_a_damaged_tail_is_reported_and_replaced(self):
        server = self.serve("--kv-disk", self.folder)
        wanted = ask(server, prompt_of(7), 1)[0]
        stop(server)
        [file] = map(pathlib.Path, block_files(self.folder))
        sound = file.read_bytes()
        file.write_bytes(sound[:-1] + b"\1")
        server = self.serve("--kv-disk", self.folder)
        reply = server.complete(prompt_of(7), max_tokens=1, ignore_eos=True, logprobs=2, kvasir=True)
        self.assertEqual((reply["choices"], reply["kvasir"]["not_loaded"]), (wanted, {"disk": "load_failed"}))
        stop(server)
        self.assertEqual(file.read_bytes(), sound)

    def test_a_repeated_run_computes_one_token(self):
        for words in (40, 45):
            (self.folder / "document").write_text(" word" * words)
            first, again = (json.loads(self.works("run", slim_model(), "-f", str(self.folder / "document"), "Why?", "-n", "20",
                                                  "--temp", "0", "--json", "--kv-disk", str(self.folder / "kv")).stdout)
                            for _ in range(2))
            self.assertEqual((again["tokens"], again["cached_tokens"]), (first["tokens"], first["prompt_tokens"] - 1))


if __name__ == "__main__":
    unittest.main()
