"""A person outlasts a secret: ids, disabled keys and admins, whichever process checks the keys."""

import json
import unittest

from cli_harness import wait_until
from server_harness import Stream
from support.groups import GroupCase, ask, chat
from support.route_harness import key
from support.states import cached

OLD, NEW, ADMIN, BOB = "carol-old-1", "carol-new-2", "admin-1", "bob-1"
OTHERS = [f"{ADMIN} name=it role=admin", f"{BOB} name=bob", "twin-1 name=twin", "twin-2 name=twin", "nameless-1"]


class AdminCase(GroupCase):
    def front_door(self, kind):
        """The process that clients ask, and those that check their keys."""
        self.write_keys("keys", f"{OLD} name=carol", *OTHERS)
        if kind in ("server", "parent"):
            door = self.server(*[f"{self.models}/deeper.gguf"] * (kind == "parent"), *self.keys, disk=kind)
            return door, [door]
        own_key = "router-1" if kind == "router with a key" else ""
        server_keys = {"router": (), "router with a key": ("--api-key", own_key)}.get(kind, self.keys)
        router_keys = () if kind == "servers behind a router" else self.keys
        server = self.server(*server_keys, disk=kind)
        door = self.router("--engines", self.write("engines", f"{server.url} {own_key}"), *router_keys)
        return door, [server] * (server_keys == self.keys) + [door] * bool(router_keys)

    def at_each_door(self, check):
        for kind in ("server", "parent", "servers behind a router", "router", "both", "router with a key"):
            with self.subTest(kind):
                check(*self.front_door(kind))

    def change_keys(self, checkers, *lines):
        counts = [one.log_text().count("keys were read again") for one in checkers]
        self.write_keys("keys", *lines, *OTHERS)
        for one, count in zip(checkers, counts, strict=True):
            wait_until(lambda one=one, count=count: one.log_text().count("keys were read again") > count, "the new keys")


def store(door, who):
    return "/v1/responses/" + door.post("/v1/responses", {"input": "Hi", "max_output_tokens": 16}, key(who))["id"]


def status_of(door, who, path):
    return door.request("GET", path, headers=key(who))[0]


class KeysTest(AdminCase):
    def test_a_new_secret_keeps_the_data_and_an_admin_erases_only_a_leavers(self):
        def check(door, checkers):
            stored = {who: store(door, who) for who in (OLD, ADMIN, BOB)}
            for who in stored:
                ask(door, who, chat("Why?"))
            self.change_keys(checkers, f"{NEW} id={OLD} name=carol")
            self.assertEqual([status_of(door, who, stored[OLD]) for who in (NEW, OLD, ADMIN)], [200, 401, 404])
            self.assertGreater(cached(ask(door, NEW, chat("Why?"))), 600)
            # FNV-1a of the old secret, as the page has computed it.
            mark = 0x811c9dc5
            for letter in OLD.encode():
                mark = (mark ^ letter) * 0x01000193 % 2**32
            self.assertEqual(door.request("GET", "/v1/kv", headers=key(NEW))[1].get_all("X-Kvasir-Chats"), [f"{mark >> 8:x}"])

            self.change_keys(checkers, f"{NEW} id={OLD} name=carol disabled")
            self.assertEqual(status_of(door, NEW, stored[OLD]), 401)
            for who, name, status in ((BOB, "carol", 403), (BOB, "bob", 403), (ADMIN, "karol", 404), (ADMIN, "twin", 400),
                                      (ADMIN, "key-5", 404), (ADMIN, "", 400), (ADMIN, None, 400)):
                self.assertEqual(door.request("POST", "/v1/kv/clear", {"key": name}, key(who))[0], status, (who, name))
            reply = door.post("/v1/kv/clear", {"key": "carol", "all_salts": True}, key(ADMIN))
            self.assertEqual((reply["key"], reply["key_works"], reply["not_reached"]), ("carol", False, []))
            self.assertTrue(door.post("/v1/kv/clear", {"key": "bob", "cache_salt": "unused"}, key(ADMIN))["key_works"])

            self.change_keys(checkers, f"{OLD} name=carol")
            self.assertEqual([status_of(door, who, path) for who, path in stored.items()], [404, 200, 200])
            self.assertEqual([cached(ask(door, who, chat("Why?"))) > 0 for who in stored], [False, True, True])
            self.assertNotIn(OLD, "".join(one.log_text() for one in checkers))

        self.at_each_door(check)

    def test_only_an_admin_sees_the_requests_and_the_usage_of_others(self):
        body = {"messages": chat("Why?"), "max_tokens": 3400, "n": 16, "ignore_eos": True, "logprobs": True, "top_logprobs": 20}

        def check(door, checkers):
            def listed(who):
                headers = key(who) | {"X-Kvasir-All-Clients": "1"}
                return [entry.get("key", "") for entry in door.request("GET", "/v1/requests", headers=headers)[2]["data"]]

            with Stream(door, "/v1/chat/completions", body, [f"Authorization: Bearer {BOB}"]) as stream:
                self.assertEqual(stream.open(), 200)
                self.assertRegex(json.dumps(listed(ADMIN)), r'^\["(.*/)?bob"\]$')
                self.assertEqual(listed(OLD), [])
            shown = ['key="bob"' in checkers[-1].request("GET", "/metrics", headers=key(who))[2] for who in (ADMIN, OLD)]
            self.assertEqual(shown, [True, False])

        self.at_each_door(check)

    def test_a_key_that_the_router_also_shows_to_its_server_keeps_its_data_until_an_admin_erases_it(self):
        self.write_keys("keys", f"{OLD} name=carol", f"{NEW} id={OLD} name=carol", *OTHERS)
        router = self.router("--engines", self.write("engines", f"{self.server(*self.keys).url} {NEW}"), *self.keys)
        self.assertEqual([cached(ask(router, who, chat("Why?"))) > 0 for who in (OLD, NEW)], [False, True])
        self.assertEqual(router.post("/v1/kv/clear", {"key": "carol"}, key(ADMIN))["not_reached"], [])
        self.assertEqual(cached(ask(router, NEW, chat("Why?"))), 0)

    def test_a_running_request_of_a_disabled_key_stores_no_response(self):
        for others in [], [f"{self.models}/deeper.gguf"]:
            self.write_keys("keys", f"{OLD} name=carol", *OTHERS)
            # The first request waits until the second one fills the batch.
            door = self.server(*others, *self.keys, "--batch-wait-ms", 10000, "--max-batch", 2)
            with Stream(door, "/v1/responses", {"input": "Hi", "max_output_tokens": 16}, [f"Authorization: Bearer {OLD}"]) as stream:
                wait_until(lambda door=door: door.request("GET", "/v1/requests", headers=key(OLD))[2]["data"], "the request")
                self.change_keys([door], f"{OLD} name=carol disabled")
                store(door, BOB)
                self.assertEqual(stream.open(), 200)
                self.assertFalse(list(stream.events())[-1]["response"]["store"])

    def test_a_key_that_one_server_refuses_hides_no_other_keys_responses(self):
        lines = [f"{OLD} name=carol", *OTHERS]
        server = self.server("--api-key-file", self.write_keys("own", *lines))
        router = self.router(server.url, "--api-key-file", self.write_keys("keys", *lines))
        stored = store(router, BOB)
        self.write_keys("own", *OTHERS)
        wait_until(lambda: status_of(router, OLD, stored) == 401, "the end of the first key")
        for _ in range(200):
            self.assertEqual(status_of(router, BOB, stored), 200)


if __name__ == "__main__":
    unittest.main()
