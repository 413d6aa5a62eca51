#!/usr/bin/env python3
"""Compares `kvasir bench evict` and `kvasir sim` with figures that other programs computed for Mooncake's traces.

    bench/published_figures.py KVASIR DIRECTORY

DIRECTORY has conversation_trace.jsonl and synthetic_trace.jsonl (docs/ROUTING.md says where they are published).
The exit code is 1 if a figure differs.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

COUNTS = {"conversation": (12031, 288500, 182790), "synthetic": (3993, 121877, 43924)}  # Requests, references, blocks.
# (policy, capacity in blocks, figure, value)
EVICTION: dict[str, list[tuple[str, int | str, str, float]]] = {
    "conversation": [("lru", 5859, "hit_rate", 0.136), ("lru", 18279, "hit_rate", 0.279), ("lru", "inf", "hit_rate", 0.3664),
                     ("gdsf", 5859, "hit_rate", 0.134), ("gdsf", 5859, "compute_saved", 0.131),
                     ("lru", 5859, "compute_saved", 0.116)],
    "synthetic": [("lru", 2196, "hit_rate", 0.157), ("lru", 5859, "hit_rate", 0.309), ("lru", 10000, "hit_rate", 0.424),
                  ("lru", "inf", "hit_rate", 0.6396), ("gdsf", 5859, "hit_rate", 0.320),
                  ("gdsf", 5859, "compute_saved", 0.363), ("lru", 5859, "compute_saved", 0.322)]}
# Hit rates by token, with LRU in 3 million tokens and with room for all.
SIMULATION = {"conversation": (0.136, 0.3736), "synthetic": (0.309, 0.6512)}


def run(*command: str) -> Any:
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def figures(kvasir: str, name: str, trace: str) -> Iterator[tuple[str, float, float, float]]:
    """Yields what is compared, Kvasir's figure, the known one, and how much they may differ."""
    capacities = sorted({str(capacity) for _, capacity, _, _ in EVICTION[name]})
    result = run(kvasir, "bench", "evict", "--trace", trace, "--json", "--capacities", ",".join(capacities))
    for key, count in zip(("requests", "references", "blocks"), COUNTS[name], strict=True):
        yield key, result[key], count, 0
    rows = {(row["policy"], row["capacity"]): row for row in result["rows"]}
    for policy, capacity, figure, value in EVICTION[name]:
        yield f"{figure}, {policy}, {capacity} blocks", rows[policy, capacity][figure], value, 0.005
    for (policy, capacity), row in rows.items():
        if policy == "gdsf":
            loss = max(0, rows["lru", capacity]["compute_saved"] - row["compute_saved"])
            yield f"shortfall of gdsf against lru, {capacity} blocks", loss, 0, 0.005
    # These engines are so fast that only the cache matters.
    result = run(kvasir, "sim", "--trace", trace, "--engine", "1000xh200:llama-8b", "--kv-evict", "lru",
                 "--kv-tokens", "3000000,100000000", "--json", "-")
    for variant, value, tolerance in zip(result["variants"], SIMULATION[name], (0.01, 0.0005), strict=True):
        yield f"hit rate of sim, {variant['name']}", variant["hit_percent"] / 100, value, tolerance


def main() -> int:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    differs = False
    for name in COUNTS:
        for what, got, known, tolerance in figures(sys.argv[1], name, os.path.join(sys.argv[2], f"{name}_trace.jsonl")):
            is_near = abs(got - known) <= tolerance
            differs |= not is_near
            print(f"{name:<13}{what:<50}{got:>10.6g}{known:>10.6g}  {'' if is_near else 'DIFFERS'}")
    return int(differs)


if __name__ == "__main__":
    sys.exit(main())
