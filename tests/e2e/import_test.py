"""`kvasir import` copies responses from earlier places. It revives none, and erases none of another place.

Today's servers write the sources' records. Nodes' folders, Redis and outboxes get them as docs/dev/RECORDS.md describes.
tests/compat has the sources that earlier releases wrote.
"""

import contextlib
import hmac
import pathlib
import shutil
import sqlite3
import subprocess
import time
import unittest

from cli_harness import ProgramTest, clean_environment, kvasir
from server_harness import Server
from support.fault_proxy import TcpProxy
from support.ports import free_port
from support.postgres_harness import Postgres
from support.route_harness import FleetTest
from support.stored_turns import status, turn
from support.stores import Redis, StorageNode

HEADER = "name, scope, owner, account, stamp, expires_at, is_tombstone, model"


def sql(folder, statement, *values):
    with contextlib.closing(sqlite3.connect(f"{folder}/responses.db", timeout=60)) as database, database:
        return database.execute(statement, values).fetchall()


def text_count(folder):
    return sql(folder, "SELECT count(*) FROM records WHERE NOT is_tombstone")[0][0]


def as_node(folder):
    pathlib.Path(folder, "tombstones").touch()
    return folder


def copy_to_redis(folder, redis):
    for *names, stamp, expiry, is_tombstone, model, sealed in sql(folder, f"SELECT {HEADER}, sealed FROM records"):
        kind = b"tombstone" if is_tombstone else b"text"
        header = b" ".join([b"KVREC1", *names, b"%d" % stamp, b"%d" % expiry, kind, *filter(None, [model])])
        subprocess.run(["redis-cli", "-p", str(redis.port), "-x", "set", b"kvasir:{%s}:%s" % (names[0], kind)],
                       input=header + b"\n" + (sealed or b""), check=True, capture_output=True)


class SlowUpload(TcpProxy):
    """2 Mbit/s."""

    def passes(self, client, server, data):
        time.sleep(len(data) / 250_000)
        return True


class ImportCase(FleetTest, ProgramTest):
    def setUp(self):
        super().setUp()
        self.old, self.other = f"{self.folder}/old", f"{self.folder}/other"
        self.place = ("--responses", f"{self.folder}/new")

    def writer(self, folder, *options):
        return self.server("--responses", folder, *options)

    def imports(self, *words, code=0):
        done = kvasir("import", *words, *self.place)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return (done.stdout + done.stderr).decode()

    def statuses(self, responses, *options, query=""):
        with self.server(*self.place, *options) as server:
            return [status(server, each, query=query) for each in responses]


class BothDestinations:
    def test_a_conversation_goes_on_beside_a_running_server_and_the_import_can_be_repeated(self):
        with self.writer(self.old) as writer:
            first = turn(writer)
            second, deleted = turn(writer, first), turn(writer)
            status(writer, deleted, "DELETE")
        server = self.server(*self.place)
        own = turn(server)
        for _ in range(2):
            self.assertRegex(self.imports(self.old), r"(?s)^Importing into .*Imported 2 responses.*no longer reach")
        self.assertEqual(server.request("GET", f"/v1/responses/{second['id']}")[2], second)
        self.assertEqual([status(server, each) for each in (turn(server, second), own, deleted)], [200, 200, 404])
        self.assertEqual(text_count(self.old), 2)

    def test_what_the_destination_has_erased_stays_erased(self):
        with self.writer(self.old) as writer:
            deleted, cleared, kept = turn(writer), turn(writer, cache_salt="s"), turn(writer)
        self.imports(self.old)
        server = self.server(*self.place)
        self.assertEqual(status(server, deleted, "DELETE"), 200)
        server.post("/v1/kv/clear", {"cache_salt": "s"})
        self.assertIn("Imported 1 response, and left out 2", self.imports(self.old, "--remove"))
        self.assertEqual([status(server, deleted), status(server, cleared, query="?cache_salt=s"), status(server, kept)], [404, 404, 200])
        self.assertEqual(text_count(self.old), 0)

    def test_a_clear_covers_only_its_source_but_a_deletion_every_place(self):
        with self.server(*self.place) as server:
            own = turn(server)
        with self.writer(self.old) as writer:
            kept, deleted = turn(writer), turn(writer)
        shutil.copytree(self.old, self.other, ignore=shutil.ignore_patterns("folder-id"))
        with self.writer(self.other) as writer:
            status(writer, deleted, "DELETE")
            writer.post("/v1/kv/clear", {"all_salts": True})
        for source in self.old, self.other:
            self.imports(source)
        self.assertEqual(self.statuses([own, kept, deleted]), [200, 200, 404])

    def test_nodes_count_as_one_source_in_any_order(self):
        with self.server(*self.place) as server:
            own = turn(server)
        with self.writer(self.old) as writer:
            cleared = turn(writer)
        with self.writer(self.other) as writer:
            writer.post("/v1/kv/clear", {"all_salts": True})
            later = turn(writer)
        for node in self.old, self.other:
            self.imports(as_node(node))
        self.assertEqual(self.statuses([own, cleared, later]), [200, 404, 200])

    def test_a_clear_covers_what_its_source_has_imported_however_long_the_chain(self):
        with self.writer(self.old) as writer:
            cleared, kept = turn(writer, cache_salt="s"), turn(writer)
        with self.writer(unrelated := f"{self.folder}/unrelated") as writer:
            foreign = turn(writer, cache_salt="s")
        self.works("import", self.old, "--responses", between := f"{self.folder}/between")
        self.works("import", between, "--responses", self.other)
        self.imports(self.old, unrelated)
        with self.writer(self.other) as writer:
            writer.post("/v1/kv/clear", {"cache_salt": "s"})
        self.imports(self.other)
        self.assertIn("left out 1", self.imports(self.old, between, "--remove"))
        self.assertEqual(self.statuses([cleared, foreign], query="?cache_salt=s") + self.statuses([kept]), [404, 200, 200])

    def test_a_clear_covers_the_copies_that_another_source_has_imported(self):
        with self.writer(self.old) as writer:
            cleared = turn(writer)
            self.works("import", self.old, "--responses", self.other)
            writer.post("/v1/kv/clear", {"all_salts": True})
        self.assertIn("Imported 0 responses, and left out 1", self.imports(self.old, self.other))
        self.assertEqual(self.statuses([cleared]), [404])

    def test_a_text_that_is_damaged_or_under_another_key_stays_and_is_counted(self):
        secret = pathlib.Path(self.folder, "key")
        secret.write_text("5a" * 32)
        with self.writer(self.old) as writer:
            turn(writer)
        with self.writer(self.old, "--store-key", secret) as writer:
            sound, damaged = turn(writer), turn(writer)
        sql(self.old, "UPDATE records SET sealed = CAST(substr(sealed, 1, 50) AS BLOB) WHERE stamp = (SELECT max(stamp) FROM records)")
        self.assertIn("Left in the source: 2 responses", self.imports(self.old, "--store-key", secret, "--remove", code=1))
        self.assertEqual((self.statuses([sound, damaged], "--store-key", secret), text_count(self.old)), ([200, 404], 2))

    def test_it_evicts_nothing(self):
        self.place = (self.place[0], self.place[1] + ",100K")
        with self.writer(self.old) as writer:
            for _ in range(2):
                turn(writer, metadata={"a": "x" * 40_000})
        with self.server(*self.place) as server:
            own = turn(server, metadata={"a": "x" * 40_000})
        self.assertIn("1 response, for lack of room", self.imports(self.old, "--remove", code=1))
        self.assertEqual((self.statuses([own]), text_count(self.old)), ([200], 1))

    def test_a_killed_import_loses_nothing(self):
        with self.writer(self.old) as writer:
            made = [turn(writer) for _ in range(3)]
        for milliseconds in range(10, 200, 10):  # Any moment must do.
            with contextlib.suppress(subprocess.TimeoutExpired):
                kvasir("import", self.old, *self.place, "--remove", timeout=milliseconds / 1000)
        self.imports(self.old, "--remove")
        self.assertEqual((self.statuses(made), text_count(self.old)), ([200] * 3, 0))

    def test_a_redis_stops_a_server_until_it_is_imported_and_again_after_a_later_erasure(self):
        redis = self.enterContext(Redis())
        remote = ("--kv-remote", url := f"redis://127.0.0.1:{redis.port}")
        writer = self.writer(self.old)
        kept, deleted = turn(writer), turn(writer)
        for _ in range(2):
            copy_to_redis(self.old, redis)
            self.fails("serve", self.models["red"], "--port", "0", *self.place, *remote, says=f"kvasir import {url}")
            redis.cli("config", "set", "maxmemory", "1")
            self.imports(url)
            redis.cli("config", "set", "maxmemory", "0")
            self.assertEqual(self.statuses([kept, deleted], *remote), [200, status(writer, deleted, "DELETE")])
        self.imports(url, "--remove")
        self.assertEqual([len(redis.cli("keys", pattern).split()) for pattern in ("*:text", "*:tombstone")], [0, 1])


class SqliteTest(BothDestinations, ImportCase):
    def test_texts_keep_their_names_stamps_and_expiries(self):
        with self.writer(self.old) as writer:
            turn(writer), turn(writer, cache_salt="s")
        self.imports(self.old)
        self.assertEqual(*(sql(folder, f"SELECT {HEADER}, sealed FROM records ORDER BY name") for folder in (self.old, self.place[1])))

    def test_an_expired_text_is_removed_and_not_copied(self):
        with self.writer(self.old) as writer:
            turn(writer)
        sql(self.old, "UPDATE records SET expires_at = stamp")
        self.assertIn("Imported 0", self.imports(self.old, "--remove"))
        self.assertEqual(text_count(self.old), 0)

    def test_an_empty_source_leads_to_the_list_of_folders(self):
        with self.writer(self.old) as writer:
            turn(writer)
        self.assertNotIn("no responses", self.imports(self.old, "--remove"))
        self.assertIn("no responses. Without a source, `kvasir import` lists", self.imports(self.old))

    def test_the_list_has_the_default_folder_of_kv_only_with_responses(self):
        folder = f"{self.folder}/cache/kvasir/kv"

        def listed():
            return self.works("import", env=clean_environment(XDG_CACHE_HOME=f"{self.folder}/cache")).stdout.decode()

        self.assertNotIn(folder, listed())
        with self.writer(folder) as writer:
            self.assertNotIn(folder, listed())
            turn(writer)
        self.assertEqual(listed(), f"{folder}: has responses or erasures to import\n")
        self.imports(folder)
        self.assertEqual(listed(), f"{folder}: nothing to import\n")
        self.imports(folder, "--remove")
        self.assertNotIn(folder, listed())

    def test_mistakes_are_refused_and_change_nothing(self):
        writer = self.writer(self.old)
        turn(writer)
        for words, says in (((self.old, "--kv-disk", "off"), "only in memory"), ((self.old, "--responses", self.old), "destination itself"),
                            ((self.folder, *self.place), "with a readable responses.db in it"), (("node://127.0.0.1:1", *self.place), "their folders"),
                            (("redis://127.0.0.1:1", *self.place, "--kv-remote", "redis://localhost:1"), "not among"),
                            ((self.old, *self.place, "--remove"), "is in use")):
            self.fails("import", *words, says=says)
        self.assertIn("Connection refused", self.imports(f"redis://127.0.0.1:{free_port()}", code=1))
        self.assertEqual(text_count(self.old), 1)

    def test_a_node_starts_only_after_its_import_into_exactly_one_server(self):
        with self.writer(self.old) as writer:
            turn(writer)
        self.fails("store", "--listen", f"127.0.0.1:{free_port()}", "--disk", as_node(self.old), says=f"kvasir import {self.old}")
        self.imports(self.old)
        self.enterContext(StorageNode("--disk", self.old))
        self.place = ("--responses", self.other)
        self.assertIn("another database", self.imports(self.old, code=2))

    def test_beside_a_node_that_awaits_its_import_no_id_is_unknown_and_a_deletion_counts(self):
        with self.writer(self.old) as writer:
            kept, deleted = turn(writer), turn(writer)
        node = self.enterContext(StorageNode())
        node.kill()
        with self.server(*self.place, "--kv-remote", node.url) as server:
            self.assertEqual([server.request(method, f"/v1/responses/{one['id']}")[0] for method, one in (("GET", kept), ("DELETE", deleted))], [503, 503])
            self.imports(as_node(self.old))
            node.command += ["--disk", self.old]
            node.start()
            self.assertEqual([server.request("GET", f"/v1/responses/{name}")[0] for name in (kept["id"], deleted["id"], "resp_" + "0" * 32)], [200, 404, 404])

    def test_a_clear_that_waits_for_the_nodes_covers_only_their_texts(self):
        with self.writer(self.old) as writer:
            cleared = turn(writer)
        with self.writer(third := f"{self.folder}/third") as writer:
            kept = turn(writer)
        with self.writer(self.other) as writer:
            writer.post("/v1/kv/clear", {"all_salts": True})
        url = f"node://127.0.0.1:{free_port()}"
        sql(self.other, "UPDATE records SET outbox = ?", hmac.new(bytes(32), f"outbox {url}".encode(), "sha256").hexdigest()[:32].encode())
        notes = pathlib.Path(self.folder, "state/kvasir/response-folders")
        notes.mkdir(parents=True)
        (notes / "note").write_text(self.other)
        self.assertIn(b"erasures to import", self.works("import", env=clean_environment(XDG_STATE_HOME=f"{self.folder}/state")).stdout)
        sources = as_node(self.old), self.other, third
        for words in sources, [self.other]:
            self.assertIn("give --kv-remote", self.imports(*words, code=2))
        self.imports(*sources, "--kv-remote", url)
        self.assertEqual(self.statuses([cleared, kept]), [404, 200])


class PostgresTest(BothDestinations, ImportCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.postgres = cls.enterClassContext(Postgres())

    def setUp(self):
        super().setUp()
        self.postgres.sql("postgres", "DROP DATABASE IF EXISTS new WITH (FORCE)")
        self.postgres.sql("postgres", "CREATE DATABASE new OWNER kvasir")
        self.place = ("--responses", self.postgres.url("new"))

    def test_an_upload_may_take_longer_than_a_request_may(self):
        with self.writer(self.old) as writer:
            large = turn(writer, metadata={"a": "x" * 1_500_000})
        with SlowUpload(self.postgres.port) as link:
            self.works("import", self.old, "--responses", self.postgres.url("new", port=link.port))
        self.assertEqual(self.statuses([large]), [200])

    def test_a_role_that_suffices_only_for_a_server_is_told_who_must_import(self):
        with self.writer(self.old) as writer:
            turn(writer)
        self.imports(self.old)
        self.postgres.sql("new", "REASSIGN OWNED BY kvasir TO admin; GRANT ALL ON kvasir_responses, kvasir_shares, kvasir_store TO kvasir")
        self.assertIn("as the owner of Kvasir's tables", self.imports(self.old, code=2))
        self.postgres.sql("new", "DROP TABLE kvasir_imports")
        self.assertIn("as the owner of Kvasir's tables", self.imports(self.old, code=2))

    def test_a_clear_that_waits_for_the_destination_is_applied_first(self):
        with self.writer(self.old) as writer:
            cleared = turn(writer)
        self.imports(self.old)
        env = clean_environment()
        with Server(self.models["red"], *self.place, "--threads", 1, env=env) as server:
            self.postgres.kill()
            server.post("/v1/kv/clear", {})
        self.postgres.start()
        done = kvasir("import", self.old, *self.place, env=env)
        self.assertIn(b"Imported 0 responses, and left out 1", done.stdout)
        self.assertEqual(self.statuses([cleared]), [404])


if __name__ == "__main__":
    unittest.main()
