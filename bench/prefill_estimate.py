#!/usr/bin/env python3
"""How far the estimate of a prefill's remaining time is off, after each step of a fresh server.

    bench/prefill_estimate.py KVASIR MODEL [OPTIONS OF SERVE...]

The prompt has 8,000 random tokens. The exit code is 1 if an estimate is off by more than 25 % from the first
fifth on. Use a quiet machine: no estimate foresees the load of other programs.
"""

import json
import pathlib
import random
import sys

from http_client import open_reply

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
import server_harness

TOKENS = 8000


def timeline(url: str) -> list[dict[str, int]]:
    """The events of progress of one request."""
    prompt = random.Random(1).choices(range(1000, 20000), k=TOKENS)
    body = {"prompt": prompt, "max_tokens": 1, "stream": True, "return_progress": True}
    with open_reply(url, "POST", "/v1/completions", body) as reply:
        if reply.status != 200:
            sys.exit(f"the server answered {reply.status}: {reply.read().decode()}")
        return [json.loads(line.removeprefix(b"data:"))["prompt_progress"] for line in reply if b"prompt_progress" in line]


def main() -> int:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    server_harness.BINARY = sys.argv[1]
    with server_harness.Server(*sys.argv[2:], "--ctx", 8192) as server:
        *steps, last = timeline(server.url)
    worst = 0.0
    print("tokens  estimate s  actual s   error")
    for step in steps:
        if step["left_ms"] is None:
            continue
        actual = last["time_ms"] - step["time_ms"]
        error = step["left_ms"] / actual - 1
        print(f"{step['processed']:6}  {step['left_ms'] / 1000:10.1f}  {actual / 1000:8.1f}  {error:+6.0%}")
        # The last step of the first fifth gives the estimate that is shown when that fifth ends.
        if step["processed"] >= max(other["processed"] for other in steps if other["processed"] <= TOKENS / 5):
            worst = max(worst, abs(error))
    print(f"largest error from the first fifth on: {worst:.0%}")
    return int(worst > 0.25)


if __name__ == "__main__":
    sys.exit(main())
