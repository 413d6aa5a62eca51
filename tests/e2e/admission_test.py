"""Clears during requests, scored prompts and service tiers. The scheduler's rules are in scarcity_test.cc."""

import concurrent.futures
import contextlib
import pathlib
import tempfile
import unittest

from cli_harness import clean_environment, kvasir, slim_gemma, slim_model, wait_until
from server_harness import Server, Stream

PATH = "/v1/completions"
SCORED = {"temperature": 0, "logprobs": 1, "ignore_eos": True}


def tokens(first, count):
    return list(range(first, first + count))


class AdmissionTest(unittest.TestCase):
    def setUp(self):
        self.pool = self.enterContext(concurrent.futures.ThreadPoolExecutor())
        self.disk = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    @staticmethod
    def reasons(server):
        return [entry["waits_for"] for entry in server.request("GET", "/v1/requests")[2]["data"]]

    def test_a_request_from_before_a_clear_saves_nothing_and_prewarming_says_so(self):
        prompt = tokens(1000, 200)
        with Server(slim_model(), "--kv-disk", self.disk, "--max-batch", 1) as server:
            with contextlib.closing(Stream(server, PATH, {"prompt": prompt, "n": 64, "max_tokens": 3000, "ignore_eos": True})):
                wait_until(lambda: server.metrics()["kvasir_engine_generated_tokens_total"], "the answer")
                prewarming = self.pool.submit(server.complete, prompt + tokens(2000, 200), max_tokens=0)
                wait_until(lambda: "batch" in self.reasons(server), "the queued request")
                server.post("/v1/kv/clear", {})
            [place] = prewarming.result()["not_saved"]
            self.assertIn("a clear came during this request", place["reason"])
            wait_until(lambda: "not_saved" not in server.complete(tokens(3000, 200), max_tokens=0), "the saved prompt")
            server.terminate()
            server.process.wait()
        with Server(slim_model(), "--kv-disk", self.disk) as server:
            cached = [server.complete(one, max_tokens=1)["usage"]["prompt_tokens_details"]["cached_tokens"]
                      for one in (prompt, tokens(3000, 200))]
            self.assertEqual(cached, [0, 199])

    def test_the_answers_of_a_multiple_choice_compute_their_question_once(self):
        prompts = [[*tokens(1000, 100), answer] for answer in range(4)]
        for model, options in (slim_model(), ()), (slim_gemma(), ("--kv-type", "r8")):
            with self.subTest(options), Server(model, "--kv-disk", "off", *options) as server:
                reply = server.complete(prompts, echo=True, max_tokens=0, **SCORED)
                # An answer that starts after another has ended can also use that one's partial block.
                self.assertIn(reply["usage"]["prompt_tokens_details"]["cached_tokens"] - 3 * 96, (0, 3, 6, 9))
                alone = server.complete(prompts[3], echo=True, max_tokens=0, no_store=True, **SCORED)
                self.assertEqual(reply["choices"][3]["logprobs"], alone["choices"][0]["logprobs"])

    def test_a_full_server_refuses_a_new_chat_but_lets_a_next_turn_wait(self):
        begun = [{"role": role, "content": "Hi"} for role in ("user", "assistant", "user")]
        for options in ((), ("--sleep-idle-seconds", 600)):
            with self.subTest(options), Server(slim_model(), "--max-batch", 1, "--max-queue", 63, *options) as server:
                with Stream(server, PATH, {"prompt": [5], "n": 64, "max_tokens": 8000, "ignore_eos": True}):
                    wait_until(lambda: [e for e in server.request("GET", "/v1/requests")[2]["data"] if e["state"] == "decode"], "the answer")
                    self.assertEqual(server.request("POST", "/v1/chat/completions", {"messages": begun[:1]})[0], 429)
                    waiting = [self.pool.submit(server.chat, begun, max_tokens=1, service_tier=tier) for tier in ("auto", "flex")]
                    wait_until(lambda: self.reasons(server).count("batch") >= 2, "the queued requests")
                    self.assertEqual(server.request("POST", "/v1/chat/completions", {"messages": begun})[0], 429)
                self.assertEqual([one.result()["usage"]["completion_tokens"] for one in waiting], [1, 1])

    def test_ps_counts_the_sequences_of_other_keys(self):
        with Server(slim_model(), "--max-batch", 1, "--api-key", "one", "--api-key", "two") as server, Stream(
                server, PATH, {"prompt": [5], "n": 64, "max_tokens": 8000, "ignore_eos": True}, ["Authorization: Bearer one"]) as stream:
            stream.open()
            next(stream.events())
            wait_until(lambda: b"1 running" in kvasir("ps", "--url", server.url, "--api-key", "two").stdout, "the totals")
            result = kvasir("ps", "--url", server.url, "--api-key", "two", env=clean_environment(KVASIR_KV_MEMROY="1G", KVASIR_HOME="/"))
            self.assertIn(b"no requests of this key", result.stdout)
            self.assertRegex(result.stderr, rb"\A.*KVASIR_KV_MEMROY is ignored; did you mean KVASIR_KV_MEMORY\?\n\Z")

    def test_replies_name_the_flex_tier(self):
        with Server(slim_model(), "--kv-disk", "off") as server:
            self.assertEqual(server.chat("Hi", max_tokens=1, service_tier="flex")["service_tier"], "flex")
            self.assertNotIn("service_tier", server.chat("Hi", max_tokens=1, service_tier="auto"))
            reply = server.post("/v1/responses", {"input": "Hi", "max_output_tokens": 16, "service_tier": "flex"})
            self.assertEqual(reply["service_tier"], "flex")


if __name__ == "__main__":
    unittest.main()
