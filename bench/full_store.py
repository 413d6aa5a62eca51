#!/usr/bin/env python3
"""Measures the start of a full store, and what one client's clear costs it and its other clients.

The other clients' blocks are hard links to sparse files, or keys with one byte in Redis.
"""

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "compat"))
sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "e2e"))
os.environ.setdefault("KVASIR_BINARY", os.path.abspath("build/release/kvasir"))

from cli_harness import BINARY, process_file, wait_until
from server_harness import Server
from support.cluster import Process
from support.ports import free_port
from support.repair_harness import call, digest
from support.route_harness import key
from support.stores import Redis
from tiny_models import chat_path

LINKS_OF_FILE = 10_000
PROMPT = list(range(100, 116))


def fill_disk(folder: Path, blocks: int, roots: int) -> None:
    paths = [folder / digest("root", number) for number in range(roots)]
    for path in paths:
        path.mkdir(parents=True)
        for owner in range(2):
            notes = folder / f"owner-{digest('owner', owner)}"
            notes.mkdir(exist_ok=True)
            (notes / f"of-{path.name}").touch()
    source = ""
    for number in range(blocks):
        name = f"{paths[number * roots // blocks]}/{digest(number)}"
        if number % LINKS_OF_FILE == 0:
            with open(source := name, "wb") as file:
                file.truncate(8192)
        else:
            os.link(source, name)


def fill_redis(redis: Any, blocks: int) -> None:
    root = digest("root")
    keys = [f"kvasir:{{{root[:16]}}}:{digest(owner)[:16]}:owns-{root}" for owner in range(2)]
    keys += [f"kvasir:{{{name[:16]}}}:{root[:16]}:{name}" for name in map(digest, range(blocks))]
    subprocess.run(["redis-cli", "-p", str(redis.port), "--pipe"], input="".join(f"SET {key} 1\r\n" for key in keys).encode(),
                   check=True, capture_output=True)


def processor_s(program: Any) -> float:
    fields = process_file(program.process.pid, "stat").rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def start_node(stack: contextlib.ExitStack, folder: Path, binary: str = BINARY) -> Any:
    port = free_port()
    node: Any = Process(stack.enter_context(tempfile.TemporaryDirectory()), "node",
                        [binary, "store", "--listen", f"127.0.0.1:{port}", "--disk", f"{folder},20G"], "keeping KV at ")
    stack.callback(node.kill)
    node.port = port
    wait_until(lambda: call(node, ["DBSIZE"]) != [b":0"], "the index", limit_s=600)
    return node


def total(server: Any, metric: str) -> float:
    lines = server.request("GET", "/metrics", headers=key("other"))[2].splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(metric + "{"))


def start_server(stack: contextlib.ExitStack, folder: Path, binary: str = BINARY, remote: str = "") -> Any:
    """It uses the folder only without a remote store."""
    store = ["--kv-disk", "off", "--kv-remote", remote] if remote else ["--kv-disk", f"{folder},20G"]
    server = stack.enter_context(Server(chat_path(), "--threads", 1, "--ctx", 256, "--kv-memory", "32M", *store,
                                        "--api-key", "clearing", "--api-key", "other", binary=binary))
    wait_until(lambda: remote or total(server, "kvasir_store_blocks") > 0, "the index", limit_s=600)
    return server


def compare_starts(folder: Path, binaries: list[str], rounds: int) -> None:
    """Until the index is complete. The programs take turns, and cells are medians with their ranges."""
    print("| start | program | s | processor s | peak MiB |\n|---|---|---|---|---|")
    for kind, start in (("node", start_node), ("disk", start_server)):
        results: dict[str, list[tuple[float, float, float]]] = {binary: [] for binary in binaries}
        for binary in binaries * rounds:
            with contextlib.ExitStack() as stack:
                began = time.monotonic()
                program = start(stack, folder, binary)
                peak_kib = int(process_file(program.process.pid, "status").split("VmHWM:")[1].split()[0])
                results[binary].append((time.monotonic() - began, processor_s(program), peak_kib / 1024))
        for binary, rows in results.items():
            cells = (f"{statistics.median(each):.1f} [{min(each):.1f}, {max(each):.1f}]" for each in zip(*rows))
            print(f"| {kind} | {binary} | {' | '.join(cells)} |", flush=True)


def measure(title: str, programs: list[Any], probe: Callable[[], object], work: Callable[[], object]) -> None:
    before, longest = sum(map(processor_s, programs)), 0.0
    with ThreadPoolExecutor() as pool:
        result = pool.submit(work)
        while longest == 0 or not result.done():
            began = time.monotonic()
            probe()
            longest = max(longest, time.monotonic() - began)
            time.sleep(0.005)
        result.result()
    print(f"{title}: {sum(map(processor_s, programs)) - before:.2f} processor s, longest wait {1000 * longest:.0f} ms", flush=True)


def clear_salts(kind: str, folder: Path, blocks: int, salts: int) -> None:
    with contextlib.ExitStack() as stack:
        stores, remote = [], ""
        if kind != "disk":
            stores.append(start_node(stack, folder) if kind == "node" else stack.enter_context(Redis()))
            remote = f"{kind}://127.0.0.1:{stores[0].port}"
        if kind == "redis":
            fill_redis(stores[0], blocks)
        server = start_server(stack, folder, remote=remote)

        def clear() -> None:
            server.post("/v1/kv/clear", {"all_salts": True}, key("clearing"))
            wait_until(lambda: total(server, "kvasir_store_pending_clears") == 0, "the end of the clear", limit_s=3600)

        for salt in range(salts):
            server.post("/v1/completions", {"prompt": PROMPT, "max_tokens": 0, "cache_salt": str(salt)}, key("clearing"))
        wait_until(lambda: total(server, "kvasir_store_stored_blocks_total") >= salts, "saved blocks")
        # Like a completion, a search needs an HTTP thread, the engine and the store.
        measure(f"{salts} salts, {kind}", [server, *stores],
                lambda: [server.post("/v1/kv/find", {"prompt": PROMPT}, key("other")), *map(call, stores)], clear)


def clear_root(folder: Path) -> None:
    with contextlib.ExitStack() as stack:
        node = start_node(stack, folder)

        def clear() -> None:
            call(node, ["KV.DROP", digest("root", 0), 0])
            wait_until(lambda: not any(folder.glob("dropped-*")), "the deletion", limit_s=3600)

        measure("one of the other roots, node", [node], lambda: call(node, ["DBSIZE"]), clear)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="KVASIR_BINARY names another program.")
    parser.add_argument("--blocks", type=int, default=1_000_000, help="of the other clients")
    parser.add_argument("--roots", type=int, default=1, help="of the other clients, on the disk")
    parser.add_argument("--salts", type=int, default=1000, help="to clear, with one block each")
    parser.add_argument("--baseline", type=os.path.abspath, metavar="PROGRAM", help="another release, whose starts are measured too")
    parser.add_argument("--rounds", type=int, default=3, help="of each start")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        fill_disk(Path(folder), options.blocks, options.roots)
        chat_path()  # Writing the model is no part of a start.
        compare_starts(Path(folder), [BINARY, options.baseline] if options.baseline else [BINARY], options.rounds)
        for kind in ("node", "disk", "redis"):
            clear_salts(kind, Path(folder), options.blocks, options.salts)
        clear_root(Path(folder))


if __name__ == "__main__":
    main()
