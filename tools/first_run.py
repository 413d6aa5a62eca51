#!/usr/bin/env python3
"""Shows the cache: two processes answer questions about one document, and only the first one prefills it.

    tools/first_run.py KVASIR MODEL

The KV is kept in a temporary folder, which starts empty. A model this small is easily misled, so after a change to
the document or the questions, run tests/e2e/first_answers_test.py.
"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
DOCUMENT = "tools/first_run_document.txt"
QUESTIONS = ("Where does the hut get its electricity? Answer in one sentence.",
             "Why is swimming in the lake forbidden? Answer in one sentence.")
MAX_TOKENS = 64


def pull(kvasir: str, model: str) -> str:
    """Returns the model's file. A run that names the file does not repeat the notices about the model's type."""
    if Path(model).exists():
        return model
    done = subprocess.run([kvasir, "pull", model], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(1)  # Kvasir has said why.
    return done.stdout.rstrip("\n")


def ask(kvasir: str, model: str, question: str, folder: str, is_repeat: bool) -> dict[str, Any]:
    """Answers in a new process, and prints what that took.

    Kvasir's notices and progress bar precede the question. A repeat has the same ones, and shows them only if it goes wrong.
    """
    command = [kvasir, "run", model, "--file", str(ROOT / DOCUMENT), f"Question: {question}", "--fast", "--kv-disk", folder,
               "--temp", "0", "--max-tokens", str(MAX_TOKENS), "--json"]
    began = time.monotonic()
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                          stderr=subprocess.PIPE if is_repeat else None, check=False)
    seconds = time.monotonic() - began
    reply: dict[str, Any] = json.loads(done.stdout) if done.returncode == 0 else {}
    if is_repeat and not reply.get("cached_tokens"):
        print(done.stderr.decode(errors="replace"), end="", file=sys.stderr)
    if done.returncode < 0:
        sys.exit(f"Kvasir was ended by signal {-done.returncode}.")
    if not reply:
        sys.exit(1)  # Kvasir has said why.
    print(f"  Question: {question}")
    print(f"  Answer:   {' '.join(reply['text'].split())}")
    print(f"  {reply['cached_tokens']:,} of {reply['prompt_tokens']:,} prompt tokens reused; "
          f"{reply['timings']['prompt_ms'] / 1000:.2f} s to the first token; {seconds:.1f} s for the whole process\n", flush=True)
    return reply


def main(kvasir: str, model: str) -> None:
    path = pull(kvasir, model)  # Downloading and quantizing are no part of the times.
    with tempfile.TemporaryDirectory(prefix="kvasir-first-run-") as folder:
        print(f"\n1. {model} reads {DOCUMENT}, with an empty cache.", flush=True)
        first = ask(kvasir, path, QUESTIONS[0], folder, is_repeat=False)
        print("2. That process has ended. A new one gets the same text, and another question.", flush=True)
        second = ask(kvasir, path, QUESTIONS[1], folder, is_repeat=True)
    if second["cached_tokens"] == 0:
        sys.exit(f"Nothing was reused. Is there room for KV in {tempfile.gettempdir()}?")
    ratio = first["timings"]["prompt_ms"] / second["timings"]["prompt_ms"]
    print(f"The second process loaded the document's KV from disk, and its first token came {ratio:.0f} times as fast.")
    print('Next: `./dev run "your question"`, or `./dev serve` for the API and a chat page.')


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    try:
        main(sys.argv[1], sys.argv[2])
    except KeyboardInterrupt:
        sys.exit(130)
