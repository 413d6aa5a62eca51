#!/usr/bin/env python3
"""KL divergence of quantized weights from the original ones, over the beginning of a text.

    bench/weight_quality.py TEXT FOLDER FOLDER:Q8_0 FOLDER:R8 [--tokens 2000]

Tokens that are not among the 256 most likely ones of both models count as one outcome.
"""

import argparse
import json
import math
import pathlib
import statistics
import subprocess


def distributions(args: argparse.Namespace, model: str, tokens: list[int]) -> list[dict[int, float]]:
    """The probabilities of the most likely tokens at each position."""
    words = [args.kvasir, "logits", model, "--tokens", ",".join(map(str, tokens)), "--positions", "all", "--top", "256"]
    return [{token: math.exp(logit - row["logsumexp"]) for token, logit in zip(row["ids"], row["logits"], strict=True)}
            for row in json.loads(subprocess.check_output(words))["positions"]]


def divergence(exact: dict[int, float], other: dict[int, float]) -> float:
    pairs = [(exact[token], other[token]) for token in exact if token in other]
    pairs.append((1 - sum(p for p, _ in pairs), 1 - sum(q for _, q in pairs)))
    return sum(p * math.log(p / q) for p, q in pairs if p > 0 and q > 0)


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("text", type=pathlib.Path)
    parser.add_argument("original")
    parser.add_argument("quantized", nargs="+")
    parser.add_argument("--tokens", type=int, default=2000)
    parser.add_argument("--kvasir", default="build/release/kvasir")
    args = parser.parse_args()
    tokens = json.loads(subprocess.check_output([args.kvasir, "tokenize", args.original], input=args.text.read_bytes()))[:args.tokens]
    exact = distributions(args, args.original, tokens)
    for model in args.quantized:
        each = list(map(divergence, exact, distributions(args, model, tokens)))
        print(f"{model}: {statistics.mean(each):.5f} ± {statistics.stdev(each) / len(each) ** 0.5:.5f} nats over {len(each)} tokens", flush=True)


if __name__ == "__main__":
    main()
