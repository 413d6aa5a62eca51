#!/usr/bin/env python3
"""How much does a user slow down beside other work? `./dev bench busy` calls this.

The user arrives at a random moment, and then streams an answer. The prompt is one of these:

  memory, disk, node  a hit from there, which adds 10 tokens to --history cached ones
  new                 400 new tokens

Each round starts new servers, so that the history is not in memory. They have default settings and two API keys.
The table has medians and ranges. Ratios are over the idle server's median. The last column is the time by which the
user's whole request delays the other work, judged by that work's speed just before.

llama-server gets the user in its first slot, which it serves first. This script restores that slot for a hit on disk.
"""

import argparse
import collections
import contextlib
import dataclasses
import http.client
import json
import os
import random
import re
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator

import busy_work
import compare
import engines
from busy_work import OTHER_KEY, USER_KEY, WORKS, completion, new_tokens, post
from engines import Request, Server
from images import spread

USERS = {"disk": "a hit on disk", "node": "a hit on a node", "memory": "a hit in memory", "new": "a new prompt"}


@dataclasses.dataclass
class Sample:
    first_token_s: float
    tokens_per_s: float
    computed_tokens: int
    lost_s: float | None = None


Samples = dict[tuple[str, str], list[Sample]]  # By work and user.


class Kvasir:
    def __init__(self, options: argparse.Namespace, folder: str, node: engines.Node) -> None:
        self.options, self.folder, self.node = options, folder, node
        self.history = random.Random(1).choices(range(1000, 8000), k=options.history)

    def start(self, work: str, stores: list[str]) -> Server:
        options = self.options
        return Server([options.kvasir, "serve", options.model, *([options.other_model] if work == "model" else []),
                       "--api-key", USER_KEY, "--api-key", OTHER_KEY,
                       *(["--kv-disk", f"{self.folder}/kv", "--responses", f"{self.folder}/kv"] if "disk" in stores else ["--kv-disk", "off"]),
                       *(["--kv-remote", f"node://127.0.0.1:{self.node.port}"] if "node" in stores else [])])

    def fields(self, work: str, client: int | None) -> Request:
        """For a client of the work, or for the user."""
        if client is None:
            return {"kvasir": True}
        return {"model": self.options.other_model} if work == "model" else {}

    def save_history(self) -> None:
        with contextlib.closing(self.start("idle", ["disk", "node"])) as server:
            server.wait()
            with post(server, completion(self.history + new_tokens(10), 0)) as reply:
                reply.read()

    def restore(self, server: Server) -> None:
        """Does what a client must do for a hit on disk."""

    def cached_tokens(self, event: Request, user: str) -> int:
        return int(event["kvasir"]["cached_tokens"][{"node": "remote", "new": "memory"}.get(user, user)])

    def progress(self, server: Server, work: str) -> float | None:
        name = "kvasir_image_encoder_seconds_total" if work == "image" else "kvasir_engine_computed_tokens_total"
        request = urllib.request.Request(f"{server.url}/metrics", headers={"Authorization": f"Bearer {USER_KEY}"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as reply:
            return sum(map(float, re.findall(rf"^{name}\b.* (\S+)$", reply.read().decode(), re.M)))


class LlamaServer(Kvasir):
    WORK_SLOTS = 4

    def start(self, work: str, stores: list[str]) -> Server:
        program, *own = self.options.llama
        context = max(self.options.history, 4000) // 256 * 256 + 512
        return engines.llama_server([program, "--slot-save-path", self.folder + os.sep, "--threads-http", "20", *own],
                                    self.options.model, len(os.sched_getaffinity(0)), None, context, 1 + self.WORK_SLOTS)

    def fields(self, work: str, client: int | None) -> Request:
        return {"id_slot": 0 if client is None else 1 + client % self.WORK_SLOTS}

    def save_history(self) -> None:
        if os.path.exists(f"{self.folder}/slot-{len(self.history)}"):
            return
        with contextlib.closing(self.start("idle", [])) as server:
            server.wait()
            server.answer(completion(self.history, 1, id_slot=0))
            server.post("/slots/0?action=save", {"filename": f"slot-{len(self.history)}"})

    def restore(self, server: Server) -> None:
        server.post("/slots/0?action=restore", {"filename": f"slot-{len(self.history)}"})

    def cached_tokens(self, event: Request, user: str) -> int:
        return int(event["timings"]["cache_n"])

    def progress(self, server: Server, work: str) -> float | None:
        return None


def ask(engine: Kvasir, server: Server, user: str, new_count: int) -> Sample:
    prompt, length = ([] if user == "new" else engine.history) + new_tokens(new_count), engine.options.answer
    begin = time.monotonic()
    if user == "disk":
        engine.restore(server)
    with post(server, completion(prompt, length, stream=True, **engine.fields("", None))) as reply:
        events = [(time.monotonic(), json.loads(line[5:])) for line in reply if line.startswith(b"data: {")]
    cached = engine.cached_tokens(events[-1][1], user)
    if cached < len(prompt) - new_count - 16:
        print(f"{USERS[user]} found only {cached} tokens there: {events[-1][1]}", file=sys.stderr)
    # A server keeps a waiting stream alive with empty events.
    first = next((at for at, event in events if any(choice["text"] for choice in event["choices"])), events[-2][0])
    return Sample(first - begin, (length - 1) / (events[-1][0] - first), len(prompt) - cached + length - 1)


def after_next_step(progress: Callable[[], float | None], check: Callable[[], None]) -> tuple[float, float]:
    """The time and the progress. Without a measure of progress, it returns at once."""
    before = progress()
    while (now := progress()) == before and before is not None:
        check()
        time.sleep(0.03)
    return time.monotonic(), now or 0


def visit(engine: Kvasir, work: str, users: list[str]) -> Iterator[tuple[str, Sample]]:
    """The users come to one new server, one after the other."""
    with contextlib.closing(engine.start(work, ["node" if "node" in users else "disk"])) as server:
        server.wait()
        ask(engine, server, "new", 40)  # The server warms up, and measures its speed.
        pause_s = engine.options.pause if work != "idle" else 0.3

        def progress() -> float | None:
            return engine.progress(server, work) if work != "idle" else None

        with busy_work.running(WORKS[work], server, engine.options.kvasir, lambda client: engine.fields(work, client)) as check:
            first = after_next_step(progress, check)
            time.sleep(pause_s)
            before = after_next_step(progress, check)
            rate = (before[1] - first[1]) / (before[0] - first[0])
            for user in users:
                time.sleep(random.uniform(0, pause_s))
                sample = ask(engine, server, user, 400 if user == "new" else 10)
                after = time.monotonic(), progress() or 0
                if rate > 0:
                    done = after[1] - before[1] - (0 if work == "image" else sample.computed_tokens)
                    sample.lost_s = after[0] - before[0] - done / rate
                before = after
                yield user, sample
        os.killpg(server.process.pid, signal.SIGKILL)


def measure(engine: Kvasir, works: list[str], users: list[str], samples: Samples) -> None:
    """One round. A hit on disk also brings the history into memory."""
    on_disk = [user for user in USERS if user != "node" and (user in users or (user == "disk" and "memory" in users))]
    for work in works:
        for group in filter(None, (on_disk, ["node"] if "node" in users else [])):
            for user, sample in visit(engine, work, group):
                print(f"{type(engine).__name__}, {WORKS[work].title}, {USERS[user]}: {sample.first_token_s:.2f} s", file=sys.stderr)
                samples[work, user].append(sample)


def report(name: str, samples: Samples) -> None:
    print(f"\n| {name} | the user has | TTFT, s | over idle | decode, tokens/s | over idle | the work loses, s |\n|{'---|' * 7}")
    for (work, user), own in samples.items():
        cells = [WORKS[work].title, USERS[user]]
        for figure in ("first_token_s", "tokens_per_s"):
            values = [getattr(sample, figure) for sample in own]
            idle = statistics.median(getattr(sample, figure) for sample in samples["idle", user])
            cells += [spread(values), f"{statistics.median(values) / idle:.2f}"]
        losses = [sample.lost_s for sample in own if sample.lost_s is not None]
        print(f"| {' | '.join(cells)} | {spread(losses) if losses else ''} |")


def parse_options() -> argparse.Namespace:
    def model(name: str) -> str:
        return os.path.abspath(name) if os.path.exists(name.partition(":")[0]) else name

    works = list(WORKS)[1:]
    parser = argparse.ArgumentParser(prog="./dev bench busy", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", nargs="?", type=model, default="HuggingFaceTB/SmolVLM-256M-Instruct", metavar="MODEL",
                        help="default: %(default)s; the work `image` needs a vision model")
    parser.add_argument("--other-model", default="HuggingFaceTB/SmolLM2-135M-Instruct", metavar="REPOSITORY", help="default: %(default)s")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM")
    parser.add_argument("--llama", type=shlex.split, metavar="'PROGRAM [OPTION...]'", help="also measure this llama-server; MODEL must be a GGUF file")
    parser.add_argument("--works", nargs="+", choices=works, default=works)
    parser.add_argument("--users", nargs="+", choices=list(USERS), default=list(USERS))
    parser.add_argument("--history", type=int, default=2000, help="the cached tokens of a hit (2000)")
    parser.add_argument("--answer", type=int, default=16, help="the tokens of the user's answer (16)")
    parser.add_argument("--pause", type=float, default=1, help="a user arrives within so many seconds; it should exceed a step (1)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=os.path.abspath, help="keeps the KV of one model for the next run")
    options = parser.parse_args()
    if options.history < 16 or options.answer < 2 or options.rounds < 1 or not options.pause > 0:
        parser.error("--history must be at least 16, --answer at least 2, and --rounds and --pause above 0")
    if options.llama and not os.path.isfile(options.model):
        parser.error("with --llama, MODEL must be a GGUF file; `kvasir quantize` makes one")
    options.kvasir = compare.program(options.kvasir)
    if options.llama:
        options.llama[0] = compare.program(options.llama[0])
    return options


def main() -> None:
    options = parse_options()
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))  # So that the servers are stopped.
    for model in [options.model, *([options.other_model] if "model" in options.works else [])]:
        if not os.path.isabs(model) and subprocess.run([options.kvasir, "pull", model], stdout=subprocess.DEVNULL).returncode:
            sys.exit(f"`kvasir pull {model}` failed")
    works = ["idle", *options.works]
    with tempfile.TemporaryDirectory() as temporary, contextlib.closing(engines.Node(options.kvasir, 4 << 30)) as node:
        node.wait()
        folder = options.folder or temporary
        os.makedirs(folder, exist_ok=True)
        plans = {"Kvasir": (Kvasir(options, folder, node), works, options.users)}
        if options.llama:
            plans["llama-server"] = (LlamaServer(options, folder, node), [work for work in works if WORKS[work].has_peer],
                                     [user for user in options.users if user != "node"])
        samples: dict[str, Samples] = {name: collections.defaultdict(list) for name in plans}
        for engine, _, users in plans.values():
            if set(users) - {"new"}:
                engine.save_history()
        for _ in range(options.rounds):
            for name, plan in plans.items():
                measure(*plan, samples[name])
    for name, own in samples.items():
        report(name, own)


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError, http.client.HTTPException) as error:
        sys.exit(str(error))
