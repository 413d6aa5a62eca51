"""Chats through a router, while servers and stores are killed, stopped, emptied, slowed, added and drained at random.

No request may fail. An undisturbed server judges each answer, and says how many tokens could have been reused. KVASIR_SOAK_S is the
duration, and KVASIR_SOAK_SEED chooses the chats and faults. A short run has a fault every few seconds. A long one has
one a minute, and also checks the share of reused tokens and the memory.
"""

import contextlib
import http.client
import os
import random
import re
import sys
import tempfile
import threading
import time
import unittest

from cli_harness import need_program, process_file, small_model, wait_until
from server_harness import Router, Server, Stream
from support.soak_fleet import FAULTS, SERVER, Nodes, NotManaged, Servers, Valkey

SECONDS = int(os.environ.get("KVASIR_SOAK_S", "60"))
SEED = int(os.environ.get("KVASIR_SOAK_SEED", "1"))
IS_LONG = SECONDS >= 600
FAULT_EVERY_S = 60 if IS_LONG else 5
CLIENTS = 3
CHATS_OF_CLIENT = 4 if IS_LONG else 2
WORDS = "ship harbour wind north cargo rope night map salt island storm captain light anchor morning letter".split()


def text(rng, tokens):
    return " ".join(rng.choices(WORDS, k=tokens))


def ask(server, messages, stream, request_id):
    """(the tokens with their log-probabilities, the reused tokens). Raises an error if the answer is not whole."""
    body = {"messages": messages, "temperature": 0, "max_tokens": 12, "logprobs": True}
    if stream:
        body["stream_options"] = {"include_usage": True}
        with Stream(server, "/v1/chat/completions", body, [f"X-Request-Id: {request_id}"]) as events:
            if (status := events.open()) != 200:
                raise AssertionError(f"{status}: {events.reply.read()}")
            *parts, last = events.events()
        if last != "[DONE]" or any("error" in part for part in parts):
            raise AssertionError(f"the stream ends with {[*parts, last][-2:]}")
    else:
        parts = [server.post("/v1/chat/completions", body, {"X-Request-Id": request_id})]
    tokens = [(token["token"], token["logprob"]) for part in parts for choice in part["choices"]
              for token in (choice.get("logprobs") or {}).get("content") or []]
    return tokens, parts[-1]["usage"]["prompt_tokens_details"]["cached_tokens"]


class Client(threading.Thread):
    """Leads several chats in turns. All begin with one of a few long system prompts."""

    def __init__(self, number, router, judge, ended):
        super().__init__(name=f"client{number}")
        self.rng, self.router, self.judge, self.ended = random.Random(f"{SEED} {number}"), router, judge, ended
        self.answers = self.reused = self.reusable = 0
        self.failures, self.differences = [], []

    def new_chat(self):
        system = self.rng.randrange(4 if IS_LONG else 2)
        return [{"role": "system", "content": text(random.Random(system), [600, 2500, 1500, 4000][system])}]

    def run(self):
        chats = [self.new_chat() for _ in range(CHATS_OF_CLIENT)]
        while not self.ended.wait(self.rng.uniform(0.5, 4)):
            chat = self.rng.choice(chats)
            if len(chat) > 20:
                chat[:] = self.new_chat()
            question = text(self.rng, self.rng.randrange(200, 1000) if len(chat) == 1 else self.rng.randrange(10, 100))
            self.turn(chat, {"role": "user", "content": question}, self.rng.random() < 0.5)

    def turn(self, chat, question, stream):
        request_id = f"{self.name}-{self.answers + len(self.failures)}"
        try:
            tokens, reused = ask(self.router, [*chat, question], stream, request_id)
        except (AssertionError, OSError, ValueError, http.client.HTTPException) as error:
            self.failures.append((request_id, stream, repr(error)))
            return
        wanted, reusable = ask(self.judge, [*chat, question], False, request_id)
        if tokens != wanted or not tokens:
            self.differences.append((request_id, tokens, wanted))
        self.answers, self.reusable = self.answers + 1, self.reusable + reusable
        self.reused += min(reused, reusable)
        chat += [question, {"role": "assistant", "content": "".join(token for token, _ in tokens)}]


def usage_of(process):
    """(MiB of its own memory, open files)"""
    kib = int(re.search(r"RssAnon:\s+(\d+)", process_file(process.pid, "status")).group(1))
    return kib // 1024, len(os.listdir(f"/proc/{process.pid}/fd"))


class SoakTest(unittest.TestCase):
    def start(self, kind, *more):
        folder, rng = self.enterContext(tempfile.TemporaryDirectory()), random.Random(SEED)
        stores = self.enterContext(contextlib.closing(kind(folder, rng, *more)))
        return stores, folder, rng

    def soak(self, kind):
        """Returns the share of the reusable tokens that were reused."""
        stores, folder, rng = self.start(kind)
        servers = self.enterContext(contextlib.closing(Servers(folder, rng, stores.options)))
        router = self.enterContext(Router("--engines", servers.path))
        judge = self.enterContext(Server(small_model(), *SERVER, "--kv-memory", "1G"))
        wait_until(lambda: router.request("GET", "/ready")[0] == 200, "the router")
        watched = {"router": router.process, "server": servers.members[0].process}
        watched |= {"node": stores.members[0].process} if kind is Nodes else {}
        ended, samples, faults = threading.Event(), [], []
        clients = [Client(number, router, judge, ended) for number in range(CLIENTS)]
        for client in clients:
            client.start()
            self.addCleanup(client.join)
        self.addCleanup(ended.set)
        began = time.monotonic()
        for number in range(SECONDS // FAULT_EVERY_S):
            time.sleep(max(1.0, began + (number + 0.5) * FAULT_EVERY_S - time.monotonic()))
            samples.append({name: usage_of(process) for name, process in watched.items()})
            faults = faults or rng.sample([(group, name) for group in (stores, servers) for name in FAULTS], k=12)
            group, name = faults.pop()
            print(f"{time.monotonic() - began:5.0f} s: {sum(one.reusable - one.reused for one in clients):6} tokens "
                  f"missed so far; {type(group).__name__}: {name}", file=sys.stderr, flush=True)
            try:
                getattr(group, name)(rng.uniform(0.1, 0.4) * FAULT_EVERY_S)
            except NotManaged as error:  # A change that ends halfway is a fault, too.
                print(error, file=sys.stderr)
        time.sleep(max(0.0, began + SECONDS - time.monotonic()))
        wait_until(lambda: any(client.reusable for client in clients), "a turn that could reuse KV")
        self.assertTrue(all(client.is_alive() for client in clients))
        ended.set()
        for client in clients:
            client.join()
        return self.judge_run(clients, samples)

    def judge_run(self, clients, samples):
        reused, reusable = sum(one.reused for one in clients), sum(one.reusable for one in clients)
        failures = [failure for client in clients for failure in client.failures]
        third = len(samples) // 3
        usage = {name: [[max(sample[name][at] for sample in part) for part in (samples[third:-third], samples[-third:])]
                        for at in (0, 1)] for name in samples[0]}
        print(f"seed {SEED}: {sum(one.answers for one in clients)} answers, {len(failures)} broken; reused {reused} of "
              f"{reusable} tokens ({reused / reusable:.1%}); most MiB and files in the second and last third: {usage}",
              file=sys.stderr)
        self.assertEqual([difference for client in clients for difference in client.differences], [])
        self.assertEqual(failures, [])
        for name, ((memory, later_memory), (files, later_files)) in usage.items():
            self.assertLessEqual(later_files, files + 12, f"open files of the {name}")  # Members come and go.
            if IS_LONG:  # In a short run, the caches are still filling.
                self.assertLessEqual(later_memory, memory * 1.1 + 4, f"MiB of the {name}")
        return reused / reusable

    def test_nodes(self):
        need_program("etcd")
        share = self.soak(Nodes)
        if IS_LONG:
            self.assertGreaterEqual(share, 0.97)

    def test_valkey(self):
        need_program("redis-server")
        self.soak(Valkey)

    def test_a_server_uses_all_of_16_nodes(self):
        need_program("etcd")
        nodes, _, rng = self.start(Nodes, 16)
        wait_until(lambda: all(node.address in nodes.cluster.status() for node in nodes.members), "the map")
        server = self.enterContext(Server(small_model(), *SERVER, *nodes.options))

        def all_have_blocks():
            server.complete(text(rng, 20), max_tokens=1)  # Each prompt begins a run with owners of its own.
            stored = {name: value for name, value in server.metrics().items() if "stored_blocks_total" in name}
            return all(any(f'{node.address}"' in name and value for name, value in stored.items())
                       for node in nodes.members)

        wait_until(all_have_blocks, "blocks on all nodes")


if __name__ == "__main__":
    unittest.main()
