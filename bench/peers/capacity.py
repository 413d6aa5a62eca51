#!/usr/bin/env python3
"""Finds how many users a server can serve, with NVIDIA's AIPerf.

A turn is good if it meets --ttft and --speed; refused and unfinished turns are
not. The capacity is the most users with 90 % good turns. Without --users, it
searches for each server's capacity until that is known within a quarter.
The workloads:

  chats      Each user holds short chats behind a shared system prompt, and
             pauses between turns. All fit in memory.
  returning  Each user comes back to a long history that was sent beforehand.
             Every server has KV memory for --kv-tokens, which a few users
             fill. Kvasir also runs after a restart and without its disk cache,
             and llama-server also with a slot for each user.
  summaries  Four clients send new texts without a pause, so no cache can help.
             The result is answers a minute.

Without --url, it starts Kvasir with its defaults but without speculation, and
a further server for each --serve, --llama and --vllm.
"""

import argparse
import contextlib
import os
import pathlib
import random
import shlex
import signal
import statistics
import sys

import capacity_servers
import chat_users
from capacity_search import Point, bracket, levels_of, next_counts, verdict
from capacity_servers import Candidate
from capacity_workloads import WORKLOADS, Workload
from svg_chart import MUTED, Chart

COLOURS = ("#1f6feb", "#8250df", "#1a7f37", "#d1570f", "#66707e", "#bf3989")
SUMMARY_CLIENTS = 4
# Each option's type and meaning. The workloads have the defaults.
NUMBERS: dict[str, tuple[type, str]] = {
    "ttft": (float, "a good turn's longest TTFT, in seconds"), "speed": (float, "its lowest decode speed, in tokens/s"),
    "shared": (int, "tokens of the system prompt"), "history": (int, "tokens of a user's history"),
    "question": (int, "tokens of a question"), "answer": (int, "tokens of an answer"),
    "turns": (int, "turns of a chat, or texts of a client"), "pause": (float, "mean seconds between turns"),
    "ramp": (float, "seconds in which the users arrive"), "seconds": (float, "seconds after that, whose turns count"),
    "kv_tokens": (int, "tokens that each server's KV memory holds"), "rounds": (int, "rounds of the two counts around each limit")}
Curves = dict[str, list[Point]]


def print_row(name: str, point: Point) -> None:
    cells = [name, point.users, f"{point.good_turns} of {point.turns}", f"{point.good_turns * 60 / point.seconds:.0f}",
             f"{point.median_ttft_s:.2f}", f"{point.median_speed:.1f}", f"{100 * point.cached_share:.0f} %",
             f"{point.peak_mib:.0f}" if point.peak_mib else "", f"{point.tool_s:.1f}"]
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def measure(workload: Workload, candidates: dict[str, Candidate]) -> Curves:
    """The servers take turns, so that a slow spell of the machine does not fall on one alone."""
    curves: Curves = {name: [] for name in candidates}
    print("| server | users | good turns | a minute | median TTFT, s | median tokens/s | cached prompt tokens | peak memory, MiB | "
          f"AIPerf's processor time, s |\n|{'---|' * 9}")
    while counts := next_counts(curves, workload.options.users, workload.options.rounds):
        seed = random.randrange(1 << 31)  # A running server must not know the questions.
        for name, users in counts.items():
            curves[name].append(chat_users.measure(workload, candidates[name], users, seed))
            print_row(name, curves[name][-1])
    return curves


def print_capacities(curves: Curves) -> None:
    print("\nThe most users with 90 % good turns, and the share of good turns around that limit:")
    for name, points in curves.items():
        shares = ", ".join(f"{level.users}: {100 * level.good_share:.0f} %" for level in bracket(points) if level)
        print(f"  {verdict(name, points)} ({shares})")


def print_throughputs(curves: Curves) -> None:
    print("\nAnswers a minute: median [least, most]")
    for name, points in curves.items():
        rates = [60 * point.answered_turns / point.seconds for point in points]
        print(f"  {name}: {statistics.median(rates):.1f} [{min(rates):.1f}, {max(rates):.1f}]")


def draw(options: argparse.Namespace, curves: Curves) -> Chart:
    everything = [level for points in curves.values() for level in levels_of(points)]
    most_users = max(level.users for level in everything)
    top = 20 * (1 + int(max(level.good_turns_a_minute for level in everything) / 20))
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
        levels = levels_of(points)
        places = [(60 + 630 * level.users / most_users, 325 - 280 * level.good_turns_a_minute / top) for level in levels]
        chart.line(places, colour, stroke_width=2)
        for level, (x, y) in zip(levels, places, strict=True):
            chart.add("circle", cx=x, cy=y, r=4, stroke=colour, fill=colour if level.is_served else "#fff")
        chart.text(70, 64 + 18 * number, (verdict(name, points), colour))
    return chart


def flag_of(name: str) -> str:
    return "--" + name.replace("_", "-")


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="./dev bench capacity", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    small = "HuggingFaceTB/SmolLM2-135M-Instruct"
    parser.add_argument("model", nargs="?", default=small, metavar="MODEL", help="with --url, its name there (%(default)s)")
    parser.add_argument("--workload", choices=WORKLOADS, default="chats", help="one of those above (%(default)s)")
    parser.add_argument("--url", help="measure only this running server; its key is read from KVASIR_API_KEY")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM", help="the Kvasir to start (%(default)s)")
    parser.add_argument("--serve", type=shlex.split, action="append", default=[], metavar="'OPTION...'",
                        help="also measure Kvasir with these options, as in --serve='--min-speed 10'")
    parser.add_argument("--llama", type=shlex.split, action="append", default=[], metavar="'PROGRAM [OPTION...]'",
                        help="also measure this llama-server, with a slot for each user that fits; MODEL must be a GGUF file")
    parser.add_argument("--vllm", type=shlex.split, action="append", default=[], metavar="'PYTHON FOLDER [OPTION...]'",
                        help="also measure the vLLM of this Python, with the model as a Hugging Face folder")
    parser.add_argument("--tokenizer", default=small, metavar="REPOSITORY", help="sizes the questions (%(default)s)")
    parser.add_argument("--users", type=int, nargs="+", default=[], metavar="N",
                        help="try these counts, until a server has failed twice in a row")
    for name, (kind, meaning) in NUMBERS.items():
        defaults = ", ".join(f"{key}: {workload.DEFAULTS[name]:g}" for key, workload in WORKLOADS.items() if name in workload.DEFAULTS)
        parser.add_argument(flag_of(name), type=kind, metavar="N", help=f"{meaning} ({defaults})")
    parser.add_argument("--chart", type=pathlib.Path, default="build/capacity.svg", metavar="FILE",
                        help="where to draw the results (%(default)s)")
    return parser


def settle_numbers(options: argparse.Namespace, parser: argparse.ArgumentParser) -> None:
    """Fills in the workload's defaults. A number that it does not take stays None."""
    defaults = WORKLOADS[options.workload].DEFAULTS
    for name in NUMBERS:
        value = getattr(options, name)
        least = int(name == "answer" or (name == "turns" and options.workload == "chats"))
        if value is None:
            setattr(options, name, defaults.get(name))
        elif name not in defaults:
            parser.error(f"--workload {options.workload} has no {flag_of(name)}; leave it out")
        elif not least < value < 1e9:
            parser.error(f"{flag_of(name)} must be a number above {least}")


def parse_options() -> argparse.Namespace:
    parser = make_parser()
    options = parser.parse_args()
    if options.url and options.kv_tokens is not None:
        parser.error("--kv-tokens cannot limit a running server; leave it out")
    settle_numbers(options, parser)
    if options.workload == "summaries":
        if len(options.users) > 1:
            parser.error("--workload summaries takes one number of --users")
        options.users = options.users or [SUMMARY_CLIENTS]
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
    workload = WORKLOADS[options.workload](options)
    with contextlib.ExitStack() as stack:
        curves = measure(workload, capacity_servers.candidates(workload, stack))
    if options.workload == "summaries":
        print_throughputs(curves)
        return
    print_capacities(curves)
    options.chart.write_text(str(draw(options, curves)))
    print(f"The chart is {options.chart}")


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError) as error:
        sys.exit(str(error))
