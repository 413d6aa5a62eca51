"""Keys: their shares, names and limits, what the log and the metrics say of them, and the clear of all their salts."""

import contextlib
import datetime
import json
import os
import re
import select
import signal
import unittest

from cli_harness import ProgramTest, clean_environment, kvasir, wait_until
from server_harness import Server, Stream
from support.metrics import scrape
from support.key_files import with_quoted_keys
from support.ports import free_port
from support.route_harness import FleetTest, key, story
from support.stores import Node, Redis

# An idle server waits for more requests, so those that it has accepted stay in its queue.
WAITING = ("--batch-wait-ms", 10000, "--max-batch", 16, "--max-queue", 0)
PROMPT = {"prompt": "a", "max_tokens": 1}


class KeysTest(FleetTest, ProgramTest):
    def key_file(self, *lines):
        path = os.path.join(self.folder, "keys")
        with open(path + ".new", "w", encoding="utf-8") as file:
            file.write(with_quoted_keys("".join(line + "\n" for line in lines)))
        os.replace(path + ".new", path)
        return path

    def doors(self, lines, *server_options):
        """A server that checks these keys; then a router that does, before a server that does not."""
        keys = ("--api-key-file", self.key_file(*lines))
        self.behind = self.server(*keys, *server_options)
        yield self.behind
        self.behind = self.server(*server_options)
        yield self.router(self.behind.url, *keys)

    def send(self, door, who, **fields):
        """Sends a streamed request. Returns when the server has queued it, or when it is refused."""
        def queued():
            text = self.behind.request("GET", "/metrics", headers=key(who))[2]
            return re.search(r"^kvasir_engine_requests_submitted_total (\d+)", text, re.M)[1]

        before = queued()
        stream = self.enterContext(Stream(door, "/v1/completions", {**PROMPT, **fields}, [f"X-Api-Key: {who}"]))
        wait_until(lambda: queued() != before or select.select([stream.socket], [], [], 0)[0], "the server's decision")
        if queued() == before and stream.open() == 200:  # The metrics lag behind the reply.
            wait_until(lambda: queued() != before, "the count")
        return stream

    @staticmethod
    def refused(stream):
        return stream.reply is not None and stream.reply.status == 429

    def test_a_key_below_its_share_joins_a_full_queue(self):
        for door in self.doors(["alice", "bob"], *WAITING):
            turns = ["alice"] * 5 + ["bob", "alice", "bob", "bob"]
            self.assertEqual([self.refused(self.send(door, who, n=4)) for who in turns],
                             [False] * 4 + [True, False, True, False, True])

    def test_limits_on_running_requests_and_on_tokens(self):
        for door in self.doors(["alice max-requests=1", "bob"], *WAITING):
            streams = [self.send(door, who) for who in ("alice", "alice", "bob", "bob")]
            self.assertEqual(list(map(self.refused, streams)), [False, True, False, False])
            self.assertEqual([streams[1].reply.headers[f"x-ratelimit-{name}-requests"] for name in ("limit", "remaining")], ["1", "0"])
            streams[0].close()
            wait_until(lambda door=door: not self.refused(self.send(door, "alice")), "the place of the client that has left")
        for door in self.doors(["alice tokens-per-minute=10", "bob"]):
            prompt = story("t")  # This stream has no usage, and its prompt counts all the same.
            stream = self.enterContext(Stream(door, "/v1/completions", {**PROMPT, "prompt": prompt}, ["X-Api-Key: alice"]))
            self.assertEqual((stream.open(), stream.reply.headers["x-ratelimit-remaining-tokens"]), (200, "10"))
            list(stream.events())
            status, headers, reply = door.request("POST", "/v1/messages", {
                "messages": [{"role": "user", "content": "a"}], "max_tokens": 1}, key("alice"))
            self.assertEqual((status, reply["error"]["type"]), (429, "rate_limit_error"))
            self.assertEqual(headers.get_all("x-ratelimit-remaining-tokens"), ["0"])
            self.assertGreater(int(headers["retry-after"]), len(prompt) * 6 // 2)
            door.post("/v1/completions", PROMPT, key("bob"))
            door.post("/tokenize", {"content": "a"}, key("alice"))

    def test_key_files_keep_their_meaning_and_wrong_settings_are_refused(self):
        server = self.server("--api-key-file", self.key_file('"a name=b"', "name=c", "d # name=e", '"f g"\tname=h'))
        for who in ("a name=b", "name=c", "d", "f g"):
            server.post("/v1/completions", PROMPT, key(who))
        wait_until(lambda: len(server.log_lines()) == 4, "the log")
        requests = server.log_lines()
        self.assertEqual(sorted(line.split(" key=")[1].split()[0] for line in requests), ["h", "key-0", "key-1", "key-2"])
        for line, says in (("sk-1 name=a/b", "name= needs"), ("sk-1 max-requests=0", "above 0"), ("sk-1 max-requests=2k", "above 0"),
                           ("sk-1 name=a name=b", "twice"), (" name=a max-requests=1", "put it in quotes"), ("sk-1 rpm=5", "may follow a key")):
            error = self.fails("route", "http://127.0.0.1:1", "--api-key-file", self.key_file("other", line), says=("keys:2:", says))
            self.assertNotIn("sk-1", error)

    def test_keys_are_read_again_and_a_wrong_file_can_only_end_keys(self):
        for door in self.doors(["alice", "bob"]):
            def status(who, door=door):
                return door.request("POST", "/v1/completions", PROMPT, key(who))[0]

            self.cached(door, story("r"), "bob")
            self.key_file("carol", "bob")
            wait_until(lambda: status("carol") == 200, "the new key")
            self.assertEqual(status("alice"), 401)
            self.assertGreater(self.cached(door, story("r"), "bob"), 300)
            self.key_file("bob", "dave", "erin rpm=5")
            wait_until(lambda: status("carol") == 401, "the end of the withdrawn key")
            self.assertEqual((status("bob"), status("dave")), (200, 401))
            self.assertRegex(door.request("GET", "/health")[2]["key_file"], "^keys:3: ")
            door.process.send_signal(signal.SIGHUP)
            wait_until(lambda door=door: door.log_text().count("keys:3: ") == 2, "the second complaint")
            os.remove(path := os.path.join(self.folder, "keys"))
            os.mkfifo(path)
            wait_until(lambda door=door: "no regular file" in door.log_text(), "the complaint about the pipe")
            self.key_file("# bob")
            wait_until(lambda: status("bob") == 401, "the end of the last key")
            self.assertEqual(status(""), 401)
            self.key_file("alice", "bob")
            wait_until(lambda: status("bob") == 200, "the mended file")
            self.assertNotIn("key_file", door.request("GET", "/health")[2])

    def test_x_api_key_counts_if_authorization_has_no_known_key(self):
        for door in self.doors(["alice", "bob"]):
            stored = "/v1/responses/" + door.post("/v1/responses", {"input": "Hi"}, key("alice"))["id"]
            for authorization, second, status in (("Bearer foreign", "alice", 200), ("Basic YTpi", "alice", 200), ("Bearer ", "alice", 200),
                                                  ("Bearer bob", "alice", 404), ("Bearer foreign", "other", 401)):
                self.assertEqual(door.request("GET", stored, headers={"Authorization": authorization, "X-Api-Key": second})[0], status)

    def test_log_and_metrics_name_the_key(self):
        ports = free_port(), free_port()
        server = self.server("--log-json", "--metrics-port", ports[0])
        router = self.router(server.url, "--log-json", "--metrics-port", ports[1], "--api-key-file",
                             self.key_file("sk-1 name=alice", "sk-2 name=bob"))
        forged = {"X-Kvasir-Client": "0" * 64 + " alice", "X-Request-Id": "r1"}
        self.cached(router, story("m"), "sk-2")
        usage = router.post("/v1/completions", {**PROMPT, "prompt": story("m")}, {**key("sk-2"), **forged})["usage"]
        self.assertEqual(router.request("POST", "/v1/completions", PROMPT, {"X-Request-Id": "r2"})[0], 401)
        cached = usage["prompt_tokens_details"]["cached_tokens"]
        wait_until(lambda: f'kvasir_api_key_cached_tokens_total{{key="bob"}} {cached}\n' in scrape(ports[0]), "the count")
        for line in (f'kvasir_route_key_cached_tokens_total{{key="bob"}} {cached}', "kvasir_route_first_token_seconds_count 2",
                     'kvasir_route_replies_total{route="/v1/completions",status="401"} 1'):
            self.assertIn(line + "\n", scrape(ports[1]))
        self.assertNotIn("bob", router.request("GET", "/metrics", headers=key("sk-1"))[2])
        self.assertEqual(router.request("GET", "/servers", headers={**key("sk-1"), "X-Request-Id": "page"})[0], 200)
        records = []
        for process in (router, server):
            process.terminate()
            self.assertEqual(process.process.wait(), 0)
            lines = [json.loads(line) for line in (process.output() + process.log_text()).splitlines()]
            self.assertTrue(all(datetime.datetime.fromisoformat(line["time"]).tzinfo for line in lines))
            self.assertTrue(any("draining" in line.get("message", "") for line in lines))
            records.append({line.get("id"): line for line in lines})
        self.assertEqual([records[0]["r1"][name] for name in ("key", "server", "status")], ["bob", server.url, 200])
        self.assertNotIn("page", records[0])
        self.assertEqual((records[0]["r2"]["status"], "key" in records[0]["r2"]), (401, False))
        self.assertEqual((records[1]["r1"]["key"], records[1]["r1"]["tenant"]), ("bob", 0))

    def test_a_key_sees_only_its_own_usage_which_begins_at_zero(self):
        keys = ("--api-key-file", self.key_file("sk-1 name=alice", "sk-2 name=bob"))
        parent = self.server(self.models["blue"], *keys)
        for door in (self.server(*keys), parent, self.router(self.server().url, *keys)):
            self.cached(door, "a", "sk-2")
            text = door.request("GET", "/metrics", headers=key("sk-1"))[2]
            self.assertIn('_key_prompt_tokens_total{key="alice"} 0\n', text)
            self.assertNotIn("bob", text)
        wait_until(lambda: parent.log_text().count("path=/v1/completions") == 2, "the lines of parent and child")
        self.assertEqual(parent.log_text().count(" prompt_tokens="), 1)

    def test_no_process_listens_beyond_loopback_without_a_secret(self):
        absent = "192.0.2.1"  # No machine has this address, so a process that may listen there fails later.
        for command, secret in ((["serve", self.models["red"], "--host", absent], "--api-key"),
                                (["serve", *self.models.values(), "--host", absent], "--api-key"),
                                (["route", "http://127.0.0.1:1", "--host", absent], "--api-key"),
                                (["store", "--listen", f"{absent}:7400"], "--store-password"),
                                (["gateway", "node://127.0.0.1:1", "--listen", f"{absent}:6379"], "--store-password")):
            self.fails(*command, says=("lets other machines connect", secret, "--open"))
            for remedy in (["--open"], [secret, "sk-1"]):
                self.assertIn(b"assign requested address", kvasir(*command, *remedy).stderr, (command, remedy))
        for host in ("0.0.0.0", "::", "0"):
            self.fails("route", "http://127.0.0.1:1", env=clean_environment(KVASIR_HOST=host), says="/v1/kv/clear")

    def test_a_shared_metrics_port_is_only_the_nodes(self):
        with Node() as node:
            config = os.path.join(self.folder, "config.ini")
            with open(config, "w", encoding="utf-8") as file:
                file.write(f"metrics-port = {node.metrics_port}\n[route]\nmetrics-port = {(own := free_port())}\n")
            shared = clean_environment(KVASIR_METRICS_PORT=str(node.metrics_port), KVASIR_CONFIG=config)
            server = self.enterContext(Server(self.models["red"], "--kv-memory", "32M", env=shared))
            router = self.router(server.url, "--config", config)
            for source in ("KVASIR_METRICS_PORT", "config.ini:1"):
                self.assertRegex(server.log_text(), rf"{source}: this setting is ignored.* --metrics-port.* \[serve\]")
            self.assertNotIn("is ignored", router.log_text())  # It has a port of its own.
            self.assertIn("kvasir_route_engine_up", scrape(own))
            self.assertIn(b"--metrics-port", kvasir("store", "--listen", f"127.0.0.1:{free_port()}", env=shared).stderr)

    def test_all_salts_of_a_key_are_cleared_also_by_a_server_that_never_saw_them(self):
        with open(secret := os.path.join(self.folder, "store.key"), "w", encoding="utf-8") as file:
            file.write("ab" * 32)
        keys = ("--api-key", "alice", "--api-key", "bob")
        uses = [(who, salt) for who in ("alice", "bob") for salt in ("", "one", "two")]
        node, redis = self.enterContext(Node()), self.enterContext(Redis())
        for place, options, routed in (("disk", ("--kv-disk", f"{self.folder}/kv"), False),
                                       ("remote", ("--kv-remote", f"node://127.0.0.1:{node.port}"), True),
                                       ("remote", ("--kv-remote", f"redis://127.0.0.1:{redis.port}"), False)):
            @contextlib.contextmanager
            def started(options=options, routed=routed):
                server = self.server(*options, "--responses", f"{self.folder}/responses", "--store-key", secret, *(() if routed else keys))
                yield self.router(server.url, *keys) if routed else server
                server.terminate()
                server.process.wait()

            def kept(door, where):
                return [self.found(door, story("c"), who, cache_salt=salt)[where] > 0 for who, salt in uses]

            def has_response(door, who, made):
                return door.request("GET", f"/v1/responses/{made[who]}?cache_salt=one", headers=key(who))[0] == 200

            with started() as door:
                for who, salt in uses:
                    self.cached(door, story("c"), who, cache_salt=salt)
                made = {who: door.post("/v1/responses", {"input": "a", "cache_salt": "one"}, key(who))["id"]
                        for who in ("alice", "bob")}
                wait_until(lambda place=place: all(kept(door, place)), "the saved KV")
            if routed:
                node.process.terminate()
                node.process.communicate()
                node.start()
            with started() as door:
                self.cached(door, story("c"), "alice", cache_salt="three")
                self.assertTrue(has_response(door, "alice", made))
                wait_until(lambda: door.post("/v1/kv/clear", {"all_salts": True}, key("alice"))["not_reached"] == [], "the clear")
                self.check_finds(lambda place=place: kept(door, place), [False] * 3 + [True] * 3)
                self.assertEqual(set(self.found(door, story("c"), "alice", cache_salt="three").values()), {0})
                self.assertEqual([has_response(door, who, made) for who in made], [False, True])


if __name__ == "__main__":
    unittest.main()
