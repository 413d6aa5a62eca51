"""What was computed is in the stores: after a burst, a kill, a loss, and with a dead or distant store."""

import concurrent.futures
import contextlib
import re
import tempfile
import unittest

from cli_harness import GEMMA, need, slim_model, small_model, wait_until
from server_harness import Server, Stream
from support.fault_proxy import TcpProxy
from support.stores import Node, Redis
from support.stories import ask, story, wait_saved, whole


class KvSavingTest(unittest.TestCase):
    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.folder = self.stack.enter_context(tempfile.TemporaryDirectory())

    def serve(self, *args, model=None):
        return self.stack.enter_context(Server(model or slim_model(), "--threads", "1", *args))

    def serve_from(self, urls, *args, model=None):
        return self.serve("--kv-disk", "off", "--kv-remote", ",".join(urls), *args, model=model)

    def check_burst(self, server, prompts):
        """Nothing waits for a store, so the model must be slower than the disk."""
        with concurrent.futures.ThreadPoolExecutor(len(prompts)) as pool:
            list(pool.map(lambda prompt: server.complete(prompt, max_tokens=1), prompts))
        wait_saved(server, "disk", *prompts)
        self.assertEqual(server.metrics()["kvasir_store_unsaved_blocks_total"], 0)

    def test_a_burst_with_little_memory_is_saved(self):
        server = self.serve("--kv-disk", self.folder, "--kv-memory", "3M", model=small_model())
        self.check_burst(server, [story(i, 20) for i in range(8)])

    def test_a_burst_with_windows_is_saved(self):
        need(GEMMA)
        server = self.serve("--kv-disk", self.folder, "--kv-memory", "16M", model=GEMMA)
        self.check_burst(server, [story(i, 36) for i in range(3)])

    def test_the_prompt_is_shared_before_its_answer_ends(self):
        url = f"redis://127.0.0.1:{self.stack.enter_context(Redis()).port}"
        model = small_model()  # The slim one could end its answer too soon.
        one, two = (self.serve_from([url], model=model) for _ in range(2))
        body = {"prompt": story(1, 20), "max_tokens": 7000, "ignore_eos": True, "stream": True}
        with Stream(one, "/v1/completions", body) as stream:
            self.assertEqual(stream.open(), 200)
            next(stream.events())
            wait_until(lambda: whole(two, story(1, 20), "remote"), "the prompt in Redis")
            self.assertEqual(one.metrics()["kvasir_engine_running_sequences"], 1)
            one.process.kill()
        self.assertGreater(ask(two, story(1, 20))[1]["remote"], 250)

    def test_an_emptied_store_is_whole_after_one_use_and_gets_nothing_twice(self):
        redis = self.stack.enter_context(Redis())
        server = self.serve_from([f"redis://127.0.0.1:{redis.port}"])
        ask(server, story(2, 20))
        wait_until(lambda: whole(server, story(2, 20), "remote"), "the prompt in Redis")
        redis.cli("flushall")
        for question in ("Why?", "Who?", "When?"):
            ask(server, story(2, 20) + " " + question)
        wait_until(lambda: whole(server, story(2, 20), "remote"), "the prompt in Redis again")
        ask(server, story(2, 20))
        server.terminate()  # It may still be saving the block that its answer has filled.
        server.process.wait()
        redis.cli("config", "resetstat")
        ask(self.serve_from([f"redis://127.0.0.1:{redis.port}"]), story(2, 20) + " Why?")
        received = int(redis.cli("info", "stats").partition("total_net_input_bytes:")[2].split()[0])
        self.assertLess(received, max(int(redis.cli("strlen", key)) for key in redis.data_keys()))  # Not one block.

    def test_two_distant_stores_are_used(self):
        links = [self.stack.enter_context(TcpProxy(self.stack.enter_context(Redis()).port, latency_s=0.03)) for _ in range(2)]
        server = self.serve_from([f"redis://127.0.0.1:{link.port}" for link in links])
        for number in range(3):
            ask(server, story(number, 40))
        wait_until(lambda: all(whole(server, story(number, 40), "remote") for number in range(3)), "all prompts")

    def test_two_copies_outlive_any_node(self):
        nodes = [self.stack.enter_context(Node()) for _ in range(3)]
        urls = [f"node://127.0.0.1:{node.port}" for node in nodes]
        prompt = story(3, 140)
        server = self.serve_from(urls, "--copies", "2")
        first, _ = ask(server, prompt)
        blocks = server.post("/v1/kv/find", {"prompt": prompt})["prompt_tokens"] // 16
        wait_until(lambda: sum(len(node.block_files()) for node in nodes) >= 2 * blocks, "two copies")
        self.assertEqual(server.metrics()["kvasir_store_missed_copies_total"], 0)
        for node in nodes:
            node.kill()
            again, cached = ask(self.serve_from(urls, "--copies", "2"), prompt)
            self.assertEqual(again, first)
            self.assertGreaterEqual(cached["remote"], (blocks - 1) * 16)
            node.start()

    def test_the_reply_says_that_a_store_is_down(self):
        redis = self.stack.enter_context(Redis())
        server = self.serve_from([f"redis://127.0.0.1:{redis.port}"])
        redis.process.kill()
        wait_until(lambda: server.metrics()['kvasir_store_up{store="remote"}'] == 0, "the failure")
        reply = server.complete(story(5, 40), max_tokens=1, kvasir=True)
        self.assertEqual(reply["kvasir"]["not_loaded"], {"remote": "failed"})
        wait_until(lambda: re.search(r"not_loaded=\W*remote\W+failed", server.log_text()), "the log's line")
        self.assertEqual(server.metrics()['kvasir_store_skips_total{store="remote",reason="failed"}'], 1)


if __name__ == "__main__":
    unittest.main()
