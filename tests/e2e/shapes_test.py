"""One suite for four shapes: `serve A` and `serve A B`, each alone and behind a router."""

import os
import pathlib
import re
import signal
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from cli_harness import clean_environment, wait_until
from server_harness import Server, Stream, text_of
from support.models import image_folder
from support.ports import free_port
from support.key_files import with_quoted_keys
from support.route_harness import ANSWERS, FleetTest, children_of, key, story
from support.stores import Node

COMPLETIONS, RESPONSES = "/v1/completions", "/v1/responses"
SHORT = {"model": "red", "prompt": "a", "max_tokens": 1}
ENDLESS = {"model": "red", "prompt": "Go", "max_tokens": 65000, "ignore_eos": True, "temperature": 1.5, "seed": 7}
ROOMY = ("--ctx", 65536, "--kv-memory", "64M")


def total(server, name, who=None):
    text = server.request("GET", "/metrics", headers=key(who))[2]
    return sum(map(float, re.findall(rf"^kvasir_{name}(?:{{.*}})? (\S+)$", text, re.M)))


def status_of(door, who, path=COMPLETIONS, **fields):
    return door.request("POST", path, SHORT | fields, key(who))[0]


def client(number):
    return {"X-Kvasir-Client": f"{number:064x} client-{number}"}


class Shape:
    several = routed = False

    def keys(self, *lines):
        path = pathlib.Path(self.folder, "keys")
        path.with_suffix(".new").write_text(with_quoted_keys("\n".join(lines)))
        return "--api-key-file", path.with_suffix(".new").replace(path)

    def serve(self, *options, **more):
        return self.server(*[self.models["blue"]] * self.several, *ROOMY, *options, **more)

    def door(self, door_options, *options, **more):
        """The process that clients talk to."""
        self.behind = self.serve(*options, *door_options * (not self.routed), **more)
        return self.router(self.behind.url, *door_options) if self.routed else self.behind

    def stream(self, door, who, body=ENDLESS, path=COMPLETIONS, headers=None):
        return self.enterContext(Stream(door, path, body, [f"{name}: {value}" for name, value in (key(who) | (headers or {})).items()]))

    def test_a_clear_of_all_salts_leaves_other_keys_alone(self):
        door, made = self.door(self.keys("ann", "ben"), disk="disk"), {}
        for who in ("ann", "ben"):
            self.cached(door, story("c"), who, cache_salt="s")
            made[who] = door.post(RESPONSES, {"input": "Hi", "cache_salt": "s"}, key(who))["id"]
        self.assertEqual(door.post("/v1/kv/clear", {"all_salts": True}, key("ann"))["not_reached"], [])
        self.assertEqual([self.cached(door, story("c"), who, cache_salt="s") > 0 for who in made], [False, True])
        self.assertEqual([door.request("GET", f"{RESPONSES}/{made[whose]}?cache_salt=s", headers=key(who))[0]
                          for who, whose in (("ann", "ann"), ("ben", "ben"), ("ann", "ben"))], [404, 200, 404])

    def test_one_key_does_not_fill_the_queue_for_another(self):
        door = self.door(self.keys("ann", "ben"), "--max-batch", 1, "--max-queue", 1)
        self.assertEqual(status_of(door, "ann"), 200)
        self.assertEqual([self.stream(door, who).open() for who in ("ann", "ann", "ann", "ben")], [200, 200, 429, 200])

    def test_limits_count_running_abandoned_and_computed_tokens(self):
        door = self.door(self.keys("ann tokens-per-minute=100", "ben tokens-per-minute=100", "cat computed-tokens-per-minute=700"))
        self.assertEqual([status_of(door, "cat", prompt=story("c")) for _ in range(5)], [200] * 5)
        self.assertEqual([status_of(door, "cat", prompt=story("d") * 6) for _ in range(2)], [200, 429])
        with self.stream(door, "ben", ENDLESS | {"stream": False}):
            seen = "route_answer_tokens_total" if self.routed else "engine_generated_tokens_total"
            wait_until(lambda: total(door, seen, "cat") > 1500, "tokens")
        counted = "route_key_generated_tokens_total" if self.routed else "api_key_generated_tokens_total"
        wait_until(lambda: total(door, counted, "ben") > 500, "the charge")
        self.assertEqual(status_of(door, "ben"), 429)
        streams = [self.stream(door, "ann") for _ in range(4)]
        self.assertEqual(sorted(stream.open() for stream in streams), [200, 429, 429, 429])

    def test_a_timeout_or_an_overflow_is_the_fault_of_the_request(self):
        door = self.door(())
        door.post(RESPONSES, {"input": "Hi", "stream": True, "metadata": {"a": "response.failed"}})
        self.assertEqual(status_of(door, None, **ENDLESS, timeout_s=0.05), 504)
        self.assertIn("timeout_error", str(door.request("POST", COMPLETIONS, ENDLESS | {"stream": True, "timeout_s": 0.05})[2]))
        self.assertEqual(status_of(door, None, prompt="a" * 70000, stream=True), 400)
        self.assertEqual([total(door, f"route_{name}_total") for name in ("failures", "retries")], [0, 0])

    def test_the_end_of_a_drain_is_an_error_event(self):
        door = self.door(("--drain-timeout", 0))
        stream = self.stream(door, None)
        self.assertEqual(stream.open(), 200)
        door.terminate()
        self.assertEqual(list(stream.events())[-2]["error"]["code"], "unavailable")
        self.assertEqual(door.process.wait(), 0)

    def test_a_dead_store_is_shown(self):
        door = self.door((), "--kv-remote", f"redis://127.0.0.1:{free_port()}")
        self.cached(door, story("s"))
        wait_until(lambda: self.behind.request("GET", "/health")[2]["stores"]["remote"] != "ok", "the health")
        if self.routed:
            wait_until(lambda: [store["works"] for store in door.request("GET", "/servers")[2]["servers"][0]["stores"]] == [False], "the list")


class Direct(Shape):
    def test_invented_clients_get_few_places_and_hide_no_key(self):
        door = self.door(self.keys("ann name=ann", "ben name=ben"), "--max-batch", 1, "--max-queue", 1)
        for number in range(210):
            door.post("/tokenize", {"content": "a"}, key("ann") | client(number))
        self.assertEqual(status_of(door, "ben"), 200)
        wait_until(lambda: total(door, 'api_key_requests_total{key="ben"}', "ben") == 1, "the count")
        self.assertEqual([self.stream(door, "ann", headers=client(number)).open() for number in range(6)], [200] * 4 + [429] * 2)
        self.assertEqual(self.stream(door, "ben").open(), 200)

    def test_only_marked_keys_act_as_routers(self):
        door = self.door(self.keys("ann", "gate role=router"))
        self.assertEqual([door.request("POST", COMPLETIONS, SHORT, key(who) | headers)[0]
                          for who in ("ann", "gate") for headers in (client(1), {"X-Kvasir-Router": "5"})], [403, 403, 200, 400])
        self.assertIn("choices", door.post(COMPLETIONS, SHORT, key("ann") | {"X-Kvasir-Router": "0"}).keys())
        self.cached(door, story("k"), "gate")
        self.assertEqual(door.post("/v1/kv/find", {"prompt": story("k")}, key("ann") | {"X-Kvasir-Key": "1 2 a"})["cached_tokens"]["memory"], 0)


class Routed(Shape):
    routed = True

    def disturbed(self, servers, disturb, who=None):
        """Compares the start of an endless stream, whose server is disturbed, with an undisturbed one. Returns the router."""
        router = self.router(*(server.url for server in servers))
        with self.stream(router, who) as stream:
            self.assertEqual(stream.open(), 200)
            events, seen = stream.events(), []
            with ThreadPoolExecutor(1) as pool:
                seen.append(next(events))
                done = pool.submit(disturb, max(servers, key=router.requests_of), router)
                while not done.done():
                    seen.append(next(events))
                done.result()
            count = int(total(router, "route_answer_tokens_total")) + 50
            while len(seen) < count:
                seen.append(next(events))
        with self.stream(self.serve(), None) as judge:
            judge.open()
            events = judge.events()
            self.assertEqual(text_of(seen), text_of([next(events) for _ in seen]))
        return router

    def test_a_stream_outlives_a_kill_and_a_drain_and_returns_to_the_only_server(self):
        for count, number in ((2, signal.SIGKILL), (2, signal.SIGTERM), (1, signal.SIGTERM)):
            def disturb(server, router, number=number, count=count):
                server.process.send_signal(number)
                wait_until(lambda: total(router, "route_continued_total") == 1, "the handover")
                if count > 1:
                    server.process.wait()

            with self.subTest(count=count, signal=number):
                self.disturbed([self.serve("--drain-timeout", 600) for _ in range(count)], disturb)

    def test_the_stream_of_a_removed_key_outlives_a_drain(self):
        def disturb(server, _):
            self.keys("new")
            server.process.send_signal(signal.SIGHUP)
            wait_until(lambda: "the keys were read again" in server.log_text(), "the new keys")
            server.terminate()
            wait_until(lambda: server.request("GET", "/ready")[0] == 503, "the drain")

        router = self.disturbed([self.serve(*self.keys("old"), "--drain-timeout", 600)], disturb, "old")
        self.assertEqual(total(router, "route_continued_total"), 0)

    def test_a_response_whose_server_is_down_is_not_missing(self):
        servers = [self.serve(), self.serve()]
        router = self.router(*(server.url for server in servers))
        made = router.post(RESPONSES, {"input": "Hi"})["id"]
        max(servers, key=router.requests_of).kill()
        self.assertEqual([router.request(method, f"{RESPONSES}/{made}")[0] for method in ("GET", "DELETE")], [503, 503])
        self.assertEqual(router.request("POST", RESPONSES, {"input": "Hi", "previous_response_id": made})[0], 503)

    def test_only_an_overflow_is_retried_whatever_the_words_of_an_error(self):
        router = self.router(self.serve("--ctx", 256).url, self.serve("--ctx", 2048).url, "--policy", "round-robin")
        for _ in range(4):
            self.assertEqual(router.request("POST", "/v1/chat/completions", {"messages": [{"role": "length", "content": "a"}]})[0], 400)
        lines = urllib.request.urlopen(router.url + "/metrics").read().decode().splitlines()
        self.assertEqual(sum(int(line.split()[-1]) for line in lines if line.startswith("kvasir_route_requests_total")), 4)
        for _ in range(2):
            router.post("/v1/messages", {"messages": [{"role": "user", "content": "a" * 400}], "max_tokens": 1})
        for _ in range(2):
            router.post("/v1/completions", {"prompt": "a" * 250, "min_tokens": 20, "max_tokens": 20})

    def test_a_long_prompt_finds_the_larger_context(self):
        router = self.router(self.serve("--ctx", 256).url, self.serve("--ctx", 2048, "--kv-type", "int8").url, "--policy", "round-robin")
        self.assertEqual([status_of(router, None, prompt=story("l")) for _ in range(4)], [200] * 4)
        wait_until(lambda: "another type of KV" in router.log_text(), "the warning")


class SingleTest(Direct, FleetTest):
    pass


class RoutedSingleTest(Routed, FleetTest):
    pass


class RoutedParentTest(Routed, FleetTest):
    several = True

    def test_the_router_causes_no_needless_swap(self):
        servers = [self.serve("--models-max", 1) for _ in ANSWERS]
        router = self.router(*(server.url for server in servers))
        for number in range(16):
            self.cached(router, story(number), model="red" if number % 3 else "blue")
        self.assertEqual([total(server, "model_starts_total") for server in servers], [1, 1])


class ParentTest(Direct, FleetTest):
    several = True

    def test_children_get_the_last_good_settings(self):
        config, template, secret = (pathlib.Path(self.folder, name) for name in ("config.ini", "template", "store.key"))
        config.write_text("[model blue]\nctx = 256\n")
        template.write_text("{{ messages[0].content }}")
        secret.write_text("ab" * 32)
        door = self.door(self.keys("ann"), "--config", config, "--chat-template", template, "--store-key", secret, disk="disk")
        self.keys("ann", "ben max-request=4")
        for file in (config, template, secret):
            file.write_text("{% wrong")
        self.assertEqual([status_of(door, "ann", model="blue", prompt=text) for text in ("a", story("l"))], [200, 400])

    def test_settings_name_several_models(self):
        config = pathlib.Path(self.folder, "config.ini")
        config.write_text(f"api-key = ann\nmodel = {list(self.models.values())}\n")
        for variables in ({"KVASIR_CONFIG": str(config)}, {"KVASIR_MODEL": ",".join(self.models.values())}):
            with Server("--kv-disk=off", "--ctx", 256, env=clean_environment(**variables)) as server:
                self.assertIn("offering red, blue", server.output())
                self.assertEqual(status_of(server, "ann", model="blue"), 200)

    def test_neither_responses_nor_an_exhausted_key_wake_a_model(self):
        door = self.door(self.keys("ann", "ben tokens-per-minute=1"), "--models-max", 1)
        made = [f"{RESPONSES}/" + door.post(RESPONSES, {"model": "blue", "input": "Hi"}, key("ann"))["id"] for _ in range(2)]
        self.cached(door, story("e"), "ben", model="red")
        self.assertEqual([door.request("POST", "/tokenize", {"model": name, "content": "a"}, key("ben"))[0] for name in ANSWERS], [200, 429])
        self.assertEqual([door.request(method, made[0], headers=key("ann"))[0] for method in ("GET", "DELETE", "GET")], [200, 200, 404])
        for gone in (made[0].split("/")[-1], "resp_" + "0" * 16, "other"):
            reply = door.request("POST", RESPONSES, {"model": "blue", "input": "Hi", "previous_response_id": gone}, key("ann"))[2]
            self.assertEqual(reply["error"]["code"], "previous_response_not_found")
        self.assertEqual(door.post("/v1/kv/clear", {}, key("ann"))["not_reached"], [])
        self.assertEqual(door.request("GET", made[1], headers=key("ann"))[0], 404)
        self.assertEqual(total(door, "model_starts_total", "ann"), 2)

    def test_a_clear_erases_the_saved_kv_of_sleeping_models(self):
        node = self.enterContext(Node())
        folder = image_folder.write_folder(image_folder.load("qwen3_5"), pathlib.Path(self.folder, "hybrid"))
        for store in (("--kv-disk", f"{self.folder}/kv"), ("--kv-remote", f"node://127.0.0.1:{node.port}")):
            door = self.server(folder, self.models["blue"], *self.keys("ann", "ben"), *store, "--models-max", 1, "--ctx", 256,
                               "--store-wait-ms", 60000)

            def hits(door=door):
                return [self.cached(door, [5, 6, 7] * 70, who, model=model, cache_salt=salt) > 0
                        for model in ("red", "hybrid") for who, salt in (("ann", "s"), ("ben", "s"), ("ben", "t"))]

            hits()
            status_of(door, "ann", model="blue")
            for who, body in (("ann", {"all_salts": True}), ("ben", {"cache_salt": "t"})):
                self.assertEqual(door.post("/v1/kv/clear", body, key(who))["not_reached"], [])
            self.assertEqual(total(door, "model_starts_total", "ann"), 3)
            self.assertEqual(hits(), [False, True, False] * 2)

    def test_waiting_for_a_model_keeps_deadlines_and_the_forms_of_errors(self):
        door = self.door((), "--models-max", 1, "--max-batch", 1, "--max-queue", 1)
        status_of(door, None, model="blue")
        os.kill(slow := children_of(door)["blue"], signal.SIGSTOP)
        self.assertEqual(status_of(door, None, timeout_s=0.05), 504)
        streams = [self.stream(door, None, {"input": "a" * 70000}, RESPONSES) for _ in range(4)]
        self.assertEqual(sorted(stream.open() for stream in streams), [200, 200, 429, 429])
        os.kill(slow, signal.SIGCONT)
        events = list(min(streams, key=lambda stream: stream.reply.status).events())
        events = [event for event in events if event["type"] not in ("response.created", "response.in_progress")]  # After a long wait.
        self.assertEqual(([event["type"] for event in events], events[0]["code"]), (["error", "response.failed"], "context_length_exceeded"))


if __name__ == "__main__":
    unittest.main()
