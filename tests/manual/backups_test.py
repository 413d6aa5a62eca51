"""Types the commands of docs/DATA.md that back up and restore stored responses, beside a server that is in use."""

import concurrent.futures
import contextlib
import os
import pathlib
import shutil
import sqlite3
import subprocess
import sys
import threading
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from cli_harness import ROOT, need_program
from support.pasted_pages import steps_of
from support.postgres_harness import Postgres
from support.route_harness import FleetTest
from support.stored_turns import status, turn

STEPS = steps_of(pathlib.Path(ROOT, "docs/DATA.md").read_text())


def block_with(word):
    code, = (step.code for step in STEPS if word in step.code)
    return code


class BackupsTest(FleetTest):
    def shell(self, code):
        return subprocess.run(["sh", "-ec", code], cwd=self.folder, umask=0o022, capture_output=True, text=True, timeout=600, check=False)

    def succeeds_silently(self, code):
        done = self.shell(code)
        self.assertEqual((done.returncode, done.stdout + done.stderr), (0, ""))

    @contextlib.contextmanager
    def in_use(self, server):
        ended = threading.Event()

        def chat():
            while not ended.is_set():
                turn(server)

        with concurrent.futures.ThreadPoolExecutor() as pool:
            client = pool.submit(chat)
            try:
                yield
            finally:
                ended.set()
            client.result()

    def test_a_large_file_is_copied_while_responses_arrive(self):
        need_program("sqlite3")
        top = pathlib.Path(self.folder)
        (top / "etc/kvasir").mkdir(parents=True)
        responses = top / "var/lib/kvasir/responses"
        server = self.server("--responses", responses)
        first = turn(server)
        with contextlib.closing(sqlite3.connect(responses / "responses.db", timeout=60)) as database:
            database.execute("CREATE TABLE padding AS SELECT zeroblob(500000000)")
        with self.in_use(server):
            self.succeeds_silently(block_with("sqlite3").replace("sudo ", "").replace(" /", f" {top}/"))
        self.assertEqual((top / "var/backups/kvasir").stat().st_mode & 0o077, 0)

        (top / "restored").mkdir()
        shutil.move(top / "var/backups/kvasir/responses.db", top / "restored")
        self.assertEqual(status(self.server("--responses", top / "restored"), first), 200)

    def test_a_dump_is_private_outlasts_a_failed_one_and_restores(self):
        postgres = self.enterContext(Postgres())
        postgres.sql("postgres", "CREATE DATABASE kvasir OWNER kvasir")
        url, in_page = postgres.url("kvasir"), "postgresql://kvasir@localhost/kvasir"
        server = self.server("--responses", url)
        first = turn(server)
        with self.in_use(server):
            self.succeeds_silently(block_with("pg_dump").replace(in_page, url))
        self.assertEqual(os.stat(f"{self.folder}/kvasir.dump").st_mode & 0o077, 0)
        refused = self.shell(block_with("pg_dump").replace(in_page, postgres.url("kvasir", "wrong")))
        self.assertIn("authentication failed", refused.stderr)

        later = turn(server)
        self.succeeds_silently(block_with("pg_restore").replace(in_page, url))
        self.assertEqual((status(server, first), status(server, later)), (200, 404))


if __name__ == "__main__":
    unittest.main()
