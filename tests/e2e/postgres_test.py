"""Stored responses in a real PostgreSQL server."""

import concurrent.futures
import contextlib
import http.client
import itertools
import pathlib
import shutil
import signal
import sqlite3
import subprocess
import threading
import unittest

from cli_harness import clean_environment, kvasir, wait_until
from server_harness import Server
from support.ports import free_port
from support.postgres_harness import PASSWORD, Postgres
from support.route_harness import FleetTest, key
from support.stored_turns import status, turn

DATABASES = (f"db{number}" for number in itertools.count())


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
        self.assertEqual(self.sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; "
                                  "SELECT kvasir_bytes(), coalesce(sum(bytes), 0), coalesce(sum(tombstones), 0) FROM kvasir_shares EXCEPT "
                                  "SELECT n, n, m FROM (SELECT coalesce(sum(512 + length(sealed)), 0) n, count(*) - count(sealed) m "
                                  "FROM kvasir_responses) sums"), "")
        return int(self.sql("SELECT count(sealed) FROM kvasir_responses"))

    def copy_rows(self, count, order):
        self.sql(f"INSERT INTO kvasir_responses SELECT md5(name || n), scope, owner, account, model, used_at - n, sealed, stamp "
                 f"FROM (SELECT * FROM kvasir_responses ORDER BY {order} LIMIT 1) one, generate_series(1, {count}) n")

    def dump(self, *options):
        return subprocess.check_output(self.postgres.command("pg_dump", *options, self.database))

    def restore(self, script, *options):
        subprocess.run(self.postgres.command("psql", "-Xq", "-v", "ON_ERROR_STOP=1", *options, self.database), input=script,
                       stdout=subprocess.DEVNULL, check=True)

    def quota(self):
        return int(self.sql("SELECT max_bytes FROM kvasir_store"))

    def test_without_a_size_nothing_is_displaced_and_an_earlier_place_is_left_alone(self):
        with self.server(disk="disk") as earlier:
            first = turn(earlier)
        server = self.server("--responses", self.url, disk="disk")
        self.assertEqual((status(server, turn(server)), status(server, first), self.quota()), (200, 404, 1 << 50))
        self.assertEqual(server.post("/v1/kv/clear", {})["not_reached"], [])
        self.assertEqual(status(self.server(disk="disk"), first), 200)

    def test_a_waiting_deletion_outlasts_the_loss_of_either_folder(self):
        other = self.server("--responses", self.url)
        for number, lost in enumerate(("kv", "state")):
            deleted, home = turn(other), f"{self.folder}/{number}"

            def start(home=home):
                return Server(self.models["red"], "--threads", 1, "--responses", self.url, "--kv-disk", f"{home}/kv",
                              env=clean_environment(XDG_STATE_HOME=f"{home}/state"))

            with start() as server:
                self.postgres.kill()
                self.assertEqual(status(server, deleted, "DELETE"), 503)
            shutil.rmtree(f"{home}/{lost}")
            self.postgres.start()
            with start():
                wait_until(lambda deleted=deleted: status(other, deleted) == 404, "the erasure")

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
        salted = [turn(server, who="ann", cache_salt="s") for _ in range(2)]
        self.copy_rows(1108, "stamp DESC")  # More than one batch of a clear.
        self.assertEqual(self.sql("SELECT count(*) FROM kvasir_responses WHERE position('Quillfeather' IN sealed) > 0"), "0")
        self.assertEqual({status(server, plain, method, "ben") for method in ("GET", "DELETE")}, {404})
        self.assertEqual([status(server, salted[0], who="ann", query=query) for query in ("", "?cache_salt=s")], [404, 200])
        for clear, left in (({"model": "blue"}, 1112), ({}, 1111), ({"all_salts": True}, 1)):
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

    def test_a_turn_rewrites_two_rows_and_an_abandoned_branch_expires_alone(self):
        server, chain = self.server("--responses", self.url), [None]
        for _ in range(20):
            chain.append(turn(server, chain[-1], input="Hi"))
        versions = "SELECT name || xmin FROM kvasir_responses"
        before = set(self.sql(versions).split())
        chain.append(turn(server, chain[-1], input="Hi"))
        self.assertEqual(len(before - set(self.sql(versions).split())), 2)
        age = "UPDATE kvasir_responses SET expires_at = expires_at - interval '20 days'"
        self.sql(age)
        branch = turn(server, turn(server, chain[10]))
        self.sql(age)
        self.assertEqual(server.wait_for_metric("kvasir_responses_expired_total", bool), 11)
        self.assertEqual([status(server, each) for each in (*chain[1:], branch)], [200] * 10 + [404] * 11 + [200])
        # The earlier turns take over the expiry of those that are deleted, also several at once.
        self.sql("DELETE FROM kvasir_responses WHERE kept_by IS NULL")
        self.sql(age)
        self.assertEqual(server.wait_for_metric("kvasir_responses_expired_total", lambda count: count > 11), 21)
        self.assertEqual(self.text_count(), 0)

    def test_a_text_that_has_lost_its_keeper_expires_again(self):
        server = self.server("--responses", self.url)
        turn(server)
        self.sql("UPDATE kvasir_responses SET kept_by = repeat('f', 32), expires_at = 'infinity'")
        wait_until(lambda: self.sql("SELECT expires_at < now() + interval '31 days' FROM kvasir_responses") == "t", "the repair")

    def test_tombstones_displace_no_text_and_have_their_own_bound(self):
        server = self.server("--responses", self.url + ",20K", "--api-key", "ann", "--api-key", "ben")
        kept, deleted = turn(server, who="ann"), turn(server, who="ben")
        self.assertEqual(status(server, deleted, "DELETE", "ben"), 200)
        for number in range(45):
            server.post("/v1/kv/clear", {"cache_salt": str(number)}, key("ann"))
        self.assertEqual((turn(server, who="ann")["store"], status(server, kept, who="ann")), (True, 200))
        # The count is raised instead of the rows, which would take seconds.
        self.sql("UPDATE kvasir_store SET tombstones = tombstones + 131072 - 36")
        wait_until(lambda: "kvasir_responses_dropped_tombstones_total 10\n" in server.request("GET", "/metrics", headers=key("ann"))[2], "the bound")
        self.assertEqual(self.sql("SELECT count(*) FROM kvasir_responses WHERE sealed IS NULL GROUP BY owner ORDER BY 1").split(), ["1", "35"])

    def test_a_quota_below_the_bytes_in_use_waits_for_an_hour(self):
        server = self.server("--responses", self.url + ",1M")
        first, *_ = [turn(server) for _ in range(10)]
        typo = self.server("--responses", self.url + ",5K")
        for each in (server, typo):
            wait_until(lambda each=each: "quota will fall" in each.log_text(), "the warning")
        self.assertEqual((turn(typo)["store"], self.text_count(), self.quota()), (True, 11, 1 << 20))
        self.server("--responses", self.url + ",1M")
        self.assertEqual(self.sql("SELECT count(next_at) FROM kvasir_store"), "0")
        self.sql("UPDATE kvasir_store SET max_bytes = 5000")
        self.assertEqual(self.sql("SELECT max_bytes, round(extract(epoch FROM next_at - now()) / 3600) FROM kvasir_store"), "1048576|1")
        self.sql("UPDATE kvasir_store SET next_at = next_at - interval '1 hour'")
        wait_until(lambda: self.quota() == 5000, "the new quota")
        self.assertEqual((turn(server)["store"], status(server, first)), (True, 404))

    def test_a_dump_restores_beside_a_running_server(self):
        server = self.server("--responses", self.url + ",50M")
        first, deleted = turn(server), turn(server)
        last = turn(server, turn(server, first))
        self.assertEqual(status(server, deleted, "DELETE"), 200)
        before_triggers, rest, schema = self.dump("--section=pre-data", "--section=data"), self.dump("--section=post-data"), self.dump("-s")
        whole, rows, responses = self.dump("--clean", "--if-exists"), self.dump("-a"), self.dump("-a", "-t", "kvasir_responses")

        def check_restored():
            wait_until(lambda: status(server, first) != 503, "the restored tables")
            self.assertEqual([status(server, each) for each in (first, last, deleted)], [200, 200, 404])
            self.assertEqual((self.text_count(), self.quota(), turn(server, last)["store"], self.text_count()), (3, 50 << 20, True, 4))

        def drop_database():
            self.postgres.sql("postgres", f"DROP DATABASE {self.database} WITH (FORCE)")
            self.postgres.sql("postgres", f"CREATE DATABASE {self.database} OWNER kvasir")

        drop_database()
        wait_until(lambda: "tables are gone" in str(server.request("GET", "/health")[2]), "the report")
        self.assertEqual((status(server, first), turn(server)["store"], self.sql(r"\dt")), (503, False, ""))
        self.restore(before_triggers)
        wait_until(lambda: "incomplete" in str(server.request("GET", "/health")[2]), "the report")
        self.assertEqual((status(server, first), status(self.server("--responses", self.url), first)), (503, 503))
        self.restore(rest)
        check_restored()
        for emptied, script in (("responses", responses), ("responses", rows), ("responses, kvasir_shares, kvasir_store", rows)):
            self.sql(f"TRUNCATE kvasir_{emptied}")
            self.restore(script)
            check_restored()
        drop_database()
        self.restore(schema)
        wait_until(lambda: "is empty" in str(server.request("GET", "/health")[2]), "the report")
        self.assertEqual(status(server, first), 503)
        self.restore(rows)
        check_restored()
        for script in (whole, rows):
            drop_database()
            self.server("--responses", self.url)  # It creates the tables.
            self.restore(script, "-1")
            check_restored()

    def test_an_operator_deletes_rows_of_another_schema_with_one_update_of_the_sums(self):
        self.sql("CREATE SCHEMA own AUTHORIZATION kvasir")
        server = self.server("--responses", self.url + "?options=-csearch_path%3Down")
        turn(server)
        self.sql("INSERT INTO own.kvasir_responses SELECT n, scope, owner, account, model, used_at, sealed "
                 "FROM own.kvasir_responses, generate_series(1, 2000) n")
        changes = self.sql("BEGIN; DELETE FROM own.kvasir_responses WHERE length(name) < 32; "
                           "SELECT sum(n_tup_ins + n_tup_upd) FROM pg_stat_xact_user_tables; COMMIT")
        self.sql(f"ALTER DATABASE {self.database} SET search_path = own")
        self.assertEqual((changes, self.text_count()), ("1", 1))

    def test_writes_leave_no_versions_of_the_counter_for_an_open_snapshot(self):
        self.server("--responses", self.url).kill()
        with self.postgres.transaction(self.database, "SELECT FROM kvasir_responses"):
            before = self.sql("SELECT ctid FROM kvasir_store")
            self.sql("SELECT kvasir_add(n::text, 's', 'o', 'a', 'm', n, 'P', kvasir_now(), '{}') FROM generate_series(1, 100) n")
            self.assertEqual((self.sql("SELECT ctid FROM kvasir_store"), self.text_count()), (before, 100))

    def test_any_server_obeys_and_finishes_a_clear_that_another_has_begun(self):
        server = self.server("--responses", self.url)
        cleared, other = turn(server), turn(server, cache_salt="s")
        self.copy_rows(2500, "stamp")
        self.sql("WITH old AS (DELETE FROM kvasir_responses WHERE used_at IN (SELECT max(used_at) FROM kvasir_responses GROUP BY scope) "
                 "RETURNING *) INSERT INTO kvasir_responses TABLE old")  # The real responses are now swept last.
        server.kill()
        # Another server takes the first step, and is gone.
        self.assertEqual(self.sql("SELECT is_done "
                                  "FROM (SELECT * FROM kvasir_responses ORDER BY stamp LIMIT 1) first, "
                                  "kvasir_remove(scope, scope, owner, account, '', scope, kvasir_now())"), "f")
        with self.postgres.transaction(self.database, "SELECT FROM kvasir_store FOR UPDATE"):
            server = self.server("--responses", self.url)
            self.assertEqual((status(server, cleared), self.text_count()), (404, 1502))
        wait_until(lambda: self.text_count() == 1, "the sweep")
        self.assertEqual(status(server, other, query="?cache_salt=s"), 200)

    def test_a_server_hides_what_its_waiting_erasures_cover_also_after_a_restart(self):
        server, other = self.server("--responses", self.url, disk="disk"), self.server("--responses", self.url)
        kept, deleted, cleared = turn(server), turn(server), turn(server, cache_salt="s")
        self.sql("ALTER TABLE kvasir_responses ADD CONSTRAINT refuses CHECK (sealed IS NOT NULL)")
        self.assertEqual(status(server, deleted, "DELETE"), 503)
        [place] = server.post("/v1/kv/clear", {"cache_salt": "s"})["not_reached"]
        self.assertEqual((place["store"], place["address"], place["will_retry"]), ("remote", "postgresql://" + self.url.split("@")[1], True))
        newer = turn(other, cache_salt="s")

        def statuses(each):
            return [status(each, kept), status(each, deleted), *(status(each, one, query="?cache_salt=s") for one in (cleared, newer))]
        self.assertEqual(statuses(server), [200, 404, 404, 200])
        server.kill()
        self.assertEqual((statuses(self.server("--responses", self.url, disk="disk")), self.text_count()), ([200, 404, 404, 200], 4))
        self.sql("ALTER TABLE kvasir_responses DROP CONSTRAINT refuses")
        wait_until(lambda: statuses(other) == [200, 404, 404, 200], "the erasures")

    def test_a_late_statement_keeps_its_place_in_the_order(self):
        server = self.server("--responses", self.url)
        earlier = turn(server)
        stamp = self.sql("SELECT kvasir_now()")
        later = turn(server)
        scope = self.sql("SELECT min(scope) FROM kvasir_responses")
        self.sql(f"SELECT kvasir_remove('{scope}', '{scope}', 'o', 'a', '', '{scope}', {stamp})")
        self.assertEqual((status(server, earlier), status(server, later)), (404, 200))
        # A text is refused under a later clear, and without one after its server's patience.
        for age, clears, reason in (("0", scope, "deleted or cleared"), ("6000000", "", "too late")):
            self.sql(f"UPDATE kvasir_responses SET stamp = now() + interval '1 hour' WHERE name = '{scope}'")
            add = f"SELECT kvasir_add('n', '{scope}', 'o', 'a', 'm', 0, 'P', kvasir_now() - {age}, '{{{clears}}}')"
            self.assertIn(reason, subprocess.run(self.postgres.command("psql", "-Xc", add, self.database), capture_output=True, text=True,
                                                 check=False).stderr)
        self.assertEqual(self.text_count(), 1)

    def test_erasing_needs_no_room(self):
        server = self.server("--responses", self.url)
        deleted, cleared = turn(server), turn(server, turn(server, turn(server)))
        self.copy_rows(1500, "stamp")
        wait_until(lambda: self.sql("SELECT max(batch) FROM kvasir_shares") == "0", "the sums")
        self.sql("CREATE FUNCTION is_full() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';"
                 "CREATE TRIGGER is_full BEFORE INSERT OR UPDATE ON kvasir_responses FOR EACH ROW EXECUTE FUNCTION is_full();"
                 "CREATE TRIGGER is_full BEFORE INSERT ON kvasir_shares FOR EACH ROW EXECUTE FUNCTION is_full()")
        self.assertEqual((turn(server)["store"], status(server, deleted, "DELETE"), self.text_count()), (False, 200, 1503))
        self.assertEqual((server.post("/v1/kv/clear", {})["not_reached"], status(server, cleared), self.text_count()), ([], 404, 0))
        self.assertEqual([server.metrics()[f"kvasir_responses_{name}"] for name in ("up", "dropped_tombstones_total")], [0, 2])

    def test_only_a_write_ends_a_failure_of_writes(self):
        server = self.server("--responses", self.url)
        kept = turn(server)

        def name_standby(name):
            self.postgres.sql("postgres", f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
            self.postgres.sql("postgres", "SELECT pg_reload_conf()")
        self.addCleanup(name_standby, "")
        name_standby("absent")
        wait_until(lambda: not turn(server, cache_salt="s")["store"], "a write without an answer")
        for _ in range(3):
            self.assertEqual((status(server, kept), server.metrics()["kvasir_responses_up"], turn(server)["store"]), (200, 0, False))
        self.assertNotIn("stored again", server.log_text())
        stored_count = self.text_count()
        name_standby("")
        self.wait_for_health(server, 1)
        self.assertEqual(self.text_count(), stored_count)  # The write that waited for the standby was erased.

    def test_a_read_does_not_end_a_failure_of_writes_that_began_as_an_outage(self):
        server = self.server("--responses", self.url)
        kept = turn(server)
        self.sql("ALTER TABLE kvasir_responses ADD CONSTRAINT is_full CHECK (false) NOT VALID")
        self.postgres.kill()
        self.addCleanup(self.postgres.start)
        self.assertFalse(turn(server)["store"])
        self.postgres.start()
        wait_until(lambda: status(server, kept) == 200, "the reconnection")
        self.assertEqual(server.metrics()["kvasir_responses_up"], 0)
        self.sql("ALTER TABLE kvasir_responses DROP CONSTRAINT is_full")
        self.wait_for_health(server, 1)

    def test_a_pooler_keeps_no_setting_and_needs_none(self):
        self.sql(f"ALTER DATABASE {self.database} SET default_transaction_isolation = serializable")
        url = self.postgres.url(self.database, port=self.enterContext(self.postgres.pooler()))
        servers = self.server("--responses", url), self.server("--responses", self.url)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            self.assertEqual({each["store"] for each in pool.map(lambda server: turn(server, turn(server)), servers * 10)}, {True})
        settings = subprocess.check_output([self.postgres.programs / "psql", "-XAt", url, "-c", "SHOW statement_timeout",
                                            "-c", "SHOW lock_timeout", "-c", "SHOW transaction_isolation"], text=True)
        self.assertEqual((settings.split(), self.text_count()), (["0", "0", "serializable"], 40))
        for wrong, message in ((url.replace("Moon", "Sun"), b"authentication failed"), (url + "x", b"does not exist")):
            self.assertIn(message, kvasir("serve", self.models["red"], "--port", "0", "--responses", wrong).stderr)

    def test_a_server_starts_while_the_database_is_read_only_or_has_no_free_connection(self):
        for fault, repair in (("SET default_transaction_read_only = on", "RESET ALL"), ("CONNECTION LIMIT 0", "CONNECTION LIMIT -1"),
                              ("ALLOW_CONNECTIONS false", "ALLOW_CONNECTIONS true")):
            self.postgres.sql("postgres", f"ALTER DATABASE {self.database} {fault}")
            with self.subTest(fault), self.server("--responses", self.url) as server:
                self.assertEqual((turn(server)["store"], server.metrics()["kvasir_responses_up"]), (False, 0))
                self.postgres.sql("postgres", f"ALTER DATABASE {self.database} {repair}")
                self.wait_for_health(server, 1)
                self.assertTrue(turn(server)["store"])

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

    def test_a_role_that_cannot_write_ends_the_start(self):
        self.server("--responses", self.url).kill()
        self.sql("REVOKE INSERT ON kvasir_responses FROM kvasir")
        done = kvasir("serve", self.models["red"], "--port", "0", "--responses", self.url)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(b"INSERT on kvasir_responses", done.stderr)

    def test_mistakes_end_the_start_and_never_show_the_password(self):
        self.server("--responses", self.url).kill()
        self.sql("UPDATE kvasir_store SET version = 2")
        host = f"127.0.0.1:{self.postgres.port}"
        for value, message in [(self.url, "schema version 1"), (self.url + "x", "does not exist"),
                               (self.postgres.url(self.database, "Sesame"), "password authentication failed"),
                               (f"postgresql://{host}/x?user=kvasir&password=Sesame", "password authentication failed"),
                               (self.postgres.url("postgres"), "permission denied"), (self.url + "?colour=red", "does not know"),
                               (self.url + "?options=-ccolour%3Dred", "colour"), (self.url + "?sslmode=verify-full", "certificate"),
                               (self.url + "?connect_timeout=soon", "soon"), (f"postgresql://kvasir@{host}/x", "no password"),
                               *((f"postgresql://kvasir:{password}@{host}/x", "%40") for password in ("a@Sesame", "1/Sesame", "%Sesame")),
                               *((text, "must be a directory") for text in (f"mysql://a:Sesame@{host}/x", "host=/tmp password=Sesame"))]:
            with self.subTest(value):
                done = kvasir("serve", self.models["red"], "--port", "0", "--responses", value)
                self.assertNotEqual(done.returncode, 0)
                self.assertRegex(done.stderr.decode(), "--responses.*" + message)
                self.assertNotIn(b"Sesame", done.stdout + done.stderr)


if __name__ == "__main__":
    unittest.main()
