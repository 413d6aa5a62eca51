"""Draws a tiny encoder or decoder with a combination of sentence-transformers' settings, and requests for it.

tools/make_settings_golden.py records what that library computes for the first seeds. Needs no packages.
"""
import math
import pathlib
import random
import string
import unittest
from typing import Any, NamedTuple

from server_harness import Server
from support.models import encoder_folders, vector_folders

GOLDEN = pathlib.Path(__file__).resolve().parents[3] / "golden" / "vector-settings.json"
KINDS = ("encoder", "decoder")
RECORDED_SEEDS = range(24)
WIDTH = 64
SPECIAL = ["[CLS]", "[PAD]", "[SEP]", "[UNK]", "[MASK]"]
LETTERS = [*SPECIAL, *":.<>[]|", *string.ascii_letters, *("##" + letter for letter in string.ascii_letters)]
WORDS = ["ice", "Snow", "LAKE", "a", "yes", "no.", "Heparin", "heparin", "<think>", "<THINK>", "[SEP]", "[MASK]", "<|im_end|>"]
POOLINGS = ["mean", "mean", "cls", "lasttoken", "max", "weightedmean", "mean_sqrt_len_tokens"]
Files = dict[str, Any]


class Case(NamedTuple):
    files: Files
    requests: list[dict[str, Any]]  # Bodies for /v1/embeddings, each with one text.


def encoder(source: random.Random) -> Files:
    shapes = {f"embeddings.{name}_embeddings.weight": [rows, WIDTH]
              for name, rows in (("word", len(LETTERS) + 1), ("position", 320), ("token_type", 2))}
    layer = ["attention.self.query", "attention.self.key", "attention.self.value", "attention.output.dense",
             "attention.output.LayerNorm", "intermediate.dense", "output.dense", "output.LayerNorm"]
    for name in ["embeddings.LayerNorm", "pooler.dense", *(f"encoder.layer.*.{part}" for part in layer)]:
        shapes |= {f"{name}.weight": [WIDTH] * (1 if "Norm" in name else 2), f"{name}.bias": [WIDTH]}
    files = encoder_folders.encoder("bert", vocab_size=len(LETTERS) + 1, intermediate_size=WIDTH)
    usual = encoder_folders.TOKENIZER
    added = [usual["added_tokens"][0] | {"id": i, "content": text} for i, text in enumerate(SPECIAL)]
    if source.random() < 0.5:
        added.append(added[0] | {"id": len(LETTERS), "content": source.choice(["Heparin", "heparin"]), "special": False,
                                 "normalized": source.random() < 0.7})
    lowers = source.random() < 0.5
    files["tokenizer.json"] = usual | {"added_tokens": added, "normalizer": usual["normalizer"] | {"lowercase": lowers},
                                       "model": usual["model"] | {"vocab": {text: i for i, text in enumerate(LETTERS)}}}
    files["tokenizer_config.json"] |= {f"{name}_token": f"[{name.upper()}]" for name in ("cls", "sep", "unk", "mask")}
    if source.random() < 0.3:  # This class lets its own setting override tokenizer.json.
        files["tokenizer_config.json"] |= {"tokenizer_class": "BertTokenizer", "do_lower_case": source.random() < 0.5}
    return files | {"model.safetensors": encoder_folders.weights(shapes)}


def decoder(source: random.Random) -> Files:
    files = vector_folders.model(vector_folders.weights(""), "Model", appended=source.choice([[], ["<|endoftext|>"], ["<|im_end|>"]]))
    for token in files["tokenizer.json"]["added_tokens"]:
        token["normalized"] = not token["special"] and source.random() < 0.5
    if source.random() < 0.2:  # The library saves do_lower_case in this form.
        files["tokenizer.json"]["normalizer"] = {"type": "Sequence", "normalizers": [{"type": "Lowercase"}, {"type": "NFC"}]}
    if source.random() < 0.25:
        header = source.random() < 0.5
        return files | vector_folders.messages("feature-extraction", "last_hidden_state", "token_embeddings", add_generation_prompt=header)
    del files["tokenizer_config.json"]["chat_template"]
    return files


def draw_settings(source: random.Random, files: Files) -> None:
    def maybe(name: str, key: str, values: list[Any]) -> None:
        files.setdefault(name, {})
        if source.random() < 0.5:
            files[name][key] = source.choice(values)

    files["modules.json"] = vector_folders.modules("Pooling", *source.choice([[], ["Normalize"]]))
    files["1_Pooling/config.json"] = {"word_embedding_dimension": WIDTH, "pooling_mode": source.choice(POOLINGS)}
    maybe("1_Pooling/config.json", "include_prompt", [False, False, True])
    files["config_sentence_transformers.json"] = {
        "model_type": "SentenceTransformer",
        "prompts": {"query": source.choice(["Query: ", "Find it:", "q[SEP]"]), "document": source.choice(["", "Text: "]), "other": "x y "}}
    maybe("config_sentence_transformers.json", "default_prompt_name", ["query", "document", "other"])
    maybe("config_sentence_transformers.json", "truncate_dim", [8, 33, 100])
    maybe("sentence_bert_config.json", "max_seq_length", [24, 41])
    maybe("sentence_bert_config.json", "do_lower_case", [True, True, False])
    maybe("tokenizer_config.json", "model_max_length", [30, 50])
    maybe("tokenizer_config.json", "truncation_side", ["left", "left", "right"])


def draw_request(source: random.Random, has_template: bool) -> dict[str, Any]:
    # Inside a chat template, Kvasir reads a special token as text, unlike the library.
    words = source.choices([word for word in WORDS if not has_template or "|" not in word], k=source.choice([1, 3, 20]))
    request: dict[str, Any] = {"input": source.choice([" ", " ", ""]).join(words)}
    request |= source.choice([{}, {}, {"prompt_name": "query"}, {"prompt_name": "other"}, {"input_type": "query"},
                              {"input_type": "search_document"}, {"task": "retrieval.query"}, {"task": "retrieval.passage"}])
    for field, values in (("normalize", [False]), ("dimensions", [5, 40]), ("truncate_prompt_tokens", [22]),
                          ("truncation_side", ["left", "right"])):
        if source.random() < 0.3:
            request[field] = source.choice(values)
    return request


def draw(kind: str, seed: int) -> Case:
    source = random.Random(f"{kind} {seed}")
    files = encoder(source) if kind == "encoder" else decoder(source)
    draw_settings(source, files)
    return Case(files, [draw_request(source, "chat_template" in files["tokenizer_config.json"]) for _ in range(6)])


def summary(vector: list[float]) -> list[float]:
    """Its size, its length, and four numbers of its direction."""
    length = math.hypot(*vector)
    return [len(vector), round(length, 4), *(round(number / (length or 1), 4) for number in vector[:2] + vector[-2:])]


def compare(test: unittest.TestCase, case: Case, got: list[list[float]], wanted: list[list[float]]) -> None:
    """Each list has the summary of a vector for each request."""
    for request, one, other in zip(case.requests, got, wanted, strict=True):
        test.assertEqual(one[0], other[0], request)
        test.assertAlmostEqual(one[1] / other[1], 1, delta=0.002, msg=request)
        test.assertLess(math.dist(one[2:], other[2:]), 0.002, request)


def check(test: unittest.TestCase, case: Case, folder: str, wanted: list[list[float]]) -> None:
    with Server(folder, "--threads", 1, "--kv-memory", "16M", "--kv-disk", "off", "--truncation", "auto") as server:
        got = [summary(server.post("/v1/embeddings", request)["data"][0]["embedding"]) for request in case.requests]
    compare(test, case, got, wanted)
