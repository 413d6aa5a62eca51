"""A server keeps its responses in one database, and reads and erases only the places that its options name."""

import contextlib
import os
import pathlib
import shutil
import signal
import sqlite3
import subprocess
import unittest

from cli_harness import ProgramTest, clean_environment, wait_until
from server_harness import Server
from support.memory_limits import PRIVATE_MOUNTS, LimitedServer, after
from support.route_harness import FleetTest
from support.stored_turns import status, turn
from support.stores import LASTING, Redis, StorageNode
from support.stories import story, wait_saved

STATE = "state/kvasir/responses"


def clear(server):
    return server.post("/v1/kv/clear", {"all_salts": True})["not_reached"]


class PlacesTest(FleetTest):
    """All processes of a case run on one machine, and so have the same default folders."""

    def environment(self, **variables):
        env = clean_environment(KVASIR_KV_DISK="auto", XDG_CACHE_HOME=f"{self.folder}/cache", XDG_STATE_HOME=f"{self.folder}/state")
        return {name: value for name, value in (env | variables).items() if value}

    def automatic(self, *args, **variables):
        return self.enterContext(Server(self.models["red"], *args, "--kv-memory", "32M", "--threads", 1, env=self.environment(**variables)))

    def apart(self, name):
        return "--kv-disk", f"{self.folder}/{name}", "--responses", f"{self.folder}/{name}"

    def holders(self):
        return {str(path.parent.relative_to(self.folder)) for path in pathlib.Path(self.folder).rglob("responses.db*")
                if b"Quillfeather" in path.read_bytes()}


class FoldersTest(PlacesTest):
    def test_responses_outlast_a_cleaned_cache(self):
        with self.automatic() as server:
            first = turn(server)
        shutil.rmtree(f"{self.folder}/cache")
        self.assertEqual((status(self.automatic(), first), self.holders()), (200, {STATE}))

    def test_a_service_uses_its_state_directory(self):
        turn(self.automatic(XDG_STATE_HOME=None, STATE_DIRECTORY=f"{self.folder}/unit:/elsewhere"))
        self.assertEqual(self.holders(), {"unit/responses"})

    def test_a_relative_state_folder_gets_no_responses(self):
        turn(self.automatic(XDG_STATE_HOME=os.path.relpath(f"{self.folder}/state"), HOME=f"{self.folder}/home"))
        self.assertEqual(self.holders(), {f"home/.local/{STATE}"})

    def test_the_first_option_that_applies_names_the_place(self):
        redis = self.enterContext(Redis(*LASTING))
        remote, disk = ("--kv-remote", f"redis://127.0.0.1:{redis.port}"), ("--kv-disk", f"{self.folder}/kv")
        for options, holders in (((*disk, *remote, "--responses", f"{self.folder}/named"), {"named"}), ((*disk, *remote), {"kv"}),
                                 (("--kv-disk", "off"), set()), (("--kv-disk", "off", *remote), {STATE}),
                                 (remote, {STATE}), (("--kv-disk", "auto,20M"), {STATE})):
            with self.subTest(options), self.automatic(*options) as server:
                self.assertEqual((status(server, turn(server)), self.holders()), (200, holders))
                self.assertEqual("need a router" in server.log_text(), "--kv-remote" in options and "--responses" not in options)
                self.assertEqual(redis.cli("keys", "*:text").strip(), "")
                wait_until(lambda server=server: clear(server) == [], "the clear")

    def test_only_the_start_that_creates_a_database_names_the_import(self):
        for is_new in (True, False):
            with self.automatic() as server:
                self.assertEqual("kvasir import" in server.log_text(), is_new)

    def test_a_test_server_neither_reads_nor_erases_the_places_of_others(self):
        prompt = story(1, 5)
        for real in (), self.apart("real"), ("--responses", f"{self.folder}/named"):
            with self.automatic(*real) as server:
                kept = turn(server)
                self.cached(server, prompt)
                wait_saved(server, "disk", prompt)
            for test in self.apart("test"), ("--kv-disk", "off"):
                with self.automatic(*test) as server:
                    self.assertEqual((status(server, kept), status(server, kept, "DELETE"), clear(server)), (404, 404, []))
            with self.subTest(real), self.automatic(*real) as server:
                self.assertEqual(status(server, kept), 200)
                self.assertGreater(self.cached(server, prompt), 0)

    def test_only_a_size_for_responses_displaces_one(self):
        for number, (option, displaces) in enumerate((("--kv-disk", False), ("--responses", True))):
            server = self.automatic(option, f"{self.folder}/{number},1M")
            made = [turn(server, metadata={"a": "x" * 300_000}) for _ in range(5)]
            self.assertEqual([status(server, made[0]), status(server, made[-1])], [404 if displaces else 200, 200])

    def test_a_nearly_full_disk_stores_no_more_and_loses_nothing(self):
        disk = pathlib.Path(self.folder, "small")
        disk.mkdir()
        prefix = PRIVATE_MOUNTS + after(f"mount -t tmpfs -o size=100M none {disk}")
        if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("needs mount namespaces")
        server = self.enterContext(LimitedServer(prefix, self.models["red"], "--threads", 1, "--responses", f"{disk}/responses"))
        made = [turn(server, metadata={"a": "x" * 3_000_000}) for _ in range(35)]
        stored = [{"id": each["id"]} for each in made if each["store"]]
        self.assertIn(len(stored), range(22, 34))
        self.assertEqual({status(server, each) for each in stored}, {200})
        self.assertEqual(server.wait_for_metric("kvasir_responses_up", lambda up: up == 0), 0)

    def test_a_server_without_a_writable_place_stores_nothing(self):
        for others in ([], [self.models["blue"]]):
            server = self.automatic(*others, XDG_STATE_HOME="/dev/null")
            self.assertEqual((turn(server)["store"], self.holders()), (False, set()))
            self.assertIn("no response is stored", server.log_text())

    def test_responses_from_before_the_store_key_are_erased_but_not_served(self):
        secret = pathlib.Path(self.folder, "key")
        secret.write_text("5a" * 32)
        plain, server = self.automatic(), self.automatic("--store-key", secret)
        deleted, cleared = turn(plain), turn(plain)
        self.assertEqual((status(server, cleared), status(server, deleted, "DELETE")), (404, 200))
        self.assertEqual((status(plain, cleared), status(plain, deleted)), (200, 404))
        self.assertEqual((clear(server), self.holders()), ([], set()))


class NewKvDiskTest(PlacesTest, ProgramTest):
    """--kv-disk is added while the state folder has a response."""

    def setUp(self):
        super().setUp()
        self.state, self.kv = f"{self.folder}/{STATE}", f"{self.folder}/kv"
        with self.automatic() as server:
            self.first = turn(server)

    def is_refused(self, *args, **variables):
        self.fails("serve", self.models["red"], "--port", "0", *args, env=self.environment(**variables),
                   says=(f"--responses {self.state};", f"--responses {self.kv}\n"))

    def test_every_kind_of_server_refuses_and_creates_no_database(self):
        config = pathlib.Path(self.folder, "config.ini")
        config.write_text(f"[model {self.models['blue']}]\nkv-disk = {self.kv}\n")
        self.is_refused("--kv-disk", f"{self.kv},1G")
        self.is_refused(KVASIR_KV_DISK=self.kv)
        self.is_refused(self.models["blue"], "--kv-disk", self.kv)
        self.is_refused(self.models["blue"], "--config", str(config))
        self.assertFalse(os.path.exists(f"{self.kv}/responses.db"))

    def test_both_offered_values_work_and_an_existing_database_needs_none(self):
        for responses, expected in (("--responses", self.state), 200), (("--responses", self.kv), 404), ((), 404):
            with self.automatic("--kv-disk", self.kv, *responses) as server:
                self.assertEqual(status(server, self.first), expected)

    def test_a_database_that_cannot_be_read_may_have_responses(self):
        with contextlib.closing(sqlite3.connect(f"{self.state}/responses.db")) as database:
            database.execute("PRAGMA user_version = 99")
        self.is_refused("--kv-disk", self.kv)
        self.automatic("--kv-disk", self.kv, "--responses", self.kv)

    def test_a_home_that_the_server_may_not_enter_stops_no_start(self):
        home = pathlib.Path(self.folder, "state")
        self.addCleanup(home.chmod, 0o700)
        home.chmod(0)
        prefix = ["setpriv", "--bounding-set=-all"] * (os.getuid() == 0)
        with Server(self.models["red"], "--kv-disk", self.kv, "--kv-memory", "32M", env=self.environment(), prefix=prefix) as server:
            self.assertTrue(turn(server)["store"])

    def test_an_erased_response_stops_no_start(self):
        with self.automatic() as server:
            clear(server)
        self.automatic("--kv-disk", self.kv)

    def test_an_expired_response_stops_no_start(self):
        with contextlib.closing(sqlite3.connect(f"{self.state}/responses.db")) as database, database:
            database.execute("UPDATE records SET expires_at = stamp")
        self.automatic("--kv-disk", self.kv)

    def test_commands_that_store_no_responses_work_and_do_not_lift_the_refusal(self):
        self.works("run", self.models["red"], "Hi", "-n", "1", "--kv-disk", self.kv, env=self.environment())
        self.is_refused("--kv-disk", self.kv)

    def test_an_import_moves_the_responses_there(self):
        self.works("import", self.state, "--kv-disk", self.kv, env=self.environment())
        self.assertEqual(status(self.automatic("--kv-disk", self.kv), self.first), 200)

    def test_a_model_loads_although_another_has_stored_a_response_since_the_start(self):
        config = pathlib.Path(self.folder, "config.ini")
        config.write_text(f"[model {self.models['blue']}]\nkv-disk = {self.kv}\n")
        server = self.automatic(self.models["blue"], "--config", config, "--models-max", 1, XDG_STATE_HOME=f"{self.folder}/empty")
        self.assertEqual([turn(server, model=model)["store"] for model in ("red", "blue")], [True, True])


class RemoteStoresTest(PlacesTest):
    def test_a_router_finds_each_servers_own_responses_although_redis_is_full(self):
        remote = ("--kv-remote", f"redis://127.0.0.1:{self.enterContext(Redis(*LASTING, '--maxmemory', '1')).port}")
        one, two = (self.automatic(*remote, XDG_STATE_HOME=f"{self.folder}/{name}") for name in "ab")
        made = [turn(one), turn(two)]
        router = self.router(one.url, two.url)
        self.assertEqual({status(router, turn(router, each)) for each in made}, {200})
        wait_until(lambda: not router.request("GET", "/servers")[2]["servers"][1]["stores"][1]["works"], "the failure of Redis")
        self.assertEqual(status(two, made[0]), 404)
        self.assertEqual([status(router, made[0], method) for method in ("DELETE", "GET")], [200, 404])
        two.kill()
        self.assertEqual(status(self.router(one.url, two.url), made[1]), 503)

    def test_a_pending_clear_outlives_a_cleaned_cache_and_goes_only_to_its_own_store(self):
        own, foreign = (self.enterContext(StorageNode(disk_in=self.folder)) for _ in range(2))
        prompt = story(1, 5)
        for node in own, foreign:
            with self.automatic("--kv-disk", "off", "--kv-remote", node.url) as server:
                self.cached(server, prompt)
                wait_saved(server, "remote", prompt)
        own.kill(signal.SIGTERM)
        with self.automatic("--kv-remote", own.url) as server:
            self.assertEqual([place["will_retry"] for place in server.post("/v1/kv/clear", {})["not_reached"]], [True])
        shutil.rmtree(f"{self.folder}/cache")
        own.start()
        wait_saved(self.automatic("--kv-disk", "off", "--kv-remote", foreign.url), "remote", prompt)
        wait_saved(witness := self.server("--kv-remote", own.url), "remote", prompt)
        self.automatic("--kv-remote", own.url)
        wait_until(lambda: self.found(witness, prompt)["remote"] == 0, "the erasure")
        wait_saved(self.server("--kv-remote", foreign.url), "remote", prompt)


if __name__ == "__main__":
    unittest.main()
