"""The chats that releases since 0.7.0 saved in a bucket turn by turn, and then merged, are loaded whole.

A clear that they left waiting for a lost upload still erases that upload when it arrives.
Since 0.8.0, its marks list that upload's key, so it spares newer KV.
"""

import os
import pathlib
import re
import time
import unittest

import memory_bucket
from harness import bearer, entries, packed, unpacked, wait_until
from saved_kv_test import LONG, SHORT, ask, digest_with_endpoint, serve
from stores import disk_store, left_by, stop

TURNS = [LONG[:length] for length in (81, 161, 257, 273)]
FORK = LONG[:80] + SHORT
OPTIONS = ("--kv-remote", memory_bucket.URL)


def packs_in(contents):
    """{key: (group, index of the first block, count of blocks)}"""
    matches = filter(None, (re.fullmatch(r"kv/\w{64}/\w+/(\w+)-(\w+)-(\w+)", key) for key in contents))
    return {match[0]: (int(match[1], 16), int(match[2], 16), len(match[3]) // 8) for match in matches}


def small_packs_in(contents):
    """Those that the merged pack has replaced. They expire before it."""
    [merged] = [key for key, pack in packs_in(contents).items() if pack == (0, 0, 16)]
    folder, tags = os.path.dirname(merged), merged.rpartition("-")[2]
    return {key for key, (group, _, count) in packs_in(contents).items()
            if group == 0 and count < 16 and key.startswith(folder) and key.rpartition("-")[2] in tags}


def marks_in(contents):
    return sorted(name for name in contents if name.startswith(("clear-", "late-")))


def observe_chat():
    with memory_bucket.bucket_store({}) as (options, read):
        answers = []
        for prompt in (*TURNS, FORK):
            with serve("plain", *options) as server:
                answers.append(ask(server, "alice", prompt)[0])
                contents = left_by(server, read)
    assert len(small_packs_in(contents)) >= 3
    return {"answers": answers[-2:], "objects": packed(contents)}


class LosingBucket(memory_bucket.Bucket):
    """Keeps the uploads of packs aside, and closes their connections without an answer."""

    def __init__(self, contents):
        super().__init__(contents)
        self.lost = {}

    def answer(self, method, key, query, headers, body):
        if method == "PUT" and packs_in([key]):
            self.lost[key] = body
            raise ConnectionAbortedError
        return super().answer(method, key, query, headers, body)


def observe_lost_upload():
    with memory_bucket.bucket_store({}) as (options, read), serve("plain", *options) as server:
        ask(server, "bob", SHORT)
        others = left_by(server, read)
    with memory_bucket.serving(LosingBucket(others)) as bucket, disk_store({}) as (disk, read), serve("plain", *disk, *OPTIONS) as server:
        ask(server, "alice", SHORT)
        wait_until(lambda: marks_in(read()), "the loss of an upload")
        assert server.post("/v1/kv/clear", {"all_salts": True}, bearer("sk-alice"))["not_reached"]
        wait_until(lambda: all(map((files := read()).get, marks_in(files))), "the first sweep")
        files, store = left_by(server, read), digest_with_endpoint(memory_bucket.URL)
        return {"marks": {name.replace(store, "ENDPOINT"): files[name].decode() for name in marks_in(files)},
                "time_us": time.time_ns() // 1000, "lost": packed(bucket.lost),
                "objects": packed(bucket.read()), "kept": sorted(others)}


def observe():
    return {"chat": observe_chat(), "marks with keys": observe_lost_upload()}


def restore_marks(record, folder, age_s):
    """Moves all their times, as if they had been recorded that long ago."""
    shift = time.time_ns() // 1000 - age_s * 10**6 - record["time_us"]
    for name, recorded in record["marks"].items():
        path = pathlib.Path(folder, name.replace("ENDPOINT", digest_with_endpoint(memory_bucket.URL)))
        text = re.sub(r"(?m)^(@?)(\d{16})\b", lambda found: f"{found[1]}{int(found[2]) + shift}", recorded)
        path.write_text(text)
        os.utime(path, ns=(1000 * int(text.rpartition("@")[2]),) * 2)


class PacksTest(unittest.TestCase):
    def test_a_chat_and_its_fork_are_loaded_with_and_without_the_small_packs(self):
        for record in entries("packs", "chat"):
            objects = unpacked(record["objects"])
            for expired in (set(), small_packs_in(objects)):
                left = {key: objects[key] for key in objects.keys() - expired}
                with self.subTest(expired=len(expired)), memory_bucket.bucket_store(left) as (options, _), serve("plain", *options) as server:
                    for prompt, answer in zip((TURNS[-1], FORK), record["answers"], strict=True):
                        self.assertEqual(ask(server, "alice", prompt), (answer, (len(prompt) - 1) // 16 * 16))

    def test_a_clear_waits_for_a_lost_upload_until_that_cannot_arrive(self):
        for record in entries("packs", "lost upload"):
            lost = {key: (data, memory_bucket.LONG_AGO) for key, data in unpacked(record["lost"]).items()}
            with memory_bucket.serving(memory_bucket.Bucket(unpacked(record["objects"]))) as bucket, disk_store(unpacked(record["marks"])) as (disk, read):
                def let_uploads_arrive_until(moment):
                    for name in marks_in(read()):
                        if name.startswith("late-"):
                            os.utime(f"{disk[1]}/{name}", (moment, moment))

                let_uploads_arrive_until(time.time() + 900)
                with serve("plain", *disk, *OPTIONS) as server:
                    for _ in range(2):  # The second time is certainly after a sweep.
                        with bucket.lock:
                            bucket.objects |= lost
                        wait_until(lambda: not lost.keys() & bucket.read().keys(), "the erasure of the late upload")
                    stop(server)
                self.assertTrue(any(name.startswith("clear-") for name in read()))
                let_uploads_arrive_until(time.time() - 1)
                with serve("plain", *disk, *OPTIONS):
                    wait_until(lambda: not marks_in(read()), "the end of the clear")
                self.assertEqual(sorted(bucket.read()), record["kept"])

    def test_marks_with_keys_erase_the_lost_upload_and_spare_newer_kv(self):
        for record in entries("packs", "marks with keys"):
            lost = {key: (data, memory_bucket.LONG_AGO) for key, data in unpacked(record["lost"]).items()}
            newer = {key[:-8] + "0" * 8: b"newer" for key in lost}
            with memory_bucket.serving(memory_bucket.Bucket(unpacked(record["objects"]) | newer)) as bucket, disk_store({}) as (disk, read):
                restore_marks(record, disk[1], age_s=0)
                with serve("plain", *disk, *OPTIONS):
                    for _ in range(2):
                        with bucket.lock:
                            bucket.objects |= lost
                        wait_until(lambda: not lost.keys() & bucket.read().keys(), "the erasure of the late upload")
                # Only the marks of the clear name the upload now, because those of the write have expired.
                restore_marks(record, disk[1], age_s=86400)
                with bucket.lock:
                    bucket.objects |= lost
                with serve("plain", *disk, *OPTIONS):
                    wait_until(lambda: not marks_in(read()), "the end of the clear")
                # The root's note stays too, so that a later clear finds the newer KV.
                self.assertEqual(bucket.read(), unpacked(record["objects"]) | newer)


if __name__ == "__main__":
    unittest.main()
