#!/usr/bin/env python3
"""Loads a prompt's KV from a bucket on this machine, beside plain parallel downloads of the same objects.

    tools/with_programs.sh seaweedfs -- tools/python_with.sh tests/bucket/requirements.txt \\
        bench/bucket.py MODEL [--tokens FILE] [--kv-disk DIR] [--chats 10000] [-- OPTION...]

The options are those of `kvasir serve`. With --kv-disk, the bucket is filled from that folder's KV instead of by a prefill.
Each round starts a server with an empty disk. Its load time is its time to first token, less that of a memory hit.
"""

import argparse
import collections
import json
import os
import pathlib
import random
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "tests" / "bucket"))
from s3_servers import aws_environment, client_of, keys_of, s3_server

# isort: split
from support.fault_proxy import TcpProxy
from server_harness import Server


def serve(options: argparse.Namespace, port: int, prefix: str, disk: str) -> Any:
    # Kvasir's own patience and read-ahead apply, not those of the tests.
    environment = {k: v for k, v in aws_environment(port).items() if not k.startswith("KVASIR_")}
    return Server(options.model, *options.serve, "--kv-disk", disk, "--kv-remote", f"s3://kv-test/{prefix}", env=environment)


def stop(server: Any) -> None:
    server.terminate()
    server.process.wait()


def requests_of(server: Any) -> int:
    time.sleep(1)  # Requests that follow a reply count too.
    return round(sum(value for name, value in server.metrics().items() if name.startswith("kvasir_bucket_requests_total")))


def ask(server: Any, tokens: list[int]) -> tuple[float, Any]:
    start = time.monotonic()
    reply = server.post("/v1/completions", {"prompt": tokens, "max_tokens": 1, "temperature": 0, "logprobs": 5, "kvasir": True},
                        timeout=7200)
    return time.monotonic() - start, reply


def download_seconds(port: int) -> float:
    client = client_of(port)
    urls = [client.generate_presigned_url("get_object", {"Bucket": "kv-test", "Key": key})
            for key in keys_of(client, "kv-test", "prompt/") if "/owners/" not in key]
    command = ["curl", "--no-progress-meter", "--fail", "--parallel", "--parallel-immediate", "--parallel-max", "32"]
    start = time.monotonic()
    subprocess.run([*command, *(word for url in urls for word in ("--output", os.devnull, url))], check=True)
    return time.monotonic() - start


def measure_loads(options: argparse.Namespace, port: int, tokens: list[int]) -> None:
    with serve(options, port, "prompt", options.kv_disk) as server:
        expected = ask(server, tokens)[1]["choices"][0]["logprobs"]
        stop(server)
    figures: dict[tuple[int, str], list[float]] = collections.defaultdict(list)
    for latency_ms in [0, 50] * options.rounds:
        with TcpProxy(port, stall_s=latency_ms / 1000) as proxy, tempfile.TemporaryDirectory() as disk:
            near = proxy.port if latency_ms else port
            with serve(options, near, "prompt", disk) as server:
                ask(server, tokens[-8:])  # The first step of a process is slow.
                before = requests_of(server)
                first_s, reply = ask(server, tokens)
                loaded = requests_of(server)
                hit_s = min(ask(server, tokens)[0] for _ in range(2))
                repeated = requests_of(server) - loaded
            assert reply["choices"][0]["logprobs"] == expected, "the bits differ"
            plain_s = download_seconds(near)
        for name, value in {"tokens reused, with equal bits (%)": 100 * reply["kvasir"]["cached_tokens"]["remote"] / len(tokens),
                            "requests to load them": loaded - before, "requests for two memory hits": repeated,
                            "load time (s)": first_s - hit_s, "plain parallel downloads (s)": plain_s,
                            "1.3 times that, plus 0.5 s": 1.3 * plain_s + 0.5}.items():
            figures[latency_ms, name].append(value)
    for (latency_ms, name), values in figures.items():
        print(f"{latency_ms:2} ms  {name:36} {statistics.median(values):7.2f} [{min(values):.2f}, {max(values):.2f}]")


def measure_lookups(options: argparse.Namespace, port: int, system: list[int]) -> None:
    def chat(number: int) -> list[int]:
        return system + random.Random(number).choices(range(50, 250), k=24)

    for chats in (range(10), range(10, options.chats)):
        with serve(options, port, "chats", "off") as server:
            for number in chats:
                ask(server, chat(number))
            stop(server)
        with serve(options, port, "chats", "off") as server:
            before = requests_of(server)
            found = server.post("/v1/kv/find", {"prompt": chat(chats[-1])})["cached_tokens"]["remote"]
            print(f"a lookup among {chats.stop} chats finds {found} tokens with {requests_of(server) - before} requests")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("serve", nargs="*")
    parser.add_argument("--tokens", type=pathlib.Path, help="a JSON list of the prompt's token ids (default: random ones)")
    parser.add_argument("--length", type=int, default=8000)
    parser.add_argument("--kv-disk", default="off")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--chats", type=int, help="instead, compare a lookup among 10 chats with one among so many")
    parser.add_argument("--server", default="seaweedfs", choices=("seaweedfs", "garage", "minio-server"))
    options = parser.parse_intermixed_args()
    tokens = json.loads(options.tokens.read_text()) if options.tokens else random.Random(1).choices(range(50, 250), k=options.length)
    with s3_server(options.server) as port:
        if options.chats:
            measure_lookups(options, port, tokens[:100])
        else:
            measure_loads(options, port, tokens[:options.length])


if __name__ == "__main__":
    main()
