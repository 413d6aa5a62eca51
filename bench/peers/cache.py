#!/usr/bin/env python3
"""Prefix caching in Kvasir, with defaults and with --fast, beside llama-server and vLLM. `./dev bench cache` calls this.

All engines get the same tokens of real text, decode greedily, and run one at a time. The cases:

  prompt  time to first token (TTFT) of 8,000 tokens: cold, again, after a restart, on a second server, and from
          starting the program. Only the first round has the cold prefill; the others use its KV. Kvasir also loads it
          from disk on a busy server, at a random moment of another client's long prefill
  burst   16 clients arrive together with a cold prefix of 4,000 tokens and 32 of their own; each gets 32 tokens
  agents  8 agents take 4 turns each, in rotation, with KV memory for 4 of them. Each begins with 500 tokens of its
          own; each turn decodes 8 tokens, which the next prompt replaces with 64 more of the text

Starting a server is timed only in that one row, and the page cache stays warm. The engines:

  Kvasir        has its defaults: Q8_0, n-gram speculation and a disk cache. The second server loads from a storage node
                over loopback TCP. The run fails if caching changes a log-probability in `prompt`.
  llama-server  has the same Q8_0 weights. This script saves its slot, untimed, and restores it from a local file in each
                new server, timed. `burst` gets one slot, so that the prefix is computed once. `agents` gets four, and
                keeps its prompt cache in RAM on top of them; the option --cache-ram 0 takes that away.
  vLLM          has the original weights and prefix caching, but no KV connector, so its KV ends with the process.

With --json, each engine's case is saved when it ends, and the next run measures only what is missing.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import json
import os
import pathlib
import random
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator
from typing import Any

import busy_work
import cache_report
import compare
from cache_engines import CLIENT_COUNT, Contender, Kvasir, LlamaServer, Setup, Vllm
from cache_report import Figures, Runs
from engines import Server

TEXTS = [f"/usr/share/common-licenses/{name}" for name in ("GPL-3", "GFDL-1.3", "MPL-2.0", "Apache-2.0")]
AGENT_COUNT, TURN_COUNT = 8, 4
Rounds = Generator[Figures, None, None]  # Measures one more round each time.


@dataclasses.dataclass(frozen=True)
class Workload:
    tokens: list[int]
    scale: float

    def size(self, tokens: int) -> int:
        return max(1, round(tokens * self.scale))

    def text(self, start: int, count: int) -> list[int]:
        if start + count > len(self.tokens):
            sys.exit(f"the text has only {len(self.tokens)} tokens; give more with --text, or lower --scale")
        return self.tokens[start:start + count]


def context_for(tokens: int) -> int:
    """llama-server rounds a slot up to a multiple of 256 tokens, so all engines get that much."""
    return (tokens // 256 + 1) * 256


@contextlib.contextmanager
def running(contender: Contender, setup: Setup) -> Iterator[Server]:
    with contextlib.closing(contender.start(setup)) as server:
        compare.warm_up(server)
        time.sleep(1)  # Kvasir touches its KV memory while it is idle, and llama-server before it is ready.
        yield server


def ask(server: Server, prompt: list[int], length: int, **fields: int) -> Any:
    reply = server.answer({"prompt": prompt, "max_tokens": length, "temperature": 0, **fields})
    if reply["usage"]["completion_tokens"] != length:
        server.fail(f"did not generate {length} tokens: {reply['usage']}")
    return reply


def computed(reply: Any) -> int:
    if "timings" in reply:
        return int(reply["timings"]["prompt_n"])
    usage = reply["usage"]
    return int(usage["prompt_tokens"] - (usage.get("prompt_tokens_details") or {}).get("cached_tokens", 0))


def since(begin: float, replies: list[Any]) -> dict[str, float]:
    return {"seconds": time.monotonic() - begin, "computed": sum(map(computed, replies))}


def prompt_rounds(contender: Contender, work: Workload) -> Rounds:
    prompt = work.text(0, work.size(8000))
    figures: Figures = {}
    answers = []

    def measure(row: str, server: Server, restores: bool = False, begin: float | None = None) -> None:
        begin = begin or time.monotonic()
        if restores:
            contender.restore(server)
        reply = ask(server, prompt, 1, **({"logprobs": 5} if contender.is_exact else {}))
        figures[f"TTFT of {len(prompt):,} tokens, {row}"] = since(begin, [reply])
        answers.append(reply["choices"])
        if contender.is_exact and answers[-1] != answers[0]:
            server.fail(f"answered {answers[-1]} {row}, but {answers[0]} at first")

    with tempfile.TemporaryDirectory() as folder, contender.shared_store(len(prompt)) as node:
        setup = Setup(folder, context_for(len(prompt) + 1))
        with running(contender, dataclasses.replace(setup, node=node)) as server:
            measure("cold", server)
            contender.save(server)
        while True:
            with running(contender, setup) as server:
                measure("after a restart", server, restores=True)
                measure("again", server)
            with running(contender, dataclasses.replace(setup, node=node, is_second=True)) as server:
                measure("on a second server", server, restores=True)
            if isinstance(contender, Kvasir):
                other = busy_work.Work("a long prefill", lambda: busy_work.completion(random.choices(work.tokens, k=work.size(4000)), 1))
                with running(contender, setup) as server, busy_work.running(other, server, "", lambda _: {}):
                    time.sleep(random.uniform(4, 8) * min(1, work.scale))
                    measure("on a busy server", server)
            begin = time.monotonic()
            with contextlib.closing(contender.start(setup)) as server:
                server.wait()
                measure("from starting the program", server, restores=True, begin=begin)
            yield dict(figures)
            figures.clear()


def burst_case(contender: Contender, work: Workload, folder: str) -> Figures:
    shared, own, length = work.size(4000), work.size(32), work.size(32)
    prompts = [work.text(0, shared) + work.text(shared + own * client, own) for client in range(CLIENT_COUNT)]
    with (concurrent.futures.ThreadPoolExecutor(CLIENT_COUNT) as pool,
          running(contender, Setup(folder, context_for(shared + own + length))) as server):
        begin = time.monotonic()
        replies = list(pool.map(lambda prompt: ask(server, prompt, length), prompts))
        return {f"{CLIENT_COUNT} clients, one cold prefix of {shared:,} tokens": since(begin, replies)}


def agents_case(contender: Contender, work: Workload, folder: str) -> Figures:
    first, step, length = work.size(500), work.size(64), work.size(8)
    last = first + step * (TURN_COUNT - 1)
    prompts = [work.text(agent * last, first + step * turn) for turn in range(TURN_COUNT) for agent in range(AGENT_COUNT)]
    with running(contender, Setup(folder, context_for(last + length), max_contexts=AGENT_COUNT // 2)) as server:
        begin = time.monotonic()
        replies = [ask(server, prompt, length) for prompt in prompts]
        return {f"{AGENT_COUNT} agents in turns, KV memory for {AGENT_COUNT // 2}": since(begin, replies)}


def from_nothing(case: Callable[[Contender, Workload, str], Figures], contender: Contender, work: Workload) -> Rounds:
    while True:
        with tempfile.TemporaryDirectory() as folder:
            figures = case(contender, work, folder)
        yield figures


CASES: dict[str, Callable[[Contender, Workload], Rounds]] = {
    "prompt": prompt_rounds, "burst": functools.partial(from_nothing, burst_case),
    "agents": functools.partial(from_nothing, agents_case)}


def contenders(options: argparse.Namespace) -> dict[str, Contender]:
    found: dict[str, Contender] = {"Kvasir": Kvasir(options, fast=False), "Kvasir --fast": Kvasir(options, fast=True)}
    for text in options.llama:
        name, _, command = text.partition("=")
        if not name or name in found or not command.strip():
            raise ValueError(f"--llama {text}: write NAME=PROGRAM, with a name of its own")
        program, *flags = shlex.split(command)
        found[name] = LlamaServer(options, [compare.program(program), *flags])
    if options.vllm:
        options.vllm = compare.program(options.vllm)
        found["vLLM"] = Vllm(options)
    if unknown := set(options.only or ()) - set(found):
        raise ValueError(f"--only {min(unknown)}: the engines are {', '.join(found)}")
    return {name: found[name] for name in options.only or found}


def settings(options: argparse.Namespace) -> dict[str, Any]:
    """Runs can share a table only if these are equal."""
    return {key: getattr(options, key) for key in ("model", "text", "scale", "threads")}


def earlier_runs(options: argparse.Namespace) -> Runs:
    if not options.json or not options.json.exists():
        return {case: {} for case in CASES}
    with contextlib.suppress(json.JSONDecodeError, TypeError, KeyError):
        saved = json.loads(options.json.read_text())
        if saved["settings"] != settings(options):
            raise ValueError(f"{options.json} was measured with {saved['settings']}; use these settings, or another file")
        return {case: saved["runs"][case] for case in CASES}
    raise ValueError(f"{options.json} is not from an earlier run; name another file")


def save(options: argparse.Namespace, runs: Runs) -> None:
    partial = pathlib.Path(f"{options.json}.part")
    partial.write_text(json.dumps({"settings": settings(options), "runs": runs}, indent=1))
    partial.replace(options.json)


def prepare(options: argparse.Namespace, folder: str, needs_gguf: bool) -> Workload:
    """Fetches the model, and adds to the options what the engines must know about it."""
    def kvasir(*arguments: str, text: bytes = b"") -> str:
        done = subprocess.run([options.kvasir, *arguments], input=text, stdout=subprocess.PIPE)
        if done.returncode:
            sys.exit(f"`kvasir {' '.join(arguments)}` failed")
        return done.stdout.decode().strip()

    is_file = os.path.isfile(options.model)
    options.gguf = options.default_model = options.model if is_file else f"{options.model}:Q8_0"
    if not os.path.exists(options.model):
        options.gguf = kvasir("pull", options.default_model)
    elif needs_gguf and not is_file:
        options.gguf = os.path.join(folder, "model.gguf")
        kvasir("quantize", options.model, options.gguf, "Q8_0")
    options.token_bytes = json.loads(kvasir("inspect", options.default_model, "--json"))["kv_bytes_per_token"]
    text = b"\n".join(pathlib.Path(path).read_bytes() for path in options.text)
    return Workload(json.loads(kvasir("tokenize", options.default_model, text=text)), options.scale)


def read_options() -> tuple[argparse.Namespace, dict[str, Contender], Runs]:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", nargs="?", default="HuggingFaceTB/SmolLM3-3B", metavar="MODEL",
                        help="a model with full attention: a repository or folder of safetensors (%(default)s), "
                             "or a GGUF file, whose weights --fast does not change")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM", help="the program to measure")
    parser.add_argument("--llama", action="append", default=[], metavar="NAME=PROGRAM",
                        help="the llama-server of llama.cpp or of a fork, with any options; may be repeated")
    parser.add_argument("--vllm", metavar="PYTHON", help="a Python that has vllm")
    parser.add_argument("--vllm-options", default="", metavar="TEXT", help="for example '--dtype float32' without AVX-512")
    parser.add_argument("--cases", nargs="+", choices=list(CASES), default=list(CASES), help="default: all")
    parser.add_argument("--only", action="append", metavar="NAME", help="measure only this engine; may be repeated")
    parser.add_argument("--text", nargs="+", default=TEXTS, metavar="FILE", help="default: four of Debian's licence texts")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies all numbers of tokens, for a trial (1)")
    parser.add_argument("--threads", type=int, default=len(os.sched_getaffinity(0)), help="for every engine")
    parser.add_argument("--rounds", type=int, default=3, help="including saved ones (3); 0 only reports those")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="every round's figures")
    parser.add_argument("--again", action="store_true", help="discard the saved rounds of the chosen cases and engines")
    parser.add_argument("--chart", type=pathlib.Path, metavar="FILE.svg", help="a picture of the first engine's TTFTs")
    parser.add_argument("--title", help="of the picture (the model and the threads)")
    options = parser.parse_args()
    try:
        if not 0 < options.scale < 1000 or options.threads < 1 or options.rounds < 0:
            raise ValueError("--scale must lie between 0 and 1000, --threads be at least 1, and --rounds at least 0")
        compare.check_writable(options.json, options.chart)
        options.kvasir = compare.program(options.kvasir)
        options.text = [compare.existing(path, "; name a text with --text") for path in options.text]
        if folders := list(filter(os.path.isdir, options.text)):
            raise ValueError(f"--text {folders[0]} is a folder; name the files in it")
        if os.path.exists(options.model) or options.model.endswith(".gguf"):
            options.model = os.path.abspath(compare.existing(options.model))
        runs = earlier_runs(options)
        if options.rounds == 0 and not cache_report.names(runs):
            raise ValueError("--rounds 0 has no saved rounds to report; name the file of an earlier run with --json")
        if options.chart and not any(runs["prompt"].values()) and ("prompt" not in options.cases or options.rounds == 0):
            raise ValueError("--chart needs the case `prompt`")
        return options, contenders(options), runs
    except (OSError, ValueError) as error:
        parser.error(str(error))


def measure_missing(options: argparse.Namespace, chosen: dict[str, Contender], runs: Runs) -> None:
    if options.again:
        for case in options.cases:
            runs[case] |= {name: [] for name in chosen}
    # The order of the engines alternates, so that all find the machine equally busy.
    missing = [(case, name) for turn in range(options.rounds) for case in options.cases
               for name in list(chosen)[::-1 if turn % 2 else 1] if len(runs[case].get(name, [])) <= turn]
    if not missing:
        return
    with tempfile.TemporaryDirectory() as models, contextlib.ExitStack() as stack:
        work = prepare(options, models, any(isinstance(chosen[name], LlamaServer) for _, name in missing))
        rounds = {(case, name): stack.enter_context(contextlib.closing(CASES[case](chosen[name], work)))
                  for case, name in set(missing)}
        for case, name in missing:
            figures = next(rounds[case, name])
            runs[case].setdefault(name, []).append(figures)
            if options.json:
                save(options, runs)
            for row, values in figures.items():
                print(f"{name}: {row}: {values['seconds']:.2f} s, {values['computed']} computed", file=sys.stderr, flush=True)


def main() -> None:
    options, chosen, runs = read_options()
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))  # So that the servers are stopped.
    measure_missing(options, chosen, runs)
    print(cache_report.table(runs))
    if options.chart:
        title = options.title or f"Time to first token: {os.path.basename(options.model)}, --threads {options.threads}"
        options.chart.write_text(cache_report.chart(runs, title))


if __name__ == "__main__":
    main()
