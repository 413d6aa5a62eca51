#!/usr/bin/env python3
"""Plants the bugs of planted/*.patch one at a time, and checks that CI's run of the simulation catches each.

    planted_bugs.py [NAME...]    needs build/release/tests/simulation_test
    planted_bugs.py --check      only checks that every patch still applies

A patch has one hunk in one .cc file. Its copy is compiled in a temporary folder, and linked ahead of the libraries.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
BUILD = ROOT / "build/release"
LEAST_COUNT = 12


class Bug:
    def __init__(self, path):
        self.name = path.stem
        source, hunk = re.search(r"^\+\+\+ b/(\S+\.cc)\n@@.*?\n(.*)", path.read_text(), re.M | re.S).groups()
        self.source = ROOT / source
        lines = hunk.splitlines(keepends=True)
        self.before = "".join(line[1:] for line in lines if line[0] != "+")
        self.after = "".join(line[1:] for line in lines if line[0] != "-")

    def applies(self):
        return self.source.is_file() and self.source.read_text().count(self.before) == 1

    def patched_text(self):
        return self.source.read_text().replace(self.before, self.after)


def without(words, option):
    """Leaves out an option and its argument."""
    at = words.index(option)
    return words[:at] + words[at + 2:]


def compile_text(source, text, copy):
    """Compiles `text` with the flags of the unit that includes `source`, and returns the object file."""
    units = json.loads((BUILD / "compile_commands.json").read_text())
    unit = next(each for each in units if each["file"] == str(source)
                or ("/Unity/" in each["file"] and f'"{source}"' in Path(each["file"]).read_text()))
    copy.write_text(text)
    words = without(without(shlex.split(unit["command"]), "-o"), "-c")
    subprocess.run([*words, "-Og", "-g0", "-w", "-c", copy, "-o", copy.with_suffix(".o")], cwd=BUILD, check=True)
    return copy.with_suffix(".o")


def link(objects, program, target="tests/simulation_test"):
    line = subprocess.check_output(["ninja", "-C", BUILD, "-t", "commands", "-s", target], text=True)
    words = [word for word in shlex.split(line) if word not in (":", "&&") and "--dependency-file" not in word]
    compiler, *rest = without(words, "-o")
    subprocess.run([compiler, *objects, *rest, "-Wl,--allow-multiple-definition,--strip-debug", "-o", program], cwd=BUILD, check=True)
    return program


def run(program, *options, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("GTEST_", "KVASIR_TEST_SEED"))}
    return subprocess.run([program, *options], env={**environment, "KVASIR_SKIP_REPEATS": "1", **variables}, cwd=ROOT,
                          capture_output=True, text=True, errors="replace", check=False)


def catcher(program, sound_program):
    """The first seed or test that fails only with the bug; None if there is none."""
    for variables in ({"KVASIR_TEST_SEEDS": "100"}, {}):  # A few seeds are often enough.
        done = run(program, "--gtest_fail_fast", "--gtest_filter=Directed*:SimulationPart.*", **variables)
        if done.returncode != 0:
            break
    output = done.stdout
    if seed := re.search(r"KVASIR_TEST_SEED=(\d+): .*", output):
        control = run(sound_program, "--gtest_filter=SimulationPart.*", KVASIR_TEST_SEED=seed[1])
        return seed[0] if control.returncode == 0 else None
    if test := re.search(r"\[  FAILED  \] (\w+\.\w+)", output):
        return test[1] if run(sound_program, f"--gtest_filter={test[1]}").returncode == 0 else None
    return None


def main(names):
    bugs = [Bug(path) for path in sorted(HERE.glob("planted/*.patch"))]
    problems = [f"tests/simulation/planted/{bug.name}.patch no longer applies; adapt it, and run `./dev test planted`"
                for bug in bugs if not bug.applies()]
    problems += [f"no bug is called {name}" for name in set(names) - {"--check", *(bug.name for bug in bugs)}]
    problems += [f"there are fewer than {LEAST_COUNT} patches"] * (len(bugs) < LEAST_COUNT)
    if problems or names == ["--check"]:
        sys.exit("\n".join(problems) or 0)
    chosen = [bug for bug in bugs if bug.name in names or not names]
    missed = 0
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        # The library may have inlined the sound code into its callers. Those all have patches, and are replaced too.
        sound = {source: compile_text(source, source.read_text(), folder / source.name)
                 for source in sorted({bug.source for bug in bugs})}
        sound_program = link(sound.values(), folder / "sound")
        for bug in chosen:
            objects = {**sound, bug.source: compile_text(bug.source, bug.patched_text(), folder / "planted.cc")}
            found = catcher(link(objects.values(), folder / "planted"), sound_program)
            print(f"{bug.name}: {found or 'MISSED'}", flush=True)
            missed += found is None
    print(f"{len(chosen) - missed} passed, {missed} failed")
    sys.exit(missed > 0)


if __name__ == "__main__":
    main(sys.argv[1:])
