#!/usr/bin/env python3
"""Writes tests/golden/vectors.json: the embeddings and relevance scores of the folders of tests/e2e/support/models/vector_folders.py.

sentence-transformers computes what its own files describe. The other rerankers are run with Transformers, as the model
card of Qwen3-Reranker does it. Scores are log-odds.

usage: make_vector_golden.py
needs the packages torch, transformers 5 and sentence-transformers 6; nothing is downloaded
"""
import json
import pathlib
import sys
import tempfile
from typing import Any

import sentence_transformers
import torch
import transformers

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import vector_folders as made  # noqa: E402

FLOATS = {"dtype": torch.float32}


def rounded(numbers: Any) -> list[float]:
    return [round(float(number), 4) for number in numbers]


def embeddings(folder: str) -> dict[str, Any]:
    model = sentence_transformers.SentenceTransformer(folder, model_kwargs=FLOATS)
    whole = [rounded(model.encode(text)) for text in made.TEXTS]
    model.max_seq_length = made.CUT_TEXT
    return {"whole": whole, "cut": rounded(model.encode(made.TEXTS[1]))}


def by_the_model_card(folder: str, classifies: bool) -> dict[str, Any]:
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    kind = transformers.AutoModelForSequenceClassification if classifies else transformers.AutoModelForCausalLM
    model = kind.from_pretrained(folder, **FLOATS)
    prefix, suffix = tokenizer.encode(made.PREFIX), tokenizer.encode(made.SUFFIX)

    def score(document: str, instruction: str, most: int) -> float:
        pair = tokenizer.encode(made.PAIR.format(instruction=instruction, query=made.QUERY, document=document))
        logits = model(torch.tensor([prefix + pair[:most - len(prefix) - len(suffix)] + suffix])).logits[0]
        if not classifies:
            logits = logits[-1, tokenizer.convert_tokens_to_ids(["no", "yes"])]
        return float(logits[-1] - logits[:-1].sum())

    cases = {"whole": (made.INSTRUCTION, 4096), "instructed": (made.OTHER_INSTRUCTION, 4096), "cut": (made.INSTRUCTION, made.CUT_PAIR)}
    return {name: rounded(score(document, *case) for document in made.DOCUMENTS) for name, case in cases.items()}


def by_cross_encoder(folder: str) -> dict[str, Any]:
    model = sentence_transformers.CrossEncoder(folder, model_kwargs=FLOATS, activation_fn=torch.nn.Identity())
    pairs = [(made.QUERY, document) for document in made.DOCUMENTS]
    return {name: rounded(model.predict(pairs, prompt=prompt, batch_size=1))
            for name, prompt in (("whole", None), ("instructed", made.OTHER_INSTRUCTION))}


def main() -> None:
    results = {}
    with tempfile.TemporaryDirectory() as work, torch.no_grad():
        for name, files in (made.EMBEDDERS | made.RERANKERS).items():
            folder = made.write(files, pathlib.Path(work, name))
            if name in made.EMBEDDERS:
                results[name] = embeddings(folder)
            elif "modules.json" in files:
                results[name] = by_cross_encoder(folder)
            else:
                results[name] = by_the_model_card(folder, classifies="label" in name)
    lines = [f"{json.dumps(name)}:{json.dumps(result, separators=(',', ':'))}" for name, result in results.items()]
    made.GOLDEN.write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
