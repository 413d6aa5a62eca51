"""What providers of buckets do, and what long chats cost, with a bucket in memory. tests/bucket has the real servers.

With KVASIR_TEST_PAUSE_S=61, a chat also pauses until its listings are old.
"""

import json
import os
import pathlib
import random
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import wait_until
from server_harness import Server
from support.fault_proxy import Reply
from support.models import together_models
from support.route_harness import FleetTest
from support.s3_mock import URL, Bucket, Front, error, is_pack

PAUSE_S = int(os.environ.get("KVASIR_TEST_PAUSE_S", 0))
TURN_TOKENS = 80


def text(seed, tokens):
    """A byte is a token."""
    return "".join(random.Random(seed).choices("abcdefghijklmnopqrstuvwxyz", k=tokens))


def metric(server, name):
    return server.metrics()[f'kvasir_store_{name}{{store="remote"}}']


class BucketTest(FleetTest):
    def setUp(self):
        super().setUp()
        self.bucket = Bucket()
        self.front = self.enterContext(Front(self.bucket))

    def serve(self, *options, model=None, **variables):
        return self.enterContext(Server(model or self.models["red"], *options, "--kv-memory", "32M", "--ctx", 8192, "--threads", 1,
                                        "--kv-remote", URL, env=self.front.environment(**variables)))

    @staticmethod
    def not_saved(server, prompt, **fields):
        return server.post("/v1/completions", {"prompt": prompt, "max_tokens": 0, **fields}).get("not_saved")

    def prewarm(self, server, prompt, **fields):
        wait_until(lambda: not self.not_saved(server, prompt, **fields), "a saved prompt")

    def listed(self, server, prompt, **fields):
        """The tokens of a prompt that the bucket has. A search omits a bucket that answers late."""
        return wait_until(lambda: self.found(server, prompt, **fields)["remote"], "the listings")

    def load(self, prompt):
        """The tokens that a new server reuses, and the requests that this takes."""
        with self.serve("--kv-remote-read-only") as reader:
            self.front.take_counts()
            return self.cached(reader, prompt + "!"), self.front.take_counts().total()

    # Providers.

    def test_two_servers_drop_no_block_if_a_key_takes_one_write_a_second(self):
        def limit(request):
            with lock:
                if request.kind == "put" and time.monotonic() < written_at.get(request.key, -1) + 1:
                    return error(429, "TooManyRequests")
                if request.kind == "put":
                    written_at[request.key] = time.monotonic()
            return None

        written_at, lock, servers = {}, threading.Lock(), [self.serve(), self.serve()]
        self.front.rule = limit
        for number in range(12):
            self.prewarm(servers[number % 2], text(number, 300))
        for server in servers:
            self.assertEqual([metric(server, name) for name in ("dropped_blocks_total", "up")], [0, 1])
        self.assertEqual(len(self.bucket.packs()), 2 * 12)

    def test_slow_down_is_no_outage_and_drops_no_block(self):
        server = self.serve()
        self.front.rule = lambda _: error(503, "SlowDown")
        self.cached(server, text(1, 257))
        wait_until(lambda: sum(request.kind == "get" for request in self.front.requests) > 4, "more than three attempts")
        self.front.pass_all()
        server.wait_for_metric('kvasir_store_stored_blocks_total{store="remote"}', bool)
        self.assertEqual([metric(server, name) for name in ("dropped_blocks_total", "up")], [0, 1])
        self.assertNotIn("SlowDown", server.log_text())
        self.assertEqual(self.load(text(1, 256))[0], 256)

    def test_a_throttled_deletion_of_a_damaged_pack_spares_its_replacement(self):
        def throttle_deletion(request):
            if request.kind != "delete":
                return None
            if refusals:
                return refusals.pop()
            reply = self.bucket.answer(request)
            deleted.set()
            return reply

        refusals, deleted = [error(503, "SlowDown")] * 3, threading.Event()
        self.prewarm(self.serve(), text(13, 65))
        pack, = self.bucket.packs()
        self.bucket.objects[pack] = b"damaged", time.time()
        self.front.rule = throttle_deletion
        self.prewarm(self.serve(), text(13, 65))
        wait_until(deleted.is_set, "the deletion")
        self.assertEqual(self.load(text(13, 64))[0], 64)

    def test_listings_with_empty_and_short_pages_are_followed(self):
        def empty_page(request):
            if request.kind == "list" and request.key and "continuation-token" not in request.query:
                return Reply(200, body=b"<ListBucketResult><IsTruncated>true</IsTruncated>"
                                       b"<NextContinuationToken>!</NextContinuationToken></ListBucketResult>")
            return None

        server = self.serve()
        for tokens in (64, 128):
            self.prewarm(server, text(2, tokens))
        self.front.rule, self.bucket.page_keys = empty_page, 1
        self.assertEqual(self.load(text(2, 128))[0], 128)
        del self.bucket.objects[next(key for key in self.bucket.objects if key.startswith("owners/"))]
        keyed = self.serve("--api-key", "ann")
        wait_until(lambda: "whose note under owners/ was deleted or has expired, whose key is unknown" in json.dumps(
            keyed.post("/v1/kv/clear", {"all_salts": True}, {"Authorization": "Bearer ann"})), "the ownerless packs")

    def test_a_failed_renewal_shows_until_it_has_been_repeated(self):
        self.prewarm(self.serve(), text(3, 64))
        for refusal in (error(200, "InternalError"), error(403, "AccessDenied")):
            self.bucket.age(days=2)
            self.front.rule = lambda request: refusal if request.kind == "copy" else None
            server = self.serve()
            self.assertEqual(self.cached(server, text(3, 65)), 64)
            wait_until(lambda: "refuses renewals" in server.log_text(), "the failure")
            self.prewarm(server, text(refusal.status, 64))
            self.assertEqual(metric(server, "up"), 0)
            self.front.pass_all()
            wait_until(lambda: metric(server, "up"), "the renewal")
            server.kill()

    def test_the_last_sweep_of_a_clear_spares_the_note_of_a_pack_on_its_way(self):
        def hold_packs(request):
            if is_pack(request):
                held.append(release := threading.Event())
                release.wait()

        held, one, two = [], self.serve(), self.serve()
        self.addCleanup(lambda: [each.set() for each in held])
        self.prewarm(one, text(14, 64))
        self.front.rule = hold_packs
        self.cached(one, text(15, 257))
        wait_until(lambda: held, "the first upload")
        self.assertTrue(one.post("/v1/kv/clear", {})["not_reached"])
        wait_until(lambda: not self.bucket.packs(), "the whole sweep")
        self.cached(two, text(16, 257))
        wait_until(lambda: len(held) > 1, "the second upload")
        held[0].set()
        wait_until(lambda: not metric(one, "pending_clears"), "the last sweep")
        self.assertEqual([key.split("/")[0] for key in self.bucket.objects], ["owners"])

    def test_kv_that_is_saved_during_another_servers_sweep_keeps_its_owner(self):
        def hold(request):
            if is_held(request) and not released.is_set():
                arrived.set()
                released.wait()

        def clear(**fields):
            eraser.post("/v1/kv/clear", fields)
            wait_until(lambda: not metric(eraser, "pending_clears"), "the sweep")

        def save(seed):
            self.prewarm(writer, text(seed, 64), cache_salt="s")

        writer, eraser = self.serve(), self.serve()
        for is_held, slow, fast in (
                (is_pack, lambda: save(17), lambda: clear(all_salts=True)),
                (lambda request: request.kind == "delete" and request.key.startswith("owners/"), lambda: clear(all_salts=True), lambda: save(18))):
            with self.subTest(holds_pack=is_held is is_pack), ThreadPoolExecutor(1) as pool:
                save(19)
                arrived, released, self.front.rule = threading.Event(), threading.Event(), hold
                job = pool.submit(slow)
                try:
                    wait_until(arrived.is_set, "the held request")
                    fast()
                finally:
                    released.set()
                job.result()
                clear(all_salts=True)  # Only the note leads it to that salt.
                self.assertEqual(self.bucket.packs(), [])

    def test_a_clear_reports_googles_soft_delete(self):
        self.front.rule = lambda request: self.bucket.answer(request)._replace(headers={"X-GUploader-UploadID": "1"})
        server = self.serve()
        wait_until(lambda: [(place["will_retry"], "soft delete" in place["reason"])
                            for place in server.post("/v1/kv/clear", {})["not_reached"]] == [(False, True)], "the report")
        self.bucket.objects["0" * 64 + "/0/0"] = b"", 0
        wait_until(lambda: [("soft delete" in place["reason"], "whose key is unknown" in place["reason"]) for place in server.post(
            "/v1/kv/clear", {"all_salts": True})["not_reached"]] == [(True, True)], "the report of ownerless packs beside it")

    def test_each_clear_reports_the_versioning_of_its_time(self):
        """Nothing is saved, so no reply to a deletion shows a version."""
        def reasons():
            places = server.post("/v1/kv/clear", {})["not_reached"]
            return reasons() if any(place["will_retry"] for place in places) else " ".join(place["reason"] for place in places)

        def enable_during_the_sweep(request):
            self.bucket.is_versioned |= request.kind == "list"

        server = self.serve()
        for refusal in (error(403, "AccessDenied"), error(500, "InternalError")):
            self.assertEqual(reasons(), "")
            self.front.rule = lambda request: refusal if request.kind == "versioning" else None
            self.assertIn("versioning setting cannot be read", reasons())
            self.front.pass_all()
        self.assertEqual(reasons(), "")
        self.front.rule = enable_during_the_sweep
        self.assertIn("the bucket is versioned", reasons())

    def test_a_credentials_endpoint_may_fail_once(self):
        replies = [Reply(200, body=json.dumps({"AccessKeyId": "from-agent", "SecretAccessKey": "dummy"}).encode()), Reply(500)]
        agent = self.enterContext(Front(None))
        agent.rule = lambda _: replies.pop()
        self.serve(AWS_ACCESS_KEY_ID="", AWS_SECRET_ACCESS_KEY="", AWS_CONTAINER_CREDENTIALS_FULL_URI=agent.url + "/credentials")
        self.assertIn("Credential=from-agent/", wait_until(lambda: self.front.requests, "a request")[0].headers["Authorization"])

    def test_every_way_of_prewarming_reports_a_refusal(self):
        server = self.serve()
        self.front.rule = lambda request: error(507, "InsufficientStorage") if is_pack(request) else None
        body = {"input": text(4, 64), "prompt_cache_options": {"prewarm": True}}
        wait_until(lambda: [(place["store"], place["address"], "HTTP 507" in place["reason"])
                            for place in server.post("/v1/responses", body)["not_saved"]] == [("remote", URL, True)], "the reason")
        self.assertIn('"not_saved"', server.request("POST", "/v1/responses", {**body, "stream": True})[2])
        self.assertLessEqual({"kvasir", "not_saved"}, server.post("/v1/responses", {**body, "kvasir": True}).keys())
        self.assertNotIn("kvasir", server.post("/v1/responses", body))
        self.assertIn("only reads", self.not_saved(self.serve("--kv-remote-read-only"), text(4, 64))[0]["reason"])

    def test_a_model_without_a_disk_keeps_its_clear_while_it_sleeps(self):
        parent = self.serve(self.models["blue"], "--models-max", 1)
        for salt in range(3):
            self.prewarm(parent, text(5, 64), model="red", cache_salt=str(salt))
        self.front.rule = lambda request: error(403, "AccessDenied") if request.kind == "delete" else None
        for fields in ({"cache_salt": "0"}, {"all_salts": True}):  # The second time, the model sleeps.
            places = parent.post("/v1/kv/clear", {"model": "red", **fields})["not_reached"]
            self.assertEqual({place["will_retry"] for place in places}, {True})
            self.cached(parent, "Hi", model="blue")
        self.front.pass_all()
        wait_until(lambda: not self.bucket.packs(), "the end of the clears")

    # Long chats.

    def chat(self, server, whole, turn_count, reasoning=""):
        """Saves the turns one by one."""
        for turn in range(1, turn_count + 1):
            self.prewarm(server, whole[:turn * TURN_TOKENS] + reasoning)

    def test_a_long_chat_loads_almost_as_cheaply_as_one_prompt(self):
        tokens, server = 100 * TURN_TOKENS, self.serve()
        self.prewarm(server, text(6, tokens))
        self.chat(server, text(7, tokens), 100)
        self.chat(server, text(8, tokens), 100, reasoning="?" * 40)  # Each turn leaves that of the last one out.
        (_, as_one), *chats = (self.load(text(seed, tokens)) for seed in (6, 7, 8))
        print(f"requests to load one prompt: {as_one}; tokens and requests of the chats: {chats}")
        for loaded, requests in chats:
            self.assertEqual(loaded, tokens)
            self.assertLessEqual(requests, 1.5 * as_one)

    def test_merging_loses_no_fork_and_deletes_nothing(self):
        def prompt(end):
            return whole[:end] + text(end, 40)

        whole, server, ends = text(9, 800), self.serve(), range(40, 720, 56)
        for end in ends:
            self.prewarm(server, prompt(end))
        self.prewarm(server, whole)
        self.prewarm(server, whole)
        self.assertNotIn("delete", self.front.take_counts())
        self.assertEqual(sum("/0-00-" in key and len(key.rsplit("-")[-1]) == 16 * 8 for key in self.bucket.packs()), 2)
        reader = self.serve("--kv-remote-read-only")
        self.assertEqual([self.listed(reader, prompt(end)) for end in ends], [(end + 40) // 16 * 16 for end in ends])

    def test_a_clear_discards_a_merge_that_waits(self):
        server = self.serve()
        self.chat(server, text(10, 400), 4)
        self.cached(server, text(10, 400))
        wait_until(lambda: not server.post("/v1/kv/clear", {})["not_reached"], "the clear")
        server.terminate()
        server.process.wait()
        self.assertEqual(self.bucket.objects, {})

    @unittest.skipUnless(PAUSE_S, "it waits for a minute, so only `./dev test s3` runs it")
    def test_a_turn_after_a_pause_takes_six_requests_and_notices_another_servers_clear(self):
        chats, server = {turn: text(turn, turn * TURN_TOKENS) for turn in (99, 100, 101)}, self.serve()
        for turn, whole in chats.items():  # Turn 100 completes a run, and the next one merges it.
            self.chat(server, whole, turn - 1)
        self.prewarm(server, text(11, 2000), cache_salt="cleared")
        with self.serve() as other:
            wait_until(lambda: not other.post("/v1/kv/clear", {"cache_salt": "cleared"})["not_reached"], "the clear")
        time.sleep(PAUSE_S)
        for turn, whole in chats.items():
            self.front.take_counts()
            stored = metric(server, "stored_blocks_total") + TURN_TOKENS // 16 + 16 * (turn == 101)
            self.assertEqual(self.cached(server, whole), len(whole) - TURN_TOKENS)
            wait_until(lambda: time.sleep(0.1) or metric(server, "stored_blocks_total") >= stored, "the uploads")
            print(f"turn {turn}: {dict(counts := self.front.take_counts())}")
            self.assertLessEqual(counts.total(), 6)
        self.prewarm(server, text(11, 2000), cache_salt="cleared")
        self.assertEqual(self.listed(self.serve(), text(11, 2000), cache_salt="cleared"), 2000)

    @unittest.skipUnless(PAUSE_S, "it waits for a minute, so only `./dev test s3` runs it")
    def test_a_pause_costs_no_listing_for_each_state_or_block_of_a_draft_head(self):
        together_models.write_models(pathlib.Path(self.folder))
        model, whole = f"{self.folder}/recurrent", text(12, 41 * TURN_TOKENS)
        server = self.serve(model=model)

        def requests_of_turn(turn):
            """Prewarming would list everything again."""
            self.front.take_counts()
            stored = metric(server, "stored_blocks_total") + TURN_TOKENS // 16
            self.cached(server, whole[:turn * TURN_TOKENS])
            wait_until(lambda: time.sleep(0.1) or metric(server, "stored_blocks_total") >= stored, "the uploads")
            return self.front.take_counts()

        self.chat(server, whole, 39)
        without_pause = requests_of_turn(40).total()
        self.prewarm(server, whole, cache_salt="cleared")
        with self.serve(model=model) as other:
            wait_until(lambda: not other.post("/v1/kv/clear", {"cache_salt": "cleared"})["not_reached"], "the clear")
        time.sleep(PAUSE_S)
        print(f"a turn without a pause: {without_pause}; after one: {dict(counts := requests_of_turn(41))}")
        self.assertLess(counts.total(), 2 * without_pause)
        self.prewarm(server, whole, cache_salt="cleared")
        self.assertEqual(self.cached(self.serve(model=model), whole, cache_salt="cleared"), len(whole) - 16)


if __name__ == "__main__":
    unittest.main()
