"""The speed of a server on a GPU through HTTP, with Kvasir's default settings beside llama-server's best."""
import json
import random
import statistics
import time
from collections.abc import Mapping, Sequence

import streams

Figures = dict[str, list[float]]  # Samples, by case.
ROUNDS = 3
UNIQUE, SHARED = "output tokens/s, for unique prompts and answers of 128", "requests/s of 64 chats behind a cold 8,000 tokens"
IN_DEVICE, IN_HOST = (f"ms to the first token behind 32,000 in {place}" for place in ("the device", "host memory"))
START = "s from a warm start to the first token"
RNG = random.Random(1)


def text(count: int) -> list[int]:
    return RNG.choices(range(300, 30_000), k=count)


def complete(server: streams.Server, prompts: Sequence[list[int]], tokens: int, clients: int) -> float:
    """Returns the seconds. Random weights give flat distributions, so the answers are greedy."""
    bodies = [{"prompt": prompt, "max_tokens": tokens, "ignore_eos": True, "temperature": 0} for prompt in prompts]
    return streams.answers(server, "/v1/completions", bodies, clients)[1]


def throughput(server: streams.Server, clients: int) -> Figures:
    complete(server, [text(128) for _ in range(clients)], 16, clients)
    figures: Figures = {UNIQUE: [], SHARED: []}
    for _ in range(ROUNDS):
        figures[UNIQUE].append(4 * clients * 128 / complete(server, [text(128) for _ in range(4 * clients)], 128, clients))
        prefix = text(8000)
        figures[SHARED].append(64 / complete(server, [prefix + text(40) for _ in range(64)], 64, 64))
    return figures


def first_token_ms(server: streams.Server, known: list[int]) -> float:
    return 1000 * complete(server, [known + text(16)], 1, 1)


def of_kvasir(command: Sequence[object], environment: Mapping[str, str]) -> Figures:
    long = text(32_000)
    with streams.started(command, environment) as server:
        figures = throughput(server, 512)
        first_token_ms(server, long)
        figures[IN_DEVICE] = [first_token_ms(server, long) for _ in range(ROUNDS)]
    figures[START] = []
    for _ in range(ROUNDS):
        began = time.monotonic()
        with streams.started(command, environment) as server:
            first_token_ms(server, [])
            figures[START].append(time.monotonic() - began)
    # The device then holds only one of two long prompts.
    with streams.started([*command, "--kv-memory", "2560M", "--kv-disk", "off"], environment) as server:
        both, figures[IN_HOST] = [text(32_000), text(32_000)], []
        for turn in range(2 + ROUNDS):
            cached = json.loads(server.ask("/v1/kv/find", {"prompt": both[turn % 2]}))["cached_tokens"]
            elapsed_ms = first_token_ms(server, both[turn % 2])
            if turn >= 2 and cached["host"] > 20_000:
                figures[IN_HOST].append(elapsed_ms)
    return figures


def of_llama(command: Sequence[object], environment: Mapping[str, str]) -> Figures:
    with streams.started([*command, "-fa", "on", "-ub", 2048, "-np", 64, "-c", 64 * 8448], environment) as server:
        return throughput(server, 64)


def table(ours: Figures, theirs: Figures) -> str:
    def cell(samples: Sequence[float]) -> str:
        if not samples:
            return "-"
        median = statistics.median(samples)
        return f"{median:,.1f} ± {50 * (max(samples) - min(samples)) / median:.0f} %"

    rows = [f"| {case} | {cell(samples)} | {cell(theirs.get(case, []))} |" for case, samples in ours.items()]
    return "\n".join(["| through HTTP | Kvasir, R8 with r8 | llama-server, Q8_0 |", "|---|---|---|", *rows])
