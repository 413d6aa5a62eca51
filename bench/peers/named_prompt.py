#!/usr/bin/env python3
"""TTFT of questions about a document of about 8,000 tokens: as Kvasir's named prompt, and as llama-server's system message.

    bench/peers/named_prompt.py MODEL.gguf --llama 'PROGRAM -t 2 -fa on'

Each server is asked once it is ready, which for Kvasir includes its prompt. Kvasir is then restarted, and asked again.
Printed are the seconds from the start until then, the first question's TTFT, and that of the further ones.
"""

import argparse
import contextlib
import json
import os
import pathlib
import shlex
import statistics
import tempfile
import time

from cache import TEXTS
from engines import Server
from http_client import open_reply

CHARACTERS = 38_000
CONTEXT_TOKENS = 9000
QUESTIONS = ["May I sell copies?", "Who owns a changed version?", "Is there a warranty?", "What ends my rights?"]


def prompt_is_ready(server: Server) -> bool:
    with open_reply(server.url, "GET", "/v1/models") as reply:
        return any(model.get("prompt", {}).get("state") == "ready" for model in json.load(reply)["data"])


def measure(name: str, command: list[object], system: str | None, questions: list[str]) -> None:
    """Without `system`, the server has the document as the prompt `handbook`."""
    start = time.monotonic()
    with contextlib.closing(Server(command)) as server:
        server.wait()
        if system is None:
            server.wait_for(lambda: prompt_is_ready(server), "the prompt")
        ready_s = time.monotonic() - start
        before = [] if system is None else [{"role": "system", "content": system}]
        first, *further = (1 / server.speed([{"model": "handbook", "max_tokens": 1,
                                              "messages": [*before, {"role": "user", "content": question}]}], 1)
                           for question in questions)
    print(f"{name}: ready after {ready_s:.1f} s; first question {first:.2f} s; "
          f"further ones {statistics.median(further):.2f} s [{min(further):.2f}, {max(further):.2f}]", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", type=os.path.abspath, metavar="MODEL.gguf")
    parser.add_argument("--kvasir", type=os.path.abspath, default="build/release/kvasir", metavar="PROGRAM")
    parser.add_argument("--llama", type=shlex.split, metavar="'PROGRAM [OPTION...]'", help="with an absolute path")
    options = parser.parse_args()
    text = "".join(pathlib.Path(path).read_text() for path in TEXTS)[:CHARACTERS]
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "handbook.txt").write_text(text)
        (folder / "config.ini").write_text(f"[prompt handbook]\nfile = {folder}/handbook.txt\n")
        command = [options.kvasir, "serve", options.model, "--config", folder / "config.ini", "--kv-disk", folder / "kv"]
        measure("Kvasir", command, None, QUESTIONS)
        measure("Kvasir, restarted", command, None, [f"Tell me: {question}" for question in QUESTIONS])
    if options.llama:
        measure("llama-server", [*options.llama, "-m", options.model, "-c", CONTEXT_TOKENS, "-np", 1], text, QUESTIONS)


if __name__ == "__main__":
    main()
