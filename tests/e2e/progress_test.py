"""Running requests in `kvasir ps` and in the log, and the short log on a terminal."""

import http.client
import json
import os
import re
import signal
import unittest
import urllib.error
import urllib.request

from cli_harness import ProgramTest, Terminal, clean_environment, freeze, small_model, wait_until
from server_harness import Server
from support.models.encoder_cases import write_tiny
from support.route_harness import FleetTest, children_of, key

SLOW = ("--threads", 1, "--isa", "scalar", "--max-batch-tokens", 32, "--kv-memory", "64M", "--ctx", 8192)
KEYS = ("--api-key", "alpha", "--api-key", "beta")
LONG = {"prompt": [1000] * 8000, "max_tokens": 1}  # With SLOW, it outlasts every test.


class PsTest(FleetTest, ProgramTest):
    def begin(self, server, who, name, **fields):
        """Sends an unstreamed request, which runs until the result is closed."""
        connection = http.client.HTTPConnection("127.0.0.1", server.port)
        self.addCleanup(connection.close)
        connection.request("POST", "/v1/completions", json.dumps(LONG | fields), key(who) | {"X-Request-Id": name})
        return connection

    def ps(self, server, who, *options):
        return self.works("ps", "--url", server.url, *options, env=clean_environment(KVASIR_API_KEY=who)).stdout.decode()

    def requests(self, server, who):
        return json.loads(self.ps(server, who, "--json"))["requests"]

    def check_only_its_key_sees(self, server, **fields):
        connection = self.begin(server, "alpha", "mine", **fields)
        wait_until(lambda: any(entry.get("processed_tokens") for entry in server.request(
            "GET", "/v1/requests", None, key("alpha"))[2]["data"]), "a step of the prefill")
        [entry] = self.requests(server, "alpha")
        self.assertEqual((entry["id"], entry["state"], entry["prompt_tokens"]), ("mine", "prefill", 8000))
        self.assertRegex(self.ps(server, "alpha"), r"\nmine +small .* prefill +\d+ of 8000 tokens \(\d+ cached\), .* left\n")
        self.assertEqual(self.requests(server, "beta"), [])
        self.assertIn("no requests of this key", self.ps(server, "beta"))
        self.fails("ps", "--url", server.url, says="needs a key")
        return connection, entry

    def test_a_server_shows_and_logs_a_long_prefill(self):
        server = self.enterContext(Server(small_model(), *SLOW, *KEYS))
        connection, _ = self.check_only_its_key_sees(server)
        self.assertRegex(self.ps(server, "alpha"), r"^MODEL +STATE +CONTEXT\nsmall +loaded +8192\n")
        wait_until(lambda: re.search(r"prefill of mine on small: \d+ of 8000 tokens \(0 cached\), .* left\n", server.log_text()),
                   "the progress in the log")
        connection.close()
        self.assertEqual(server.log_of("mine")["status"], "499")
        self.assertEqual(self.requests(server, "alpha"), [])

    def test_requests_say_why_they_wait_and_a_long_queue_is_summed_up(self):
        server = self.enterContext(Server(small_model(), *SLOW, *KEYS, "--max-batch", 2, "--kv-memory", "256M"))

        def reasons(who):
            """Or else the states. A request that is `queued` without a reason may not have reached the engine yet."""
            entries = server.request("GET", "/v1/requests", None, key(who))[2]["data"]
            return {entry["id"]: entry["waits_for"] or entry["state"] for entry in entries}

        expected = {}
        for name, token, reason in ("first", 1000, "prefill"), ("twin", 1000, "prefix"), ("second", 1001, "prefill"):
            self.begin(server, "alpha", name, prompt=[token] * 8000)
            expected[name] = reason
            wait_until(lambda: reasons("alpha") == expected, f"the reason of {name}")
        for i in range(14):
            self.begin(server, "alpha", f"row{i}", prompt=[2000 + i] * 8000)
        wait_until(lambda: list(reasons("alpha").values()).count("batch") == 14, "the queue")
        self.assertRegex(self.ps(server, "alpha"), r"\n5 more +small +queued +batch\n")
        self.begin(server, "beta", "other")
        wait_until(lambda: reasons("alpha")["second"] == "turn", "the pause")

    def test_through_a_router_whoever_checks_the_keys(self):
        for at_server, at_router in ((), KEYS), (KEYS, ()), (("--api-key", "own"), KEYS):
            with self.subTest(server=at_server, router=at_router), Server(small_model(), *SLOW, *at_server) as server:
                line = server.url + (" own" if "own" in at_server else "")
                router = self.router("--engines", self.engines_file(line), *at_router)
                self.assertEqual(self.check_only_its_key_sees(router)[1]["server"], server.url)
                router.kill()

    def test_a_router_names_a_server_that_does_not_answer(self):
        server = self.server()
        router = self.router(server.url)
        router.complete("Hi", max_tokens=1)
        freeze(server.process)
        self.assertEqual(json.loads(self.ps(router, "", "--json"))["not_reached"], [server.url])

    def test_several_models_also_behind_a_router(self):
        parent = self.enterContext(Server(small_model(), self.models["red"], *SLOW, "--models-max", 1))
        router = self.router(parent.url, *KEYS)
        self.check_only_its_key_sees(router, model="small")
        self.assertEqual(self.requests(parent, ""), [])
        self.begin(router, "beta", "next", model="red", prompt="Hi")
        waiting = wait_until(lambda: self.requests(router, "beta"), "the request that waits for its model")
        self.assertEqual(waiting, [{"model": "red", "state": "loading", "server": parent.url}])
        self.assertEqual([entry["id"] for entry in self.requests(router, "alpha")], ["mine"])

    def test_several_models_with_keys(self):
        parent = self.enterContext(Server(small_model(), self.models["red"], *SLOW, *KEYS))
        self.assertNotIn("server", self.check_only_its_key_sees(parent, model="small")[1])
        self.assertRegex(self.ps(parent, "beta"), r"\nred +unloaded")
        self.assertEqual(list(children_of(parent)), ["small"])


class TerminalLogTest(FleetTest):
    def lines_of(self, command, requests):
        """The lines about these requests on the terminal, without their times."""
        terminal = Terminal(*command, "--port", "0")
        self.addCleanup(terminal.close)
        url = re.search(r"http://\S+\d", terminal.read_until(r"(ready|routing) on http://\S+\s")).group()
        for path, body in [*requests, ("/the-end", {})]:
            try:
                urllib.request.urlopen(url + path, json.dumps(body).encode()).close()
            except urllib.error.HTTPError as error:
                error.close()
        text = terminal.read_until("POST /the-end")
        os.kill(terminal.pid, signal.SIGTERM)
        terminal.read_until("draining")
        self.assertNotIn("event=", text)
        lines = re.findall(r"kvasir: (POST .*)\r\n", text)
        return sorted(re.sub(r" in [\d.]+ m?s| at [\d.]+/s", "", line) for line in lines)

    def test_several_models_have_one_line_for_each_request(self):
        embedder = write_tiny(os.path.join(self.folder, "embedder"))
        lines = self.lines_of(("serve", self.models["red"], str(embedder), "--threads", "1"), [
            ("/v1/completions", {"model": "red", "prompt": [1, 2, 3], "max_tokens": 2, "ignore_eos": True}),
            ("/v1/embeddings", {"input": "a b"}),
            ("/v1/kv/clear", {}),
            ("/v1/completions", {"model": "\x1b[2J", "prompt": "Hi"})])
        self.assertEqual([lines[0], *lines[2:]], ["POST /v1/completions 200, red, 3 prompt tokens, 2 generated",
                                                  "POST /v1/embeddings 200, embedder, 4 prompt tokens", "POST /v1/kv/clear 200"])
        self.assertRegex(lines[1], "^POST /v1/completions 404: [^\x1b]+$")

    def test_several_models_get_hints_at_the_start(self):
        terminal = Terminal("serve", self.models["red"], str(small_model()), "--port", "0", "--kv-disk", f"{self.folder}/kv,1G")
        self.addCleanup(terminal.close)
        text = terminal.read_until("in a browser")
        self.assertIn(f"KV is kept in {self.folder}/kv\r\n", text)
        with urllib.request.urlopen(re.search(r"try it:\s+curl (\S+)", text).group(1)) as reply:
            self.assertEqual([model["id"] for model in json.load(reply)["data"]], ["red", "small"])

    def test_a_router_names_the_server(self):
        server = self.server()
        self.assertEqual(self.lines_of(("route", server.url), [("/v1/completions", {"prompt": [1, 2, 3], "max_tokens": 2, "ignore_eos": True})]),
                         [f"POST /v1/completions 200, {server.url}, 3 prompt tokens, 2 generated"])
        wait_until(lambda: " event=request " in server.log_text(), "the full line in the server's log, which is a file")


if __name__ == "__main__":
    unittest.main()
