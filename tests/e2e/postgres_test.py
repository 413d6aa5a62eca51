"""Stored responses in a real PostgreSQL server."""

import concurrent.futures
import contextlib
import http.client
import itertools
import pathlib
import signal
import sqlite3
import threading
import unittest

from cli_harness import clean_environment, kvasir, wait_until
from ports import free_port
from postgres_harness import PASSWORD, Postgres
from route_harness import FleetTest, key
from server_harness import Server

DATABASES = (f"db{number}" for number in itertools.count())
TEXT = "Quillfeather'); DROP TABLE kvasir_store; -- \\ \0 $1 é"


def turn(server, previous=None, who=None, **fields):
    body = {"model": "red", "input": TEXT, "max_output_tokens": 2, "previous_response_id": previous and previous["id"]}
    return server.post("/v1/responses", {**body, **fields}, key(who))


def status(server, response, method="GET", who=None, query=""):
    return server.request(method, f"/v1/responses/{response['id']}{query}", headers=key(who))[0]


class PostgresTest(FleetTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.postgres = cls.enterClassContext(Postgres())

    def setUp(self):
        super().setUp()
        self.database = next(DATABASES)
        self.postgres.sql("postgres", f"CREATE DATABASE {self.database} OWNER kvasir")
        self.url = self.postgres.url(self.database)

    def sql(self, statement):
        return self.postgres.sql(self.database, statement)

    def text_count(self):
        self.assertEqual(self.sql("SELECT bytes, (SELECT sum(bytes) FROM kvasir_shares) FROM kvasir_store EXCEPT SELECT coalesce(n, 0), n "
                                  "FROM (SELECT sum(512 + coalesce(length(sealed), 0)) n FROM kvasir_responses) sums"), "")
        return int(self.sql("SELECT count(sealed) FROM kvasir_responses"))

    def wait_for_health(self, server, up):
        self.assertEqual(server.wait_for_metric("kvasir_responses_up", lambda value: value == up), up)

    def test_servers_that_start_together_share_a_conversation(self):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            servers = list(pool.map(lambda more: self.server(*more, "--responses", self.url), [(), (), (self.models["blue"],)]))
        alone, chain, expected = self.server(), [None], None
        for server in servers * 7:
            chain.append(turn(server, chain[-1]))
            expected = turn(alone, expected)
            self.assertEqual(chain[-1]["usage"]["input_tokens"], expected["usage"]["input_tokens"])
        self.assertEqual(servers[1].request("GET", "/v1/responses/" + chain[1]["id"])[2], chain[1])
        self.assertEqual([status(server, chain[1], "DELETE") for server in servers], [200, 404, 404])
        self.assertRaisesRegex(AssertionError, "previous_response_not_found", turn, servers[1], chain[-1])
        self.assertEqual(self.text_count(), 20)
        self.sql("TRUNCATE kvasir_responses")
        self.assertEqual((self.text_count(), status(servers[0], chain[2])), (0, 404))

    def test_keys_salts_and_models_are_apart_and_the_store_key_hides_the_text(self):
        secret = pathlib.Path(self.folder, "key")
        secret.write_text("ab" * 32)
        server = self.server(self.models["blue"], "--responses", self.url, "--api-key", "ann", "--api-key", "ben", "--store-key", secret)
        plain, blue, bens = turn(server, who="ann"), turn(server, who="ann", model="blue"), turn(server, who="ben")
        salted = [turn(server, who="ann", cache_salt="s") for _ in range(110)]  # More than one batch of a clear.
        self.assertEqual(self.sql("SELECT count(*) FROM kvasir_responses WHERE position('Quillfeather' IN sealed) > 0"), "0")
        self.assertEqual({status(server, plain, method, "ben") for method in ("GET", "DELETE")}, {404})
        self.assertEqual([status(server, salted[0], who="ann", query=query) for query in ("", "?cache_salt=s")], [404, 200])
        for clear, left in (({"model": "blue"}, 112), ({}, 111), ({"all_salts": True}, 1)):
            self.assertEqual(server.post("/v1/kv/clear", clear, key("ann"))["not_reached"], [])
            self.assertEqual((self.text_count(), status(server, blue, who="ann")), (left, 404))
        self.assertEqual((status(server, bens, who="ben"), status(server, turn(server, who="ann"), who="ann")), (200, 200))

    def test_the_quota_displaces_whole_conversations_of_the_largest_key(self):
        options = ("--api-key", "ann", "--api-key", "ben", "--responses")
        self.server(*options, self.url + ",40K")
        server = self.server(*options, self.url)
        bens, active, idle = turn(server, who="ben"), [turn(server, who="ann")], [turn(server, who="ann")]
        for _ in range(3):
            idle.append(turn(server, idle[-1], "ann"))
        for number in range(30):
            turn(server, who="ann")
            if number % 5 == 0:
                active.append(turn(server, active[-1], "ann"))
            self.assertEqual(len({status(server, each, who="ann") for each in idle}), 1)
        self.assertEqual((status(server, idle[0], who="ann"), status(server, bens, who="ben")), (404, 200))
        self.assertIn(f"kvasir_responses_displaced_total {42 - self.text_count()}\n", server.request("GET", "/metrics", headers=key("ann"))[2])
        too_large = [{"role": "user", "content": "Hi", "id": "x" * 50_000}]
        self.assertFalse(turn(server, who="ann", input=too_large)["store"])
        self.assertEqual({status(server, each, who="ann") for each in active}, {200})

    def test_a_conversation_expires_30_days_after_its_last_use(self):
        server = self.server("--responses", self.url)
        idle, active = turn(server), turn(server)
        for _ in range(3):
            self.sql("BEGIN; SELECT FROM kvasir_store FOR UPDATE; "
                     "UPDATE kvasir_responses SET expires_at = expires_at - interval '29 days'; COMMIT")
            active = turn(server, active)
        self.assertEqual(status(server, idle), 404)
        self.assertEqual(server.wait_for_metric("kvasir_responses_expired_total", bool), 1)
        self.assertEqual(self.text_count(), 4)

    def test_a_corrupt_row_and_a_refused_write_are_reported(self):
        server = self.server("--responses", self.url)
        corrupt = turn(server)
        self.sql("UPDATE kvasir_responses SET sealed = set_byte(sealed, 50, 1)")
        sound = turn(server)
        self.sql("ALTER TABLE kvasir_responses ADD CONSTRAINT is_full CHECK (false) NOT VALID")
        self.assertEqual((turn(server)["store"], status(server, corrupt), status(server, sound)), (False, 503, 200))
        self.wait_for_health(server, 0)
        self.sql("ALTER TABLE kvasir_responses DROP CONSTRAINT is_full")
        self.assertTrue(turn(server)["store"])
        self.wait_for_health(server, 1)

    def test_an_outage_is_no_miss_and_its_erasures_take_effect_later(self):
        server, other = self.server("--responses", self.url, disk="disk"), self.server("--responses", self.url)
        kept, deleted, cleared = turn(server), turn(server), turn(server, cache_salt="s")
        self.postgres.kill()
        self.addCleanup(self.postgres.start)
        self.assertEqual((status(server, kept), status(server, deleted, "DELETE"), turn(server)["store"]), (503, 503, False))
        self.assertRaisesRegex(AssertionError, "503.*store_unavailable", turn, server, kept)
        self.assertEqual([place["will_retry"] for place in server.post("/v1/kv/clear", {"cache_salt": "s"})["not_reached"]], [True])
        health = str(server.request("GET", "/health")[2]["stores"]["responses"])
        self.assertIn(self.database, health)
        self.assertNotIn("Sesame", health + server.log_text())
        server.kill()
        late = self.server("--responses", self.url)
        self.postgres.start()
        wait_until(lambda: status(other, kept) == status(late, kept) == 200, "the reconnections")
        # The clear is now an hour old, and lies between two responses of its salt.
        self.sql("UPDATE kvasir_responses SET stamp = stamp - interval '2 hours'")
        with contextlib.closing(sqlite3.connect(f"{self.folder}/disk/postgresql/responses.db", isolation_level=None)) as outbox:
            outbox.execute("UPDATE records SET stamp = stamp - 3600000000")
        newer = turn(other, cache_salt="s")
        self.server("--responses", self.url, disk="disk")
        wait_until(lambda: status(other, deleted) == status(other, cleared, query="?cache_salt=s") == 404, "the erasures")
        self.assertEqual((status(other, kept), status(other, newer, query="?cache_salt=s")), (200, 200))

    def test_a_frozen_database_holds_no_request_for_ever(self):
        server = self.server("--responses", self.url)
        kept = turn(server)
        self.postgres.signal_all(signal.SIGSTOP)
        try:
            self.assertEqual(status(server, kept), 503)
        finally:
            self.postgres.signal_all(signal.SIGCONT)
        wait_until(lambda: status(server, kept) == 200, "the reconnection")

    def test_killing_each_party_under_load_loses_nothing_and_revives_nothing(self):
        ports = [free_port() for _ in range(3)]
        starts = [lambda port=port: self.server("--responses", self.url, "--port", port) for port in ports[:2]]
        starts.append(lambda: self.router(*(f"http://127.0.0.1:{port}" for port in ports[:2]), "--policy", "round-robin", "--port", ports[2]))
        parties = [start() for start in starts]
        door, kept, deleted, stop = parties[2], [], [], threading.Event()

        def client():
            previous = None
            for number in itertools.takewhile(lambda _: not stop.wait(0.01), itertools.count()):
                with contextlib.suppress(OSError, http.client.HTTPException):
                    code, _, reply = door.request("POST", "/v1/responses", {"input": "Hi", "previous_response_id": previous})
                    self.assertIn(code, (200, 502, 503), reply)
                    if code != 200 or not reply["store"]:
                        continue
                    previous = reply["id"] if number % 4 else None
                    if previous:
                        kept.append(reply)
                    elif status(door, reply, "DELETE") == 200:
                        deleted.append(reply)

        with concurrent.futures.ThreadPoolExecutor() as pool:
            clients = [pool.submit(client) for _ in range(4)]
            try:
                for party, start in [*zip(parties, starts, strict=True), (self.postgres, self.postgres.start), (None, None)]:
                    goal = len(deleted) + 5
                    wait_until(lambda goal=goal: len(deleted) >= goal or any(each.done() for each in clients), "load")
                    if party:
                        party.kill()
                        start()
            finally:
                stop.set()
            for each in clients:
                each.result()
        judge = self.server("--responses", self.url)
        self.assertEqual(({status(judge, each) for each in kept}, {status(judge, each) for each in deleted}), ({200}, {404}))
        self.assertGreaterEqual(self.text_count(), len(kept))

    def test_variables_a_password_file_and_tls_work_as_in_psql(self):
        passwords = pathlib.Path(self.folder, "pgpass")
        passwords.touch(0o600)
        passwords.write_text(f"*:*:*:kvasir:{PASSWORD}\n")
        env = clean_environment(KVASIR_RESPONSES="postgres://", PGHOST="localhost", PGPORT=str(self.postgres.port), PGUSER="kvasir",
                                PGDATABASE=self.database, PGPASSFILE=str(passwords), PGSSLMODE="verify-full",
                                PGSSLROOTCERT=self.postgres.certificate)
        with Server(self.models["red"], "--kv-memory", "32M", env=env) as server:
            self.assertEqual((turn(server)["store"], self.text_count()), (True, 1))

    def test_mistakes_end_the_start_and_never_show_the_password(self):
        self.server("--responses", self.url).kill()
        self.sql("UPDATE kvasir_store SET version = 2")
        host = f"127.0.0.1:{self.postgres.port}"
        for value, message in [(self.url, "schema version 1"), (self.url + "x", "does not exist"),
                               (self.postgres.url(self.database, "Sesame"), "password authentication failed"),
                               (f"postgresql://{host}/x?user=kvasir&password=Sesame", "password authentication failed"),
                               (self.postgres.url("postgres"), "permission denied"), (self.url + "?colour=red", "does not know"),
                               *((f"postgresql://kvasir:{password}@{host}/x", "%40") for password in ("a@Sesame", "1/Sesame", "%Sesame")),
                               *((text, "must be a directory") for text in (f"mysql://a:Sesame@{host}/x", "host=/tmp password=Sesame"))]:
            with self.subTest(value):
                done = kvasir("serve", self.models["red"], "--port", "0", "--responses", value)
                self.assertNotEqual(done.returncode, 0)
                self.assertRegex(done.stderr.decode(), "--responses.*" + message)
                self.assertNotIn(b"Sesame", done.stdout + done.stderr)


if __name__ == "__main__":
    unittest.main()
