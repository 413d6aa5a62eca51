"""The families of text encoders, against what Transformers and sentence-transformers compute in float64."""
import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment
from server_harness import Server
from support.models import encoder_folders as made
from support.models.encoder_folders import MODELS, TEXTS
from support.models.vector_folders import modules, write
import gguf_file

GOLDEN = json.loads(made.GOLDEN.read_text())


def ask(server, name, texts=TEXTS):
    """The embedding or the logits of each text."""
    if name.endswith("reranker"):
        results = server.post("/v1/rerank", {"query": made.QUERY, "documents": texts, "use_activation": False})["results"]
        return [[item["relevance_score"]] for item in sorted(results, key=lambda item: item["index"])]
    if name.endswith("classifier"):
        return [item["probs"] for item in server.post("/classify", {"input": texts, "use_activation": False})["data"]]
    return [item["embedding"] for item in server.post("/v1/embeddings", {"input": texts})["data"]]


class EncoderFamiliesTest(ProgramTest):
    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())

    def folder(self, name, changes=None):
        """A change that is an object is merged into the file of its name."""
        files = MODELS[name] | {"model.safetensors": made.weights(GOLDEN[name]["shapes"])}
        for file, change in (changes or {}).items():
            files[file] = files.get(file, {}) | change if isinstance(change, dict) else change
        return write(files, pathlib.Path(tempfile.mkdtemp(dir=self.work)))

    def converted(self, name, without=(), more=None):
        """A GGUF file without the keys that llama.cpp's converter does not write."""
        path = self.folder(name) + ".gguf"
        self.works("quantize", path.removesuffix(".gguf"), path, "F16")
        dropped = ("kvasir.", "bert.hidden_activation", "modern-bert.attention.sliding_window_pattern", *without)
        keys, tensors = ({key: part[key] for key in part if not key.startswith(dropped)} for part in gguf_file.read(path))
        pathlib.Path(path).write_bytes(gguf_file.file_bytes(keys | (more or {}), tensors))
        return path

    def serve(self, model, threads=1, **variables):
        return Server(model, "--threads", threads, "--models-dir", self.work, env=clean_environment(**variables))

    def assert_near(self, name, got, delta=2e-5):
        for row, wanted in zip(got, GOLDEN[name]["results"], strict=True):
            self.assertLess(max(abs(a - b) for a, b in zip(row, wanted, strict=True)), delta)

    def test_folders_compute_what_transformers_does(self):
        for name in MODELS:
            with self.subTest(name), self.serve(self.folder(name)) as server:
                self.assert_near(name, ask(server, name))
                self.assertNotIn("ignores", server.log_text())

    def test_gguf_files_need_only_the_converters_keys(self):
        for name in ("bert", "distilbert classifier", "xlm-roberta classifier", "nomic-bert", "modernbert", "embeddinggemma"):
            with self.subTest(name), self.serve(self.converted(name)) as server:
                self.assert_near(name, ask(server, name))

    def test_bits_depend_on_neither_batch_nor_threads_nor_instruction_set(self):
        for name, kind in (("mpnet", ":R8"), ("bert reranker", ":Q8_0"), ("modernbert", ":R8"), ("bert with odd sizes", ""),
                           ("embeddinggemma", ":R8"), ("ettin reranker", ":R8")):
            with self.subTest(name):
                model = self.folder(name) + kind
                with self.serve(model, KVASIR_ISA="scalar") as server:
                    alone = [ask(server, name, [text])[0] for text in TEXTS]
                self.assert_near(name, alone, 0.06)
                for threads in (1, 3):
                    with self.serve(model, threads) as server:
                        for batch in ([1], [2], [0, 1], [1, 2, 0, 2], [0] * 150):
                            self.assertEqual(ask(server, name, [TEXTS[i] for i in batch]), [alone[i] for i in batch])

    def test_the_limit_is_that_of_sentence_transformers_within_the_positions(self):
        for own, limit in ((None, made.LIMIT), (100, 100), (310, 310), (1000, 318)):
            with self.serve(self.folder("roberta", {"sentence_bert_config.json": {"max_seq_length": own}})) as server:
                reply = server.post("/v1/embeddings", {"input": "a " * 400, "truncate_prompt_tokens": -1})
                self.assertEqual(reply["usage"]["prompt_tokens"], limit)

    def test_what_is_not_supported_is_refused_by_name(self):
        shapes = GOLDEN["bert"]["shapes"]
        for name, changes, says in (
                ("bert", {"config.json": {"position_embedding_type": "alibi"}}, "position_embedding_type"),
                ("bert", {"config.json": {"is_decoder": True}}, "is_decoder"),
                ("bert", {"config.json": {"hidden_act": "mish"}}, "mish"),
                ("bert", {"config.json": {"num_hidden_layers": 1}}, "layer.1"),
                ("bert", {"config.json": {"num_attention_heads": 100}}, "must be 1 to"),
                ("bert", {"config.json": {"architectures": ["BertForTokenClassification"]}}, "BertForTokenClassification"),
                ("bert", {"modules.json": modules("SpladePooling")}, "SpladePooling"),
                ("bert", {"modules.json": modules("Dense")}, "Dense"),
                ("bert", {"modules.json": modules("Pooling", "Normalize", "Dense")}, "Dense"),
                ("bert", {"modules.json": modules()}, "per token"),
                ("bert", {"sentence_bert_config.json": {"transformer_task": "fill-mask"}}, "fill-mask"),
                ("bert", {"sentence_bert_config.json": {"query_length": 32}}, "query_length"),
                ("bert", {"sentence_bert_config.json": {"tokenizer_args": {"do_lower_case": False}}}, "tokenizer_args.do_lower_case"),
                ("bert", {"tokenizer_config.json": {"truncation_side": "both"}}, "truncation_side"),
                ("bert", {"model.safetensors": made.weights(shapes | {"linear.weight": [8, 64]})}, "linear.weight"),
                ("bert", {"modules.json": modules("LayerNorm", "Pooling")}, "LayerNorm"),
                ("distilbert", {"2_Dense/config.json": {"activation_function": "torch.nn.Softplus"}}, "softplus"),
                ("distilbert", {"2_Dense/config.json": {"use_residual": True}}, "use_residual"),
                ("nomic-bert", {"config.json": {"moe_every_n_layers": 2}}, "moe_every_n_layers"),
                ("modernbert", {"config.json": {"rope_scaling": {"rope_type": "yarn"}}}, "yarn")):
            with self.subTest(says):
                self.fails("serve", self.folder(name, changes), "--port", "0", says=(says,))

    def test_incomplete_gguf_files_are_noticed(self):
        for path, says in ((self.converted("bert reranker", ("cls.weight", "cls.bias")), "pooler"),
                           (self.converted("bert", ("blk.1.ffn_up.weight",)), "blk.1.ffn_up.weight"),
                           (self.converted("bert", more={"bert.expert_count": [gguf_file.U64, 8]}), "expert_count"),
                           (self.converted("bert", more={"bert.attention.causal": [gguf_file.BOOL, True]}), "causal")):
            self.fails("serve", path, "--port", "0", says=(says,))
        with self.serve(self.converted("embeddinggemma", ("dense_",))) as server:
            self.assertIn("lacks EmbeddingGemma's Dense tensors", server.log_text())

    def test_a_changed_dense_module_is_quantized_again(self):
        folder, results = self.folder("distilbert"), []
        for shapes in ({"linear.bias": [56]}, {}):
            write({"2_Dense/model.safetensors": made.weights({"linear.weight": [56, 64], **shapes})}, pathlib.Path(folder))
            with self.serve(folder + ":R8") as server:
                results.append(ask(server, "distilbert"))
        self.assertNotEqual(*results)


if __name__ == "__main__":
    unittest.main()
