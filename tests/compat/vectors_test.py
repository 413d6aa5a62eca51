"""Embeddings and the scores of rerankers and classifiers have the bits of earlier releases, so an index stays valid."""

import json
import pathlib
import unittest

import tiny_models
from harness import Server, cli, digest, encoder_folders, records, vector_folders

QUANTIZED = ("encoder/bert:Q8_0", "encoder/modernbert:R8", "encoder/embeddinggemma:R8", "embedder/last:Q8_0", "embedder/last:R8")
SPELLED_TOKENS = "a [SEP] b <|im_end|> c"  # 0.5.0 parses none in a text.


def results_of(server, kind, name):
    texts = encoder_folders.TEXTS if kind == "encoder" else vector_folders.TEXTS
    if kind == "reranker" or name.endswith("reranker"):
        results = server.post("/v1/rerank", {"query": encoder_folders.QUERY, "documents": texts, "use_activation": False})["results"]
        return {"scores": [[item["index"], item["relevance_score"]] for item in results]}
    if name.endswith("classifier"):
        return {"logits": [item["probs"] for item in server.post("/classify", {"input": texts, "use_activation": False})["data"]]}
    requests = {"whole": {"input": texts}, "cut": {"input": texts[-1], "truncate_prompt_tokens": 40, "dimensions": 16},
                "unparsed": {"input": SPELLED_TOKENS, "parse_special": False}}
    return {case: [item["embedding"] for item in server.post("/v1/embeddings", {**body, "encoding_format": "base64"})["data"]]
            for case, body in requests.items()}


def observe_model(case):
    """`case` is KIND/NAME[:TYPE]."""
    model, colon, weight_type = case.partition(":")
    kind, name = model.split("/")
    if kind == "encoder":
        folder = tiny_models.encoder_path(name)
    else:
        files = (vector_folders.EMBEDDERS if kind == "embedder" else vector_folders.RERANKERS)[name]
        folder = vector_folders.write(files, pathlib.Path(cli.HOME.name, f"{kind}_{name}"))
    with Server(folder + colon + weight_type, "--threads", 1, "--kv-memory", "16M", "--models-dir", f"{cli.HOME.name}/models") as server:
        return {part: digest(json.dumps(values).encode()) for part, values in results_of(server, kind, name).items()}


def observe():
    kinds = {"encoder": encoder_folders.MODELS, "embedder": vector_folders.EMBEDDERS, "reranker": vector_folders.RERANKERS}
    return {case: observe_model(case) for case in (*(f"{kind}/{name}" for kind, names in kinds.items() for name in names), *QUANTIZED)}


class VectorsTest(unittest.TestCase):
    def test_results_keep_their_bits(self):
        for release, record in records("vectors").items():
            for case, results in record.items():
                with self.subTest(release=release, case=case):
                    self.assertEqual(observe_model(case), results)


if __name__ == "__main__":
    unittest.main()
