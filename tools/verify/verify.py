#!/usr/bin/env python3
"""Checks that Kvasir runs a model as Transformers does: its tokens, prompts and log-probabilities, and equal bits from the cache.

The report goes to standard output, and can be pasted into a bug report. No code of the model's repository runs.

exit codes:
  0  all checks have passed
  1  a check has failed, or Kvasir refuses the model
  2  MODEL is nothing that can be checked
  3  the model cannot be fetched
  4  there is no verdict: memory or disk is short, or Transformers cannot be installed or cannot run the model
"""

import argparse
import json
import os
import pathlib
import platform
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from typing import Any

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path += [str(ROOT / folder) for folder in ("tools", "bench", "tests/e2e")]
import checks  # noqa: E402
import jobs  # noqa: E402
import model_files  # noqa: E402
import needs  # noqa: E402
from checks import Line  # noqa: E402
from kvasir_side import Kvasir, KvasirError, LogProbs  # noqa: E402
from outcome import FAILED, NOT_JUDGED, PASSED, WRONG_USE, Stop  # noqa: E402


class Report:
    """Prints each line as soon as it is known, since a large model takes many minutes."""

    def __init__(self) -> None:
        self.failed: list[str] = []

    def say(self, name: str, text: str) -> None:
        print(f"{name:<15}{text}", flush=True)

    def add(self, name: str, line: Line) -> None:
        self.say(name, f"{line.state:<9}{line.text}")
        if line.state == "FAILED":
            self.failed.append(name)

    def check(self, name: str, make_line: Callable[[], Line], state_on_error: str = "FAILED") -> None:
        try:
            self.add(name, make_line())
        except KvasirError as error:
            self.add(name, Line(state_on_error, " ".join(str(error).split())))


def processor() -> str:
    name = re.search(r"^model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text(), re.M)  # Arm has no such line.
    return f"{name[1] if name else platform.machine()}, {len(os.sched_getaffinity(0))} CPUs"


def run_with_transformers(*arguments: object) -> tuple[int, str]:
    """Runs the Python that has Transformers, which pip first installs if need be. Returns the exit code and the last lines."""
    command = [ROOT / "tools/python_with.sh", HERE / "transformers_requirements.txt", *arguments]
    # Offline, Transformers can fetch neither code nor kernels, whatever the model's settings name.
    with subprocess.Popen(list(map(str, command)), env={**os.environ, "HF_HUB_OFFLINE": "1", "USE_HUB_KERNELS": "0"},
                          stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                          errors="replace", start_new_session=True) as process:
        try:
            output, _ = process.communicate()
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)  # pip is a child of the script.
            raise
    return process.returncode, "\n".join(output.splitlines()[-8:])


def ask_transformers(folder: pathlib.Path, token_count: int, work: pathlib.Path) -> Any:
    print("Starting Transformers. If it is not installed yet, that takes some minutes.", file=sys.stderr)
    code, last_lines = run_with_transformers("--version")
    if code:
        raise Stop(NOT_JUDGED, f"pip cannot install Transformers; check the network, and the disk of ~/.cache:\n{last_lines}")
    out = work / "transformers.json"
    code, last_lines = run_with_transformers(HERE / "transformers_side.py", folder, token_count, out)
    if code == -signal.SIGKILL:
        raise Stop(NOT_JUDGED, "Transformers was killed, probably for lack of memory")
    if code:
        raise Stop(NOT_JUDGED, f"Transformers cannot run this model, at least not without the repository's code:\n{last_lines}")
    return json.loads(out.read_bytes())


def check_servers(report: Report, kvasir: Kvasir, model: str, expected: Any, context: int) -> None:
    with kvasir.server(model, context) as server:
        report.check("tokens", lambda: checks.tokens(server, expected["texts"], expected["auto_differs"]))
        report.check("chat prompt", lambda: checks.prompt(server, expected["plain_chat"]))
        report.check("tool prompt", lambda: checks.prompt(server, expected["tool_chat"]))
        cold = checks.answer(server, expected["tokens"])
        report.check("cached", lambda: checks.bits(cold, checks.answer(server, expected["tokens"]), "memory"))
    with kvasir.server(model, context) as server:
        report.check("restarted", lambda: checks.bits(cold, checks.answer(server, expected["tokens"]), "disk"))


def check_logprobs(report: Report, kvasir: Kvasir, model: str, expected: Any) -> None:
    scores = expected["scores"]

    def computed(name: str, *options: str) -> list[LogProbs]:
        return kvasir.logprobs(name, expected["tokens"], [row["position"] for row in scores], *options)

    report.check("logprobs", lambda: checks.logprobs(scores, computed(model)))
    report.check("Q8_0", lambda: checks.loss(scores, computed(f"{model}:Q8_0")), "skipped")
    report.check("--fast", lambda: checks.loss(scores, computed(model, "--fast")), "skipped")


def verify(report: Report, program: str, model: str, work: pathlib.Path) -> None:
    kvasir = Kvasir(program, work)
    files = model_files.find(model)
    report.say("model", model if os.path.exists(model) else files.name)
    report.say("program", f"{kvasir.output('--version').strip()}, on {processor()}")
    outline = kvasir.inspect(files.name if files.missing else str(files.folder))
    if outline["kv_bytes_per_token"] is None:
        raise Stop(WRONG_USE, f"{model} is a text encoder; only models that generate text can be checked")
    free_memory_bytes = jobs.this_machine().free_bytes
    plan = needs.estimate(files, outline, free_memory_bytes)
    report.say("architecture", f"{outline['architecture']}, {outline['parameter_count']:,} parameters")
    report.say("needs", str(plan))
    needs.check_room(plan, free_memory_bytes, work)
    files.fetch_weights()

    expected = ask_transformers(files.folder, plan.tokens, work)
    report.say("reference", f"Transformers {expected['version']} in float32, on {len(expected['tokens']):,} tokens{plan.reach}")
    check_servers(report, kvasir, str(files.folder), expected, min(plan.tokens + 1024, outline["config"]["context_length"]))
    check_logprobs(report, kvasir, str(files.folder), expected)


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev verify", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", metavar="MODEL", help="OWNER/REPO[@REVISION] at Hugging Face, or a folder with safetensors")
    parser.add_argument("--kvasir", default=str(ROOT / "build/release/kvasir"), metavar="PROGRAM", help="the program to check")
    options = parser.parse_args()
    if not (os.path.isfile(options.kvasir) and os.access(options.kvasir, os.X_OK)):
        parser.error(f"{options.kvasir} is no program")
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: sys.exit(128 + received))  # Stops the engines, and deletes the work.
    report = Report()
    (ROOT / "build").mkdir(exist_ok=True)
    try:
        with tempfile.TemporaryDirectory(prefix="verify-", dir=ROOT / "build") as work:  # /tmp may be in memory.
            verify(report, os.path.abspath(options.kvasir), options.model, pathlib.Path(work))
    except KvasirError as error:
        report.add("kvasir", Line("FAILED", " ".join(str(error).split())))
    except Stop as stop:
        report.say("verdict", f"none: {stop}")
        return stop.code
    report.say("verdict", f"FAILED: {', '.join(report.failed)}" if report.failed else "passed")
    return FAILED if report.failed else PASSED


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OSError as error:  # Such as a full disk, or a closed pipe.
        print(f"./dev verify: {error}", file=sys.stderr, flush=True)
        os._exit(NOT_JUDGED)  # sys.exit would try the output again.
