"""One point of capacity.py: lets NVIDIA's AIPerf play so many users against a server, and counts the good turns."""

import argparse
import contextlib
import json
import os
import pathlib
import signal
import statistics
import sys
import tempfile
import time
import urllib.request
from typing import Any

import engines
import psutil
from capacity_search import Point
from capacity_servers import Candidate
from capacity_workloads import Workload

Usage = list[tuple[float, float]]  # AIPerf's processor seconds, by the time of day.


def field_against_eos(options: argparse.Namespace, url: str) -> str:
    """Only llama-server suppresses EOS for `ignore_eos`. Others would generate it, and AIPerf times only tokens with text."""
    request = urllib.request.Request(f"{url}/v1/models", headers={"Authorization": f"Bearer {options.api_key}"})
    with urllib.request.urlopen(request, timeout=engines.PATIENCE_S) as reply:
        return "ignore_eos:true" if b'"llamacpp"' in reply.read() else f"min_tokens:{options.answer}"


def aiperf_command(workload: Workload, url: str) -> list[object]:
    options = workload.options
    return [pathlib.Path(sys.executable).with_name("aiperf"), "profile", "--url", url, "--model", options.model,
            "--api-key", options.api_key, "--tokenizer", options.tokenizer, "--endpoint-type", "chat", "--streaming",
            "--use-server-token-count", "--extra-inputs", field_against_eos(options, url),
            "--request-timeout-seconds", workload.patience_s(),
            "--workers-max", 1, "--no-gpu-telemetry", "--no-server-metrics", "--ui", "none", "--artifact-dir", "."]


def run_aiperf(command: list[object], folder: pathlib.Path) -> tuple[list[Any], Usage]:
    """Returns its records of requests."""
    usage, seconds = [], {}
    with open(folder / "log", "w") as log:
        tool = psutil.Popen(list(map(str, command)), cwd=folder, stdout=log, stderr=log, start_new_session=True)
        try:
            while tool.poll() is None:
                with contextlib.suppress(psutil.Error):
                    seconds.update({one.pid: sum(one.cpu_times()[:2]) for one in [tool, *tool.children(recursive=True)]})
                usage.append((time.time(), sum(seconds.values())))
                time.sleep(1)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(tool.pid, signal.SIGKILL)
    path = folder / "profile_export.jsonl"
    if not path.exists() or path.stat().st_size == 0:
        sys.exit(f"{(folder / 'log').read_text()[-3000:]}\nAIPerf has recorded no request")
    return [json.loads(line) for line in path.read_text().splitlines()], usage


def count_turns(workload: Workload, users: int, records: list[Any], usage: Usage) -> Point:
    options = workload.options
    first = min(record["metadata"]["request_start_ns"] for record in records) / 1e9
    last = max(record["metadata"]["request_end_ns"] for record in records) / 1e9
    begin, end = (first + offset for offset in workload.window() or (0, last - first))
    turns = [record for record in records if record["metadata"]["request_start_ns"] / 1e9 >= begin]
    answered = [turn["metrics"] for turn in turns if not turn.get("error") and "inter_token_latency" in turn["metrics"]]
    if len(answered) < len(turns):
        reason = next((turn["error"] for turn in turns if turn.get("error")), "the streams had no text, or no usage")
        print(f"{len(turns) - len(answered)} turns got no answer: {reason!s:.200}", file=sys.stderr)

    def total(metric: str) -> float:
        return sum(float(metrics[metric]["value"]) for metrics in answered if metric in metrics)

    ttfts = [metrics["time_to_first_token"]["value"] / 1000 for metrics in answered]
    speeds = [1000 / max(1e-3, metrics["inter_token_latency"]["value"]) for metrics in answered]
    good = sum(ttft <= options.ttft and speed >= options.speed for ttft, speed in zip(ttfts, speeds, strict=True))
    used = [seconds for at, seconds in usage if begin <= at <= end] or [0]
    return Point(users, len(turns), good, len(answered), end - begin, statistics.median(ttfts or [0]), statistics.median(speeds or [0]),
                 cached_share=total("usage_prompt_cache_read_tokens") / max(1, total("usage_prompt_tokens")), tool_s=used[-1] - used[0])


def process_folders(pid: int | None) -> list[pathlib.Path]:
    """Those of a server and of its children, under /proc."""
    if pid is None:
        return []
    server = psutil.Process(pid)
    return [pathlib.Path("/proc", str(process.pid)) for process in [server, *server.children(recursive=True)]]


def reset_peak_memory(pid: int | None) -> None:
    """Otherwise a server would be charged for its start, and vLLM for earlier points too."""
    for folder in process_folders(pid):
        (folder / "clear_refs").write_text("5")


def peak_mib(pid: int | None) -> float:
    lines = [line for folder in process_folders(pid) for line in (folder / "status").read_text().splitlines()]
    return sum(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) / 1024


def measure(workload: Workload, candidate: Candidate, users: int, seed: int) -> Point:
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(candidate.start(users))
        workload.prepare(server.url, users)
        if candidate.restarts:
            stack.close()
            server = stack.enter_context(candidate.start(users))
        reset_peak_memory(server.pid)
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        command = [*aiperf_command(workload, server.url), *workload.aiperf_options(folder, users, seed)]
        point = count_turns(workload, users, *run_aiperf(command, folder))
        point.peak_mib = peak_mib(server.pid)
        return point
