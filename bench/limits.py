#!/usr/bin/env python3
"""What each endpoint costs at the usual size, at ten times that, and at the largest size, under a cap of 2 GiB.

    bench/limits.py MODEL [--kvasir build/release/kvasir] [--only WORD]

Starts a server and a router, each with `ulimit -v 2097152`, and prints a Markdown table. A cell has the processor time of
the process and the growth of its resident memory, and the status if it is not 200. Requests below 100 KB are sent once
before, so that their prompt is cached and prefill is left out. Then crowds of clients come at once.
An embedding or reranking encoder as MODEL gets rows of its own, and no crowds. Encoders have no cache, so these rows include
the model's work. Where that would take minutes, the largest size is extrapolated from the column before it.
The exit code is 1 if a process ends, or does not answer afterwards.
"""

import argparse
import collections
import concurrent.futures
import dataclasses
import json
import resource
import socket
from collections.abc import Callable
from pathlib import Path

import http_client

CAP_BYTES = 2 << 30
MAX_BODY = (16 << 20) - 200  # Leaves room for the fields around a text.
MAX_ROUTER_BODY = (64 << 20) - 200
MAX_VALUES = 2_000_000 - 20
MAX_OBJECTS = 1_000_000 - 20  # Keys, strings, arrays and objects.
SENTENCE = "The quick brown fox jumps over the lazy dog, and nobody knows why. "
CHAT, EMBED, RERANK = "/v1/chat/completions", "/v1/embeddings", "/v1/rerank"
MAX_TEXTS = 2048
LONG_TEXT = 8000  # Bytes. MAX_TEXTS of them fill a body, and each exceeds 512 tokens.


class Process(http_client.Process):
    """A server or router under the cap."""

    def __init__(self, *command: str) -> None:
        super().__init__(*command, preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_AS, (CAP_BYTES, CAP_BYTES)))
        self.proc = Path(f"/proc/{self.process.pid}")

    def mib(self, field: str) -> float:
        return int((self.proc / "status").read_text().split(f"{field}:")[1].split()[0]) / 1024

    def processor_ms(self) -> float:
        return sum(int(path.read_text().split()[0]) for path in self.proc.glob("task/*/schedstat")) / 1e6

    def ask(self, path: str, body: bytes | None) -> int:
        with http_client.open_reply(self.port, "GET" if body is None else "POST", path, body) as reply:
            while reply.read(1 << 20):
                pass
            return reply.status

    def measure(self, path: str, body: bytes | None) -> tuple[float, str]:
        """The processor's milliseconds, and the cell."""
        if body is None or len(body) < 100_000:
            self.ask(path, body)
        (self.proc / "clear_refs").write_text("5")  # The peak starts anew.
        resident, before = self.mib("VmRSS"), self.processor_ms()
        status = self.ask(path, body)
        ms, mib = self.processor_ms() - before, max(0.0, self.mib("VmHWM") - resident)
        return ms, f"{ms:,.{int(ms < 10)}f} ms, {mib:.0f} MiB" + ("" if status == 200 else f" ({status})")


@dataclasses.dataclass
class Case:
    path: str
    unit: str  # What the sizes count.
    usual: int
    largest: int
    body: Callable[[int], object] | None  # None: a GET request with the size in its path.
    routed: bool = False
    extrapolated: bool = False

    def request(self, size: int) -> tuple[str, bytes | None]:
        if self.body is None:
            return f"{self.path}{size}", None
        return self.path, json.dumps(self.body(size), separators=(",", ":")).encode()


def prose(size: int) -> str:
    return (SENTENCE * (size // len(SENTENCE) + 1))[:size]


def chat(size: int, **fields: object) -> dict[str, object]:
    return {"messages": [{"role": "user", "content": prose(size)}], "max_tokens": 1, **fields}


def turns(count: int) -> list[dict[str, str]]:
    return [{"role": "user", "content": "Hi"}] * count


def nested(count: int) -> object:
    value: object = []
    for _ in range(60):
        value = [value]
    return [value] * max(1, count // 61)


def constants(count: int) -> dict[str, object]:
    return chat(10, guided_json={"oneOf": [{"const": f"c{i}"} for i in range(count)]})


def tools(count: int) -> dict[str, object]:
    return chat(10, tools=[{"type": "function", "function": {"name": f"f{i}"}} for i in range(count)])


MAX_TURNS = MAX_OBJECTS // 5
CASES = [
    Case(CHAT, "bytes of text", 1000, MAX_BODY, chat),
    Case(CHAT, "messages", 10, MAX_TURNS, lambda n: {"messages": turns(n), "max_tokens": 1}),
    Case(CHAT, "tools", 5, MAX_OBJECTS // 7, tools),
    Case(CHAT, "constants of a schema", 100, MAX_OBJECTS // 3, constants),
    Case(CHAT, "numbers in an unknown field", 1000, MAX_VALUES, lambda n: chat(10, x=[1] * n)),
    Case(CHAT, "arrays, 61 deep", 1000, MAX_OBJECTS, lambda n: chat(10, x=nested(n))),
    Case("/v1/completions", "bytes of text", 1000, MAX_BODY, lambda n: {"prompt": prose(n), "max_tokens": 1}),
    Case("/v1/responses", "messages", 10, MAX_TURNS, lambda n: {"input": turns(n), "max_output_tokens": 1}),
    Case("/v1/messages", "messages", 10, MAX_TURNS, lambda n: {"messages": turns(n), "max_tokens": 1}),
    Case("/v1/messages/count_tokens", "bytes of text", 1000, MAX_BODY, chat),
    Case(EMBED, "texts", 16, MAX_TEXTS, lambda n: {"input": ["Hi"] * n}),
    Case("/tokenize", "bytes of text", 1000, MAX_BODY, lambda n: {"content": prose(n)}),
    Case("/tokenize", "letters of one word", 1000, MAX_BODY, lambda n: {"content": "a" * n}),
    Case("/tokenize", "digits, with pieces", 1000, 5_000_000, lambda n: {"content": "1" * n, "with_pieces": True}),
    Case("/detokenize", "tokens", 1000, MAX_VALUES, lambda n: {"tokens": [10_000] * n}),
    Case("/apply-template", "bytes of text", 1000, MAX_BODY, chat),
    Case("/apply-template", "messages", 10, MAX_TURNS, lambda n: {"messages": turns(n)}),
    Case("/v1/kv?limit=", "blocks", 10, 1000, None),
    Case("/v1/kv/find", "bytes of text", 1000, MAX_BODY, chat),
    Case("/v1/kv/find", "tokens", 1000, MAX_VALUES, lambda n: {"prompt": [10_000] * n}),
    Case("/v1/kv/pin", "bytes of text", 1000, MAX_BODY, chat),
    Case("/v1/kv/unpin", "bytes of text", 1000, MAX_BODY, chat),
    Case(CHAT, "bytes of text", 1000, MAX_ROUTER_BODY, chat, routed=True),
    Case(CHAT, "numbers in an unknown field", 1000, MAX_VALUES, lambda n: chat(10, x=[1] * n), routed=True),
    Case("/tokenize", "bytes of text", 1000, MAX_BODY, lambda n: {"content": prose(n)}, routed=True),
    Case("/v1/kv/clear", "bytes in an unknown field", 1000, MAX_BODY, lambda n: {"x": prose(n)}),
]


def texts(inputs: object, **fields: object) -> dict[str, object]:
    return {"input": inputs, "truncate": True, **fields}


def pairs(query: str, documents: list[str], **fields: object) -> dict[str, object]:
    return {"query": query, "documents": documents, "truncate": True, **fields}


EMBEDDER_CASES = [
    Case(EMBED, "short texts", 16, MAX_TEXTS, lambda n: texts(["Hi"] * n)),
    Case(EMBED, "long texts, cut", 8, MAX_TEXTS, lambda n: texts([prose(LONG_TEXT)] * n), extrapolated=True),
    Case(EMBED, "long texts, cut to 4 tokens", 16, MAX_TEXTS, lambda n: texts([prose(LONG_TEXT)] * n, truncate_prompt_tokens=4)),
    Case(EMBED, "bytes of text, refused", 1000, MAX_BODY, lambda n: texts(prose(n), truncate=False)),
    Case(EMBED, "bytes of text, cut", 1000, MAX_BODY, lambda n: texts(prose(n))),
    Case(EMBED, "bytes of text, cut on the left", 1000, MAX_BODY, lambda n: texts(prose(n), truncation_side="left")),
    Case(EMBED, "letters of one word", 1000, MAX_BODY, lambda n: texts("a" * n)),
    Case(EMBED, "spaces before a word", 1000, MAX_BODY, lambda n: texts(" " * n + "a")),
    Case(EMBED, "pairs of accents on one letter", 100, MAX_BODY // 12, lambda n: texts("a" + "\u0301\u0316" * n)),
]
RERANKER_CASES = [
    Case(RERANK, "short documents", 16, MAX_TEXTS, lambda n: pairs("Hi", ["Hi"] * n)),
    Case(RERANK, "long documents, cut", 4, MAX_TEXTS, lambda n: pairs("Hi", [prose(LONG_TEXT)] * n), extrapolated=True),
    Case(RERANK, "long documents and a longer query, cut to 6 tokens", 16, MAX_TEXTS,
         lambda n: pairs(prose(4 * LONG_TEXT), [prose(LONG_TEXT)] * n, truncate_prompt_tokens=6)),
    Case(RERANK, "bytes of a document, cut", 1000, MAX_BODY, lambda n: pairs("Hi", [prose(n)])),
    Case(RERANK, "bytes of the query and of a document, cut", 1000, MAX_BODY // 2, lambda n: pairs(prose(n), [prose(n)])),
    Case(RERANK, "commas in the query and in a document, cut", 1000, MAX_BODY // 2, lambda n: pairs("," * n, ["," * n])),
    Case(RERANK, "spaces before a query, whose document has commas", 1000, MAX_BODY // 2 - 500,
         lambda n: pairs(" " * n + "," * 1000, ["," * n])),
]


def cases_for(server: Process) -> list[Case]:
    """Those whose first request the model answers."""
    for cases in (CASES, EMBEDDER_CASES, RERANKER_CASES):
        if server.ask(*cases[0].request(1)) == 200:
            return cases
    raise SystemExit("the model can neither chat, embed nor rerank")


def print_table(server: Process, router: Process, cases: list[Case], only: str) -> None:
    print("| endpoint | input | usual size | largest size | usual | ten times | largest |\n" + "|---" * 7 + "|")
    for case in cases:
        name = f"{'router: ' if case.routed else ''}`{case.path.split('?')[0]}`"
        if only not in f"{name} {case.unit}":
            continue
        process = router if case.routed else server
        _, usual = process.measure(*case.request(case.usual))
        ms, tenfold = process.measure(*case.request(10 * case.usual))
        if case.extrapolated:
            largest = f"about {ms * case.largest / (10 * case.usual) / 1000:,.0f} s"
        else:
            _, largest = process.measure(*case.request(case.largest))
        print(f"| {name} | {case.unit} | {case.usual:,} | {case.largest:,} | {usual} | {tenfold} | {largest} |", flush=True)


def statuses(found: list[int]) -> str:
    return ", ".join(f"{count} x {status}" for status, count in sorted(collections.Counter(found).items()))


def at_once(process: Process) -> str:
    """Bodies of each class of size, of the kinds that take the most memory when they are parsed."""
    bodies = [json.dumps(chat(10, x=[{}] * count, y="a" * padding), separators=(",", ":")).encode()
              for count, padding in ((MAX_OBJECTS, 13 << 20), (340_000, 0), (21_000, 0))]
    with concurrent.futures.ThreadPoolExecutor(72) as pool:
        return statuses(list(pool.map(lambda body: process.ask(CHAT, body), bodies * 24)))


def beside(process: Process, count: int, request: bytes) -> str:
    """The statuses of a small and a large request, while `count` clients have sent `request` and do nothing."""
    clients = [socket.create_connection(("127.0.0.1", process.port), timeout=300) for _ in range(count)]
    try:
        for client in clients:
            client.sendall(request)
        return statuses([process.ask("/apply-template", json.dumps(chat(size)).encode()) for size in (1000, 2 << 20)])
    finally:
        for client in clients:
            client.close()


def print_crowds(name: str, process: Process) -> None:
    body = json.dumps(chat(MAX_BODY)).encode()
    request = f"POST /apply-template HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
    crowds = {"72 bodies of tiny values at once, up to 16 MiB": lambda: at_once(process),
              "2 requests beside 150 bodies of 16 MiB that lack a byte": lambda: beside(process, 150, request[:-1]),
              "2 requests beside 40 replies of 16 MiB that are not read": lambda: beside(process, 40, request)}
    for what, crowd in crowds.items():
        print(f"| {name} | {what} | {crowd()} | {process.mib('VmPeak'):,.0f} MiB |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("--kvasir", default="build/release/kvasir")
    parser.add_argument("--only", default="", help="only the rows with this text, or `crowds`")
    options = parser.parse_args()
    server = Process(options.kvasir, "serve", options.model, "--kv-disk", "off")
    processes = {"server": server}
    try:
        processes["router"] = router = Process(options.kvasir, "route", f"http://127.0.0.1:{server.port}")
        print(f"Address space at the start: server {server.mib('VmSize'):,.0f} MiB, router {router.mib('VmSize'):,.0f} MiB\n")
        cases = cases_for(server)
        print_table(server, router, cases, options.only)
        if cases is CASES and options.only in "crowds":
            print("\n| process | crowd | statuses | largest address space so far |\n" + "|---" * 4 + "|")
            for name, process in processes.items():
                print_crowds(name, process)
        for name, process in processes.items():
            if process.ask("/health", None) != 200:
                raise SystemExit(f"the {name} is unhealthy afterwards")
    finally:
        for process in processes.values():
            process.process.kill()


if __name__ == "__main__":
    main()
