#!/usr/bin/env python3
"""Finds how many chat users a server can serve, with NVIDIA's AIPerf.

Each user holds chats of several turns behind a shared system prompt, and pauses between turns. A turn is good if it meets
--ttft and --speed; refused and unfinished turns are not. The capacity is the most users with 90 % good turns.
Without --url, it starts Kvasir with its defaults, Kvasir without prefix caching, and each --llama.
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
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import compare
import engines
import psutil
from svg_chart import MUTED, Chart

GOOD_SHARE = 0.9
COLOURS = ("#1f6feb", "#66707e", "#d1570f", "#1a7f37")
# Common tokenizers have one token for each of these words.
WORDS = ["time", "year", "people", "way", "day", "thing", "world", "life", "hand", "part", "place", "work", "week", "case"]
Start = Callable[[int], contextlib.AbstractContextManager[str]]  # Gives the URL of a server for so many users.


@dataclasses.dataclass
class Point:
    users: int
    turns: int
    good_turns: int
    median_ttft_s: float
    median_speed: float
    tool_s: float  # AIPerf's processor time while the turns were counted.

    @property
    def is_served(self) -> bool:
        return self.good_turns >= GOOD_SHARE * max(1, self.turns)


@contextlib.contextmanager
def kvasir(options: argparse.Namespace, caches: bool, _users: int) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as disk:
        cache = ["--kv-disk", disk] if caches else ["--no-enable-prefix-caching"]
        with contextlib.closing(engines.Server([options.kvasir, "serve", options.model, *cache])) as server:
            server.wait()
            yield server.url


@contextlib.contextmanager
def llama(options: argparse.Namespace, command: list[str], users: int) -> Iterator[str]:
    context = options.shared + 2 * options.turns * (options.question + options.answer + 16)
    threads = len(os.sched_getaffinity(0))
    with contextlib.closing(engines.llama_server(command, options.model, threads, None, context, users)) as server:
        server.wait()
        yield server.url


def warm_up(options: argparse.Namespace, url: str, system: str, users: int) -> None:
    """Simultaneous requests put the shared prompt into each of llama-server's slots."""
    def ask(number: int) -> None:
        body = {"model": options.model, "max_tokens": 8, "ignore_eos": True,
                "messages": [{"role": "system", "content": system}, {"role": "user", "content": str(number)}]}
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {options.api_key}"}
        request = urllib.request.Request(f"{url}/v1/chat/completions", json.dumps(body).encode(), headers)
        try:
            urllib.request.urlopen(request, timeout=engines.PATIENCE_S).close()
        except OSError as error:
            if getattr(error, "code", 0) != 429:
                sys.exit(f"{url} does not answer a chat ({error}); check --url, MODEL and KVASIR_API_KEY")

    with concurrent.futures.ThreadPoolExecutor(users) as pool:
        list(pool.map(ask, range(users)))


def field_against_eos(options: argparse.Namespace, url: str) -> str:
    """Only llama-server suppresses EOS for `ignore_eos`. Others would generate it, and AIPerf times only tokens with text."""
    request = urllib.request.Request(f"{url}/v1/models", headers={"Authorization": f"Bearer {options.api_key}"})
    with urllib.request.urlopen(request, timeout=engines.PATIENCE_S) as reply:
        return "ignore_eos:true" if b'"llamacpp"' in reply.read() else f"min_tokens:{options.answer}"


def aiperf_command(options: argparse.Namespace, url: str, system: str, users: int, seed: int) -> list[str]:
    patience_s = 4 * (options.ttft + options.answer / options.speed)  # Then a turn ends as an error.
    chats = users * (2 + int((options.ramp + options.seconds) / (options.pause * (options.turns - 1))))
    return list(map(str, [
        pathlib.Path(sys.executable).with_name("aiperf"), "profile", "--url", url, "--model", options.model,
        "--api-key", options.api_key, "--tokenizer", options.tokenizer, "--endpoint-type", "chat", "--streaming",
        "--use-server-token-count", "--extra-inputs", field_against_eos(options, url), "--system-prompt", system,
        "--isl", options.question, "--osl", options.answer, "--conversation-turn-mean", options.turns,
        "--conversation-turn-delay-mean", 1000 * options.pause, "--conversation-turn-delay-stddev", 250 * options.pause,
        "--num-dataset-entries", 2 * chats, "--random-seed", seed, "--concurrency", users,
        "--concurrency-ramp-duration", options.ramp, "--benchmark-duration", options.ramp + options.seconds,
        "--request-timeout-seconds", patience_s, "--benchmark-grace-period", patience_s + 5,
        # Without a rate, AIPerf spins on a core while its users pause.
        "--request-rate", max(20, 2 * users / options.pause), "--arrival-pattern", "constant",
        "--workers-max", 1, "--no-gpu-telemetry", "--no-server-metrics", "--ui", "none", "--artifact-dir", "."]))


def run_aiperf(command: list[str]) -> tuple[list[Any], list[tuple[float, float]]]:
    """Returns its records of requests, and its processor seconds by the time of day."""
    usage, seconds = [], {}
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/log", "w") as log:
        tool = psutil.Popen(command, cwd=folder, stdout=log, stderr=log, start_new_session=True)
        try:
            while tool.poll() is None:
                with contextlib.suppress(psutil.Error):
                    seconds.update({one.pid: sum(one.cpu_times()[:2]) for one in [tool, *tool.children(recursive=True)]})
                usage.append((time.time(), sum(seconds.values())))
                time.sleep(1)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(tool.pid, signal.SIGKILL)
        path = pathlib.Path(folder, "profile_export.jsonl")
        if not path.exists() or path.stat().st_size == 0:
            sys.exit(f"{pathlib.Path(log.name).read_text()[-3000:]}\nAIPerf has recorded no request")
        return [json.loads(line) for line in path.read_text().splitlines()], usage


def count_turns(options: argparse.Namespace, users: int, records: list[Any], usage: list[tuple[float, float]]) -> Point:
    begin = min(record["metadata"]["request_start_ns"] for record in records) / 1e9 + options.ramp
    turns = [record for record in records if record["metadata"]["request_start_ns"] / 1e9 >= begin]
    answered = [turn["metrics"] for turn in turns if not turn.get("error") and "inter_token_latency" in turn["metrics"]]
    if len(answered) < len(turns):
        reason = next((turn["error"] for turn in turns if turn.get("error")), "the streams had no text, or no usage")
        print(f"{len(turns) - len(answered)} turns got no answer: {reason!s:.200}", file=sys.stderr)
    ttfts = [metrics["time_to_first_token"]["value"] / 1000 for metrics in answered]
    speeds = [1000 / max(1e-3, metrics["inter_token_latency"]["value"]) for metrics in answered]
    good = sum(ttft <= options.ttft and speed >= options.speed for ttft, speed in zip(ttfts, speeds, strict=True))
    used = [seconds for at, seconds in usage if begin <= at <= begin + options.seconds] or [0]
    return Point(users, len(turns), good, statistics.median(ttfts or [0]), statistics.median(speeds or [0]), used[-1] - used[0])


def measure(options: argparse.Namespace, servers: dict[str, Start]) -> dict[str, list[Point]]:
    """The servers take turns. Each drops out when it has failed twice in a row."""
    system = " ".join(random.Random(1).choices(WORDS, k=options.shared))
    curves: dict[str, list[Point]] = {name: [] for name in servers}
    print(f"| server | users | good turns | a minute | median TTFT, s | median tokens/s | AIPerf's processor time, s |\n|{'---|' * 7}")
    for users in options.users:
        seed = random.randrange(1 << 31)  # A running server must not know the questions.
        for name, start in servers.items():
            if [point.is_served for point in curves[name][-2:]] == [False, False]:
                continue
            with start(users) as url:
                warm_up(options, url, system, users)
                point = count_turns(options, users, *run_aiperf(aiperf_command(options, url, system, users, seed)))
            curves[name].append(point)
            print(f"| {name} | {users} | {point.good_turns} of {point.turns} | {point.good_turns * 60 / options.seconds:.0f} | "
                  f"{point.median_ttft_s:.2f} | {point.median_speed:.1f} | {point.tool_s:.1f} |", flush=True)
    return curves


def verdict(name: str, points: list[Point]) -> str:
    users = max((point.users for point in points if point.is_served), default=0)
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
    for users in sorted({point.users for point in everything}):
        chart.text(60 + 630 * users / most_users, 345, str(users), text_anchor="middle", fill=MUTED)
    chart.text(380, 368, "users; at filled points, 90 % of the turns are good", text_anchor="middle", fill=MUTED)
    for number, (name, points) in enumerate(curves.items()):
        colour = COLOURS[number % len(COLOURS)]
        places = [(60 + 630 * point.users / most_users, 325 - 280 * point.good_turns * 60 / options.seconds / top) for point in points]
        chart.line(places, colour, stroke_width=2)
        for point, (x, y) in zip(points, places, strict=True):
            chart.add("circle", cx=x, cy=y, r=4, stroke=colour, fill=colour if point.is_served else "#fff")
        chart.text(70, 64 + 18 * number, (verdict(name, points), colour))
    return chart


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev bench capacity", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    small = "HuggingFaceTB/SmolLM2-135M-Instruct"
    parser.add_argument("model", nargs="?", default=small, metavar="MODEL", help="with --url, its name there (%(default)s)")
    parser.add_argument("--url", help="measure only this running server; its key is read from KVASIR_API_KEY")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM")
    parser.add_argument("--llama", type=shlex.split, action="append", default=[], metavar="'PROGRAM [OPTION...]'",
                        help="also measure this llama-server, with a slot for each user; MODEL must be a GGUF file")
    parser.add_argument("--tokenizer", default=small, metavar="REPOSITORY", help="sizes the questions (%(default)s)")
    parser.add_argument("--users", type=int, nargs="+", default=[1, 2, 3, 4, 6, 8, 12, 16, 20, 24, 32, 48, 64], metavar="N")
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
    if options.users[0] < 1:
        parser.error("--users must be at least 1")
    if options.llama and (options.url or not os.path.isfile(options.model)):
        parser.error("--llama needs a GGUF file as MODEL, and no --url; `kvasir quantize` makes such a file")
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
    servers: dict[str, Start] = {}
    if options.url:
        servers[options.url] = lambda _: contextlib.nullcontext(options.url.rstrip("/").removesuffix("/v1"))
    else:
        options.kvasir = compare.program(options.kvasir)
        if not os.path.isabs(options.model) and subprocess.run([options.kvasir, "pull", options.model], stdout=subprocess.DEVNULL).returncode:
            sys.exit(f"`kvasir pull {options.model}` failed")
        servers["Kvasir"] = functools.partial(kvasir, options, True)
        servers["Kvasir without prefix caching"] = functools.partial(kvasir, options, False)
    for program, *more in options.llama:
        servers[shlex.join(["llama-server", *more])] = functools.partial(llama, options, [compare.program(program), *more])
    curves = measure(options, servers)
    print("\nThe most users with 90 % good turns:", *(verdict(*curve) for curve in curves.items()), sep="\n  ")
    options.chart.write_text(str(draw(options, curves)))
    print(f"The chart is {options.chart}")


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError) as error:
        sys.exit(str(error))
