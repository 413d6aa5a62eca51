"""The settings of sentence-transformers and the fields of requests that shape a text, for an encoder and a decoder."""
import json
import pathlib
import random
import string
import tempfile
import unittest

from server_harness import Server
from support.models import setting_cases as cases, vector_folders as made
from support.models.encoder_cases import embed, scores, write_tiny

GOLDEN = json.loads(cases.GOLDEN.read_text())
PROMPTS, INPUT = "config_sentence_transformers.json", "sentence_bert_config.json"
ADVICE = "check_embedding_ctx_length"


def letters(count, seed=0):
    return random.Random(seed).choices(string.ascii_lowercase, k=count)


def embedders():
    """Each with the separator of its one-letter tokens, and the number of tokens around a text."""
    pooled = {"modules.json": made.modules("Pooling"), "1_Pooling/config.json": {"pooling_mode": "mean"}}
    return [(cases.encoder(random.Random(0)) | pooled, " ", 2), (made.EMBEDDERS["last"], ".", 1)]


class FolderTest(unittest.TestCase):
    def folder(self, files):
        return made.write(files, pathlib.Path(self.enterContext(tempfile.TemporaryDirectory())))

    def serve(self, model, *args):
        path = model if isinstance(model, str) else self.folder(model)
        return self.enterContext(Server(path, "--kv-memory", "16M", "--kv-disk", "off", "--threads", 1, *args))

    def refusal(self, server, body, path="/v1/embeddings"):
        status, _, reply = server.request("POST", path, body)
        self.assertEqual(status, 400, reply)
        return reply["error"]["message"]


class EmbeddingsTest(FolderTest):
    def test_combinations_of_settings_give_the_vectors_of_sentence_transformers(self):
        for kind in cases.KINDS:
            for seed in cases.RECORDED_SEEDS:
                with self.subTest(kind=kind, seed=seed):
                    case = cases.draw(kind, seed)
                    cases.check(self, case, self.folder(case.files), GOLDEN[f"{kind} {seed}"])

    def test_a_role_chooses_a_prompt_and_doubles_no_prefix(self):
        prompts = {PROMPTS: {"prompts": {"query": "Task: a Query: ", "passage": "p: ", "Clustering": "c: "}}}
        for files, _, _ in embedders():
            server = self.serve(files | prompts)
            for fields, text, wanted in (
                    ({"input_type": "search_query"}, "b", "Task: a Query: b"), ({"task": "retrieval.passage"}, "b", "p: b"),
                    ({"input_type": "document"}, "b", "p: b"), ({"input_type": "clustering"}, "b", "c: b"),
                    ({"input_type": "classification"}, "b", "b"), ({"input_type": "passage"}, "p: b", "p: b"),
                    ({"input_type": "query"}, "p: b", "p: b"), ({"input_type": "query"}, "Task: z Query: b", "Task: z Query: b"),
                    ({"input_type": "passage"}, "P: b", "P: b"), ({"input_type": "passage"}, " p: b", " p: b"),
                    ({"input_type": "query", "prompt_name": "passage"}, "p: b", "p: p: b")):
                self.assertEqual(embed(server, text, **fields), embed(server, wanted), (fields, text))
            self.assertEqual(server.request("POST", "/v1/embeddings", {"input": "b", "task": 7})[0], 400)
            reply = server.post("/v1/embeddings", {"input": "b", "task": "code", "kvasir": True})
            self.assertEqual([each["field"] for each in reply["kvasir"]["ignored_fields"]], ["task"])
            self.assertIn("[Clustering, passage, query]", self.refusal(server, {"input": "b", "prompt_name": "other"}))

    def test_a_default_prompt_for_queries_is_not_for_documents(self):
        with_default, plain = self.serve(made.EMBEDDERS["last"] | made.prompts("", "q: ")), self.serve(made.EMBEDDERS["last"])
        self.assertEqual(embed(with_default, "b", input_type="document"), embed(plain, "b"))
        self.assertEqual(embed(with_default, ["b", "q: b"], input_type="other"), embed(plain, ["q: b"] * 2))

    def test_special_tokens_are_parsed_unless_the_request_declines_or_a_template_holds_them(self):
        def count(server, text, **fields):
            return server.post("/v1/embeddings", {"input": text, **fields})["usage"]["prompt_tokens"]

        for (files, _, around), mark in zip(embedders(), ("[SEP]", "<|im_end|>"), strict=True):
            server = self.serve(files)
            self.assertEqual([count(server, mark), count(server, mark, parse_special=False)], [around + 1, around + len(mark)])
        server = self.serve(made.EMBEDDERS["message"])
        self.assertEqual(count(server, "<|im_end|>", parse_special=True), count(server, "x" * 10))

    def test_split_special_tokens_is_the_default_of_parse_special(self):
        for (files, _, around), mark in zip(embedders(), ("[SEP]", "<|im_end|>"), strict=True):
            server = self.serve(files | {"tokenizer_config.json": files.get("tokenizer_config.json", {}) | {"split_special_tokens": True}})
            counts = [server.post("/v1/embeddings", {"input": mark} | more)["usage"]["prompt_tokens"] for more in ({}, {"parse_special": True})]
            self.assertEqual(counts, [around + len(mark), around + 1])

    def test_a_decoders_arguments_that_are_not_applied_are_refused(self):
        for name in ("tokenizer_args", "processor_kwargs", "model_args"):
            settings = {INPUT: {"do_lower_case": False, name: {"do_lower_case": False}}}
            server = self.serve(made.EMBEDDERS["last"] | settings)
            self.assertIn(f"{name}.do_lower_case", self.refusal(server, {"input": "a"}))

    def test_every_model_has_the_prompts_query_and_document(self):
        server = self.serve(made.EMBEDDERS["last"])
        for name in ("query", "document"):
            self.assertEqual(embed(server, "a", prompt_name=name), embed(server, "a"))
        self.assertIn("has no prompts", self.refusal(server, {"input": "a", "prompt_name": "other"}))

    def test_a_long_text_loses_the_end_that_the_request_names(self):
        for files, gap, around in embedders():
            text, room = gap.join(letters(40_000)), 32 - around
            size = room if gap == "." else 2 * room - 1
            server, cutting = (self.serve(files, "--ctx", 32, *more) for more in ((), ("--truncation", "auto")))
            start, end = embed(server, [text[:size], text[-size:]])
            for fields, wanted in (({"truncate": True}, start), ({"truncate": "END"}, start), ({"truncate": "START"}, end),
                                   ({"truncate": True, "truncation_direction": "Left"}, end),
                                   ({"truncate_prompt_tokens": -1, "truncation_side": "left"}, end)):
                self.assertEqual(embed(server, text, **fields), [wanted], fields)
            self.assertEqual(embed(cutting, text), [start])
            self.assertEqual(cutting.metrics()['kvasir_api_adjusted_requests_total{kind="truncated"}'], 1)
            for door, fields in ((server, {}), (cutting, {"truncate": False}), (cutting, {"truncate": "NONE"})):
                self.assertRegex(self.refusal(door, {"input": text, **fields}), "at least .*--truncation auto")
            self.assertIn("truncation_side", self.refusal(server, {"input": "a", "truncation_side": "both"}))

    def test_a_template_holds_the_same_tokens_of_a_huge_text_as_of_a_long_one(self):
        server, text = self.serve(made.EMBEDDERS["message"], "--ctx", 64), "é yes ".join(letters(20_000))
        for side, part in (("right", text[:200]), ("left", text[-200:])):
            self.assertEqual(*embed(server, [text, part], truncate=True, truncation_side=side))

    def test_a_decoders_own_limit_applies_and_its_settings_leave_generation_alone(self):
        chat = made.model(made.weights("model."), tie_word_embeddings=True)
        for settings in ({"max_seq_length": 4}, {"max_seq_length": 9, "tokenizer_args": {"model_max_length": 4}},
                         {"processing_kwargs": {"text": {"max_length": 4}}}):
            server = self.serve(chat | {INPUT: settings | {"do_lower_case": True}})
            self.assertEqual(*embed(server, ["ABCDEF", "abcd"], truncate=True))
        self.assertIn("is 4 tokens", self.refusal(server, {"input": "abcde"}))
        self.assertEqual(server.complete("ABCDEF", max_tokens=1, return_token_ids=True)["choices"][0]["prompt_token_ids"], list(b"ABCDEF"))
        server = self.serve(chat | {"tokenizer_config.json": chat["tokenizer_config.json"] | {"model_max_length": 4}})
        self.assertEqual(server.post("/v1/embeddings", {"input": "abcdef"})["usage"]["prompt_tokens"], 6)

    def test_a_text_needs_a_token_behind_a_prompt_that_is_not_pooled(self):
        server = self.serve(made.embedder({"pooling_mode": "mean", "include_prompt": False}, [], **made.prompts("", "q: ")))
        self.assertIn("include_prompt", self.refusal(server, {"input": ["a", ""]}))

    def test_ids_without_the_models_own_tokens_are_embedded_only_on_request(self):
        server = self.serve(made.EMBEDDERS["last"])
        self.assertEqual(embed(server, [97, made.TOKENS.index("<|endoftext|>")]), embed(server, "a"))
        self.assertIn(ADVICE, self.refusal(server, {"input": [[97], [98]]}))
        self.assertEqual(embed(server, [97], add_special_tokens=False), embed(server, "a", add_special_tokens=False))
        self.assertIn(ADVICE, self.refusal(server, {"input": [90_000]}))

    def test_doubtful_settings_are_refused(self):
        def own_code(name, **more):
            files = made.EMBEDDERS["last"]
            return files | {"config.json": files["config.json"] | {"auto_map": {"AutoModel": name}, **more}}

        embed(self.serve(own_code("other.Model", is_causal=True)), "a")
        for files, word in ((own_code("other.Model"), "is_causal"), (made.EMBEDDERS["last"] | {INPUT: {"query_length": 8}}, "query_length"),
                            (made.EMBEDDERS["last"] | {PROMPTS: {"default_prompt_name": "x"}}, "default_prompt_name")):
            self.assertIn(word, self.refusal(self.serve(files), {"input": "a"}))

    def test_the_routes_of_text_embeddings_inference(self):
        for (files, _, _), pooling in zip(embedders(), ("mean", "last_token"), strict=True):
            server = self.serve(files | made.prompts("", "q: "), "--ctx", 32)
            fields = {"prompt_name": "query", "normalize": False, "dimensions": 8}
            self.assertEqual(server.post("/embed", {"inputs": ["a", "b"], **fields}), embed(server, ["a", "b"], **fields))
            self.assertEqual(server.post("/embed", {"inputs": "a", "kvasir": True}), embed(server, "a"))
            self.assertIn("'inputs'", self.refusal(server, {"input": "a"}, "/embed"))
            info = server.request("GET", "/info")[2]
            self.assertEqual((info["model_type"], info["max_input_length"], info["auto_truncate"]),
                             ({"embedding": {"pooling": pooling}}, 32, False))


class RerankTest(FolderTest):
    def encoder(self):
        return self.serve(write_tiny(self.folder({}) + "/reranker", ["score"]))

    def test_long_documents_are_cut_where_coheres_api_cuts_them(self):
        body = {"query": "a", "documents": ["b c " * 30_000], "return_documents": False}
        for server in (self.encoder(), self.serve(made.RERANKERS["causal"], "--ctx", 512)):
            wanted = server.post("/v1/rerank", body | {"documents": ["b c " * 150], "truncate": True})["results"]
            self.assertEqual(server.post("/v2/rerank", body)["results"], wanted)
            for fields in ({"max_tokens_per_doc": 4096}, {"max_chunks_per_doc": 10}, {"rank_fields": ["text"]}):
                self.assertEqual(server.post("/v1/rerank", body | fields)["results"], wanted)
            for path, fields in (("/v1/rerank", {}), ("/v2/rerank", {"truncate": False})):
                self.assertIn("maximum context length", self.refusal(server, body | fields, path))
            self.assertIn("reranker", server.request("GET", "/info")[2]["model_type"])

    def test_the_longer_of_two_huge_texts_keeps_the_odd_token(self):
        server = self.encoder()
        for sizes, kept in (((3000, 3001), (2, 3)), ((3001, 3000), (3, 2))):
            query, document = ([letter.replace("z", "a") for letter in letters(size, size)] for size in sizes)
            for side, parts in (("right", (query[:kept[0]], document[:kept[1]])), ("left", (query[-kept[0]:], document[-kept[1]:]))):
                self.assertEqual(scores(server, " ".join(query), [" ".join(document)], truncate_prompt_tokens=8, truncation_side=side),
                                 scores(server, " ".join(parts[0]), [" ".join(parts[1])]))

    def test_a_decoder_keeps_its_query_when_a_document_loses_its_beginning(self):
        server = self.serve(made.RERANKERS["causal"])
        self.assertEqual(scores(server, "q", ["x" * 9000 + "abc"], max_tokens_per_doc=4, truncation_side="left"), scores(server, "q", ["xabc"]))

    def test_a_decoder_takes_its_limit_and_a_named_prompt_from_its_folder(self):
        files = made.RERANKERS["cross_encoder"]
        server = self.serve(files | {INPUT: files[INPUT] | {"max_seq_length": 20}, PROMPTS: {"prompts": {"short": "Do"}}})
        self.assertEqual(scores(server, "q", ["a" * 99], prompt_name="short", truncate=True), scores(server, "q", ["a" * 13], instruction="Do"))
        self.assertEqual(server.post("/rerank", {"query": "q" * 99, "documents": ["a"], "truncate": True})["usage"]["prompt_tokens"], 20)
        self.assertIn("is 20 tokens", self.refusal(server, {"query": "q", "documents": ["a" * 99]}, "/rerank"))

    def test_rank_fields_choose_the_members_and_top_k_is_top_n(self):
        server, documents = self.encoder(), [{"title": "b", "text": "c"}, {"title": "d"}, "e"]
        self.assertEqual(scores(server, "a", documents, rank_fields=["title"]), scores(server, "a", ["b", "d", "e"]))
        self.assertEqual(scores(server, "a", documents, rank_fields=["text", "title"]), scores(server, "a", ["c b", "d", "e"]))
        body = {"query": "a", "documents": documents, "rank_fields": ["title"]}
        results = server.post("/v1/rerank", body)["results"]
        self.assertEqual({each["index"]: each["document"]["text"] for each in results}, {0: "c", 1: "d", 2: "e"})
        self.assertEqual(server.post("/v1/rerank", body | {"top_k": 2})["results"], results[:2])
        self.assertIn("'documents[1]'", self.refusal(server, body | {"rank_fields": ["text"]}, "/v1/rerank"))

    def test_an_encoder_parses_special_tokens_in_a_pair(self):
        server, body = self.encoder(), {"query": "[MASK]", "documents": ["a[SEP]b"]}
        self.assertEqual([server.post("/rerank", body | more)["usage"]["prompt_tokens"] for more in ({}, {"parse_special": False})], [7, 11])


if __name__ == "__main__":
    unittest.main()
