"""What a process is given by its surroundings: the first place in a container, and a limit of open files."""

import contextlib
import os
import re
import resource
import signal
import socket
import subprocess
import tempfile
import threading
import unittest

from cli_harness import BINARY, clean_environment, process_file
from server_harness import Server
from support import byte_model, file_server
from support.launcher import READY, Service
from support.stores import StorageNode

FIRST_PROCESS = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]
SMALL = ["--threads", "1", "--kv-memory", "16M"]


class FirstProcessTest(unittest.TestCase):
    """Linux sends such a process only the signals that it handles or blocks."""

    def setUp(self):
        if subprocess.run([*FIRST_PROCESS, "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("it needs user namespaces")
        self.folder = self.enterContext(tempfile.TemporaryDirectory())

    def start(self, *args, ready="", **variables):
        env = clean_environment(KVASIR_MODELS_DIR=self.folder, HF_HOME=self.folder, no_proxy="*", **variables)
        return self.enterContext(Service([*FIRST_PROCESS, BINARY, *args], ready, env=env))

    def exit_code_after(self, service, number):
        outer = service.process.pid
        os.kill(int(process_file(outer, f"task/{outer}/children")), number)
        return service.process.wait(Service.LIMIT_S)

    def test_it_stops_while_it_asks_the_hub_or_downloads(self):
        asked, ended = threading.Event(), threading.Event()
        server = file_server.Server(lambda handler, n: (asked.set(), ended.wait()))
        self.addCleanup(server.close)
        self.addCleanup(ended.set)
        for args in (["pull", server.url()], ["serve", "o/r", "--port", "0"], ["run", "o/r", "Hi"]):
            with self.subTest(args=args):
                asked.clear()
                service = self.start(*args, HF_ENDPOINT=server.url("/"), HF_HUB_OFFLINE="0")
                service.wait_for(asked.is_set, "its request")
                self.assertEqual(self.exit_code_after(service, signal.SIGTERM), 143)

    def test_a_command_without_handlers_stops_too(self):
        pipe, model = os.path.join(self.folder, "pipe"), byte_model.model()
        os.mkfifo(pipe)
        for number, code in ((signal.SIGTERM, 143), (signal.SIGINT, 130)):
            service = self.start("template", model, "--messages", pipe)
            with open(pipe, "wb"):  # This returns once the command reads.
                self.assertEqual(self.exit_code_after(service, number), code)

    def test_a_ready_server_still_drains(self):
        service = self.start("serve", byte_model.model(), "--port", "0", *SMALL, ready=READY)
        self.assertEqual(self.exit_code_after(service, signal.SIGTERM), 0)
        self.assertIn("draining", service.log_text())


class FileLimitTest(unittest.TestCase):
    def serve(self, limits, max_connections):
        return self.enterContext(Server(byte_model.model(), *SMALL, "--max-connections", max_connections,
                                        prefix=["prlimit", f"--nofile={limits}"]))

    def test_a_server_takes_more_connections_than_its_soft_limit(self):
        server = self.serve("64:400", 200)
        with contextlib.ExitStack() as connections:
            for _ in range(100):
                connections.enter_context(socket.create_connection(("127.0.0.1", server.port)))
            self.assertEqual(server.request("GET", "/health", timeout=Service.LIMIT_S)[0], 200)
        self.assertNotIn("ulimit", server.log_text())

    def test_a_hard_limit_that_is_too_low_gets_a_warning(self):
        server = self.serve("64:200", 200)
        server.wait_for(lambda: re.search("warning: .* 200 files.*`ulimit -n` to 250", server.log_text()), "the warning")

    def test_a_storage_node_does_the_same(self):
        node = self.enterContext(StorageNode(preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (64, 200))))
        node.wait_for(lambda: re.search("warning: .* 200 files.*`ulimit -n` to 1074", node.log_text()), "the warning")


if __name__ == "__main__":
    unittest.main()
