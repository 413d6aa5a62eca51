#!/usr/bin/env python3
"""A quiet key's time to first token and tokens/s, alone and beside a greedy key's choices.

    bench/peers/fairness.py MODEL.gguf [--llama-server PROGRAM]

Each server has as many places as the greedy key has choices. The greedy key keeps one request open, and the quiet key asks once
all its choices have begun. Each round starts the servers anew, in turn. Speculative decoding is off.
"""

import argparse
import contextlib
import functools
import http.client
import json
import os
import statistics
import threading
import time
from collections.abc import Callable, Iterator

import engines

KEYS = ("quiet", "greedy")
Figures = tuple[float, float]  # Seconds to the first token, and tokens/s after it.


def tokens(server: engines.Server, key: str, timeout: float, **fields: object) -> Iterator[int]:
    """Yields the index of a choice for each event of a stream."""
    body = {"prompt": f"The {key} sailor said", "temperature": 1, "ignore_eos": True, "stream": True, **fields}
    with contextlib.closing(http.client.HTTPConnection(server.url.removeprefix("http://"), timeout=timeout)) as connection:
        connection.request("POST", "/v1/completions", json.dumps(body), {"Authorization": f"Bearer {key}"})
        reply = connection.getresponse()
        if reply.status != 200:
            server.fail(f"answered {reply.status}: {reply.read()[:500]!r}")
        for line in reply:
            if line.startswith(b"data: {"):
                yield from (choice["index"] for choice in json.loads(line[5:]).get("choices", []))


def ask_quietly(server: engines.Server, options: argparse.Namespace) -> Figures:
    """A request that gets nothing in time counts with an infinite wait."""
    begin = time.monotonic()
    try:
        times = [time.monotonic() for _ in tokens(server, "quiet", options.patience, max_tokens=options.tokens)]
    except TimeoutError:
        return float("inf"), 0.0
    return times[0] - begin, (options.tokens - 1) / (times[-1] - times[0])


def ask_beside_greedy(server: engines.Server, options: argparse.Namespace) -> Figures:
    stream = tokens(server, "greedy", engines.PATIENCE_S, n=options.choices, max_tokens=options.greedy_tokens,
                    priority=options.priority)
    begun: set[int] = set()
    while len(begun) < options.choices:
        begun.add(next(stream))
    done = threading.Event()
    reader = threading.Thread(target=lambda: any(done.is_set() for _ in stream))
    reader.start()
    try:
        return ask_quietly(server, options)
    finally:
        done.set()
        reader.join()


def one_round(start: Callable[[], engines.Server], options: argparse.Namespace) -> tuple[float, ...]:
    with contextlib.closing(start()) as server:
        server.wait()
        ask_quietly(server, options)  # It warms the server up.
        return *ask_quietly(server, options), *ask_beside_greedy(server, options)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", type=os.path.abspath)
    parser.add_argument("--kvasir", type=os.path.abspath, default="build/release/kvasir")
    parser.add_argument("--llama-server", type=os.path.abspath, metavar="PROGRAM")
    parser.add_argument("--threads", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--choices", type=int, default=32)
    parser.add_argument("--greedy-tokens", type=int, default=1000, help="for each choice")
    parser.add_argument("--priority", type=int, default=0, help="of the greedy key")
    parser.add_argument("--tokens", type=int, default=64, help="of the quiet key, at least 2")
    parser.add_argument("--patience", type=float, default=600, help="seconds that the quiet key waits")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()

    context = max(options.greedy_tokens, options.tokens) + 64
    keys = [word for key in KEYS for word in ("--api-key", key)]
    starts = {"Kvasir": functools.partial(engines.Server, [
        options.kvasir, "serve", options.model, "--threads", options.threads, "--kv-disk", "off", "--ctx", context,
        "--max-batch", options.choices, "--speculate", "off", *keys])}
    if options.llama_server:
        starts["llama-server"] = functools.partial(engines.llama_server, [options.llama_server, "--api-key", ",".join(KEYS)],
                                                   options.model, options.threads, None, context, options.choices)
    rounds = [{name: one_round(start, options) for name, start in starts.items()} for _ in range(options.rounds)]
    print(f"| the quiet key | TTFT alone, s | tokens/s alone | TTFT beside {options.choices} choices, s | tokens/s beside them |")
    print("|---|---|---|---|---|")
    for name in starts:
        cells = (f"{statistics.median(column):.2f} [{min(column):.2f}, {max(column):.2f}]"
                 for column in zip(*(figures[name] for figures in rounds), strict=True))
        print(f"| {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
