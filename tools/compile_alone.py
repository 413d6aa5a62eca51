#!/usr/bin/env python3
"""Checks that each source file compiles by itself. `./dev test compile/alone` calls it.

The build compiles the files of a folder as one, which hides an #include that only a neighbour has. Clang only parses
here, and gets the libraries' headers precompiled, as in every build with g++. So it does not miss one of those.
"""

import argparse
import concurrent.futures
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import jobs
import lint

# They embed what only a whole build makes, and every build compiles them by themselves.
EMBEDDERS = {"src/door/page.cc", "src/gpu/ptx.cc"}


def errors_in(path: str, flags: lint.Flags, headers: lint.PrecompiledHeaders) -> str:
    done = subprocess.run([lint.CLANG, *flags, *headers.options(flags), "-w", "-fsyntax-only", "-ferror-limit=5", path],
                          capture_output=True, text=True, errors="replace", check=False)
    return f"{path} does not compile by itself:\n{done.stderr}" if done.returncode else ""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("files", nargs="*", type=Path, help="only these files or folders")
    named = [path.resolve() for path in parser.parse_args().files] or [lint.ROOT]
    os.chdir(lint.ROOT)
    flags = lint.compile_flags()
    paths = [path for path in sorted(flags.keys() - EMBEDDERS) if any((lint.ROOT / path).is_relative_to(name) for name in named)]
    if not paths:
        parser.error("no target compiles these files")
    failed = 0
    with tempfile.TemporaryDirectory() as folder, concurrent.futures.ThreadPoolExecutor(jobs.compilers(jobs.this_machine())) as pool:
        headers = lint.PrecompiledHeaders(folder)
        for errors in filter(None, pool.map(lambda path: errors_in(path, flags[path], headers), paths)):
            print(errors, flush=True)
            failed += 1
    print(f"{len(paths) - failed} of {len(paths)} files compile by themselves")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
