"""Answers that outlast a client's timeout."""

import contextlib
import http.client
import itertools
import json
import pathlib
import re
import tempfile
import time

from cli_harness import wait_until
from server_harness import Router, Server
from support.handover_fleet import CHAT, HandoverCase

GENERATED, COMPUTED = "kvasir_engine_generated_tokens_total", "kvasir_engine_computed_tokens_total"
REPLIES, RELAYED = "kvasir_api_replies_total", "kvasir_route_answer_tokens_total"
LONG = {"model": "tiny", "messages": CHAT, "temperature": 1, "max_tokens": 800, "ignore_eos": True}
ENDLESS = {**LONG, "max_tokens": 58000, "stream": False}  # That takes minutes.
CHAT_PATH = "/v1/chat/completions"
SALTS = map(str, itertools.count())


def bearer(key):
    return {"Authorization": f"Bearer {key}"}


def metrics_of(server):
    """The whole text. A parent leaves out a loaded model that is silent for two seconds."""
    def whole():
        text = server.request("GET", "/metrics", None, bearer("ann"))[2]
        loaded = re.findall(r"(?m)^kvasir_model_loaded(\{.*\}) 1$", text)
        return all(f"kvasir_engine_steps_total{label} " in text for label in loaded) and text

    return wait_until(whole, "the metrics of every loaded model")


class TooLate(Exception):
    """The answer was complete before its cut, so the trial says nothing."""


class Setup:
    """The process that clients ask, and those whose metrics count the engines' work."""

    def __init__(self, front, *workers):
        self.front, self.workers = front, workers or [front]

    def total(self, name, *labels, any_of=("",)):
        lines = (line for worker in self.workers for line in metrics_of(worker).splitlines())
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name)
                   and all(label in line for label in labels) and any(label in line for label in any_of))

    def surplus(self):
        """The computed tokens beyond prompts, answers and rejected drafts."""
        prompts, drafts, accepted = (self.total(f"kvasir_engine_{name}_tokens_total") for name in ("prompt", "draft", "accepted_draft"))
        return self.total(COMPUTED) - prompts - self.total(GENERATED) - (drafts - accepted)

    def send(self, path, body, key="ann"):
        connection = http.client.HTTPConnection("127.0.0.1", self.front.port, timeout=300)
        connection.request("POST", path, body if isinstance(body, bytes) else json.dumps(body), bearer(key))
        return contextlib.closing(connection)

    def abandon(self, path, body, metric=GENERATED, key="ann"):
        """Leaves when the metric has grown by 40 tokens, and returns when the engine has stopped."""
        route = f'route="{path}"'

        def ends():  # A server that refuses to continue an answer does not end the attempt.
            return self.total(REPLIES, route, any_of=('"200"', '"499"'))

        start, ended, left = self.total(metric), ends(), self.total(REPLIES, route, '"499"')
        front = Setup(self.front)
        relays = metric == GENERATED and RELAYED in metrics_of(self.front)
        seen = front.total(RELAYED)
        with self.send(path, body, key):
            deadline = time.monotonic() + 120
            # A router or parent may lag behind its server, and can keep only what it has read.
            while (self.total(metric) < start + 40 or (relays and front.total(RELAYED) == seen)) and ends() == ended:
                assert time.monotonic() < deadline, "the answer does not advance"
                time.sleep(0.005)
        wait_until(lambda: ends() > ended, "the end of the attempt")
        if self.total(REPLIES, route, '"499"') == left:
            raise TooLate

    def resumed(self, body, key="ann"):
        reply = self.front.post(CHAT_PATH, body, {**bearer(key), "X-Kvasir-Explain": "1"})
        return reply["kvasir"].get("resumed_tokens", 0)


def in_time(trial):
    """Repeats the trial with new salts until its cuts come before the end of the answer."""
    for salt in itertools.islice(SALTS, 20):
        with contextlib.suppress(TooLate):
            return trial(salt)
    raise AssertionError("every answer ended before its cut")


class SlowCase(HandoverCase):
    KEYS = ("--api-key", "ann", "--api-key", "bob")

    def alone(self, *args, context=8192):
        return Setup(self.server(*args, model=self.recurrent, context=context))

    def parent(self, *args, context=8192):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "tiny.gguf").symlink_to(self.recurrent)
        return Setup(self.enterContext(Server(folder / "tiny.gguf", self.plain, "--threads", 1, "--ctx", context, "--kv-memory", "32M",
                                              "--kv-disk", "off", *args)))

    def routed(self, servers, *args):
        router = self.enterContext(Router(*(server.url for server in servers), "--policy", "round-robin", *args))
        wait_until(lambda: sum(one["works"] for one in router.request("GET", "/servers", None, bearer("ann"))[2]["servers"]) == len(servers),
                   "the servers")
        return Setup(router, *servers)

    def setups(self, *args, context=8192, of_servers=()):
        """Each way to serve the hybrid model. The process that faces the client gets `args`."""
        yield "alone", self.alone(*args, *of_servers, context=context)
        yield "parent", self.parent(*args, *of_servers, context=context)
        yield "router", self.routed([self.alone(*of_servers, context=context).front for _ in "ab"], *args)
        yield "router and parent", self.routed([self.parent(*of_servers, context=context).front], *args)
