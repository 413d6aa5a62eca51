#!/usr/bin/env python3
"""TTFT of first questions about a library whose KV is on disk, beside that of ordinary RAG with three passages.

    bench/library/ttft.py MODEL XQUAD FOLDER --kv-disk DIR [--parts busy,idle,rag] [--llama 'PROGRAM -m MODEL.gguf ...']

FOLDER is from make_documents.py. Each part restarts a server, and asks new questions about the same twelve articles.

    busy   while the other documents are prefilled, so DIR must not have them all yet
    idle   once all are ready
    rag    with retrieved passages, whose retrieval is not timed. --llama adds llama-server
"""

import argparse
import contextlib
import pathlib
import random
import shlex
import statistics
import time
from collections.abc import Callable
from typing import Any

import retrieval
import xquad
from served import LIBRARY, Served, chat_of, parser_of

from engines import Server

ARTICLE_COUNT = 12
Chat = list[dict[str, str]]


def new_questions(folder: pathlib.Path) -> list[str]:
    """A number keeps an earlier run's KV from matching."""
    questions = xquad.read(folder)[1]
    return [f"{random.randrange(1000)}. " + random.choice([one.text for one in questions if one.article == 4 * place])
            for place in range(ARTICLE_COUNT)]


def report(name: str, ask: Callable[[Chat], Any], chats: list[Chat]) -> None:
    times, computed = [], []
    for chat in chats:
        time.sleep(1 + random.random())  # A user arrives at a random moment of a step.
        start = time.monotonic()
        usage = ask(chat)["usage"]
        times.append(time.monotonic() - start)
        computed.append(usage["prompt_tokens"] - usage["prompt_tokens_details"]["cached_tokens"])
    print(f"{name}: {statistics.median(times):.2f} s [{min(times):.2f}, {max(times):.2f}], "
          f"for {statistics.median(computed):.0f} computed tokens [{min(computed)}, {max(computed)}]", flush=True)


def start(options: argparse.Namespace) -> Served:
    server = Served(options, options.folder, "--kv-disk", options.kv_disk)
    server.wait_for_scan()
    return server


def time_library(name: str, server: Served, questions: list[str]) -> None:
    server.ask(questions[0])
    print(f"{name}, from a restart to the first answer: {time.monotonic() - server.started_at:.1f} s", flush=True)
    report(name, lambda chat: server.ask("", LIBRARY, messages=chat), [chat_of(question) for question in questions[1:]])


def time_busy(options: argparse.Namespace) -> None:
    questions = new_questions(options.xquad)
    with start(options) as server:
        for question in questions:
            server.ask("Hello", f"{LIBRARY}/{server.choice(question)}")
    with start(options) as server:
        time_library("beside the prefill", server, questions)
        print(f"{sum(document['state'] == 'prefill' for document in server.documents())} documents were still waiting")


def time_idle(options: argparse.Namespace) -> None:
    with start(options) as server:
        server.wait_for_prefill()
    with start(options) as server:
        questions = new_questions(options.xquad)
        time_library("idle", server, questions)
        chats = [chat_of(*pair) for pair in zip(questions, new_questions(options.xquad), strict=True)]
        report("a follow-up about the same article", lambda chat: server.ask("", LIBRARY, messages=chat), chats)


def time_rag(options: argparse.Namespace) -> None:
    with start(options) as server:
        server.wait_for_prefill()
        chats = retrieval.chats_for(options.kvasir, retrieval.passages_of(server), new_questions(options.xquad))
        salt = str(time.time())
        report("RAG", lambda chat: server.ask("", options.model, messages=chat, cache_salt=salt), chats)
    if options.llama:
        with contextlib.closing(Server(options.llama)) as llama:
            llama.wait()
            report("RAG on llama-server", lambda chat: llama.answer({"messages": chat, "max_tokens": 1}), chats)


def main() -> None:
    parts = {"busy": time_busy, "idle": time_idle, "rag": time_rag}
    parser = parser_of(__doc__)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--kv-disk", required=True, metavar="DIR")
    parser.add_argument("--parts", default=",".join(parts))
    parser.add_argument("--llama", type=shlex.split, metavar="'PROGRAM [OPTION...]'", help="with absolute paths")
    options = parser.parse_args()
    for part in options.parts.split(","):
        parts[part](options)


if __name__ == "__main__":
    main()
