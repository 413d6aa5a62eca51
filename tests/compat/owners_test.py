"""The notes of releases since 0.13.0 lead a clear to one salt's KV in other types, and to a former member's KV in a group."""

import pathlib
import unittest

import tiny_models
from groups_test import CHAT, PLACES
from harness import Server, bearer, cli, entries, packed, unpacked, wait_until
from stores import STORES, blocks_in, form_options, left_by

ALICE, BOB = "sk-alice", "sk-bob"
TEXT = {"prompt": "One block of text"}
# By name: the key, the path and body of the request that saves the KV, and the body of the clear that erases it.
WRITERS = {"salt": (ALICE, "/v1/completions", {**TEXT, "cache_salt": "one"}, {"cache_salt": "one"}),
           "salt and model": (ALICE, "/v1/completions", {**TEXT, "cache_salt": "two"}, {"cache_salt": "two", "model": "chat_64"}),
           "member": (BOB, "/v1/chat/completions", CHAT, {}),
           "no salt": (ALICE, "/v1/completions", TEXT, {})}


def serve(form, kv_type, bobs_group, *options):
    keys = pathlib.Path(cli.HOME.name, "owners.keys")
    keys.write_text(f'"{ALICE}"\n"{BOB}" cache={bobs_group}\n')
    return Server(tiny_models.chat_path(), *options, "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type", kv_type,
                  "--api-key-file", keys, *form_options(form))


def observe_store(kind, form):
    blocks, known = {}, set()
    with STORES[kind]({}) as (options, read):
        for name, (key, path, body, _) in WRITERS.items():
            with serve(form, "int8", "team", *options) as server:
                server.post(path, {**body, "max_tokens": 1}, bearer(key))
                contents = left_by(server, read)
            blocks[name] = sorted(blocks_in(contents).keys() - known)
            assert blocks[name], name
            known.update(blocks[name])
    return {"blocks": blocks, "contents": packed(contents)}


def observe():
    return {f"{kind} {form}": observe_store(kind, form) for kind, form in PLACES}


class OwnersTest(unittest.TestCase):
    def test_each_clear_erases_its_own_kv_only(self):
        for kind, form in PLACES:
            for record in entries("owners", f"{kind} {form}"):
                kept = set().union(*record["blocks"].values())
                # With another type and another group, the server cannot derive any of the recorded roots.
                with (self.subTest(kind), STORES[kind](unpacked(record["contents"])) as (options, read),
                      serve(form, "f16", "others", *options) as server):
                    for name, (key, _, _, clear) in WRITERS.items():
                        erased = set(record["blocks"][name])
                        server.post("/v1/kv/clear", clear, bearer(key))
                        wait_until(lambda: not erased & read().keys(), f"the erasure of {name}")
                        kept -= erased
                        self.assertEqual(kept - read().keys(), set(), name)


if __name__ == "__main__":
    unittest.main()
