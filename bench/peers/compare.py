#!/usr/bin/env python3
"""Kvasir beside llama.cpp, llama-server, OpenVINO GenAI and vLLM, as far as they are installed.

All engines take turns in each round, so that all find the machine equally busy. The result is a Markdown table of
medians and of ratios round by round. `./dev bench peers` calls this. The parts:

  model   for each GGUF file: a prompt of 512 tokens, one answer, eight answers (llama-batched-bench)
  serve   the first file, answers of 48 tokens (llama-server, OpenVINO, vLLM)
            shared   16 requests, 8 at a time, with 600 shared and 40 own tokens; the shared ones are new
            warm     8 more such requests at once
            unique   2 requests of 600 tokens, one at a time
  draft   the first file with --draft: one answer, greedy and with the default sampling (llama-server)
"""

import argparse
import contextlib
import functools
import importlib.util
import json
import os
import pathlib
import random
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Callable

import engines
import report
from engines import Engine, Request

QUESTIONS = ["Explain how a refrigerator works.", "Write a Python function that merges two sorted lists.",
             "Write a short letter that invites a friend to a garden party."]
SAMPLING = {"temperature": 0.8, "top_k": 40, "top_p": 0.95, "min_p": 0.05}  # The defaults of both servers.
Measure = Callable[[int], dict[str, float]]  # From the number of a round to tokens a second, by case.


def take_turns(measures: dict[str, Measure], rounds: int, results: report.Results) -> None:
    for turn in range(rounds):
        for name in list(measures)[::-1 if turn % 2 else 1]:
            time.sleep(0.5)  # The threads of the previous engine stop spinning.
            for case, speed in measures[name](turn).items():
                results.setdefault(case, {}).setdefault(name, []).append(speed)
                print(f"round {turn + 1}, {case}, {name}: {speed:.1f} tokens/s", file=sys.stderr, flush=True)


def compare_models(options: argparse.Namespace, results: report.Results) -> None:
    def measure(run: Callable[[str, int], tuple[float, float, float]], model: str, _turn: int) -> dict[str, float]:
        cases = [f"{pathlib.Path(model).stem}: {case}" for case in ("prompt of 512", "1 answer", "8 answers")]
        return dict(zip(cases, run(os.path.abspath(model), options.threads)))

    runs = {"Kvasir": functools.partial(engines.bench_kvasir, os.path.abspath(shutil.which(options.kvasir) or ""))}
    for name, (folder, *flags) in options.llama.items():
        if program := shutil.which("llama-batched-bench", path=folder):
            runs[name] = functools.partial(engines.bench_llama, [os.path.abspath(program), *flags])
    for model in options.models:
        take_turns({name: functools.partial(measure, run, model) for name, run in runs.items()}, options.rounds, results)


def serve_round(engine: Engine, turn: int) -> dict[str, float]:
    source = random.Random(turn)

    def tokens(count: int) -> list[int]:
        return [source.randrange(1000, 30000) for _ in range(count)]

    def speed(prompts: list[list[int]], at_once: int) -> float:
        return engine.speed([{"prompt": prompt, "max_tokens": 48, "temperature": 0} for prompt in prompts], at_once)

    start = tokens(600)
    return {"serving: shared": speed([start + tokens(40) for _ in range(16)], 8),
            "serving: warm": speed([start + tokens(40) for _ in range(8)], 8),
            "serving: unique": speed([tokens(600) for _ in range(2)], 1)}


def draft_round(engine: Engine, turn: int) -> dict[str, float]:
    messages = [{"role": "user", "content": QUESTIONS[turn % len(QUESTIONS)]}]
    request: Request = {"messages": messages, "max_tokens": 96, "seed": turn + 1}
    return {"with a draft: greedy": engine.speed([{**request, "temperature": 0}], 1),
            "with a draft: sampled": engine.speed([{**request, **SAMPLING}], 1)}


def compare_servers(options: argparse.Namespace, results: report.Results, draft: bool) -> None:
    model, threads = options.models[0], options.threads
    starts: dict[str, Callable[[], Engine]] = {
        "Kvasir": lambda: engines.kvasir(options.kvasir, model, threads, options.draft if draft else None)}
    if draft:
        starts["Kvasir without a draft"] = lambda: engines.kvasir(options.kvasir, model, threads, None)
    for folder, *_ in options.llama.values():
        if program := shutil.which("llama-server", path=folder):
            starts.setdefault("llama-server", functools.partial(engines.llama_server, program, model, threads,
                                                                options.draft if draft else None))
    if not draft and options.openvino and options.openvino_model:
        starts["OpenVINO"] = lambda: engines.OpenVino(options.openvino, options.openvino_model, threads)
    if not draft and options.vllm and options.vllm_model:
        starts["vLLM"] = lambda: engines.vllm(options.vllm, options.vllm_model, threads, shlex.split(options.vllm_options))
    with contextlib.ExitStack() as stack:
        measures: dict[str, Measure] = {}
        for name, start in starts.items():
            print(f"starting {name}", file=sys.stderr, flush=True)
            engine = stack.enter_context(contextlib.closing(start()))
            engine.wait()
            engine.speed([{"prompt": list(range(1000 + i, 1040 + i)), "max_tokens": 4} for i in range(2)], 2)
            measures[name] = functools.partial(draft_round if draft else serve_round, engine)
        take_turns(measures, options.rounds, results)


def read_options() -> argparse.Namespace:
    def python_with(package: str) -> str | None:
        return sys.executable if importlib.util.find_spec(package) else None

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("models", nargs="+", metavar="MODEL.gguf")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM", help="the program to measure")
    parser.add_argument("--draft", metavar="MODEL.gguf", help="a small model with the vocabulary of the first one")
    parser.add_argument("--llama", action="append", default=[], metavar="NAME=FOLDER[ OPTION...]",
                        help="the programs of llama.cpp or of a fork; may be repeated (default: those in PATH)")
    parser.add_argument("--openvino", default=python_with("openvino_genai"), metavar="PYTHON",
                        help="a Python that has openvino-genai")
    parser.add_argument("--openvino-model", metavar="FOLDER", help="the first model, from `optimum-cli export openvino`")
    parser.add_argument("--vllm", default=python_with("vllm"), metavar="PYTHON", help="a Python that has vllm")
    parser.add_argument("--vllm-model", metavar="FOLDER", help="the first model, as the hub has it")
    parser.add_argument("--vllm-options", default="", metavar="TEXT", help="for example '--dtype float32' without AVX-512")
    parser.add_argument("--parts", nargs="+", choices=["model", "serve", "draft"], default=["model", "serve", "draft"])
    parser.add_argument("--threads", type=int, default=len(os.sched_getaffinity(0)), help="for every engine")
    parser.add_argument("--rounds", type=int, default=3, help="how often each engine runs each case (3)")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE",
                        help="every round's figures. Cases that the file has and this run does not measure are kept")
    parser.add_argument("--chart", type=pathlib.Path, metavar="FILE.svg", help="the ratios to the best peer")
    options = parser.parse_args()
    for path in (*options.models, options.draft, options.openvino_model, options.vllm_model):
        if path and not os.path.exists(path):
            parser.error(f"{path} does not exist")
    for program in (options.kvasir, options.openvino, options.vllm):
        if program and not shutil.which(program):
            parser.error(f"{program} is no program")
    if min(options.rounds, options.threads) < 1:
        parser.error("--rounds and --threads must be at least 1")
    if options.parts == ["draft"] and not options.draft:
        parser.error("the part `draft` needs --draft")
    for peer, python, folder in (("openvino", options.openvino, options.openvino_model),
                                 ("vllm", options.vllm, options.vllm_model)):
        if not python or not folder:
            print(f"left out: {peer}, which needs --{peer} and --{peer}-model", file=sys.stderr)
    try:
        options.earlier = json.loads(options.json.read_text()) if options.json and options.json.exists() else {}
    except ValueError as error:
        parser.error(f"{options.json} is not from an earlier run ({error}); name another file")
    builds = {name: shlex.split(rest) for name, _, rest in (text.partition("=") for text in options.llama)}
    for name, words in builds.items():
        if not words or not os.path.isdir(words[0]):
            parser.error(f"--llama {name}: write NAME=FOLDER, with the folder that has llama-batched-bench")
    options.llama = builds or {"llama.cpp": [os.environ.get("PATH", "")]}
    return options


def main() -> None:
    options = read_options()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # So that the servers are stopped.
    results: report.Results = options.earlier
    for part in options.parts:
        found: report.Results = {}
        if part == "model":
            compare_models(options, found)
        elif part == "serve" or options.draft:
            compare_servers(options, found, draft=part == "draft")
        results.update(found)
        if options.json:
            options.json.write_text(json.dumps(results, indent=1))
    print(report.table(results))
    if options.chart:
        options.chart.write_text(report.chart(results))


if __name__ == "__main__":
    main()
