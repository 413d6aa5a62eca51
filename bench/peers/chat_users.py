"""One point of capacity.py: lets NVIDIA's AIPerf play so many chat users against a server, and counts the good turns."""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import json
import os
import pathlib
import random
import signal
import statistics
import sys
import tempfile
import time
import urllib.request
from typing import Any

import engines
import psutil

GOOD_SHARE = 0.9
# Common tokenizers have one token for each of these words.
WORDS = ["time", "year", "people", "way", "day", "thing", "world", "life", "hand", "part", "place", "work", "week", "case"]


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


def measure(options: argparse.Namespace, url: str, users: int, seed: int) -> Point:
    """The seed chooses the questions and the pauses."""
    system = " ".join(random.Random(1).choices(WORDS, k=options.shared))
    warm_up(options, url, system, users)
    return count_turns(options, users, *run_aiperf(aiperf_command(options, url, system, users, seed)))
