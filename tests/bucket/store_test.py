"""KV in a bucket of a real S3 server, which KVASIR_S3_SERVER names.

The judge of each answer is the same request with `no_store`. boto3 judges the bucket, and a proxy counts the requests.
"""

import datetime
import json
import os
import pathlib
import random
import re
import subprocess
import tempfile
import threading
import unittest
import uuid

from s3_servers import KEY_ID, REGION, SECRET, aws_environment, client_of, keys_of, program_of, s3_server

# isort: split
from support.models import image_folder
from cli_harness import ProgramTest, kvasir, wait_until
from support.fault_proxy import Reply
from support.models import together_models
from support.ports import free_port
from s3_proxy import Proxy
from server_harness import Server

PACKAGE = os.environ.get("KVASIR_S3_SERVER", "seaweedfs")
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}
API_KEYS = ("--api-key", "alice", "--api-key", "bob")
SLOW_DOWN = Reply(503, body=b"<Error><Code>SlowDown</Code></Error>")


def text(seed, tokens=600):
    """A byte is a token."""
    return "".join(random.Random(seed).choices("abcdefghijklmnopqrstuvwxyz ", k=tokens))


def as_client(name):
    return {"Authorization": f"Bearer {name}"}


@unittest.skipUnless(program_of(PACKAGE), f"{PACKAGE} is not installed; `tools/with_programs.sh {PACKAGE} -- true` installs it")
class BucketTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        cls.port = cls.enterClassContext(s3_server(PACKAGE))
        cls.s3 = client_of(cls.port)
        cls.models = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        together_models.write_models(cls.models)

    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.bucket, self.prefix = "kv-test", f"a=b/{uuid.uuid4().hex}"
        self.proxy = Proxy(self.port)
        self.addCleanup(self.proxy.stop)

    @property
    def url(self):
        return f"s3://{self.bucket}/{self.prefix}"

    def use_own_bucket(self):
        self.bucket = uuid.uuid4().hex
        self.s3.create_bucket(Bucket=self.bucket, CreateBucketConfiguration={"LocationConstraint": REGION})

    def arguments(self, model="dense"):
        return [str(self.models / model), "--threads", "1", "--kv-memory", "32M", "--ctx", "8192", "--kv-remote", self.url]

    def serve(self, *options, model="dense", **variables):
        environment = aws_environment(self.proxy.port, **variables)
        return self.enterContext(Server(*self.arguments(model), *options, env=environment))

    def refusal(self, *options, **variables):
        result = kvasir("serve", *self.arguments(), "--port", "0", *options, env=aws_environment(self.proxy.port, **variables))
        self.assertNotEqual(result.returncode, 0)
        self.assertNotIn(b"ready on", result.stdout)
        self.assertNotRegex(result.stderr.decode(), f"{KEY_ID}|{SECRET}")
        return result.stderr.decode()

    def ask(self, server, *parts, who="alice", judged=True, **fields):
        """Returns the reply's explanation."""
        body = {"messages": image_folder.messages(parts), "max_tokens": 2, "temperature": 0, "logprobs": True,
                "top_logprobs": 5, "kvasir": True, **fields}
        reply = server.post("/v1/chat/completions", body, as_client(who))
        if judged:
            fresh = server.post("/v1/chat/completions", {**body, "no_store": True}, as_client(who))
            self.assertEqual(reply["choices"][0]["logprobs"], fresh["choices"][0]["logprobs"])
        return reply["kvasir"]

    def loaded(self, server, *parts, **fields):
        return self.ask(server, *parts, **fields)["cached_tokens"]["remote"]

    def prewarm(self, server, prompt, who="alice", **fields):
        def ends_in_time():
            return not any("still" in place["reason"] for place in server.post("/v1/responses", body, as_client(who)).get("not_saved", []))

        body = {"input": prompt, "prompt_cache_options": {"prewarm": True}, "store": False, **fields}
        wait_until(ends_in_time, "a prewarming within its deadline")

    @staticmethod
    def wait_until_found(server, prompt):
        """A search omits a bucket that answers late."""
        body = {"messages": image_folder.messages([prompt])}
        wait_until(lambda: server.post("/v1/kv/find", body)["cached_tokens"]["remote"], "the listings")

    def stop(self, server):
        server.terminate()
        self.assertEqual(server.process.wait(), 0)

    def publish(self, *parts, options=(), model="dense"):
        server = self.serve(*options, model=model)
        self.ask(server, *parts, judged=False)
        self.stop(server)

    def keys(self):
        return keys_of(self.s3, self.bucket, self.prefix + "/")

    def packs(self):
        return [key for key in self.keys() if "/owners/" not in key]

    def clear(self, server, who="alice", **fields):
        """Returns the places that were not reached, once the bucket is no longer at work."""
        def settled():
            places[:] = server.post("/v1/kv/clear", fields, as_client(who))["not_reached"]
            return not any("still" in place["reason"] for place in places)

        places = []
        wait_until(settled, "the clear")
        return places

    @staticmethod
    def metric(server, name):
        return server.metrics()[f'kvasir_store_{name}{{store="remote"}}']

    def test_a_new_server_reuses_the_encrypted_kv_and_images_of_every_kind_of_model(self):
        (self.folder / "key").write_text("5a" * 32)
        options, picture = ("--store-key", self.folder / "key"), [320, 320]
        for model in ("dense", "window", "recurrent"):
            with self.subTest(model):
                self.publish("First", picture, text(1, 2500), options=options, model=model)
                server = self.serve(*options, "--kv-disk", self.folder / model, model=model)
                same = self.ask(server, "First", picture, text(1, 2500))
                self.assertGreater(same["cached_tokens"]["remote"], 0.99 * (2500 + same["image_tokens"]["total"]))
                images = self.ask(server, "Other", picture, "What is it?")["image_tokens"]
                self.assertEqual((images["loaded"], images["encoded"]), (images["total"], 0))
        for key in self.packs()[:5]:
            header = self.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read()
            self.assertEqual((header[:8], header[64]), (b"KVBLOCK\n", 1))

    def test_a_long_prompt_loads_with_few_requests_and_a_memory_hit_with_none(self):
        self.publish(text(2, 8000))
        self.proxy.take_counts()
        server = self.serve()
        self.assertGreater(self.loaded(server, text(2, 8000), judged=False), 0.99 * 8000)
        counted = {kind: server.metrics()[f'kvasir_bucket_requests_total{{kind="{kind}"}}'] for kind in ("list", "get")}
        for _ in range(3):
            self.assertGreater(self.ask(server, text(2, 8000), judged=False)["cached_tokens"]["memory"], 0.99 * 8000)
        self.stop(server)
        counts = self.proxy.take_counts()
        self.assertEqual(counts, {**counted, "put": 1})  # The write is the owners' note.
        self.assertLessEqual(counts.total(), 100)

    def test_a_lookup_costs_the_same_behind_few_and_many_chats(self):
        def keep_page(_, forward):
            pages.append(page := forward())
            return page

        system, costs = text(3, 100), []
        for chats in (range(10), range(10, 100)):
            writer = self.serve()
            for chat in chats:
                self.ask(writer, system + text(100 + chat, 40), judged=False)
            self.stop(writer)
            reader, pages = self.serve("--kv-remote-read-only"), []
            self.proxy.rule = keep_page
            self.assertGreater(self.loaded(reader, system + text(105, 40)), 140)
            self.proxy.pass_all()
            costs.append([page.body.count(b"<Key>") for page in pages])
        self.assertEqual(costs[0], costs[1])
        self.assertEqual(max(costs[1]), 1)

    def test_decoding_fills_packs_without_a_request_for_each_block(self):
        server = self.serve()
        self.ask(server, text(4, 40), judged=False, max_tokens=400, ignore_eos=True)
        self.stop(server)
        self.assertEqual((len(self.packs()), self.proxy.take_counts()["list"]), (2, 3))

    def test_prewarming_returns_when_the_bucket_has_the_blocks(self):
        server = self.serve()
        self.prewarm(server, text(5))
        server.kill()
        self.assertGreater(self.loaded(self.serve(), text(5)), 590)

    def test_shutdown_waits_for_slow_uploads(self):
        released = threading.Event()
        self.addCleanup(released.set)

        def hold_packs(request, forward):
            if request.kind == "put" and "/owners/" not in request.path:
                released.wait()
            return forward()

        server = self.serve()
        self.proxy.rule = hold_packs
        self.ask(server, text(20), judged=False)
        server.process.terminate()
        with self.assertRaises(subprocess.TimeoutExpired):
            server.process.wait(5)  # Other stores count as stalled after three seconds.
        released.set()
        self.assertEqual(server.process.wait(), 0)
        self.assertGreater(self.loaded(self.serve(), text(20)), 590)

    def test_shutdown_ends_a_refresh_of_credentials_that_hangs(self):
        expired = json.dumps({"Version": 1, "AccessKeyId": KEY_ID, "SecretAccessKey": SECRET, "Expiration": "2020-01-01T00:00:00Z"})
        asked, hangs, released = self.folder / "asked", self.folder / "hangs", threading.Event()
        self.addCleanup(released.set)

        def answer_once(*_):
            if asked.exists():
                hangs.touch()
                released.wait()
            else:
                asked.touch()
            return Reply(200, body=expired.encode())

        agent = Proxy(target=None)
        self.addCleanup(agent.stop)
        agent.rule = answer_once
        (self.folder / "config").write_text(
            f"[default]\ncredential_process = test -e {asked} && touch {hangs} && sleep 60; touch {asked}; echo '{expired}'\n")
        for variables in ({"AWS_CONFIG_FILE": str(self.folder / "config")},
                          {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"http://127.0.0.1:{agent.port}/credentials"}):
            server = self.serve(**NO_KEYS, **variables)
            wait_until(hangs.exists, "the refresh")
            self.stop(server)
            self.assertNotIn("stopped before", server.log_text())
            asked.unlink()
            hangs.unlink()

    def test_truncated_swapped_and_expired_packs_change_no_answer_and_are_saved_again(self):
        prompt = text(6, 1500)
        self.publish(prompt)
        whole = {key: self.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read() for key in self.packs()}
        longest = sorted(whole, key=lambda key: -len(whole[key]))
        server = self.serve()
        self.wait_until_found(server, prompt)  # It remembers these listings.
        self.s3.put_object(Bucket=self.bucket, Key=longest[0], Body=whole[longest[0]][:len(whole[longest[0]]) // 2])
        self.s3.put_object(Bucket=self.bucket, Key=longest[1], Body=whole[longest[2]])
        self.s3.put_object(Bucket=self.bucket, Key=longest[3], Body=b"")
        self.s3.delete_object(Bucket=self.bucket, Key=longest[4])
        self.assertLess(self.loaded(server, prompt), 1500 - 3 * 256)
        # The reply does not wait for the downloads behind a damaged pack.
        self.assertEqual(server.wait_for_metric('kvasir_store_damaged_blocks_total{store="remote"}', lambda count: count >= 3), 3)
        self.ask(server, prompt, judged=False)
        self.stop(server)
        self.assertGreater(self.loaded(self.serve(), prompt), 1490)

    def test_throttling_and_broken_downloads_are_retried_or_are_misses(self):
        self.publish(text(7))
        packs, seen = self.packs(), set()

        def throttle_once(request, forward):
            is_new = request.path not in seen
            seen.add(request.path)
            return SLOW_DOWN if is_new else forward()

        def break_downloads(request, forward):
            reply = forward()
            broken = Reply(reply.status, {**reply.headers, "Content-Length": len(reply.body)}, [reply.body[:100]])
            return broken if request.kind == "get" else reply

        for rule, loads in ((throttle_once, True), (break_downloads, False), (lambda *_: SLOW_DOWN, False)):
            self.proxy.pass_all()
            server = self.serve("--kv-remote-read-only")
            self.proxy.rule = rule
            self.assertEqual(self.loaded(server, text(7)) > 590, loads)
            self.assertGreater(server.metrics()["kvasir_bucket_failed_requests_total"], 0)
            self.assertEqual(self.metric(server, "damaged_blocks_total"), 0)
            server.kill()
        self.assertEqual(self.packs(), packs)

    def test_a_server_starts_without_its_bucket_and_saves_what_the_bucket_has_missed(self):
        self.proxy.stop()
        server = self.serve()
        self.assertEqual(self.loaded(server, text(8)), 0)
        self.assertEqual(self.metric(server, "up"), 0)
        self.assertIn("is unreachable", server.log_text())
        stored = server.post("/v1/responses", {"input": "Responses need no bucket", "max_output_tokens": 16})
        self.assertEqual(server.request("GET", f"/v1/responses/{stored['id']}")[0], 200)
        self.assertEqual(server.request("GET", f"/v1/responses/resp_{'0' * (len(stored['id']) - 5)}")[0], 404)
        self.proxy.start()
        server.wait_for_metric('kvasir_store_up{store="remote"}', bool)
        self.stop(server)
        self.assertGreater(self.loaded(self.serve(), text(8)), 590)

    def test_a_wrong_key_region_or_bucket_stops_the_start(self):
        self.assertIn("check the credentials", self.refusal(AWS_SECRET_ACCESS_KEY="6f" * 32))
        unknown = "GK" + "1e" * 12
        self.assertNotIn(unknown, self.refusal(AWS_ACCESS_KEY_ID=unknown))
        self.assertIn("no credentials were found", self.refusal(**NO_KEYS))
        if PACKAGE != "seaweedfs":  # It takes any region.
            self.assertIn("AWS_REGION", self.refusal(AWS_REGION="us-west-2"))
        self.bucket = "no-such-bucket"
        self.assertIn("create the bucket", self.refusal())
        self.proxy.rule = lambda *_: Reply(301, {"x-amz-bucket-region": "eu-north-1"})
        self.assertIn("set AWS_REGION=eu-north-1", self.refusal())
        self.proxy.rule = lambda *_: Reply(200, body=b"<html>Welcome</html>")
        self.assertIn("no S3 listing", self.refusal())

    def test_wrong_options_are_refused(self):
        for remote, says in (("s3://a/b,redis://127.0.0.1:1", "the only address"), (f"s3://key:{SECRET}@a/b", "s3://BUCKET/PREFIX"),
                             ("redis://127.0.0.1:1", "needs a bucket")):
            error = self.fails("serve", str(self.models / "dense"), "--port", "0", "--kv-remote", remote, "--kv-remote-read-only",
                               says=says, env=aws_environment(free_port()))
            self.assertNotIn(SECRET, error)

    def check_only_reads(self, server):
        self.proxy.take_counts()
        self.assertGreater(self.loaded(server, text(9)), 590)
        self.ask(server, text(10))
        place, = self.clear(server, all_salts=True)
        self.assertEqual((place["store"], place["address"], place["will_retry"]), ("remote", self.url, False))
        self.stop(server)
        self.assertEqual(set(self.proxy.take_counts()), {"list", "get"})

    def test_a_read_only_server_never_writes(self):
        self.publish(text(9))
        self.check_only_reads(self.serve("--kv-remote-read-only"))

    @unittest.skipIf(PACKAGE == "garage", "Garage has no anonymous access")
    def test_a_server_without_credentials_reads_a_public_bucket(self):
        self.use_own_bucket()
        self.s3.put_bucket_policy(Bucket=self.bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [
            {"Effect": "Allow", "Principal": "*", "Action": [action], "Resource": [f"arn:aws:s3:::{self.bucket}{objects}"]}
            for action, objects in (("s3:ListBucket", ""), ("s3:GetObject", "/*"))]}))
        self.publish(text(9))
        self.check_only_reads(self.serve(**NO_KEYS))
        # SeaweedFS ignores a wrong signature on a public bucket, so the proxy refuses it.
        self.proxy.rule = lambda request, forward: Reply(403) if "Authorization" in request.headers else forward()
        self.assertIn("check the credentials", self.refusal(AWS_SECRET_ACCESS_KEY="6f" * 32))
        (self.folder / "config").write_text(f"[default]\ncredential_process = echo {SECRET} >&2; exit 3\n")
        self.assertIn("exit code 3", self.refusal(**NO_KEYS, AWS_CONFIG_FILE=str(self.folder / "config")))

    def test_credentials_of_a_process_or_a_container_are_refreshed_and_never_logged(self):
        def credentials(secret, life_s):
            expiration = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=life_s)
            return json.dumps({"Version": 1, "AccessKeyId": KEY_ID, "SecretAccessKey": secret, "Expiration": expiration.isoformat()})

        self.publish(text(11))
        current, agent = self.folder / "current.json", Proxy(target=None)
        self.addCleanup(agent.stop)
        agent.rule = lambda request, _: Reply(200 if request.headers["Authorization"] == "pod" else 403, body=current.read_bytes())
        (self.folder / "token").write_text("pod\n")
        (self.folder / "config").write_text(f"[profile kv]\ncredential_process = cat '{current}'\n")
        for variables in ({"AWS_PROFILE": "kv", "AWS_CONFIG_FILE": str(self.folder / "config")},
                          {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"http://127.0.0.1:{agent.port}/credentials",
                           "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(self.folder / "token")}):
            current.write_text(credentials("6f" * 32, life_s=1))
            self.proxy.stop()  # Otherwise the wrong secret would stop the start.
            server = self.serve(**NO_KEYS, **variables)
            (self.folder / "next.json").write_text(credentials(SECRET, life_s=3600))
            (self.folder / "next.json").replace(current)
            self.proxy.start()
            self.assertEqual(server.wait_for_metric('kvasir_store_up{store="remote"}', bool), 1)
            self.assertGreater(self.loaded(server, text(11)), 590)
            self.assertNotRegex(server.log_text() + server.output(), f"{KEY_ID}|{SECRET}|{'6f' * 32}")

    def test_a_clear_of_all_salts_finds_what_other_servers_and_models_have_saved(self):
        writer = self.serve(*API_KEYS, model="window")
        self.prewarm(writer, text(12), who="bob")
        bobs = self.keys()
        eraser = self.serve(*API_KEYS)
        for seed in (13, 14):  # The second time, the writer cannot know that its notes are gone.
            for salt in ("one", "two"):
                self.prewarm(writer, text(seed), cache_salt=salt)
            self.assertGreater(len(self.keys()), len(bobs))
            self.assertEqual(self.clear(eraser, all_salts=True), [])
            self.assertEqual(self.keys(), bobs)
        self.s3.delete_object(Bucket=self.bucket, Key=next(key for key in bobs if "/owners/" in key))
        place, = self.clear(eraser, all_salts=True)
        self.assertIn("whose key is unknown", place["reason"])

    def test_a_clear_outlasts_an_outage_and_a_restart(self):
        self.publish(text(15))
        server = self.serve("--kv-disk", self.folder / "kv")
        self.proxy.stop()
        place, = self.clear(server)
        self.assertEqual((place["address"], place["will_retry"]), (self.url, True))
        server.kill()
        self.proxy.start()
        self.proxy.rule = lambda request, forward: Reply(403) if request.kind == "delete" else forward()
        server = self.serve("--kv-disk", self.folder / "kv")
        self.assertEqual(self.loaded(server, text(15)), 0)
        wait_until(lambda: "does not delete cleared KV" in server.log_text(), "the refusal")
        self.proxy.pass_all()
        server.wait_for_metric('kvasir_store_pending_clears{store="remote"}', lambda count: count == 0)
        self.assertEqual(self.keys(), [])

    def test_a_clear_awaits_uploads_and_discards_staged_blocks(self):
        arrived, released = threading.Event(), threading.Event()

        def hold_packs(request, forward):
            if request.kind == "put" and "/owners/" not in request.path:
                arrived.set()
                released.wait()
            return forward()

        server = self.serve()
        self.proxy.rule = hold_packs
        self.ask(server, text(16), judged=False)
        arrived.wait()
        place, = server.post("/v1/kv/clear", {})["not_reached"]
        self.assertTrue(place["will_retry"])
        released.set()
        server.wait_for_metric('kvasir_store_pending_clears{store="remote"}', lambda count: count == 0)
        self.stop(server)
        self.assertEqual(self.keys(), [])

    @unittest.skipIf(PACKAGE == "seaweedfs", "it is long, so only `./dev test s3` runs it")
    def test_a_clear_reads_every_page_of_a_listing(self):
        self.publish(text(17))
        root = self.packs()[0].rsplit("/", 2)[0]
        for number in range(1001):
            self.s3.put_object(Bucket=self.bucket, Key=f"{root}/0/{number}", Body=b"")
        server = self.serve(AWS_ENDPOINT_URL=f"http://127.0.0.1:{self.port}")
        server.post("/v1/kv/clear", {})
        server.wait_for_metric('kvasir_store_pending_clears{store="remote"}', lambda count: count == 0)
        self.assertEqual(self.keys(), [])

    @unittest.skipIf(PACKAGE == "garage", "Garage has no versioning")
    def test_a_clear_says_that_a_versioned_bucket_keeps_the_kv(self):
        self.use_own_bucket()
        self.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        self.publish(text(18))
        place, = self.clear(self.serve())
        self.assertIn("versioned", place["reason"])
        self.assertEqual((place["will_retry"], self.keys()), (False, []))

    def test_use_renews_old_packs_and_a_missing_lifecycle_rule_is_logged(self):
        def age_listings(request, forward):
            reply = forward()
            replies.append((request.kind, reply.status))
            return reply._replace(body=re.sub(rb"<LastModified>\d{4}", b"<LastModified>2020", reply.body))

        self.use_own_bucket()
        first, replies = self.serve(), []
        wait_until(lambda: "no lifecycle rule" in first.log_text(), "the warning")
        self.prewarm(first, text(19))
        self.s3.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": [
            {"ID": "kv", "Status": "Enabled", "Filter": {"Prefix": self.prefix + "/"}, "Expiration": {"Days": 7}}]})
        self.proxy.rule = age_listings
        server = self.serve()
        self.assertGreater(self.loaded(server, text(19)), 590)
        self.ask(server, text(19), judged=False)
        wait_until(lambda: sum(kind == "copy" for kind, _ in replies) >= len(self.packs()), "the renewals")
        self.stop(server)
        self.assertEqual([status for kind, status in replies if kind == "copy"], [200] * len(self.packs()))
        self.assertNotIn("no lifecycle rule", server.log_text())
        self.assertGreater(self.loaded(self.serve(), text(19)), 590)


if __name__ == "__main__":
    unittest.main()
