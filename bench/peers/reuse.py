#!/usr/bin/env python3
"""Sends ordinary jobs to a server, and prints the computed prompt tokens over the minimum.

The minimum counts each distinct prefix once. Read-ahead and the repeats after a preemption count as computed.
The models are tiny, but the hybrid's state is as large as the KV of 2,000 tokens, as in released models.
`./dev bench reuse fleet` measures several servers behind a router.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import json
import pathlib
import re
import shlex
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

import engines
import reuse_jobs
from engines import Request, Server
from http_client import request

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "tools"))
import hybrid_model

MIB = 1 << 20
COMPUTED = "kvasir_engine_computed_tokens_total"


@dataclasses.dataclass(frozen=True)
class Model:
    write: Callable[[str], None]
    token_bytes: int  # In the layers with full attention.
    chat_bytes: int  # A chat's window or state.
    little_bytes: int  # The KV memory for about ten documents.
    team_bytes: int  # The KV memory for one team of agents, but not for two.


MODELS = {
    "dense": Model(hybrid_model.write_dense, 256, 0, 3 * MIB, MIB),
    "windowed": Model(hybrid_model.write_windows, 256, 320 << 10, 8 * MIB, 5 * MIB // 2),
    "hybrid": Model(functools.partial(hybrid_model.write, architecture="qwen35", large_states=True,
                                      more_keys={"rope.dimension_sections": [6, 5, 5, 0]}),  # llama-server needs it.
                    256, 530 << 10, 8 * MIB, 5 * MIB)}


@dataclasses.dataclass(frozen=True)
class Job:
    title: str
    requests: list[Request]
    at_once: int = 1
    memory_bytes: int = 256 * MIB
    has_disk: bool = False
    options: tuple[str, ...] = ()  # Kvasir's.
    is_killed: bool = False
    has_peer: bool = True  # llama-server can run it.
    peer_slots: int = 1
    # llama-server's hybrids hit up to one micro-batch before a prompt's end, so that just covers the text that changes.
    peer_options: tuple[str, ...] = ("--swa-full", "--ubatch-size", "40")

    def context(self) -> int:
        return max(len(reuse_jobs.tokens_of(each)) for each in self.requests) // 256 * 256 + 512


def jobs_for(model: Model, scale: float) -> dict[str, Job]:
    def scaled(count: int, least: int) -> int:
        return max(least, round(count * scale))

    crowded = functools.partial(Job, at_once=16, memory_bytes=model.little_bytes, has_disk=True)
    teams = functools.partial(Job, requests=reuse_jobs.teams(scaled(4, 2)), memory_bytes=model.team_bytes,
                              peer_slots=reuse_jobs.TEAM_SIZE, peer_options=("--ubatch-size", "40", "--ctx-checkpoints", "0"))
    return {
        "questions": Job("five questions per document, in one string, in order", reuse_jobs.questions(scaled(50, 2))),
        "shuffled": crowded("the same, shuffled, 16 at once, with little memory and a disk", reuse_jobs.shuffled(reuse_jobs.questions(scaled(50, 14)))),
        "marked": crowded("the same, sorted and marked", reuse_jobs.questions(scaled(50, 14), marked=True)),
        "notes": Job("an agent with a temporary suffix at each prompt's end", reuse_jobs.agent_with_notes(scaled(20, 12)),
                     peer_options=("--swa-full", "--ubatch-size", "104")),
        "echo": Job("multiple choice, scored with `echo`", reuse_jobs.choices(scaled(10, 2), echo=True, logprobs=1), has_peer=False),
        "prompt_logprobs": Job("the same with `prompt_logprobs`", reuse_jobs.choices(scaled(10, 2), prompt_logprobs=1), has_peer=False),
        "long_answers": Job("the same with answers of 200 tokens, in a full cache", reuse_jobs.choices(scaled(40, 10), 200, echo=True, logprobs=1),
                            memory_bytes=model.team_bytes, has_peer=False),
        "agents": teams("running agents that fit, after finished ones, without a disk"),
        "agents_lru": teams("the same with `--kv-evict lru`", options=("--kv-evict", "lru"), has_peer=False),
        "rows": Job("rows under one instruction, with client and server each killed twice", reuse_jobs.rows(scaled(2000, 100)),
                    has_disk=True, is_killed=True, has_peer=False)}


def metric(server: Server, name: str) -> int:
    found = re.search(rf"^{name} (\S+)", request(server.url, "GET", "/metrics")[1].decode(), re.M)
    return int(float(found[1])) if found else server.fail(f"lacks the metric {name}")


@contextlib.contextmanager
def ready(server: Server) -> Iterator[Server]:
    with contextlib.closing(server):
        server.wait()
        yield server


def wait_for_disk(server: Server) -> None:
    """A tiny model outruns the disk's writer. A request without output ends when that has caught up, or else counts as late."""
    late = -1
    while late < (late := metric(server, "kvasir_store_late_saves_total")):
        server.post("/v1/completions", {"prompt": [5], "max_tokens": 0})


def send(server: Server, job: Job, waits_for_disk: bool = False) -> list[Request]:
    replies: list[Request] = []
    with concurrent.futures.ThreadPoolExecutor(job.at_once) as pool:
        for first in range(0, len(job.requests), job.at_once):
            replies += pool.map(server.answer, [each | {"temperature": 0} for each in job.requests[first:first + job.at_once]])
            if waits_for_disk:
                wait_for_disk(server)
    if [reply["usage"]["prompt_tokens"] for reply in replies] != [len(reuse_jobs.tokens_of(each)) for each in job.requests]:
        server.fail("made other prompts than those of the minimum")
    return replies


def computed_despite_kills(program: str, serve: list[object], job: Job, folder: pathlib.Path) -> int:
    """Runs `kvasir batch`. After a third and two thirds of the rows, it and the server get SIGKILL."""
    rows, results = folder / "rows.jsonl", folder / "results.jsonl"
    rows.write_text("".join(json.dumps({"custom_id": str(number), "method": "POST", "url": "/v1/chat/completions", "body": body}) + "\n"
                            for number, body in enumerate(job.requests)))
    computed = 0
    for thirds in (1, 2, 3):
        with ready(Server(serve)) as server, contextlib.closing(
                engines.Engine([program, "batch", "-i", rows, "-o", results, "--url", server.url])) as client:
            while client.process.poll() is None:
                if thirds < 3 and results.exists() and 3 * results.read_bytes().count(b"\n") >= thirds * len(job.requests):
                    client.process.kill()
                time.sleep(0.02)
            if client.process.returncode > 0:
                client.fail("has failed")
            computed += metric(server, COMPUTED)
            server.process.kill()
    if [int(json.loads(line)["custom_id"]) for line in results.read_text().splitlines()] != list(range(len(job.requests))):
        sys.exit("kvasir batch did not answer each row once")
    return computed


def computed_by_kvasir(program: str, path: str, job: Job) -> int:
    with tempfile.TemporaryDirectory() as folder:
        # A tiny model computes faster than a disk loads, which no released one does. So the server is told to wait.
        serve: list[object] = [program, "serve", path, "--threads", 1, "--speculate", "off", "--ctx", job.context(), "--store-wait-ms", 20000,
                               "--kv-memory", job.memory_bytes, "--kv-disk", f"{folder}/kv" if job.has_disk else "off",
                               "--responses", f"{folder}/responses", *job.options]
        if job.is_killed:
            return computed_despite_kills(program, serve, job, pathlib.Path(folder))
        with ready(Server(serve)) as server:
            decoded = sum(reply["usage"]["completion_tokens"] - 1 for reply in send(server, job, job.has_disk))
            return metric(server, COMPUTED) - int(decoded)


def computed_by_llama(command: list[str], path: str, model: Model, job: Job) -> int:
    """Slots share no KV, so it gets one for each agent, and the rest of the memory as its cache of prompts. That also stands in for the disk."""
    rest = max(0, job.memory_bytes - job.peer_slots * (job.context() * model.token_bytes + model.chat_bytes))
    command = [command[0], "--jinja", "--cache-ram", str(8192 if job.has_disk else -(-rest // MIB)), *job.peer_options, *command[1:]]
    with ready(engines.llama_server(command, path, 1, None, job.context(), job.peer_slots)) as server:
        return sum(int(reply["timings"]["prompt_n"]) for reply in send(server, job))


def parse_options() -> argparse.Namespace:
    names = list(jobs_for(MODELS["dense"], 0))
    parser = argparse.ArgumentParser(prog="./dev bench reuse", description=__doc__)
    parser.add_argument("--kvasir", required=True, type=pathlib.Path, help="the program")
    parser.add_argument("--llama", type=shlex.split, metavar="'PROGRAM [OPTION...]'", help="also measure this llama-server, given by its absolute path")
    parser.add_argument("--models", nargs="+", choices=list(MODELS), default=list(MODELS))
    parser.add_argument("--jobs", nargs="+", choices=names, default=names)
    parser.add_argument("--scale", type=float, default=1, help="a factor for the number of requests (1)")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write the ratios to this file")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    columns = [name + peer for name in options.models for peer in ("", ", llama-server") if options.llama or not peer]
    print(f"| computed over the minimum | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
    jobs = {name: jobs_for(MODELS[name], options.scale) for name in options.models}
    ratios = {}
    with tempfile.TemporaryDirectory() as folder:
        for name in options.models:
            MODELS[name].write(f"{folder}/{name}.gguf")
        for key in options.jobs:
            counts = {}
            for name in options.models:
                job, path = jobs[name][key], f"{folder}/{name}.gguf"
                counts[name] = computed_by_kvasir(str(options.kvasir.resolve()), path, job)
                if options.llama and job.has_peer:
                    counts[f"{name}, llama-server"] = computed_by_llama(options.llama, path, MODELS[name], job)
            row = ratios[key] = {column: count / reuse_jobs.minimum(job.requests) for column, count in counts.items()}
            print(f"| {job.title} | {' | '.join(f'{row[each]:.2f}' if each in row else 'not run' for each in columns)} |", flush=True)
    if options.json:
        options.json.write_text(json.dumps(ratios))


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(str(error))
