#!/usr/bin/env python3
"""How much of its decode throughput a server keeps with structured output (a JSON Schema).

    bench/constrained.py MODEL.gguf [--kvasir build/release/kvasir] [--temperature 0] [--streams 8] [--rounds 9]

Rounds with and without a schema alternate. In each, --streams concurrent requests decode a list of people, --tokens tokens
each. Printed is the median, with the lowest and highest round, of the throughput with the schema relative to that
without, in tokens per second of CPU time.
"""

import argparse
import json
import os
import statistics
import threading

from company import Server, request

PERSON = {"type": "object", "properties": {"name": {"type": "string"}, "age": {"type": "integer"},
                                           "city": {"type": "string"}}, "required": ["name", "age", "city"]}
SCHEMA = {"type": "array", "items": PERSON, "minItems": 50}
PROMPT = ("A list of people as JSON, each with name, age and city:\n"
          '[{"name": "Ada", "age": 36, "city": "London"}, {"name": "Emil", "age": 7, "city": "Oslo"}]\n'
          "A longer list, number %d:\n")


def processor_s(pid):
    with open(f"/proc/{pid}/stat", encoding="ascii") as file:
        fields = file.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def speed(server, options, schema):
    counts = [0] * options.streams

    def generate(index):
        body = {"prompt": PROMPT % index, "max_tokens": options.tokens, "temperature": options.temperature, "seed": index}
        body |= {"guided_json": SCHEMA} if schema else {"ignore_eos": True}
        status, reply = request(server.port, "POST", "/v1/completions", body)
        if status != 200:
            raise SystemExit(f"/v1/completions answered {status}: {reply[:300]}")
        counts[index] = json.loads(reply)["usage"]["completion_tokens"]

    threads = [threading.Thread(target=generate, args=(i,)) for i in range(options.streams)]
    before = processor_s(server.process.pid)
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return sum(counts) / (processor_s(server.process.pid) - before)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--temperature", type=float, default=0)
    parser.add_argument("--streams", type=int, default=8)
    parser.add_argument("--tokens", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    server = Server(options, sorted(os.sched_getaffinity(0))[:2])
    try:
        for schema in (False, True):
            speed(server, options, schema)
        ratios = []
        for number in range(options.rounds):
            order = (False, True) if number % 2 == 0 else (True, False)
            speeds = {schema: speed(server, options, schema) for schema in order}
            ratios.append(speeds[True] / speeds[False])
        print(f"{statistics.median(ratios):.2f} [{min(ratios):.2f}, {max(ratios):.2f}]")
    finally:
        server.process.kill()


if __name__ == "__main__":
    main()
