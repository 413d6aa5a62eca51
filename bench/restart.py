#!/usr/bin/env python3
"""Time to first token (TTFT) of a long prompt: prefilled, and loaded from the disk after a restart.

    bench/restart.py MODEL.gguf [--kvasir build/release/kvasir] [--prompt 4000] [--rounds 3]

Each round has an empty folder for KV. The exit code is 1 if the two outputs differ.
"""

import argparse
import json
import os
import statistics
import sys
import tempfile
import time

from company import Server, request


def first_token(options: argparse.Namespace) -> tuple[float, object, int]:
    """Starts a server, asks it once and stops it. Returns the seconds, the answer and the reused tokens."""
    server = Server(options, sorted(os.sched_getaffinity(0))[:2])
    body = {"prompt": [100 + i % 1000 for i in range(options.prompt)], "max_tokens": 1, "temperature": 0, "logprobs": 5}
    try:
        start = time.monotonic()
        status, text = request(server.port, "POST", "/v1/completions", body, timeout=1200)
        seconds = time.monotonic() - start
    finally:
        server.process.terminate()
        server.process.wait()
    if status != 200:
        sys.exit(f"/v1/completions answered {status}: {text[:300]!r}")
    reply = json.loads(text)
    return seconds, reply["choices"], reply["usage"]["prompt_tokens_details"]["cached_tokens"]


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} [{min(values):.2f}, {max(values):.2f}]"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--prompt", type=int, default=4000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    computed, loaded = [], []
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory() as folder:
            os.environ["KVASIR_KV_DISK"] = folder
            first_s, first_answer, _ = first_token(options)
            again_s, again_answer, reused = first_token(options)
        if again_answer != first_answer:
            sys.exit(f"the outputs differ: {first_answer} and {again_answer}")
        print(f"{reused} of {options.prompt} tokens hit the prefix cache", flush=True)
        computed.append(first_s)
        loaded.append(again_s)
    ratios = [a / b for a, b in zip(computed, loaded)]
    print(f"TTFT: uncached {spread(computed)} s; after a restart {spread(loaded)} s; ratio {spread(ratios)}")


if __name__ == "__main__":
    main()
