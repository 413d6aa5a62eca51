#!/usr/bin/env python3
"""What a large library costs: its scans, its memory, a choice, a change, and an idle server.

    bench/library/size.py MODEL XQUAD [--documents 10000] [--bytes 100000000] [--quota 1G]

The documents are English sentences of XQuAD in random order. A tenth of their words are made up, from a vocabulary that
follows Zipf's law, so that the index grows as with real text. Use a model of a few layers: it prefills what fits the quota.
"""

import itertools
import os
import pathlib
import random
import statistics
import string
import tempfile
import time

import xquad
from served import Served, parser_of

MADE_UP_WORDS = 300_000
IDLE_S = 60


def write_documents(folder: pathlib.Path, articles: list[xquad.Article], count: int, size: int) -> None:
    draw = random.Random(1)
    sentences = [sentence.split() for article in articles for sentence in article.text.split(". ")]
    vocabulary = ["".join(draw.choices(string.ascii_lowercase, k=draw.randint(4, 10))) for _ in range(MADE_UP_WORDS)]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, MADE_UP_WORDS + 1)))
    for number in range(count):
        text = ""
        while len(text) < size:
            for words in draw.choices(sentences, k=4):
                text += " ".join(words + draw.choices(vocabulary, cum_weights=weights, k=len(words) // 9)) + ". "
            text += "\n\n"
        path = folder / str(number % 100) / f"{number}.txt"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text[:size], encoding="utf-8")


def memory_mib(server: Served, field: str) -> float:
    status = pathlib.Path(f"/proc/{server.process.pid}/status").read_text()
    return int(status.split(f"{field}:")[1].split()[0]) / 1024


def processor_s(server: Served) -> float:
    user, system = pathlib.Path(f"/proc/{server.process.pid}/stat").read_text().split()[13:15]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def time_choices(server: Served, questions: list[xquad.Question], turns: int) -> None:
    draw, times = random.Random(turns), []
    for _ in range(200):
        start = time.monotonic()
        server.choice(*(one.text for one in draw.sample(questions, turns)))
        times.append((time.monotonic() - start) * 1000 / turns)
    print(f"a chat of {turns}: {statistics.median(times):.1f} ms a question, at most {max(times):.1f}", flush=True)


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--documents", type=int, default=10_000)
    parser.add_argument("--bytes", type=int, default=100_000_000)
    parser.add_argument("--quota", default="1G", help="of the disk cache")
    options = parser.parse_args()
    articles, questions = xquad.read(options.xquad)
    with tempfile.TemporaryDirectory() as work:
        folder = pathlib.Path(work, "documents")
        folder.mkdir()
        stores = ("--kv-disk", f"{work}/kv,{options.quota}", "--kv-memory", "32M", "--ctx", 8192)
        with Served(options, folder, *stores) as server:
            server.wait_for_scan()
            server.ask("Hello")
            empty_mib = memory_mib(server, "VmRSS")
        write_documents(folder, articles, options.documents, options.bytes // options.documents)
        with Served(options, folder, *stores) as server:
            print(f"the first scan: {server.wait_for_scan():.1f} s", flush=True)
            server.wait_for_prefill()
        with Served(options, folder, *stores) as server:
            print(f"a later start: {server.wait_for_scan():.1f} s", flush=True)
            server.wait_for_prefill()
            for turns in (1, 8):
                time_choices(server, questions, turns)
            print(f"memory beyond an empty library's: {memory_mib(server, 'VmRSS') - empty_mib:.0f} MiB", flush=True)
            before = processor_s(server)
            time.sleep(IDLE_S)
            print(f"idle: {100 * (processor_s(server) - before) / IDLE_S:.1f} % of a core", flush=True)
            (folder / "0/0.txt").write_text("All about quokkas.")
            start = time.monotonic()
            server.wait_for(lambda: server.choice("Quokkas?") == "0/0.txt", "the edit")
            print(f"an edited document answers after {time.monotonic() - start:.1f} s; "
                  f"the peak of memory was {memory_mib(server, 'VmHWM') - empty_mib:.0f} MiB")


if __name__ == "__main__":
    main()
