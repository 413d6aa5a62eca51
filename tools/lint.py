#!/usr/bin/env python3
"""Runs clang-tidy, ruff, mypy and shellcheck on all files, or on the named ones. `./dev lint` calls it.

The files in tools/lint_exempt.txt are older than the linters and are left out. mypy leaves out the tests.

clang-tidy spends most of its time in the headers of libraries. So it gets these precompiled and without the bodies of
their functions, and the files of a folder as one text. A text that has passed is not checked again until it changes, or
a header, a flag or a rule.
"""

import argparse
import concurrent.futures
import hashlib
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import jobs

ROOT = Path(__file__).resolve().parent.parent
PYTHON = ["tools/python_with.sh", "tools/lint_requirements.txt", "-m"]
# Version 22 does not search the libraries' headers for findings, which halves its time.
VERSION = next((version for version in (22, 18) if shutil.which(f"clang-tidy-{version}")), 14)
CLANG, CLANG_TIDY = f"clang++-{VERSION}", f"clang-tidy-{VERSION}"
# Clang 22 finds a deprecated call inside std::stable_sort. g++ reports those in Kvasir's own code.
QUIET = ["-Wno-deprecated-declarations"]
WITHOUT_BODIES = ["-Xclang", "-skip-function-bodies"] if VERSION >= 22 else []
HUGE_PAGES = {"GLIBC_TUNABLES": "glibc.malloc.hugetlb=1"}  # clang-tidy walks hundreds of MiB of small nodes.
PASSED = Path.home() / ".cache/kvasir/tidy"  # An empty file for each text that has passed.
Flags = tuple[str, ...]  # The options of a compiler.


def all_files() -> list[str]:
    found = []
    for folder, folders, names in os.walk("."):
        folders[:] = [name for name in folders if name == ".ci" or not name.startswith(".")
                      and (folder, name) != (".", "build") and "pyvenv.cfg" not in os.listdir(f"{folder}/{name}")]
        found += [os.path.relpath(f"{folder}/{name}") for name in names]
    return sorted(found)


def is_shell(path: str) -> bool:
    with open(path, "rb") as file:
        return path.endswith(".sh") or bool(re.match(rb"#!.*\b(ba)?sh\b", file.readline(100)))


def compile_flags() -> dict[str, Flags]:
    """The flags of each source file in the preset `clang`. Also makes the generated headers."""
    for command in (["./dev", "configure", "clang"], ["ninja", "-C", "build/clang", "--quiet", "generated_headers"]):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(done.stdout + done.stderr)
    flags: dict[str, Flags] = {}
    for entry in json.loads(Path("build/clang/compile_commands.json").read_text()):
        words = shlex.split(entry["command"])
        if not (path := os.path.relpath(entry["file"])).startswith("build/"):
            flags.setdefault(path, tuple(words[1:words.index("-o")]))  # tests/avx512 compiles some files again.
    # On x86, the kernels for Arm are checked with the flags of the portable ones.
    for name, features in (("neon.cc", "dotprod"), ("i8mm.cc", "dotprod+i8mm")):
        for kernel in sorted(Path("src/kernels").glob(f"*/{name}")):
            portable = [word for word in flags["src/kernels/rows/scalar.cc"] if not word.startswith("-march")]
            flags.setdefault(str(kernel), (*portable, "--target=aarch64-linux-gnu", f"-march=armv8.2-a+{features}"))
    return flags


def source_for(header: str, sources: list[str]) -> str:
    """The source file whose flags suit the header: the nearest one, and a test for a header of tests."""
    for_tests = header.endswith("_test.h") or header.startswith("tests/")
    return max(sources, key=lambda source: (len(os.path.commonpath([header, source])),
                                            source.endswith("_test.cc") == for_tests, -source.count("/"),
                                            len(os.path.commonprefix([header, source]))))


def includer_of(part: str) -> str:
    """A source file that includes this .inl file, which does not compile by itself."""
    line = f'#include "{part.removeprefix("src/")}"'
    for path in all_files():
        if path != part and path.endswith((".cc", ".inl")) and line in Path(path).read_text():
            return path if path.endswith(".cc") else includer_of(path)
    sys.exit(f"{part}: no source file includes it")


class PrecompiledHeaders:
    """The headers of cmake/KvasirHeaders.cmake. Each is compiled when the first thread needs it."""

    def __init__(self, folder: str) -> None:
        self.folder = Path(folder)
        self.lock = threading.Lock()

    def options(self, flags: Flags) -> list[str]:
        if "-D_GLIBCXX_ASSERTIONS" not in flags:  # kvasir_use_headers() defines it.
            return []
        kind = "test" if any("GTEST" in flag for flag in flags) else "product"
        # Clang refuses a header that was compiled for another language or processor, or with macros that the text lacks.
        shared = [flag for flag in flags if flag.startswith(("-std", "-m", "-f", "-pthread", "-D_GLIBCXX", "-DGTEST"))]
        compiled = self.folder / hashlib.sha256(repr((kind, sorted(shared))).encode()).hexdigest()
        with self.lock:
            if not compiled.exists():
                subprocess.run([CLANG, *shared, *WITHOUT_BODIES, f"-I{ROOT}/src", "-O1", "-w", "-fpch-instantiate-templates",
                                "-o", compiled, f"build/clang/CMakeFiles/kvasir_{kind}_headers.dir/cmake_pch.hxx"], check=True)
        return ["-O1", "-include-pch", str(compiled)]


def tidy_together(paths: list[str], flags: Flags, checked: list[str], headers: PrecompiledHeaders) -> str:
    """What clang-tidy finds in these files, and in the headers of `checked` that they include."""
    # Sources are pasted and not included, since some checks look only at the main file.
    lines, origins = [], []
    for path in paths:
        pasted = path in checked and path.endswith(".cc")
        own = Path(path).read_text().split("\n") if pasted else [f'#include "{ROOT / path}"  // NOLINT']
        lines += own
        origins += [f"{path}:{number}" for number in range(1, len(own) + 1)]
    with tempfile.NamedTemporaryFile("w", suffix=".cc") as unit:
        unit.write("\n".join(lines) + "\n")
        unit.flush()
        # Lists Kvasir's headers without reading those of the libraries.
        listed = subprocess.run([CLANG, *flags, "-w", "-nostdinc", "-M", "-MG", unit.name],
                                capture_output=True, text=True, check=False)
        names = [".clang-tidy", "tools/lint_exempt.txt", *shlex.split(listed.stdout.replace("\\\n", " "))]
        inputs = [repr((VERSION, flags)).encode(), *(Path(name).read_bytes() for name in names if os.path.isfile(name))]
        # The name depends neither on the temporary file nor on where the checkout lies.
        key = b"\0".join(inputs).replace(unit.name.encode(), b"").replace(bytes(ROOT), b"")
        stamp = PASSED / hashlib.sha256(key).hexdigest()
        if listed.returncode == 0 and stamp.exists():
            return ""
        done = subprocess.run(
            [CLANG_TIDY, "--quiet", "--config-file=.clang-tidy", f"--header-filter=/({'|'.join(checked)})$",
             unit.name, "--", *flags, *QUIET, *headers.options(flags)],
            env=os.environ | HUGE_PAGES, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode == 0:
        PASSED.mkdir(parents=True, exist_ok=True)
        stamp.touch()
        return ""
    found = re.sub(rf"{unit.name}:(\d+)", lambda match: origins[int(match[1]) - 1], done.stdout)
    return found.replace(f"{ROOT}/", "") or f"{' '.join(paths)}: {CLANG_TIDY} failed\n{done.stderr}"


def unit_of(path: str) -> str:
    """The folder whose files the build compiles as one with this file."""
    module = Path(*Path(path).parts[:2])
    rules = module / "CMakeLists.txt"
    return str(module) if rules.is_file() and "ONE_UNIT" in rules.read_text() else os.path.dirname(path)


def tidy(paths: list[str], checked: list[str]) -> bool:
    """Runs clang-tidy on `paths`. It also reports what it finds in other files of `checked`."""
    flags = compile_flags()
    flags["cmake/single_threaded.cc"] = ("-std=c++20",)  # A toolchain file adds it to each link, so no target has it.
    groups: dict[tuple[str, Flags], list[str]] = {}
    for path in dict.fromkeys(includer_of(path) if path.endswith(".inl") else path for path in paths):
        source = source_for(path, list(flags)) if path.endswith(".h") else path
        if source not in flags and ("avx" in source or "amx" in source) and platform.machine() != "x86_64":
            continue
        if source not in flags:
            sys.exit(f"{path}: no target compiles it")
        groups.setdefault((unit_of(path), flags[source]), []).append(path)
    with tempfile.TemporaryDirectory() as folder, concurrent.futures.ThreadPoolExecutor(jobs.compilers(jobs.this_machine())) as pool:
        headers = PrecompiledHeaders(folder)
        findings = "".join(pool.map(lambda group: tidy_together(groups[group], group[1], checked, headers), groups))
    print(findings, end="")
    return not findings


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev lint", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=("ruff", "mypy", "shellcheck", "clang-tidy"))
    parser.add_argument("files", nargs="*", type=Path)
    arguments = parser.parse_args()
    for path in arguments.files:
        if not path.exists():
            parser.error(f"{path} does not exist")
    named = [path.resolve() for path in arguments.files] or [ROOT]
    os.chdir(ROOT)
    exempt = set(Path("tools/lint_exempt.txt").read_text().splitlines())
    checked = [path for path in all_files() if path not in exempt and os.path.isfile(path)]
    paths = [path for path in checked if any((ROOT / path).is_relative_to(name) for name in named)]
    python = [path for path in paths if path.endswith(".py")]
    cxx = (".cc", ".h", ".inl")
    linters = {
        "ruff": (python, [*PYTHON, "ruff", "check", "--quiet"]),
        "mypy": ([path for path in python if not path.startswith("tests/")], [*PYTHON, "mypy"]),
        "shellcheck": ([path for path in paths if is_shell(path)], ["shellcheck"]),
        "clang-tidy": ([path for path in paths if path.endswith(cxx)], None),
    }
    failed = False
    for linter, (files, command) in linters.items():
        if arguments.only not in (None, linter) or not files:
            continue
        if command:
            passed = subprocess.run([*command, *files], check=False).returncode == 0
        else:
            passed = tidy(files, [path for path in checked if path.endswith(cxx)])
        print(f"{linter}: {'passed' if passed else 'FAILED'} (files: {len(files)})", flush=True)
        failed |= not passed
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
