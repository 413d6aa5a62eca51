"""Answers outlive their servers. The judge is an undisturbed run.

KVASIR_HANDOVERS is the number of kills and drains in the drill, and KVASIR_TEST_SEED chooses their places.
"""

import functools
import json
import os
import pathlib
import random
import re
import signal
import statistics
import sys
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import freeze, wait_until
from server_harness import Router, Stream, text_of
from support.handover_fleet import KINDS, STORY, HandoverCase, comparable, request_of
from support.handovers import ask_as_router, events_in
from support.models import encoder_folders, image_folder, vector_folders
from support.ports import free_port
from support.stores import Node

FAULTS = int(os.environ.get("KVASIR_HANDOVERS", "0"))
SEED = int(os.environ.get("KVASIR_TEST_SEED", "1"))
CONTINUED, GENERATED = "kvasir_route_continued_total", "kvasir_engine_generated_tokens_total"
RECOMPUTED = "kvasir_engine_recomputed_tokens_total"
# The server that ends an answer reports its own cache hits and its own time.
OF_THE_LAST_SERVER = re.compile(r'("(\w*(cache\w*|input)_tokens|completed_at)": )\d+')


class BookmarksTest(HandoverCase):
    """The test takes the router's part, so the same run is the judge: ids and usage must be equal, and no seed is given."""

    def test_every_kind_of_answer_goes_on_from_any_frame(self):
        rng, all_events = random.Random(SEED), ""
        for model in (self.plain, self.recurrent):
            first, second = self.server(model=model), self.server(model=model)
            for kind, stream in ((kind, stream) for kind in KINDS for stream in (True, False)):
                path, body = request_of(kind, stream)
                status, frames = ask_as_router(first, path, body)
                self.assertEqual(status, 200, frames)
                # The first token tells how much was cached.
                begun = next((i for i, (bookmark, _) in enumerate(frames) if i > 0 and bookmark), 1)
                for cut in {len(frames) - 1, rng.randrange(min(begun + 1, len(frames) - 1), len(frames))} - {0}:
                    with self.subTest(model=model, kind=kind, stream=stream, cut=cut):
                        status, rest = ask_as_router(second, path, body, b"".join(bookmark for bookmark, _ in frames[:cut]))
                        self.assertEqual(status, 200, rest)
                        got, wanted = (OF_THE_LAST_SERVER.sub(r"\g<1>0", json.dumps(events_in(each)))
                                       for each in (frames[:cut] + rest, frames))
                        self.assertEqual(got, wanted)
                        all_events += got
                        if kind == "response":
                            first_id = re.search(r'"(resp_\w+)"', wanted).group(1)
                            self.assertEqual(second.request("GET", f"/v1/responses/{first_id}")[2].get("id"), first_id)
        for shown in ("reasoning_content", "tool_calls", "thinking_delta", "input_json_delta", "reasoning_text.delta",
                      "function_call_arguments.delta", "top_logprobs"):
            self.assertIn(shown, all_events)

    def test_an_answer_about_a_picture_goes_on_only_with_that_picture(self):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        model = image_folder.write_folder(image_folder.load("qwen3_vl"), folder / "model")
        first, second = (self.server(model=model, context=512) for _ in "ab")
        body, other = ({"messages": image_folder.messages(["Look", size, "Well"]), "max_tokens": 200, "ignore_eos": True,
                        "temperature": 1, "logprobs": True, "stream": True} for size in ([72, 64], [64, 72]))
        frames = ask_as_router(first, "/v1/chat/completions", body)[1]
        cut = len(frames) // 2 or 1
        bookmarks = b"".join(bookmark for bookmark, _ in frames[:cut])
        self.assertEqual(events_in(frames[:cut] + ask_as_router(second, "/v1/chat/completions", body, bookmarks)[1]), events_in(frames))
        self.assertIn("another prompt", ask_as_router(second, "/v1/chat/completions", other, bookmarks)[1])

    def test_bookmarks_that_do_not_fit_are_refused(self):
        server = self.server()
        path, body = request_of("schema", False, n=1)
        begun = b"".join(bookmark for bookmark, _ in ask_as_router(server, path, body)[1])
        start = begun[:re.search(rb"kvasir-[\d.]+\S*?-[0-9a-f]{8}", begun).end()]

        def token(number, text, events=0):
            return start + b"0 0 0 %d 0 0 0 %d %s0 0 0 %d " % (number, len(text), text, events)

        self.assertEqual(ask_as_router(server, path, body, token(ord("{"), b"{"))[0], 200)
        for bookmarks, says in [(token(258, b"{"), "vocabulary"), (token(ord("x"), b"x"), "cannot go on after the token 120"),
                                (token(ord("{"), b"["), "another text"), (token(ord("{"), b"{", 1), "other events"),
                                (token(ord("{"), b"\xff"), "vocabulary"), (token(ord("{"), b"{")[:-4], "vocabulary"),
                                (start[:-3], "damaged"), (b"2" + start[1:], "format")]:
            status, message = ask_as_router(server, path, body, bookmarks)
            self.assertEqual(status, 400, says)
            self.assertIn(says, message)
        others = [(server, {**body, "messages": [{"role": "user", "content": "No."}]}), (self.server("--top-k", 3), body),
                  (self.server(model=self.recurrent), body)]
        for other, changed in others:
            self.assertIn("another model, other settings or another prompt", ask_as_router(other, path, changed, start)[1])
        # A client of the router can neither see frames nor send bookmarks.
        router = self.router([server])
        status, headers, reply = router.request("POST", path, body, {"X-Kvasir-Router": "5"})
        self.assertEqual((status, reply["object"], headers["X-Kvasir-Answers"]), (200, "chat.completion", None))


class OneStreamTest(HandoverCase):
    BODY = {"prompt": STORY * 4, "max_tokens": 3000, "ignore_eos": True, "temperature": 1, "seed": 2**64 - 1,
            "stream_options": {"include_usage": True}}

    def disturbed(self, router, servers, number, after_signal=None, before_signal=None):
        """The events of a stream whose server got the signal `number` in the first half of it, and that server."""
        def of(server, name):
            return router.metrics()[f'kvasir_route_{name}{{engine="{server.url}"}}']

        for _ in range(100):
            before = {server: of(server, "answer_tokens_total") for server in servers}
            with Stream(router, "/v1/completions", {**self.BODY, "cache_salt": str(random.random())}) as stream:
                self.assertEqual(stream.open(), 200)
                events = stream.events()
                begun = [next(events) for _ in range(40)]
                for each in servers:
                    freeze(each.process)
                server = max(servers, key=lambda one: of(one, "answer_tokens_total") - before[one])
                is_early = of(server, "answer_tokens_total") - before[server] < self.BODY["max_tokens"] / 3
                if is_early and before_signal:
                    before_signal()
                if is_early:
                    server.process.send_signal(number)
                for each in set(servers) - ({server} if is_early and number == signal.SIGSTOP else set()):
                    each.process.send_signal(signal.SIGCONT)
                if is_early and after_signal:
                    after_signal()
                begun += events
            if is_early:
                return begun, server
        raise AssertionError("no stream was caught in its first half")

    def assert_whole(self, events, judge):
        wanted = judge.post("/v1/completions", {name: value for name, value in self.BODY.items() if name != "stream_options"})
        self.assertEqual(text_of(events), (wanted["choices"][0]["text"], "length"))
        self.assertEqual(len({event["id"] for event in events[:-1]}), 1)
        self.assertEqual(events[-2]["usage"], wanted["usage"])

    def assert_lost(self, events, router):
        self.assertIn("send the request again", events[-2]["error"]["message"])
        self.assertEqual(router.metrics()["kvasir_route_lost_answers_total"], 1)

    def test_a_drain_loses_no_work(self):
        node = self.enterContext(Node())
        for model in (self.plain, self.recurrent):
            servers = [self.server("--kv-remote", f"node://127.0.0.1:{node.port}", "--speculate", "off", model=model) for _ in "ab"]
            router = self.router(servers)
            events, drained = self.disturbed(router, servers, signal.SIGTERM)
            self.assertEqual(drained.process.wait(), 0)
            self.assertIn("status=307", drained.log_text())
            other, = set(servers) - {drained}
            self.assertEqual(router.metrics()[CONTINUED], 1)
            self.assertLessEqual(other.metrics()[RECOMPUTED], 48)
            self.assert_whole(events, other)

    def test_a_server_that_hangs_is_left_and_no_store_is_needed(self):
        servers = [self.server(), self.server()]
        events, hung = self.disturbed(self.router(servers, "--hang-timeout", 1), servers, signal.SIGSTOP)
        other, = set(servers) - {hung}
        self.assertGreater(other.metrics()[RECOMPUTED], len(self.BODY["prompt"]))
        self.assert_whole(events, other)

    def test_a_draining_server_goes_on_if_the_others_would_answer_differently_or_end_earlier(self):
        server, others = self.server(), [self.server(model=self.recurrent), self.server(context=5000)]
        with tempfile.NamedTemporaryFile("w", buffering=1) as listed:
            print(server.url, file=listed)
            router = self.router([], "--engines", listed.name, count=1)

            def add_others():
                print(*(other.url for other in others), sep="\n", file=listed)
                wait_until(lambda: len(router.request("GET", "/servers")[2]["servers"]) == 3, "the others")

            events, _ = self.disturbed(router, [server], signal.SIGTERM, before_signal=add_others)
        self.assertEqual(server.process.wait(), 0)
        self.assertEqual([router.requests_of(other) for other in others], [0, 0])
        self.assert_whole(events, self.server())

    def test_an_answer_waits_for_a_returning_server(self):
        port = free_port()
        server = self.server(port=port)
        router = self.router([server], "--hang-timeout", 100)
        returned = []

        def start_again():
            wait_until(lambda: router.metrics()["kvasir_route_waiting_answers"] == 1, "the answer to wait")
            returned.append(self.server(port=port))

        events, _ = self.disturbed(router, [server], signal.SIGKILL, start_again)
        self.assert_whole(events, returned[0])

    def test_an_answer_kills_three_servers_at_most(self):
        servers = [self.server(context=60000) for _ in range(4)]
        router = self.router(servers)
        with Stream(router, "/v1/completions", {**self.BODY, "max_tokens": 58000}) as stream:  # That takes minutes.
            self.assertEqual(stream.open(), 200)
            events = stream.events()
            next(events)  # Before its first frame, an answer would be begun again instead of continued.
            for continued in range(3):
                wait_until(lambda: router.metrics()[CONTINUED] == continued, "the answer to go on")
                busy, = (server for server in servers if router.metrics()[f'kvasir_route_in_flight{{engine="{server.url}"}}'])
                busy.process.kill()
            self.assert_lost(list(events), router)
        self.assertEqual(sorted(map(router.requests_of, servers)), [0, 1, 1, 1])

    def test_other_weights_never_continue_an_answer(self):
        servers = [self.server(), self.server(model=self.recurrent)]
        router = self.router(servers, "--hang-timeout", 1)
        events, _ = self.disturbed(router, servers, signal.SIGKILL)
        self.assert_lost(events, router)
        self.assertEqual(router.metrics()[CONTINUED], 0)


@functools.cache
def clients_of(url):
    # Only the drill needs these, and importing them takes seconds.
    import anthropic
    import openai
    return anthropic.Anthropic(base_url=url, api_key="-", max_retries=0), openai.OpenAI(base_url=url + "/v1", api_key="-", max_retries=0)


def ask_with_library(router, kind, stream, **fields):
    """The events, or the whole reply as one, as the vendor's library reads them."""
    path, body = request_of(kind, stream, **fields)
    of_anthropic, of_openai = clients_of(router.url)
    api, *names = {"/v1/messages": (of_anthropic.messages, "messages", "max_tokens"), "/v1/responses": (of_openai.responses, "input"),
                   "/v1/chat/completions": (of_openai.chat.completions, "messages"), "/v1/completions": (of_openai.completions, "prompt")}[path]
    arguments = {name: body[name] for name in ("model", *names)}
    if not stream:
        return [api.create(**arguments, extra_body=body).to_dict()]
    if "completions" in path:
        return [event.to_dict() for event in api.create(**arguments, stream=True, extra_body=body)]
    with api.stream(**arguments, extra_body=body) as events:  # These check the order of events, and join them.
        return [event.to_dict(warnings=False) for event in events]


@unittest.skipUnless(FAULTS, "soak/handovers runs it; together_test.py is the short drill")
class DrillTest(HandoverCase):
    def test_kills_and_drains_at_random_places(self):
        rng, node = random.Random(SEED), self.enterContext(Node())
        pool = self.enterContext(ThreadPoolExecutor(len(KINDS)))
        for model, name in ((self.plain, "plain"), (self.recurrent, "recurrent")):
            def start(port):
                return self.server("--kv-remote", f"node://127.0.0.1:{node.port}", model=model, port=port)

            judge, servers = self.server(model=model), [start(free_port()) for _ in "ab"]
            router = self.router(servers)
            wanted = functools.cache(lambda kind, stream, seed: comparable(ask_with_library(judge, kind, stream, seed=seed)))
            again = {signal.SIGKILL: [], signal.SIGTERM: []}
            late = 0
            while sum(map(len, again.values())) < FAULTS / 2:
                number = min(again, key=lambda each: len(again[each]))
                rng.shuffle(servers)
                victim, other = servers
                place = victim.metrics()[GENERATED] + rng.randrange(1, 250)
                continued, recomputed = router.metrics()[CONTINUED], other.metrics()[RECOMPUTED]
                asked = [(kind, rng.random() < 0.75, rng.randrange(3)) for kind in rng.sample(sorted(KINDS), 4)]
                replies = [pool.submit(ask_with_library, router, kind, stream, seed=seed, cache_salt=str(rng.random()))
                           for kind, stream, seed in asked]
                while victim.metrics()[GENERATED] < place and not all(reply.done() for reply in replies):
                    time.sleep(0.002)
                victim.process.send_signal(number)
                for request, reply in zip(asked, replies):
                    self.assertEqual(comparable(reply.result()), wanted(*request), (name, number, request))
                if moved := router.metrics()[CONTINUED] - continued:  # Otherwise the signal came too late.
                    again[number].append((other.metrics()[RECOMPUTED] - recomputed, moved))
                late = 0 if moved else late + 1
                self.assertLess(late, 50, "no answer moves")
                victim.process.wait()
                victim.kill()
                servers[0] = start(victim.port)
                self.wait_for_servers(router, 2)
            for number, counts in again.items():
                each = [tokens / moved for tokens, moved in counts]
                print(f"{name} model, {len(counts)} times {number.name}: {sum(moved for _, moved in counts):.0f} answers moved; "
                      f"tokens computed again for each: median {statistics.median(each):.0f}, at most {max(each):.0f}", file=sys.stderr)


class UnequalServersTest(HandoverCase):
    def test_a_request_finds_the_server_that_knows_its_key(self):
        old, new = self.server("--api-key", "alice"), self.server("--api-key", "alice", "--api-key", "bob")
        router = self.enterContext(Router(old.url, new.url, "--policy", "round-robin"))
        for name, status in [("alice", 200), ("bob", 200), ("eve", 401)]:
            for stream in (False, True, True, False):
                path, body = request_of("prompts", stream, max_tokens=1)
                self.assertEqual(router.request("POST", path, body, {"Authorization": f"Bearer {name}"})[0], status, name)
        shown = [[one["url"] for one in router.request("GET", "/servers", None, {"Authorization": f"Bearer {name}"})[2]["servers"]]
                 for name in ("alice", "bob", "eve")]
        self.assertEqual(shown, [[old.url, new.url], [new.url], []])

    def test_a_request_finds_the_server_that_has_room_for_it(self):
        router = self.router([self.server(context=size) for size in (256, 256, 512, 1024)])
        for path in ("/v1/chat/completions", "/v1/messages") * 4:
            body = {"messages": [{"role": "user", "content": "a" * 600}], "max_tokens": 1}
            self.assertEqual(router.request("POST", path, body)[0], 200)
        status, _, reply = router.request("POST", "/v1/completions", {"prompt": "a" * 2000})
        self.assertEqual((status, reply["error"]["code"]), (400, "context_length_exceeded"))
        self.assertIn("1024", reply["error"]["message"])

    def test_an_overflow_has_its_header_and_the_words_that_released_routers_match(self):
        server = self.server(context=256)
        body = {"model": "tiny", "messages": [{"role": "user", "content": "a" * 600}]}
        _, headers, reply = server.request("POST", "/v1/messages", body | {"max_tokens": 1})
        self.assertEqual(headers["X-Kvasir-Too-Long"], "1")
        self.assertRegex(reply["error"]["message"], "^prompt is too long:")
        self.assertRegex(server.request("POST", "/api/chat", body | {"truncate": False})[2]["error"], "^This model's maximum context length")
        # On this route, an encoder's error has neither a code nor those words.
        weights = encoder_folders.weights(json.loads(encoder_folders.GOLDEN.read_text())["bert"]["shapes"])
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        encoder = vector_folders.write(encoder_folders.MODELS["bert"] | {"model.safetensors": weights}, folder)
        router = self.router([self.server(model=encoder, context=size) for size in (16, 32)])
        for _ in range(2):
            self.assertEqual(router.request("POST", "/api/embed", {"model": "tiny", "input": "a " * 20, "truncate": False})[0], 200)

    def test_the_router_says_how_servers_differ(self):
        node, key = self.enterContext(Node()), self.enterContext(tempfile.NamedTemporaryFile("w", buffering=1))
        print("ab" * 32, file=key)
        remote = ("--kv-remote", f"node://127.0.0.1:{node.port}")
        first = self.server(*remote)
        for other, says in [(self.server(*remote), None), (self.server(*remote, model=self.recurrent), "other weights"),
                            (self.server(*remote, "--temperature", 0.1), "other defaults"), (self.server(), "another --kv-remote"),
                            (self.server(*remote, context=512), "another size of context"),
                            (self.server(*remote, "--store-key", key.name), "another --store-key")]:
            router = self.router([first, other])
            shown = router.request("GET", "/servers")[2]["servers"][0]
            warnings = [line for line in router.log_lines() if "warning" in line]
            self.assertEqual([[says in line for line in lines] for lines in (warnings, shown["differences"])], [[True] * bool(says)] * 2)
            self.assertEqual((shown["models"], shown["stores"]), (["tiny"], [{"kind": "remote", "address": remote[1], "works": True}]))


if __name__ == "__main__":
    unittest.main()
