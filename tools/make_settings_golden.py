#!/usr/bin/env python3
"""Writes tests/golden/vector-settings.json: what sentence-transformers computes for the cases of tests/e2e/support/models/setting_cases.py.

usage: make_settings_golden.py
needs the packages of tests/sentence_transformers/requirements.txt; nothing is downloaded
"""
import json
import pathlib
import sys
import tempfile
from typing import Any

import sentence_transformers
import torch

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import setting_cases as cases  # noqa: E402
from support.models.vector_folders import write  # noqa: E402


def embed(model: Any, request: dict[str, Any]) -> list[float]:
    """Says in the library's terms what the request asks for."""
    limit, side = model.max_seq_length, model.tokenizer.truncation_side
    model.max_seq_length = min(limit, request.get("truncate_prompt_tokens", limit))
    model.tokenizer.truncation_side = request.get("truncation_side", side)
    role = request.get("input_type") or request.get("task")
    encode = model.encode if role is None else model.encode_query if role.endswith("query") else model.encode_document
    vector = encode(request["input"], prompt_name=request.get("prompt_name"), truncate_dim=request.get("dimensions"),
                    normalize_embeddings=request.get("normalize", True))
    model.max_seq_length, model.tokenizer.truncation_side = limit, side
    return cases.summary([float(number) for number in vector])


def expected(case: cases.Case, folder: str) -> list[list[float]]:
    model = sentence_transformers.SentenceTransformer(folder, model_kwargs={"dtype": torch.float32})
    return [embed(model, request) for request in case.requests]


def main() -> None:
    lines = []
    for kind in cases.KINDS:
        for seed in cases.RECORDED_SEEDS:
            case = cases.draw(kind, seed)
            with tempfile.TemporaryDirectory() as work:
                results = expected(case, write(case.files, pathlib.Path(work)))
            lines.append(f'"{kind} {seed}":{json.dumps(results, separators=(",", ":"))}')
    cases.GOLDEN.write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
