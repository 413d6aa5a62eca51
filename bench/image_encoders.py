#!/usr/bin/env python3
"""Compares the vision encoders of two running Kvasir servers that have the same text model.

    bench/image_encoders.py REFERENCE_URL OTHER_URL [--size 512x512] [--rounds 3] [--pictures FILE...]

The servers take turns with new images, and their metrics give the encoder's time. With --pictures, the reference
describes each file, and both predict every token of that text. The KL divergence uses the 20 most likely tokens.
"""

import argparse
import base64
import json
import math
import pathlib
import re
import statistics
import sys
from collections.abc import Iterator
from typing import Any

from http_client import request
from images import new_picture, spread, user

CAPTION_TOKENS = 48


def steps(url: str, picture: dict[str, Any], begun: str = "", count: int = 1) -> Any:
    messages = [user("Describe this image in detail.", picture), *[{"role": "assistant", "content": begun}] * bool(begun)]
    body = {"messages": messages, "max_tokens": count, "temperature": 0, "ignore_eos": count == 1, "logprobs": True, "top_logprobs": 20,
            "continue_final_message": bool(begun), "add_generation_prompt": not begun}
    status, reply = request(url, "POST", "/v1/chat/completions", json.dumps(body).encode(), timeout=7200)
    if status != 200:
        sys.exit(f"{url} answered {status}: {reply[:300]!r}")
    return json.loads(reply)["choices"][0]["logprobs"]["content"]


def encoder_seconds(url: str, picture: dict[str, Any]) -> float:
    def total() -> float:
        return sum(map(float, re.findall(rb"^kvasir_image_encoder_seconds_total.* (\S+)$", request(url, "GET", "/metrics")[1], re.M)))

    before = total()
    steps(url, picture)
    return total() - before


def divergences(urls: list[str], path: pathlib.Path) -> Iterator[float]:
    """Sums p log(p / q) - p + q. No term is negative, so leaving rare tokens out gives a close lower bound."""
    picture = {"type": "image_url", "image_url": {"url": "data:image/png;base64," + base64.b64encode(path.read_bytes()).decode()}}
    begun = ""
    for step in steps(urls[0], picture, count=CAPTION_TOKENS):
        exact, other = ({bytes(top["bytes"]): top["logprob"] for top in steps(url, picture, begun.strip())[0]["top_logprobs"]} for url in urls)
        pairs = ((log_p, other.get(token, min(log_p, *other.values()))) for token, log_p in exact.items())
        yield sum(math.exp(log_p) * (log_p - log_q - 1) + math.exp(log_q) for log_p, log_q in pairs)
        begun += step["token"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("urls", nargs=2, metavar="URL")
    parser.add_argument("--size", default="512x512")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--pictures", nargs="+", type=pathlib.Path, default=[], metavar="FILE")
    options = parser.parse_args()
    width, height = map(int, options.size.split("x"))
    if rounds := [[encoder_seconds(url, new_picture(width, height)) for url in options.urls] for _ in range(options.rounds)]:
        print(f"encoding: {spread([a for a, _ in rounds])} s, then {spread([b for _, b in rounds])} s; ratio {spread([a / b for a, b in rounds])}")
    if losses := [loss for path in options.pictures for loss in divergences(options.urls, path)]:
        print(f"KL divergence over {len(losses)} tokens: {statistics.mean(losses):.4f} ± {statistics.stdev(losses) / len(losses) ** 0.5:.4f} nats")


if __name__ == "__main__":
    main()
