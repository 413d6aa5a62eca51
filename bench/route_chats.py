#!/usr/bin/env python3
"""Compares the router's default policy with `hash`: on two real servers with a core each, and in `kvasir sim`.

Six clients each send their next request when they have an answer. The workloads are

    chats     12 chats of 4 turns, each with a system prompt of its own, without streaming
    streamed  the same with streaming
    slow      the same chats, while one server is stopped for two thirds of the time
    hot       36 questions about one document, which a server has cached

The two policies take turns, each time with a new router and an empty cache. Which server is the home of which chat is
luck, so compare the sums of several pairs. With SmolLM2 135M this takes about three minutes. It fails if the default
has under 90 % cache hits in chats, takes over 3 % longer there, is not 10 % faster with the last two workloads, or if
the simulation ranks the policies otherwise.
"""

import argparse
import concurrent.futures
import contextlib
import itertools
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from typing import Any

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("kvasir")
parser.add_argument("model")
parser.add_argument("--pairs", type=int, default=3)
parser.add_argument("--words", type=int, default=400, help="length of a system prompt and of the document")
parser.add_argument("--loads", default="chats,streamed,slow,hot")
ARGS = parser.parse_args()
os.environ["KVASIR_BINARY"] = os.path.abspath(ARGS.kvasir)
sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "e2e"))

from cli_harness import BINARY, clean_environment  # noqa: E402  (needs the path and the variable)
from server_harness import Router, Server, Stream, text_of  # noqa: E402

POLICIES = ("time", "hash")
CLIENTS, CHATS, TURNS, QUESTIONS, ANSWER_TOKENS, SLOWDOWN, SEEDS = 6, 12, 4, 36, 6, 3, 9
BLOCK = 16  # Tokens that an id of the simulated trace stands for.
WORDS = "the red ship sails to a small town and every old man sees it come home at night with fish".split()

Messages = list[dict[str, str]]
Usage = dict[str, Any]


def sentence(rng: random.Random, words: int) -> str:
    return " ".join(rng.choices(WORDS, k=words)) + "."


def ask(router: Any, messages: Messages, salt: str, stream: bool) -> tuple[str, Usage]:
    body = {"messages": messages, "max_tokens": ANSWER_TOKENS, "ignore_eos": True, "temperature": 0, "cache_salt": salt}
    if not stream:
        reply = router.post("/v1/chat/completions", body)
        return reply["choices"][0]["message"]["content"], reply["usage"]
    with Stream(router, "/v1/chat/completions", {**body, "stream_options": {"include_usage": True}}) as call:
        call.open()
        events = list(call.events())
    return text_of(events)[0], events[-2]["usage"]


def run_load(router: Any, load: str, salt: str) -> tuple[float, list[list[Usage]]]:
    """The seconds for all requests, and the usage of each turn of each chat."""
    document = [{"role": "user", "content": sentence(random.Random(0), ARGS.words)},
                {"role": "assistant", "content": "I have read it."}]

    def chat(number: int) -> list[Usage]:
        rng = random.Random(number + 1)
        if load == "hot":
            return [ask(router, [*document, {"role": "user", "content": sentence(rng, 60)}], salt, False)[1]]
        messages, usages = [{"role": "system", "content": sentence(rng, ARGS.words)}], []
        for _ in range(TURNS):
            messages.append({"role": "user", "content": sentence(rng, 5)})
            text, usage = ask(router, messages, salt, load == "streamed")
            messages.append({"role": "assistant", "content": text})
            usages.append(usage)
        return usages

    if load == "hot":
        chat(QUESTIONS)
    start = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as clients:
        chats = list(clients.map(chat, range(QUESTIONS if load == "hot" else CHATS)))
    return time.monotonic() - start, chats


@contextlib.contextmanager
def slowed(server: Any) -> Iterator[None]:
    over = threading.Event()

    def hold_back() -> None:
        while not over.wait(0.01):
            server.process.send_signal(signal.SIGSTOP)
            time.sleep(0.01 * (SLOWDOWN - 1))
            server.process.send_signal(signal.SIGCONT)

    holder = threading.Thread(target=hold_back)
    holder.start()
    try:
        yield
    finally:
        over.set()
        holder.join()


@contextlib.contextmanager
def on_core(core: int) -> Iterator[None]:
    """Processes that are started meanwhile stay on that core."""
    usable = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {sorted(usable)[core % len(usable)]})
    try:
        yield
    finally:
        os.sched_setaffinity(0, usable)


def output_of(*args: object) -> bytes:
    return subprocess.run([BINARY, *map(str, args)], check=True, stdout=subprocess.PIPE, env=clean_environment()).stdout


def trace_of(load: str, chats: list[list[Usage]]) -> str:
    """Requests of the lengths that the servers have counted."""
    ids, lines = itertools.count(), []
    shared = list(itertools.islice(ids, ARGS.words // BLOCK + 2 if load == "hot" else 0))
    for usages in chats:
        blocks = list(shared)
        for usage in usages:
            tokens = usage["prompt_tokens"]
            blocks += itertools.islice(ids, tokens // BLOCK - len(blocks))
            lines.append({"timestamp": 0, "input_length": tokens, "output_length": ANSWER_TOKENS,
                          "hash_ids": blocks + list(itertools.islice(ids, 1 if tokens % BLOCK else 0))})
    return "".join(json.dumps(line) + "\n" for line in lines)


def simulated_ratio(folder: str, load: str, chats: list[list[Usage]]) -> float:
    trace = os.path.join(folder, "trace.jsonl")
    with open(trace, "w", encoding="utf-8") as file:
        file.write(trace_of(load, chats))
    command = ["sim", "--trace", trace, "--trace-block", BLOCK, "--block-tokens", 16, "--engine-count", 2,
               "--engine", os.path.join(folder, "engine.json"), "--kv-tokens", 100_000, "--max-batch", 32,
               "--max-batch-tokens", 512, "--home-tokens", ARGS.words,
               "--clients", CLIENTS, "--slow-engine", SLOWDOWN if load == "slow" else 1,
               "--policy", ",".join(POLICIES), "--json", "-", *([] if load == "streamed" else ["--no-stream"])]
    runs = [json.loads(output_of(*command, "--seed", seed))["variants"] for seed in range(1, SEEDS + 1)]
    return float(sum(run[0]["seconds"] for run in runs) / sum(run[1]["seconds"] for run in runs))


def compare(servers: list[Any], folder: str, load: str) -> bool:
    seconds: dict[str, list[float]] = {policy: [] for policy in POLICIES}
    reused: dict[str, list[float]] = {policy: [] for policy in POLICIES}
    for pair in range(ARGS.pairs):
        for policy in POLICIES[::-1] if pair % 2 else POLICIES:
            with (Router(*(server.url for server in servers), "--policy", policy) as router,
                  slowed(servers[0]) if load == "slow" else contextlib.nullcontext()):
                took, chats = run_load(router, load, f"{load} {pair} {policy}")
            later = [usage for usages in chats for usage in usages[1:] or usages]
            seconds[policy].append(took)
            reused[policy].append(sum(usage["prompt_tokens_details"]["cached_tokens"] for usage in later)
                                  / sum(usage["prompt_tokens"] for usage in later))
    for policy in POLICIES:
        print(f"{load:9}{policy:5}", "seconds", *(f"{value:5.1f}" for value in seconds[policy]),
              "  hit rate after the first turn, %", *(f"{100 * value:3.0f}" for value in reused[policy]))
    real, simulated = sum(seconds["time"]) / sum(seconds["hash"]), simulated_ratio(folder, load, chats)
    limit = 0.9 if load in ("slow", "hot") else 1.03
    good = max(real, simulated) <= limit and (limit < 1 or statistics.mean(reused["time"]) >= 0.9)
    print(f"{load:9}time / hash: real {real:.2f}, simulated {simulated:.2f}{'' if good else '  MISSED'}", flush=True)
    return good


def main() -> None:
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        with on_core(0), open(os.path.join(folder, "engine.json"), "wb") as file:
            file.write(output_of("bench", "model", ARGS.model, "--threads", 1, "-p", 512, "-b", "1,2,4", "-n", 8,
                                 "-r", 1, "--context", 400, "--json"))
        servers = []
        for core in range(2):
            with on_core(core):
                servers.append(stack.enter_context(
                    Server(ARGS.model, "--threads", 1, "--ctx", 4096, "--kv-memory", "600M")))
        results = [compare(servers, folder, load) for load in ARGS.loads.split(",")]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
