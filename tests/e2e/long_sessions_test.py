"""What keeps a long session in the cache: preserved reasoning, deferred tools, a fixed date, and truncation. A byte is a token."""

import itertools
import json
import pathlib
import re
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment
from server_harness import Server
from support.models import thinking_model
import scripted_model

CHAT, MESSAGES, RESPONSES = "/v1/chat/completions", "/v1/messages", "/v1/responses"
# It shows only the reasoning of the current turn, and has no switch.
TEMPLATE = """{% set turn = namespace(begin=0) %}{% for m in messages %}{% if m.role == 'user' %}{% set turn.begin = loop.index %}
{% endif %}{% endfor %}{% for tool in tools or [] %}{{ tool | tojson }}{% endfor %}{% for m in messages %}[{{ m.role }}]
{%- if m.role == 'assistant' and loop.index > turn.begin %}<think>{{ m.reasoning_content }}</think>{% endif %}{{ m.content }}
{%- for call in m.tool_calls %}<tool_call>{{ call.function | tojson }}</tool_call>{% endfor %}{% endfor %}
{%- if add_generation_prompt %}[assistant]{% endif %}"""
SCHEMA = {"type": "object", "properties": {"unit": {"enum": ["km", "mi"], "type": "string"}, "far": {"type": "integer"}}}
CONTEXT = 2048


def say(role, content, **more):
    return {"role": role, "content": content, **more}


def call(path, name, result, reasoning=""):
    """A call and its result."""
    function = {"name": name, "arguments": "{}"}
    return {CHAT: [say("assistant", "", reasoning_content=reasoning, tool_calls=[{"id": name, "function": function}]),
                   say("tool", result, tool_call_id=name)],
            MESSAGES: [say("assistant", [{"type": "thinking", "thinking": reasoning}, {"type": "tool_use", "id": name, "name": name, "input": {}}]),
                       say("user", [{"type": "tool_result", "tool_use_id": name, "content": result}])],
            RESPONSES: [{"type": "reasoning", "summary": [{"text": reasoning}]}, {"type": "function_call", "call_id": name, **function},
                        {"type": "function_call_output", "call_id": name, "output": result}]}[path]


def turns(count):
    return [say(role, f"{role} {i} says.") for i in range(count) for role in ("user", "assistant")][:-1]


class LongSessionsTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        cls.folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.model, cls.numbers = str(cls.folder / "scripted.gguf"), itertools.count()
        scripted_model.write(cls.model, {"": "Nothing more to be said."}, "<tool_call>")
        cls.server = cls.enterClassContext(cls.start("--sort-tools"))

    @classmethod
    def start(cls, *options, template=TEMPLATE, disk="off", **more):
        path = cls.folder / f"{next(cls.numbers)}.jinja"
        path.write_text(template)
        return Server(cls.model, "--kv-memory", "32M", "--kv-disk", disk, "--threads", 1, "--ctx", CONTEXT, "--log-prompts",
                      "--chat-template", path, "--store-wait-ms", 20000, *options, **more)

    def ask(self, path, messages, **fields):
        """Returns the prompt, and leaves the cache report in self.report."""
        body = {"input": messages, "max_output_tokens": 1} if path == RESPONSES else {"messages": messages, "max_tokens": 1}
        name = f"r{next(self.numbers)}"
        self.report = self.server.post(path, {**body, "kvasir": True, **fields}, {"X-Request-Id": name})["kvasir"]
        return json.loads(self.server.log_of(name)["prompt"])

    def continues(self, longer, shorter):
        self.assertEqual(longer[:shorter.rindex("[assistant]")], shorter.removesuffix("[assistant]"))

    def test_each_way_to_ask_preserves_reasoning_in_each_protocol(self):
        ways = [{"context_management": {"edits": [{"type": "clear_thinking_20251015", "keep": keep}]}} for keep in ("all", {"type": "all"})]
        ways += [{"preserve_reasoning": True}, {"reasoning": {"context": "all_turns"}}, {"thinking": {"clear_thinking": False}},
                 {"chat_template_kwargs": {"preserve_thinking": True}}]
        for path in (CHAT, MESSAGES, RESPONSES):
            first = [say("user", "Go on."), *call(path, "a", "Fog.", "I wonder."), *call(path, "b", "Hail.")]
            both, before = [*first, say("user", "Sum up.")], self.ask(path, first)
            self.assertIn("I wonder.", before)
            self.assertNotIn("I wonder.", self.ask(path, both))
            for fields in ways:
                self.continues(self.ask(path, both, **fields), before)
                self.assertNotIn("ignored_fields", self.report)

    def test_a_request_overrides_the_servers_defaults(self):
        self.server = self.enterContext(self.start("--preserve-reasoning", "--truncation", "auto"))
        history = [{**message, "reasoning_content": f"idea{i}"} if i % 2 else message for i, message in enumerate(turns(4))]
        two = {"edits": [{"type": "clear_thinking_20251015", "keep": {"type": "thinking_turns", "value": 2}}]}
        for fields, kept in (({}, "135"), ({"preserve_reasoning": False}, ""), ({"context_management": two}, "35")):
            self.assertEqual(re.findall(r"idea(\d)", self.ask(CHAT, history, **fields)), list(kept))
        self.assertEqual(self.server.post(RESPONSES, {"input": "Hi.", "max_output_tokens": 1})["truncation"], "auto")
        self.assertIn("user 99 ", self.ask(CHAT, turns(100)))
        self.assertEqual(self.server.request("POST", CHAT, {"messages": turns(100), "truncation": "disabled"})[0], 400)

    def test_reasoning_that_a_template_never_shows_returns_between_the_models_markers(self):
        for name in ("opened by the template", "control tokens", "a named channel"):
            form, path = thinking_model.FORMS[name], self.folder / "thinking.gguf"
            thinking_model.write(path, form)
            with self.subTest(name), Server(path, "--kv-memory", "16M", "--kv-disk", "off", "--threads", 1, "--preserve-reasoning") as server:
                body = {"messages": [say("user", "kvreasoning0;"), say("assistant", "Nine.", reasoning_content="Add<|over|>"), say("user", "?")]}
                pieces = [token["piece"] for token in server.post("/tokenize", {**body, "with_pieces": True})["tokens"]]
                wanted = ["kvreasoning0;<|over|><|from|>assistant<|reply|>", *(form.opening or [form.start]), "Add<|over|>", *form.closing, "Nine."]
                self.assertIn("".join(wanted).replace("\n", ""), "".join(pieces).replace("\n", ""))
                self.assertEqual((pieces.count("<|over|>"), pieces.count(form.closing[0])), (3, 1))

    def test_inserted_reasoning_never_displaces_a_call(self):
        either = "{% for m in messages %}{{ m.role }}: {{ m.content or m.tool_calls | default([]) | tojson }}{% endfor %}{# </think> #}"
        self.server = self.enterContext(self.start("--preserve-reasoning", template=either))
        self.assertIn("radar", self.ask(CHAT, [say("user", "Go on."), *call(CHAT, "radar", "Fog.", "I wonder.")]))

    def test_a_tool_is_defined_where_the_history_loads_it(self):
        find, radar = {"name": "find", "input_schema": {}}, {"name": "radar", "description": "Sees rain.", "input_schema": SCHEMA}
        reference, ask = {"type": "tool_reference", "tool_name": "radar"}, turns(2)[:2] + turns(1)
        addition = {"type": "tool_addition", "tool": {"type": "tool_definition", "definition": radar}}
        functions = [{"type": "function", **tool, "input_schema": None, "parameters": tool["input_schema"]} for tool in (find, radar)]
        for path, tools, more in (
                (MESSAGES, [find, {**radar, "defer_loading": True}], call(MESSAGES, "find", [reference, reference])),
                (MESSAGES, [find], [say("system", [addition])]),
                (RESPONSES, functions[:1], [{"type": "additional_tools", "tools": functions[1:]}])):
            forced = {"type": "tool" if path == MESSAGES else "function", "name": "radar"}
            prompt = self.ask(path, ask + more, tools=tools, tool_choice=forced)
            self.continues(prompt, self.ask(path, ask, tools=tools[:1]))
            self.assertEqual(prompt.count("Sees rain."), 1)
            self.assertEqual(json.JSONDecoder().raw_decode(prompt, prompt.rindex('{"type": "object"'))[0], SCHEMA)
        hosted = {"type": "tool_search_tool_regex_20251119", "name": "search"}
        self.assertIn("Sees rain.", self.ask(MESSAGES, ask, tools=[hosted, find, {**radar, "defer_loading": True}]))

    def test_sessions_share_their_tools_in_any_order_of_keys_and_their_instructions(self):
        tools = [{"type": "function", "function": {"name": "radar", "parameters": SCHEMA}}]
        self.assertEqual(self.ask(CHAT, turns(1), tools=tools), self.ask(CHAT, turns(1), tools=json.loads(json.dumps(tools, sort_keys=True))))
        for path in (CHAT, MESSAGES, RESPONSES):
            self.assertRegex(self.ask(path, [say("user", "Hi."), say("system", "Be brief.")]), r"^\[user\]Be brief.\n+Hi.\[assistant\]$")

    def test_a_fixed_date_keeps_saved_kv_and_the_report_advises_it(self):
        dated = "All that follows is said on the day {{ strftime_now('%d') }}." + TEMPLATE
        for options in ([], ["--template-date", "2024-02-29"]):
            for zone in ("WEST+12", "EAST-14"):  # They never have the same date.
                with self.start(*options, template=dated, disk=self.folder / f"kv{len(options)}", env=clean_environment(TZ=zone)) as self.server:
                    prompt = self.ask(CHAT, turns(9))
                    self.server.terminate()
                    self.server.process.wait()
            if options:
                self.assertIn("the day 29.", prompt)
                self.assertGreater(self.report["cached_tokens"]["disk"], 0.9 * len(prompt))
            else:
                self.assertEqual(self.report["lost"]["cause"], "template_date")
                self.assertIn("--template-date", self.report["lost"]["reason"])
        self.fails("serve", self.model, "--template-date", "2023-02-29", says="YYYY-MM-DD")

    def test_truncation_keeps_instructions_and_whole_turns_and_seldom_moves(self):
        def history(count):
            return [say("system", "Be brief."), *turns(count)[:2], say("system", "Use metres."), *turns(count)[2:]]

        starts = []
        for count in range(30, 130):
            prompt = self.server.post("/apply-template", {"messages": history(count), "truncation": "auto", "max_tokens": 1})["prompt"]
            starts.append(int(re.search(r"user (\d+)", prompt)[1]))
            kept = history(count) if starts[-1] == 0 else history(2)[0:4:3] + turns(count)[2 * starts[-1]:]
            self.assertEqual(prompt, self.server.post("/apply-template", {"messages": kept})["prompt"])
            self.assertTrue(CONTEXT / 4 < len(prompt) < CONTEXT, len(prompt))
        self.assertEqual((starts[0], starts), (0, sorted(starts)))
        self.assertLess(len(set(starts)), 10)
        for path, counter, field in ((MESSAGES, "/count_tokens", "messages"), (RESPONSES, "/input_tokens", "input")):
            self.assertRegex(self.ask(path, history(3000), truncation="auto"), r"(?s)^\[system\]Be brief.*Use metres.*user 2999 ")
            self.assertEqual([part["field"] for part in self.report["omitted"]], [field])
            counted = self.server.post(path + counter, {field: history(3000), "truncation": "auto"})
            self.assertEqual(counted["input_tokens"], self.report["prompt_tokens"])
        self.assertLessEqual(len(self.ask(CHAT, turns(30), truncation="auto", max_tokens=900, stop=["Nothing"])), CONTEXT - 900)
        status, _, reply = self.server.request("POST", CHAT, {"messages": [*turns(2), say("user", "x" * CONTEXT)], "truncation": "auto"})
        self.assertEqual((status, reply["error"]["code"]), (400, "context_length_exceeded"))

    def test_truncation_keeps_a_document_that_was_just_pasted(self):
        document = "A long report. " * 60
        history = [*turns(30), say("assistant", "Yes."), say("user", document), say("assistant", "I have read it."), say("user", "Sum it up.")]
        for path in (CHAT, MESSAGES, RESPONSES):
            prompt = self.ask(path, history, truncation="auto")
            self.assertEqual((document in prompt, "user 0 " in prompt), (True, False))

    def test_an_agents_long_turn_keeps_its_task_and_pairs_of_calls_and_results(self):
        for path, count in itertools.product((CHAT, MESSAGES, RESPONSES), (20, 47)):
            rounds = [item for i in range(count) for item in call(path, f"call{i}", f"result{i} " + "x" * (i * 37 % 200), "Hm.")]
            prompt = self.ask(path, [*turns(2)[:2], say("user", "The task."), *rounds], truncation="auto")
            self.assertTrue(prompt.startswith("[user]The task.[assistant]"), prompt)
            calls = re.findall(r"call(\d+)", prompt)
            self.assertEqual(calls, [str(i) for i in range(int(calls[0]), count)])
            self.assertEqual(re.findall(r"result(\d+)", prompt), calls)

    def test_the_terminal_goes_on_when_its_context_is_full(self):
        done = self.works("chat", self.model, "--ctx", "512", "--threads", "1", "--kv-disk", "off", "--temp", "0", stdin="What else is there?\n" * 20)
        self.assertEqual(done.stdout.decode().count("Nothing more to be said."), 20)
        self.assertIn("old messages left out", done.stderr.decode().splitlines()[-1])


if __name__ == "__main__":
    unittest.main()
