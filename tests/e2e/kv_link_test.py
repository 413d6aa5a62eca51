"""KV is loaded from another machine only if that is faster than computing it. The links here are real sockets."""

import heapq
import itertools
import socket
import threading
import time
import unittest

from cli_harness import SMOLLM2, need
from kv_disk_test import ask, story, wait_saved
from kv_remote_test import Redis
from server_harness import Server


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
    def test_it_loads_only_what_arrives_faster_than_it_computes(self):
        need(SMOLLM2)
        numbers = range(1, 5)
        with Redis() as redis:
            with Server(SMOLLM2, "--kv-disk", "off", "--kv-remote", f"redis://127.0.0.1:{redis.port}") as near:
                wanted = [ask(near, story(number, 40))[0] for number in numbers]
                wait_saved(near, "remote", *(story(number, 40) for number in numbers))
            # The slow link needs 92 ms for a token, which is more than computing takes even on a busy machine.
            for bits_per_second, delay_s, loads in ((2e6, 0.040, False), (1e9, 0.0005, True)):
                with self.subTest(bits_per_second=bits_per_second), Link(redis.port, bits_per_second, delay_s) as link, \
                        Server(SMOLLM2, "--kv-disk", "off", "--kv-remote", f"redis://127.0.0.1:{link.port}",
                               "--store-wait-ms", 0) as far:
                    answers = [ask(far, story(number, 40)) for number in numbers]
                    self.assertEqual([answer for answer, _ in answers], wanted)
                    # The first prompts show how fast the link is.
                    tokens = [cached["remote"] for _, cached in answers[2:]]
                    self.assertTrue(all((count > 600) == loads and (count > 0) == loads for count in tokens), tokens)


if __name__ == "__main__":
    unittest.main()
