#!/usr/bin/env python3
"""Sends ordinary jobs through a router to 1 to 8 servers. `./dev bench reuse fleet` calls this.

Each cell has the work and the speed-up. Work is computed prompt tokens over the minimum. The speed-up is one server's step
time over that of the fleet's busiest server. It is a bound from one machine, since it leaves out idle time and networks.

The models are tiny. A preloaded library slows each server by sleeping, so that all of them fit on two cores.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import shlex
import signal
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterable
from typing import Any

import compare
import engines
import reuse
import reuse_jobs
from engines import Request, Server
from http_client import request
from support.ports import free_port
from reuse import hybrid_model
from reuse_jobs import QUESTION_COUNT, message, prose

SLOW_CPU = pathlib.Path(__file__).resolve().parents[2] / "build/release/bench/cores/libslow_cpu.so"
POLICIES = ["time", "round-robin", "least-busy", "hash", "two-choices", "random", "longest-prefix"]
Chat = list[list[Request]]  # Its turns. The requests of a turn are sent at once.


@dataclasses.dataclass(frozen=True)
class FleetJob:
    title: str
    chats: list[Chat]
    clients: int = 0  # Each takes one chat after the other. 0: `kvasir batch` sends the requests.
    is_hybrid: bool = False

    def requests(self) -> list[Request]:
        return [each for chat in self.chats for turn in chat for each in turn]


def agent(number: int) -> Chat:
    """Six turns under a shared system prompt. Three sub-agents branch off after the third."""
    history, turns = [message("system", prose(2000, "system"))], []
    for turn in range(6):
        history = [*history, message("user", prose(150, "result", number, turn))]
        turns.append([{"messages": history, "max_tokens": 8}])
        history = [*history, message("assistant", prose(30, "step", number, turn))]
        if turn == 2:
            turns.append([{"messages": [*history, message("user", prose(150, "part", number, part))], "max_tokens": 8} for part in range(3)])
    return turns


def fleet_jobs(document_count: int) -> dict[str, FleetJob]:
    questions = reuse_jobs.questions(document_count)
    documents = [[questions[first:first + QUESTION_COUNT]] for first in range(0, len(questions), QUESTION_COUNT)]
    burst = [[[{"prompt": f"{prose(4000, 'prefix')} {prose(100, number)}", "max_tokens": 8}]] for number in range(32)]
    return {"batch": FleetJob("a batch job, five questions per document", documents),
            "hybrid": FleetJob("the same with a hybrid model", documents, is_hybrid=True),
            "rows": FleetJob("a batch job under one instruction", [[reuse_jobs.rows(3 * document_count)]]),
            "fan-out": FleetJob("six clients that each ask five questions at once", documents, clients=6),
            "burst": FleetJob("a burst of 32 with one prefix", burst, clients=32),
            "agents": FleetJob("16 agents", [agent(number) for number in range(16)], clients=16)}


def write_model(path: str, is_hybrid: bool) -> None:
    if is_hybrid:
        reuse.MODELS["hybrid"].write(path)
    else:
        hybrid_model.write_dense(path, layer_count=3)  # A prefill skips most of the last layer.


def at_once(count: int, function: Callable[[Any], object], items: Iterable[object]) -> None:
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        list(pool.map(function, items))


def send(job: FleetJob, router: Server, program: str, folder: str, batch_options: list[object]) -> None:
    fields = {"model": "model", "temperature": 0, "ignore_eos": True}

    def talk(chat: Chat) -> None:
        for turn in chat:
            at_once(len(turn), router.answer, [each | fields for each in turn])

    if job.clients:
        return at_once(job.clients, talk, job.chats)
    rows = pathlib.Path(folder, "rows.jsonl")
    rows.write_text("".join(json.dumps({"custom_id": str(number), "url": "/v1/chat/completions", "body": body | fields}) + "\n"
                            for number, body in enumerate(job.requests())))
    with contextlib.closing(engines.Engine([program, "batch", "-i", rows, "-o", f"{rows}.out", "--url", router.url, *batch_options])) as client:
        if client.process.wait():
            client.fail("has failed")


def start_router(name: str, options: argparse.Namespace, urls: list[str]) -> Server:
    if name in POLICIES:
        return Server([options.kvasir, "route", *urls, "--policy", name])
    python, *own = options.sglang[name]
    return Server([python, "-m", "sglang_router.launch_router", "--worker-urls", *urls, "--policy", "cache_aware",
                   "--prometheus-host", "127.0.0.1", "--prometheus-port", free_port(), *own])


def working_count(name: str, router: Server) -> int:
    path, flag = ("servers", "works") if name in POLICIES else ("workers", "is_healthy")
    return sum(each[flag] for each in json.loads(request(router.url, "GET", f"/{path}")[1])[path])


def step_seconds(server: Server) -> float:
    text = request(server.url, "GET", "/metrics")[1].decode()
    return sum(map(float, re.findall(r"^kvasir_engine_step_seconds_total\S* (\S+)", text, re.M)))


def run(options: argparse.Namespace, job: FleetJob, router_name: str, count: int) -> dict[str, Any]:
    with contextlib.ExitStack() as stack:
        def started(engine: Any) -> Any:
            stack.callback(engine.close)
            stack.callback(engine.process.kill)
            engine.wait()
            return engine

        folder = stack.enter_context(tempfile.TemporaryDirectory())
        write_model(f"{folder}/model.gguf", job.is_hybrid)
        nodes = [started(engines.Node(options.kvasir, 1 << 30)) for _ in range(options.nodes)]
        remote = ["--kv-remote", ",".join(f"node://127.0.0.1:{node.port}" for node in nodes)] if nodes else []
        command = [options.kvasir, "serve", f"{folder}/model.gguf", "--threads", 1, "--speculate", "off", "--ctx", 8192,
                   "--kv-memory", "512M", "--kv-disk", "off", *remote]
        servers = [started(Server(command, {"LD_PRELOAD": str(SLOW_CPU), "SLOWDOWN": str(options.slowdown)})) for _ in range(count)]
        router = started(start_router(router_name, options, [server.url for server in servers]))
        router.wait_for(lambda: working_count(router_name, router) == count, "all servers")
        # Only Kvasir's router tells the job how many servers it has.
        send(job, router, options.kvasir, folder, ["--parallel", 16 * count] if router_name in options.sglang else [])
        computed = [reuse.metric(server, reuse.COMPUTED) for server in servers]
        decoded = sum(each["max_tokens"] - 1 for each in job.requests())
        return {"work": (sum(computed) - decoded) / reuse_jobs.minimum(job.requests()), "tokens": computed,
                "seconds": max(map(step_seconds, servers))}


def cell(runs: list[dict[str, Any]], alone: list[dict[str, Any]]) -> str:
    def shown(values: list[float], digits: int) -> str:
        spread = f" [{min(values):.{digits}f}, {max(values):.{digits}f}]" if len(values) > 1 else ""
        return f"{statistics.median(values):.{digits}f}{spread}"

    speed_ups = [one["seconds"] / each["seconds"] for one, each in zip(alone, runs)]
    return shown([each["work"] for each in runs], 2) + (f"; {shown(speed_ups, 1)}" if alone else "")


def parse_options() -> argparse.Namespace:
    names = list(fleet_jobs(1))
    parser = argparse.ArgumentParser(prog="./dev bench reuse fleet", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kvasir", required=True, help="the program")
    parser.add_argument("--sglang", action="append", default=[], metavar="'PYTHON [OPTION...]'",
                        help="a Python with the package sglang-router, which is then measured too; repeat it for other options")
    parser.add_argument("--policies", nargs="*", choices=POLICIES, default=POLICIES[:2], help="of Kvasir's router (time, which is its default, and round-robin)")
    parser.add_argument("--jobs", nargs="+", choices=names, default=names)
    parser.add_argument("--servers", nargs="+", type=int, default=[1, 2, 4, 8], help="the sizes of the fleets; speed-ups need 1")
    parser.add_argument("--nodes", type=int, default=2, help="storage nodes; 0: no store (2)")
    parser.add_argument("--documents", type=int, default=64)
    parser.add_argument("--slowdown", type=int, default=16, help="the factor by which servers are slowed (16)")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write each run's figures to this file")
    options = parser.parse_args()
    if min(*options.servers, options.documents, options.slowdown, options.rounds) < 1 or options.nodes < 0:
        parser.error("--nodes must be at least 0, and the other numbers at least 1")
    if not os.path.exists(SLOW_CPU):
        parser.error("build the library first: ./dev build release slow_cpu")
    compare.check_writable(options.json)
    options.kvasir = compare.program(options.kvasir)
    commands = [[text] if os.path.isfile(text) else shlex.split(text) for text in options.sglang]
    options.sglang = {" ".join(["sglang-router", *own]): [compare.program(python), *own] for python, *own in filter(None, commands)}
    return options


def main() -> None:
    options = parse_options()
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))  # So that the servers are stopped.
    print(f"| work; speed-up | router | {' | '.join(f'servers: {count}' for count in options.servers)} |\n|{'---|' * (2 + len(options.servers))}")
    jobs, figures = fleet_jobs(options.documents), {}
    for key in options.jobs:
        def rounds(router: str, count: int) -> list[dict[str, Any]]:
            return [run(options, jobs[key], router, count) for _ in range(options.rounds)]

        alone = rounds("time", 1) if 1 in options.servers else []
        for router in [*options.policies, *options.sglang]:
            row = figures[f"{key}, {router}"] = {count: rounds(router, count) if count > 1 else alone for count in options.servers}
            print(f"| {jobs[key].title} | {router} | {' | '.join(cell(runs, alone) for runs in row.values())} |", flush=True)
    if options.json:
        options.json.write_text(json.dumps(figures))


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError) as error:
        sys.exit(str(error))
