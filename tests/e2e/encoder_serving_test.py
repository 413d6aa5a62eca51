"""`kvasir serve ENCODER`: released models against sentence-transformers, and the routes with a tiny one."""

import json
import math
import pathlib
import tempfile
import unittest

from support.models import encoder_cases as cases
import openai
from cli_harness import kvasir
from server_harness import Router, Server, Stream
from support.models.encoder_cases import CLOSING, OPENING, TINY_LIMIT, embed, scores

GOLDEN = json.loads(cases.GOLDEN.read_text())
ONE_THREAD = ("--threads", "1")


class ReleasedTest(unittest.TestCase):
    def test_embeddings_are_those_of_sentence_transformers(self):
        with Server(cases.released(cases.EMBEDDER), *ONE_THREAD, "--truncation", "auto") as server, \
                openai.OpenAI(base_url=f"{server.url}/v1", api_key="none") as client:
            found = client.embeddings.create(model="", input=cases.TEXTS).data
            for item, text, expected in zip(found, cases.TEXTS, GOLDEN["embeddings"], strict=True):
                self.assertLess(math.dist(item.embedding, expected), 0.003)
                self.assertEqual(client.embeddings.create(model="", input=text).data[0].embedding, item.embedding)

    def test_scores_are_those_of_sentence_transformers(self):
        with Server(cases.released(cases.RERANKER), *ONE_THREAD, "--truncation", "auto") as server:
            found = scores(server, cases.QUERY, cases.TEXTS, use_activation=False)
            found += scores(server, cases.LONG_QUERY, cases.TEXTS[-1:], use_activation=False)
        for logit, expected in zip(found, GOLDEN["logits"], strict=True):
            self.assertAlmostEqual(logit, expected, delta=0.01)

    def test_a_search_overtakes_indexing_which_ends_with_its_client_or_the_drain(self):
        job = {"input": ["ice " * 250] * 2048, "stream": False}  # Minutes of work.
        with Server(cases.released(cases.EMBEDDER), *ONE_THREAD, "--drain-timeout", "0") as server:
            with Stream(server, "/v1/embeddings", job):
                server.wait_for_metric("kvasir_engine_waiting_sequences", bool)
                embed(server, cases.QUERY)
                self.assertEqual(server.metrics()["kvasir_engine_requests_finished_total"], 1)
            self.assertEqual(server.wait_for_metric("kvasir_engine_requests_cancelled_total", bool), 1)
            with Stream(server, "/v1/embeddings", job) as indexing:
                server.wait_for_metric("kvasir_engine_waiting_sequences", bool)
                server.terminate()
                self.assertEqual(indexing.open(), 503)
            self.assertEqual(server.process.wait(60), 0)


class TinyTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.model = cases.write_tiny(f"{cls.folder}/embedder")
        cls.server = cls.enterClassContext(Server(cls.model, *ONE_THREAD))

    def refusal(self, path, body, status=400, server=None):
        found, _, reply = (server or self.server).request("GET" if body is None else "POST", path, body)
        self.assertEqual(found, status, (path, reply))
        return reply["error"]["message"]

    def test_a_long_text_is_refused_or_cut_before_its_closing_token(self):
        fits = "a " * (TINY_LIMIT - 2)
        self.assertRegex(self.refusal("/v1/embeddings", {"input": [fits, fits + "b"]}),
                         r"'input\[1\]' has 65 tokens.* 64 tokens.*--truncation auto")
        self.assertEqual(embed(self.server, fits + "b", truncate_prompt_tokens=-1), embed(self.server, fits))
        self.assertEqual(embed(self.server, ["a b c", [OPENING, 5, 6, 7, CLOSING]], truncate_prompt_tokens=4),
                         embed(self.server, ["a b"] * 2))
        self.assertIn("no room", self.refusal("/embeddings", {"input": "a", "truncate_prompt_tokens": 1}))
        self.assertEqual(self.server.metrics()['kvasir_api_adjusted_requests_total{kind="truncated"}'], 2)

    def test_only_the_models_own_token_ids_are_taken(self):
        ids = self.server.post("/tokenize", {"content": "a b", "add_special": True})["tokens"]
        self.assertEqual(ids, [OPENING, 5, 6, CLOSING])
        self.assertEqual(embed(self.server, ids), embed(self.server, "a b"))
        for wrong in (ids[1:], [OPENING, 90000], []):
            self.assertIn("check_embedding_ctx_length", self.refusal("/v1/embeddings", {"input": [wrong]}))
        self.assertIn("empty", self.refusal("/v1/embeddings", {"input": "", "add_special_tokens": False}))

    def test_a_prompt_is_chosen_by_name(self):
        self.assertEqual(embed(self.server, "a", prompt_name="query"), embed(self.server, "q a"))
        self.assertIn("[query]", self.refusal("/v1/embeddings", {"input": "a", "prompt_name": "other"}))

    def test_nan_is_an_error_that_names_the_input(self):
        self.assertRegex(self.refusal("/v1/embeddings", {"input": ["a", "b", "z", "c"]}, 500), "NaN.* index 2")
        self.assertEqual(len(embed(self.server, ["a", "b c d e f g h"])), 2)

    def test_other_routes_say_what_the_model_is_for(self):
        body = {"input": "a", "query": "a", "texts": ["b"], "messages": [{"role": "user", "content": "a"}]}
        for path in ("/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages", "/infill", "/rerank",
                     "/classify", "/apply-template", "/tokenize", "/v1/kv/find", "/v1/kv/pin", "/v1/kv"):
            self.assertIn("an encoder for /v1/embeddings", self.refusal(path, None if path == "/v1/kv" else body))

    def test_routes_of_all_servers_work(self):
        embed(self.server, "a", cache_salt="salt", kvasir=True)
        for body in ({}, {"all_salts": True}):
            self.assertEqual(self.server.post("/v1/kv/clear", body),
                             {"object": "kv.clear", "blocks": 0, "not_reached": [], **body})
        for path in ("/health", "/ready", "/tokenizer_info"):
            self.assertEqual(self.server.request("GET", path)[0], 200)
        for method in ("GET", "DELETE"):
            self.assertEqual(self.server.request(method, "/v1/responses/resp_0123456789abcdef")[0], 404)
        entry, = self.server.request("GET", "/v1/models")[2]["data"]
        self.assertEqual((entry["task"], entry["max_model_len"]), ("embed", TINY_LIMIT))

    def test_memory_does_not_grow_with_the_number_of_texts(self):
        peaks = []
        for batch in range(150):
            embed(self.server, [f"a {batch}{text}" for text in range(1000)], dimensions=1)
            peaks.append(self.server.memory_bytes())
        self.assertLess(peaks[-1] - peaks[20], 6 << 20)

    def test_a_key_pays_for_its_tokens(self):
        keys = pathlib.Path(self.folder, "keys")
        keys.write_text('"secret" tokens-per-minute=1\n')
        with Server(self.model, *ONE_THREAD, "--api-key-file", keys) as server:
            statuses = [server.request("POST", "/v1/embeddings", {"input": ["a"] * 99}, {"X-Api-Key": key})[0]
                        for key in ("wrong", "secret", "secret")]
        self.assertEqual(statuses, [401, 200, 429])

    def test_behind_a_router_a_name_means_one_set_of_weights(self):
        other = cases.write_tiny(f"{self.folder}/other", layer_norm_eps=0.5)
        renamed = (other, *ONE_THREAD, "--served-model-name", "embedder")
        # A parent shows its weights only once it has loaded them.
        with (Server(self.model, *ONE_THREAD) as first, Server(*renamed) as second,
              Server(*renamed, "--sleep-idle-seconds", 600) as parent,
              Router(first.url, second.url, parent.url, "--policy", "round-robin") as router):
            self.assertNotEqual(embed(first, "a"), embed(second, "a"))
            for fields in ({}, {"model": "embedder"}):
                self.assertEqual([embed(router, "a", **fields) for _ in range(3)], [embed(first, "a")] * 3)
            first.kill()
            for _ in range(3):
                self.refusal("/v1/embeddings", {"input": "a"}, 503, router)

    def test_options_for_a_chat_model_do_no_harm(self):
        for context, limit in ((8192, TINY_LIMIT), (32, 32)):
            with Server(self.model, *ONE_THREAD, "--ctx", context, "--kv-memory", "64M", "--kv-type", "int8",
                        "--kv-disk", f"{self.folder}/kv", "--pooling", "mean", "--log-trace", "--log-prompts") as server:
                self.assertEqual(server.post("/tokenize", {"content": ""})["max_model_len"], limit)
                self.assertEqual(embed(server, "a"), embed(self.server, "a"))

    def test_a_classifier_gives_the_softmax_or_sigmoid_of_its_logits(self):
        labels = ["red", "green", "blue"]
        for kind in ("single", "multi"):
            model = cases.write_tiny(f"{self.folder}/{kind}", labels, problem_type=f"{kind}_label_classification")
            with Server(model, *ONE_THREAD) as server:
                raw, reply = (server.post("/classify", {"input": ["a", "b c"], **more}) for more in ({"use_activation": False}, {}))
                self.assertIn("for /classify", self.refusal("/v1/embeddings", {"input": "a"}, server=server))
            self.assertEqual(reply["usage"]["prompt_tokens"], 7)
            for index in range(2):
                item, odds = reply["data"][index], [math.exp(logit) for logit in raw["data"][index]["probs"]]
                expected = [one / (sum(odds) if kind == "single" else 1 + one) for one in odds]
                self.assertLess(math.dist(item["probs"], expected), 1e-12)
                self.assertEqual((item["index"], item["label"]), (index, labels[odds.index(max(odds))]))

    def test_a_pair_loses_the_end_of_its_longer_text(self):
        with Server(cases.write_tiny(f"{self.folder}/reranker", ["score"]), *ONE_THREAD) as server:
            expected = scores(server, "a b", ["c d"])
            for query, document in (("a b e f", "c d"), ("a b", "c d e f"), ("a b e", "c d e f")):
                self.assertEqual(scores(server, query, [document], truncate_prompt_tokens=7), expected)
            self.assertEqual(scores(server, "a b", ["c d e"], max_tokens_per_doc=2), expected)
            self.assertIn("'texts[0]' has 65", self.refusal("/rerank", {"query": "a", "texts": ["b " * 61]}, server=server))

    def test_other_commands_describe_it_or_point_to_serve(self):
        report = json.loads(kvasir("inspect", self.model, "--json").stdout)
        self.assertTrue(report["support"]["runnable"])
        self.assertEqual((report["config"]["context_length"], report["memory_plan"]["kv_bytes"]), (TINY_LIMIT, 0))
        self.assertEqual(json.loads(kvasir("tokenize", self.model, "--no-bos", stdin="a b").stdout), [5, 6])
        for command in (["run"], ["chat"], ["bench", "model"]):
            done = kvasir(*command, self.model, stdin="a")
            self.assertEqual(done.returncode, 2, done.stderr)
            self.assertRegex(done.stderr.decode(), "encoder.*kvasir serve")


if __name__ == "__main__":
    unittest.main()
