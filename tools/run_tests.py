#!/usr/bin/env python3
"""Builds and runs the tests; `./dev test` calls it. The last line is "N passed, N failed".

    tools/run_tests.py [--quick] [--rewrite] [NAME...] [--gtest_...]    tests, all or some
    tools/run_tests.py --checks                                         the quick checks only

Counted are: each check, each build, each GoogleTest case and each method of tests/e2e/*_test.py.
A build that breaks, a program that crashes, runs out of time or runs no test is one
failure more. Exit code 0 exactly when nothing failed (2 for a wrong argument).
"""

import concurrent.futures
import fcntl
import glob
import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import typing
import unittest

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
PROGRAM_TIME_LIMIT_S = 1800  # Ends a program that hangs. On old processors golden_test needs half of it.
# Runs a command with the lowest priority. Each session is a group, and `nice` has no effect between groups.
BEHIND = ["sh", "-c", 'echo 19 2>/dev/null > /proc/self/autogroup; exec nice "$@"', "sh"]
RUNNING = set()  # Processes that must end with this one.
OUTPUT_LINES = 120  # Of a failing program's output, at most so many are shown.

CHECKS = [
    ("layers", [sys.executable, "tools/check_layers.py"]),
    ("limits", [sys.executable, "tools/check_limits.py"]),
    ("docs", [sys.executable, "tools/check_docs.py"]),
    ("format", ["bash", "-c", "find src app tests bench '(' -name '*.cc' -o -name '*.h' -o -name '*.inl' ')' "
                              "-print0 | xargs -0 -r -n 8 -P 2 clang-format-14 --dry-run -Werror"]),
]

# Which programs run under which sanitizer: address and undefined behaviour for everything that reads
# bytes from outside or counts owners of memory, threads where threads meet. The release build runs all.
SANITIZED = {
    "asan": ["kv_test", "text_test", "model_test", "io_test", "store_test", "corpus_test"],
    "tsan": ["base_test", "io_test", "store_test", "engine_test"],
}
# Only the release build runs these. Most of them give the code very much to do. Other tests run the same code
# with sanitizers on smaller inputs. SchedulerProperty uses a single thread, so the thread sanitizer could find nothing in it.
NOT_SANITIZED = ("-ChatTemplateLimits.*:Cost.*:EvictionCost.*:PrefixTree.AMillionNodes:*.LongRunsTakeLinearTime:"
                 "*.AgreesWithPcre2OnEveryCharacter:*.SizeIsBoundedBeforeAnythingIsBuilt:"
                 "*.LongTextsTakeBoundedMemory:*SchedulerProperty.*:AttentionPlanProperty.*:"
                 "ReferenceForward.AgreesWithOneTokenAtATime:Placement.GivesEachNodeItsShareWhateverTheirOrder")

# Tests in Python. Those of a name use the packages in tests/NAME/requirements.txt.
SCRIPTS = {
    "e2e": ["tests/e2e/*_test.py", "tests/clients/openai_test.py", "tests/clients/anthropic_test.py"],
    "clients": ["tests/clients/*_test.py"],
    "gpu": ["tests/gpu/*_test.py"],
}


class Cost(typing.NamedTuple):
    """What a command took: seconds on the clock, and seconds of processor time with all its children."""
    wall_s: float = 0.0
    processor_s: float = 0.0

    def __add__(self, other):
        return Cost(self.wall_s + other.wall_s, self.processor_s + other.processor_s)


class Tally:
    """What passed and failed so far; prints one line for each program."""

    def __init__(self):
        self.processor_s = 0.0
        self.passed = 0
        self.failed = 0
        self.skipped = 0
        self.failures = []

    def add(self, name, passed, failed, cost, output="", skipped=0):
        self.processor_s += cost.processor_s
        self.passed += passed
        self.failed += failed
        self.skipped += skipped
        if failed:
            self.failures.append(name)
            print(f"--- {name}: output", flush=True)
            print("\n".join(output.rstrip().splitlines()[-OUTPUT_LINES:]), flush=True)
            print(f"--- {name}: end of output", flush=True)
        counts = f"{passed} passed" + (f", {failed} FAILED" if failed else "")
        counts += f", {skipped} skipped" if skipped else ""
        print(f"{name:<32} {counts:<28} {cost.wall_s:7.1f} s {cost.processor_s:9.1f} s of processor time",
              flush=True)

    def close(self):
        if self.failures:
            print("failed: " + ", ".join(self.failures))
        if self.skipped:
            print(f"skipped: {self.skipped}")
        print(f"processor time: {self.processor_s:.0f} s")
        print(f"{self.passed} passed, {self.failed} failed", flush=True)
        return 1 if self.failed else 0


class Later:
    """Collects results on another thread, and passes them to a Tally afterwards."""

    def __init__(self):
        self.calls = []

    def add(self, *call):
        self.calls.append(call)

    def tell(self, tally):
        for call in self.calls:
            tally.add(*call)


def run_limited(command, environment, limit_s, shown=False):
    """Runs a command. Returns (exit code or None when out of time, output, Cost).

    With `shown`, the command writes to our own output, and the returned output is empty.
    """
    start = time.monotonic()
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL,
                                   stdout=None if shown else output,
                                   stderr=None if shown else subprocess.STDOUT, start_new_session=True)
        RUNNING.add(process)
        late = threading.Event()

        def stop():
            late.set()
            os.killpg(process.pid, signal.SIGKILL)

        timer = threading.Timer(limit_s, stop)
        timer.daemon = True
        timer.start()
        try:
            # Leaves the process to wait4(), which tells its processor time.
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)
            raise
        finally:
            timer.cancel()
            timer.join()  # The process id is ours until wait4().
            RUNNING.discard(process)
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        text = output.read().decode("utf-8", "replace")
    code = None if late.is_set() else process.returncode
    return code, text, Cost(time.monotonic() - start, usage.ru_utime + usage.ru_stime)


def why(code):
    if code is None:
        return f"stopped after {PROGRAM_TIME_LIMIT_S} s"
    if code < 0:
        return f"killed by {signal.Signals(-code).name}"
    return f"exit code {code}"


def test_environment(rewrite):
    environment = dict(os.environ)
    environment["KVASIR_REQUIRE_MODELS"] = "1"
    environment["PYTHONDONTWRITEBYTECODE"] = "1"
    environment["KVASIR_BINARY"] = os.path.join(ROOT, "build", "release", "kvasir")
    environment.setdefault("KVASIR_MODELS_DIR", os.path.expanduser("~/.cache/kvasir/models"))
    environment.setdefault("ASAN_OPTIONS", "detect_stack_use_after_return=1:strict_string_checks=1")
    environment.setdefault("UBSAN_OPTIONS", "print_stacktrace=1")
    environment.setdefault("TSAN_OPTIONS", "halt_on_error=0:second_deadlock_stack=1")
    environment.pop("KVASIR_REWRITE", None)
    if rewrite:
        environment["KVASIR_REWRITE"] = "1"
    return environment


def run_checks(tally):
    for name, command in CHECKS:
        code, output, cost = run_limited(command, None, PROGRAM_TIME_LIMIT_S)
        tally.add(f"check {name}", int(code == 0), int(code != 0), cost, output)


def fetch_models(tally):
    command = [sys.executable, "tools/fetch_models.py"]
    code, _, cost = run_limited(command, None, 4 * PROGRAM_TIME_LIMIT_S, shown=True)
    tally.add("models", int(code == 0), int(code != 0), cost, "see the messages of fetch_models above")


def build(tally, preset, wanted, behind=False):
    """Builds the programs `wanted` selects. Returns {name: path} of those that could be built.

    With `behind`, the build has a low priority and shows no progress.
    """
    code, output, cost = run_limited(["cmake", "--preset", preset], None, PROGRAM_TIME_LIMIT_S)
    if code != 0:
        tally.add(f"build {preset}", 0, 1, cost, output)
        return {}
    programs = {}
    with open(os.path.join(ROOT, "build", preset, "test_programs.txt"), encoding="utf-8") as file:
        for line in file:
            name, path = line.split(maxsplit=1)
            programs[name] = path.strip()
    chosen = {name: path for name, path in programs.items() if wanted(name)}
    targets = sorted(chosen)
    if preset == "release" and glob.glob(os.path.join(ROOT, "app", "*.cc")):
        targets.append("kvasir")
    if not targets:
        return {}
    arguments = ["-C", os.path.join("build", preset), "-k", "0", "-j", str(os.cpu_count() or 2), *targets]
    shown = sys.stderr.isatty() and not behind
    if shown:
        command = [sys.executable, "tools/build_progress.py", *arguments]
    else:
        command = [*(BEHIND if behind else []), "ninja", "--quiet", *arguments]
    code, output, build_cost = run_limited(command, None, 4 * PROGRAM_TIME_LIMIT_S, shown)
    tally.add(f"build {preset}", int(code == 0), int(code != 0), cost + build_cost,
              "see above" if shown else output)
    if code == 0:
        return chosen
    # What could be built is still run; what is left from before this change is not.
    return {name: path for name, path in chosen.items() if can_be_built(preset, name)}


def can_be_built(preset, target):
    return subprocess.run(["ninja", "-C", os.path.join("build", preset), "--quiet", target], cwd=ROOT,
                          capture_output=True).returncode == 0


def failing_output(output):
    """The parts of a GoogleTest log that belong to failures, or all of it when there is none."""
    blocks, block = [], []
    for line in output.splitlines():
        if line.startswith("[ RUN      ]"):
            block = []
        block.append(line)
        if line.startswith("[  FAILED  ]") and " ms)" in line:
            blocks += block
            block = []
        elif line.startswith(("[       OK ]", "[  SKIPPED ]")):
            block = []
    return "\n".join(blocks + block)


def run_gtest(tally, preset, name, path, environment, extra):
    with tempfile.TemporaryDirectory() as folder:
        report = os.path.join(folder, "report.json")
        code, output, cost = run_limited([path, f"--gtest_output=json:{report}", *extra], environment,
                                         PROGRAM_TIME_LIMIT_S)
        label = f"{preset} {name}"
        try:
            with open(report, encoding="utf-8") as file:
                suites = json.load(file).get("testsuites", [])
        except (OSError, ValueError):
            # It died: what had passed before is counted, the test it died in is the failure.
            passed = len(re.findall(r"^\[       OK \]", output, re.M))
            failed = len(re.findall(r"^\[  FAILED  \].* ms\)$", output, re.M)) + 1
            tally.add(label, passed, failed, cost, failing_output(output) + f"\n{name}: {why(code)}")
            return
        passed = failed = skipped = 0
        for suite in suites:
            for case in suite.get("testsuite", []):
                if case.get("failures"):
                    failed += 1
                elif case.get("result") == "SKIPPED":
                    skipped += 1
                elif case.get("status") == "RUN":
                    passed += 1
        # A sanitizer's report after the last test, a failure outside any test, or no test at all.
        if (code != 0 and not failed) or (passed + failed + skipped == 0 and not extra):
            failed += 1
            output += f"\n{name}: {why(code)}"
            tally.add(label, passed, failed, cost, output, skipped)
        else:
            tally.add(label, passed, failed, cost, failing_output(output), skipped)


def run_programs(tally, preset, programs, environment, extra):
    """Runs two programs at a time, since most of them use only one core."""
    def run(name):
        later = Later()
        run_gtest(later, preset, name, programs[name], environment, extra)
        return later

    pool = concurrent.futures.ThreadPoolExecutor(2)
    try:
        for later in pool.map(run, programs):
            later.tell(tally)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)  # After Ctrl-C, main() ends the running ones.


def python_for(name, tally):
    """The Python for the scripts of that name."""
    requirements = os.path.join(ROOT, "tests", name, "requirements.txt")
    with open(requirements, "rb") as file:
        digest = hashlib.sha256(sys.version.encode() + file.read()).hexdigest()[:16]
    cache = os.path.expanduser("~/.cache/kvasir")
    os.makedirs(cache, exist_ok=True)
    venv = os.path.join(cache, f"venv-{digest}")
    python = os.path.join(venv, "bin", "python")
    with open(os.path.join(cache, ".venv-lock"), "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if os.path.exists(os.path.join(venv, "complete")):
            return python
        for command in ([sys.executable, "-m", "venv", "--clear", venv],
                        [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check",
                         "-r", requirements]):
            code, output, cost = run_limited(command, None, PROGRAM_TIME_LIMIT_S)
            if code != 0:
                tally.add(f"{name} requirements", 0, 1, cost, output)
                return None
        with open(os.path.join(venv, "complete"), "w", encoding="ascii"):
            pass
    return python


def run_scripts(name, tally, environment):
    scripts = [path for pattern in SCRIPTS[name] for path in sorted(glob.glob(os.path.join(ROOT, pattern)))]
    python = python_for(name, tally)
    for script in scripts if python else []:
        with tempfile.TemporaryDirectory() as folder:
            report = os.path.join(folder, "report.json")
            code, output, cost = run_limited(
                [python, os.path.abspath(__file__), "--unittest", script, report], environment,
                PROGRAM_TIME_LIMIT_S)
            label = f"{name} {os.path.basename(script)}"
            try:
                with open(report, encoding="ascii") as file:
                    passed, failed, skipped = json.load(file)
            except (OSError, ValueError):
                passed, failed, skipped = 0, 1, 0
            if passed + failed + skipped == 0:
                failed = 1
            tally.add(label, passed, failed, cost, f"{output}\n{script}: {why(code)}", skipped)


def run_unittest(script, report):
    """The process of one end-to-end script: runs its test methods and writes the counts."""
    sys.path.insert(0, os.path.dirname(script))
    suite = unittest.defaultTestLoader.loadTestsFromName(os.path.basename(script)[:-len(".py")])
    result = unittest.TextTestRunner(stream=sys.stdout, verbosity=2).run(suite)
    # Methods, not subtests: a method with three failing subtests is one failure.
    broken = {getattr(case, "test_case", case).id() for case, _ in result.failures + result.errors}
    failed = len(broken) + len(result.unexpectedSuccesses)
    skipped = len(result.skipped)
    with open(report, "w", encoding="ascii") as file:
        json.dump([max(0, result.testsRun - failed - skipped), failed, skipped], file)
    return 1 if failed else 0


def run_some(tally, names, environment, extra):
    """`./dev test NAME...`: release build only; a name is a module, a program, e2e or clients."""
    wanted = {name for name in names} | {f"{name}_test" for name in names}
    programs = build(tally, "release", lambda name: name in wanted)
    known = {*programs, *SCRIPTS}
    for name in names:
        if not known & {name, f"{name}_test"}:
            tally.add(name, 0, 1, Cost(), f"no tests are called {name!r}, or they could not be built")
    fetch_models(tally)
    run_programs(tally, "release", programs, environment, extra)
    for name in SCRIPTS:
        if name in names:
            run_scripts(name, tally, environment)


def run_all(tally, quick, environment, extra):
    run_checks(tally)
    fetch_models(tally)
    programs = build(tally, "release", lambda name: name != "corpus_test")
    run_programs(tally, "release", programs, environment, extra)
    later, sanitized = Later(), {}

    def build_sanitized():
        for preset, patterns in SANITIZED.items():
            sanitized[preset] = build(later, preset, lambda name: name in patterns, behind=True)

    # The end-to-end tests leave much of the processor free.
    builds = threading.Thread(target=build_sanitized, daemon=True)
    if not quick:
        builds.start()
    run_scripts("e2e", tally, environment)
    if quick:
        return
    run_scripts("gpu", tally, environment)
    builds.join()
    later.tell(tally)
    for preset, patterns in SANITIZED.items():
        programs = sanitized.get(preset, {})
        run_programs(tally, preset, programs, dict(environment, GTEST_FILTER=NOT_SANITIZED), extra)
        for name in patterns:
            if name not in programs:
                tally.add(f"{preset} {name}", 0, 1, Cost(), "no such test program was built")


def main(arguments):
    if arguments[:1] == ["--unittest"]:
        return run_unittest(arguments[1], arguments[2])
    extra = [a for a in arguments if a.startswith("--gtest_")]
    options = {a for a in arguments if a.startswith("-")} - set(extra)
    names = [a for a in arguments if not a.startswith("-")]
    unknown = options - {"--quick", "--rewrite", "--checks"}
    if unknown:
        print(f"run_tests: unknown option {sorted(unknown)[0]}; known: --quick --rewrite --checks --gtest_...",
              file=sys.stderr)
        return 2
    tally = Tally()
    environment = test_environment("--rewrite" in options)
    try:
        if "--checks" in options:
            run_checks(tally)
        elif names:
            run_some(tally, names, environment, extra)
        else:
            run_all(tally, "--quick" in options, environment, extra)
    except Exception as error:  # A bug here must not hide the last line.
        tally.add("run_tests", 0, 1, Cost(), f"{type(error).__name__}: {error}")
    finally:
        for process in list(RUNNING):
            os.killpg(process.pid, signal.SIGKILL)
    return tally.close()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
