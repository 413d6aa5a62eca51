#!/usr/bin/env python3
"""Writes tests/golden/released-encoders.json: what sentence-transformers computes for tests/e2e/support/models/encoder_cases.py.

usage: record_encoders.py
needs the package sentence-transformers 6, and downloads two models
"""
import json
import pathlib
import sys

import sentence_transformers

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import encoder_cases as cases  # noqa: E402


def main() -> None:
    embedder = sentence_transformers.SentenceTransformer(cases.released(cases.EMBEDDER))
    reranker = sentence_transformers.CrossEncoder(cases.released(cases.RERANKER))
    embeddings = [[round(float(number), 5) for number in embedder.encode(text)] for text in cases.TEXTS]
    pairs = [*((cases.QUERY, text) for text in cases.TEXTS), (cases.LONG_QUERY, cases.TEXTS[-1])]
    logits = [round(float(logit), 4) for logit in reranker.predict(pairs, batch_size=1, activation_fn=lambda raw: raw)]
    cases.GOLDEN.write_text(json.dumps({"logits": logits, "embeddings": embeddings}, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    main()
