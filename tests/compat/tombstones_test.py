"""What earlier releases erased stays erased, and the responses and erasures that waited for a store are delivered.

A record follows the same responses through five states. Each test combines two of them, as an outage does.
"""

import hashlib
import hmac
import unittest

from harness import bearer, entries, free_port, packed, postdating_environment, restricted, unpacked, wait_until
from responses_test import ALICE, BOB, create, serve
from stores import FORMS, STORE_KEY, STORES, disk_store, left_by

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


def observe_states(kind, form):
    states, later, down = {}, postdating_environment(), f"{kind}://127.0.0.1:{free_port()}"
    with disk_store({}) as (disk, read), serve(form, *disk, "--kv-remote", down, env=later) as server:
        responses = create_all(server)
        waiting = left_by(server, read)
        states["waiting texts"] = readdressed(waiting, form, down, RECORDED_ADDRESS)
    with (STORES[kind]({}) as (remote, read), disk_store(readdressed(waiting, form, down, remote[1])) as (disk, _),
          serve(form, *disk, *remote, env=later) as server):
        states["texts"] = left_by(server, read)
    for state, store, more in [("tombstones", STORES[kind](states["texts"]), []), ("tombstones on disk", disk_store(waiting), []),
                               ("waiting tombstones", disk_store(waiting), ["--kv-remote", down])]:
        with store as (options, read), serve(form, *options, *more, env=later) as server:
            assert has_only(server, responses, *RESPONSES)
            erase_all_but_one(server, responses)
            files = left_by(server, read)
            states[state] = files if state == "tombstones" else readdressed(files, form, down, RECORDED_ADDRESS)
    return {"responses": responses, **{state: packed(files) for state, files in states.items()}}


def observe():
    return {f"{kind} {form}": observe_states(kind, form) for kind in KINDS for form in FORMS}


class TombstonesTest(unittest.TestCase):
    def check(self, on_disk, in_store, *survivors):
        for kind, form in ((kind, form) for kind in KINDS for form in FORMS):
            for record in entries("tombstones", f"{kind} {form}"):
                with self.subTest(kind=kind, form=form), STORES[kind](unpacked(record[in_store]) if in_store else {}) as (remote, _):
                    files = readdressed(unpacked(record[on_disk]), form, RECORDED_ADDRESS, remote[1])
                    with disk_store(files) as (disk, _), serve(form, *disk, *remote) as server:
                        # A read would repair the store, so a second server looks first.
                        if on_disk.startswith("waiting"):
                            with serve(form, *remote) as other:
                                wait_until(lambda: has_only(other, record["responses"], *survivors), "the delivery")
                        self.assertTrue(has_only(server, record["responses"], *survivors))

    def test_waiting_responses_are_delivered(self):
        self.check("waiting texts", None, *RESPONSES)

    def test_waiting_erasures_are_delivered(self):
        self.check("waiting tombstones", "texts", "kept")

    def test_tombstones_in_a_store_cover_late_responses(self):
        self.check("waiting texts", "tombstones", "kept")

    def test_tombstones_on_a_disk_cover_the_responses_in_a_store(self):
        self.check("tombstones on disk", "texts", "kept")


if __name__ == "__main__":
    unittest.main()
