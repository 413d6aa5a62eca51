"""A link of any speed to a store changes no answer. The links here are real sockets.

When to load and when to compute depends on the clock, so src/engine/stores/store_timing_test.cc tests that.
"""

import contextlib
import heapq
import itertools
import socket
import threading
import time
import unittest

from cli_harness import slim_model, wait_until
from support.fault_proxy import TcpProxy
from support.stores import Node, Redis, start_redis_cluster
from support.stories import ask, story, wait_saved
from server_harness import Server, Stream


class Link:
    """A port that forwards to another one, like a cable with this bandwidth and delay in each direction."""

    def __init__(self, port, bits_per_second, delay_s):
        self.target, self.bytes_per_second, self.delay_s = port, bits_per_second / 8, delay_s
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.sockets = []
        threading.Thread(target=self.accept, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.listener.close()
        for each in self.sockets:
            each.close()

    def accept(self):
        while True:
            try:
                near, _ = self.listener.accept()
                far = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                return
            self.sockets += [near, far]
            for source, sink in ((near, far), (far, near)):
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.forward, args=(source, sink), daemon=True).start()

    def forward(self, source, sink):
        """Sends each piece when its last byte would have arrived."""
        pieces, arrives, changed = [], 0.0, threading.Condition()

        def send():
            while True:
                with changed:
                    while not pieces:
                        changed.wait()
                    at, _, data = heapq.heappop(pieces)
                time.sleep(max(0.0, at - time.monotonic()))
                try:
                    sink.sendall(data)
                    if not data:
                        sink.shutdown(socket.SHUT_WR)
                        return
                except OSError:
                    return

        threading.Thread(target=send, daemon=True).start()
        for number in itertools.count():
            try:
                data = source.recv(1 << 18)
            except OSError:
                data = b""
            now = time.monotonic()
            arrives = max(arrives, now) + len(data) / self.bytes_per_second
            with changed:
                heapq.heappush(pieces, (arrives + self.delay_s, number, data))
                changed.notify()
            if not data:
                return
            time.sleep(max(0.0, arrives - now - 0.05))  # A cable stores little.


class KvLinkTest(unittest.TestCase):
    def test_answers_are_the_same_whether_kv_is_loaded_or_given_up(self):
        prompts = [story(number, 40) for number in range(1, 5)]
        with Redis() as redis:
            with Server(slim_model(), "--kv-remote", f"redis://127.0.0.1:{redis.port}") as near:
                wanted = [ask(near, prompt)[0] for prompt in prompts]
                wait_saved(near, "remote", *prompts)
            for bits_per_second, delay_s, wait_ms in ((2e6, 0.040, 0), (1e9, 0.0005, 0), (1e9, 0.0005, 60000)):
                with self.subTest(bits_per_second=bits_per_second, wait_ms=wait_ms), \
                        Link(redis.port, bits_per_second, delay_s) as link, \
                        Server(slim_model(), "--kv-remote", f"redis://127.0.0.1:{link.port}",
                               "--store-wait-ms", wait_ms) as far:
                    for prompt, answer in zip(prompts, wanted):
                        reply = far.complete(prompt, max_tokens=8, logprobs=2, kvasir=True)
                        self.assertEqual(reply["choices"][0], answer)
                        if reply["kvasir"]["cached_tokens"]["remote"] <= 600:
                            self.assertEqual(wait_ms, 0, reply["kvasir"])
                            self.assertIn("remote", reply["kvasir"]["not_loaded"])

    def test_a_replica_delivers_what_a_slow_store_owes_and_the_slow_one_is_named(self):
        stored, prompt = story(1), story(1) + story(2, 5)  # Its new end makes the server hear both stores first.
        with Server(slim_model()) as plain:
            wanted = ask(plain, prompt)[0]
        for scheme, store in (("node", Node), ("redis", Redis)):
            with self.subTest(scheme), store() as one, store() as two, TcpProxy(one.port) as relay:
                slow, fast = (f"{scheme}://127.0.0.1:{each.port}" for each in (relay, two))
                options = "--kv-remote", f"{slow},{fast}", "--copies", 2, "--store-wait-ms", 60000
                for url in slow, fast:  # Prewarming confirms only one copy.
                    with Server(slim_model(), "--kv-remote", url) as writer:
                        wait_until(lambda: "not_saved" not in writer.complete(stored, max_tokens=0), "the saved prompt")
                relay.reply_bytes_per_s = 10_000  # A run would take two minutes.
                with Server(slim_model(), *options) as reader:
                    answer, cached = ask(reader, prompt)
                    self.assertEqual(answer, wanted)
                    self.assertGreater(cached["remote"], 700)
                    metrics, labels = reader.metrics(), f'{{store="remote",node="{slow}"}}'
                    self.assertEqual(metrics["kvasir_store_slow" + labels], 1)
                    self.assertGreater(metrics["kvasir_store_hedged_blocks_total" + labels], 0)
                    self.assertGreater(metrics["kvasir_store_load_seconds_total" + labels], 0)
                    wait_until(lambda: f"the store {slow} is much slower" in reader.log_text(), "the warning")

    def test_a_slow_master_of_a_redis_cluster_is_named(self):
        stack = self.enterContext(contextlib.ExitStack())
        slow, fast = start_redis_cluster(stack, 2, lambda master: stack.enter_context(TcpProxy(master.port)))
        options, prompt = ("--kv-remote", f"redis-cluster://127.0.0.1:{fast.port}"), story(1, 100)  # Both hold runs of it.
        with Server(slim_model(), *options) as writer:
            wait_until(lambda: "not_saved" not in writer.complete(prompt, max_tokens=0), "the saved prompt")
        slow.reply_bytes_per_s = 40_000
        reader = stack.enter_context(Server(slim_model(), *options))
        stack.callback(Stream(reader, "/v1/completions", {"prompt": prompt, "max_tokens": 1}).close)
        self.assertEqual(reader.wait_for_metric(f'kvasir_store_slow{{store="remote",node="127.0.0.1:{slow.port}"}}', bool), 1)
        wait_until(lambda: f"the Redis master 127.0.0.1:{slow.port} is much slower" in reader.log_text(), "the warning")
        self.assertEqual(reader.metrics()['kvasir_store_up{store="remote"}'], 1)


if __name__ == "__main__":
    unittest.main()
