#!/usr/bin/env python3
"""Finds how many chat users a server can serve, with NVIDIA's AIPerf.

Each user holds chats of several turns behind a shared system prompt, and pauses between turns. A turn is good if it meets
--ttft and --speed; refused and unfinished turns are not. The capacity is the most users with 90 % good turns.
Without --url, it starts Kvasir with its defaults, and a further server for each --serve, --llama and --vllm.
Without --users, it searches for each server's capacity until that is known within a quarter, and then tries three times as many.
"""

import argparse
import contextlib
import functools
import math
import os
import pathlib
import random
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator

import chat_users
import compare
import engines
from chat_users import Point
from svg_chart import MUTED, Chart

COLOURS = ("#1f6feb", "#8250df", "#1a7f37", "#d1570f", "#66707e", "#bf3989")
Start = Callable[[int], contextlib.AbstractContextManager[str]]  # Gives the URL of a server for so many users.


@contextlib.contextmanager
def kvasir(options: argparse.Namespace, more: list[str], _users: int) -> Iterator[str]:
    # Unlike a folder or a repository, a GGUF file is not converted by --fast alone.
    model = options.model + ":R8" * ("--fast" in more and os.path.isfile(options.model))
    with tempfile.TemporaryDirectory() as disk:
        cache = [] if "--no-enable-prefix-caching" in more else ["--kv-disk", disk]
        with contextlib.closing(engines.Server([options.kvasir, "serve", model, *cache, *more])) as server:
            server.wait()
            yield server.url


def context_tokens(options: argparse.Namespace) -> int:
    """Twice the longest chat, since the questions' sizes vary with the tokenizer."""
    return int(options.shared + 2 * options.turns * (options.question + options.answer + 16))


@contextlib.contextmanager
def llama(options: argparse.Namespace, command: list[str], users: int) -> Iterator[str]:
    threads = len(os.sched_getaffinity(0))
    with contextlib.closing(engines.llama_server(command, options.model, threads, None, context_tokens(options), users)) as server:
        server.wait()
        yield server.url


def vllm(options: argparse.Namespace, command: list[str], stack: contextlib.ExitStack) -> Start:
    """vLLM needs minutes to compile a model, so one server takes all points, and idles during those of the others."""
    python, folder, *more = command
    settings = ["--served-model-name", options.model, "--max-model-len", str(context_tokens(options)), "--max-num-seqs", "256",
                "--kv-cache-memory-bytes", str(4 << 30)]
    server = engines.vllm(compare.program(python), compare.existing(folder), len(os.sched_getaffinity(0)), [*settings, *more])
    stack.enter_context(contextlib.closing(server)).wait()
    return lambda _: contextlib.nullcontext(server.url)


def start_servers(options: argparse.Namespace, stack: contextlib.ExitStack) -> dict[str, Start]:
    if options.url:
        return {options.url: lambda _: contextlib.nullcontext(options.url.rstrip("/").removesuffix("/v1"))}
    options.kvasir = compare.program(options.kvasir)
    if not os.path.isabs(options.model) and subprocess.run([options.kvasir, "pull", options.model], stdout=subprocess.DEVNULL).returncode:
        sys.exit(f"`kvasir pull {options.model}` failed")
    servers: dict[str, Start] = {"Kvasir": functools.partial(kvasir, options, [])}
    for more in options.serve:
        servers[shlex.join(["Kvasir", *more])] = functools.partial(kvasir, options, more)
    for program, *more in options.llama:
        servers[shlex.join(["llama-server", *more])] = functools.partial(llama, options, [compare.program(program), *more])
    for command in options.vllm:
        servers[shlex.join(["vLLM", *command[2:]])] = vllm(options, command, stack)
    return servers


def capacity_of(points: list[Point]) -> int:
    return max((point.users for point in points if point.is_served), default=0)


def next_in_search(points: list[Point]) -> int | None:
    """Quadruples the users until a point fails, bisects, and ends with three times the capacity."""
    served = capacity_of(points)
    beyond = [point.users for point in points if point.users > served]
    if not beyond:
        return 4 * max(1, served)
    if served == 0:
        return min(beyond) // 2 or None
    if min(beyond) > max(served + 1, 1.25 * served):
        return round(math.sqrt(served * min(beyond)))
    return 3 * served if max(beyond) < 3 * served else None


def next_in_list(counts: list[int], points: list[Point]) -> int | None:
    """A server drops out when it has failed twice in a row."""
    has_failed_twice = [point.is_served for point in points[-2:]] == [False, False]
    return None if has_failed_twice or len(points) == len(counts) else counts[len(points)]


def measure(options: argparse.Namespace, servers: dict[str, Start]) -> dict[str, list[Point]]:
    """The servers take turns, so that a slow spell of the machine does not fall on one alone. Sorts the points by users."""
    next_count = functools.partial(next_in_list, options.users) if options.users else next_in_search
    curves: dict[str, list[Point]] = {name: [] for name in servers}
    print(f"| server | users | good turns | a minute | median TTFT, s | median tokens/s | AIPerf's processor time, s |\n|{'---|' * 7}")
    while counts := {name: users for name, points in curves.items() if (users := next_count(points))}:
        seed = random.randrange(1 << 31)  # A running server must not know the questions.
        for name, users in counts.items():
            with servers[name](users) as url:
                point = chat_users.measure(options, url, users, seed)
            curves[name].append(point)
            print(f"| {name} | {users} | {point.good_turns} of {point.turns} | {point.good_turns * 60 / options.seconds:.0f} | "
                  f"{point.median_ttft_s:.2f} | {point.median_speed:.1f} | {point.tool_s:.1f} |", flush=True)
    return {name: sorted(points, key=lambda point: point.users) for name, points in curves.items()}


def verdict(name: str, points: list[Point]) -> str:
    users = capacity_of(points)
    if users == 0 and points[0].users > 1:
        return f"{name}: fewer than {points[0].users} users"
    misses = "".join(f", but not {point.users}" for point in points if point.users < users and not point.is_served)
    return f"{name}: {'at least ' if points[-1].is_served else ''}{users} user{'' if users == 1 else 's'}{misses}"


def draw(options: argparse.Namespace, curves: dict[str, list[Point]]) -> Chart:
    everything = [point for points in curves.values() for point in points]
    most_users = max(point.users for point in everything)
    top = 20 * (1 + int(max(point.good_turns for point in everything) * 60 / options.seconds / 20))
    chart = Chart(720, 380)
    chart.text(20, 26, f"Good turns a minute: first token within {options.ttft:g} s, then {options.speed:g} tokens/s", font_weight="bold")
    for line in range(5):
        chart.line([(60, 325 - 70 * line), (700, 325 - 70 * line)])
        chart.text(52, 329 - 70 * line, f"{top * line // 4}", text_anchor="end", fill=MUTED)
    for users in range(0, most_users + 1, next(step for step in (1, 2, 5, 10, 20, 50, 100, 1000) if 12 * step >= most_users)):
        chart.text(60 + 630 * users / most_users, 345, str(users), text_anchor="middle", fill=MUTED)
    chart.text(380, 368, "users; at filled points, 90 % of the turns are good", text_anchor="middle", fill=MUTED)
    for number, (name, points) in enumerate(curves.items()):
        colour = COLOURS[number % len(COLOURS)]
        places = [(60 + 630 * point.users / most_users, 325 - 280 * point.good_turns * 60 / options.seconds / top) for point in points]
        chart.line(places, colour, stroke_width=2)
        for point, (x, y) in zip(points, places, strict=True):
            chart.add("circle", cx=x, cy=y, r=4, stroke=colour, fill=colour if point.is_served else "#fff")
        chart.text(700, 64 + 18 * number, (verdict(name, points), colour), text_anchor="end")
    return chart


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev bench capacity", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    small = "HuggingFaceTB/SmolLM2-135M-Instruct"
    parser.add_argument("model", nargs="?", default=small, metavar="MODEL", help="with --url, its name there (%(default)s)")
    parser.add_argument("--url", help="measure only this running server; its key is read from KVASIR_API_KEY")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM")
    parser.add_argument("--serve", type=shlex.split, action="append", default=[], metavar="'OPTION...'",
                        help="also measure Kvasir with these options, as in --serve='--min-speed 10'")
    parser.add_argument("--llama", type=shlex.split, action="append", default=[], metavar="'PROGRAM [OPTION...]'",
                        help="also measure this llama-server, with a slot for each user; MODEL must be a GGUF file")
    parser.add_argument("--vllm", type=shlex.split, action="append", default=[], metavar="'PYTHON FOLDER [OPTION...]'",
                        help="also measure the vLLM of this Python, with the model as a Hugging Face folder")
    parser.add_argument("--tokenizer", default=small, metavar="REPOSITORY", help="sizes the questions (%(default)s)")
    parser.add_argument("--users", type=int, nargs="+", default=[], metavar="N",
                        help="try these counts, until a server has failed twice in a row")
    numbers = {"ttft": (3.0, "a good turn's longest TTFT, in seconds"), "speed": (10.0, "its lowest decode speed, in tokens/s"),
               "shared": (600, "tokens of the system prompt"), "question": (40, "tokens of a question"),
               "answer": (40, "tokens of an answer"), "turns": (6, "turns of a chat"), "pause": (4.0, "mean seconds between turns"),
               "ramp": (20.0, "seconds in which the users arrive"), "seconds": (60.0, "seconds after that, whose turns count")}
    for name, (default, meaning) in numbers.items():
        parser.add_argument(f"--{name}", type=type(default), default=default, metavar="N", help=f"{meaning} ({default:g})")
    parser.add_argument("--chart", type=pathlib.Path, default="build/capacity.svg", metavar="FILE", help="(%(default)s)")
    options = parser.parse_args()
    for name in numbers:
        if not (least := int(name in ("answer", "turns"))) < getattr(options, name) < 1e9:
            parser.error(f"--{name} must be a number above {least}")
    options.users = sorted(set(options.users))
    if options.users and options.users[0] < 1:
        parser.error("--users must be at least 1")
    if options.url and (options.serve or options.llama or options.vllm):
        parser.error("--url measures one running server; leave out --serve, --llama and --vllm")
    if options.llama and not os.path.isfile(options.model):
        parser.error("--llama needs a GGUF file as MODEL; `kvasir quantize` makes such a file")
    if [] in options.llama or any(len(command) < 2 for command in options.vllm):
        parser.error("--llama needs a program, and --vllm a Python and a folder")
    if options.url and not options.url.startswith(("http://", "https://")):
        parser.error("--url must begin with http:// or https://")
    if not options.url and os.path.exists(options.model.partition(":")[0]):
        options.model = os.path.abspath(options.model)
    options.api_key = os.environ.get("KVASIR_API_KEY") or "none"
    return options


def main() -> None:
    options = parse_options()
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))  # So that the servers are stopped.
    options.chart.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        curves = measure(options, start_servers(options, stack))
    print("\nThe most users with 90 % good turns:", *(verdict(*curve) for curve in curves.items()), sep="\n  ")
    options.chart.write_text(str(draw(options, curves)))
    print(f"The chart is {options.chart}")


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError) as error:
        sys.exit(str(error))
