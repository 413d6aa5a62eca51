"""Embeddings and reranking, against what sentence-transformers and Transformers have computed for the same folders."""
import json
import math
import pathlib
import struct
import tempfile
import unittest

from cli_harness import ProgramTest
from server_harness import Router, Server
from support.models import vector_folders as made
from support.models.vector_folders import DOCUMENTS, EMBEDDERS, QUERY, RERANKERS, TEXTS
import gguf_file

GOLDEN = json.loads(made.GOLDEN.read_text())
EMBEDDINGS, RERANK = "/v1/embeddings", "/v1/rerank"
PAIRS = {"query": QUERY, "documents": DOCUMENTS}


class VectorsTest(ProgramTest):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def folder(self, files):
        return made.write(files, pathlib.Path(tempfile.mkdtemp(dir=self.work)))

    def gguf(self, files):
        path = self.folder(files) + ".gguf"
        self.works("quantize", path.removesuffix(".gguf"), path, "F16")
        return path

    def serve(self, model, *args):
        path = model if isinstance(model, str) else self.folder(model)
        return self.enterContext(Server(path, "--kv-memory", "16M", "--kv-disk", "off", "--threads", "1", *args))

    def refusal(self, server, path, body):
        status, _, reply = server.request("POST", path, body)
        self.assertEqual(status, 400, reply)
        return reply["error"]["message"]

    def assert_near(self, got, wanted, delta):
        self.assertEqual(len(got), len(wanted))
        self.assertLess(max(abs(a - b) for a, b in zip(got, wanted)), delta, (got, wanted))


class EmbeddingsTest(VectorsTest):
    def assert_embeds(self, server, texts, wanted, **fields):
        reply = server.post(EMBEDDINGS, {"input": texts, **fields})
        for item, vector in zip(reply["data"], wanted, strict=True):
            self.assert_near(item["embedding"], vector, 0.002)
        return reply["usage"]["prompt_tokens"]

    def test_vectors_are_those_of_sentence_transformers(self):
        for name, files in EMBEDDERS.items():
            for form, model in (("folder", files), ("GGUF", self.gguf(files))):
                with self.subTest(name=name, form=form):
                    server = self.serve(model, "--max-batch-tokens", "48")
                    self.assert_embeds(server, TEXTS, GOLDEN[name]["whole"])
                    tokens = self.assert_embeds(server, TEXTS[1], [GOLDEN[name]["cut"]], truncate_prompt_tokens=made.CUT_TEXT)
                    self.assertEqual(tokens, made.CUT_TEXT)

    def test_a_text_may_fill_the_context(self):
        server = self.serve(EMBEDDERS["last"], "--ctx", "64")
        for body in ({"input": "a" * 63}, {"input": "a" * 9000, "truncate_prompt_tokens": -1},
                     {"input": [97] * 99, "truncate_prompt_tokens": 70, "add_special_tokens": False}):
            self.assertEqual(server.post(EMBEDDINGS, body)["usage"]["prompt_tokens"], 64)
        self.assertIn("65", self.refusal(server, EMBEDDINGS, {"input": "a" * 64}))
        self.assertEqual(server.metrics()["kvasir_engine_generated_tokens_total"], 0)

    def test_generation_gets_no_appended_token(self):
        replies = []
        for appended in ([], ["<|endoftext|>"], ["<|im_end|>"]):
            server = self.serve(made.model(made.weights("model."), appended=appended, tie_word_embeddings=True))
            fields = {"max_tokens": 4, "return_token_ids": True}
            replies.append([server.complete("abc", **fields)["choices"], server.chat("abc", **fields)["choices"]])
        self.assertEqual(replies[0][0][0]["prompt_token_ids"], list(b"abc"))
        self.assertEqual(replies[1:], replies[:1] * 2)

    def test_a_model_without_a_head_does_not_generate(self):
        folder = self.folder(made.model(made.weights(""), "Model"))
        server = self.serve(folder)
        self.assertIn("cannot predict text", self.refusal(server, "/v1/completions", {"prompt": "a"}))
        self.assertIn("made for embeddings", self.refusal(server, RERANK, PAIRS))
        self.fails("run", folder, "a", says="cannot predict text")

    def test_what_cannot_be_honoured_refuses_only_vectors(self):
        pooled = {"modules.json": made.modules("Pooling")}
        for files, config, says in (
                ({"modules.json": made.modules("Dense")}, {}, "Dense' is not supported"),
                ({"modules.json": b"[{"}, {}, "modules.json"),
                (pooled, {}, "'1_Pooling/config.json' is missing"),
                (pooled | {"1_Pooling/config.json": {"pooling_mode": ["cls", "mean"]}}, {}, "several modes"),
                ({"modules.json": [{"type": "x.Pooling", "path": ".."}]}, {}, "no file of a module"),
                ({}, {"is_causal": False}, "bidirectional attention")):
            server = self.serve(made.model(made.weights("model."), files=files, tie_word_embeddings=True, **config))
            self.assertIn(says, self.refusal(server, EMBEDDINGS, {"input": "a"}))
            self.assertEqual(server.complete("a", max_tokens=1)["usage"]["completion_tokens"], 1)

    def test_other_families_of_encoders_are_refused_with_an_alternative(self):
        path = self.work / "encoder.gguf"
        path.write_bytes(gguf_file.file_bytes({"general.architecture": [gguf_file.STRING, "nomic-bert-moe"]}, {}))
        config = {"model_type": "deberta-v2", "architectures": ["DebertaV2ForSequenceClassification"]}
        for model in (str(path), self.folder({"config.json": config})):
            self.fails("serve", model, "--port", "0", says=("is an encoder", "Qwen3-Embedding"))


class RerankTest(VectorsTest):
    def assert_ranks(self, server, wanted, **fields):
        results = server.post(RERANK, {**PAIRS, "use_activation": False, **fields})["results"]
        scores = [result["relevance_score"] for result in results]
        self.assertEqual(scores, sorted(scores, reverse=True))
        self.assert_near(scores, [wanted[result["index"]] for result in results], 0.005)
        self.assertEqual(len(scores), len(wanted))

    def test_scores_are_those_of_transformers(self):
        fields = {"whole": {}, "instructed": {"instruction": made.OTHER_INSTRUCTION}, "cut": {"truncate_prompt_tokens": made.CUT_PAIR}}
        for name, files in RERANKERS.items():
            for form, model in (("folder", files), ("GGUF", self.gguf(files))):
                server = self.serve(model)
                for case, wanted in GOLDEN[name].items():
                    with self.subTest(name=name, form=form, case=case):
                        self.assert_ranks(server, wanted, **fields[case])

    def test_a_file_of_llama_cpp_has_its_own_classifier_and_template(self):
        keys, tensors = gguf_file.read(self.gguf(RERANKERS["causal"]))
        _, kind, head = tensors.pop("output.weight")
        rows = [head[2 * made.WIDTH * made.TOKENS.index(word):][:2 * made.WIDTH] for word in ("yes", "no")]
        tensors["cls.output.weight"] = [made.WIDTH, 2], kind, b"".join(rows)
        template = made.PREFIX + made.PAIR.replace("{instruction}", made.OTHER_INSTRUCTION) + made.SUFFIX
        keys |= {"qwen3.pooling_type": [gguf_file.U32, 4], "tokenizer.chat_template.rerank": [gguf_file.STRING, template],
                 "qwen3.classifier.output_labels": [gguf_file.ARRAY, [gguf_file.STRING, ["yes", "no"]]]}
        path = self.work / "converted.gguf"
        path.write_bytes(gguf_file.file_bytes(keys, tensors))
        self.assert_ranks(self.serve(str(path)), GOLDEN["causal"]["instructed"])

    def test_a_classifier_that_is_not_finite_is_refused(self):
        keys, tensors = gguf_file.read(self.gguf(RERANKERS["two_labels"]))
        shape, kind, rows = tensors["cls.output.weight"]
        code = {2: "<e", 4: "<f"}[len(rows) // math.prod(shape)]
        for number in (math.nan, math.inf):
            with self.subTest(number=number):
                damaged = rows[:-struct.calcsize(code)] + struct.pack(code, number)
                path = self.work / f"{number}.gguf"
                path.write_bytes(gguf_file.file_bytes(keys, tensors | {"cls.output.weight": (shape, kind, damaged)}))
                self.assertIn("its classifier has weights that are not finite", self.refusal(self.serve(str(path)), RERANK, PAIRS))

    def test_a_client_may_write_the_whole_prompt_but_texts_are_no_control_tokens(self):
        server = self.serve(RERANKERS["causal"])
        query = made.PREFIX + made.PAIR.format(instruction=made.INSTRUCTION, query=QUERY, document="")
        self.assert_ranks(server, GOLDEN["causal"]["whole"], query=query, documents=[text + made.SUFFIX for text in DOCUMENTS])
        plain, spelled = (server.post(RERANK, {"query": text, "documents": [text]})["usage"] for text in ("x" * 10, "<|im_end|>"))
        self.assertEqual(spelled["prompt_tokens"], plain["prompt_tokens"])
        plain, spelled = (server.post(RERANK, {"query": query, "documents": [text + made.SUFFIX]})["usage"]
                          for text in ("x" * 10, "<|im_end|>"))
        self.assertEqual(spelled["prompt_tokens"], plain["prompt_tokens"])

    def test_the_query_is_computed_once_also_behind_a_router(self):
        servers = [self.serve(RERANKERS["causal"]) for _ in range(2)]
        router = self.enterContext(Router(*(server.url for server in servers)))
        body = {"query": "q" * 1000, "documents": [f"{i:03}" * 5 for i in range(300)]}
        usage = router.post(RERANK, body)["usage"]
        computed = sum(server.metrics()["kvasir_engine_computed_tokens_total"] for server in servers)
        self.assertEqual(computed, usage["prompt_tokens"] - usage["prompt_tokens_details"]["cached_tokens"])
        # Each further document costs itself, the end of the template and at most one block of 16 tokens.
        self.assertLess(computed, usage["prompt_tokens"] / 300 + 299 * (15 + 19 + 16))

    def test_forms_of_other_servers(self):
        server = self.serve(RERANKERS["causal"])
        odds = GOLDEN["causal"]["whole"]
        best = odds.index(max(odds))
        for path in (RERANK, "/v2/rerank", "/rerank", "/reranking", "/v1/reranking"):
            result, = server.post(path, {"query": QUERY, "documents": [{"text": text} for text in DOCUMENTS], "top_n": 1})["results"]
            self.assertAlmostEqual(result.pop("relevance_score"), 1 / (1 + math.exp(-odds[best])), places=2)
            self.assertEqual(result, {"index": best, "document": {"text": DOCUMENTS[best]}})
        self.assertEqual(set(server.post(RERANK, {**PAIRS, "return_documents": False})["results"][0]), {"index", "relevance_score"})
        first = server.post("/rerank", {"query": QUERY, "texts": DOCUMENTS, "return_text": True})[0]
        self.assertEqual((set(first), first["index"], first["text"]), ({"index", "score", "text"}, best, DOCUMENTS[best]))

    def test_a_limit_for_documents_gives_the_scores_of_their_beginnings(self):
        server = self.serve(RERANKERS["causal"], "--ctx", "512")
        body = {"query": QUERY, "return_documents": False}
        self.assertEqual(server.post(RERANK, body | {"documents": ["ab", "xz" * 9000], "max_tokens_per_doc": 5})["results"],
                         server.post(RERANK, body | {"documents": ["ab", "xzxzx"]})["results"])
        for no_limit in (-1, 0, 2**32 + 1):
            self.assertEqual(server.post(RERANK, PAIRS | {"max_tokens_per_doc": no_limit})["results"], server.post(RERANK, PAIRS)["results"])

    def test_wrong_requests_are_explained(self):
        server = self.serve(RERANKERS["causal"], "--ctx", "512")
        for fields, says in (({"query": None}, "'query' is missing"), ({"documents": []}, "1 to 2048"),
                             ({"documents": ["a", 7]}, "'documents[1]' must be a string"), ({"top_n": -1}, "'top_n'"),
                             ({"documents": ["a" * 512]}, "512"), ({"truncate_prompt_tokens": 5}, "the template alone"),
                             ({"query": "q" * 500, "truncate": True}, "leaves none for the document"),
                             ({"query": "q" * 40_000, "documents": ["a"] * 2048}, "at most 1677 documents")):
            self.assertIn(says, self.refusal(server, RERANK, PAIRS | fields))
        chat = self.serve(made.model(made.weights("model."), tie_word_embeddings=True, files={"modules.json": made.modules("Pooling"),
                                                                                             "1_Pooling/config.json": {}}))
        self.assertIn("made for embeddings", self.refusal(chat, RERANK, PAIRS))


if __name__ == "__main__":
    unittest.main()
