"""A batch job and two keys' chats on a fleet that lacks memory must all end, with the bits of a solo run.

usage: scarce_fleet.py [--model MODEL --kv-memory SIZE] [--minutes N] [--other-program KVASIR]

A router stands before two servers, each with the KV memory for one long chat. Three nodes hold a part of the rest.
After each fifth of the time, one thing happens: a node becomes slow, a key is cleared, a server is killed in the
middle of an answer, and that server returns. The judge is a server without a prefix cache that gets one request at a time.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import json
import pathlib
import random
import re
import statistics
import subprocess
import tempfile
import threading
import time

from cli_harness import BINARY, ROOT, clean_environment, wait_until
from server_harness import Router, Server, Stream
from support.fault_proxy import TcpProxy
from support.launcher import NODE_READY, Service
from support.ports import free_port
from support.route_harness import key

CHAT = "/v1/chat/completions"
KEYS = ("ann", "ben")
CLIENTS_PER_KEY = 2
SALTS = ("a", "b", "c")  # They make the same requests new to the cache, so that the judge answers each only once.
PAGES = ("CLUSTER", "ROUTING", "OPERATIONS", "BUCKET")
CONTEXT = 3072
SHOWN_METRICS = r"^kvasir_(?:engine_(?:preempt|yield|recomputed|prompt_tokens|cached_)|store_(?:hedged|slow)|route_(?:continued|retries)).* [1-9].*"


def text_of(page, start, length):
    return pathlib.Path(ROOT, "docs", f"{page}.md").read_text(encoding="utf-8")[start:start + length]


def request_of(messages, seed, max_tokens):
    return {"messages": messages, "seed": seed, "temperature": 0.8, "max_tokens": max_tokens, "logprobs": True}


def tokens_of(replies):
    """The tokens and log-probabilities of a whole reply, or of a stream's events."""
    return [(entry["bytes"], entry["logprob"]) for reply in replies for choice in reply["choices"]
            for entry in (choice.get("logprobs") or {}).get("content") or ()]


def solo_chat(judge, page):
    """The request and the tokens of each turn."""
    messages, turns = [{"role": "system", "content": text_of(page, 0, 2500)}], []
    for turn in range(5):
        messages = [*messages, {"role": "user", "content": "Explain this:\n" + text_of(page, 2500 + 600 * turn, 600)}]
        request = request_of(messages, turn, 64)
        reply = judge.post(CHAT, request)
        turns.append((request, tokens_of([reply])))
        messages = [*messages, {"role": "assistant", "content": reply["choices"][0]["message"]["content"]}]
    return turns


def solo_rows(judge):
    """Eight questions about each document."""
    requests = [request_of([{"role": "user", "content": f"{text_of(page, 1000, 1500)}\nWhat does line {line} say?"}], line, 16)
                for line in range(8) for page in PAGES]
    return [(request, tokens_of([judge.post(CHAT, request)])) for request in requests]


class Fleet(contextlib.ExitStack):
    def start(self, model, kv_memory, other_program):
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.links = [self.add_node() for _ in range(3)]
        environment = clean_environment()
        del environment["KVASIR_READ_AHEAD"], environment["KVASIR_STORE_WAIT_MS"]
        options = ("--threads", 1, "--ctx", CONTEXT, "--kv-memory", kv_memory, "--copies", 2,
                   "--kv-remote", ",".join(f"node://127.0.0.1:{link.port}" for link in self.links))
        self.servers = [self.enter_context(Server(model, *options, env=environment, port=free_port(), binary=program))
                        for program in (other_program, BINARY)]
        self.router = self.enter_context(Router(*(server.url for server in self.servers), *(f"--api-key={who}" for who in KEYS)))
        self.is_over = threading.Event()
        self.ended = []
        self.first_token_s = collections.defaultdict(list)

    def add_node(self):
        port = free_port()
        self.enter_context(Service([BINARY, "store", "--listen", f"127.0.0.1:{port}", "--memory", "256M"], NODE_READY,
                                   env=clean_environment()))
        return self.enter_context(TcpProxy(port))

    def stream(self, who, request):
        began = time.monotonic()
        with Stream(self.router, CHAT, request, [f"Authorization: Bearer {who}"]) as stream:
            assert stream.open() == 200, stream.reply.read()
            *arrivals, (_, last) = ((time.monotonic(), event) for event in stream.events())
        assert last == "[DONE]", last
        self.first_token_s[who].append(next(at for at, event in arrivals if tokens_of([event])) - began)
        return [event for _, event in arrivals]

    def chat(self, who, seed, chats):
        chance = random.Random(f"{who}{seed}")
        while not self.is_over.is_set():
            salt = {"cache_salt": chance.choice(SALTS)}
            for request, wanted in chance.choice(chats):
                is_streamed = chance.random() < 0.7
                replies = self.stream(who, request | salt) if is_streamed else [self.router.post(CHAT, request | salt, key(who))]
                assert tokens_of(replies) == wanted, (who, replies, wanted)
                self.ended.append(f"turns of {who}")

    def batch(self, rows):
        chance, requests, results = random.Random(1), self.folder / "requests.jsonl", self.folder / "results.jsonl"
        while not self.is_over.is_set():
            salt = {"cache_salt": chance.choice(SALTS)}
            requests.write_text("".join(json.dumps({"custom_id": str(i), "method": "POST", "url": CHAT, "body": request | salt}) + "\n"
                                        for i, (request, _) in enumerate(rows)))
            subprocess.run([BINARY, "batch", "-i", requests, "-o", results, "--url", self.router.url, "--api-key", KEYS[0]],
                           env=clean_environment(), check=True)
            lines = sorted(map(json.loads, results.read_bytes().splitlines()), key=lambda line: int(line["custom_id"]))
            assert [tokens_of([line["response"]["body"]]) for line in lines] == [wanted for _, wanted in rows], lines
            results.unlink()
            self.ended += ["rows"] * len(rows)

    def slow_a_node(self):
        self.links[0].reply_bytes_per_s = 100_000

    def clear_a_key(self):
        probe = {"messages": [{"role": "user", "content": text_of("DATA", 0, 1000)}], "cache_salt": "probe"}

        def is_cached():
            return any(self.router.post("/v1/kv/find", probe, key(KEYS[1]))["cached_tokens"].values())

        wait_until(lambda: self.router.post(CHAT, probe | {"max_tokens": 1}, key(KEYS[1])) and is_cached(), "the probe's KV")
        wait_until(lambda: all(place["will_retry"] for place in
                               self.router.post("/v1/kv/clear", {"all_salts": True}, key(KEYS[1]))["not_reached"]), "a promised clear")
        assert not is_cached()

    def kill_a_server(self):
        victim = self.servers[0]
        self.show(victim)
        wait_until(lambda: any(entry["server"] == victim.url and 0 < entry["generated_tokens"] < 32 for entry in
                               self.router.request("GET", "/v1/requests", None, key(KEYS[1]))[2]["data"]), "an answer to break")
        victim.kill()

    def restart_the_server(self):
        self.servers[0].start()

    def end(self):
        self.is_over.set()

    @staticmethod
    def show(server):
        metrics = re.findall(SHOWN_METRICS, server.request("GET", "/metrics", None, key(KEYS[0]))[2], re.M)
        print(server.url, *metrics, *(line for line in server.log_lines() if "warning" in line), sep="\n  ")

    def run(self, chats, rows, seconds):
        with concurrent.futures.ThreadPoolExecutor(1 + len(KEYS) * CLIENTS_PER_KEY) as pool:
            clients = [pool.submit(self.batch, rows),
                       *(pool.submit(self.chat, who, seed, chats) for who in KEYS for seed in range(CLIENTS_PER_KEY))]
            try:
                for event in self.slow_a_node, self.clear_a_key, self.kill_a_server, self.restart_the_server, self.end:
                    time.sleep(seconds / 5)
                    print(f"{event.__name__}, after {dict(collections.Counter(self.ended))}", flush=True)
                    event()
            finally:
                self.end()
        for server in *self.servers, self.router:
            self.show(server)
        for client in clients:
            client.result()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct:Q8_0")
    parser.add_argument("--kv-memory", default="80M")
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--other-program", default=BINARY, help="another release, for the server that is killed")
    options = parser.parse_args()
    with Server(options.model, "--kv-strategy", "dynamic", "--ctx", CONTEXT, "--threads", 1) as judge:
        chats, rows = [solo_chat(judge, page) for page in PAGES], solo_rows(judge)
    assert all(wanted for turns in [*chats, rows] for _, wanted in turns)
    with Fleet() as fleet:
        fleet.start(options.model, options.kv_memory, options.other_program)
        fleet.run(chats, rows, 60 * options.minutes)
    for who, seconds in fleet.first_token_s.items():
        print(f"TTFT of {len(seconds)} streamed turns of {who}: median {statistics.median(seconds):.1f} s, worst {max(seconds):.1f} s")
    print(f"{len(fleet.ended)} requests have ended with the bits of a solo run\n1 passed, 0 failed")


if __name__ == "__main__":
    main()
