#!/usr/bin/env python3
"""Speed with one long prompt, for servers that differ in their program, model or options.

    bench/peers/long_prompts.py "f16=/path/kvasir serve /path/M.gguf --ctx 17000 --kv-disk off --speculate off" "r8=..."

The servers run one at a time, in alternating rounds. Each prefills the whole prompt, decodes behind it, and then
decodes for many clients that share its first half. Printed are tokens/s and the ratios to the first server, as the
median with the lowest and highest round.
"""

import argparse
import contextlib
import functools
import random
import shlex
import statistics

import compare
import engines
import report


def measure(command: str, options: argparse.Namespace, turn: int) -> dict[str, float]:
    text = compare.random_tokens(random.Random(turn), options.tokens)
    with contextlib.closing(engines.Server([*shlex.split(command)])) as server:
        compare.warm_up(server)
        figures = {"prefill": compare.prompt_speed(server, [], text), "decode": compare.answer_speed(server, [[*text, 1000]], 48)}
        if options.clients > 0:
            prefix = text[:len(text) // 2]
            compare.prompt_speed(server, [], prefix)  # Windows and recurrent layers may have to compute it again.
            figures["shared prefix"] = compare.answer_speed(server, [[*prefix, 1000 + i] for i in range(options.clients)], 24)
    return figures


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} [{min(values):.2f}, {max(values):.2f}]"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("servers", nargs="+", metavar="NAME=COMMAND", help="with absolute paths, and without host and port")
    parser.add_argument("--tokens", type=int, default=16000, help="the prompt's length (16000)")
    parser.add_argument("--clients", type=int, default=16, help="behind the shared prefix (16); 0 leaves that case out")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if not all("=" in server for server in options.servers):
        parser.error("give each server as NAME=COMMAND")
    commands = dict(server.split("=", 1) for server in options.servers)
    results: report.Results = {}
    compare.take_turns({name: functools.partial(measure, command, options) for name, command in commands.items()}, options.rounds, results)
    for case, by_server in results.items():
        first = next(iter(by_server.values()))
        for name, speeds in by_server.items():
            print(f"{case}, {name}: {spread(speeds)} tokens/s, ratio {spread([a / b for a, b in zip(speeds, first)])}")


if __name__ == "__main__":
    main()
