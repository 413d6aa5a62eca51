#!/usr/bin/env python3
"""How many compilers and tests fit this machine and its cgroup at once. As a program, prints the compilers.

CMAKE_BUILD_PARALLEL_LEVEL overrides the number of compilers, and CTEST_PARALLEL_LEVEL that of tests.
"""

from __future__ import annotations

import math
import os
import re
import sys
from pathlib import Path
from typing import NamedTuple

MIB = 1 << 20
# Peaks of resident memory; docs/dev/TESTING.md has the measurements.
COMPILER_BYTES, ROOMY_COMPILER_BYTES, TEST_BYTES = 1700 * MIB, 2300 * MIB, 1200 * MIB
ROOMY_BYTES_PER_CPU = 10000 * MIB  # From here on, cmake/KvasirFlags.cmake gives g++ a larger heap.


class Machine(NamedTuple):
    cpus: int
    free_bytes: int
    compiler_bytes: int = COMPILER_BYTES


class QueueJobs(NamedTuple):
    tests: int
    compilers: int  # In each build.
    builds_take_turns: bool


def numbers_in(path: Path, pattern: str = r"\A(\d+)") -> list[int]:
    """The pattern's groups. Empty if the file or the match is missing, as for the limits `max` and -1."""
    try:
        found = re.search(pattern, path.read_text(), re.M)
    except OSError:
        return []
    return [int(group) for group in found.groups()] if found else []


def cgroup_folders(root: Path) -> list[Path]:
    """Those of this process and all above them, for cgroup v1 and v2. A container may see only the top ones."""
    listing, folders = root / "proc/self/cgroup", []
    for line in listing.read_text().splitlines() if listing.exists() else []:
        _, controllers, path = line.split(":", 2)
        group = Path(path.lstrip("/"))
        folders += [root / "sys/fs/cgroup" / controllers / each for each in (group, *group.parents)]
    return folders


def this_machine(root: Path = Path("/")) -> Machine:
    cpus = len(os.sched_getaffinity(0))
    memory = numbers_in(root / "proc/meminfo", r"(?s)MemTotal: +(\d+).*MemAvailable: +(\d+)")
    total, free = [1024 * kib for kib in memory] or [0, sys.maxsize]
    for folder in cgroup_folders(root):
        # The page cache does not count as used, because the kernel gives it up.
        used = sum(sum(numbers_in(folder / "memory.stat", rf"^{name} (\d+)")) for name in ("(?:anon|total_rss)", "shmem"))
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            free = min([free, *(limit - used for limit in numbers_in(folder / name))])
        quota = (numbers_in(folder / "cpu.max", r"\A(\d+) (\d+)")
                 or numbers_in(folder / "cpu.cfs_quota_us") + numbers_in(folder / "cpu.cfs_period_us"))
        if len(quota) == 2:
            cpus = min(cpus, math.ceil(quota[0] / quota[1]))
    is_roomy = total >= ROOMY_BYTES_PER_CPU * (os.cpu_count() or 1)
    return Machine(cpus, free, ROOMY_COMPILER_BYTES if is_roomy else COMPILER_BYTES)


def job_count(variable: str, *limits: int) -> int:
    """What the variable says, or else the lowest limit, but at least one."""
    if not (text := os.environ.get(variable, "").strip()):
        return max(1, min(limits))
    if not text.isdecimal() or int(text) == 0:
        raise ValueError(f"{variable} is {text!r}, but must be a number of jobs, such as 2")
    return int(text)


def compilers(machine: Machine) -> int:
    return job_count("CMAKE_BUILD_PARALLEL_LEVEL", machine.cpus, machine.free_bytes // machine.compiler_bytes)


def queue_jobs(machine: Machine, build_count: int) -> QueueJobs:
    """Tests run beside that many builds. Where memory is short, there is about one test for each compiler."""
    tests = job_count("CTEST_PARALLEL_LEVEL", machine.cpus, machine.free_bytes // (TEST_BYTES + machine.compiler_bytes))
    rest = machine._replace(free_bytes=machine.free_bytes - tests * TEST_BYTES)
    share = rest._replace(free_bytes=rest.free_bytes // build_count)
    if build_count > 1 and compilers(share) * machine.compiler_bytes > share.free_bytes:
        return QueueJobs(tests, compilers(rest), builds_take_turns=True)
    return QueueJobs(tests, compilers(share), builds_take_turns=False)


if __name__ == "__main__":
    try:
        print(compilers(this_machine()))
    except ValueError as error:
        sys.exit(f"dev: {error}")
