"""The KV that a group of keys has saved with an earlier release is found by its members, and erased by any of them."""

import contextlib
import pathlib
import unittest

import tiny_models
from harness import Router, Server, bearer, cli, entries, packed, unpacked, wait_until
from stores import STORES, form_options, left_by
from support.key_files import with_quoted_keys  # harness has put tests/e2e on the path.

SYSTEM = "You answer questions about the handbook."
SERVER_KEYS = "sk-alice-1 cache=team\nsk-bob-2 cache=team\nsk-eve-3 cache=others\nsk-router-4 role=router\n"
ROUTER_KEYS = "sk-carol-5 cache=team\nsk-dave-6 cache=team\n"
PLACES = [("disk", "plain"), ("node", "encrypted"), ("redis", "plain")]
WRITERS = ("sk-alice-1", "sk-carol-5")
CHAT = {"messages": [{"role": "system", "content": SYSTEM}, {"role": "user", "content": "How many days of leave do I have?"}]}


@contextlib.contextmanager
def fleet(form, options):
    """Yields the process that each key asks. The router's group is another than the server's of the same name."""
    own, routed, engines = (pathlib.Path(cli.HOME.name, name) for name in ("server.keys", "router.keys", "engines"))
    own.write_text(with_quoted_keys(SERVER_KEYS))
    routed.write_text(with_quoted_keys(ROUTER_KEYS))
    with Server(tiny_models.chat_path(), "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type", "int8",
                "--api-key-file", own, *form_options(form), *options) as server:
        engines.write_text(f"{server.url} sk-router-4\n")
        with Router("--engines", engines, "--api-key-file", routed) as router:
            wait_until(lambda: router.request("GET", "/servers", None, bearer("sk-carol-5"))[2]["servers"][0]["models"], "the router")
            yield {"sk-alice-1": server, "sk-bob-2": server, "sk-eve-3": server, "sk-carol-5": router, "sk-dave-6": router}


def found_tokens(doors):
    return {key: max(door.post("/v1/kv/find", CHAT, bearer(key))["cached_tokens"].values()) for key, door in doors.items()}


def observe_store(kind, form):
    with STORES[kind]({}) as (options, read), fleet(form, options) as doors:
        for key in WRITERS:
            doors[key].post("/v1/chat/completions", {**CHAT, "max_tokens": 1}, bearer(key))
        contents = left_by(doors["sk-alice-1"], read)
    with STORES[kind](contents) as (options, _), fleet(form, options) as doors:
        return {"found": found_tokens(doors), "contents": packed(contents)}


def observe():
    return {f"{kind} {form}": observe_store(kind, form) for kind, form in PLACES}


class GroupsTest(unittest.TestCase):
    def check(self, kind, form):
        for record in entries("groups", f"{kind} {form}"):
            found = record["found"]
            self.assertTrue(found["sk-alice-1"] > found["sk-bob-2"] > found["sk-eve-3"], "the record shows no sharing")
            with STORES[kind](unpacked(record["contents"])) as (options, _), fleet(form, options) as doors:
                wait_until(lambda: found_tokens(doors) == found, "the recorded KV")
                doors["sk-bob-2"].post("/v1/kv/clear", {}, bearer("sk-bob-2"))
                self.assertEqual(found_tokens(doors), found | {"sk-alice-1": 0, "sk-bob-2": 0})
                doors["sk-dave-6"].post("/v1/kv/clear", {"all_salts": True}, bearer("sk-dave-6"))
                self.assertEqual(set(found_tokens(doors).values()), {0})

    def test_on_a_disk(self):
        self.check("disk", "plain")

    def test_on_a_node_with_a_key(self):
        self.check("node", "encrypted")

    def test_in_redis(self):
        self.check("redis", "plain")


if __name__ == "__main__":
    unittest.main()
