"""--min-speed, the utilization, and a full fleet. src/sim/min_speed_test.cc judges the speeds, on a virtual clock."""

import contextlib
import json
import pathlib
import re
import select
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import ProgramTest, clean_environment, wait_until
from support.handovers import ask_as_router, events_in
from support.ollama_store import add_model, serve_store
from support.slow_answers import CHAT_PATH, ENDLESS, LONG, Setup, SlowCase, bearer

SHORT = {**LONG, "max_tokens": 40, "seed": 1}
UNREACHABLE = ("--min-speed", 1_000_000)
RUNNING, WAITING = "kvasir_engine_running_sequences", "kvasir_engine_waiting_sequences"
REFUSED = "kvasir_engine_requests_refused_total"


class CapacityCase(SlowCase, ProgramTest):
    def config(self, text):
        path = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), "config.ini")
        path.write_text(text)
        return str(path)

    def fill(self, setup, count, body=ENDLESS):
        """The answers last until the returned stack is closed."""
        stack = self.enterContext(contextlib.ExitStack())
        for _ in range(count):
            stack.enter_context(setup.send(CHAT_PATH, body))
        wait_until(lambda: setup.total(RUNNING) + setup.total(WAITING) == count, "the answers")
        return stack

    def ps(self, server, *args):
        return self.works("ps", "--url", server.url, *args).stdout.decode()


class MinSpeedTest(CapacityCase):
    def test_both_limits_together_are_an_error_that_names_their_sources(self):
        config = self.config("[serve]\nmin-speed = 5\n")
        section = self.config(f"[model {self.plain}]\nmax-queue = 512\n")
        for options, variables, sources in (
                (("--min-speed", "5", "--max-queue", "0"), {}, ["--min-speed (from the command line)", "--max-queue (from the command line)"]),
                (("--config", config), {"KVASIR_MAX_QUEUE": "512"}, ["config.ini:2)", "--max-queue (from KVASIR_MAX_QUEUE)"]),
                (("--config", section, self.recurrent), {"KVASIR_MIN_SPEED": "5"}, ["KVASIR_MIN_SPEED", "config.ini:2)"])):
            self.fails("serve", self.plain, *map(str, options), env=clean_environment(**variables), says=sources)
        for value in ("-1", "nan", "fast"):
            self.fails("serve", self.plain, "--min-speed", value, says="--min-speed")

    def test_a_full_server_refuses_new_chats_only_and_changes_no_answer(self):
        wanted = self.alone().front.post(CHAT_PATH, SHORT)["choices"]
        # With one place at most, the outcome does not depend on this machine's speed.
        for name, setup in self.setups(*self.KEYS, context=60000, of_servers=("--min-speed", 1, "--max-batch", 1)):
            with self.subTest(name), ThreadPoolExecutor() as pool:
                self.assertEqual(setup.front.post(CHAT_PATH, SHORT, bearer("ann"))["choices"], wanted)
                with self.fill(setup, len(setup.workers)):
                    status, _, reply = setup.front.request("POST", CHAT_PATH, SHORT, bearer("ann"))
                    self.assertEqual(status, 429)
                    self.assertIn("the server is full: --max-batch 1 allows no further chat", reply["error"]["message"])
                    begun = {**SHORT, "messages": [{"role": role, "content": "Hi"} for role in ("user", "assistant", "user")]}
                    later = [pool.submit(setup.front.post, CHAT_PATH, body, bearer(key)) for body, key in ((begun, "ann"), (SHORT, "bob"))]
                    wait_until(lambda setup=setup: setup.total(WAITING) == 2, "the next turn and the other key")
                self.assertEqual(later[0].result()["usage"]["completion_tokens"], 40)
                self.assertEqual(later[1].result()["choices"], wanted)

    def test_ps_shows_the_goal_the_places_and_the_refusals(self):
        for name, setup in self.setups(context=60000, of_servers=("--min-speed", 0.5, "--max-batch", 1)):
            with self.subTest(name):
                if name == "alone":  # Even before its first step.
                    self.assertIn("\nspeed goal: 0.5 tokens/s, with places for 1 chat\n\n", self.ps(setup.front))
                setup.front.post(CHAT_PATH, SHORT)
                self.assertNotIn("refused", self.ps(setup.front))
                with self.fill(setup, len(setup.workers)):
                    for path in (CHAT_PATH, CHAT_PATH, "/v1/messages"):
                        self.assertEqual(setup.front.request("POST", path, SHORT)[0], 429)
                wait_until(lambda setup=setup: "\nrefused with 429 since the start: 3 requests\n" in self.ps(setup.front), "the count")
                self.assertRegex(self.ps(setup.workers[0]), r"\nspeed goal( of tiny)?: 0.5 tokens/s, with places for 1 chat\n")
                shown = json.loads(self.ps(setup.workers[0], "--json"))
                self.assertEqual([(goal["min_speed"], goal["places"]) for goal in shown["speed_goals"]], [(0.5, 1)])
                self.assertEqual(shown["refused"], 3)
        self.assertNotIn("speed goal", self.ps(self.server()))

    def test_an_unreachable_goal_gets_one_warning_and_its_answers(self):
        for setup in (self.alone(*UNREACHABLE), self.parent(*UNREACHABLE)):
            for _ in range(3):
                setup.front.post(CHAT_PATH, {**SHORT, "max_tokens": 200})
                wait_until(lambda setup=setup: "cannot be reached" in setup.front.log_text(), "the warning")
            self.assertEqual(len(re.findall(r"--min-speed 1000000 cannot be reached: tiny decodes [\d.]+ tokens/s", setup.front.log_text())), 1)


class NextTurnTest(CapacityCase):
    """A full server refuses a new chat, and lets a next turn wait."""

    LIMITS = ("--max-batch", 1, "--min-speed", 1)
    GREETING, QUESTION = {"role": "assistant", "content": "How can I help?"}, {"role": "user", "content": "Hi"}

    def assert_waits(self, setup, path, body):
        with setup.send(path, body):
            wait_until(lambda: setup.total(WAITING) == 1, "the next turn")
        wait_until(lambda: setup.total(WAITING) == 0, "its end")

    def assert_refused(self, setup, path, body):
        with setup.send(path, body) as connection:
            wait_until(lambda: select.select([connection.sock], [], [], 0)[0] or setup.total(WAITING) > 0, "the decision")
            self.assertEqual(setup.total(WAITING), 0)
            self.assertEqual(connection.getresponse().status, 429)

    def test_a_greeting_begins_no_chat_in_any_api_but_an_answer_or_a_call_does(self):
        function = {"name": "tide", "arguments": "{}"}
        calls = {
            CHAT_PATH: [{"role": "assistant", "tool_calls": [{"id": "a", "type": "function", "function": function}]},
                        {"role": "tool", "tool_call_id": "a", "content": "Low"}],
            "/api/chat": [{"role": "assistant", "tool_calls": [{"function": {**function, "arguments": {}}}]},
                          {"role": "tool", "content": "Low"}],
            "/v1/messages": [{"role": "assistant", "content": [{"type": "tool_use", "id": "a", "name": "tide", "input": {}}]},
                             {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "a", "content": "Low"}]}],
            "/v1/responses": [{"type": "function_call", "call_id": "a", **function},
                              {"type": "function_call_output", "call_id": "a", "output": "Low"}]}
        setup = Setup(self.server(*self.LIMITS, context=60000))
        with self.fill(setup, 1):
            for path, call in calls.items():
                with self.subTest(path):
                    field = "input" if path == "/v1/responses" else "messages"
                    body = {"model": "tiny", "stream": False, **({"max_tokens": 9} if path == "/v1/messages" else {})}
                    self.assert_refused(setup, path, {**body, field: [self.GREETING, self.QUESTION]})
                    self.assert_waits(setup, path, {**body, field: [self.GREETING, self.QUESTION] * 2})
                    self.assert_waits(setup, path, {**body, field: call})

    def test_a_models_own_examples_begin_no_chat(self):
        store = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        add_model(store, "tiny:latest", model=pathlib.Path(self.recurrent).read_bytes(),
                  messages=json.dumps([self.QUESTION, self.GREETING]).encode())
        setup = Setup(self.enterContext(serve_store(store, "--ctx", 60000, "--kv-memory", "32M", *self.LIMITS)))
        with self.fill(setup, 1):
            self.assert_refused(setup, CHAT_PATH, SHORT)
            self.assert_waits(setup, CHAT_PATH, {**SHORT, "messages": [self.QUESTION, self.GREETING, self.QUESTION]})


class UtilizationTest(CapacityCase):
    def test_servers_report_it_and_ps_shows_it(self):
        for name, setup in self.setups(context=60000):
            with self.subTest(name), self.fill(setup, 16):
                wait_until(lambda setup=setup: setup.total("kvasir_engine_utilization") > 0, "the gauge")
                wait_until(lambda setup=setup: re.search(r"(?m)^utilization.*: \d+ %", self.works("ps", "--url", setup.front.url).stdout.decode()),
                           "its line")
                shown = json.loads(self.works("ps", "--url", setup.front.url, "--json").stdout)["utilization"]
                self.assertEqual(len(shown), len(setup.workers))


class FullFleetTest(CapacityCase):
    LIMITS = (("--max-batch", 1, "--max-queue", 0), ("--max-batch", 1, "--min-speed", 1))

    def test_a_full_server_takes_over_a_begun_answer(self):
        body = {**SHORT, "max_tokens": 300, "stream": True}
        frames = ask_as_router(self.server(context=60000), CHAT_PATH, body)[1]
        cut = len(frames) // 2 or 1
        bookmarks = b"".join(bookmark for bookmark, _ in frames[:cut])
        for limits in self.LIMITS:
            setup = Setup(self.server(*limits, context=60000))
            with self.subTest(limits), ThreadPoolExecutor() as pool:
                setup.front.post(CHAT_PATH, SHORT)
                with self.fill(setup, 1):
                    self.assertEqual(ask_as_router(setup.front, CHAT_PATH, body)[0], 429)
                    rest = pool.submit(ask_as_router, setup.front, CHAT_PATH, body, bookmarks)
                    wait_until(lambda setup=setup, rest=rest: rest.done() or setup.total(WAITING) == 1, "the handed-over answer")
                self.assertEqual(rest.result()[0], 200)
                self.assertEqual(events_in(frames[:cut] + rest.result()[1]), events_in(frames))

    def test_the_router_asks_every_server_once_before_it_refuses(self):
        servers = [self.server(*self.LIMITS[1], context=60000) for _ in range(4)]
        fleet = self.routed(servers)
        for server in servers[:3]:
            self.fill(Setup(server), 1)
        for _ in servers:  # Each server is the first to be asked.
            fleet.front.post(CHAT_PATH, SHORT)
        self.fill(Setup(servers[3]), 1)
        before = [Setup(server).total(REFUSED) for server in servers]
        self.assertEqual(fleet.front.request("POST", CHAT_PATH, SHORT)[0], 429)
        wait_until(lambda: [Setup(server).total(REFUSED) - 1 for server in servers] == before, "one refusal by each server")

    def test_the_router_forgets_a_prompt_that_a_server_has_refused(self):
        servers = [self.server(*self.LIMITS[0], context=60000) for _ in "ab"]
        router = self.routed(servers, "--policy", "longest-prefix").front
        for number, full in enumerate(servers * 3):
            first = {**SHORT, "messages": [{"role": "user", "content": f"{number} " + "word " * 300}]}
            with self.fill(Setup(full), 1):
                # Whichever server the router tries first, the full one has nothing of this chat.
                with self.fill(Setup(servers[1 - number % 2]), 1):
                    self.assertEqual(router.request("POST", CHAT_PATH, first)[0], 429)
                wait_until(lambda number=number: Setup(servers[1 - number % 2]).total(RUNNING) == 0, "the free place")
                router.post(CHAT_PATH, first)
            wait_until(lambda full=full: Setup(full).total(RUNNING) == 0, "the idle server")
            for _ in range(2):
                self.assertGreater(router.post(CHAT_PATH, first)["usage"]["prompt_tokens_details"]["cached_tokens"], 300)

    def test_rows_have_a_queue_and_cause_no_refusal_of_a_chat(self):
        setup = Setup(self.server(*self.LIMITS[0], context=60000))
        row = {**ENDLESS, "service_tier": "flex"}
        with self.fill(setup, 65, row):
            self.assertEqual(setup.front.request("POST", CHAT_PATH, row)[0], 429)
            self.assertEqual(setup.front.request("POST", CHAT_PATH, SHORT)[0], 200)


if __name__ == "__main__":
    unittest.main()
