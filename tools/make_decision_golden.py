#!/usr/bin/env python3
"""Writes tests/golden/decisions.json: how Transformers' "decision" pipeline answers with tests/e2e/support/models/decision_folders.py.

usage: make_decision_golden.py
needs the packages torch and transformers 5.27; nothing is downloaded
"""
import json
import pathlib
import sys
import tempfile

import torch
import transformers

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import decision_folders as made, vector_folders  # noqa: E402


def main() -> None:
    lines = []
    for name, files in made.MODELS.items():
        with tempfile.TemporaryDirectory() as work:
            folder = vector_folders.write(files, pathlib.Path(work))
            # Given only the folder, the pipeline would give Qwen3.5 a decision head and another pre-tokenizer.
            model = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
            decide = transformers.pipeline("decision", model, tokenizer=transformers.PreTrainedTokenizerFast.from_pretrained(folder))
            replies = [decide({"state": state, "questions": made.QUESTIONS}) for state in made.STATES]
        rounded = json.loads(json.dumps(replies), parse_float=lambda text: round(float(text), 5))
        lines.append(f'"{name}": {json.dumps(rounded)}')
    made.GOLDEN.write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
