#!/usr/bin/env python3
"""Writes tests/golden/encoders.json: what the models of tests/e2e/support/models/encoder_folders.py compute in float64.

sentence-transformers computes the models that have its modules, and Transformers the others.

usage: make_encoder_golden.py
needs the packages torch, transformers 5 and sentence-transformers 6; nothing is downloaded
"""
import json
import pathlib
import re
import sys
import tempfile
from typing import Any

import safetensors.torch
import sentence_transformers
import torch
import transformers

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import encoder_folders as made  # noqa: E402
from support.models.vector_folders import write  # noqa: E402


def record(files: made.Files, work: pathlib.Path) -> dict[str, Any]:
    folder = write(files, work / "model")
    config = transformers.AutoConfig.from_pretrained(folder)
    embeds = "modules.json" in files
    kind = transformers.AutoModel if embeds else transformers.AutoModelForSequenceClassification
    kind.from_config(config).save_pretrained(work)
    saved = safetensors.torch.load_file(work / "model.safetensors")
    shapes = {re.sub(r"\.[01]\.", ".*.", name) if name.replace(".1.", ".0.") in saved else name: list(tensor.shape)
              for name, tensor in saved.items()}
    write({"model.safetensors": made.weights(shapes)}, work / "model")
    if "3_LayerNorm/config.json" in files:
        ranker = sentence_transformers.CrossEncoder(folder, model_kwargs={"dtype": torch.float64}, activation_fn=torch.nn.Identity())
        results = ranker.double().predict([(made.QUERY, text) for text in made.TEXTS], batch_size=1)[:, None]
    elif embeds:
        embedder = sentence_transformers.SentenceTransformer(folder, model_kwargs={"dtype": torch.float64})
        results = embedder.double().encode(made.TEXTS, batch_size=1)
    else:
        model, tokenizer = kind.from_pretrained(folder, dtype=torch.float64), transformers.AutoTokenizer.from_pretrained(folder)
        query = [made.QUERY] if config.num_labels == 1 else []
        results = [model(**tokenizer(*query, text, return_tensors="pt", return_token_type_ids=config.model_type == "bert")).logits[0]
                   for text in made.TEXTS]
    return {"shapes": shapes, "results": [[round(number, 6) for number in row.tolist()] for row in results]}


def main() -> None:
    lines = []
    for name, files in made.MODELS.items():
        with tempfile.TemporaryDirectory() as work:
            lines.append(f'"{name}":' + json.dumps(record(files, pathlib.Path(work)), separators=(",", ":")))
    made.GOLDEN.write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
