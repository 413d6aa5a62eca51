#!/usr/bin/env python3
"""The tokens that a library's first questions compute beyond their own text, after events that could cost its KV.

    bench/library/first_questions.py MODEL XQUAD FOLDER

FOLDER is from make_documents.py. Only tokens are counted, so a model's first layers will do. After each event, the
script waits until no document is left to prefill, and then asks every document once.
"""

import argparse
import pathlib
import random
import tempfile
import time

import xquad
from served import Served, parser_of

MEMBER, LEAVER, ADMIN = (f"key-of-the-{name}-1" for name in ("member", "leaver", "admin"))
CHAT_TOKENS = 2000
AUDIT_S = 5  # The server looks for losses at most every second.


def report(event: str, server: Served, questions: list[str], before: int = 0) -> None:
    """`before` is what the server had computed at the end of the event."""
    server.wait_for_prefill()
    prefilled = server.computed_tokens() - before
    extra = []
    for document in server.documents():
        question = questions.pop()
        usage = server.ask(question, document["id"])["usage"]
        own = len(server.call("/tokenize", {"content": question})["tokens"])
        extra.append(usage["prompt_tokens"] - usage["prompt_tokens_details"]["cached_tokens"] - own)
    print(f"{event}: {min(extra)} to {max(extra)} tokens in {len(extra)} questions; {prefilled} were prefilled", flush=True)


def try_events(options: argparse.Namespace, work: pathlib.Path) -> int:
    """Returns the tokens of the first prefill."""
    questions = [f"{one.text} ({turn})" for turn in range(2) for one in xquad.read(options.xquad)[1]]
    (work / "keys").write_text(f"{MEMBER}\n{LEAVER} name=leaver\n{ADMIN} role=admin\n")

    def start(zone: str, quota: str = "") -> Served:
        return Served(options, options.folder, "--kv-disk", f"{work}/kv{quota}", "--kv-memory", "32M", "--ctx", 8192,
                      "--api-key-file", work / "keys", key=MEMBER, TZ=zone)

    yesterday, today = "AAA+12", "BBB-14"  # The dates of these zones always differ.
    with start(yesterday) as server:
        server.wait_for_prefill()
        library_tokens = server.computed_tokens()
        report("the first start", server, questions)
    # The library then fills half of the disk cache.
    quota = f",{2 * sum(path.stat().st_size for path in (work / 'kv').rglob('*') if path.is_file())}"
    with start(yesterday, quota) as server:
        report("a restart", server, questions)
        for document in server.documents():
            server.ask("What is this about?", document["id"], LEAVER)
        server.call("/v1/kv/clear", {"key": "leaver", "all_salts": True}, ADMIN)
        report("a leaver's clear", server, questions, server.computed_tokens())
    with start(today, quota) as server:
        report("midnight", server, questions)
        draw = random.Random(1)
        for _ in range(4 * library_tokens // CHAT_TOKENS + 1):
            server.call("/v1/completions", {"prompt": draw.choices(range(1000, 30000), k=CHAT_TOKENS), "max_tokens": 1})
        before = server.computed_tokens()
        time.sleep(AUDIT_S)
        report("chats that fill the quota twice", server, questions, before)
    return library_tokens


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("folder", type=pathlib.Path)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        library_tokens = try_events(options, pathlib.Path(work))
        shared = (options.folder, "--kv-disk", f"{work}/shared", "--kv-memory", "32M", "--ctx", 8192, "--threads", 1)
        with Served(options, *shared) as one, Served(options, *shared) as other:
            one.wait_for_prefill()
            other.wait_for_prefill()
            counts = one.computed_tokens(), other.computed_tokens()
        print(f"two servers with one store: {counts[0]} and {counts[1]} tokens, {sum(counts) / library_tokens:.2f} times the library")


if __name__ == "__main__":
    main()
