"""The totals and recent requests of GET /v1/requests and `kvasir ps`. The judge is the sum of the replies' usage."""

import json
import unittest

from cli_harness import ProgramTest, clean_environment, wait_until
from server_harness import Stream
from support.route_harness import FleetTest, children_of, key, story
from support.slow_answers import Setup, in_time

KEYS = ("--api-key", "alpha", "--api-key", "beta")
TALK = [{"role": "user", "content": story("secret")}]
ASKS = {  # Path: the body, and how to find its prompt, cached and generated tokens in the reply.
    # It comes first, because its reply does not tell the cached tokens.
    "/api/chat": ({"messages": TALK, "stream": False}, lambda reply: (reply["prompt_eval_count"], 0, reply["eval_count"])),
    "/v1/chat/completions": ({"messages": TALK, "n": 2}, lambda reply: of_openai(reply["usage"])),
    "/v1/completions": ({"prompt": [story("secret"), story("other")], "max_tokens": 2}, lambda reply: of_openai(reply["usage"])),
    "/v1/responses": ({"input": TALK, "store": False}, lambda reply: of_responses(reply["usage"])),
    "/v1/messages": ({"messages": TALK, "max_tokens": 30}, lambda reply: of_anthropic(reply["usage"])),
}


def of_openai(usage):
    return usage["prompt_tokens"], usage["prompt_tokens_details"]["cached_tokens"], usage["completion_tokens"]


def of_responses(usage):
    return usage["input_tokens"], usage["input_tokens_details"]["cached_tokens"], usage["output_tokens"]


def of_anthropic(usage):
    cached = usage["cache_read_input_tokens"]
    return usage["input_tokens"] + cached + usage.get("cache_creation_input_tokens", 0), cached, usage["output_tokens"]


def counts(entry):
    return entry["prompt_tokens"], entry["cached_tokens"], entry["generated_tokens"]


def ask(server, who, path="/v1/chat/completions", model="red", headers=None):
    body, usage_of = ASKS[path]
    return usage_of(server.post(path, body | {"model": model}, key(who) | {"User-Agent": "agent/1"} | (headers or {})))


def listed(server, who, count):
    """A request is counted just after its reply."""
    def look():
        found = server.request("GET", "/v1/requests", None, key(who))[2]
        return found["total"]["requests"] >= count and found
    return wait_until(look, f"{count} requests in the total")


class SavingsTest(FleetTest, ProgramTest):
    def ps(self, url, who, *options):
        return self.works("ps", "--url", url, *options, env=clean_environment(KVASIR_API_KEY=who)).stdout.decode()

    def check(self, server, who, usages):
        found = listed(server, who, len(usages))
        self.assertEqual(found["total"]["requests"], len(usages))
        self.assertEqual(counts(found["total"]), tuple(sum(usage[i] for usage in usages) for i in range(3)))
        self.assertCountEqual(map(counts, found["recent"]), usages)
        self.assertEqual(found["total"]["saved_ms"], sum(entry["saved_ms"] for entry in found["recent"]))
        self.assertNotIn("secret", json.dumps(found))
        return found

    def test_every_protocol_counts_for_its_own_key(self):
        server = self.server(*KEYS)
        self.check(server, "alpha", [])
        usages = [ask(server, "alpha", path) for path in ASKS]
        other = ask(server, "beta")
        self.assertEqual(server.request("POST", "/v1/completions", {}, key("alpha"))[0], 400)
        found = self.check(server, "alpha", usages)
        self.assertGreater(found["total"]["cached_tokens"], 0)
        self.assertCountEqual([(entry["path"], entry["model"], entry["user_agent"], entry["status"]) for entry in found["recent"]],
                              [(path, "red", "agent/1", 200) for path in ASKS])
        self.check(server, "beta", [other])

        ask(server, "beta", headers={"X-Request-Id": "page-1"})
        self.assertEqual(len(listed(server, "beta", 2)["recent"]), 1)

    def test_a_stream_whose_client_leaves_counts_once(self):
        server = self.server()
        ask(server, "")
        listed(server, "", 1)
        body = {"messages": TALK, "max_tokens": 7000, "ignore_eos": True}
        with Stream(server, "/v1/chat/completions", body, ["X-Request-Id: gone"]) as stream:
            stream.open()
            next(event for event in stream.events() if event["choices"] and event["choices"][0]["delta"].get("content"))
        log = server.log_of("gone")
        found = listed(server, "", 2)
        self.assertEqual((found["total"]["requests"], found["recent"][0]["status"]), (2, int(log["status"])))
        self.assertEqual(counts(found["recent"][0]), tuple(map(int, counts(log))))

    def test_a_reply_reports_the_time_that_the_total_gets(self):
        server = self.server()
        body = {"messages": TALK, "kvasir": True}
        cold, warm = (server.post("/v1/chat/completions", body)["kvasir"]["saved_ms"] for _ in range(2))
        with Stream(server, "/v1/chat/completions", body) as stream:
            stream.open()
            first, last = (event["kvasir"]["saved_ms"] for event in stream.events() if "kvasir" in event)
        self.assertEqual((cold, first), (0, last))
        self.assertGreater(warm, 0)
        self.assertEqual([entry["saved_ms"] for entry in listed(server, "", 3)["recent"]], [int(ms + 0.5) for ms in (last, warm, cold)])

    def test_a_request_and_its_retry_count_as_their_one_reply(self):
        def trial(salt):
            body = {"messages": TALK, "max_tokens": 4000, "ignore_eos": True, "seed": 5, "kvasir": True, "cache_salt": salt}
            before = listed(server, "ann", 0)["total"]
            Setup(server).abandon("/v1/chat/completions", body)
            reply = server.post("/v1/chat/completions", body, key("ann"))
            self.assertGreater(reply["kvasir"]["resumed_tokens"], 0)
            after = listed(server, "ann", before["requests"] + 1)["total"]
            self.assertEqual(after["requests"], before["requests"] + 1)
            self.assertEqual(counts({name: after[name] - before[name] for name in after}), of_openai(reply["usage"]))

        server = self.server()
        in_time(trial)

    def test_one_total_outlasts_the_unloading_of_models_and_names_the_disk(self):
        parent = self.server(self.models["blue"], "--models-max", 1, *KEYS, disk="disk")
        usages = [ask(parent, "alpha")]
        wait_until(lambda: parent.post("/v1/kv/find", {"model": "red", "messages": TALK}, key("alpha"))["cached_tokens"]["disk"]
                   > len(TALK[0]["content"]) // 2, "the KV on the disk")
        usages += [ask(parent, "alpha", model="blue"), ask(parent, "alpha")]
        self.assertEqual(list(children_of(parent)), ["red"])
        found = self.check(parent, "alpha", usages)
        self.assertEqual([entry["model"] for entry in found["recent"]], ["red", "blue", "red"])
        prompt, cached, _ = counts(found["total"])
        self.assertGreater(cached, 0)
        self.assertEqual(found["total"]["disk_tokens"], cached)
        self.assertIn(f"{100 * cached // prompt} % of {prompt} prompt tokens reused, {cached} from disk", self.ps(parent.url, "alpha"))
        self.assertEqual(json.loads(self.ps(parent.url, "alpha", "--json"))["total"], found["total"])
        self.check(parent, "beta", [])
        self.assertNotIn("reused", self.ps(parent.url, "beta"))

    def test_a_router_sums_its_servers_for_each_of_its_clients(self):
        red, blue = self.server(), self.server(model="blue")
        router = self.router(red.url, blue.url, *KEYS)
        usages = [ask(router, "alpha", model=model) for model in ("red", "blue", "red")]
        other = ask(router, "beta")
        found = self.check(router, "alpha", usages)
        self.assertEqual({(entry["model"], entry["server"], entry["user_agent"]) for entry in found["recent"]},
                         {("red", red.url, "agent/1"), ("blue", blue.url, "agent/1")})
        self.check(router, "beta", [other])
        self.check(red, "", [])

    def test_a_router_without_keys_lists_dead_servers_and_names_them_only_to_an_accepted_key(self):
        def not_reached(router, who):
            return listed(router, who, 0)["not_reached"]

        first, second = self.server(*KEYS), self.server(*KEYS)
        router = self.router(first.url, second.url)
        self.assertEqual([not_reached(router, who) for who in ("alpha", "wrong")], [[], []])
        second.kill()
        late = self.router(first.url, second.url)  # It has never seen the second server.
        for front in (router, late):
            self.assertEqual([not_reached(front, who) for who in ("alpha", "wrong", "")], [[second.url], ["a server"], ["a server"]])
        self.assertEqual(not_reached(self.router(first.url, second.url, *KEYS), "alpha"), [second.url])
        self.assertEqual([place["server"] for place in router.post("/v1/kv/clear", {}, key("alpha"))["not_reached"]], [second.url])
        first.kill()
        self.assertEqual(not_reached(router, "alpha"), ["a server"] * 2)


if __name__ == "__main__":
    unittest.main()
