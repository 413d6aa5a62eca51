#!/usr/bin/env python3
"""What LoRA adapters per request cost, as shares of the base's speed.

    bench/adapters.py MODEL.gguf [--layers N] [--llama-server PATH] [--only memory|speed|cache] [--threads N] [--rounds 3]

The adapters are random, of rank 16, and change all seven matrices of each layer. With --layers, MODEL only lends its
vocabulary to N random layers with the shapes and types of SmolLM3 3B in Q4_K_M, which has 36.
The cases take turns in each round, and the medians count. Speculative decoding is off.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import json
import pathlib
import random
import re
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from http_client import Process, is_up, request

sys.path.extend(str(pathlib.Path(__file__).resolve().parents[1] / folder) for folder in ("tools", "tests/e2e"))
from support.launcher import Service  # noqa: E402
from support.ports import free_port  # noqa: E402
import gguf_file  # noqa: E402
from gguf_file import ARRAY, F32, STRING, U32  # noqa: E402

RANK, STREAMS, PREFILL, DECODE = 16, 8, 256, 32
CALL = [11, 12, 13]  # Invokes the activated adapter.
WIDTH, NETWORK, KV_WIDTH = 2048, 11008, 512
SHAPES = {"attn_q": (WIDTH, WIDTH), "attn_k": (WIDTH, KV_WIDTH), "attn_v": (WIDTH, KV_WIDTH), "attn_output": (WIDTH, WIDTH),
          "ffn_gate": (WIDTH, NETWORK), "ffn_up": (WIDTH, NETWORK), "ffn_down": (NETWORK, WIDTH)}  # Columns first.
FLOATS, HALVES, Q4_K, Q6_K = 0, 1, 12, 14
# A block's bytes, and the places and values of scales that give weights of about 0.02.
BLOCKS = {Q4_K: (144, {0: 6e-5, 2: 4.5e-4}), Q6_K: (210, {208: 1.5e-5})}
RANDOM = random.Random(1)


def random_matrix(dims: Sequence[int], kind: int) -> tuple[Sequence[int], int, bytes]:
    (size, scales), count = BLOCKS[kind], dims[0] * dims[1] // 256
    data = bytearray(RANDOM.randbytes(count * size))
    for at, scale in scales.items():
        for i, byte in enumerate(struct.pack("<e", scale)):
            data[at + i::size] = bytes([byte]) * count
    return dims, kind, bytes(data)


def write_model(path: pathlib.Path, vocabulary: pathlib.Path, layers: int) -> None:
    keys = {key: value for key, value in gguf_file.read(vocabulary)[0].items() if key.startswith("tokenizer.")}
    sizes = {"block_count": layers, "context_length": 65536, "embedding_length": WIDTH, "feed_forward_length": NETWORK,
             "attention.head_count": 16, "attention.head_count_kv": 4}
    keys |= {f"smollm3.{key}": [U32, size] for key, size in sizes.items()}
    keys |= {"general.architecture": [STRING, "smollm3"], "smollm3.rope.freq_base": [F32, 5e6],
             "smollm3.attention.layer_norm_rms_epsilon": [F32, 1e-6]}
    norm = [WIDTH], FLOATS, struct.pack("<f", 1) * WIDTH
    tensors: gguf_file.Tensors = {"token_embd.weight": random_matrix((WIDTH, len(keys["tokenizer.ggml.tokens"][1][1])), Q6_K),
                                  "output_norm.weight": norm}
    for i in range(layers):
        tensors |= {f"blk.{i}.attn_norm.weight": norm, f"blk.{i}.ffn_norm.weight": norm}
        for name, dims in SHAPES.items():
            tensors[f"blk.{i}.{name}.weight"] = random_matrix(dims, Q6_K if i % 2 and name in ("attn_v", "ffn_down") else Q4_K)
    path.write_bytes(gguf_file.file_bytes(keys, tensors))


def write_adapters(folder: pathlib.Path, model: pathlib.Path) -> dict[str, pathlib.Path]:
    """A plain adapter for each stream, and an activated one."""
    keys, tensors = gguf_file.read(model)
    matrices = {name: dims for name, (dims, _, _) in tensors.items() if name.split(".")[-2] in SHAPES}
    upper_bytes = bytes(byte & 0x87 | 0x18 for byte in range(256))  # Of halves between 0.002 and 0.008, with either sign.
    paths = {name: folder / f"{name}.gguf" for name in [*(f"plain{i}" for i in range(STREAMS)), "activated"]}
    for name, path in paths.items():
        fields = {"general.architecture": keys["general.architecture"], "general.type": [STRING, "adapter"],
                  "adapter.type": [STRING, "lora"], "adapter.lora.alpha": [F32, RANK]}
        if name == "activated":
            fields["adapter.alora.invocation_tokens"] = [ARRAY, [U32, CALL]]
        factors: gguf_file.Tensors = {
            f"{matrix}.lora_{factor}": (dims, HALVES, RANDOM.randbytes(2 * dims[0] * dims[1]).translate(upper_bytes))
            for matrix, (cols, rows) in matrices.items() for factor, dims in (("a", (cols, RANK)), ("b", (RANK, rows)))}
        path.write_bytes(gguf_file.file_bytes(fields, factors))
    return paths


def text(count: int) -> list[int]:
    return [RANDOM.randrange(100, 10000) for _ in range(count)]


def complete(port: int, prompt: list[int], max_tokens: int, **fields: Any) -> Any:
    body = {"model": "base", "prompt": prompt, "max_tokens": max_tokens, "ignore_eos": True, "temperature": 0, "kvasir": True}
    status, reply = request(port, "POST", "/v1/completions", body | fields, timeout=3600)
    assert status == 200, reply
    return json.loads(reply)


def seconds(action: Callable[[], Any]) -> float:
    start = time.monotonic()
    action()
    return time.monotonic() - start


def streams_speed(engine: str, port: int, adapted: bool) -> float:
    # llama-server refuses to return random tokens that are no UTF-8.
    bias = {"1000": 100} if engine == "llama-server" else {}

    def stream(index: int) -> None:
        complete(port, text(1), DECODE, logit_bias=bias, lora=[{"id": i, "scale": int(adapted and i == index)} for i in range(STREAMS)])

    with concurrent.futures.ThreadPoolExecutor(STREAMS) as pool:
        return STREAMS * DECODE / seconds(lambda: list(pool.map(stream, range(STREAMS))))


class Bench:
    def __init__(self, args: argparse.Namespace, folder: pathlib.Path) -> None:
        self.args, self.folder = args, folder
        self.model = folder / "model.gguf" if args.layers else args.model
        if args.layers:
            write_model(self.model, args.model, args.layers)
        self.adapters = write_adapters(folder, self.model)
        self.plain = list(self.adapters)[:STREAMS]
        self.figures: dict[str, list[float]] = collections.defaultdict(list)

    def command(self, adapters: Sequence[str], *options: str) -> list[str]:
        modules = [word for name in adapters for word in ("--lora-modules", f"{name}={self.adapters[name]}")]
        return [self.args.kvasir, "serve", str(self.model), "--served-model-name", "base", "--threads", self.args.threads,
                "--speculate", "off", "--read-ahead", "off", "--ctx", str(self.args.cached + 1000), *options, *modules]

    @contextlib.contextmanager
    def kvasir(self, adapters: Sequence[str], *options: str) -> Iterator[int]:
        with Process(*self.command(adapters, *options)) as server:
            yield server.port
            server.kill(signal.SIGTERM)  # It saves its KV.

    @contextlib.contextmanager
    def llama_server(self) -> Iterator[int]:
        port = free_port()
        adapters = ",".join(str(self.adapters[name]) for name in self.plain)
        command = [self.args.llama_server, "-m", self.model, "--port", port, "-t", self.args.threads, "-np", STREAMS, "-c", 4096,
                   "--lora", adapters, "--lora-init-without-apply"]
        with Service(command, stderr=subprocess.DEVNULL) as server:
            server.wait_for(lambda: is_up(port), "/health")
            yield port

    def compare(self, name: str, other: str, unit: str) -> None:
        ratios = [one / base for one, base in zip(self.figures[name], self.figures[other])]
        print(f"{name:38} {statistics.median(self.figures[name]):7.1f} against {statistics.median(self.figures[other]):7.1f} {unit}: "
              f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})", flush=True)

    def measure_speed(self) -> None:
        with contextlib.ExitStack() as stack:
            bare, loaded = (stack.enter_context(self.kvasir(names, "--kv-disk", "off")) for names in ([], self.plain))
            batching = {"Kvasir": loaded} | ({"llama-server": stack.enter_context(self.llama_server())} if self.args.llama_server else {})
            prompt = text(PREFILL)  # It also warms the servers up.
            first, second = (complete(port, prompt, 8, logprobs=5) for port in (bare, loaded))
            print("the base keeps its bits and names:", (first["choices"], first["kvasir"]["last_block"]) ==
                  (second["choices"], second["kvasir"]["last_block"]))
            for _ in range(self.args.rounds):
                for name, port, model in ("no adapters", bare, "base"), ("base", loaded, "base"), ("one adapter", loaded, "plain0"):
                    report = complete(port, text(PREFILL), DECODE + 1, model=model)["kvasir"]
                    self.figures[f"{name}, prefill"].append(1e3 * PREFILL / report["prefill_ms"])
                    self.figures[f"{name}, decode"].append(1e3 * DECODE / report["decode_ms"])
                for name, port in batching.items():
                    for adapted in False, True:
                        self.figures[f"{name}, {STREAMS} {'adapters' if adapted else 'streams'}"].append(streams_speed(name, port, adapted))
        for name in "base, prefill", "base, decode", "one adapter, prefill", "one adapter, decode":
            self.compare(name, "no adapters," + name.partition(",")[2], "tokens/s")
        for name in batching:
            self.compare(f"{name}, {STREAMS} adapters", f"{name}, {STREAMS} streams", "tokens/s")

    def measure_cache(self) -> None:
        """The base has read the long text. Each request adds an invocation and a question to it."""
        chat, disk = text(self.args.cached), ("--kv-disk", f"{self.folder}/kv,4G", "--store-wait-ms", "60000")

        def note_ttft(port: int, model: str, case: str) -> None:
            start = time.monotonic()
            report = complete(port, chat + CALL + text(29), 1, model=model)["kvasir"]
            self.figures[f"{model}, {case}"].append(1e3 * (time.monotonic() - start))
            assert sum(report["cached_tokens"].values()) >= len(chat) // 16 * 16, report

        with self.kvasir(["activated"], *disk) as port:
            complete(port, chat + text(1), 1)
            for model in self.args.rounds * ["base", "activated"]:
                note_ttft(port, model, "TTFT")
        for model in self.args.rounds * ["base", "activated"]:
            with self.kvasir(["activated"], *disk) as port:
                note_ttft(port, model, "TTFT after a restart")
        for case in "TTFT", "TTFT after a restart":
            self.compare(f"activated, {case}", f"base, {case}", "ms")

    def show_memory(self) -> None:
        with Process(*self.command(self.plain, "--kv-disk", "off")) as server:
            plan = re.search(r"memory plan.*adapters ([\d.]+) MiB", server.output())
        assert plan
        print(f"memory per adapter: {float(plan[1]) * 2**20 / STREAMS / 1e6:.1f} MB")


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("model", type=pathlib.Path)
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--llama-server")
    parser.add_argument("--layers", type=int)
    parser.add_argument("--only", choices=["speed", "cache", "memory"])
    parser.add_argument("--threads", default="2")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cached", type=int, default=8000, help="tokens before the invocation")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(args, pathlib.Path(folder))
        for name, measure in ("memory", bench.show_memory), ("speed", bench.measure_speed), ("cache", bench.measure_cache):
            if args.only in (None, name):
                measure()


if __name__ == "__main__":
    main()
