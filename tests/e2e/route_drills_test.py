"""`kvasir route` while engines, clients and the router itself fail: no request is lost, answered twice or left hanging."""

import asyncio
import json
import os
import signal
import socket
import sys
import tempfile
import threading
import time
import unittest
from unittest import mock

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..", "tools"))
import scripted_model  # noqa: E402
from server_harness import Router, Server  # noqa: E402

ANSWER = " ".join(f"The {number}th ship is called number {number * 7919}." for number in range(1, 40))
GREETING = "Good morning to you all."
CLIENTS = int(os.environ.get("KVASIR_TEST_CLIENTS") or 300)  # How many connect at once.
TIMEOUT_S = 100 + CLIENTS / 10


class EndlessScript(scripted_model.Script):
    """Repeats the last token of an answer instead of ending it."""

    def __init__(self, answers):
        super().__init__(answers)
        self.next = {token: token if following == self.end else following for token, following in self.next.items()}


class Reply:
    """What one client got for a streamed chat request."""

    def __init__(self):
        self.status, self.headers, self.events, self.ended = 0, {}, [], False

    @property
    def text(self):
        return "".join(event["choices"][0]["delta"].get("content") or "" for event in self.events
                       if "choices" in event and event["choices"])

    @property
    def errors(self):
        return [event["error"] for event in self.events if "error" in event]


async def ask(port, content, reply, slow=False):
    """Asks once. A slow client waits before it reads, and then takes small pieces."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=4096 if slow else 1 << 16)
    try:
        body = json.dumps({"messages": [{"role": "user", "content": content}], "temperature": 0, "stream": True,
                           "stream_options": {"include_usage": True}}).encode()
        writer.write(b"POST /v1/chat/completions HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
                     b"Connection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        head = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        reply.status = int(head[0].split()[1])
        reply.headers = dict(line.split(": ", 1) for line in head[1:] if line)
        if "Content-Length" in reply.headers:
            reply.events.append(json.loads(await reader.readexactly(int(reply.headers["Content-Length"]))))
            reply.ended = True
            return
        if slow:
            await asyncio.sleep(1)
        rest, done = b"", False
        while size := int(await reader.readline(), 16):  # Chunks may end anywhere in an event.
            *lines, rest = (rest + (await reader.readexactly(size + 2))[:-2]).split(b"\n")
            for line in lines:
                if not line.startswith(b"data: "):
                    continue
                assert not done, f"{line} after the end"
                done = line == b"data: [DONE]"
                if not done:
                    reply.events.append(json.loads(line[6:]))
        reply.ended = done
    finally:
        writer.close()


def ask_all(port, contents, during=None, slow=()):
    """The replies to all of these, asked at once. `during` runs meanwhile on another thread, with the replies."""
    replies = [Reply() for _ in contents]
    helper = threading.Thread(target=during, args=(replies,)) if during else None

    async def run():
        if helper:
            helper.start()
        clients = (ask(port, content, reply, slow=number in slow)
                   for number, (content, reply) in enumerate(zip(contents, replies)))
        await asyncio.wait_for(asyncio.gather(*clients), TIMEOUT_S)

    asyncio.run(run())
    if helper:
        helper.join()
    return replies


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "it did not happen"
        time.sleep(0.002)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class RouteDrillsTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = tempfile.TemporaryDirectory()
        cls.model = os.path.join(cls.folder.name, "scripted.gguf")
        scripted_model.write(cls.model, {"ship": ANSWER, "": GREETING})
        # After half of the answer it writes only tokens without text, so that no fault can come too late.
        cls.endless_model = os.path.join(cls.folder.name, "endless.gguf")
        with mock.patch.object(scripted_model, "Script", EndlessScript):
            scripted_model.write(cls.endless_model, {"ship": [ANSWER[:len(ANSWER) // 2], {"control": "<|pause|>"}]})

    @classmethod
    def tearDownClass(cls):
        cls.folder.cleanup()

    def start_engine(self, *args, model=None):
        engine = Server(model or self.model, "--kv-memory", "64M", "--threads", "1", *args)
        self.addCleanup(engine.kill)
        return engine

    def start_router(self, *args):
        router = Router(*args)
        self.addCleanup(router.kill)
        return router

    def whole_or_one_error(self, replies):
        """Each answer is complete, or a part of it is followed by one error. Returns how many are not complete."""
        broken = 0
        for reply in replies:
            self.assertEqual((reply.status, reply.ended), (200, True), reply.events[-2:])
            if reply.errors:
                broken += 1
                self.assertEqual([reply.events[-1]["error"]], reply.errors)
                self.assertIn("send the request again", reply.errors[0]["message"])
                self.assertTrue(reply.text, "no byte of the answer came before the error")
                self.assertTrue(ANSWER.startswith(reply.text))
            else:
                self.assertEqual(reply.text, ANSWER)
        return broken

    def signal_amid_streams(self, number, stream_count, max_batch, *router_args):
        """Signals one of two engines while it answers some streams and others wait for it.

        The other one has other weights, so it continues none of them; handover_test.py has equal ones.

        Returns that engine, the router, and how many answers are not complete.
        """
        first, second = (self.start_engine("--max-batch", max_batch, "--served-model-name", "ship", model=model)
                         for model in (self.endless_model, self.model))
        router = self.start_router(first.url, second.url, "--policy", "round-robin", *router_args)
        router.request("GET", "/v1/models")  # Until the router knows the models of both, it prefers the known one.

        def send(_):
            wait_until(lambda: router.requests_of(first) + router.requests_of(second) >= stream_count)
            wait_until(lambda: router.metrics()[f'kvasir_route_answer_tokens_total{{engine="{first.url}"}}'] > 0)
            first.process.send_signal(number)

        replies = ask_all(router.port, [f"{n}. ship?" for n in range(stream_count)], send)
        return first, router, self.whole_or_one_error(replies)

    def test_an_engine_is_killed_in_the_middle_of_100_streams(self):
        first, router, broken = self.signal_amid_streams(signal.SIGKILL, 100, 16, "--hang-timeout", 5)
        self.assertTrue(0 < broken <= 16, broken)  # Only those that it was answering.
        self.assertGreater(router.metrics()["kvasir_route_retries_total"], 0)
        self.assertIn(f"{first.url} is ejected until it answers again", router.log_text())

    def test_an_engine_hangs(self):
        first, router, broken = self.signal_amid_streams(signal.SIGSTOP, 20, 4, "--hang-timeout", 10)
        self.assertTrue(0 < broken <= 4, broken)
        # When it goes on, it gets requests again.
        first.process.send_signal(signal.SIGCONT)
        wait_until(lambda: router.metrics()[f'kvasir_route_engine_up{{engine="{first.url}"}}'] == 1)

    def test_an_engine_is_ten_times_slower(self):
        """src/route/timing_test.cc shows that it gets fewer requests."""
        slow, fast = (self.start_engine("--max-batch", "4") for _ in range(2))
        router = self.start_router(slow.url, fast.url)
        over = threading.Event()

        def hold_back():
            while not over.is_set():
                slow.process.send_signal(signal.SIGSTOP)
                time.sleep(0.018)
                slow.process.send_signal(signal.SIGCONT)
                time.sleep(0.002)

        holder = threading.Thread(target=hold_back)
        holder.start()
        try:
            for turn in range(6):  # No prompt begins like another one.
                replies = ask_all(router.port, [f"{turn}.{n}. " * 250 + "ship?" for n in range(6)])
                self.assertEqual(self.whole_or_one_error(replies), 0)
        finally:
            over.set()
            holder.join()

    def test_all_engines_are_gone_and_come_back(self):
        engines = [self.start_engine() for _ in range(2)]
        router = self.start_router(*(engine.url for engine in engines))
        self.assertEqual(self.whole_or_one_error(ask_all(router.port, ["ship?"] * 4)), 0)
        for engine in engines:
            engine.process.kill()
            engine.process.wait()
        for reply in ask_all(router.port, ["ship?"] * 20):
            self.assertEqual((reply.status, reply.headers["Retry-After"]), (503, "1"), reply.events)
        for engine in engines:
            self.start_engine("--port", engine.port)
        deadline = time.monotonic() + TIMEOUT_S
        while (reply := ask_all(router.port, ["ship?"])[0]).status != 200:
            self.assertLess(time.monotonic(), deadline, "no engine has come back")
            self.assertEqual(reply.status, 503, reply.events)
            time.sleep(0.1)
        self.assertEqual(self.whole_or_one_error([reply]), 0)
        # The request that found an engine makes the router check it at once.
        wait_until(lambda: router.request("GET", "/health")[2]["engines"] > 0)

    def test_the_router_is_restarted(self):
        """src/route/timing_test.cc shows that the new one finds the cached prompts."""
        engines = [self.start_engine() for _ in range(2)]
        urls = [engine.url for engine in engines]
        router = self.start_router(*urls)
        questions = [f"{n}. {'A long story. ' * 60} ship?" for n in range(12)]
        fresh = []

        def restart(replies):
            wait_until(lambda: all(reply.events for reply in replies))
            router.terminate()
            wait_until(lambda: "draining" in router.log_text() and not is_listening(router.port))
            fresh.append(self.start_router(*urls, "--port", router.port))

        # The old one completes its answers while the new one listens on the same port.
        self.assertEqual(self.whole_or_one_error(ask_all(router.port, questions, restart)), 0)
        self.assertEqual(router.process.wait(TIMEOUT_S), 0)
        self.assertEqual(self.whole_or_one_error(ask_all(fresh[0].port, questions)), 0)

    def test_many_clients_connect_at_once_and_some_read_slowly(self):
        engines = [self.start_engine("--max-queue", CLIENTS // 3, "--max-connections", CLIENTS) for _ in range(2)]
        router = self.start_router(*(engine.url for engine in engines))
        slow = range(0, CLIENTS, 20)
        replies = ask_all(router.port, [f"{n}. {'ship?' if n in slow else 'Hello!'}" for n in range(CLIENTS)], slow=slow)
        refused = 0
        for number, reply in enumerate(replies):
            if reply.status == 429:
                self.assertIn("Retry-After", reply.headers)
                refused += 1
            else:
                self.assertEqual((reply.status, reply.ended, reply.errors), (200, True, []))
                self.assertEqual(reply.text, ANSWER if number in slow else GREETING)
        self.assertLess(refused, CLIENTS / 2)
        self.assertEqual(sum(router.metrics()[f'kvasir_route_failures_total{{engine="{engine.url}"}}']
                             for engine in engines), 0)


if __name__ == "__main__":
    unittest.main()
