#!/usr/bin/env python3
"""Embedding speed and quality beside sentence-transformers and ONNX Runtime.

    bench/peers/embeddings.py KVASIR FOLDER INT8.onnx TEXT

FOLDER is a model with mean pooling, and INT8.onnx the same model after ONNX Runtime's dynamic quantization.
TEXT is cut into short texts of 8 to 30 tokens, and into texts of 256. Kvasir gets them through HTTP. The peers run in
this process, on sorted batches of 16. All times include the tokenizer, and the rounds alternate.
Needs the packages sentence-transformers and onnxruntime.
"""

import argparse
import base64
import contextlib
import functools
import os
import pathlib
import random
import time
from collections.abc import Callable
from typing import Any

import compare
import engines
import numpy as np
import report
from long_prompts import spread

BATCH = 16
Embed = Callable[[list[str]], Any]


def cut(tokenizer: Any, text: str, least: int, most: int, total: int) -> list[str]:
    """Texts of about `total` tokens in all, sorted by length."""
    tokens, sizes, texts = tokenizer.encode(text, add_special_tokens=False, verbose=False), random.Random(0), []
    while total > 0 and tokens:
        size = sizes.randint(least, most)
        texts.append(tokenizer.decode(tokens[:size - 2]).lstrip("#"))
        tokens, total = tokens[size - 2:], total - size
    return sorted(texts, key=lambda one: len(tokenizer.encode(one)))


def by_server(server: engines.Server, texts: list[str]) -> Any:
    reply = server.post("/v1/embeddings", {"input": texts, "encoding_format": "base64", "truncate_prompt_tokens": -1})
    return np.array([np.frombuffer(base64.b64decode(item["embedding"]), np.float32) for item in reply["data"]])


def by_onnx(session: Any, tokenizer: Any, texts: list[str]) -> Any:
    sums = []
    for first in range(0, len(texts), BATCH):
        batch = tokenizer(texts[first:first + BATCH], padding=True, truncation=True, return_tensors="np")
        states = session.run(None, {given.name: batch[given.name] for given in session.get_inputs()})[0]
        sums += list((batch["attention_mask"][:, None].astype(np.float32) @ states)[:, 0])
    return sums / np.linalg.norm(sums, axis=1, keepdims=True)


def measure_all(embedders: dict[str, Embed], cases: dict[str, list[str]], tokenizer: Any, rounds: int) -> None:
    vectors = {}

    def measure(name: str, _turn: int) -> dict[str, float]:
        speeds = {}
        for case, texts in cases.items():
            tokens, begin = sum(map(len, tokenizer(texts, truncation=True).input_ids)), time.monotonic()
            vectors[case, name] = embedders[name](texts)
            speeds[case] = tokens / (time.monotonic() - begin)
        return speeds

    for embed in embedders.values():
        embed(cases["short texts"][:BATCH])
    results: report.Results = {}
    compare.take_turns({name: functools.partial(measure, name) for name in embedders}, rounds, results)
    for case, by_name in results.items():
        for name, speeds in by_name.items():
            cosines = (vectors[case, name] * vectors[case, "sentence-transformers"]).sum(axis=1)
            ratio = spread([ours / theirs for ours, theirs in zip(by_name["Kvasir"], speeds)])
            print(f"{case}, {name}: {spread(speeds)} tokens/s, Kvasir's ratio {ratio}, mean cosine {cosines.mean():.5f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("kvasir", "folder", "onnx", "text"):
        parser.add_argument(name, type=os.path.abspath)
    parser.add_argument("--type", default="R8", help="of Kvasir's weights (R8)")
    parser.add_argument("--threads", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--tokens", type=int, default=4096, help="for each case and round (4096)")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    # The packages read these variables when they are imported.
    os.environ.update(engines.PRIVATE, ORT_DISABLE_TELEMETRY="1", OMP_NUM_THREADS=str(options.threads))
    import onnxruntime
    import sentence_transformers

    model = sentence_transformers.SentenceTransformer(options.folder, device="cpu", model_kwargs={"dtype": "float32"})
    settings = onnxruntime.SessionOptions()
    settings.intra_op_num_threads = options.threads
    session = onnxruntime.InferenceSession(options.onnx, settings, ["CPUExecutionProvider"])
    texts = functools.partial(cut, model.tokenizer, pathlib.Path(options.text).read_text())
    cases = {"short texts": texts(8, 30, options.tokens), "256 tokens": texts(256, 256, options.tokens)}
    command = [options.kvasir, "serve", f"{options.folder}:{options.type}", "--threads", options.threads]
    with contextlib.closing(engines.Server(command)) as server:
        server.wait()
        measure_all({"Kvasir": functools.partial(by_server, server),
                     "ONNX Runtime": functools.partial(by_onnx, session, model.tokenizer),
                     "sentence-transformers": functools.partial(model.encode, batch_size=BATCH, normalize_embeddings=True)},
                    cases, model.tokenizer, options.rounds)


if __name__ == "__main__":
    main()
