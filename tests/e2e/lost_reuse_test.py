"""When a chat loses reuse, the reply, the log and the sums say what differed and what would help."""

import os
import sys
import tempfile
import unittest

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.join(HERE, "..", "..", "tools")]
import scripted_model  # noqa: E402
from server_harness import Server, Stream  # noqa: E402


def rules(topic, count=12):
    return " ".join(f"{topic} {i}: keep the shelf number {i * 7} tidy." for i in range(count))


def say(role, content):
    return {"role": role, "content": content}


def tools(*names, changed=None):
    return [{"type": "function", "function": {
        "name": name, "description": ("Now " if name == changed else "") + rules(name, 4),
        "parameters": {"type": "object", "properties": {}}}} for name in names]


SYSTEM = say("system", "It is 10:41. " + rules("Rule"))
TURNS = [say("user" if i % 2 == 0 else "assistant", rules(f"Turn{i}", 6)) for i in range(5)]
FIRST = {"tools": tools("read", "edit", "find"), "messages": [SYSTEM, *TURNS]}

# What the second request changes, the cause, and words of the reason.
LOSSES = [
    ({"tools": tools("find", "read", "edit")}, "tool_order", "the tools came in another order; see --sort-tools"),
    ({"tools": tools("grep", "read", "edit", "find")}, "tool_list", "the tool 'grep' was added"),
    ({"tools": tools("read", "find")}, "tool_list", "the tool 'edit' was removed"),
    ({"tools": tools("read", "edit", "find", changed="edit")}, "tool_changed", "the tool 'edit' has changed"),
    ({"messages": [say("system", "It is 10:42. " + rules("Rule")), *TURNS]}, "system_changed", "message 1 (system)"),
    ({"messages": [say("system", "It is 10:42. " + rules("Rule")), say("user", "Another question.")]},
     "system_changed", "message 1 (system)"),
    ({"messages": [say("system", "It is 10:42. " + rules("Rule")), *TURNS], "tools": tools("find", "read", "edit")},
     "system_changed", "message 1 (system) has changed, and the tools came in another order"),
    ({"messages": [SYSTEM, TURNS[0], say("assistant", "Cut."), *TURNS[2:]]}, "message_changed", "message 3 (assistant)"),
    ({"messages": [SYSTEM, *TURNS[2:]]}, "message_list", "messages before message 2 (user) were removed"),
    ({"messages": [SYSTEM, say("user", "Hi."), say("assistant", "Hello."), *TURNS]}, "message_list", "was inserted"),
    ({"messages": [SYSTEM, *TURNS[2:4], *TURNS[:2], TURNS[4]]}, "message_list", "message 2 (user) was moved"),
]
HARMLESS = [
    {},
    {"messages": [SYSTEM, *TURNS, say("assistant", "Yes."), say("user", rules("More"))]},
    {"messages": [SYSTEM, *TURNS[:3]]},
    {"messages": [SYSTEM, say("user", rules("Other"))]},
    {"tools": tools("sing"), "messages": [say("user", rules("Song"))]},
]


class LostReuseTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = tempfile.TemporaryDirectory()
        cls.model = os.path.join(cls.folder.name, "scripted.gguf")
        scripted_model.write(cls.model, {"": "Good morning to you all."}, "<tool_call>")

    @classmethod
    def tearDownClass(cls):
        cls.folder.cleanup()

    def start(self, *options):
        server = Server(self.model, "--kv-memory", "128M", "--kv-disk", "off", "--threads", 1, *options)
        self.addCleanup(server.kill)
        return server

    def second(self, server, salt, changes, **fields):
        server.chat(**FIRST, cache_salt=salt, max_tokens=1)
        return server.chat(**{**FIRST, "cache_salt": salt, **changes}, **fields, max_tokens=1, kvasir=True)["kvasir"]

    def test_each_difference_is_named_and_the_sums_begin_with_the_most_costly(self):
        server, sums = self.start(), {}
        for number, (changes, cause, words) in enumerate(LOSSES):
            with self.subTest(words):
                explanation = self.second(server, f"salt{number}", changes)
                lost = explanation["lost"]
                self.assertEqual(lost["cause"], cause)
                self.assertIn(words, lost["reason"])
                # Nearly all that was computed is text of the first request.
                computed = explanation["prompt_tokens"] - explanation["cached_tokens"]["memory"]
                self.assertTrue(0.75 * computed < lost["tokens"] <= computed, (lost, computed))
                sums[cause] = sums.get(cause, 0) + lost["tokens"]
        for cause, tokens in sums.items():  # A loss is counted after its reply.
            name = f'kvasir_api_lost_tokens_total{{cause="{cause}"}}'
            self.assertEqual(server.wait_for_metric(name, lambda n, tokens=tokens: n >= tokens), tokens)
        listed = server.request("GET", "/v1/kv/losses")[2]["data"]
        self.assertEqual({row["cause"]: row["tokens"] for row in listed}, sums)
        self.assertEqual([row["tokens"] for row in listed], sorted(sums.values(), reverse=True))

    def test_new_text_is_no_loss(self):
        server = self.start()
        for number, changes in enumerate(HARMLESS):
            self.assertNotIn("lost", self.second(server, f"salt{number}", changes), changes)

    def lost(self, server, *messages):
        return server.chat(list(messages), max_tokens=1, kvasir=True)["kvasir"].get("lost")

    def test_an_agent_of_a_group_chat_is_compared_with_its_own_request(self):
        server = self.start()
        for is_cleared in (False, True):
            task, draft, review = (rules(f"{topic} {is_cleared}", 20) for topic in ("Task", "Draft", "Review"))
            writer = [say("system", "Write."), say("user", task)]
            tokens = server.chat(writer, max_tokens=1)["usage"]["prompt_tokens"]
            self.lost(server, say("system", "Check."), say("user", task), say("user", draft))
            if is_cleared:
                server.post("/v1/kv/clear", {})
            lost = self.lost(server, *writer, say("assistant", draft), say("user", review))
            if is_cleared:
                self.assertEqual(lost["cause"], "not_kept")
                self.assertAlmostEqual(lost["tokens"], tokens, delta=32)
            else:
                self.assertIsNone(lost)

    def test_a_prefix_is_not_kept_whichever_chat_has_computed_it(self):
        server, texts = self.start(), [rules(f"Part{i}", 20) for i in range(4)]
        for form, count in ("Choose.", 2), ("Select.", 3):
            self.lost(server, say("user", " ".join([form, *texts[:count]])))
        server.post("/v1/kv/clear", {})
        self.assertEqual(self.lost(server, say("user", " ".join(["Choose.", *texts])))["cause"], "not_kept")

    def test_an_edited_answer_is_named_although_the_first_question_was_asked_again(self):
        server = self.start()
        self.lost(server, SYSTEM, *TURNS)
        self.lost(server, SYSTEM, TURNS[0])
        lost = self.lost(server, SYSTEM, TURNS[0], say("assistant", "Cut."), *TURNS[2:])
        self.assertEqual(lost["cause"], "message_changed")

    def test_the_advice_fits_a_template_and_reordered_passages(self):
        server, advice = self.start(), "put text that repeats first, in the same order"
        text, first, second = (rules(topic, 20) for topic in ("Text", "First", "Second"))
        for earlier, later, cause in (
                ([say("user", f"Code 1. {text}")], [say("user", f"Code 2. {text}")], "message_changed"),
                ([say("system", f"{first} {second}"), say("user", "Why?")],
                 [say("system", f"{second} {first}"), say("user", "When?")], "system_changed")):
            self.lost(server, *earlier)
            lost = self.lost(server, *later)
            self.assertEqual(lost["cause"], cause)
            self.assertIn(advice, lost["reason"])
            server.wait_for_metric(f'kvasir_api_lost_tokens_total{{cause="{cause}"}}', lambda n: n > 0)
        listed = server.request("GET", "/v1/kv/losses")[2]["data"]
        self.assertEqual([advice in row["advice"] and "earlier" not in row["what"] for row in listed], [True, True])

    def test_a_chat_is_not_compared_with_those_of_another_salt(self):
        self.assertNotIn("lost", self.second(self.start(), "mine", {"cache_salt": "yours", "tools": tools("read")}))

    def test_a_chat_is_not_compared_with_those_of_another_key(self):
        keys = os.path.join(self.folder.name, "keys")
        with open(keys, "w", encoding="ascii") as file:
            file.write('"mine"\n"yours"\n')
        server = self.start("--api-key-file", keys)

        def explanation(key, **changes):
            body = {**FIRST, **changes, "max_tokens": 1, "kvasir": True}
            return server.post("/v1/chat/completions", body, {"X-Api-Key": key})["kvasir"]

        explanation("mine")
        other = explanation("yours", tools=tools("read", "find"))
        self.assertEqual((other.get("lost"), other["diverged_at"], other["cached_tokens"]["memory"]), (None, None, 0))
        self.assertIn("'edit' was removed", explanation("mine", tools=tools("read", "find"))["lost"]["reason"])
        self.assertNotIn("edit", str(server.request("GET", "/v1/kv/losses", None, {"X-Api-Key": "yours"})[2]))

    def test_kv_that_is_gone_and_the_other_protocols(self):
        server = self.start()
        for path, body in (("/v1/messages", {"messages": TURNS, "max_tokens": 1}),
                           ("/v1/responses", {"input": TURNS, "max_output_tokens": 16})):
            server.post(path, body)
            server.post("/v1/kv/clear", {})
            reply = server.post(path, body, {"X-Kvasir-Explain": "1", "X-Request-Id": path[4:]})
            self.assertEqual(reply["kvasir"]["lost"]["cause"], "not_kept")
            self.assertEqual(server.log_of(path[4:])["lost_cause"], "not_kept")

    def losses_when_a_request_overtakes_an_equal_one(self, server):
        with Stream(server, "/v1/completions", {"prompt": "a", "ignore_eos": True, "max_tokens": 8000, "priority": -2}) as busy:
            self.assertEqual(busy.open(), 200)
            waiting = []
            for priority in (0, -1):
                body = {**FIRST, "max_tokens": 1, "kvasir": True, "priority": priority}
                waiting.append(self.enterContext(Stream(server, "/v1/chat/completions", body)))
                self.assertEqual(waiting[-1].open(), 200)
        explanations = [[event["kvasir"] for event in stream.events() if "kvasir" in event][-1] for stream in waiting]
        return [each["lost"]["cause"] for each in explanations if each.get("lost")]

    def test_kv_is_lost_only_if_it_had_been_computed(self):
        server = self.start("--max-batch", 1)
        self.assertEqual(self.losses_when_a_request_overtakes_an_equal_one(server), [])
        server.post("/v1/kv/clear", {})
        self.assertEqual(self.losses_when_a_request_overtakes_an_equal_one(server), ["not_kept"])

    def test_a_template_that_rewrites_the_past(self):
        path = os.path.join(self.folder.name, "counting.jinja")
        with open(path, "w", encoding="utf-8") as file:
            file.write("{{ mood }}{{ reasoning_effort }}{{ messages | length }}{% for m in messages %}{{ m.role }}: {{ m.content }}{% endfor %}")
        server = self.start("--chat-template", path)
        for changes, cause in (({"tools": None, "messages": TURNS}, "template"),
                               ({"tools": None, "messages": TURNS, "chat_template_kwargs": {"mood": "calm"}},
                                "template_options"),
                               ({"tools": None, "messages": TURNS, "reasoning_effort": "high"}, "template_options")):
            salt = " ".join(changes)
            server.chat(TURNS[:3], max_tokens=1, cache_salt=salt)
            reply = server.chat(**changes, max_tokens=1, cache_salt=salt, kvasir=True)
            self.assertEqual(reply["kvasir"]["lost"]["cause"], cause)


if __name__ == "__main__":
    unittest.main()
