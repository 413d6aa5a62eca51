"""Encoders for the tests of the server: two released ones with their texts, and a tiny random BERT."""

import json
import pathlib
import random
import string
import struct

from support import hub_download

EMBEDDER = "sentence-transformers/all-MiniLM-L6-v2"
RERANKER = "cross-encoder/ms-marco-MiniLM-L6-v2"
GOLDEN = pathlib.Path(__file__).parents[3] / "golden" / "released-encoders.json"
QUERY = "Why do lakes freeze from the top?"
TEXTS = ["Ice is lighter than water, so it floats.", "Déjà vu in São Paulo: 東京 isn't COLD!", "",
         "Cold air takes the heat from a lake's surface. " * 60]  # The last one exceeds both limits.
LONG_QUERY = f"{QUERY} " * 40

OPENING, CLOSING = 2, 3
TINY_LIMIT = 64


def released(name):
    """The folder of a repository, which is downloaded once."""
    return hub_download.snapshot(name, cache_dir=str(pathlib.Path.home() / ".cache/kvasir/encoders"),
                                 allow_patterns=["*.json", "vocab.txt", "model.safetensors"])


def embed(server, texts, **fields):
    return [item["embedding"] for item in server.post("/v1/embeddings", {"input": texts, **fields})["data"]]


def scores(server, query, documents, **fields):
    results = server.post("/v1/rerank", {"query": query, "documents": documents, **fields})["results"]
    return [result["relevance_score"] for result in sorted(results, key=lambda result: result["index"])]


def write_tiny(path, labels=(), **settings):
    """Its words are the letters, and the embedding of "z" is NaN."""
    words, width = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *string.ascii_lowercase], 64
    shapes = {f"embeddings.{name}_embeddings.weight": [rows, width]
              for name, rows in (("word", len(words)), ("position", TINY_LIMIT), ("token_type", 2))}
    layer = ["attention.self.query", "attention.self.key", "attention.self.value", "attention.output.dense",
             "attention.output.LayerNorm", "intermediate.dense", "output.dense", "output.LayerNorm"]
    for name in ["embeddings.LayerNorm", "pooler.dense", *(f"encoder.layer.0.{part}" for part in layer)]:
        shapes |= {f"{name}.weight": [width] * (1 if "Norm" in name else 2), f"{name}.bias": [width]}
    config = {"model_type": "bert", "architectures": ["BertModel"], "vocab_size": len(words), "hidden_size": width,
              "intermediate_size": width, "num_hidden_layers": 1, "num_attention_heads": 2, "hidden_act": "gelu",
              "max_position_embeddings": TINY_LIMIT, "type_vocab_size": 2, "layer_norm_eps": 1e-12, **settings}
    if labels:
        shapes = {f"bert.{name}": shape for name, shape in shapes.items()}
        shapes |= {"classifier.weight": [len(labels), width], "classifier.bias": [len(labels)]}
        config |= {"architectures": ["BertForSequenceClassification"], "id2label": dict(enumerate(labels))}
    generator, header, data = random.Random(1), {}, b""
    for name, shape in shapes.items():
        values = [generator.gauss("Norm.weight" in name, 0.1) for _ in range(shape[0] * width ** (len(shape) - 1))]
        if "word" in name:
            values[-1] = float("nan")
        header[name] = {"dtype": "F32", "shape": shape, "data_offsets": [len(data), len(data) + 4 * len(values)]}
        data += struct.pack(f"<{len(values)}f", *values)
    folder, head = pathlib.Path(path), json.dumps(header).encode().ljust(8192)
    folder.mkdir()
    (folder / "model.safetensors").write_bytes(struct.pack("<Q", len(head)) + head + data)
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "vocab.txt").write_text("\n".join(words) + "\n")
    (folder / "tokenizer_config.json").write_text('{"do_lower_case": true}')
    (folder / "config_sentence_transformers.json").write_text('{"prompts": {"query": "q "}}')
    return str(folder)
