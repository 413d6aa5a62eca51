"""A clear of all salts erases a key's KV under every model and type, and says when older KV may remain."""

import contextlib
import os
import pathlib
import shutil
import unittest

from cli_harness import kvasir, wait_until
from support.route_harness import FleetTest, key, story
from support.stores import Node, Redis

USES = [(who, salt) for who in ("alice", "bob") for salt in ("", "one")]
KEYS = ("--api-key", "alice", "--api-key", "bob")
ALL, BOBS = [True] * 4, [False, False, True, True]


class AllSaltsTest(FleetTest):
    @contextlib.contextmanager
    def started(self, store, *options, model="red"):
        server = self.server(*store, *options, model=model)
        yield server
        server.terminate()
        server.process.wait()

    def kept(self, server):
        return [any(self.found(server, story("c"), who, cache_salt=salt)[place] for place in ("disk", "remote"))
                for who, salt in USES]

    def fill(self, store, *options, model="red"):
        with self.started(store, *KEYS, *options, model=model) as server:
            for who, salt in USES:
                self.cached(server, story("c"), who, cache_salt=salt)
            wait_until(lambda: self.kept(server) == ALL, "the saved KV")

    def check_left(self, store, wanted, model="red"):
        with self.started(store, *KEYS, model=model) as server:
            self.check_finds(lambda: self.kept(server), wanted)

    @staticmethod
    def clear(server, who, **fields):
        """Returns what no store is still working on."""
        def settled():
            places[:] = server.post("/v1/kv/clear", {"all_salts": True, **fields}, key(who))["not_reached"]
            return not any("still" in place["reason"] for place in places)

        places = []
        wait_until(settled, "the clear")
        return places

    def test_every_model_and_type_goes_unless_the_clear_names_a_model(self):
        node, redis = self.enterContext(Node()), self.enterContext(Redis())
        for store in (("--kv-disk", f"{self.folder}/kv"), ("--kv-remote", f"node://127.0.0.1:{node.port}"),
                      ("--kv-remote", f"redis://127.0.0.1:{redis.port}")):
            with self.subTest(store):
                self.fill(store)
                self.fill(store, model="blue")
                with self.started(store, *KEYS, "--kv-type", "int8") as server:
                    self.assertEqual(self.clear(server, "alice", model="red"), [])
                    unknown = {"all_salts": True, "model": "another name"}
                    self.assertEqual(self.router(server.url).request("POST", "/v1/kv/clear", unknown, key("alice"))[0], 404)
                    self.check_left(store, BOBS)
                    self.check_left(store, ALL, model="blue")
                    self.assertEqual(self.clear(server, "alice"), [])
                self.check_left(store, BOBS, model="blue")
        self.assertEqual(len(redis.cli("keys", "*:owns-*").split()), 2 * 2 * 5)  # Bob's models, salts and owners.

    def test_kv_without_owners_is_erased_in_other_kv_types_and_otherwise_reported(self):
        redis = self.enterContext(Redis())

        def forget_owners():
            for notes in pathlib.Path(self.folder, "kv").glob("owner-*"):
                shutil.rmtree(notes)
            for note in redis.cli("keys", "*:owns-*").split():
                redis.cli("del", note)

        for store in (("--kv-disk", f"{self.folder}/kv"), ("--kv-remote", f"redis://127.0.0.1:{redis.port}")):
            with self.subTest(store):
                with self.started(store, *KEYS) as server:
                    for who in ("alice", "bob"):
                        self.cached(server, story("c"), who)
                    wait_until(lambda server=server: self.kept(server) == [True, False] * 2, "the saved KV")
                forget_owners()
                with self.started(store, *KEYS, "--kv-type", "int8") as server:
                    (place,) = self.clear(server, "alice")
                    self.assertEqual((place["address"], place["will_retry"]), (store[1], False))
                    self.assertIn("before 0.6.0", place["reason"])
                    self.assertEqual(self.clear(server, "bob"), [])
                self.check_left(store, [False] * 4)

    def test_a_clear_with_an_unknown_or_misplaced_field_erases_nothing(self):
        server = self.server()
        for front in server, self.router(server.url):
            self.cached(front, story("c"), "alice")
            for query, body, field in (("?cache_salt=one", None, "cache_salt"), ("?api-version=1&all_salts=true", {}, "all_salts"),
                                       ("?salt=one", None, "salt"), ("", {"extra_body": {"cache_salt": "one"}}, "extra_body"),
                                       ("", {"cache_salt": "", "user": "one"}, "user"), ("", {"key": None}, "key"),
                                       *(("", {name: "one"}, name) for name in ("cache_slat", "Salt", "user_id", "name", "reason")),
                                       ("?dry_run=true", {}, "dry_run"), ("", {"cache_salt": "one", "user": None}, "user"),
                                       ("", {"cache_salt": "one", "dry_run": True}, "dry_run")):
                status, _, reply = front.request("POST", f"/v1/kv/clear{query}", body, key("alice"))
                self.assertEqual((status, reply["error"]["param"]), (400, field))
            self.assertEqual(front.request("POST", "/v1/kv/clear", {"all_salts": True, "key": "bob"}, key("alice"))[0], 403)
            self.assertGreater(self.cached(front, story("c"), "alice"), 0)
            front.post("/v1/kv/clear?api-version=1", {}, key("alice"))
            self.assertEqual(self.cached(front, story("c"), "alice"), 0)

    def test_a_server_without_keys_erases_what_kvasir_run_has_saved(self):
        store = ("--kv-disk", f"{self.folder}/kv")
        self.assertEqual(kvasir("run", self.models["blue"], "-p", story("c"), "-n", "1", *store).returncode, 0)
        self.assertTrue(self.roots())
        with self.started(store) as server:
            self.assertEqual(self.clear(server, None), [])
            wait_until(lambda: not self.roots() and not self.notes(), "an empty folder")

    def roots(self):
        return [name for name in os.listdir(f"{self.folder}/kv") if len(name) == 64]

    def notes(self):
        return [name for name in os.listdir(f"{self.folder}/kv") if name.startswith("owner-")]


if __name__ == "__main__":
    unittest.main()
