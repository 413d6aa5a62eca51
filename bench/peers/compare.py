#!/usr/bin/env python3
"""Kvasir beside llama-server and its forks, OpenVINO GenAI and vLLM, as far as they are installed.

All engines get the same requests with random tokens, and take turns in each round, so that all find the machine equally
busy. The result is a Markdown table of medians and of ratios round by round. `./dev bench peers` calls this.

A model is a GGUF file, or a name for a released model's layers with random weights (shapes.py). The default is all of
these: qwen3.5-4b, qwen3.5-35b-a3b, gemma-4-26b-a4b, gpt-oss-20b. Each takes up to 4 GB of temporary files. The parts:

  model   for each model: prefill of 512 tokens, and sampled decode at batch sizes 1, 4 and 8 (llama-server)
  long    for each model: that prefill and single-stream decode after 8,000 and 32,000 cached tokens (llama-server)
  serve   the first file, 48 output tokens per request (llama-server, OpenVINO, vLLM)
            shared   16 requests, 8 at a time, with an uncached shared prefix of 600 tokens and 40 unique ones
            warm     8 more such requests at once
            unique   2 requests of 600 tokens, one at a time
  draft   the first file with --draft: single-stream speculative decoding, greedy and with default sampling (llama-server)
"""

import argparse
import contextlib
import functools
import importlib.util
import itertools
import json
import os
import pathlib
import random
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable

import engines
import report
import shapes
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
                print(f"round {turn + 1}, {report.label(case)}, {name}: {speed:.1f} tokens/s", file=sys.stderr, flush=True)


def started(starts: dict[str, Callable[[], Engine]], stack: contextlib.ExitStack) -> dict[str, Engine]:
    ready = {}
    for name, start in starts.items():
        print(f"starting {name}", file=sys.stderr, flush=True)
        engine = ready[name] = stack.enter_context(contextlib.closing(start()))
        engine.wait()
        engine.speed([{"prompt": list(range(1000 + i, 1040 + i)), "max_tokens": 4} for i in range(2)], 2)
    return ready


def random_tokens(source: random.Random, count: int) -> list[int]:
    return [source.randrange(1000, 30000) for _ in range(count)]


def prompt_speed(engine: Engine, cached: list[int], new: list[int]) -> float:
    prompts_a_second = engine.speed([{"prompt": cached + new, "max_tokens": 1}], 1)
    return prompts_a_second * max(len(new), engine.timings.get("prompt_n", 0))  # Cached tokens that it computes again count.


def answer_speed(engine: Engine, prompts: list[list[int]], length: int) -> float:
    """Only the last token of each prompt may be new. The temperature keeps random weights from repeating a token."""
    return engine.speed([{"prompt": prompt, "max_tokens": length, "temperature": 2, "top_k": 40, "top_p": 1, "min_p": 0,
                          "seed": prompt[-1]} for prompt in prompts], len(prompts))


def model_round(name: str, engine: Engine, turn: int) -> dict[str, float]:
    source = random.Random(turn)
    speeds = {f"{name}: prompt of 512": prompt_speed(engine, [], random_tokens(source, 512))}
    for count, case in ((1, "1 answer"), (4, "4 answers"), (8, "8 answers")):
        prompts = [random_tokens(source, 1) for _ in range(count)]
        speeds[f"{name}: {case}"] = answer_speed(engine, prompts, 48 if count == 1 else 24)
    return speeds


def compare_depths(name: str, ready: dict[str, Engine], options: argparse.Namespace, results: report.Results) -> None:
    """The text only grows, because a model with recurrent layers may have no state for an earlier token."""
    text = random_tokens(random.Random(0), max(options.depths) + 513 * options.rounds)

    def prompt(depth: int, engine: Engine, turn: int) -> dict[str, float]:
        start = depth + 512 * turn
        return {f"{name}: prompt behind {depth:,}": prompt_speed(engine, text[:start], text[start:start + 512])}

    def answer(depth: int, engine: Engine, turn: int) -> dict[str, float]:
        seconds = 48 / answer_speed(engine, [text[:depth + 512 * options.rounds + turn + 1]], 48)
        # A peer may go back to an earlier state and compute some of the prompt again. That does not count against it.
        return {f"{name}: answer behind {depth:,}": 48 / (seconds - engine.timings.get("prompt_ms", 0) / 1000)}

    for depth in sorted(options.depths):
        for engine in ready.values():
            prompt_speed(engine, [], text[:depth])
        for measure in (prompt, answer):
            take_turns({who: functools.partial(measure, depth, engine) for who, engine in ready.items()}, options.rounds, results)


def compare_model(model: str, options: argparse.Namespace, results: report.Results, long: bool) -> None:
    context, slots = (max(options.depths) + 513 * options.rounds + 256, 1) if long else (1024, 8)
    name = model if model in shapes.PERIODS else pathlib.Path(model).stem
    with contextlib.ExitStack() as stack:
        if model in shapes.PERIODS:
            model = os.path.join(stack.enter_context(tempfile.TemporaryDirectory()), f"{name}.gguf")
            shapes.write(name, pathlib.Path(model), long)
        starts: dict[str, Callable[[], Engine]] = {
            "Kvasir": functools.partial(engines.kvasir, options.kvasir, model, options.threads, None, context)}
        for peer, command in options.llama.items():
            # Copying each finished request to the peer's cache in memory would count as its time.
            starts[peer] = functools.partial(engines.llama_server, [*command, "--cache-ram", "0"], model, options.threads,
                                             None, context, slots)
        ready = started(starts, stack)
        if long:
            compare_depths(name, ready, options, results)
        else:
            take_turns({who: functools.partial(model_round, name, engine) for who, engine in ready.items()}, options.rounds, results)


def serve_round(engine: Engine, turn: int) -> dict[str, float]:
    tokens = functools.partial(random_tokens, random.Random(turn))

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
        "Kvasir": lambda: engines.kvasir(options.kvasir, model, threads, options.draft if draft else None, 2048)}
    if draft:
        starts["Kvasir without a draft"] = lambda: engines.kvasir(options.kvasir, model, threads, None, 2048)
    for command in list(options.llama.values())[:1]:
        starts["llama-server"] = functools.partial(engines.llama_server, command, model, threads,
                                                   options.draft if draft else None, 1024, 8)
    if not draft and options.openvino and options.openvino_model:
        starts["OpenVINO"] = lambda: engines.OpenVino(options.openvino, options.openvino_model, threads)
    if not draft and options.vllm and options.vllm_model:
        starts["vLLM"] = lambda: engines.vllm(options.vllm, options.vllm_model, threads, shlex.split(options.vllm_options))
    with contextlib.ExitStack() as stack:
        take_turns({name: functools.partial(draft_round if draft else serve_round, engine)
                    for name, engine in started(starts, stack).items()}, options.rounds, results)


def existing(path: str, advice: str = "") -> str:
    if not os.path.exists(path):
        raise ValueError(f"{path} does not exist{advice}")
    return os.path.abspath(path)


def program(name: str) -> str:
    if not (found := shutil.which(name)):
        raise ValueError(f"{name} is not an executable")
    return os.path.abspath(found)


def peer_command(text: str) -> tuple[str, list[str]]:
    name, _, rest = text.partition("=")
    with contextlib.suppress(ValueError):
        folder, *flags = shlex.split(rest)
        return name, [program(os.path.join(folder, "llama-server")), *flags]
    raise ValueError(f"--llama {text}: write NAME=FOLDER, with the folder that has llama-server")


def earlier_results(path: pathlib.Path | None) -> report.Results:
    if not path or not path.exists():
        return {}
    with contextlib.suppress(ValueError, TypeError, KeyError, AttributeError):
        results: report.Results = json.loads(path.read_text())
        report.table(results)
        return results
    raise ValueError(f"{path} is not from an earlier run; name another file")


def check(options: argparse.Namespace) -> None:
    """Also makes paths absolute, and fills in the defaults that depend on other options."""
    advice = f"; give a GGUF file or one of {', '.join(shapes.PERIODS)}"
    options.models = [model if model in shapes.PERIODS else existing(model, advice) for model in options.models]
    for key in ("draft", "openvino_model", "vllm_model", "kvasir", "openvino", "vllm"):
        if given := getattr(options, key):
            setattr(options, key, existing(given) if key == "draft" or key.endswith("_model") else program(given))
    has_file = options.models[0] not in shapes.PERIODS
    options.parts = options.parts or (["model", "serve", "draft"] if has_file else ["model"])
    if not has_file and {"serve", "draft"} & set(options.parts):
        raise ValueError("the parts `serve` and `draft` need a GGUF file as the first model")
    if options.parts == ["draft"] and not options.draft:
        raise ValueError("the part `draft` needs --draft")
    if min(options.rounds, options.threads, *options.depths) < 1:
        raise ValueError("--rounds, --threads and --depths must be at least 1")
    for depth, deeper in itertools.pairwise(sorted(options.depths)):
        if "long" in options.parts and (end := depth + 513 * options.rounds) >= deeper:
            raise ValueError(f"each round adds 513 tokens, so the next of --depths after {depth} must be more than {end}")
    for path in (options.json, options.chart):
        if path and (path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK)):
            raise ValueError(f"cannot write {path}; name a file in a folder that exists")
    options.earlier = earlier_results(options.json)
    options.llama = dict(map(peer_command, options.llama))
    if not options.llama and shutil.which("llama-server"):
        options.llama = {"llama.cpp": [program("llama-server")]}
    if not options.llama:
        print("left out: llama-server, which is not in PATH and needs --llama", file=sys.stderr)
    for peer in ("openvino", "vllm"):
        if "serve" in options.parts and not (getattr(options, peer) and getattr(options, f"{peer}_model")):
            print(f"left out: {peer}, which needs --{peer} and --{peer}-model", file=sys.stderr)


def read_options() -> argparse.Namespace:
    def python_with(package: str) -> str | None:
        return sys.executable if importlib.util.find_spec(package) else None

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("models", nargs="*", default=list(shapes.PERIODS), metavar="MODEL")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM", help="the program to measure")
    parser.add_argument("--draft", metavar="MODEL.gguf", help="a draft model with the vocabulary of the first one")
    parser.add_argument("--llama", action="append", default=[], metavar="NAME=FOLDER[ OPTION...]",
                        help="the llama-server of llama.cpp or of a fork; may be repeated (default: the one in PATH)")
    parser.add_argument("--openvino", default=python_with("openvino_genai"), metavar="PYTHON",
                        help="a Python that has openvino-genai")
    parser.add_argument("--openvino-model", metavar="FOLDER", help="the first model, from `optimum-cli export openvino`")
    parser.add_argument("--vllm", default=python_with("vllm"), metavar="PYTHON", help="a Python that has vllm")
    parser.add_argument("--vllm-model", metavar="FOLDER", help="the first model, as a Hugging Face folder")
    parser.add_argument("--vllm-options", default="", metavar="TEXT", help="for example '--dtype float32' without AVX-512")
    parser.add_argument("--parts", nargs="+", choices=["model", "long", "serve", "draft"],
                        help="default: model, and with a GGUF file also serve and draft")
    parser.add_argument("--depths", nargs="+", type=int, default=[8000, 32000], metavar="N",
                        help="cached tokens of `long`; the model's context must hold them and 513 for each round")
    parser.add_argument("--threads", type=int, default=len(os.sched_getaffinity(0)), help="for every engine")
    parser.add_argument("--rounds", type=int, default=3, help="how often each engine runs each case (3)")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE",
                        help="every round's figures. Cases that the file has and this run does not measure are kept")
    parser.add_argument("--chart", type=pathlib.Path, metavar="FILE.svg", help="the ratios to the best peer")
    options = parser.parse_args()
    try:
        check(options)
    except (OSError, ValueError) as error:
        parser.error(str(error))
    return options


def main() -> None:
    options = read_options()
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))  # So that the servers are stopped.
    results: report.Results = options.earlier
    for part in options.parts:
        for model in options.models if part in ("model", "long") else options.models[:1]:
            found: report.Results = {}
            if part in ("model", "long"):
                compare_model(model, options, found, long=part == "long")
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
