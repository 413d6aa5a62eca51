#!/usr/bin/env python3
"""The serial fraction of a decode step, which limits the speedup from many cores.

    bench/serial_share.py MODEL.gguf [--kvasir build/release/kvasir] [--streams 16] [--tokens 48]

Starts a server with one thread and sends it --streams requests at once, for each kind of sampling. The times are
those of kvasir_engine_step_seconds_total. All requests with a schema share one grammar, whose masks one worker
computes. So that time counts as serial here.
The first round with a schema is shown apart, because it also builds the token trie and the grammar's tables.
"""

import argparse
import concurrent.futures
import json
import re
import subprocess
import threading
import urllib.request
from typing import Any

PERSON = {"type": "object", "required": ["name", "age", "biography"],
          "properties": {"name": {"type": "string"}, "age": {"type": "integer"}, "biography": {"type": "string"}}}
SCHEMA = {"response_format": {"type": "json_schema", "json_schema": {"name": "person", "schema": PERSON}}}
CASES: dict[str, dict[str, Any]] = {
    "defaults": {},
    "presence_penalty": {"presence_penalty": 0.5},
    "JSON schema, first round": SCHEMA,
    "JSON schema": SCHEMA,
    "top_p alone": {"top_p": 0.95, "top_k": 0, "min_p": 0},
}


def fetch(url: str, body: dict[str, Any] | None = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=600) as reply:
        return str(reply.read().decode())


def totals(url: str) -> dict[str, float]:
    """Seconds by part of a step, and the number of steps."""
    text = fetch(f"{url}/metrics")
    found = re.findall(r'^kvasir_engine_step_seconds_total\{part="(\w+)"\} (\S+)$', text, re.MULTILINE)
    found += re.findall(r"^kvasir_engine_(steps)_total (\S+)$", text, re.MULTILINE)
    return {name: float(value) for name, value in found}


def measure(url: str, fields: dict[str, Any], streams: int, tokens: int, first_seed: int) -> dict[str, float]:
    bodies = [{"prompt": "The life of an invented person, told at length:\n",
               "max_tokens": tokens, "seed": first_seed + i, **fields} for i in range(streams)]
    before = totals(url)
    with concurrent.futures.ThreadPoolExecutor(streams) as pool:
        list(pool.map(lambda body: fetch(f"{url}/v1/completions", body), bodies))
    return {name: value - before[name] for name, value in totals(url).items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--streams", type=int, default=16)
    parser.add_argument("--tokens", type=int, default=48)
    options = parser.parse_args()
    command = [options.kvasir, "serve", options.model, "--port", "0", "--threads", "1", "--ctx", "2048",
               "--kv-disk", "off"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as server:
        try:
            assert server.stdout is not None
            ready = next(filter(None, (re.search(r"ready on (\S+)", line) for line in server.stdout)), None)
            if ready is None:
                raise SystemExit("kvasir serve did not start")
            threading.Thread(target=server.stdout.read, daemon=True).start()
            print(f"{'ms per step':<26}{'model':>8}{'sampling':>10}{'grammar':>9}{'serial':>8}  serial share")
            for number, (name, fields) in enumerate(CASES.items()):
                spent = measure(ready[1], fields, options.streams, options.tokens, 1000 * number)
                steps = spent.pop("steps")
                ms = {part: 1e3 * seconds / steps for part, seconds in spent.items()}
                share = (ms["serial"] + ms["grammar"]) / sum(ms.values())
                print(f"{name:<26}{ms['model']:>8.1f}{ms['sampling']:>10.2f}{ms['grammar']:>9.2f}{ms['serial']:>8.2f}"
                      f"  {share:.2%}", flush=True)
        finally:
            server.kill()


if __name__ == "__main__":
    main()
