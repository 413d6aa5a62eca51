"""Services answer and stop while their standard output and standard error are not read."""

import contextlib
import json
import os
import pty
import re
import socket
import termios
import unittest

from cli_harness import BINARY, clean_environment
from server_harness import WAIT_LIMIT_S, HttpService
from support.ports import free_port
from support.route_harness import ANSWERS, FleetTest
from support.stores import Node

SMALL = ("--threads", 1, "--kv-memory", "32M", "--ctx", 8192)


def filled(reader, writer):
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.set_blocking(writer, True)
    return reader, writer


def full_pipe():
    return filled(*os.pipe())


def full_socket():
    return filled(*(end.detach() for end in socket.socketpair()))


def stopped_terminal():
    reader, writer = pty.openpty()
    termios.tcflow(writer, termios.TCOOFF)
    return reader, writer


class Unread(HttpService):
    """A service whose streams take nothing from its start. The last of its words is the option for its HTTP port."""

    def __init__(self, *words, stuck=full_pipe):
        self.port = free_port()
        (out, stdout), (log, stderr) = stuck(), stuck()
        self.out, self.log = os.fdopen(out), os.fdopen(log)
        super().__init__([BINARY, *words, self.port], stdout=stdout, stderr=stderr, env=clean_environment())
        os.close(stdout)
        os.close(stderr)

    def __exit__(self, *_):
        with self.out, self.log:
            self.kill()

    def await_page(self, path):
        def answers():
            with contextlib.suppress(ConnectionError):
                return self.request("GET", path)[0] == 200

        self.wait_for(answers, path)


class UnreadLogTest(FleetTest):
    def unread(self, *words, **how):
        return self.enterContext(Unread(*words, **how))

    def test_every_service_answers_and_stops(self):
        red, node = self.models["red"], self.enterContext(Node())
        fronts = [(self.unread("serve", red, *SMALL, "--port", stuck=stuck), "api") for stuck in (full_pipe, full_socket, stopped_terminal)]
        fronts += [(self.unread("serve", red, self.models["blue"], *SMALL, "--port", stuck=stopped_terminal), "route"),
                   (self.unread("route", f"http://127.0.0.1:{fronts[0][0].port}", "--port"), "route")]
        others = [(self.unread("store", "--listen", f"127.0.0.1:{free_port()}", "--memory", "64M", "--disk", self.folder, "--metrics-port"), "node"),
                  (self.unread("gateway", f"node://127.0.0.1:{node.port}", "--listen", f"127.0.0.1:{free_port()}", "--metrics-port"), "gateway")]
        for front, _ in fronts:
            front.await_page("/ready")
            for _ in range(3):
                self.assertEqual(front.chat("Hi", model="red")["choices"][0]["message"]["content"], ANSWERS["red"])
        for service, prefix in fronts + others:
            service.await_page("/metrics")
            self.assertEqual(service.metrics()[f"kvasir_{prefix}_dropped_log_lines_total"], 0)
            service.terminate()
        for service, _ in fronts + others:
            self.assertEqual(service.process.wait(WAIT_LIMIT_S), 0, service.process.args)

    def test_each_line_arrives_or_is_counted_and_reported(self):
        server = self.unread("serve", self.models["red"], *SMALL, "--log-json", "--log-prompts", "--port")
        server.await_page("/ready")
        sent = 0
        while not server.metrics()["kvasir_api_dropped_log_lines_total"]:
            self.assertLess(sent, 5000)
            for _ in range(50):
                server.complete("\x01" * 2000, max_tokens=1)
                sent += 1
        logged = reported = 0
        for record in map(json.loads, filter(str.strip, server.log)):
            logged += record.get("path") == "/v1/completions"
            reported += sum(map(int, re.findall(r"dropped (\d+) line", record.get("message", ""))))
            if logged + reported >= sent:
                break
        self.assertEqual((logged + reported, reported), (sent, server.metrics()["kvasir_api_dropped_log_lines_total"]))

    def test_a_fatal_error_ends_the_process_and_reaches_a_log_that_is_read(self):
        words = "serve", self.folder + "/missing.gguf", "--port"
        unread, read = self.unread(*words), self.unread(*words, stuck=os.pipe)
        self.assertRegex(read.log.read(), r"\Akvasir: .*missing\.gguf.*\n\Z")
        self.assertEqual([each.process.wait(WAIT_LIMIT_S) for each in (unread, read)], [2, 2])


if __name__ == "__main__":
    unittest.main()
