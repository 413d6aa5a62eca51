"""`kvasir route` before two servers, asked by the client that people use."""

import asyncio
import socket
import ssl
import tempfile
import threading
import time
import unittest

import openai

from browser import Browser
from cli_harness import ProgramTest, make_certificate, need_program, slim_model
from support.stores import Etcd
from server_harness import Router, Server, Stream, words


def start_engine(*args):
    return Server(slim_model(), "--threads", "1", "--kv-memory", "300M", *args)


class RouteTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.engines = [start_engine(), start_engine()]
        # The default policy leaves an engine that seems slow. src/route/chooser_test.cc gives it a clock.
        cls.router = Router(*(engine.url for engine in cls.engines), "--policy", "longest-prefix")
        cls.client = openai.OpenAI(base_url=f"{cls.router.url}/v1", api_key="any", max_retries=0)
        # Until the router knows the engines' models, it passes this question on to one of them.
        cls.model = cls.client.models.list().data[0].id

    @classmethod
    def tearDownClass(cls):
        for server in (cls.router, *cls.engines):
            server.kill()

    def ask(self, content, **fields):
        return self.client.chat.completions.create(
            model=self.model, messages=[{"role": "user", "content": content}],
            temperature=0, max_tokens=fields.pop("max_tokens", 4), **fields)

    def test_equal_prefixes_land_on_the_same_engine(self):
        for tag in "abcd":
            prefix = words(f"{tag}ant", 250)
            before = [self.router.requests_of(engine) for engine in self.engines]
            cached = []
            for question in ("first", "second", "third"):
                usage = self.ask(f"{prefix} {question}").usage
                cached.append(usage.prompt_tokens_details.cached_tokens / usage.prompt_tokens)
            after = [self.router.requests_of(engine) for engine in self.engines]
            self.assertEqual(sorted(b - a for a, b in zip(before, after)), [0, 3])
            self.assertGreater(min(cached[1:]), 0.9)
        self.assertGreater(min(after), 0, "one engine got everything")

    def test_answers_are_unchanged(self):
        body = {"messages": [{"role": "user", "content": "Name three colours."}], "temperature": 0, "max_tokens": 12,
                "logprobs": True}
        direct, routed = (server.post("/v1/chat/completions", body) for server in (self.engines[0], self.router))
        for reply in (direct, routed):
            for field in ("id", "created", "usage"):
                del reply[field]
        self.assertEqual(direct, routed)
        status, headers, error = self.router.request("POST", "/v1/chat/completions", {"messages": 3},
                                                     {"X-Request-Id": "mine"})
        self.assertEqual((status, headers["X-Request-Id"]), (400, "mine"))
        self.assertRegex(headers["X-Kvasir-Pending-Ms"], r"\A\d+\Z")
        self.assertEqual(error, self.engines[0].request("POST", "/v1/chat/completions", {"messages": 3})[2])
        status, _, reply = self.router.request("POST", "/tokenize", {"prompt": "Hello"})
        self.assertEqual(reply, self.engines[0].post("/tokenize", {"prompt": "Hello"}))

    def test_streams_pass_token_by_token(self):
        chunks = list(self.ask("Count to ten.", max_tokens=30, stream=True))
        self.assertGreater(len(chunks), 20)
        with Stream(self.router, "/v1/completions", {"prompt": "One two three", "max_tokens": 8000,
                                                     "ignore_eos": True}) as stream:
            self.assertEqual(stream.open(), 200)
            next(stream.events())  # The engine has most of its work before it.
            metrics = self.router.metrics()
            running = sum(v for name, v in metrics.items() if name.startswith("kvasir_route_in_flight"))
            self.assertEqual(running, 1)
        # The client has gone, and its engine learns of it.
        for engine in self.engines:
            self.assertEqual(engine.wait_for_metric("kvasir_engine_running_sequences", lambda n: n == 0), 0)


class TlsFront:
    """What a hosted endpoint has in front of its engine: an address with https:// and a certificate of its own."""

    def __init__(self, port):
        self.folder = tempfile.TemporaryDirectory()
        self.certificate, key = make_certificate(self.folder.name, "localhost")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, key)
        self.loop = asyncio.new_event_loop()
        self.server = self.loop.run_until_complete(
            asyncio.start_server(lambda *client: self.join(port, *client), "127.0.0.1", 0, ssl=context))
        self.port = self.server.sockets[0].getsockname()[1]
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    @staticmethod
    async def join(port, reader, writer):
        async def copy(source, sink):
            while data := await source.read(1 << 16):
                sink.write(data)
            sink.close()

        engine_reader, engine_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, engine_writer), copy(engine_reader, writer), return_exceptions=True)


class RouteListTest(unittest.TestCase):
    """Where the router learns which servers there are."""

    def ask(self, router):
        """The status of a request, once a server has answered."""
        deadline = time.monotonic() + 120
        while True:
            status, _, reply = router.request("POST", "/v1/completions", {"prompt": "a", "max_tokens": 1})
            if status != 503 or time.monotonic() > deadline:
                return status, reply
            time.sleep(0.1)

    def test_a_file_is_read_again(self):
        taken = self.enterContext(socket.socket())  # Bound, not listening.
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        with tempfile.NamedTemporaryFile("w", suffix=".txt") as file, start_engine() as engine:
            file.write(f"http://127.0.0.1:{port}  # not there\n")
            file.flush()
            with Router("--engines", file.name) as router:
                status, headers, reply = router.request("POST", "/v1/completions", {"prompt": "a"})
                self.assertEqual((status, headers["Retry-After"]), (503, "1"), reply)
                file.write(f"{engine.url}\n")
                file.flush()
                self.assertEqual(self.ask(router)[0], 200)

    def test_etcd_knows_the_servers_that_live(self):
        need_program("etcd")
        with Etcd() as etcd, Router("--etcd", etcd.url) as router:
            self.assertEqual(router.request("POST", "/v1/completions", {"prompt": "a"})[0], 503)
            with start_engine("--etcd", etcd.url) as first:
                self.assertEqual(self.ask(router)[0], 200)
                first.terminate()
                first.process.wait(30)
                self.assertEqual(etcd.ctl("get", "--prefix", "kvasir/engines/"), "")
            with start_engine("--etcd", etcd.url) as second:
                self.assertEqual(self.ask(router)[0], 200)
                self.assertEqual(router.requests_of(second), 1)

    def test_a_hosted_server_gets_its_own_key(self):
        with start_engine("--api-key", "hosted") as engine, tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
            front = TlsFront(engine.port)
            file.write(f"https://localhost:{front.port}/v1 hosted\n")
            file.flush()
            with Router("--engines", file.name) as router:  # It does not trust the certificate.
                status, _, reply = router.request("POST", "/v1/completions", {"prompt": "a"})
                self.assertEqual(status, 503, reply)
                self.assertIn("certificate verify failed", router.log_text())
            with Router("--engines", file.name, "--api-key", "of-the-client",
                        environment={"SSL_CERT_FILE": front.certificate}) as router:
                for path, headers in (("/v1/models", {}), ("/metrics", {"X-Api-Key": "hosted"})):
                    self.assertEqual(router.request("GET", path, headers=headers)[0], 401)
                client = openai.OpenAI(base_url=f"{router.url}/v1", api_key="of-the-client", max_retries=0)
                chunks = list(client.completions.create(model="any", prompt="One two", max_tokens=20, stream=True,
                                                        temperature=0, extra_body={"ignore_eos": True}))
                self.assertGreater(len(chunks), 15)
                status, _, reply = router.request("POST", "/v1/messages", {
                    "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 2}, {"X-Api-Key": "of-the-client"})
                self.assertEqual(status, 200, reply)
                metrics = router.request("GET", "/metrics", headers={"X-Api-Key": "of-the-client"})[2]
                self.assertIn(f'engine="https://localhost:{front.port}"', metrics)
                self.assertNotIn("hosted", router.log_text() + router.output() + metrics)
                with Browser() as browser:
                    browser.open(router.url + "/")
                    browser.wait("document.getElementById('key-dialog').open")
                    browser.run("document.getElementById('key').focus()")
                    browser.type("of-the-client")
                    browser.press("Enter")
                    browser.wait("document.querySelectorAll('#engines tr').length === 1")


class RoutePageTest(unittest.TestCase):
    def test_the_page_shows_what_each_server_does(self):
        disk = self.enterContext(tempfile.TemporaryDirectory())
        with Server(slim_model(), "--kv-memory", "128M", "--ctx", 4096, "--kv-disk", disk) as first, \
                Server(slim_model(), "--kv-memory", "128M", "--ctx", 2048, "--kv-disk", "off") as second, Router(first.url, second.url) as router:
            browser = Browser()
            self.addCleanup(browser.close)
            browser.open(router.url + "/")
            browser.wait("document.querySelectorAll('#engines tr').length === 2")
            browser.wait("document.querySelectorAll('#engines .problem').length === 2")
            self.assertRegex(browser.run("document.querySelector('#engines th').textContent"), "slim.*context 4,096.*another size of context")
            self.assertEqual(browser.run("document.getElementById('stores').innerText"), f"Disk of 127.0.0.1:{first.port} works for 1 server")
            for _ in range(2):
                router.chat(words("story", 200), max_tokens=2)
            # A request is counted when it begins, and its tokens when it ends: so none may be shown as running.
            browser.wait("[...document.querySelectorAll('#engines td:is(:nth-of-type(1), :nth-of-type(5))')]"
                         ".map(e => e.textContent).sort().join() === '0,0,0,2'")
            shares = browser.run("[...document.querySelectorAll('#engines td:nth-of-type(3)')].map(e => e.textContent)")
            self.assertEqual(sorted(shares)[1], "–")
            self.assertTrue(40 < int(sorted(shares)[0].split()[0]) <= 50, shares)  # The whole second prompt was cached.
            second.kill()
            browser.wait("document.querySelector('#engines .down th')?.textContent.includes('does not answer')")
            self.assertEqual([url for url in browser.requests if not url.startswith(router.url + "/")], [])
            self.assertEqual(browser.problems, [])


class RouteUsageTest(ProgramTest):
    def test_wrong_usage_says_what_to_do(self):
        self.fails("route", says="no servers are given")
        self.fails("route", "ftp://example.org", says="http:// and https://")
        self.fails("route", "http://a", "--policy", "best", says="round-robin")
        self.fails("route", "--engines", "/no/such/file", says="/no/such/file")
        self.fails("route", "--etcd", "http://a", says="--etcd: the address must begin with etcd://")


if __name__ == "__main__":
    unittest.main()
