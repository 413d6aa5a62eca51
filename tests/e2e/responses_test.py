"""Stored responses, with OpenAI's library: they are continued, fetched and deleted, on any server of their key."""

import os
import pathlib
import unittest

import openai
from kv_clear_test import DiskNode
from kv_remote_test import Redis
from route_harness import ANSWERS, FleetTest, key

QUESTIONS = ["My name is Quillfeather.", "A second question.", "And a third."]


class StoredResponsesTest(FleetTest):
    def api(self, server, who="any"):
        return self.enterContext(openai.OpenAI(base_url=server.url + "/v1", api_key=who, max_retries=0)).responses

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

    def test_servers_with_one_store_share_responses_and_their_deletion(self):
        for store in (self.enterContext(Redis()), self.enterContext(DiskNode(self.folder))):
            with self.subTest(type(store).__name__):
                url = getattr(store, "url", None) or f"redis://127.0.0.1:{store.port}"
                one, other = (self.api(self.server("--kv-remote", url, disk=name)) for name in "ab")
                [first] = self.talk(one, QUESTIONS[:1])
                [second] = self.talk(other, QUESTIONS[1:2], first.id)
                self.check_whole(one, second.id, QUESTIONS[:2])
                one.delete(second.id)
                self.check_gone(one, second.id)
                self.check_gone(other, second.id)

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
