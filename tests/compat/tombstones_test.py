"""What earlier releases erased stays erased, and the responses and erasures that waited for a store count in its import.

A record follows the same responses through five states. Each test combines two of them, as an outage does.
"""

import hashlib
import hmac
import itertools
import unittest

from harness import bearer, entries, restricted, unpacked
from responses_test import ALICE, BOB, create, serve
from stores import FORMS, STORE_KEY, STORES, disk_store, run_import, write_files

KINDS = ("node", "redis")
# By name: the key, the salt, and the body of the clear that erases it.
RESPONSES = {"deleted": (ALICE, "", None), "salt": (ALICE, "salt", {"cache_salt": "salt"}),
             "model": (ALICE, "model", {"cache_salt": "model", "model": "chat_64"}),
             "key": (BOB, "any", {"all_salts": True}), "kept": (ALICE, "", None)}
RECORDED_ADDRESS = "STORE"


def create_all(server):
    """They are too short to fill a block of KV."""
    return {name: create(server, key, input=name, cache_salt=salt or None) for name, (key, salt, _) in RESPONSES.items()}


def erase_all_but_one(server, responses):
    server.request("DELETE", f"/v1/responses/{responses['deleted']['id']}", None, bearer(ALICE))
    for key, _, clear in RESPONSES.values():
        if clear:
            server.post("/v1/kv/clear", clear, bearer(key))


def has_only(server, responses, *names):
    """Whether these are read as they were recorded, and the others get 404."""
    def is_right(name, key, salt, _):
        path = f"/v1/responses/{responses[name]['id']}" + (f"?cache_salt={salt}" if salt else "")
        status, _, reply = server.request("GET", path, None, bearer(key))
        return restricted(reply, responses[name]) == responses[name] if name in names else status == 404

    return all(is_right(name, *row) for name, row in RESPONSES.items())


def readdressed(files, form, old, new):
    """Waiting records and clears name their store by a digest of its address, and each test has another port."""
    key = bytes(32) if form == "plain" else hmac.digest(bytes.fromhex(STORE_KEY), b"kvasir record names", "sha256")
    outboxes = [hmac.digest(key, f"outbox {address}".encode(), "sha256").hex()[:32].encode() for address in (old, new)]
    clears = [hashlib.sha256(address.encode()).hexdigest()[:16] for address in (old, new)]
    assert any(outboxes[0] in data for data in files.values()), "no record waits for this store"
    return {name.replace(*clears): data.replace(*outboxes) for name, data in files.items()}


def observe():
    return {}  # No store of KV gets responses any more.


class TombstonesTest(unittest.TestCase):
    def check(self, on_disk, in_store, *survivors):
        """The store is imported into the server's own folder. What waits there also counts if both go to a new one."""
        for kind, form, is_new in itertools.product(KINDS, FORMS, (False, True) if on_disk.startswith("waiting") else (False,)):
            for record in entries("tombstones", f"{kind} {form}"):
                with self.subTest(kind=kind, form=form, is_new=is_new), disk_store({}) as ((_, own), _), disk_store({}) as ((_, new), _):
                    place = ["--responses", new] if is_new else ["--kv-disk", own]

                    def upgrade(source, url, record=record, form=form, own=own, place=place, is_new=is_new):
                        write_files(own, readdressed(unpacked(record[on_disk]), form, RECORDED_ADDRESS, url))
                        if sources := [source] * bool(in_store) + [own] * is_new:
                            run_import(form, *sources, *place, "--kv-remote", url)

                    with (STORES[kind](unpacked(record[in_store]) if in_store else {}, upgrade) as (remote, _),
                          serve(form, *place, *remote) as server):
                        self.assertTrue(has_only(server, record["responses"], *survivors))

    def test_waiting_responses_are_kept(self):
        self.check("waiting texts", None, *RESPONSES)

    def test_waiting_erasures_cover_the_responses_in_their_store(self):
        self.check("waiting tombstones", "texts", "kept")

    def test_tombstones_in_a_store_cover_late_responses(self):
        self.check("waiting texts", "tombstones", "kept")

    def test_tombstones_in_the_destination_cover_the_responses_in_a_store(self):
        self.check("tombstones on disk", "texts", "kept")


if __name__ == "__main__":
    unittest.main()
