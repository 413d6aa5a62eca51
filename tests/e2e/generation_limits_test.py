"""Large and odd requests to the endpoints that generate: each gets its answer, or a refusal that names the limit."""

import json
import os
import resource
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from server_harness import Server, Stream
import scripted_model

CHAT, MESSAGES, RESPONSES = "/v1/chat/completions", "/v1/messages", "/v1/responses"
COMPLETIONS, EMBEDDINGS = "/v1/completions", "/v1/embeddings"


def chat_bodies(messages):
    return [(CHAT, {"messages": messages}), (MESSAGES, {"messages": messages}), (RESPONSES, {"input": messages})]


class GenerationLimitsTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = tempfile.TemporaryDirectory()
        cls.model = os.path.join(cls.folder.name, "scripted.gguf")
        scripted_model.write(cls.model, {"a\ufffdb": "Half of an emoji.", "": "Nothing to say."})
        # The queue and the batch have 260 places: one large request for embeddings nearly fills them.
        cls.server = Server(cls.model, "--kv-memory", "64M", "--kv-disk", "off", "--ctx", "8192", "--threads", "1",
                            "--max-batch", "8", "--max-queue", "252")
        resource.prlimit(cls.server.process.pid, resource.RLIMIT_AS, (2 << 30, 2 << 30))

    @classmethod
    def tearDownClass(cls):
        cls.server.kill()
        cls.folder.cleanup()

    def refusal(self, path, body):
        status, _, reply = self.server.request("POST", path, body)
        self.assertEqual(status, 400, str(reply)[:300])
        return reply["error"]["message"]

    def test_half_a_surrogate_pair_is_the_replacement_character(self):
        for half in ("\ud83d", "\ude00"):
            for path, body in chat_bodies([{"role": "user", "content": f"a{half}b"}]):
                with self.subTest(path=path):
                    self.assertIn("Half of an emoji.", json.dumps(self.server.post(path, {**body, "temperature": 0})))
            echo = self.server.complete(f"a{half}b", echo=True, max_tokens=0)
            self.assertEqual(echo["choices"][0]["text"], "a\ufffdb")

    def test_with_echo_every_generated_token_has_its_entry_however_the_answer_ends(self):
        prompt = self.server.post("/tokenize", {"messages": [{"role": "user", "content": "Hi"}]})["tokens"]
        plain = self.server.complete(prompt, max_tokens=99, return_token_ids=True)["choices"][0]
        for fields in {}, {"stop": "to"}, {"stop_token_ids": plain["token_ids"][:1]}, {"max_tokens": 1}:
            reply = self.server.complete(prompt, **{"echo": True, "logprobs": 1, "max_tokens": 99} | fields)
            choice = reply["choices"][0]
            self.assertEqual(set(map(len, choice["logprobs"].values())), {reply["usage"]["total_tokens"]}, fields)
            self.assertEqual(choice["finish_reason"], "length" if "max_tokens" in fields else "stop")
            self.assertTrue(fields or choice["text"].endswith(plain["text"]))

    def test_a_chat_model_that_is_asked_for_embeddings_warns_once(self):
        with Server(self.model, "--kv-memory", "16M", "--ctx", 512) as server:
            for text in "a", "b":
                server.post(EMBEDDINGS, {"input": text})
            server.terminate()
            server.process.wait()
            self.assertEqual(server.log_text().count("add an embedding model"), 1)

    def test_very_many_messages_in_a_row_are_refused_for_their_length(self):
        # Work that grows with their square would take many minutes, and the client would give up.
        for path, body in chat_bodies([{"role": "user", "content": "x"}] * 150_000):
            with self.subTest(path=path):
                self.assertIn("maximum context length is 8192", self.refusal(path, body))

    def test_a_reply_that_cannot_fit_is_refused_before_it_is_computed(self):
        computed = self.server.metrics()["kvasir_engine_prompt_tokens_total"]
        for stream in (False, True):
            body = {"prompt": "x" * 8000, "n": 128, "echo": True, "logprobs": 20, "max_tokens": 1, "stream": stream}
            self.assertIn("128 MiB", self.refusal(COMPLETIONS, body))
        self.assertEqual(self.server.metrics()["kvasir_engine_prompt_tokens_total"], computed)

    def test_work_before_the_engine_ends_with_the_time_of_the_request(self):
        # Unless it is stopped, the work for each of these ends with a 400: one for the keyword, one for the length.
        schema = {"properties": {f"p{i}": {"enum": [f"{i} {j}" for j in range(20)]} for i in range(2000)}}
        schema["properties"]["last"] = {"not": {}}
        answer = {"type": "json_schema", "schema": schema}
        hi = [{"role": "user", "content": "hi"}]
        for path, body in [(CHAT, {"messages": hi, "response_format": answer}),
                           (MESSAGES, {"messages": hi, "output_config": {"format": answer}}),
                           (RESPONSES, {"input": hi, "text": {"format": answer}}),
                           (CHAT, {"messages": hi * 20_000})]:
            with self.subTest(path=path):
                self.refusal(path, body)
                self.assertEqual(self.server.request("POST", path, {**body, "timeout_s": 0.001})[0], 504)

    def test_a_stream_with_several_large_events_reaches_a_client_that_reads(self):
        metadata = {"note": "x" * (8 << 20)}
        body = {"input": "hi", "metadata": metadata, "max_output_tokens": 1}
        with Stream(self.server, RESPONSES, body, ["X-Request-Id: large"]) as stream:
            self.assertEqual(self.server.log_of("large")["status"], "200")  # All events are written, none is read.
            self.assertEqual(stream.open(), 200)
            last = list(stream.events())[-1]
        self.assertEqual(last["type"], "response.incomplete")
        self.assertTrue(last["response"]["metadata"] == metadata)

    def embed(self, texts):
        reply = self.server.post(EMBEDDINGS, {"input": texts, "dimensions": 32})
        self.assertEqual([item["index"] for item in reply["data"]], list(range(len(texts))))
        return [item["embedding"] for item in reply["data"]]

    def test_more_texts_than_the_queue_holds_are_embedded_in_their_order(self):
        texts = [f"{i}{chr(65 + i % 23)}" for i in range(2048)]
        in_batches = [vector for at in range(0, 2048, 128) for vector in self.embed(texts[at:at + 128])]
        self.assertGreater(len({tuple(vector) for vector in in_batches}), 1)
        self.assertEqual(self.embed(texts), in_batches)
        self.assertIn("1 to 2048", self.refusal(EMBEDDINGS, {"input": [*texts, "x"]}))

    def test_an_accepted_batch_of_embeddings_survives_a_full_queue(self):
        started = self.server.metrics()["kvasir_engine_prompt_tokens_total"]
        with ThreadPoolExecutor(1) as pool:
            batch = pool.submit(self.embed, [f"{i:04} of a batch" for i in range(2048)])
            self.server.wait_for_metric("kvasir_engine_prompt_tokens_total", lambda value: value > started + 256 * 15)
            while not batch.done():
                status = self.server.request("POST", COMPLETIONS, {"prompt": ["x"] * 20, "max_tokens": 1})[0]
                self.assertIn(status, (200, 429))
            self.assertEqual(len(batch.result()), 2048)

    def test_texts_of_a_client_that_has_left_are_not_embedded(self):
        total = "kvasir_engine_prompt_tokens_total"
        before = self.server.metrics()[total]
        body = {"input": [f"{i:04}" + "x" * 996 for i in range(2048)], "stream": False}
        with Stream(self.server, EMBEDDINGS, body, ["X-Request-Id: leaves"]):
            self.server.wait_for_metric(total, lambda value: value > before)
        self.assertEqual(self.server.log_of("leaves")["status"], "499")
        self.assertLess(self.server.metrics()[total] - before, 1024 * 1000)


if __name__ == "__main__":
    unittest.main()
