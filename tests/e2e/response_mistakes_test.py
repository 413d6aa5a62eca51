"""Mistakes around the place of stored responses must not show a password, lose text or erase the wrong text."""

import contextlib
import pathlib
import shutil
import subprocess
import unittest

from cli_harness import clean_environment, kvasir, wait_until
from server_harness import UNPRIVILEGED, Server
from support.ports import free_port
from support.postgres_harness import PASSWORD, Postgres
from support.route_harness import FleetTest
from support.stored_turns import status, turn


class ResponseMistakesTest(FleetTest):
    def automatic(self, *args, **variables):
        env = clean_environment(KVASIR_KV_DISK="auto", XDG_CACHE_HOME=f"{self.folder}/cache", XDG_STATE_HOME=f"{self.folder}/state")
        return self.enterContext(Server(self.models["red"], *args, "--kv-memory", "32M", "--threads", "1", env=env | variables,
                                        prefix=UNPRIVILEGED))

    def test_a_misplaced_url_is_refused_without_its_password(self):
        url = f"postgresql://kvasir:Sesame@127.0.0.1:{free_port()}/x"
        serve = ("serve", self.models["red"], "--port", "0")
        cases = [((f"--responses={url}", *serve), "before a command"), ((*serve, f"--responses {url}"), "unknown option"),
                 ((*serve, "--ctx", "--responses=postgres://?password=Sesame"), "--ctx"), (("list", url), "unexpected argument"),
                 ((*serve, "--kv-disk", url), "--responses"), ((*serve, "--responses", url + "?sslmode=yes"), "sslmode"),
                 ((*serve, "--responses", url.replace("://", "//")), "must be a directory")]
        for number, line in enumerate([f"responses: {url}", f"responses {url}?sslmode=require", 'responses = "a"Sesame"', "api-key Sesame"]):
            path = pathlib.Path(self.folder, f"{number}.ini")
            path.write_text(line)
            cases.append(((*serve, "--config", path), f"{path}:1:"))
        for args, message in cases:
            with self.subTest(args):
                done = kvasir(*args)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(message, done.stderr.decode())
                self.assertNotIn(b"sesame", (done.stdout + done.stderr).lower())

    def test_a_waiting_clear_reaches_only_its_own_database(self):
        postgres = self.enterContext(Postgres())

        def server(database):
            return self.automatic("--responses", "postgres://", PGHOST="127.0.0.1", PGPORT=str(postgres.port), PGUSER="kvasir",
                                  PGPASSWORD=PASSWORD, PGDATABASE=database)

        for database in ("staging", "live"):
            postgres.sql("postgres", f"CREATE DATABASE {database} OWNER kvasir")
        with server("staging") as staging, server("live") as live:
            cleared, kept = turn(staging), turn(live)
            postgres.kill()
            staging.post("/v1/kv/clear", {})
        postgres.start()
        live = server("live")
        self.assertIn("wait for another database", live.log_text())
        staging = server("staging")
        wait_until(lambda: status(staging, cleared) == 404, "the clear")
        self.assertEqual(status(live, kept), 200)

    @contextlib.contextmanager
    def read_only(self, name):
        subprocess.run(["chmod", "-R", "u-w", f"{self.folder}/{name}"], check=True)
        yield
        subprocess.run(["chmod", "-R", "u+w", f"{self.folder}/{name}"], check=True)

    def test_a_read_only_folder_is_read_and_its_deletions_hold(self):
        with self.automatic() as server:
            first = turn(server)
        with self.read_only("state"), self.automatic() as server:
            self.assertEqual([status(server, first, method) for method in ("GET", "DELETE", "GET")], [200, 503, 404])

    def test_a_deleted_state_folder_is_created_again(self):
        server = self.automatic()
        turn(server)
        shutil.rmtree(f"{self.folder}/state")
        self.assertEqual(status(server, turn(server)), 200)


if __name__ == "__main__":
    unittest.main()
