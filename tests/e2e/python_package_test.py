"""`kvasir.serve`, from the wheel's Python files and the built program."""

import concurrent.futures
import importlib
import os
import pathlib
import re
import select
import shutil
import subprocess
import sys
import tempfile
import unittest
import warnings
from unittest import mock

import openai
from cli_harness import BINARY, clean_environment
from server_harness import WAIT_LIMIT_S
from support.ports import free_port
from support.route_harness import FleetTest

ROOT = pathlib.Path(__file__).resolve().parents[2]
SMALL = ("--threads", 1, "--kv-memory", "32M")


class PythonPackageTest(FleetTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.site = cls.enterClassContext(tempfile.TemporaryDirectory())
        package = shutil.copytree(ROOT / "packaging/python/kvasir", pathlib.Path(cls.site, "kvasir"))
        (package / "bin").mkdir()
        (package / "bin/kvasir").symlink_to(os.path.abspath(BINARY))
        sys.path.insert(0, cls.site)
        cls.kvasir = importlib.import_module("kvasir")
        cls.enterClassContext(mock.patch.dict(os.environ, clean_environment(TMPDIR=cls.site), clear=True))
        cls.enterClassContext(mock.patch.object(tempfile, "tempdir", cls.site))

    def serve(self, *options, **settings):
        return self.kvasir.serve(pathlib.Path(self.models["red"]), *SMALL, *options, **settings)

    def complete(self, server, **fields):
        client = self.enterContext(openai.OpenAI(base_url=server.base_url, api_key="none", max_retries=0))
        return client.completions.create(model="any", prompt="Hi", extra_body={"ignore_eos": True}, **fields)

    def test_the_version_is_the_projects(self):
        self.assertEqual(self.kvasir.__version__, re.search(r"kvasir VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())[1])

    def test_servers_answer_at_once_and_outlive_the_threads_that_started_them(self):
        port = free_port()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            servers = list(pool.map(lambda options: self.serve(*options), [(), ("--log-json",), ("--port", port)]))
        self.assertEqual(servers[2].url, f"http://127.0.0.1:{port}")
        for server in servers:
            with server:
                self.assertEqual(self.complete(server, max_tokens=3).usage.completion_tokens, 3)
            self.assertIn("/v1/completions", server.log_path.read_text())
            self.assertRaises(ProcessLookupError, os.kill, server.pid, 0)

    def test_a_second_server_of_a_model_warns_while_the_first_runs(self):
        with self.serve() as first, self.assertWarnsRegex(UserWarning, f"still runs at {first.url}"):
            self.serve().close()
        with warnings.catch_warnings():
            warnings.simplefilter("error", UserWarning)
            self.serve().close()

    def test_a_running_request_finishes_at_the_end(self):
        with concurrent.futures.ThreadPoolExecutor() as pool, self.serve() as server:
            stream = self.complete(server, max_tokens=900, stream=True, stream_options={"include_usage": True})
            next(stream)
            chunks = pool.submit(list, stream)
        self.assertEqual(chunks.result()[-1].usage.completion_tokens, 900)

    def test_a_failed_start_raises_the_servers_message(self):
        self.assertRaisesRegex(self.kvasir.StartError, "--no-such-option", self.serve, "--no-such-option")
        self.assertRaisesRegex(self.kvasir.StartError, "No such file", self.kvasir.serve, f"{self.site}/missing.gguf")
        os.mkfifo(keys := f"{self.folder}/keys")  # The server waits for a writer.
        self.assertRaisesRegex(self.kvasir.StartError, "not ready", self.serve, "--api-key-file", keys, timeout=0)
        self.assertRaises(TypeError, self.serve, ["--ctx", "4096"])

    def test_a_failed_start_does_not_read_a_log_that_is_a_pipe(self):
        script = "import kvasir; kvasir.serve('missing.gguf', log_path='/dev/stderr')"
        done = subprocess.run([sys.executable, "-c", script], cwd=self.site, capture_output=True, text=True, timeout=WAIT_LIMIT_S, check=False)
        self.assertRegex(done.stderr, "(?s)kvasir: missing.gguf.*StartError")

    def test_the_server_survives_a_forked_worker_but_not_a_killed_parent(self):
        script = f"""if True:
            import kvasir, os, sys, urllib.request
            server = kvasir.serve(sys.argv[1], *{SMALL})
            if os.fork() == 0:
                sys.exit()
            os.wait()
            urllib.request.urlopen(server.url + "/ready")
            print(server.pid, flush=True)
            input()"""
        with subprocess.Popen([sys.executable, "-c", script, self.models["red"]], cwd=self.site, stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE) as parent:
            server = os.pidfd_open(int(parent.stdout.readline()))
            self.addCleanup(os.close, server)
            parent.kill()
        self.assertEqual(select.select([server], [], [], WAIT_LIMIT_S)[0], [server])


if __name__ == "__main__":
    unittest.main()
