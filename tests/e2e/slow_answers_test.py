"""Unstreamed answers that outlast their client's patience: keep-alive, and retries that continue them.

The judges are the vendors' libraries, Node's fetch, and an undisturbed run.
"""

import contextlib
import http.client
import itertools
import json
import os
import pathlib
import signal
import subprocess
import tempfile
import time
import unittest

import anthropic
import ollama
import openai
from cli_harness import freeze, wait_until
from server_harness import Stream
from support.fault_proxy import HttpProxy, Reply
from support.handover_fleet import CHAT, STORY, comparable
from support.slow_answers import (CHAT_PATH, COMPUTED, ENDLESS, GENERATED, LONG, REPLIES, Setup, SlowCase, TooLate,
                                  bearer, in_time)

SCHEMA = {"type": "object", "required": ["numbers"], "additionalProperties": False, "properties": {
    "numbers": {"type": "array", "items": {"enum": [1, 22, 333]}, "minItems": 250, "maxItems": 250}}}
CONSTRAINED = {**LONG, "max_tokens": 4000, "ignore_eos": False}
KINDS = {
    "choices": (CHAT_PATH, {**LONG, "n": 2, "logprobs": True}),
    "schema": (CHAT_PATH, {**CONSTRAINED, "response_format": {"type": "json_schema", "json_schema": {"name": "log", "schema": SCHEMA}}}),
    "call": ("/v1/responses", {"model": "tiny", "input": CHAT, "temperature": 1, "tool_choice": "required", "parallel_tool_calls": False,
                               "tools": [{"type": "function", "name": "log", "parameters": SCHEMA}]}),
    "message": ("/v1/messages", {**CONSTRAINED, "tool_choice": {"type": "any", "disable_parallel_tool_use": True},
                                 "tools": [{"name": "log", "input_schema": SCHEMA}]}),
}


@contextlib.contextmanager
def cutting_proxy(setup, cuts):
    """The URL of a proxy that cuts the first attempts short."""
    attempts, late = itertools.count(), []

    def answer(request):
        if next(attempts) < cuts:
            try:
                setup.abandon(request.path, request.body)
                return None
            except TooLate:
                late.append(request.path)
        with setup.send(request.path, request.body) as connection:
            reply = connection.getresponse()
            return Reply(reply.status, {"Content-Type": "application/json"}, reply.read())

    with HttpProxy(answer) as proxy:
        yield proxy.url
    if late:
        raise TooLate


def ask_with_library(url, path, body):
    """The reply, with the library's default retries and timeouts."""
    if path == "/v1/messages":
        with anthropic.Anthropic(base_url=url, api_key="ann") as client:
            return client.messages.create(model="tiny", messages=CHAT, max_tokens=body["max_tokens"], extra_body=body).to_dict()
    with openai.OpenAI(base_url=url + "/v1", api_key="ann") as client:
        if path == CHAT_PATH:
            return client.chat.completions.create(model="tiny", messages=CHAT, extra_body=body).to_dict()
        return client.responses.create(model="tiny", input=CHAT, extra_body=body).to_dict()


class RetryTest(SlowCase):
    def test_the_libraries_get_the_undisturbed_answer(self):
        def check(setup, kind, wanted):
            def trial(salt):
                before = setup.total(GENERATED), setup.surplus()
                with cutting_proxy(setup, cuts=2) as url:
                    reply = ask_with_library(url, KINDS[kind][0], {**KINDS[kind][1], "seed": 5, "cache_salt": salt})
                return reply, setup.total(GENERATED) - before[0], setup.surplus() - before[1]

            reply, decoded, recomputed = in_time(trial)
            self.assertEqual(comparable([reply]), comparable([wanted]))
            tokens = reply["usage"].get("completion_tokens") or reply["usage"]["output_tokens"]
            self.assertEqual(decoded, tokens)
            self.assertLessEqual(recomputed, 2 * 16 * KINDS[kind][1].get("n", 1))

        def undisturbed(server, kind):
            return ask_with_library(server.url, KINDS[kind][0], {**KINDS[kind][1], "seed": 5})

        plain = self.server()
        check(Setup(plain), "choices", undisturbed(plain, "choices"))
        judge = self.alone().front
        wanted = {kind: undisturbed(judge, kind) for kind in KINDS}
        # With vector kernels, a whole answer costs no more than the few readings of metrics before its two cuts.
        for name, setup in self.setups("--reply-keepalive", "off", of_servers=("--isa", "scalar")):
            for kind in {"parent": ["call"], "router": ["choices", "schema"], "router and parent": ["message"]}.get(name, KINDS):
                with self.subTest(setup=name, kind=kind):
                    check(setup, kind, wanted[kind])

    def test_ollamas_api_continues_an_answer_and_its_package_reads_it_behind_spaces(self):
        def trial(setup, salt):
            setup.abandon("/api/generate", body | {"cache_salt": salt})
            with setup.send("/api/generate", body | {"cache_salt": salt}) as connection:
                reply = json.load(connection.getresponse())
            self.assertGreater(reply["kvasir"]["resumed_tokens"], 0)
            self.assertEqual((reply["response"], reply["context"]), (wanted.response, wanted.context))

        body = {"model": "tiny", "prompt": STORY, "stream": False, "kvasir": True, "options": {"seed": 5, "num_predict": 800, "ignore_eos": True}}
        alone = self.alone("--reply-keepalive", 0.001)
        wanted = ollama.Client(host=alone.front.url, trust_env=False).generate("tiny", STORY, options=body["options"])
        for setup in (alone, self.routed([self.parent().front])):
            in_time(lambda salt, setup=setup: trial(setup, salt))

    def test_finished_prefill_is_not_repeated(self):
        def trial(setup, salt):
            body, before = {"model": "tiny", "prompt": STORY * 12, "max_tokens": 1, "cache_salt": salt}, setup.total(COMPUTED)
            setup.abandon("/v1/completions", body, COMPUTED)
            tokens = setup.front.post("/v1/completions", body, bearer("ann"))["usage"]["prompt_tokens"]
            self.assertLessEqual(setup.total(COMPUTED) - before, tokens + 17)

        for setup in (self.alone(), self.routed([self.alone().front for _ in "ab"])):
            in_time(lambda salt, setup=setup: trial(setup, salt))

    def test_only_the_same_client_resumes_and_never_after_a_clear(self):
        def trial(setup, salt, length):
            body = {**LONG, "max_tokens": length, "cache_salt": salt}

            def clear(key, **fields):
                setup.front.post("/v1/kv/clear", fields, bearer(key))

            clear("ann", all_salts=True)  # An earlier trial may have left an answer.
            setup.abandon(CHAT_PATH, body)
            self.assertEqual([setup.resumed(body, "bob"), setup.resumed({**body, "cache_salt": "other"})], [0, 0])
            clear("bob", all_salts=True)
            clear("ann", cache_salt="other")
            self.assertGreater(setup.resumed(body), 0)
            self.assertEqual(setup.resumed(body), 0)
            for fields in ({"cache_salt": salt}, {"all_salts": True}, {"cache_salt": salt, "model": "tiny"}):
                setup.abandon(CHAT_PATH, body)
                clear("ann", **fields)
                for kept in (Setup(setup.front).total("kvasir_route_abandoned_answers"), setup.total("kvasir_api_abandoned_answers")):
                    self.assertEqual(kept, 0, fields)
                self.assertEqual(setup.resumed(body), 0, fields)
            setup.abandon(CHAT_PATH, {**body, "no_store": True})
            self.assertEqual(setup.resumed({**body, "no_store": True}), 0)

        passes_keys = "router without keys", self.routed([self.alone(*self.KEYS).front])
        for name, setup in itertools.chain(self.setups(*self.KEYS), [passes_keys]):
            # All five cuts of a trial must precede the answer's end, so each repetition has a longer answer.
            lengths = itertools.count(400, 350)
            with self.subTest(setup=name):
                in_time(lambda salt, setup=setup, lengths=lengths: trial(setup, salt, next(lengths)))

    def test_a_clear_that_bypasses_the_router_means_a_fresh_start(self):
        def trial(setup, salt):
            body = {**LONG, "cache_salt": salt}
            setup.abandon(CHAT_PATH, body)
            setup.workers[0].post("/v1/kv/clear", {"cache_salt": salt})
            self.assertEqual(setup.resumed(body), 0)

        for behind in (self.alone(), self.parent()):
            setup = self.routed([behind.front])
            in_time(lambda salt, setup=setup: trial(setup, salt))

    def test_a_retry_starts_afresh_if_its_server_is_down_and_so_cannot_tell_of_a_clear(self):
        def trial(model, salt):
            first, second = self.alone().front, self.server(model=model)
            setup, body = self.routed([first, second]), {**LONG, "seed": 5, "cache_salt": salt}
            setup.abandon(CHAT_PATH, body)
            used, other = (first, second) if first.metrics()[GENERATED] else (second, first)
            used.post("/v1/kv/clear", {"cache_salt": salt})
            used.process.kill()
            self.assertEqual(setup.front.post(CHAT_PATH, body, bearer("ann"))["choices"], other.post(CHAT_PATH, body)["choices"])
            return setup.front.metrics()["kvasir_route_resumed_tokens_total"]

        self.assertEqual(in_time(lambda salt: trial(self.recurrent, salt)), 0)
        self.assertEqual(in_time(lambda salt: trial(self.plain, salt)), 0)

    def test_a_retry_leaves_a_full_batch_for_an_idle_server(self):
        first, second = (self.alone("--max-batch", 1, context=60000).front for _ in "ab")
        setup = self.routed([first, second])

        def trial(salt):
            body, before = {**LONG, "seed": 5, "cache_salt": salt}, first.metrics()[GENERATED]
            setup.abandon(CHAT_PATH, body)
            used, other = (first, second) if first.metrics()[GENERATED] > before else (second, first)
            with Stream(used, CHAT_PATH, {**ENDLESS, "stream": True}) as endless:
                self.assertEqual(endless.open(), 200)
                reply = setup.front.post(CHAT_PATH, body, bearer("ann"))
            self.assertEqual(reply["choices"], other.post(CHAT_PATH, body)["choices"])

        in_time(trial)
        self.assertEqual(setup.front.metrics()["kvasir_route_moved_retries_total"], 1)

    def test_only_a_seed_allows_a_fourth_continuation_and_streams_get_none(self):
        for setup in (self.alone(context=60000), self.routed([self.alone(context=60000).front])):
            for fields, wanted in (({}, [False, True, True, True, False, True]), ({"seed": 1}, [False] + [True] * 5),
                                   ({"stream": True}, [False, False])):
                got = []
                for _ in wanted:
                    before = setup.total("kvasir_api_resumed_tokens_total")
                    setup.abandon(CHAT_PATH, {**ENDLESS, **fields})
                    got.append(setup.total("kvasir_api_resumed_tokens_total") > before)
                self.assertEqual(got, wanted, fields)

    def test_each_token_counts_once_and_a_retry_survives_a_429(self):
        def trial(setup, salt):
            def counted():
                return setup.total("kvasir_api_key_generated_tokens_total")

            body, before = {**LONG, "cache_salt": salt}, counted()
            setup.abandon(CHAT_PATH, body)
            self.assertGreater(setup.resumed(body), 0)
            wait_until(lambda: counted() - before == LONG["max_tokens"], "the count of both attempts")
            setup.abandon(CHAT_PATH, body)
            with Stream(setup.front, CHAT_PATH, {**ENDLESS, "stream": True}, ["Authorization: Bearer ann"]) as other:
                self.assertEqual(other.open(), 200)
                self.assertEqual(setup.front.request("POST", CHAT_PATH, body, bearer("ann"))[0], 429)
                left = setup.total(REPLIES, '"499"')
            wait_until(lambda: setup.total(REPLIES, '"499"') > left, "the end of the stream")
            self.assertGreater(setup.resumed(body), 0)

        keys = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), "keys")
        keys.write_text('"ann" max-requests=1\n')
        alone = self.alone("--api-key-file", keys, context=60000)
        for setup in (alone, self.routed([alone.front]), self.parent("--api-key-file", keys, context=60000)):
            in_time(lambda salt, setup=setup: trial(setup, salt))


class KeepAliveTest(SlowCase):
    def test_a_slow_reply_is_the_same_answer_behind_spaces(self):
        body = {**LONG, "seed": 5, "max_tokens": 1500, "messages": [{"role": "user", "content": [
            {"type": "text", "text": "Go on."}, {"type": "input_audio", "input_audio": {"data": "AAAA", "format": "wav"}}]},
            {"role": "user", "content": "Go on."}]}
        _, headers, wanted = self.alone().front.request("POST", CHAT_PATH, body)
        self.assertEqual((headers["Transfer-Encoding"], bool(headers["X-Kvasir-Omitted"])), (None, True))

        def trial(setup):
            # A reply that begins while its model loads cannot have the model's headers.
            setup.front.post(CHAT_PATH, {**LONG, "max_tokens": 1})
            start = setup.total(GENERATED)
            with setup.send(CHAT_PATH, body) as connection:
                wait_until(lambda: setup.total(GENERATED) > start, "the first token")
                engines = [int(pid) for worker in setup.workers for pid in children_of(worker) or [worker.process.pid]]
                for number, pause_s in ((signal.SIGSTOP, 0.3), (signal.SIGCONT, 0)):  # Longer than the pause between pulses.
                    for pid in engines:
                        os.kill(pid, number)
                    time.sleep(pause_s)
                reply = connection.getresponse()
                text = reply.read()
            if not reply.chunked:
                raise TooLate
            if reply.headers["X-Kvasir-Omitted"] is None and children_of(setup.workers[0]):
                raise TooLate  # The first pulse came before the model's headers.
            self.assertEqual((reply.status, reply.headers["X-Kvasir-Omitted"]), (200, headers["X-Kvasir-Omitted"]))
            self.assertEqual(reply.headers["Content-Type"], "application/json; charset=utf-8")
            self.assertRegex(text, rb"^ +\{")
            self.assertEqual(json.loads(text)["choices"], wanted["choices"])

        for name, setup in self.setups("--reply-keepalive", 0.001):
            with self.subTest(setup=name):
                in_time(lambda _, setup=setup: trial(setup))

    def test_queued_requests_are_kept_alive_deadlines_get_504_and_a_failure_breaks_the_reply(self):
        short, limits = ("--reply-keepalive", 0.001, "--drain-timeout", 0), ("--max-batch", 1)
        for setup in (self.alone(*short, *limits, context=60000), self.parent(*short, *limits, context=60000),
                      self.routed([self.alone(*limits, context=60000).front], *short)):
            self.assertEqual(setup.front.request("POST", CHAT_PATH, {**ENDLESS, "timeout_s": 0.6})[0], 504)
            with Stream(setup.front, CHAT_PATH, ENDLESS) as running:
                self.assertEqual(running.open(), 200)
                with Stream(setup.front, CHAT_PATH, ENDLESS) as queued:
                    wait_until(lambda setup=setup: setup.total("kvasir_engine_waiting_sequences") == 1, "the second request")
                    self.assertEqual(running.reply.read(3), b"   ")
                    self.assertEqual((queued.open(), queued.reply.read(3)), (200, b"   "))
                    setup.front.terminate()
                    self.assertRaises(http.client.IncompleteRead, queued.reply.read)
                with self.assertRaises(http.client.IncompleteRead) as broken:
                    running.reply.read()
                self.assertEqual(broken.exception.partial.strip(), b"")

    def test_a_servers_request_timeout_keeps_its_504_also_behind_a_router(self):
        server = self.alone("--reply-keepalive", 0.001, "--request-timeout", 0.6, context=60000).front
        for front in (server, self.routed([server], "--reply-keepalive", 0.001).front):
            self.assertEqual(front.request("POST", CHAT_PATH, ENDLESS)[0], 504)


def children_of(server):
    return [pid for path in pathlib.Path(f"/proc/{server.process.pid}/task").glob("*/children") for pid in path.read_text().split()]


FETCH = """
fetch(process.argv[1], {method: "POST", body: process.argv[2]}).then(reply => reply.json()).catch(error => error.cause.code)
  .then(result => console.log(JSON.stringify(result)));
"""


@unittest.skipUnless(os.environ.get("KVASIR_NODE_FETCH"), "soak/node_fetch runs it; it takes over five minutes")
class NodeTest(SlowCase):
    def test_fetch_gets_an_answer_that_takes_over_five_minutes(self):
        """The servers run for a moment every ten seconds, so the answer is slow and the processor idle."""
        body = {**LONG, "seed": 5, "max_tokens": 15000}
        servers = [self.server(*args, context=16384) for args in ((), ("--reply-keepalive", "off"))]
        clients = [self.enterContext(subprocess.Popen(["node", "-e", FETCH, server.url + CHAT_PATH, json.dumps(body)],
                                                      stdout=subprocess.PIPE)) for server in servers]
        for client in clients:
            self.addCleanup(client.kill)
        kept, silent = servers
        for server in servers:
            server.wait_for_metric(GENERATED, lambda count: count > 0)
            freeze(server.process)
        for _ in range(33):
            time.sleep(10)
            for server in servers:
                server.process.send_signal(signal.SIGCONT)
                before = server.metrics()[GENERATED]
                server.wait_for_metric(GENERATED, lambda count, before=before: count > before, timeout=1)
                freeze(server.process)
        self.assertIsNone(clients[0].poll())
        self.assertEqual(json.load(clients[1].stdout), "UND_ERR_HEADERS_TIMEOUT")
        silent.process.kill()
        kept.process.send_signal(signal.SIGCONT)
        self.assertEqual(json.load(clients[0].stdout)["usage"]["completion_tokens"], body["max_tokens"])


if __name__ == "__main__":
    unittest.main()
