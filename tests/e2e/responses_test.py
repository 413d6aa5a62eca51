"""Stored responses, with OpenAI's library: they are continued, fetched and deleted, on any server of their key."""

import contextlib
import hmac
import os
import pathlib
import resource
import sqlite3
import subprocess
import unittest

import openai
from support.memory_limits import PRIVATE_MOUNTS, LimitedServer, after
from support.ports import free_port
from support.route_harness import ANSWERS, FleetTest, key, story

QUESTIONS = ["My name is Quillfeather.", "A second question.", "And a third."]


def stop(store):
    store.process.kill()
    store.process.wait()


class StoredResponsesTest(FleetTest):
    def api(self, server, who="any"):
        http = openai.DefaultHttpxClient(verify=False)  # No TLS is used, and reading the trusted certificates is slow.
        return self.enterContext(openai.OpenAI(base_url=server.url + "/v1", api_key=who, max_retries=0, http_client=http)).responses

    @staticmethod
    def talk(api, questions, previous=None, **fields):
        """The responses to the questions, each of which continues the one before it."""
        responses = []
        for question in questions:
            responses.append(api.create(model="red", input=question, previous_response_id=previous, **fields))
            previous = responses[-1].id
        return responses

    def check_whole(self, api, previous, questions):
        """Continuing `previous` gives the very prompt that the conversation gives when it is sent in full."""
        items = [item for question in questions for item in ({"role": "user", "content": question},
                                                             {"role": "assistant", "content": ANSWERS["red"]})]
        last = {"role": "user", "content": "What did I say? " * 4 + previous}
        continued = api.create(model="red", input=[last], previous_response_id=previous)
        whole = api.create(model="red", input=[*items, last], store=False)
        self.assertEqual(continued.usage.input_tokens, whole.usage.input_tokens)
        self.assertGreaterEqual(whole.usage.input_tokens_details.cached_tokens, whole.usage.input_tokens - 1)
        self.assertEqual((continued.previous_response_id, continued.store, whole.store), (previous, True, False))

    def check_gone(self, api, response_id):
        with self.assertRaises(openai.BadRequestError) as caught:
            self.talk(api, ["Go on."], response_id)
        self.assertEqual((caught.exception.param, caught.exception.code),
                         ("previous_response_id", "previous_response_not_found"))
        for call in (api.retrieve, api.delete):
            self.assertRaises(openai.NotFoundError, call, response_id)

    def files_with_the_name(self):
        return [path for path in pathlib.Path(self.folder).glob("*/responses.db*") if b"Quillfeather" in path.read_bytes()]

    def test_without_a_store_a_response_is_kept_in_memory(self):
        api = self.api(self.server())
        first, second = self.talk(api, QUESTIONS[:2], instructions="Only for these two.")
        third = list(api.create(model="red", input=QUESTIONS[2], previous_response_id=second.id, stream=True))[-1].response
        self.assertEqual([api.retrieve(one.id) for one in (first, third)], [first, third])
        self.check_whole(api, third.id, QUESTIONS)
        self.assertEqual(api.input_tokens.count(model="red", input=QUESTIONS[1], previous_response_id=first.id).input_tokens,
                         self.talk(api, QUESTIONS[1:2], first.id)[0].usage.input_tokens)
        api.delete(first.id)
        self.check_gone(api, first.id)
        with self.assertRaisesRegex(openai.BadRequestError, "A response before it"):
            self.talk(api, ["Go on."], third.id)

    def test_a_reference_stands_for_its_item_also_in_a_stored_input(self):
        api = self.api(self.server())
        [first] = self.talk(api, QUESTIONS[:1])
        second = api.create(model="red", input=[{"role": "user", "content": QUESTIONS[0]},
                                                {"type": "item_reference", "id": first.output[0].id},
                                                {"role": "user", "content": QUESTIONS[1]}])
        api.delete(first.id)
        self.check_whole(api, second.id, QUESTIONS[:2])

    def test_what_must_not_be_kept_is_not(self):
        server = self.server("--api-key", "ann", "--api-key", "ben", disk="disk")
        ann, ben = self.api(server, "ann"), self.api(server, "ben")
        for fields in ({"store": False}, {"extra_body": {"no_store": True}}):
            [response] = self.talk(ann, QUESTIONS[:1], **fields)
            self.assertFalse(response.store)
            self.check_gone(ann, response.id)
        [of_ann], [of_ben] = self.talk(ann, QUESTIONS[:1]), self.talk(ben, QUESTIONS[:1])
        [salted] = self.talk(ann, QUESTIONS[:1], extra_body={"cache_salt": "a b"})
        self.assertEqual(ann.retrieve(salted.id, extra_query={"cache_salt": "a b"}), salted)
        for api, response_id in ((ben, of_ann.id), (ann, salted.id), (ann, "resp_1"), (ann, 'x"\\')):
            self.check_gone(api, response_id)
        server.post("/v1/kv/clear", "", key("ann"))
        self.check_gone(ann, of_ann.id)
        self.check_whole(ben, of_ben.id, QUESTIONS[:1])

    def test_a_conversation_goes_on_and_is_deleted_on_a_full_disk(self):
        disk = pathlib.Path(self.folder, "small")
        disk.mkdir()
        prefix = PRIVATE_MOUNTS + after(f"mount -t tmpfs -o size=16M none {disk}")
        if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("needs mount namespaces")
        server = self.enterContext(LimitedServer(prefix, self.models["red"], "--threads", 1, "--kv-disk", f"{disk}/kv,1M"))
        api = self.api(server)
        self.check_gone(api, "resp_" + "0" * 32)
        with self.assertRaisesRegex(OSError, "No space"):
            pathlib.Path(f"/proc/{server.process.pid}/root{disk}/filler").write_bytes(bytes(16 << 20))
        responses = self.talk(api, QUESTIONS)
        self.check_whole(api, responses[-1].id, QUESTIONS)
        api.delete(responses[0].id)
        self.check_gone(api, responses[0].id)

    def test_a_response_outlives_a_kill_and_is_sealed_on_the_disk(self):
        secret = pathlib.Path(self.folder, "key")
        secret.write_text(os.urandom(32).hex())
        server = self.server("--store-key", secret, disk="disk")
        responses = self.talk(self.api(server), QUESTIONS, metadata={"long": "x" * 300_000})
        server.kill()
        files = [path for path in pathlib.Path(self.folder, "disk").rglob("*") if path.is_file()]
        self.assertEqual([path for path in files if b"Quillfeather" in path.read_bytes()], [])
        api = self.api(self.server("--store-key", secret, disk="disk"))
        self.assertEqual(api.retrieve(responses[0].id), responses[0])
        self.check_whole(api, responses[-1].id, QUESTIONS)

    def test_a_response_that_ends_during_a_drain_is_stored(self):
        server = self.server("--drain-timeout", 600, disk="disk")
        events = self.api(server).create(model="red", input="Go", max_output_tokens=1000, stream=True,
                                         extra_body={"ignore_eos": True})
        next(events)
        server.terminate()
        response = list(events)[-1].response
        self.assertEqual((server.process.wait(), response.usage.output_tokens), (0, 1000))
        self.assertEqual(self.api(self.server(disk="disk")).retrieve(response.id), response)

    def test_servers_with_one_folder_share_responses_and_their_deletion(self):
        one, other = (self.api(self.server("--responses", f"{self.folder}/shared")) for _ in range(2))
        [first] = self.talk(one, QUESTIONS[:1])
        [second] = self.talk(other, QUESTIONS[1:2], first.id)
        self.check_whole(one, second.id, QUESTIONS[:2])
        [large] = self.talk(one, QUESTIONS[2:], second.id, metadata={"long": "x" * 2_000_000})
        self.assertEqual(other.retrieve(large.id), large)
        one.delete(second.id)
        self.assertRaisesRegex(openai.BadRequestError, "A response before it", self.talk, other, ["On."], large.id)
        self.check_gone(one, second.id)
        self.check_gone(other, second.id)

    def test_a_long_chain_is_small_and_outlasts_kv_another_key_and_another_model(self):
        options = ("--api-key", "ann", "--api-key", "ben", "--responses", f"{self.folder}/disk,1M")
        server = self.server(*options, disk="disk")
        questions = [QUESTIONS[0], *map(str, range(49))]
        last = self.talk(self.api(server, "ann"), questions)[-1]
        file = pathlib.Path(self.folder, "disk", "responses.db").stat()
        self.assertLess(file.st_size, 50 * 3100)
        self.assertEqual(file.st_mode & 0o777, 0o600)
        ben = self.api(server, "ben")
        flood = [self.talk(ben, [story(tag)], metadata={"long": "x" * 200_000})[0] for tag in "abcdefgh"]
        self.check_gone(ben, flood[0].id)
        server.kill()
        server = self.server(*options, "--kv-type", "int8", model="blue", disk="disk")
        self.check_whole(self.api(server, "ann"), last.id, questions)
        self.assertTrue(self.files_with_the_name())
        self.assertEqual(server.post("/v1/kv/clear", {"all_salts": True}, key("ann"))["not_reached"], [])
        self.assertEqual(self.files_with_the_name(), [])
        self.assertEqual(self.api(server, "ben").retrieve(flood[-1].id), flood[-1])

    def test_a_disk_that_takes_nothing_loses_nothing_and_the_reply_says_so(self):
        server = self.server(disk="disk")
        api = self.api(server)
        [first] = self.talk(api, QUESTIONS[:1])
        before = resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (100_000, resource.RLIM_INFINITY))
        fields = {"model": "red", "input": "Hi", "previous_response_id": first.id, "metadata": {"long": "x" * 200_000}}
        for lost in (api.create(**fields), list(api.create(**fields, stream=True))[-1].response):
            self.assertEqual((lost.output_text, lost.store), (ANSWERS["red"], False))
            self.check_gone(api, lost.id)
        self.assertRegex(server.log_text(), "was not stored: .*responses.db")
        self.assertEqual(server.metrics()["kvasir_store_unsaved_values_total"], 2)
        resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, before)
        self.check_whole(api, first.id, QUESTIONS[:1])

    def test_a_response_is_stored_in_the_documented_format(self):
        def name(text):
            return hmac.new(bytes(32), text.encode(), "sha256").hexdigest()[:32]

        [response] = self.talk(self.api(self.server(disk="disk")), QUESTIONS[:1], extra_body={"cache_salt": "s"})
        with contextlib.closing(sqlite3.connect(f"{self.folder}/disk/responses.db")) as database:
            [(*names, sealed)] = database.execute("SELECT name, scope, owner, account, model, sealed FROM records")
        scope = name("scope /s")
        self.assertEqual([each.decode() for each in names],
                         [name(f"text {scope}{response.id}"), scope, name("owner "), name("account "), name("model red")])
        self.assertRegex(sealed, rb'^P\w{16}{"version":2,')

    def test_a_clear_that_names_a_model_leaves_the_responses_of_others(self):
        door = self.router(self.server(self.models["blue"], disk="disk").url)
        api = self.api(door)
        for all_salts in (False, True):
            with self.subTest(all_salts=all_salts):
                red, blue = api.create(model="red", input=QUESTIONS[0]), api.create(model="blue", input="Hi")
                self.assertEqual(door.request("POST", "/v1/kv/clear", {"model": "nope"})[0], 404)
                self.assertEqual(door.post("/v1/kv/clear", {"model": "red", "all_salts": all_salts})["not_reached"], [])
                self.assertEqual(self.files_with_the_name(), [])
                self.check_gone(api, red.id)
                self.assertEqual(api.retrieve(blue.id), blue)

    def test_a_clear_that_a_server_missed_leaves_later_responses(self):
        for others in ([], [self.models["blue"]]):
            one, two = (self.server(*others, "--port", free_port(), disk="disk") for _ in range(2))
            door = self.router(one.url, two.url)
            api = self.api(door)
            [before] = self.talk(api, QUESTIONS[:1])
            stop(two)
            self.assertEqual([place["will_retry"] for place in door.post("/v1/kv/clear", {})["not_reached"]], [False])
            [later] = self.talk(api, QUESTIONS[:1])
            self.server(*others, "--port", two.port, disk="disk")
            self.assertEqual(door.wait_for_metric(f'kvasir_route_missed_clears{{engine="{two.url}"}}', lambda count: count == 0), 0)
            self.assertEqual(api.retrieve(later.id), later)
            self.assertRaises(openai.NotFoundError, self.api(one).retrieve, before.id)

    def test_a_chain_outlasts_swaps_without_a_disk_and_ends_with_any_of_its_links(self):
        api = self.api(self.server(self.models["blue"], "--models-max", 1))
        [first] = self.talk(api, QUESTIONS[:1])
        second = api.create(model="blue", input=QUESTIONS[1], previous_response_id=first.id)
        self.assertEqual((second.output_text, api.retrieve(first.id)), (ANSWERS["blue"], first))
        self.check_whole(api, first.id, QUESTIONS[:1])
        api.delete(first.id)
        self.assertRaisesRegex(openai.BadRequestError, "A response before it", self.talk, api, ["On."], second.id)

    def test_a_new_router_finds_the_server_of_a_response_and_keeps_its_keys_apart(self):
        servers = [self.server() for _ in range(2)]
        options = (*(server.url for server in servers), "--api-key", "ann", "--api-key", "ben", "--policy", "round-robin")
        before, after = self.api(self.router(*options), "ann"), self.router(*options)
        responses = [self.talk(before, QUESTIONS[:1])[0] for _ in range(2)]
        ann, ben = self.api(after, "ann"), self.api(after, "ben")
        for response in reversed(responses):
            self.check_gone(ben, response.id)
            self.assertEqual(self.talk(ann, QUESTIONS[1:2], response.id)[0].previous_response_id, response.id)
            self.assertEqual(ann.retrieve(response.id), response)
            ann.delete(response.id)
            self.check_gone(ann, response.id)


if __name__ == "__main__":
    unittest.main()
