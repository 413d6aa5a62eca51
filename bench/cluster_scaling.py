#!/usr/bin/env python3
"""Measures how the distributed cache scales, and what a slow or dead node costs. It takes several minutes.

Real servers reach real storage nodes, or a Redis Cluster, through loopback proxies that limit each node's replies.
The model is random and cheap to prefill, but has SmolLM3's 72 KiB of KV per token. The tables are Markdown.
"""

import argparse
import concurrent.futures
import contextlib
import os
import random
import signal
import statistics
import string
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from svg_chart import MUTED, Chart

ROOT = Path(__file__).resolve().parent.parent
PARSER = argparse.ArgumentParser(prog="./dev bench cluster", description=__doc__)
PARSER.add_argument("--kvasir", default=ROOT / "build/release/kvasir", metavar="PROGRAM", help="the program to measure")
PARSER.add_argument("--only", choices=("scaling", "faults"), help="measure one of the two tables")
PARSER.add_argument("--rounds", type=int, default=3, metavar="N", help="of each throughput (3)")
PARSER.add_argument("--nodes", type=int, choices=range(1, 9), nargs="+", default=(1, 2, 4, 8), metavar="N",
                    help="the sizes of the clusters (1 2 4 8)")
PARSER.add_argument("--link", type=float, default=50, metavar="MB/S",
                    help="the rate of each link (50); lower it if the processor cannot fill eight")
PARSER.add_argument("--chart", type=Path, default=ROOT / "build/cluster-scaling.svg", metavar="FILE",
                    help="where the chart goes (build/cluster-scaling.svg)")
ARGS = PARSER.parse_args()
sys.path.insert(0, str(ROOT / "tests" / "e2e"))
os.environ["KVASIR_BINARY"] = os.path.abspath(ARGS.kvasir)

from cli_harness import wait_until  # noqa: E402  (needs the path and the variable)
from server_harness import Server  # noqa: E402
from support.fault_proxy import TcpProxy  # noqa: E402
from support.stores import Node, start_redis_cluster  # noqa: E402
from support.stories import whole  # noqa: E402
from hybrid_model import TEMPLATE, WIDTH, Shapes, write_layers  # noqa: E402

LAYERS, HEADS, HEAD_DIM = 36, 4, 128
TOKEN_BYTES = LAYERS * HEADS * HEAD_DIM * 2 * 2
LINK_BYTES_PER_S = ARGS.link * 1e6
NODE_COUNTS = sorted(set(ARGS.nodes))
LONG_TOKENS, SHORT_TOKENS = 8192, 350
SMALL_NODE_MIB, CAPACITY_TOKENS = 192, 512
WAIT_MS = 60_000
SETUPS = {"nodes, two copies": (2, False), "nodes, one copy": (1, False), "Redis Cluster": (1, True)}
COLOURS = ("#2a7ab0", "#3d9a6a", "#c8503c")


def write_model(path: str) -> None:
    """The window makes attention cheap. A Llama still keeps the KV of all tokens."""
    sizes = {"block_count": LAYERS, "attention.head_count": HEADS, "attention.head_count_kv": HEADS,
             "attention.key_length": HEAD_DIM, "attention.value_length": HEAD_DIM, "attention.sliding_window": 16}
    layer: Shapes = {f"{name}_norm.weight": (WIDTH,) for name in ("attn", "ffn")}
    layer |= {f"attn_{name}.weight": (HEADS * HEAD_DIM, WIDTH) for name in "qkv"}
    layer |= {f"ffn_{name}.weight": (WIDTH, WIDTH) for name in ("gate", "up", "down")}
    layer["attn_output.weight"] = (WIDTH, HEADS * HEAD_DIM)
    write_layers(path, "llama", TEMPLATE, sizes, [layer] * LAYERS)


def new_prompt(tokens: int) -> str:
    return "".join(random.choices(string.ascii_letters, k=tokens))


def stored_blocks(server: Server) -> dict[str, float]:
    """By the metric's line, which names the node."""
    return {name: count for name, count in server.metrics().items() if name.startswith("kvasir_store_stored_blocks_total")}


class Fleet(contextlib.ExitStack):
    """Stores behind their links, and the servers that use them."""

    def __init__(self, model: str, copies: int) -> None:
        super().__init__()
        self.model, self.copies, self.url = model, copies, ""
        self.links: list[TcpProxy] = []

    def add_link(self, store: Any) -> TcpProxy:
        self.links.append(self.enter_context(TcpProxy(store.port)))
        self.links[-1].reply_bytes_per_s = LINK_BYTES_PER_S
        return self.links[-1]

    def start_nodes(self, count: int, memory: str = "1G") -> list[Node]:
        nodes = [self.enter_context(Node(memory, disk=False)) for _ in range(count)]
        self.url = ",".join(f"node://127.0.0.1:{self.add_link(node).port}" for node in nodes)
        return nodes

    def start_redis(self, count: int) -> None:
        start_redis_cluster(self, count, self.add_link)
        self.url = f"redis-cluster://127.0.0.1:{self.links[0].port}"

    def server(self) -> Server:
        """Its cache is empty. The long wait stands for the prefill time of a real model."""
        copies = ("--copies", self.copies) if self.copies > 1 else ()
        return Server(self.model, "--kv-remote", self.url, *copies, "--store-wait-ms", WAIT_MS, "--threads", 1,
                      "--ctx", LONG_TOKENS + 256, "--kv-memory", "1G")

    def save(self, server: Server, prompt: str) -> None:
        """A store may drop blocks, and gets them when the prompt is used again."""
        wanted = sum(stored_blocks(server).values()) + len(prompt) // 16 * self.copies

        def is_saved() -> bool:
            server.complete(prompt, max_tokens=0)
            return sum(stored_blocks(server).values()) >= wanted
        wait_until(is_saved, "all copies of a prompt")

    def save_new(self, count: int, tokens: int) -> list[str]:
        prompts = [new_prompt(tokens) for _ in range(count)]
        with self.server() as server:
            for prompt in prompts:
                self.save(server, prompt)
        return prompts

    def read_bytes(self) -> int:
        return sum(link.reply_bytes for link in self.links)


def ttft(server: Server, prompt: str) -> float:
    began = time.monotonic()
    report = server.complete(prompt, max_tokens=1, kvasir=True)["kvasir"]
    if sum(report["cached_tokens"].values()) < len(prompt) - 16:
        sys.exit(f"a stored prompt of {len(prompt)} tokens was not loaded: {report}")
    return time.monotonic() - began


def throughput(model: str, count: int, copies: int, redis: bool) -> float:
    """In links. Each call has another placement."""
    with Fleet(model, copies) as fleet:
        (fleet.start_redis if redis else fleet.start_nodes)(count)
        [prompt] = fleet.save_new(1, LONG_TOKENS)
        with fleet.server() as server:
            return LONG_TOKENS * TOKEN_BYTES / ttft(server, prompt) / LINK_BYTES_PER_S


def capacity(model: str, count: int) -> tuple[int, float]:
    """The prompts that stay whole on overfilled nodes, and the largest share of the writes over the mean."""
    fitting = count * SMALL_NODE_MIB * 2**20 / (CAPACITY_TOKENS * TOKEN_BYTES)
    prompts = [new_prompt(CAPACITY_TOKENS) for _ in range(round(1.25 * fitting))]
    with Fleet(model, copies=1) as fleet:
        fleet.start_nodes(count, f"{SMALL_NODE_MIB}M")
        server = fleet.enter_context(fleet.server())
        for prompt in prompts:
            fleet.save(server, prompt)
        written = stored_blocks(server).values()
        return sum(whole(server, prompt, "remote") for prompt in prompts), max(written) / statistics.mean(written)


def spread(values: Sequence[float], digits: int) -> str:
    if not values:
        return ""
    median = f"{statistics.median(values):.{digits}f}"
    return median if len(values) == 1 else f"{median} [{min(values):.{digits}f}, {max(values):.{digits}f}]"


def print_row(name: str, cells: Iterable[object]) -> None:
    print("| " + " | ".join([name, *map(str, cells)]) + " |", flush=True)


def print_head(name: str, columns: Sequence[str]) -> None:
    print()
    print_row(name, columns)
    print("|---" * (len(columns) + 1) + "|")


def draw(results: dict[str, dict[int, list[float]]]) -> Chart:
    def point(nodes: float, links: float) -> tuple[float, float]:
        return 64 + (nodes - 1) * 90, 300 - links * 30

    chart = Chart(740, 336)
    chart.text(64, 20, f"Loading {LONG_TOKENS:,} tokens of KV over rate-limited loopback "
               f"({LINK_BYTES_PER_S / 1e6:.0f} MB/s per node)", font_weight="bold")
    for count in (1, 2, 4, 8):
        x, y = point(count, count)
        plural = "s" if count > 1 else ""
        chart.line([point(1, count), point(8, count)])
        chart.text(56, y + 4, f"{count} link{plural}", text_anchor="end", fill=MUTED)
        chart.text(x, 320, f"{count} node{plural}", text_anchor="middle", fill=MUTED)
    chart.line([point(1, 0), point(8, 0)], MUTED)
    chart.line([point(1, 1), point(8, 8)], MUTED, stroke_dasharray="5 4")
    legend: list[str | tuple[str, str]] = [("- -", MUTED), "all links full"]
    for (name, by_count), colour in zip(results.items(), COLOURS):
        medians = [point(count, statistics.median(links)) for count, links in by_count.items() if links]
        chart.line(medians, colour, stroke_width=2)
        for x, y in medians:
            chart.add("circle", cx=x, cy=y, r=4, fill=colour)
        legend += [("●", colour), name]
    chart.text(64, 42, *legend)
    return chart


def measure_scaling(model: str) -> None:
    print_head("rate-limited loopback", [f"{count} node{'s' if count > 1 else ''}" for count in NODE_COUNTS])
    results = {}
    for name, (copies, redis) in SETUPS.items():
        # One node takes longest, and has no placement that could vary.
        results[name] = {count: [throughput(model, count, copies, redis) for _ in range(ARGS.rounds if count > 1 else 1)
                                 if count >= copies] for count in NODE_COUNTS}
        print_row(f"throughput in links: {name}", (spread(links, 1) for links in results[name].values()))
    held = [capacity(model, count) for count in NODE_COUNTS]
    print_row(f"capacity: whole prompts of {CAPACITY_TOKENS} tokens, at {SMALL_NODE_MIB} MiB a node", (n for n, _ in held))
    print_row("evenness: most writes to a node, over the mean", (f"{share:.2f}" for _, share in held))
    ARGS.chart.write_text(str(draw(results)), encoding="utf-8")


def measure_prompts(name: str, fleet: Fleet, prompts: list[str]) -> None:
    before = fleet.read_bytes()
    with fleet.server() as server:
        times = [ttft(server, prompt) for prompt in prompts]
    needed = sum(-(-len(prompt) // 16) * 16 * TOKEN_BYTES for prompt in prompts)
    print_row(name, [spread(times, 2), f"{(fleet.read_bytes() - before) / needed:.2f}"])


def measure_hot_prefix(fleet: Fleet, prompt: str) -> None:
    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor(4) as pool:
        servers = [stack.enter_context(fleet.server()) for _ in range(4)]
        print_row("four servers load one prompt at once", [spread(list(pool.map(ttft, servers, [prompt] * 4)), 2), ""])


def measure_beside_slow_load(model: str) -> None:
    """With one copy, long prompts must wait for the slow node. The short ones lie on the others."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool, Fleet(model, copies=1) as fleet:
        slow = fleet.start_nodes(4)[0]
        with fleet.server() as server:
            def prompt_that(uses_slow: bool, tokens: int) -> str:
                while True:
                    prompt, before = new_prompt(tokens), slow.metric("kvasir_node_memory_blocks")
                    fleet.save(server, prompt)
                    added = slow.metric("kvasir_node_memory_blocks") - before
                    if (added > 0) == uses_slow:
                        return prompt
            prompts = [prompt_that(False, SHORT_TOKENS) for _ in range(5)]
            long = [prompt_that(True, LONG_TOKENS // 6) for _ in range(6)]
        measure_prompts("one copy, healthy", fleet, prompts)
        fleet.links[0].reply_bytes_per_s = LINK_BYTES_PER_S / 100
        server = fleet.enter_context(fleet.server())
        pool.submit(server.complete, long, max_tokens=1)  # It fails when the server ends.
        time.sleep(4)  # The healthy nodes have sent what they can.
        times = [ttft(server, prompt) for prompt in prompts]
        print_row("one copy, while six other prompts wait for a slow node", [spread(times, 2), ""])


def measure_faults(model: str) -> None:
    print_head("four nodes, rate-limited loopback", ["TTFT, s", "bytes read, over those needed"])
    with Fleet(model, copies=2) as fleet:
        nodes = fleet.start_nodes(4)
        prompts = fleet.save_new(10, SHORT_TOKENS)
        measure_prompts("healthy", fleet, prompts)
        measure_hot_prefix(fleet, prompts[0])
        for link in fleet.links:
            link.reply_bytes_per_s = LINK_BYTES_PER_S / 10
        measure_prompts("all nodes at a tenth of the speed", fleet, prompts[:3])
        for link in fleet.links:
            link.reply_bytes_per_s = LINK_BYTES_PER_S
        fleet.links[0].reply_bytes_per_s = LINK_BYTES_PER_S / 100
        measure_prompts("one node at a hundredth of the speed", fleet, prompts)
        fleet.links[0].reply_bytes_per_s = LINK_BYTES_PER_S
        prompts = fleet.save_new(10, SHORT_TOKENS)  # The others now have further copies.
        nodes[0].kill()
        measure_prompts("one node dead", fleet, prompts)
    measure_beside_slow_load(model)


def main() -> None:
    if not os.access(ARGS.kvasir, os.X_OK):
        PARSER.error(f"--kvasir: {ARGS.kvasir} is no program")
    if ARGS.rounds < 1:
        PARSER.error("--rounds: give 1 or more")
    if not ARGS.link * (4 if ARGS.only == "faults" else NODE_COUNTS[0]) >= 20:
        PARSER.error("--link: the smallest cluster needs 20 MB/s in all, or its load misses the deadline; see --nodes")
    if ARGS.only != "faults" and not os.access(ARGS.chart.parent, os.W_OK):
        PARSER.error(f"--chart: cannot write to the folder {ARGS.chart.parent}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # So that the servers are stopped.
    with tempfile.TemporaryDirectory() as folder:
        model = os.path.join(folder, "model.gguf")
        write_model(model)
        print(f"A link carries {LINK_BYTES_PER_S / 1e6:.0f} MB/s. Cells are medians, with the range in brackets.")
        if ARGS.only != "faults":
            measure_scaling(model)
            print(f"\nThe chart is in {ARGS.chart}.")
        if ARGS.only != "scaling":
            measure_faults(model)


if __name__ == "__main__":
    main()
