#!/usr/bin/env python3
"""Time to first token (TTFT) of prompts with images, at a running OpenAI-compatible server.

    bench/images.py http://127.0.0.1:8080 [--size 1920x1080] [--rounds 3] [--screenshots 10]
    bench/images.py --write-encoder FILE --text-width 1024 [--type Q8_0] [--layers 27]

The first form sends new images, then each of them again. With --screenshots, an agent then sends so many in turn and keeps the
last three. The second form writes an mmproj file with random weights and the size of Qwen3.5's larger vision encoder, for a
Qwen3.5 model of that width.
"""

import argparse
import base64
import json
import math
import os
import pathlib
import random
import statistics
import struct
import sys
import time
import zlib
from typing import Any

from http_client import request

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "tools"))
import gguf_file


def new_picture(width: int, height: int) -> dict[str, Any]:
    """A part of a message: a PNG of stripes that no server has seen."""
    lines = b"".join((b"\0" + b"".join(os.urandom(3) * 40 for _ in range(width // 40 + 1))[:3 * width]) * 20
                     for _ in range(height // 20 + 1))[:height * (3 * width + 1)]
    chunks = [b"IHDR" + struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0), b"IDAT" + zlib.compress(lines), b"IEND"]
    png = b"\x89PNG\r\n\x1a\n" + b"".join(struct.pack(">I", len(c) - 4) + c + struct.pack(">I", zlib.crc32(c)) for c in chunks)
    return {"type": "image_url", "image_url": {"url": "data:image/png;base64," + base64.b64encode(png).decode()}}


def user(text: str, *pictures: dict[str, Any]) -> dict[str, Any]:
    return {"role": "user", "content": [*pictures, {"type": "text", "text": text}]}


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} [{min(values):.2f}, {max(values):.2f}]"


def first_token(url: str, messages: list[dict[str, Any]]) -> float:
    body = json.dumps({"model": "model", "messages": messages, "max_tokens": 1, "temperature": 0}).encode()
    start = time.monotonic()
    status, reply = request(url, "POST", "/v1/chat/completions", body, timeout=7200)
    if status != 200:
        sys.exit(f"{url} answered {status}: {reply[:300]!r}")
    tokens = json.loads(reply)["usage"]["prompt_tokens"]
    seconds = time.monotonic() - start
    print(f"  {tokens} prompt tokens in {seconds:.2f} s", flush=True)
    return seconds


def agent(url: str, pictures: list[dict[str, Any]]) -> float:
    seconds = 0.0
    for turn in range(len(pictures)):
        messages = []
        for at in range(turn + 1):
            messages += [user(f"This is step {at}. What next?", *pictures[at:at + 1] * (at > turn - 3)),
                         {"role": "assistant", "content": "Click on the next button."}]
        seconds += first_token(url, messages[:-1])
    return seconds


def write_encoder(path: pathlib.Path, text_width: int, quantized: bool, layers: int) -> None:
    width, hidden, rng = 1152, 4304, random.Random(1)
    shapes = {"v.patch_embd": [16, 16, 3, width], "v.post_ln": [width], "mm.0": [4 * width] * 2, "mm.2": [4 * width, text_width]}
    for i in range(layers):
        shapes |= {f"v.blk.{i}.{name}": dims for name, dims in {
            "ln1": [width], "attn_qkv": [width, 3 * width], "attn_out": [width, width], "ln2": [width],
            "ffn_up": [width, hidden], "ffn_down": [hidden, width]}.items()}
    # The values repeat after a prime number of blocks of 32.
    halves = struct.pack("<32288e", *(rng.gauss(0, 0.02) for _ in range(32288)))
    blocks = b"".join(struct.pack("<e", 0.0003) + rng.randbytes(32).replace(b"\x80", b"\0") for _ in range(1009))
    tensors: gguf_file.Tensors = {"v.position_embd.weight": ([width, 2304], 0, bytes(4 * width * 2304))}
    for name, dims in shapes.items():
        kind, pattern, size = (8, blocks, 34) if quantized and dims[0] % 32 == 0 else (1, halves, 64)
        count = math.prod(dims) // 32
        tensors[f"{name}.weight"] = (dims, kind, (pattern * (count // 1009 + 1))[:count * size]) if len(dims) > 1 else (
            dims, 0, struct.pack("<f", 1) * width)
        tensors[f"{name}.bias"] = (dims[-1:], 0, bytes(4 * dims[-1]))
    tensors["v.patch_embd.weight.1"] = tensors["v.patch_embd.weight"]
    sizes = {"projection_dim": text_width, "image_size": 768, "patch_size": 16, "embedding_length": width, "block_count": layers,
             "feed_forward_length": hidden, "attention.head_count": 16, "spatial_merge_size": 2}
    fields = [gguf_file.field(f"clip.vision.{key}", gguf_file.U32, value) for key, value in sizes.items()]
    fields += [gguf_file.field(*field) for field in (
        ("general.architecture", gguf_file.STRING, "clip"), ("clip.projector_type", gguf_file.STRING, "qwen3vl_merger"),
        ("clip.has_vision_encoder", gguf_file.BOOL, True), ("clip.use_gelu", gguf_file.BOOL, True),
        ("clip.vision.attention.layer_norm_epsilon", gguf_file.F32, 1e-6),
        ("clip.vision.image_mean", gguf_file.F32, [0.5] * 3), ("clip.vision.image_std", gguf_file.F32, [0.5] * 3))]
    path.write_bytes(gguf_file.file_bytes(fields, tensors))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    task = parser.add_mutually_exclusive_group(required=True)
    task.add_argument("url", nargs="?")
    task.add_argument("--write-encoder", type=pathlib.Path, metavar="FILE")
    parser.add_argument("--size", default="1920x1080")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--screenshots", type=int, default=0)
    parser.add_argument("--text-width", type=int, default=1024)
    parser.add_argument("--type", choices=["F16", "Q8_0"], default="F16")
    parser.add_argument("--layers", type=int, default=27)
    options = parser.parse_args()
    if options.write_encoder:
        write_encoder(options.write_encoder, options.text_width, options.type == "Q8_0", options.layers)
        return
    width, height = map(int, options.size.split("x"))
    prompts = [[user("What is this?", new_picture(width, height))] for _ in range(options.rounds)]
    if prompts:
        new, again = zip(*((first_token(options.url, prompt), first_token(options.url, prompt)) for prompt in prompts), strict=True)
        print(f"TTFT: a new image {spread(list(new))} s; the same again {spread(list(again))} s")
    if options.screenshots:
        seconds = agent(options.url, [new_picture(width, height) for _ in range(options.screenshots)])
        print(f"an agent with {options.screenshots} screenshots {seconds:.1f} s")


if __name__ == "__main__":
    main()
