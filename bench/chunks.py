#!/usr/bin/env python3
"""Compares adaptive chunked prefill (the default) with fixed values of --prefill-chunk, on real servers.

    bench/chunks.py MODEL.gguf [--kvasir build/release/kvasir] [--chunks 16,64,512] [--rounds 3]
                               [--burst 8,40,48] [--steady 4,16,100,24]

Each round starts a new server for each setting, in turns. Its first requests are a burst. Then some clients send their
next request whenever they have an answer, with lengths that vary by half. Printed are the medians of the rounds, and
the ratios to the chunk with the highest throughput. Speculation is off.
"""

import argparse
import concurrent.futures
import http.client
import json
import os
import random
import statistics
import sys
import time

from company import Server

Request = tuple[list[int], int]  # The prompt, and the length of the answer.
Figures = tuple[float, float]  # Output tokens a second, and the median seconds to the first token.


def first_token_seconds(port: int, request: Request) -> float:
    """Returns when the answer is complete."""
    prompt, length = request
    body = {"prompt": prompt, "max_tokens": length, "ignore_eos": True, "temperature": 0, "stream": True,
            "return_token_ids": True}
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=1200)
    start = time.monotonic()
    connection.request("POST", "/v1/completions", json.dumps(body), {"Content-Type": "application/json"})
    reply = connection.getresponse()
    if reply.status != 200:
        sys.exit(f"/v1/completions answered {reply.status}: {reply.read()[:300]!r}")
    times = [time.monotonic() for line in reply if line.startswith(b"data: {")
             for choice in json.loads(line[5:])["choices"] for _ in choice.get("token_ids") or []]
    connection.close()
    if len(times) != length:
        sys.exit(f"an output had {len(times)} tokens instead of {length}")
    return times[0] - start


def measure(port: int, clients: int, requests: list[Request]) -> Figures:
    start = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        firsts = list(pool.map(lambda request: first_token_seconds(port, request), requests))
    return sum(length for _, length in requests) / (time.monotonic() - start), statistics.median(firsts)


def make_requests(count: int, prompt: int, answer: int, spread: float) -> list[Request]:
    generator = random.Random(spread)

    def about(mean: int) -> int:
        return max(1, round(mean * generator.uniform(1 - spread, 1 + spread)))

    return [([generator.randrange(1000, 30000) for _ in range(about(prompt))], about(answer)) for _ in range(count)]


def report(load: str, rounds: dict[str, list[Figures]]) -> None:
    speed = {chunk: statistics.median(each[0] for each in rows) for chunk, rows in rounds.items()}
    first = {chunk: statistics.median(each[1] for each in rows) for chunk, rows in rounds.items()}
    best = max((chunk for chunk in rounds if chunk != "auto"), key=speed.__getitem__)
    for chunk in rounds:
        print(f"| {load} | {chunk} | {speed[chunk]:.1f} | {speed[chunk] / speed[best]:.2f} | {first[chunk]:.2f} "
              f"| {first[chunk] / first[best]:.2f} |")


def read_options() -> argparse.Namespace:
    def numbers(text: str) -> list[int]:
        return [int(number) for number in text.split(",")]

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--chunks", type=numbers, default="16,64,512")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--burst", type=numbers, default="8,40,48", metavar="REQUESTS,PROMPT,ANSWER")
    parser.add_argument("--steady", type=numbers, default="4,16,100,24", metavar="CLIENTS,REQUESTS,PROMPT,ANSWER")
    options = parser.parse_args()
    if len(options.burst) != 3 or len(options.steady) != 4:
        parser.error("--burst takes three numbers, and --steady four")
    if min(options.rounds, *options.chunks, *options.burst, *options.steady) < 1:
        parser.error("all numbers must be at least 1")
    return options


def main() -> None:
    options = read_options()
    count, prompt, answer = options.burst
    loads = {"burst": (count, make_requests(count, prompt, answer, spread=0))}
    clients, count, prompt, answer = options.steady
    loads["steady"] = (clients, make_requests(count, prompt, answer, spread=0.5))
    chunks = ["auto", *map(str, options.chunks)]
    results: dict[str, dict[str, list[Figures]]] = {load: {chunk: [] for chunk in chunks} for load in loads}
    for turn in range(options.rounds):
        for chunk in chunks[::-1] if turn % 2 else chunks:
            os.environ.update(KVASIR_SPECULATE="off", KVASIR_KV_DISK="off", KVASIR_PREFILL_CHUNK=chunk)
            server = Server(options, sorted(os.sched_getaffinity(0))[:2])
            try:
                for load, (clients, requests) in loads.items():
                    results[load][chunk].append(measure(server.port, clients, requests))
            finally:
                server.process.terminate()
                server.process.wait()
    print("| workload | chunk | tokens/s | ratio | TTFT, s | ratio |\n" + "|---" * 6 + "|")
    for load, rounds in results.items():
        report(load, rounds)


if __name__ == "__main__":
    main()
