#!/usr/bin/env python3
"""Inter-token latency of a stream while the server prefills another request's long prompt.

    bench/pace.py MODEL.gguf [--kvasir build/release/kvasir] [--prompt 5000] [--rounds 3]

Each round prints the median and the largest inter-token latency. Speculative decoding is off.
"""

import argparse
import concurrent.futures
import os
import statistics
import time

from http_client import Process, open_reply, request


def token_times(port):
    """Yields the time of each token of a stream that runs to the end of the context."""
    body = {"prompt": "Once upon a time", "max_tokens": 8000, "ignore_eos": True, "temperature": 0, "stream": True}
    with open_reply(port, "POST", "/v1/completions", body) as reply:
        yield from (time.monotonic() for line in reply if line.startswith(b"data:"))


def one_round(port, prompt_tokens):
    stream = token_times(port)
    times = [next(stream) for _ in range(50)][-1:]
    body = {"prompt": [100 + i % 1000 for i in range(prompt_tokens)], "max_tokens": 1, "no_store": True}
    with concurrent.futures.ThreadPoolExecutor() as pool:
        reading = pool.submit(request, port, "POST", "/v1/completions", body, timeout=1200)
        while not reading.done():
            times.append(next(stream))
    stream.close()
    assert reading.result()[0] == 200, reading.result()
    gaps = [1e3 * (after - before) for before, after in zip(times, times[1:])]
    median = statistics.median(gaps)
    print(f"median {median:.1f} ms, largest {max(gaps):.1f} ms = {max(gaps) / median:.1f} times the median; "
          f"prefill took {times[-1] - times[0]:.0f} s", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--prompt", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    os.environ.update(KVASIR_SPECULATE="off", KVASIR_KV_DISK="off")
    cores = sorted(os.sched_getaffinity(0))[:2]
    server = Process(options.kvasir, "serve", options.model, "--threads", str(len(cores)),
                     preexec_fn=lambda: os.sched_setaffinity(0, cores))
    try:
        for _ in range(options.rounds):
            one_round(server.port, options.prompt)
    finally:
        server.process.terminate()
        server.process.wait()


if __name__ == "__main__":
    main()
