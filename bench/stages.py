#!/usr/bin/env python3
"""One model on several processes, beside one server: cold TTFT, decode, a hit after a restart, and peak memory.

    bench/stages.py MODEL.gguf [--processes 2] [--tokens 4000] [--rounds 3] [-- OPTIONS OF SERVE]

Each process has one thread and a core of its own. Servers have a fresh disk cache, and the rounds alternate.
With --slowdown N, processes are not pinned. Instead each computes N times more slowly and sleeps for the difference,
so that more processes than cores fit. The output then shows for each process that it was slowed.
With --llama, llama-server takes turns too: alone, and with all layers on as many of its RPC servers.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import functools
import itertools
import json
import os
import pathlib
import random
import re
import shlex
import signal
import statistics
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from http_client import READY, Service, is_up, open_reply, request

# isort: split
from support.fault_proxy import TcpProxy
from support.launcher import listens
from support.ports import free_port

DECODED_TOKENS = 24
WAITING = r"waiting for a server at \S+:(?P<port>\d+)"


def on_core(number: int, command: list[object]) -> list[object]:
    return ["taskset", "-c", sorted(os.sched_getaffinity(0))[number], *command]


def launch(options: argparse.Namespace, number: int, words: list[object], ready: str) -> Service:
    command = [options.kvasir, words[0], options.model, "--threads", 1, *words[1:]]
    if not options.slowdown:
        return Service(on_core(number, command), ready)
    return Service(command, ready, env={**os.environ, "LD_PRELOAD": options.slow_cpu, "SLOWDOWN": str(options.slowdown)})


def slow_link(port: int) -> TcpProxy:
    """Only the direction with the KV that is saved has a limit, because the rows need far less."""
    link = TcpProxy(port, latency_s=0.001)
    link.reply_bytes_per_s = 1e9 / 8
    return link


@contextlib.contextmanager
def serve(options: argparse.Namespace, count: int, disk: str) -> Iterator[list[Service]]:
    """The server, and then its stages."""
    with contextlib.ExitStack() as stack:
        stages = [stack.enter_context(launch(options, number, ["stage", "--listen", f"127.0.0.1:{free_port()}"], WAITING))
                  for number in range(1, count)]
        ports = [stack.enter_context(slow_link(stage.port)).port if options.gigabit else stage.port for stage in stages]
        staged = ["--stages", ",".join(f"127.0.0.1:{port}" for port in ports)] if stages else []
        stores = ["--kv-disk", disk, "--responses", disk]
        server = stack.enter_context(launch(options, 0, ["serve", "--port", 0, *stores, *staged, *options.serve], READY))
        yield [server, *stages]
        server.kill(signal.SIGTERM)


def prompt_of(seed: int, count: int) -> list[int]:
    return random.Random(seed).choices(range(1000, 20000), k=count)


def first_token(server: Service, prompt: list[int]) -> tuple[float, Any]:
    start = time.monotonic()
    body = {"prompt": prompt, "max_tokens": 1, "temperature": 0, "logprobs": 5, "kvasir": True}
    reply = json.loads(request(server.port, "POST", "/v1/completions", body)[1])
    return time.monotonic() - start, reply


def decode_rate(server: Service, streams: int) -> float:
    """Tokens/s of all streams together, while all of them run."""
    def token_times(seed: int) -> list[float]:
        body = {"prompt": prompt_of(seed, 4), "max_tokens": DECODED_TOKENS, "seed": seed, "temperature": 1.5,
                "ignore_eos": True, "logprobs": 0, "stream": True}
        with open_reply(server.port, "POST", "/v1/completions", body) as reply:
            return [time.monotonic() for line in reply if b'"token_logprobs"' in line]

    with concurrent.futures.ThreadPoolExecutor(streams) as pool:
        times = list(pool.map(token_times, range(streams, 2 * streams)))
    begin, end = max(own[0] for own in times), min(own[-1] for own in times)
    return sum(begin < moment <= end for own in times for moment in own) / (end - begin)


def beside_stream(server: Service, prompt: list[int]) -> tuple[float, float]:
    """The prompt's TTFT while one stream runs, and the stream's tokens/s meanwhile."""
    body = {"prompt": prompt[:4], "max_tokens": len(prompt), "seed": 1, "temperature": 1.5, "ignore_eos": True, "logprobs": 0,
            "stream": True}
    with open_reply(server.port, "POST", "/v1/completions", body) as reply, concurrent.futures.ThreadPoolExecutor(1) as pool:
        tokens = (line for line in reply if b'"token_logprobs"' in line)
        for _ in range(DECODED_TOKENS):
            next(tokens)
        asked = pool.submit(first_token, server, prompt)
        count = sum(1 for _ in itertools.takewhile(lambda _: not asked.done(), tokens))
        seconds = asked.result()[0]
    return seconds, count / seconds


def peak_mib(process: Service) -> float:
    status = pathlib.Path(f"/proc/{process.process.pid}/status").read_text(encoding="ascii")
    return int(status.split("VmHWM:")[1].split()[0]) / 1024


def cpu_seconds(process: Service) -> float:
    fields = pathlib.Path(f"/proc/{process.process.pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(options: argparse.Namespace, count: int) -> tuple[dict[str, float], Any]:
    """The figures of one round, and its answer."""
    prompt, figures = prompt_of(0, options.tokens), {}
    with tempfile.TemporaryDirectory() as disk:
        with serve(options, count, disk) as processes:
            server = processes[0]
            before = [cpu_seconds(process) for process in processes]
            figures["cold TTFT, s"], reply = first_token(server, prompt)
            metrics = request(server.port, "GET", "/metrics")[1].decode()
            busy = re.findall(r"^kvasir_stage_busy_seconds_total\S* (\S+)", metrics, re.M) or [figures["cold TTFT, s"]]
            for number, process in enumerate(processes):
                figures[f"process {number}: busy, s"] = float(busy[number])
                figures[f"process {number}: CPU, s"] = cpu_seconds(process) - before[number]
            if "decode" in options.also:
                figures["one stream, tokens/s"] = decode_rate(server, 1)
                figures["eight streams, tokens/s"] = decode_rate(server, 8)
            if "stream" in options.also:
                figures["cold TTFT beside a stream, s"], figures["that stream, tokens/s"] = beside_stream(server, prompt_of(2, options.tokens))
            figures["largest peak memory, MiB"] = max(map(peak_mib, processes))
            print(*re.findall(r"layers 0 to .*", server.log_text()), figures, flush=True)
        if "restart" in options.also:
            with serve(options, count, disk) as processes:
                figures["TTFT after a restart, s"], again = first_token(processes[0], prompt)
                figures["tokens from the disk"] = again["kvasir"]["cached_tokens"]["disk"]
                assert again["choices"] == reply["choices"], "the restart has changed the answer"
    return figures, reply["choices"]


def measure_llama(options: argparse.Namespace, count: int) -> dict[str, float]:
    """Beside RPC servers, llama-server only coordinates, so it needs no core of its own.

    Its memory then does not count either: it maps the whole file once, to send the weights.
    """
    program, *more = options.llama
    port, rpc_ports = free_port(), [free_port() for _ in range(count if count > 1 else 0)]
    command: list[object] = [program, "-m", options.model, "-t", 1, "-c", options.tokens + 256, "-np", 1, "--port", port, *more]
    with contextlib.ExitStack() as stack:
        processes = []
        for number, rpc_port in enumerate(rpc_ports):
            worker = on_core(number, [pathlib.Path(program).with_name("ggml-rpc-server"), "-t", 1, "-p", rpc_port])
            processes.append(stack.enter_context(Service(worker)))
            processes[-1].wait_for(functools.partial(listens, rpc_port), "its port")
        addresses = ",".join(f"127.0.0.1:{rpc_port}" for rpc_port in rpc_ports)
        server = stack.enter_context(Service([*command, "--rpc", addresses, "-ngl", 999] if rpc_ports else on_core(0, command)))
        server.wait_for(functools.partial(is_up, port), "the model")

        def timings(prompt: list[int], tokens: int) -> Any:
            body = {"prompt": prompt, "max_tokens": tokens, "ignore_eos": True}
            return json.loads(request(port, "POST", "/v1/completions", body, timeout=3600)[1])["timings"]

        return {"llama.cpp: cold TTFT, s": timings(prompt_of(0, options.tokens), 1)["prompt_ms"] / 1000,
                "llama.cpp: one stream, tokens/s": timings(prompt_of(1, 4), DECODED_TOKENS)["predicted_per_second"],
                "llama.cpp: largest peak memory, MiB": max(map(peak_mib, processes or [server]))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("serve", nargs="*", help="further options of the servers")
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--tokens", type=int, default=4000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--also", default="decode,restart", help="what is measured besides the cold prompt: decode, restart, stream")
    parser.add_argument("--gigabit", action="store_true", help="a proxy adds 1 ms each way, and limits replies to 1 Gbit/s")
    parser.add_argument("--slowdown", type=int, default=0)
    parser.add_argument("--slow-cpu", default="build/release/bench/cores/libslow_cpu.so", help="./dev build release slow_cpu")
    parser.add_argument("--llama", type=shlex.split, metavar="'PROGRAM [OPTION...]'", help="a llama-server with ggml-rpc-server beside it")
    options = parser.parse_intermixed_args()
    if options.llama and (options.slowdown or options.gigabit):
        parser.error("--slowdown and --gigabit would slow only Kvasir; leave them or --llama out")
    counts = (1, options.processes)
    figures: dict[str, dict[int, list[float]]] = collections.defaultdict(lambda: collections.defaultdict(list))
    answers = []
    for _ in range(options.rounds):
        for count in counts:
            own, answer = measure(options, count)
            answers.append(answer)
            if options.llama:
                own |= measure_llama(options, count)
            for name, value in own.items():
                figures[name][count].append(value)
    assert all(answer == answers[0] for answer in answers), "the answers differ"
    print(f"\n| median [least, most] | one server | {options.processes} processes | ratio |\n|---|---|---|---|")
    for name, values in figures.items():
        cells = [f"{statistics.median(runs):.2f} [{min(runs):.2f}, {max(runs):.2f}]" if (runs := values[count]) else ""
                 for count in counts]
        ratio = statistics.median(values[counts[1]]) / statistics.median(values[1]) if any(values[1]) else None
        print(f"| {name} | {cells[0]} | {cells[1]} | {'' if ratio is None else f'{ratio:.2f}'} |")


if __name__ == "__main__":
    main()
