#!/usr/bin/env python3
"""Draws what clients notice when a storage node is killed: docs/node-killed.svg.

    bench/node_killed.py KVASIR

Starts etcd, three storage nodes and a server that has little memory of its own, and asks for the same ten prompts again
and again. Each dot is a request: its position shows its time and its latency, and its colour where the KV of the
prompt came from.
"""

import os
import random
import statistics
import sys
import tempfile
import threading
import time

from svg_chart import MUTED, Chart

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, os.path.join(ROOT, "tests", "e2e"))
os.environ["KVASIR_BINARY"] = os.path.abspath(sys.argv[1]) if len(sys.argv) == 2 else sys.exit(__doc__)

from support.cluster import Cluster  # noqa: E402  (needs the path and the variable)
from cli_harness import SMOLLM2  # noqa: E402
from support.stories import ask, story  # noqa: E402
from server_harness import Server  # noqa: E402

KILLED_AT, BACK_AT, END = 10, 20, 30
PROMPTS = 10
MEMORY = ["--kv-disk", "off", "--ctx", "1024", "--kv-memory", "32M"]  # Room for few prompts.
WIDTH, HEIGHT, LEFT, TOP, BOTTOM = 760, 260, 46, 34, 40


def measure():
    """How long an answer takes at first; and (when it came, how long it took, whether its prompt was reused) of later ones."""
    answers, first = [], []
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(folder)
        try:
            nodes = [cluster.add_node(name) for name in "abc"]
            with Server(SMOLLM2, "--kv-remote", cluster.url(), "--copies", "2", *MEMORY) as server:
                for number in range(PROMPTS):
                    asked = time.monotonic()
                    ask(server, story(number, 30))
                    first.append(time.monotonic() - asked)
                time.sleep(2)  # The last KV is being saved.
                began = time.monotonic()

                def kill():
                    time.sleep(KILLED_AT)
                    nodes[0].kill()
                    time.sleep(BACK_AT - KILLED_AT)
                    nodes[0].start()

                killer = threading.Thread(target=kill)
                killer.start()
                rng = random.Random(1)
                while time.monotonic() < began + END:
                    asked = time.monotonic()
                    cached = ask(server, story(rng.randrange(PROMPTS), 30))[1]
                    now = time.monotonic()
                    answers.append((now - began, now - asked, sum(cached.values()) > 200))
                killer.join()
        finally:
            cluster.stop()
    return statistics.median(first), answers


def draw(first, answers):
    top = max(first, *(taken for _, taken, _ in answers)) * 1.15
    x = lambda at: LEFT + at / END * (WIDTH - LEFT - 12)
    y = lambda taken: HEIGHT - BOTTOM - taken / top * (HEIGHT - TOP - BOTTOM)
    step = next(step for step in (0.1, 0.2, 0.5, 1, 2, 5) if top / step <= 6)
    chart = Chart(WIDTH, HEIGHT, font_size=12)
    chart.rect(x(KILLED_AT), TOP, x(BACK_AT) - x(KILLED_AT), HEIGHT - TOP - BOTTOM, "#f3e6e3")
    chart.text(x((KILLED_AT + BACK_AT) / 2), y(top * 0.55), "one of three nodes is dead", text_anchor="middle", fill="#933")
    for i in range(int(top / step) + 1):
        chart.line([(LEFT, y(i * step)), (WIDTH - 12, y(i * step))])
        chart.text(LEFT - 6, y(i * step) + 4, f"{i * step:g} s", text_anchor="end", fill=MUTED)
    for second in range(0, END + 1, 5):
        chart.text(x(second), HEIGHT - 22, f"{second} s", text_anchor="middle", fill=MUTED)
    chart.line([(LEFT, y(first)), (WIDTH - 12, y(first))], MUTED, stroke_dasharray="5 4")
    chart.text(LEFT + 6, y(first) - 6, f"without cached KV: {first:.2f} s", fill=MUTED)
    for at, taken, reused in answers:
        chart.add("circle", cx=x(at), cy=y(taken), r=3, fill="#2a7ab0" if reused else "#d98a2b")
    chart.text(LEFT, 20, ("●", "#2a7ab0"), "request latency with a prefix cache hit", ("●", "#d98a2b"), "or a miss")
    return str(chart)


if __name__ == "__main__":
    first_time, measured = measure()
    print(f"without cached KV: median {first_time:.2f} s")
    with open(os.path.join(ROOT, "docs", "node-killed.svg"), "w", encoding="utf-8") as file:
        file.write(draw(first_time, measured))
    for name, begin, end in (("before", 0, KILLED_AT), ("one node dead", KILLED_AT, BACK_AT), ("after", BACK_AT, END)):
        times = sorted(taken for at, taken, _ in measured if begin <= at < end)
        print(f"{name}: {len(times)} requests, median {times[len(times) // 2]:.2f} s, longest {times[-1]:.2f} s")
