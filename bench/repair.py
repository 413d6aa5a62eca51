#!/usr/bin/env python3
"""Measures how fast storage nodes copy blocks among themselves, and what that costs a server that loads.

    bench/repair.py KVASIR
"""

import os
import re
import socket
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "e2e"))
os.environ["KVASIR_BINARY"] = os.path.abspath(sys.argv[1]) if len(sys.argv) == 2 else sys.exit(__doc__)

from cli_harness import kvasir, wait_until  # noqa: E402  (needs the path and the variable)
from support.repair_harness import Nodes, call, digest, set_command  # noqa: E402

BLOCK = 360 * 1024


def key(number: int) -> str:
    return f"{digest('root')}:{digest(number)}"


def block_count(node: Any) -> int:
    return int(call(node, ["DBSIZE"])[0][1:])


def peak_mib(node: Any) -> float:
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[0]) / 1024


def p99_ms(node: Any, goes_on: Callable[[int], bool]) -> float:
    """Loads runs of 16 blocks, with short pauses."""
    size = BLOCK + 4096
    reply = bytearray(16 * (size + len(f"${size}\r\n\r\n")))
    times: list[float] = []
    with socket.create_connection(("127.0.0.1", node.port)) as link:
        while goes_on(len(times)):
            request = "".join(f"KV.GET {key(len(times) % 100 * 16 + i)} {size} 9000\r\n" for i in range(16)).encode()
            began = time.monotonic()
            link.sendall(request)
            link.recv_into(reply, 0, socket.MSG_WAITALL)
            times.append(1000 * (time.monotonic() - began))
            time.sleep(0.002)
    return statistics.quantiles(times, n=100)[-1]


def measure(count: int, size: int, loads: bool = False) -> None:
    """One node has all blocks, and the map begins to ask for two copies."""
    with Nodes() as nodes:
        source, target = (nodes.add("1800M", disk=False) for _ in range(2))
        nodes.settle()
        for first in range(0, count, 100):
            call(source, *[set_command(key(i), i // 16, size) for i in range(first, first + 100)])
        # Like `kvasir bench store`, this leaves out the page faults of a node's first use of its memory.
        for i in range(count * (size + 4096) // 2**24 + 1):
            call(target, set_command(f"{digest('warm')}:{digest('warm', i)}", None, 2**24))
        call(target, ("KV.DROP", digest("warm"), 0))
        quiet, memory = p99_ms(source, lambda done: done < 1000) if loads else 0, peak_mib(source)
        nodes.change_map(copies=2)
        if loads:
            p99_ms(source, lambda done: block_count(target) == 0)
            beside = p99_ms(source, lambda done: done < 1000)
            print(f"p99 of loads: {quiet:.2f} ms, and {beside:.2f} ms while {block_count(target)} of {count} blocks moved")
            return
        early, began = wait_until(lambda: block_count(target), "the first copy"), time.monotonic()
        wait_until(lambda: block_count(target) == count, "the last copy")
        seconds = time.monotonic() - began
        print(f"{count} blocks of {size} bytes: {seconds:.2f} s, {(count - early) * size / seconds / 1e9:.2f} GB/s, "
              f"{peak_mib(source) - memory:.0f} MiB more memory")
        if size == BLOCK:
            print(kvasir("bench", "store", "--kv-remote", target.url, "--size", "512M", "-r", "3").stdout.decode())


measure(3000, BLOCK)
measure(1600, BLOCK, loads=True)
measure(20_000, 4096)
measure(200_000, 4096)
