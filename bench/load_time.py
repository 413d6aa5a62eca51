#!/usr/bin/env python3
"""Seconds from the start of Kvasir to its first token, beside the time to read the model file.

    bench/load_time.py MODEL.gguf [--kvasir build/release/kvasir] [--rounds 5]

"Cold" means that the files are not in the page cache. The model's folder needs room for a copy of the model.
"""

import argparse
import collections
import os
import pathlib
import statistics
import subprocess
import tempfile
import time


def seconds(command):
    start = time.monotonic()
    subprocess.run(command, check=True, capture_output=True)
    return time.monotonic() - start


def drop_from_page_cache(paths):
    for path in paths:
        with open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", type=pathlib.Path)
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    times = collections.defaultdict(list)
    with tempfile.TemporaryDirectory(dir=options.model.parent) as folder:
        start = [options.kvasir, "logits", options.model, "--tokens", "1", "--ctx", "64"]
        commands = {"read the file": ["dd", f"if={options.model}", "of=/dev/null", "bs=4M"], "start": start,
                    "start with --cache-weights": [*start, "--cache-weights", folder]}
        seconds(commands["start with --cache-weights"])
        for _ in range(options.rounds):
            for name, command in commands.items():
                drop_from_page_cache([options.model, *pathlib.Path(folder).iterdir()])
                for state in ("cold", "warm"):
                    times[f"{name}, {state}"].append(seconds(command))
    for name, values in times.items():
        print(f"{name:34} {statistics.median(values):5.1f} s [{min(values):.1f}, {max(values):.1f}]")


if __name__ == "__main__":
    main()
