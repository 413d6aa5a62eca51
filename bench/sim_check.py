#!/usr/bin/env python3
"""Compares `kvasir sim` with reality: two servers behind a router, each on a core of its own, under the same load.

    bench/sim_check.py KVASIR MODEL [REQUESTS]

Measures the model on one core, replays a trace of conversations on the servers, and simulates it with that measurement.
Which server is the home of which conversation depends on the servers' names, and in the simulation on the seed.
Needs two cores. On a machine that others use, start it in a session that goes before theirs, as root:

    setsid -w sh -c 'echo -20 > /proc/self/autogroup; bench/sim_check.py KVASIR MODEL'
"""

import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time

from http_client import Process, is_up

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, os.path.join(ROOT, "tests", "e2e"))
if len(sys.argv) not in (3, 4):
    sys.exit(__doc__)
os.environ["KVASIR_BINARY"] = os.path.abspath(sys.argv[1])

from cli_harness import BINARY, clean_environment  # noqa: E402  (needs the path and the variable)
from server_harness import Server  # noqa: E402

MODEL = sys.argv[2]
REQUESTS = int(sys.argv[3]) if len(sys.argv) == 4 else 200
BLOCK = 64  # Tokens.
KV_TOKENS = 12_000  # The memory of each server holds so many, fewer than the conversations have.
LOAD = 0.5  # 1: all that both servers together can compute.


def run(*args):
    return json.loads(subprocess.run([BINARY, *args], check=True, stdout=subprocess.PIPE, env=clean_environment()).stdout)


def conversations(tokens_a_second):
    """Lines of a trace: turns of random conversations, each of which continues the one before."""
    rng = random.Random(1)
    talks, lines, now, next_id = [[] for _ in range(12)], [], 0.0, 0
    for _ in range(REQUESTS):
        talk = rng.randrange(len(talks))
        if len(talks[talk]) > 24:
            talks[talk] = []
        new = rng.randrange(2, 6) if talks[talk] else rng.randrange(6, 12)
        talks[talk] = talks[talk] + list(range(next_id, next_id + new))
        next_id += new
        lines.append({"timestamp": round(now), "input_length": BLOCK * len(talks[talk]),
                      "output_length": rng.randrange(4, 20), "hash_ids": talks[talk]})
        now += rng.expovariate(1) * 1000 * BLOCK * new / (LOAD * 2 * tokens_a_second)
    return "".join(json.dumps(line) + "\n" for line in lines)


def on_core(core, start):
    """What `start` starts stays on that core."""
    usable = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {core})
    try:
        return start()
    finally:
        os.sched_setaffinity(0, usable)


def start_router(urls):
    router = Process(BINARY, "route", *urls, env=clean_environment())
    while not is_up(router.port):
        time.sleep(0.1)
    return router.process, f"http://127.0.0.1:{router.port}"


def main():
    cores = sorted(os.sched_getaffinity(0))[:2]
    with tempfile.TemporaryDirectory() as folder:
        costs = on_core(cores[0], lambda: run("bench", "model", MODEL, "--threads", "1", "-p", "1536", "-b", "1,2,4",
                                              "-n", "8", "-r", "3", "--context", "600", "--json"))
        engine, trace = os.path.join(folder, "engine.json"), os.path.join(folder, "trace.jsonl")
        with open(engine, "w", encoding="utf-8") as file:
            json.dump(costs, file)
        with open(trace, "w", encoding="utf-8") as file:
            file.write(conversations(costs["prefill"]["prefill_tok_s"]))
        memory = KV_TOKENS * costs["cost"]["kv_bytes_per_token"]
        servers = [on_core(core, lambda: Server(MODEL, "--threads", "1", "--ctx", "4096", "--kv-memory", memory))
                   for core in cores]
        router, url = start_router([server.url for server in servers])
        try:
            real = run("bench", "serve", "--url", url, "--endpoint", "completions", "--scenario", "replay", "--trace", trace,
                       "--trace-block", str(BLOCK), "--ignore-eos", "--json", "-")["servers"][0]
        finally:
            router.terminate()
            for server in servers:
                server.kill()
        simulated = [run("sim", "--trace", trace, "--trace-block", str(BLOCK), "--block-tokens", "16", "--engine", engine,
                         "--engine-count", "2", "--kv-tokens", str(KV_TOKENS), "--max-batch", "32", "--max-batch-tokens",
                         "512", "--seed", str(seed), "--json", "-")["variants"][0] for seed in range(1, 10)]
    print(f"{real['succeeded']} of {REQUESTS} requests answered; prefill {costs['prefill']['prefill_tok_s']:.0f} tokens/s")
    print(f"{'':32}real  simulated: median of 9 seeds [lowest, highest]")

    def show(name, measured, values):
        print(f"{name:27}{measured:9.1f}{statistics.median(values):11.1f} [{min(values):.1f}, {max(values):.1f}]")

    show("cache hit rate, %", real["cached_percent"], [variant["hit_percent"] for variant in simulated])
    for key, name in (("ttft_ms", "TTFT"), ("gap_ms", "inter-token")):
        for part in ("p50", "p95"):
            show(f"{name}, ms, {part}", real[key][part], [variant[key][part] for variant in simulated])


if __name__ == "__main__":
    main()
