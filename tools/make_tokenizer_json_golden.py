#!/usr/bin/env python3
"""Writes tests/golden/tokenizer-json.json: small tokenizers of each known form, and the ids that `tokenizers` gives.

The two vocabularies are trained on uncut text. So their merges cross every border of words, and a wrong cut shows.

usage: make_tokenizer_json_golden.py tests/golden/tokenizer-json.json
needs the package tokenizers
"""
import json
import pathlib
import random
import sys
from typing import Any

import tokenizers

Settings = dict[str, Any]
PARTS = [" ", " ", "  ", "\n", "\n\n", "\t", "the", "Hello", "ABC", "'s", "'LL", "1", "2345", ".", "/", "▁", "▁▁",
         "e\u0301", "\u0323\u0302", "é", "中文", "々", "かな", "\u1112\u1161", "\u11a7", "हिन्दी", "\u212b", "\u3000"]
CONTRACTIONS = "(?i:'s|'t|'re|'ve|'m|'ll|'d)"
HEAD, TAIL = r"[^\r\n\p{L}\p{N}]?", r"|\s*[\r\n]+|\s+(?!\S)|\s+"
REPLACE = {"type": "Replace", "pattern": {"String": " "}, "content": "▁"}


def byte_level(use_regex: bool) -> Settings:
    return {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": False, "use_regex": use_regex}


def split(expression: str, behavior: str = "Isolated") -> Settings:
    step = {"type": "Split", "pattern": {"Regex": expression}, "behavior": behavior, "invert": behavior == "Removed"}
    return {"pre_tokenizer": {"type": "Sequence", "pretokenizers": [step, byte_level(False)]}}


def cased(without: str, slash: str) -> str:
    upper, lower = r"[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}" + without + "]", r"[\p{Ll}\p{Lm}\p{Lo}\p{M}" + without + "]"
    words = f"{HEAD}{upper}*{lower}+{CONTRACTIONS}?|{HEAD}{upper}+{lower}*{CONTRACTIONS}?"
    return words + r"|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n" + slash + "]*" + TAIL


def metaspace(scheme: str) -> Settings:
    return {"pre_tokenizer": {"type": "Metaspace", "replacement": "▁", "prepend_scheme": scheme, "split": False}}


def forms() -> dict[str, tuple[str, Settings]]:
    nfc = {"normalizer": {"type": "NFC"}}
    qwen35 = split(CONTRACTIONS + "|" + HEAD + r"[\p{L}\p{M}]+|\p{N}| ?[^\s\p{L}\p{M}\p{N}]+[\r\n]*" + TAIL)
    digits = {"type": "Digits", "individual_digits": True}
    return {
        "gpt-2": ("bytes", {"pre_tokenizer": byte_level(True)}),
        "smollm": ("bytes", {"pre_tokenizer": {"type": "Sequence", "pretokenizers": [digits, byte_level(True)]}}),
        "qwen35": ("bytes", qwen35),
        "qwen35 with NFC": ("bytes", qwen35 | nfc),
        "minimax-m2": ("bytes", split(cased("", "/"), "Removed")),
        "kimi-k2": ("bytes", split(r"[\p{Han}]+|" + cased(r"&&[^\p{Han}]", ""))),
        "gemma4": ("characters", {"normalizer": REPLACE, "pre_tokenizer": {
            "type": "Split", "pattern": {"String": " "}, "behavior": "MergedWithPrevious", "invert": False}}),
        "llama 2": ("characters", {"normalizer": {"type": "Sequence", "normalizers": [
            {"type": "Prepend", "prepend": "▁"}, REPLACE]}}),
        "mistral": ("characters", metaspace("first")),
        "a space before every stretch": ("characters", metaspace("always")),
    }


def trained(kind: str, texts: list[str]) -> Settings:
    tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE(byte_fallback=kind == "characters"))
    if kind == "bytes":
        tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    else:
        tokenizer.normalizer = tokenizers.normalizers.Replace(" ", "▁")
    alphabet = tokenizers.pre_tokenizers.ByteLevel.alphabet() if kind == "bytes" else []
    tokenizer.train_from_iterator(texts, tokenizers.trainers.BpeTrainer(
        vocab_size=len(alphabet) + 450, initial_alphabet=alphabet, show_progress=False))
    model = json.loads(tokenizer.to_str())["model"]
    vocab = model["vocab"]
    for byte in range(256 if kind == "characters" else 0):
        vocab[f"<0x{byte:02X}>"] = len(vocab)
    contents = ["<s>", "<left>", "<right>", "<user>"] + ["▁▁"] * (kind == "characters")
    added = [{"id": vocab.setdefault(text, len(vocab)), "content": text, "special": i < 3, "single_word": False,
              "lstrip": text == "<left>", "rstrip": text == "<right>", "normalized": False}
             for i, text in enumerate(contents)]
    return {"added_tokens": added, "model": model}


def main() -> None:
    rng = random.Random(1)
    training = ["".join(rng.choices(PARTS, k=20)) for _ in range(2000)]
    texts = ["".join(rng.choices([*PARTS, "<s>", "<left>", "<right>", "<user>", "😀"], k=400)), " the", "the\n\n1"]
    texts[0] += "\u1112\u1161\u11a7"
    vocabularies = {kind: trained(kind, training) for kind in ("bytes", "characters")}
    cases = {}
    for name, (kind, steps) in forms().items():
        tokenizer = tokenizers.Tokenizer.from_str(json.dumps(vocabularies[kind] | steps))
        cases[name] = {"vocabulary": kind, "steps": steps, "ids": [tokenizer.encode(text).ids for text in texts]}
    if len({str(case["ids"]) for case in cases.values()}) != len(cases):
        sys.exit("two forms give the same ids, so the texts prove too little")
    golden = {"tokenizers": tokenizers.__version__, "texts": texts, "vocabularies": vocabularies, "cases": cases}
    pathlib.Path(sys.argv[1]).write_text(json.dumps(golden, ensure_ascii=False, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    main()
