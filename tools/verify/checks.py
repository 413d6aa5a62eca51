"""Compares Kvasir's results with those of Transformers. Each function makes one line of the report."""

import json
import math
import statistics
from collections.abc import Sequence
from typing import Any, NamedTuple

import samples
from kvasir_side import LogProbs, Server

# In nats. docs/dev/MODEL_FORMATS.md has the measurements behind them.
MAX_MEAN_DIFFERENCE = 0.005
MAX_DIFFERENCE = 0.1
# Kvasir keeps KV in f16, which costs models with very large keys more. Their limits are so many times what the same
# rounding costs in Transformers.
ROUNDING_FACTOR = 4
ANSWER_TOKENS = 16


class Line(NamedTuple):
    state: str  # "ok", "FAILED", "skipped" or "info".
    text: str


def around_difference(ours: Sequence[Any], theirs: Sequence[Any], width: int) -> str:
    at = next((i for i, (one, other) in enumerate(zip(ours, theirs)) if one != other), min(len(ours), len(theirs)))
    part = slice(max(0, at - width // 2), at + width)
    return f"at {at}, Kvasir has {ours[part]!r} and Transformers {theirs[part]!r}"


def tokens(server: Server, expected: dict[str, list[int]], auto_differs: int) -> Line:
    got = {name: server.post("/tokenize", {"prompt": text})["tokens"] for name, text in samples.TEXTS.items()}
    if wrong := [name for name in got if got[name] != expected[name]]:
        first = wrong[0]
        return Line("FAILED", f"{len(wrong)} of {len(got)} texts differ ({'; '.join(wrong)}). "
                              f"In the first, {around_difference(got[first], expected[first], 4)}")
    note = f"; AutoTokenizer departs from tokenizer.json in {auto_differs}" if auto_differs else ""
    return Line("ok", f"{len(got)} texts give the same {sum(map(len, got.values())):,} tokens{note}")


def as_request(chat: samples.Chat) -> Any:
    """OpenAI's API has a call's arguments as JSON text, while templates take an object."""
    request = json.loads(json.dumps(chat))
    for message in request["messages"]:
        for call in message.get("tool_calls", []):
            call["function"]["arguments"] = json.dumps(call["function"]["arguments"], ensure_ascii=False)
    return request


def prompt(server: Server, expected: dict[str, Any]) -> Line:
    if "problem" in expected:
        return Line("skipped", expected["problem"])
    request = as_request(expected["chat"])
    text = server.post("/apply-template", request)["prompt"]
    if text != expected["prompt"]:
        return Line("FAILED", f"the text differs: {around_difference(text, expected['prompt'], 40)}")
    ids = server.post("/tokenize", request)["tokens"]
    if ids != expected["tokens"]:
        return Line("FAILED", f"the text is equal, but its tokens differ: {around_difference(ids, expected['tokens'], 4)}")
    return Line("ok", f"the same {len(ids):,} tokens for {expected['description']}")


def pairs(expected: dict[str, Any], got: LogProbs) -> list[tuple[float, float]]:
    """Transformers' and Kvasir's log-probability of each token. One that Kvasir has not listed gets its upper bound."""
    lowest = min(got.values())
    return [(theirs, got.get(token, lowest)) for token, theirs in zip(expected["ids"], expected["logprobs"], strict=True)]


def difference(expected: dict[str, Any], got: LogProbs) -> float:
    """By how much the log-probability of a sampled token differs, on average."""
    both = pairs(expected, got)
    return statistics.fmean((abs(theirs - ours) for theirs, ours in both), [math.exp(theirs) for theirs, _ in both])


def divergence(expected: dict[str, Any], got: LogProbs) -> float:
    """Sums p log(p / q) - p + q. No term is negative, so leaving rare tokens out gives a lower bound of the KL divergence."""
    return sum(math.exp(log_p) * (log_p - log_q - 1) + math.exp(log_q) for log_p, log_q in pairs(expected, got))


def logprobs(expected: list[dict[str, Any]], got: list[LogProbs]) -> Line:
    differences = [difference(theirs, ours) for theirs, ours in zip(expected, got, strict=True)]
    rounding = [difference(row, dict(zip(row["ids"], row["with_f16_kv"], strict=True))) for row in expected]
    mean, largest = statistics.fmean(differences), max(differences)
    mean_limit = max(MAX_MEAN_DIFFERENCE, ROUNDING_FACTOR * statistics.fmean(rounding))
    limit = max(MAX_DIFFERENCE, ROUNDING_FACTOR * max(rounding))
    text = (f"differ by {mean:.4f} nats on average and {largest:.4f} at most, over {len(differences)} positions "
            f"(limits: {mean_limit:.2g}, and {limit:.2g} for 99 %)")
    # In an MoE model, rounding now and then tips the choice of an expert, so one position in a hundred may be off.
    if mean <= mean_limit and sum(one > limit for one in differences) <= len(differences) // 100:
        return Line("ok", text)
    return Line("FAILED", f"{text}; position {expected[differences.index(largest)]['position']:,} is the worst")


def loss(expected: list[dict[str, Any]], got: list[LogProbs]) -> Line:
    mean = statistics.fmean(map(divergence, expected, got))
    same = statistics.fmean(theirs["ids"][0] == max(ours, key=ours.__getitem__) for theirs, ours in zip(expected, got, strict=True))
    return Line("info", f"KL divergence {mean:.4f} nats; the same best token at {100 * same:.0f} % of the positions")


def answer(server: Server, prompt_tokens: list[int]) -> Any:
    return server.post("/v1/completions", {"prompt": prompt_tokens, "max_tokens": ANSWER_TOKENS, "ignore_eos": True,
                                           "temperature": 0, "logprobs": 20, "return_tokens_as_token_ids": True, "kvasir": True})


def bits(cold: Any, again: Any, tier: str) -> Line:
    """Both are replies of answer(). The log-probabilities have enough digits to tell any two floats apart."""
    report = again["kvasir"]
    cached = report["cached_tokens"][tier]
    if again["choices"] != cold["choices"]:
        return Line("FAILED", f"the answer or its log-probabilities differ from the cold run's, with {cached:,} tokens from {tier}")
    if cached == 0:
        return Line("FAILED", f"nothing came from {tier}, so nothing was shown: {json.dumps(report.get('not_loaded'))}")
    return Line("ok", f"the same bits as cold, with {cached:,} of {report['prompt_tokens']:,} tokens from {tier}")
