#!/usr/bin/env python3
"""Writes small tokenizers in the forms that text encoders have, and the ids that `tokenizers` gives.

usage: make_tokenizer_pieces_golden.py tests/golden/tokenizer-pieces.json
needs the packages tokenizers, sentencepiece and protobuf
"""
import base64
import io
import json
import pathlib
import random
import sys
import tempfile
from typing import Any

import sentencepiece
import tokenizers
from sentencepiece import sentencepiece_model_pb2

Settings = dict[str, Any]
PARTS = [" ", " ", " ", "  ", "\r\n", "\t", "\u3000", "\x85", "the", "bee", "s", "A", "Hello", "'", "$", "##", "¿", "12",
         "▁", "e\u0301", "É", "\u0323", "İ", "ΟΣ", "中文", "かな", "한", "ﬁ", "Ｆ", "\u200b", "\ufffd", "\x07"]
RULES = "FB01\t66 69\nFF26\t46\n65 301\tE9\n3000\t20\nD\t20\nA\t20\n7\t\n"


def sentence_piece(texts: list[str]) -> tuple[Settings, Settings]:
    """Returns a Unigram model and its normalizer."""
    written = io.BytesIO()
    with tempfile.TemporaryDirectory() as folder:
        rules = pathlib.Path(folder, "rules.tsv")
        rules.write_text(RULES)
        sentencepiece.SentencePieceTrainer.train(
            sentence_iterator=iter(texts), model_writer=written, vocab_size=120, normalization_rule_tsv=str(rules),
            split_by_unicode_script=False, minloglevel=2, num_threads=1)
    model = sentencepiece_model_pb2.ModelProto.FromString(written.getvalue())
    table = base64.b64encode(model.normalizer_spec.precompiled_charsmap).decode()
    # Whole scores make many paths tie.
    vocab = [[piece.piece, float(round(piece.score))] for piece in model.pieces]
    return {"unk_id": 0, "vocab": vocab}, {"type": "Precompiled", "precompiled_charsmap": table}


def trained(tokenizer: Any, texts: list[str], size: int, controls: list[str]) -> Settings:
    tokenizer.train_from_iterator(texts, vocab_size=size, special_tokens=controls, show_progress=False)
    return dict(json.loads(tokenizer.to_str())["model"])


def form(model: Settings, normalizers: list[Settings], cuts: list[Settings], frame: str) -> Settings:
    """`frame` is the type of the post-processor, or the template of a pair."""
    controls = ["[UNK]", "[CLS]", "[SEP]"] if "[CLS]" in model["vocab"] else ["<unk>", "<s>", "</s>"]
    opening, closing = (controls[1], 1), (controls[2], 2)
    processor = {"type": frame, "cls": opening, "sep": closing, "trim_offsets": False, "add_prefix_space": False}
    if frame == "BertProcessing":
        processor = {"type": frame, "cls": opening, "sep": closing}
    elif "$" in frame:
        template = tokenizers.processors.TemplateProcessing([opening[0], "$A", closing[0]], frame, [opening, closing])
        processor = json.loads(template.__getstate__())
    flags = dict.fromkeys(("single_word", "lstrip", "rstrip", "normalized"), False)
    return {"model": model, "post_processor": processor,
            "added_tokens": [{"id": i, "content": text, "special": True} | flags for i, text in enumerate(controls)],
            "normalizer": {"type": "Sequence", "normalizers": normalizers},
            "pre_tokenizer": {"type": "Sequence", "pretokenizers": cuts}}


def with_words(settings: Settings) -> Settings:
    """Adds tokens as add_tokens does, which are matched after normalizing."""
    tokenizer = tokenizers.Tokenizer.from_str(json.dumps(settings))
    tokenizer.add_tokens(["HELLO", "thebee", "ee", "É'", "ﬁ", "中文", tokenizers.AddedToken("12", lstrip=True)])
    return settings | {"added_tokens": json.loads(tokenizer.to_str())["added_tokens"]}


def mmbert(texts: list[str]) -> Settings:
    """BPE over characters, whose merges would cross spaces. It has no closing token, as Granite's."""
    learner = tokenizers.Tokenizer(tokenizers.models.BPE(unk_token="<unk>", byte_fallback=True))
    spaces = {"type": "Replace", "pattern": {"String": " "}, "content": "▁"}
    first = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
    learner.train_from_iterator([text.replace(" ", "▁") for text in texts],
                                tokenizers.trainers.BpeTrainer(vocab_size=400, special_tokens=first, show_progress=False))
    cuts = [{"type": "Metaspace", "replacement": "▁", "prepend_scheme": "always", "split": True}]
    template = tokenizers.processors.TemplateProcessing("<s> $A", "<s> $A <s>:1 $B:1", [("<s>", 1)])
    settings = form(json.loads(learner.to_str())["model"], [spaces], cuts, "BertProcessing")
    return settings | {"post_processor": json.loads(template.__getstate__())}


def forms(texts: list[str]) -> dict[str, Settings]:
    words = trained(tokenizers.BertWordPieceTokenizer(lowercase=False),
                    texts + [text.lower() for text in texts], 200, ["[UNK]", "[CLS]", "[SEP]"])
    merges = trained(tokenizers.ByteLevelBPETokenizer(), texts, 280, ["<unk>", "<s>", "</s>"])
    pieces, table = sentence_piece(texts)
    bert = {"type": "BertNormalizer", "clean_text": True, "handle_chinese_chars": True, "lowercase": True}
    raw = bert | {"clean_text": False, "handle_chinese_chars": False, "strip_accents": False}
    marks = [{"type": "BertPreTokenizer"}]
    spaces = [{"type": "Metaspace", "replacement": "▁", "prepend_scheme": "always"}]
    byte_level = [{"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": False}]
    squeeze = {"type": "Replace", "pattern": {"Regex": " {2,}"}, "content": " "}
    strip = {"type": "Strip", "strip_left": True, "strip_right": True}
    twice = "<s> $A </s> </s> $B </s>"
    plain = {
        "uncased": form(words, [bert], marks, "[CLS] $A [SEP] $B:1 [SEP]:1"),
        "cased": form(words, [bert | {"lowercase": False}], marks, "BertProcessing"),
        "only lowercase": form(words, [raw], marks, "RobertaProcessing"),
        "xlm-r": form(pieces, [table], [{"type": "WhitespaceSplit"}, *spaces], twice),
        "squeezed": form(pieces, [table, squeeze], spaces, twice),
        "stripped": form(pieces, [{"type": "Lowercase"}, table, strip, squeeze | {"content": "▁"}], spaces, twice),
        "roberta": form(merges, [], byte_level, "RobertaProcessing"),
        "modernbert": form(merges, [{"type": "NFC"}], byte_level, "<s> $A </s> $B </s>"),
        "mmbert": mmbert(texts),
    }
    return plain | {f"{name} with words": with_words(plain[name]) for name in ("uncased", "xlm-r", "stripped", "modernbert")}


def main() -> None:
    rng = random.Random(1)
    training = ["".join(rng.choices(PARTS, k=20)) for _ in range(500)]
    texts = ["".join(rng.choices([*PARTS, "😀", "😀😀"], k=500)), "", " ", "\t the  ", "s" * 100, "s" * 101, "bees" * 140]
    cases = {}
    for name, settings in forms(training).items():
        tokenizer = tokenizers.Tokenizer.from_str(json.dumps(settings))
        pair = tokenizer.encode("the", "bee")
        cases[name] = {"file": settings, "ids": [tokenizer.encode(text).ids for text in texts],
                       "pair": pair.ids, "segments": pair.type_ids}
    golden = {"tokenizers": tokenizers.__version__, "texts": texts, "cases": cases}
    pathlib.Path(sys.argv[1]).write_text(json.dumps(golden, ensure_ascii=False, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    main()
