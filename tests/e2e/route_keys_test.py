"""Behind `kvasir route`, clients with different keys share no KV, and only the named model answers."""

import hashlib
import http.server
import json
import pathlib
import re
import tempfile
import threading
import unittest
import urllib.request

from cli_harness import need_program, wait_until
from support.route_harness import ANSWERS, FleetTest, key, story
from support.stores import Etcd

BOTH = ("--api-key", "ann", "--api-key", "ben")


def mark(client, salt=""):
    """Stored KV is named after this, so it must never change."""
    return hashlib.sha256(f"kvasir client {len(client)} {len(salt)} {client}{salt}".encode()).hexdigest()


def reused(server, path, prompt, headers):
    """How many tokens of the prompt a request of the path's protocol reuses."""
    messages = [{"role": "user", "content": prompt}]
    body = {"/v1/completions": {"prompt": prompt, "max_tokens": 1}, "/v1/responses": {"input": prompt}}.get(
        path, {"messages": messages, "max_tokens": 1})
    usage = server.post(path, body, headers)["usage"]
    if path == "/v1/messages":
        return usage["cache_read_input_tokens"]
    return usage.get("prompt_tokens_details", usage.get("input_tokens_details"))["cached_tokens"]


class OtherEngine(http.server.ThreadingHTTPServer):
    """An engine that is not Kvasir. It lists one model, stores responses, and records the bodies that it gets."""

    def __init__(self, owner, keys=None, open_health=True, strict=False):
        super().__init__(("127.0.0.1", 0), OtherEngineHandler)
        self.owner, self.keys, self.open_health, self.strict = owner, keys, open_health, strict
        self.bodies, self.clears = [], []
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class OtherEngineHandler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def reply(self, status, body):
        text = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def refuses_key(self):
        keys = self.server.keys
        return keys is not None and self.headers.get("Authorization", "").removeprefix("Bearer ") not in keys

    def do_GET(self):
        if self.path == "/health" and self.server.open_health:
            self.reply(200, {})
        elif self.refuses_key():
            self.reply(401, {})
        elif self.path == "/v1/models":
            self.reply(200, {"data": [{"id": "m", "owned_by": self.server.owner}]})
        elif self.path == "/v1/requests":
            self.reply(200, {"data": [{"id": "another client's"}], "not_reached": []})
        else:
            self.reply(404, {})

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        own = f"resp_{self.server.server_port}_"
        if self.refuses_key():
            self.reply(401, {})
        elif self.path == "/v1/kv/clear":
            self.server.clears.append(body)
            self.reply(404, {})
        elif self.server.strict and "cache_salt" in body:
            self.reply(400, {"error": {"message": "Unrecognized request argument supplied: cache_salt"}})
        elif not body.get("previous_response_id", own).startswith(own):
            self.reply(400, {"error": {"message": "no such response"}})
        else:
            self.server.bodies.append(body)
            self.reply(200, {"id": f"{own}{len(self.server.bodies)}"})


class KeysTest(FleetTest):
    def check_apart(self, router):
        for path in ("/v1/completions", "/v1/chat/completions", "/v1/responses", "/v1/messages"):
            with self.subTest(path):
                prompt = story(path[-4:] + str(len(path)))
                self.assertLess(reused(router, path, prompt, key("ann")), 16)
                self.assertGreater(reused(router, path, prompt, {"X-Api-Key": "ann"}), 500)
                self.assertLess(reused(router, path, prompt, {"X-Api-Key": "ben"}), 16)
        router.post("/v1/embeddings", {"input": story("embedded")}, key("ann"))
        self.assertGreater(self.found(router, story("embedded"), "ann")["memory"], 500)
        self.assertEqual(self.found(router, story("embedded"), "ben")["memory"], 0)

        secret, salt = story("secret"), "a b&c"
        self.cached(router, secret, "ann")
        self.cached(router, secret, "ann", cache_salt=salt)

        def hashes(who, query=""):
            status, _, reply = router.request("GET", f"/v1/kv?limit=1000{query}", headers=key(who))
            self.assertEqual(status, 200, reply)
            return {entry["hash"] for entry in reply["data"]}

        self.assertTrue(hashes("ann") and hashes("ben") and hashes("ann", "&cache_salt=a%20b%26c"))
        self.assertFalse(hashes("ann") & hashes("ben"))
        self.assertFalse(hashes("ann") & hashes("ann", "&cache_salt=a%20b%26c"))
        # Ben gets nowhere, even if he learns the mark or the name of a block.
        pin = router.post("/v1/kv/pin", {"prompt": secret}, key("ann"))["hash"]
        for path in ("/v1/kv/pin", "/v1/kv/unpin"):
            self.assertEqual(router.request("POST", path, {"hash": pin}, key("ben"))[0], 404)
        self.assertEqual(hashes("ben", f"&cache_salt={mark('ann')}"), set())
        self.assertEqual(self.found(router, secret, "ben", cache_salt=mark("ann"))["memory"], 0)
        twice = f'{{"cache_salt": "x", "prompt": "{secret}", "cache\\u005fsalt": "{mark("ann")}"}}'
        self.assertEqual(router.post("/v1/kv/find", twice, key("ben"))["cached_tokens"]["memory"], 0)
        router.post("/v1/kv/unpin", {"hash": pin}, key("ann"))

        router.post("/v1/kv/clear", {"cache_salt": mark("ann")}, key("ben"))
        router.post("/v1/kv/clear", "", key("ben"))
        self.assertEqual(hashes("ben"), set())
        self.assertGreater(self.found(router, secret, "ann")["memory"], 500)
        router.post("/v1/kv/clear", "", key("ann"))
        self.assertEqual(hashes("ann"), set())
        self.assertGreater(self.found(router, secret, "ann", cache_salt=salt)["memory"], 500)
        self.assertNotIn("warning", router.log_text())

    def check_same_names(self, router, server, who):
        self.cached(router, story("same"), who)
        self.assertGreater(self.found(server, story("same"), who)["memory"], 500)

    def test_only_the_router_has_keys(self):
        server = self.server()
        router = self.router(server.url, *BOTH)
        self.check_apart(router)
        self.cached(router, story("marked"), "ann")
        self.assertEqual(self.found(server, story("marked"))["memory"], 0)
        self.assertGreater(self.found(server, story("marked"), cache_salt=mark("ann"))["memory"], 500)
        for body in ('{"prompt": "a", "cache_salt": 3}', '{"prompt": "a"}'.encode("utf-16")):
            self.assertEqual(router.request("POST", "/v1/completions", body, key("ann"))[0], 400)

    def test_the_list_of_servers_has_the_key(self):
        server = self.server("--api-key", "inner")
        self.check_apart(self.router("--engines", self.engines_file(f"{server.url} inner"), *BOTH))

    def test_the_key_in_the_list_is_also_a_clients(self):
        server = self.server("--api-key", "ann")
        router = self.router("--engines", self.engines_file(f"{server.url} ann"), *BOTH)
        self.check_same_names(router, server, "ann")
        self.assertEqual(self.cached(router, story("same"), "ben"), 0)

    def test_keys_that_are_passed_on_keep_their_block_names(self):
        for router_keys in (BOTH, ()):
            with self.subTest(router_keys):
                server = self.server(*BOTH)
                router = self.router(server.url, *router_keys)
                self.check_apart(router)
                self.check_same_names(router, server, "ben")
                for path in ("/v1/completions", "/v1/kv/clear"):
                    self.assertEqual(router.request("POST", path, {}, key("eve"))[0], 401)
                self.assertEqual(router.request("GET", "/v1/models", headers=key("eve"))[0], 401)

    def test_without_keys_all_clients_keep_the_block_names_of_the_server(self):
        server = self.server()
        self.check_same_names(self.router(server.url), server, "not-checked")

    def test_a_server_that_comes_back_without_keys_mixes_nothing(self):
        server = self.server(*BOTH)
        router = self.router(server.url, *BOTH)
        self.cached(router, story("before"), "ann")
        server.process.kill()
        server.process.wait()
        self.server("--port", server.port)
        self.cached(router, story("after"), "ann")
        self.assertEqual(self.cached(router, story("after"), "ben"), 0)

    def test_a_missed_clear_of_a_key_that_is_then_removed_is_warned_of(self):
        server = self.server(*BOTH)
        router = self.router(server.url, self.server(*BOTH).url)
        server.process.kill()
        server.process.wait()
        [missed] = router.post("/v1/kv/clear", "", key("ann"))["not_reached"]
        self.assertFalse(missed["will_retry"])
        self.server("--port", server.port, "--api-key", "ben")
        warning = f"warning: a clear that {server.url} has missed is given up, because it refuses the key; the data may remain"
        wait_until(lambda: warning in router.log_text(), "the warning")

    def test_probes_need_no_key_and_checks_fill_no_log(self):
        server = self.server("--api-key", "ann")
        router = self.router(server.url, "--api-key", "ann")
        self.assertEqual(router.request("GET", "/v1/models", headers=key("ann"))[0], 200)
        for path in ("/ready", "/version"):
            self.assertEqual(router.request("GET", path)[::2], server.request("GET", path)[::2])
        self.assertNotIn("/v1/models", server.log_text())


class OtherEnginesTest(FleetTest):
    def engine(self, *args, **options):
        return self.enterContext(OtherEngine(*args, **options))

    def test_vllm_gets_marks_even_if_it_checks_the_keys_itself(self):
        engine = self.engine("vllm", keys=("ann", "ben"))
        router = self.router(engine.url)
        for who in ("ann", "ben"):
            router.post("/v1/completions", {"prompt": "a", "cache_salt": "s"}, key(who))
        self.assertEqual(engine.bodies, [{"prompt": "a", "cache_salt": mark(who, "s")} for who in ("ann", "ben")])
        self.assertNotIn("warning", router.log_text())

    def test_an_engine_that_may_mix_clients_is_warned_of(self):
        engine = self.engine("llamacpp")
        router = self.router(engine.url, *BOTH)
        wait_until(lambda: f"warning: {engine.url} is not known to honour" in router.log_text(), "the warning")
        [missed] = router.post("/v1/kv/clear", "", key("ann"))["not_reached"]
        self.assertEqual((missed["server"], missed["will_retry"]), (engine.url, False))

    def test_a_service_that_refuses_the_mark_still_answers(self):
        engine = self.engine("system", strict=True)
        router = self.router(engine.url, *BOTH)
        for _ in range(2):
            router.post("/v1/completions", {"prompt": "a"}, key("ann"))
        self.assertEqual(engine.bodies, [{"prompt": "a"}] * 2)
        self.assertEqual(router.log_text().count("refuses cache_salt"), 1)

    def test_a_health_check_that_gets_401_is_not_good(self):
        good, locked = self.engine("vllm"), self.engine("vllm", keys=("right",), open_health=False)
        router = self.router("--engines", self.engines_file(good.url, f"{locked.url} wrong"))
        up = f'kvasir_route_engine_up{{engine="{locked.url}"}}'
        wait_until(lambda: router.metrics()[up] == 0, "the refused check")
        self.assertIn(f"cannot learn the models of {locked.url}", router.log_text())
        for number in range(8):
            router.post("/v1/completions", {"prompt": f"{number}"})
        self.engines_file(good.url, f"{locked.url} right")
        wait_until(lambda: router.metrics()[up] == 1, "a check with the right key")

    def test_a_stored_response_is_continued_where_it_is(self):
        engines = [self.engine("vllm") for _ in range(3)]
        router = self.router(*(engine.url for engine in engines), "--policy", "round-robin")
        ids = [router.post("/v1/responses", {"input": "a"})["id"] for _ in range(3)]
        for _ in range(2):
            ids = [router.post("/v1/responses", {"input": "b", "previous_response_id": last})["id"]
                   for last in reversed(ids)]
        self.assertEqual([len(engine.bodies) for engine in engines], [3, 3, 3])


class ModelsTest(FleetTest):
    @staticmethod
    def ask(router, model, who=None):
        """The answer, or the status of a refusal."""
        body = {"model": model, "messages": [{"role": "user", "content": "Hi"}], "temperature": 0}
        status, _, reply = router.request("POST", "/v1/chat/completions", body, key(who))
        return reply["choices"][0]["message"]["content"] if status == 200 else status

    def check_each_model_answers(self, router, servers, who=None, server_key=None):
        for name, server in servers.items():
            self.assertEqual([self.ask(router, name, who) for _ in range(4)], [ANSWERS[name]] * 4)
            body = {"model": name, "prompt": " ".join(ANSWERS.values())}
            for _ in range(2):
                self.assertEqual(router.post("/tokenize", body, key(who)),
                                 server.post("/tokenize", body, key(server_key or who)))
            self.assertEqual(router.request("GET", f"/v1/models/{name}", headers=key(who))[2]["id"], name)
        listed = router.request("GET", "/v1/models", headers=key(who))[2]["data"]
        self.assertEqual(sorted(model["id"] for model in listed), sorted(servers))
        self.assertEqual(self.ask(router, "green", who), 404)
        self.assertEqual(router.request("GET", "/v1/models/green", headers=key(who))[0], 404)

    def test_models_of_servers_with_keys_are_learned(self):
        servers = {name: self.server("--api-key", "k", model=name) for name in ANSWERS}
        urls = [server.url for server in servers.values()]
        turns = ("--policy", "round-robin")
        self.check_each_model_answers(self.router(*urls, *turns, "--api-key", "other", "--api-key", "k"), servers, "k")
        listed = self.engines_file(*(f"{url} k" for url in urls))
        self.check_each_model_answers(self.router("--engines", listed, *turns), servers, server_key="k")
        keyless = self.router(*urls, *turns)
        wait_until(lambda: "cannot learn the models" in keyless.log_text(), "the refusal in the log")
        self.assertEqual(self.ask(keyless, "red", "wrong"), 401)
        self.check_each_model_answers(keyless, servers, "k")

    def test_a_model_whose_servers_have_left_etcd_is_unavailable(self):
        need_program("etcd")
        etcd = self.enterContext(Etcd())
        servers = {name: self.server("--api-key", "k", "--etcd", etcd.url, model=name) for name in ANSWERS}
        router = self.router("--etcd", etcd.url, "--policy", "round-robin")
        wait_until(lambda: router.request("GET", "/health")[2]["engines"] == 2, "both servers")
        self.check_each_model_answers(router, servers, "k")
        servers["blue"].terminate()
        wait_until(lambda: servers["blue"].url not in router.request("GET", "/metrics")[2], "the server's leaving")
        self.assertEqual([self.ask(router, name, "k") for name in ("red", "blue")], [ANSWERS["red"], 503])

    def test_every_path_goes_by_model(self):
        servers = {name: self.server(model=name) for name in ANSWERS}
        router = self.router(*(server.url for server in servers.values()), "--policy", "round-robin")
        for name, server in servers.items():
            self.cached(router, story(name), model=name)
            for _ in range(2):
                self.assertGreater(self.found(router, story(name), model=name)["memory"], 300)
                self.assertEqual(router.request("GET", f"/tokenizer_info?model={name}")[2],
                                 server.request("GET", "/tokenizer_info")[2])
                lists = [one.request("GET", f"/v1/kv?model={name}")[2]["data"] for one in (router, server)]
                self.assertEqual(*([entry["hash"] for entry in entries] for entries in lists))
        router.post("/v1/kv/clear", {"model": "red"})
        self.assertEqual([self.found(servers[name], story(name))["memory"] > 0 for name in ANSWERS], [False, True])
        for path in ("/v1/embeddings", "/v1/kv/clear", "/detokenize", "/v1/messages"):
            status, _, reply = router.request("POST", path, {"model": "green"})
            self.assertEqual((status, reply.get("type")), (404, "error" if path == "/v1/messages" else None), path)

    def test_a_model_that_is_dead_removed_or_replaced_is_unavailable(self):
        red, blue = self.server(), self.server(model="blue")
        router = self.router("--engines", self.engines_file(red.url, blue.url), "--policy", "round-robin")
        self.assertEqual(self.ask(router, "blue"), ANSWERS["blue"])
        blue.process.kill()
        blue.process.wait()
        second_red = self.server("--port", blue.port)
        self.assertEqual([self.ask(router, "blue") for _ in range(3)], [503] * 3)
        second_red.process.kill()
        second_red.process.wait()
        # This router has never seen the second server, so the name may be that server's.
        self.assertEqual(self.ask(self.router(red.url, blue.url), "blue"), 503)
        self.engines_file(red.url)
        wait_until(lambda: "1 server in the list" in router.log_text(), "the shorter list")
        self.assertEqual([self.ask(router, name) for name in ("red", "blue")], [ANSWERS["red"], 503])

    def test_with_one_model_only_chats_take_any_name_and_replies_have_the_true_one(self):
        server, parent = self.server(), self.server("--sleep-idle-seconds", 600)
        chat = {"model": "gpt-4", "messages": [{"role": "user", "content": "Hi"}], "input": "Hi", "max_tokens": 2}
        for door in (server, parent, self.router(server.url, self.server().url), self.router(parent.url)):
            self.assertEqual(self.ask(door, "gpt-4"), ANSWERS["red"])
            for path in ("/v1/chat/completions", "/v1/messages", "/v1/responses", "/api/chat"):
                for stream in (False, True):
                    body = {name: value for name, value in chat.items() if name != ("messages" if "responses" in path else "input")}
                    request = urllib.request.Request(door.url + path, json.dumps(body | {"stream": stream}).encode())
                    with urllib.request.urlopen(request) as reply:
                        self.assertEqual(set(re.findall(r'"model": ?"([^"]*)"', reply.read().decode())), {"red"}, path)
            for path in ("/v1/embeddings", "/api/embed", "/v1/rerank", "/classify", "/v1/kv/clear"):
                status, _, reply = door.request("POST", path, {"model": "gpt-4"})
                self.assertEqual(status, 404, path)
                self.assertIn("--served-model-name", json.dumps(reply))

    def test_a_request_without_a_model_is_for_the_first_chat_model(self):
        red, blue = self.server(), self.server(model="blue")
        router = self.router(red.url, blue.url, "--policy", "round-robin")
        self.assertEqual([self.ask(router, None) for _ in range(4)], [ANSWERS["red"]] * 4)
        stored = blue.post("/v1/responses", {"input": "Hi"})["id"]
        self.assertEqual(router.request("GET", f"/v1/responses/{stored}")[0], 200)
        red.kill()
        self.assertEqual(self.ask(router, None), 503)


class RoutersInARowTest(FleetTest):
    def row(self, inner_keys=None, server_key=""):
        """Only the outer router knows Ann and Ben. Each has sent one salted request."""
        server = self.server(*(["--api-key", server_key] if server_key else []))
        folder = pathlib.Path(tempfile.mkdtemp(dir=self.folder))
        (folder / "keys").write_text(inner_keys or "")
        inner = self.router(server.url, *(["--api-key-file", folder / "keys"] if inner_keys else []))
        (folder / "engines").write_text(f"{inner.url} outer\n")
        outer = self.router("--engines", folder / "engines", *BOTH)
        for who in ("ann", "ben"):
            outer.post("/v1/completions", {"prompt": story("a"), "max_tokens": 1, "cache_salt": "s"}, {**key(who), "X-Request-Id": who})
            server.log_of(who)
        return outer, inner

    def listed(self, router, who):
        return router.request("GET", "/v1/requests", None, key(who))[2]

    def not_reached_by_clear(self, router, who):
        """A router gives up on a server that pauses, so this repeats the clear until its outcome is final."""
        def final_reply():
            reply = router.post("/v1/kv/clear", {"all_salts": True}, key(who))
            return all("role=router" in place["reason"] for place in reply["not_reached"]) and reply
        return wait_until(final_reply, "a final clear")["not_reached"]

    def test_each_key_sees_and_clears_only_its_own(self):
        for setup in ({}, {"server_key": "outer"}, {"inner_keys": '"outer" role=router'}):
            with self.subTest(setup):
                outer, _ = self.row(**setup)
                for who in ("ann", "ben"):
                    recent = wait_until(lambda: self.listed(outer, who)["recent"], "the count of the request")
                    self.assertEqual([entry["id"] for entry in recent], [who])
                self.assertEqual(self.not_reached_by_clear(outer, "ann"), [])
                self.assertEqual([self.cached(outer, story("a"), who, cache_salt="s") > 0 for who in ("ann", "ben")], [False, True])

    def test_an_ordinary_key_of_the_inner_router_shows_nothing_and_clears_no_other_client(self):
        outer, inner = self.row(inner_keys='"outer"')
        listed = self.listed(outer, "ann")
        self.assertEqual((listed["recent"], listed["total"]["requests"], listed["not_reached"]), ([], 0, [inner.url]))
        [place] = self.not_reached_by_clear(outer, "ann")
        self.assertIn("role=router", place["reason"])
        self.assertGreater(self.cached(outer, story("a"), "ben", cache_salt="s"), 0)


if __name__ == "__main__":
    unittest.main()
