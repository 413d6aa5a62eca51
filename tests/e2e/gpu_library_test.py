"""docs/guides/GPU_LIBRARY.md: a GPU prefills a library, and a CPU with other paths and times serves it."""

import os
import pathlib
import shutil
import tempfile
import unittest

from server_harness import Server
from support.library_case import DOCUMENTS, LibraryCase, wait_for_library
from support.s3_mock import Bucket, Front


class GpuLibraryTest(LibraryCase):
    def serve(self, *options, env=None):
        return self.enterContext(Server(f"{self.models}/dense.gguf", *self.library(), "--fast", "--ctx", 1024, "--max-batch", 1,
                                        "--responses", f"{self.folder}/responses", "--threads", 1, *options, env=env))

    def prefill_and_go_home(self, *options, env=None):
        rented = self.serve("--device", "simulated", *options, env=env)
        wait_for_library(rented)
        self.stop(rented)
        home = self.enterContext(tempfile.TemporaryDirectory())
        shutil.copytree(self.folder, home, dirs_exist_ok=True, copy_function=shutil.copyfile)
        shutil.rmtree(self.root)
        self.folder, self.root = home, pathlib.Path(home, "papers")
        for name in DOCUMENTS:
            os.utime(self.root / name, (1e9, 1e9))

    def assert_serves_without_a_prefill(self, server):
        wait_for_library(server)
        self.assertEqual(server.metrics()["kvasir_engine_steps_total"], 0)
        for name in DOCUMENTS:
            self.assert_answers_from(server, "", name)

    def test_through_a_folder(self):
        self.prefill_and_go_home("--kv-disk", f"{self.folder}/kv,1G")
        self.assert_serves_without_a_prefill(self.serve("--kv-disk", f"{self.folder}/kv,1G"))

    def test_through_a_bucket(self):
        env = self.enterContext(Front(Bucket())).environment()
        options = ("--kv-disk", "off", "--kv-remote", "s3://bucket/library")
        self.prefill_and_go_home(*options, env=env)
        self.assert_serves_without_a_prefill(self.serve(*options, env=env))


if __name__ == "__main__":
    unittest.main()
