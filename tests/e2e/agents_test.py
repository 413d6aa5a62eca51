"""What agents send, in all three protocols: histories of any kind, tools of any form, and prompts whose beginning holds.

The judge of every reply, event and error is the vendor's own package with strict validation. The model is scripted.
"""

import base64
import contextlib
import json
import os
import tempfile
import unittest

import anthropic
import openai
import pydantic

from cli_harness import wait_until
from server_harness import Router, Server, Stream
import scripted_model

CHAT, MESSAGES, RESPONSES = "/v1/chat/completions", "/v1/messages", "/v1/responses"
PATCH = '*** Begin\n+say "hi"\n'
ANSWERS = {
    "patch": "<tool_call>\n" + json.dumps({"name": "apply_patch", "arguments": {"input": PATCH}}) + "\n</tool_call>",
    "forecast": 'I look.<tool_call>{"name":"sky__weather","arguments":{"city":"Oslo"}}</tool_call>That was my call.',
    "ponder": [{"control": "<think>"}, "Dark clouds gather in the west.", {"control": "</think>"}, "Probably rain."],
    "": "Nothing more to be said about this.",
}
# The scripted model's template has this text between "{#-" and "-#}". It shows thoughts, and the effort.
TEMPLATE_TEXT = ("<tool_call> </think> -#}{{ 'effort=%s/%s\\n' % (enable_thinking, reasoning_effort) }}"
                 "{% for m in messages if m.reasoning_content %}{{ 'thought=' ~ m.reasoning_content }}{% endfor %}{#-")
SCHEMA = {"type": "object", "properties": {"city": {"type": "string"}}}
UNSEEN = "You cannot see it"
PNG = base64.b64encode(b"\x89PNG\0\0 pixels").decode()
ANTHROPIC_ERROR = pydantic.TypeAdapter(anthropic.types.ErrorResponse)
RESPONSE_EVENT = pydantic.TypeAdapter(openai.types.responses.ResponseStreamEvent)


def say(role, content, **more):
    return {"role": role, "content": content, **more}


def function(name, path=RESPONSES):
    if path == MESSAGES:
        return {"name": name, "input_schema": SCHEMA}
    fields = {"name": name, "parameters": SCHEMA}
    return {"type": "function", **({"function": fields} if path == CHAT else fields)}


def request(path, messages, **fields):
    return {"input" if path == RESPONSES else "messages": messages, **fields}


ASK = say("user", "Will it rain?")


class AgentTest(unittest.TestCase):
    ARGUMENTS = ()

    @classmethod
    def setUpClass(cls):
        stack = contextlib.ExitStack()
        cls.addClassCleanup(stack.close)
        cls.model = os.path.join(stack.enter_context(tempfile.TemporaryDirectory()), "scripted.gguf")
        scripted_model.write(cls.model, ANSWERS, TEMPLATE_TEXT)
        cls.server = stack.enter_context(
            Server(cls.model, "--kv-memory", "64M", "--threads", 1, "--log-json", "--log-prompts", *cls.ARGUMENTS))
        cls.door = cls.open_door(stack)
        options = {"api_key": "none", "max_retries": 0, "_strict_response_validation": True}
        cls.openai = stack.enter_context(openai.OpenAI(base_url=cls.door.url + "/v1", **options))
        cls.anthropic = stack.enter_context(anthropic.Anthropic(base_url=cls.door.url, **options))

    @classmethod
    def open_door(cls, _stack):
        return cls.server

    def prompt(self, path, messages, **fields):
        """What the model gets for this request."""
        status, headers, reply = self.server.request("POST", path, request(path, messages, **fields))
        self.assertEqual(status, 200, reply)
        name = f'"{headers["X-Request-Id"]}"'
        lines = wait_until(lambda: [line for line in self.server.log_text().split("\n")[:-1] if name in line], "the log")
        return json.loads(lines[0])["prompt"]

    def shows(self, path, messages, *texts, **fields):
        prompt = self.prompt(path, messages, **fields)
        for text in texts:
            self.assertIn(text, prompt)
        self.assertNotIn(PNG, prompt)


class Prefix(AgentTest):
    ARGUMENTS = ("--sort-tools",)

    def test_the_billing_header_does_not_reach_the_prompt(self):
        header = "x-anthropic-billing-header: cc_version=2.1.200.a1b; cc_entrypoint=cli; cch=1f0aa;"
        blocks = [{"type": "text", "text": text} for text in (header, "Be brief.")]
        plain = self.prompt(CHAT, [say("system", "Be brief."), ASK])
        for path, messages, fields in (
                (MESSAGES, [ASK], {"system": blocks}),
                (MESSAGES, [ASK], {"system": header + "Be brief."}),
                (CHAT, [say("system", blocks), ASK], {}),
                (CHAT, [say("system", header), say("system", "Be brief."), ASK], {}),
                (RESPONSES, [ASK], {"instructions": header[:-1] + "\n\nBe brief."}),
                (RESPONSES, [say("developer", blocks), ASK], {})):
            self.assertEqual(self.prompt(path, messages, **fields), plain)
        self.assertEqual(self.server.metrics()['kvasir_api_adjusted_requests_total{kind="billing_header"}'], 6)
        self.shows(CHAT, [say("user", header)], header)

    def test_neither_the_choice_nor_the_order_of_tools_changes_the_prompt(self):
        allowed = {"mode": "auto", "tools": [function("b", CHAT)]}
        for path, choices in ((CHAT, ["none", {"type": "allowed_tools", "allowed_tools": allowed}]),
                              (RESPONSES, ["none", {"type": "allowed_tools", "mode": "auto", "tools": [function("b")]}]),
                              (MESSAGES, [{"type": "none"}])):
            first = self.prompt(path, [ASK], tools=[function(name, path) for name in "abc"])
            for choice in choices:
                self.assertEqual(self.prompt(path, [ASK], tools=[function(name, path) for name in "cab"], tool_choice=choice), first)

    def test_reminders_and_instructions_after_a_result_keep_the_thoughts_of_the_turn(self):
        # Like many templates, this one shows only the thoughts after the user's last message.
        template = ("{% set ns = namespace(last=0) %}{% for m in messages %}{% if m.role == 'user' %}{% set ns.last = loop.index %}"
                    "{% endif %}{% endfor %}{% for m in messages %}{{ m.role }}: {% if loop.index > ns.last %}{{ m.reasoning_content }}"
                    "{% endif %}{{ m.content }}{{ m.tool_calls | default([]) | tojson }}{% endfor %}")
        path = os.path.join(os.path.dirname(self.model), "forgetful.jinja")
        with open(path, "w", encoding="ascii") as file:
            file.write(template)
        self.server = self.enterContext(
            Server(self.model, "--kv-memory", "16M", "--threads", 1, "--log-json", "--log-prompts", "--chat-template", path))
        reminder, late = say("user", "<system-reminder>Hurry.</system-reminder>"), say("system", "9 tokens left")
        turns = {MESSAGES: [say("assistant", [{"type": "thinking", "thinking": "Look it up."},
                                              {"type": "tool_use", "id": "c", "name": "f", "input": {}}]),
                            say("user", [{"type": "tool_result", "tool_use_id": "c", "content": "Fog."}])],
                 RESPONSES: [{"type": "reasoning", "summary": [{"text": "Look it up."}]},
                             {"type": "function_call", "call_id": "c", "name": "f", "arguments": "{}"},
                             {"type": "function_call_output", "call_id": "c", "output": "Fog."}]}
        for path, turn in turns.items():
            for after in ([reminder, late], [late, reminder], [reminder, late, reminder]):
                self.shows(path, [ASK, *turn, *after], "Look it up.", "Fog.", "Hurry.", "9 tokens left")
            self.assertNotIn("Look it up.", self.prompt(path, [ASK, *turn, late, ASK]))

    def test_a_request_can_fill_the_cache_and_generate_nothing(self):
        rules = "Keep the shelves tidy. " * 30
        message = self.anthropic.messages.create(model="m", system=rules, messages=[ASK], max_tokens=0)
        self.assertEqual((message.content, message.stop_reason, message.usage.output_tokens), ([], "max_tokens", 0))
        usage = self.anthropic.messages.create(model="m", system=rules, messages=[ASK], max_tokens=1).usage
        self.assertGreater(usage.cache_read_input_tokens, len(rules))
        fields = {"model": "m", "instructions": rules.upper(), "input": [ASK]}
        last = list(self.openai.responses.create(**fields, prompt_cache_options={"prewarm": True}, stream=True))[-1].response
        self.assertEqual((last.output, last.status, last.usage.output_tokens), ([], "completed", 0))
        self.assertGreater(self.openai.responses.create(**fields).usage.input_tokens_details.cached_tokens, len(rules))
        self.openai.responses.create(model="m", instructions=rules.lower(), prompt_cache_options={"prewarm": True})
        usage = self.openai.responses.create(model="m", instructions=rules.lower(), input=[ASK]).usage
        self.assertGreater(usage.input_tokens_details.cached_tokens, len(rules) - 16)


class History(AgentTest):
    def test_messages(self):
        image = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": PNG}}
        self.shows(MESSAGES, [
            say("user", [image, {"type": "document", "title": "Notes", "source": {"type": "text", "data": "Rain\nall week."}},
                         {"type": "document", "source": {"type": "content", "content": [{"type": "text", "text": "Fog."}, image]}},
                         {"type": "search_result", "source": "s", "title": "Hail", "content": [{"type": "text", "text": "Ice."}]}]),
            say("assistant", [
                {"type": "server_tool_use", "id": "s1", "name": "web_search", "input": {"id": "drizzle"}},
                {"type": "web_search_tool_result", "tool_use_id": "s1",
                 "content": [{"type": "web_search_result", "title": "Sleet", "url": "u", "encrypted_content": PNG}]},
                {"type": "tool_use", "id": "t1", "name": "f", "input": {}}]),
            say("user", [{"type": "tool_result", "tool_use_id": "t1", "is_error": True, "content": [
                {"type": "text", "text": "Half \ud83c"}, {"type": "tool_reference", "tool_name": "radar"}, image]}]),
            say("assistant", [{"type": "text", "text": ""}])],
            UNSEEN, "Notes\nRain\nall week.", "Fog.", "Hail", "Ice.", "drizzle", "Sleet", "Error: Half \ufffd", "radar",
            tools=[{"type": "web_search_20250305", "name": "web_search"}])

    def test_responses(self):
        text_file = "data:text/plain;base64," + base64.b64encode(b"Rain all week.").decode()
        self.shows(RESPONSES, [
            say("user", [{"type": "input_image", "image_url": "data:image/png;base64," + PNG},
                         {"type": "input_file", "filename": "notes.txt", "file_data": text_file}, {"type": "input_file", "file_data": PNG}]),
            {"type": "reasoning", "summary": [{"type": "summary_text", "text": "Search."}], "encrypted_content": PNG},
            {"type": "web_search_call", "id": "w", "action": {"type": "search", "query": "drizzle"}},
            {"type": "image_generation_call", "id": "i", "result": PNG},
            {"type": "mcp_call", "id": "m", "name": "radar", "arguments": "{}", "output": "Sleet"},
            {"type": "shell_call", "call_id": "c", "action": {"commands": ["uptime"]}},
            {"type": "shell_call_output", "call_id": "c", "output": [{"stdout": "up\n3 days"}]},
            {"type": "additional_tools", "role": "developer", "tools": [function("sonar")]},
            {"type": "compaction", "encrypted_content": PNG}, ASK],
            UNSEEN, "notes.txt\nRain all week.", "thought=Search.", "drizzle", "Sleet", "uptime", "up\n3 days", '"name": "sonar"')

    def test_chat(self):
        self.shows(CHAT, [
            say("user", [{"type": "image_url", "image_url": {"url": PNG}}, {"type": "input_audio", "input_audio": {"data": PNG}},
                         {"type": "file", "file": {"file_data": base64.b64encode(b"Fog.").decode()}}]),
            say("assistant", None, function_call={"name": "radar", "arguments": ""}), say("function", "Sleet", name="radar"),
            say("assistant", None, refusal="I will not."), ASK],
            UNSEEN, "Fog.", '"name": "radar", "arguments": {}', "tool: Sleet", "I will not.")

    def test_only_a_question_is_refused_for_an_attachment_that_the_model_cannot_read(self):
        pdf = base64.b64encode(b"%PDF-1.4").decode()
        parts = {CHAT: [{"type": "image_url", "image_url": {"url": PNG}}, {"type": "file", "file": {"file_data": pdf}},
                        {"type": "input_audio", "input_audio": {"data": PNG}}],
                 RESPONSES: [{"type": "input_image", "image_url": "https://example.com/a.png"}, {"type": "input_file", "file_id": "f"}],
                 MESSAGES: [{"type": "document", "source": {"type": "base64", "media_type": "application/pdf", "data": pdf}}]}
        results = {CHAT: say("tool", "Fog.", tool_call_id="c"), RESPONSES: {"type": "function_call_output", "call_id": "c", "output": "Fog."},
                   MESSAGES: say("user", [{"type": "tool_result", "tool_use_id": "c", "content": "Fog."}])}
        for path, result in results.items():
            for part in parts[path]:
                question = say("user", [part, {"type": "text", "text": "Read this."}])
                for after in ([], [say("system", "Be brief.")], [say("assistant", "")]):
                    status, _, reply = self.server.request("POST", path, request(path, [ASK, question, *after]))
                    self.assertEqual(status, 400, reply)
                    self.assertRegex(reply["error"]["message"], r"^Could not process (image|PDF).*\[1\]\.content\[0\]")  # For Claude Code.
                for messages in ([question, ASK], [question, say("assistant", "No."), ASK], [ASK, result, question]):
                    self.shows(path, messages, UNSEEN)
        begun = [say("user", parts[MESSAGES]), say("assistant", "The total is")]
        for path, body in ((MESSAGES, {"messages": begun}), ("/api/chat", {"messages": [ASK | {"images": [PNG]}]}),
                           ("/api/generate", {"prompt": "Read this.", "images": [PNG]})):
            status, _, reply = self.server.request("POST", path, body | {"model": "scripted"})
            self.assertEqual((status, "as text" in str(reply)), (400, True), reply)
        self.server.post(MESSAGES + "/count_tokens", {"messages": begun})

    def test_only_a_template_that_needs_parts_gets_their_further_members(self):
        parts = [{"type": "text", "text": "Hei", "lang": "nb"}, {"type": "text", "text": "Hej", "lang": "sv"}]
        for path in (CHAT, RESPONSES, MESSAGES):
            self.assertEqual(self.prompt(path, [say("user", parts)]), self.prompt(path, [say("user", "Hei\nHej")]))
        template = os.path.join(os.path.dirname(self.model), "parts.jinja")
        with open(template, "w", encoding="ascii") as file:
            file.write("{% for m in messages %}{% if m.role == 'assistant' %}{{ m.content + '.' }}{% else %}{% for p in m.content %}"
                       "{{ {'nb': 'Norwegian', 'sv': 'Swedish'}[p.lang] + ': ' + p.text }};{% endfor %}{% endif %}{% endfor %}")
        self.server = self.enterContext(
            Server(self.model, "--kv-memory", "16M", "--threads", 1, "--log-json", "--log-prompts", "--chat-template", template))
        for path in (CHAT, RESPONSES, MESSAGES):
            self.shows(path, [say("user", parts), say("assistant", "Hi"), say("user", parts[:1])], "Norwegian: Hei;Swedish: Hej;Hi.Norwegian: Hei;")

    def test_a_reference_to_an_item_that_was_not_stored_is_refused_unless_it_is_reasoning(self):
        reasoning, message = self.openai.responses.create(model="m", input="ponder", store=False).output
        self.assertNotIn("not available", self.prompt(RESPONSES, [ASK, {"type": "item_reference", "id": reasoning.id}, ASK]))
        for reference in ({"type": "item_reference", "id": message.id}, {"id": "fc_1"}):
            status, _, reply = self.server.request("POST", RESPONSES, {"input": [ASK, reference, ASK]})
            self.assertEqual((status, reply["error"]["param"]), (400, "input[1].id"))

    def test_tools_that_the_history_defines_can_be_called(self):
        addition = {"type": "tool_addition", "tool": {"type": "tool_definition", "definition": function("apply_patch", MESSAGES)}}
        for first in (say("system", [addition, addition]), say("assistant", [{"type": "compaction", "tool_changes": [addition]}])):
            reply = self.server.post(MESSAGES, {"messages": [first, say("user", "patch")], "tools": [{"type": "wait_20261101"}]})
            self.assertEqual([block["name"] for block in reply["content"]], ["apply_patch"])
        update = {"type": "configuration_update", "tools": {"add": [{"definition": function("apply_patch")}]}}
        reply = self.server.post(RESPONSES, {"input": [update, say("user", "patch")]})
        self.assertEqual([item["name"] for item in reply["output"]], ["apply_patch"])

    def test_data_and_secrets_of_hosted_tools_do_not_reach_the_prompt(self):
        frames = {"frames": [{"image_url": "data:image/png;base64," + PNG}]}
        server = {"type": "mcp", "server_label": "radar", "authorization": PNG, "headers": {"X-Key": PNG}}
        self.shows(RESPONSES, [ASK, {"type": "video_read_call_output", "call_id": "c", "output": frames},
                               {"type": "additional_tools", "tools": [server]}], UNSEEN, "radar")

    def test_thoughts_come_back_under_each_usual_name(self):
        block = {"type": "thinking", "thinking": "Hmm"}
        for fields in ({"reasoning_content": "Hmm"}, {"reasoning": "Hmm", "reasoning_content": None}, {"thinking": "Hmm"},
                       {"reasoning_text": "Hmm"}, {"reasoning_details": [{"type": "reasoning.text", "text": "Hmm"}]},
                       {"thinking_blocks": [block]}, {"content": [block]}):
            self.shows(CHAT, [ASK, {**say("assistant", "No."), **fields}, ASK], "thought=Hmm")

    def test_the_effort_reaches_the_template(self):
        for path, fields, shown in (
                (CHAT, {"reasoning_effort": "none"}, "False/none"), (CHAT, {"reasoning": {"effort": "low"}}, "True/low"),
                (CHAT, {"reasoning_effort": "high", "chat_template_kwargs": {"enable_thinking": False}}, "False/none"),
                (RESPONSES, {"reasoning": {"effort": "xhigh"}}, "True/xhigh"), (MESSAGES, {"thinking": {"type": "disabled"}}, "False/none"),
                (MESSAGES, {"thinking": {"type": "adaptive"}, "output_config": {"effort": "max"}}, "True/max"), (CHAT, {}, "/\n")):
            self.shows(path, [ASK], "effort=" + shown, **fields)
        status, _, reply = self.server.request("POST", CHAT, {"messages": [ASK], "reasoning_effort": "heroic"})
        self.assertEqual((status, reply["error"]["param"]), (400, "reasoning_effort"))


class VendorTypes(AgentTest):
    ARGUMENTS = ("--ctx", 2048, "--max-body", "64K")

    def test_a_custom_tool_in_responses(self):
        tools = [{"type": "custom", "name": "apply_patch", "format": {"type": "grammar", "syntax": "lark", "definition": "start: X"}}]
        fields = {"model": "m", "input": [say("user", "patch")], "tools": tools}
        for choice in ("auto", {"type": "custom", "name": "apply_patch"}):
            events = list(self.openai.responses.create(**fields, tool_choice=choice, stream=True))
            (call,) = events[-1].response.output
            self.assertEqual((call.type, call.name, call.input), ("custom_tool_call", "apply_patch", PATCH))
            self.assertEqual("".join(e.delta for e in events if e.type.endswith(".delta")), PATCH)
        self.shows(RESPONSES, [ASK, call.model_dump(), {"type": "custom_tool_call_output", "call_id": call.call_id, "output": "Done."}],
                   "start: X", json.dumps(PATCH), "tool: Done.", tools=tools)

    def test_a_custom_tool_in_chat(self):
        fields = {"model": "m", "messages": [say("user", "patch")], "tools": [{"type": "custom", "custom": {"name": "apply_patch"}}]}
        choice = self.openai.chat.completions.create(**fields).choices[0]
        (call,) = choice.message.tool_calls
        self.assertEqual((choice.finish_reason, call.type, call.custom.input), ("tool_calls", "custom", PATCH))
        chunks = list(self.openai.chat.completions.create(**fields, stream=True))
        pieces = [c.custom for chunk in chunks for c in chunk.choices[0].delta.tool_calls or []]
        self.assertEqual({key: "".join(piece.get(key, "") for piece in pieces) for key in ("name", "input")}, call.custom.to_dict())
        self.assertEqual(chunks[-1].choices[0].finish_reason, "tool_calls")
        self.shows(CHAT, [ASK, choice.message.model_dump(), say("tool", "Done.", tool_call_id=call.id)], json.dumps(PATCH))

    def test_tools_of_one_name_in_two_namespaces(self):
        tools = [{"type": "namespace", "name": name, "description": f"All about the {name}.", "tools": [function("weather")]}
                 for name in ("sea", "sky")]
        output = self.openai.responses.create(model="m", input="forecast", tools=tools).output
        self.assertEqual([item.type for item in output], ["message", "function_call", "message"])
        self.assertEqual((output[1].namespace, output[1].name), ("sky", "weather"))
        result = {"type": "function_call_output", "call_id": output[1].call_id, "output": "Rain."}
        self.shows(RESPONSES, [ASK, *(item.model_dump() for item in output), result], "All about the sea.",
                   'That was my call.\ncall {"name": "sky__weather", "arguments": {"city": "Oslo"}}\ntool: Rain.', tools=tools)

    def test_arguments_of_any_depth_are_taken_back(self):
        for depth in (58, 59, 62, 300):
            text = '{"a":' + "[" * depth + '"core \\" ]"' + "]" * depth + "}"
            use = {"type": "tool_use", "id": "c", "name": "f", "input": json.loads(text)}
            for path, turns in (
                    (MESSAGES, [say("assistant", [use, use]), say("user", [{"type": "tool_result", "tool_use_id": "c"}])]),
                    (CHAT, [say("assistant", None, tool_calls=[{"id": "c", "function": {"name": "f", "arguments": text}}])]),
                    (RESPONSES, [{"type": "function_call", "call_id": "c", "name": "f", "arguments": text}])):
                self.door.post(path, request(path, [ASK, *turns]))
                self.shows(path, [ASK, *turns], "[" * depth, "core", "]" * depth)
        tool = {"name": "f", "input_schema": {"properties": {"input": json.loads(text)}}}
        status, _, reply = self.door.request("POST", MESSAGES, {"messages": [ASK], "tools": [tool]})
        self.assertEqual((status, "nested deeper than 64" in reply["error"]["message"]), (400, True))

    def test_only_allowed_tools_are_called(self):
        for name in ("apply_patch", "other"):
            output = self.openai.responses.create(
                model="m", input="patch", tools=[function("apply_patch"), function("other")], max_output_tokens=40, temperature=0,
                tool_choice={"type": "allowed_tools", "mode": "auto", "tools": [{"type": "function", "name": name}]}).output
            called = [item.name for item in output if item.type == "function_call"]
            self.assertEqual("apply_patch" in called, name == "apply_patch", output)

    def test_thoughts_are_counted(self):
        messages = [say("user", "ponder")]
        chat = self.openai.chat.completions.create(model="m", messages=messages, extra_body={"return_token_ids": True})
        (closing,) = self.server.post("/tokenize", {"content": "</think>"})["tokens"]
        count = chat.choices[0].token_ids.index(closing) + 1
        self.assertEqual(chat.usage.completion_tokens_details.reasoning_tokens, count)
        self.assertEqual(self.openai.responses.create(model="m", input=messages).usage.output_tokens_details.reasoning_tokens, count)
        with self.anthropic.messages.stream(model="m", messages=messages, max_tokens=99) as stream:
            self.assertEqual(stream.get_final_message().usage.output_tokens_details.thinking_tokens, count)

    def test_each_token_id_has_a_log_probability(self):
        fields = {"model": "m", "messages": [ASK], "logprobs": True, "extra_body": {"return_token_ids": True}}
        reply = self.openai.chat.completions.create(**fields)
        choice = reply.choices[0]
        self.assertEqual((len(choice.token_ids), len(choice.logprobs.content)), (reply.usage.completion_tokens,) * 2)
        for chunk in self.openai.chat.completions.create(**fields, stream=True):
            choice = chunk.choices[0]
            self.assertEqual(len(getattr(choice, "token_ids", [])), len(choice.logprobs.content) if choice.logprobs else 0)

    def test_an_overflow_has_the_words_of_each_vendor(self):
        messages = [say("user", "x" * 3000)]
        with self.assertRaisesRegex(anthropic.BadRequestError, r"prompt is too long: 30\d\d tokens > 2048 maximum") as caught:
            self.anthropic.messages.create(model="m", messages=messages, max_tokens=9)
        self.assertTrue(caught.exception.request_id)
        for create, words in ((lambda: self.openai.responses.create(model="m", input=messages), "exceeds the context window"),
                              (lambda: self.openai.chat.completions.create(model="m", messages=messages), "context length is 2048")):
            with self.assertRaisesRegex(openai.BadRequestError, words) as caught:
                create()
            self.assertEqual(caught.exception.code, "context_length_exceeded")
        for limit, reason in ((5, "max_tokens"), (500, "model_context_window_exceeded")):
            message = self.anthropic.messages.create(
                model="m", messages=[say("user", "x" * 2000)], max_tokens=limit, extra_body={"ignore_eos": True})
            self.assertEqual(message.stop_reason, reason)

    def test_every_error_for_a_client_of_anthropic_has_its_form(self):
        for method, path, body, headers, status in (
                ("POST", MESSAGES, "{", {}, 400), ("POST", MESSAGES, " " * 70_000, {}, 413), ("GET", MESSAGES, None, {}, 405),
                ("POST", MESSAGES + "/batches", "{}", {}, 404), ("GET", "/v1/models/other", None, {}, 404),
                ("POST", MESSAGES, "{}", {"Origin": "https://other.example"}, 403)):
            reply = self.door.request(method, path, body, {"anthropic-version": "2023-06-01", **headers})
            self.assertEqual((reply[0], reply[1].get_all("request-id")), (status, [reply[1]["X-Request-Id"]]))
            ANTHROPIC_ERROR.validate_python(reply[2], strict=True)

    def test_models_counts_and_short_paths(self):
        (model,) = self.anthropic.models.list()
        self.assertEqual((model.id, model.max_input_tokens), (self.openai.models.list().data[0].id, 2048))
        self.assertEqual(self.anthropic.models.retrieve(model.id), model)
        self.assertEqual(self.openai.responses.input_tokens.count(model="m", input=[ASK]).input_tokens,
                         self.openai.responses.create(model="m", input=[ASK]).usage.input_tokens)
        short = self.openai.with_options(base_url=self.door.url)
        self.assertEqual(short.models.list().data[0].id, model.id)
        self.assertEqual(short.chat.completions.create(model="m", messages=[ASK]).choices[0].message.content, ANSWERS[""])
        self.assertEqual(self.door.request("GET", "/v1/health")[2]["status"], "ok")


class VendorTypesThroughARouter(VendorTypes):
    @classmethod
    def open_door(cls, stack):
        return stack.enter_context(Router(cls.server.url))


class Streams(AgentTest):
    ARGUMENTS = ("--max-batch", 1)

    def test_a_stream_that_waits_has_events_and_one_that_fails_says_so(self):
        with Stream(self.server, "/v1/completions", {"prompt": ["x"] * 256, "ignore_eos": True, "stream": False}):
            self.server.wait_for_metric("kvasir_engine_running_sequences", lambda count: count == 1)
            with Stream(self.server, MESSAGES, {"messages": [ASK], "priority": 1000}) as message:
                message.open()
                with Stream(self.server, RESPONSES, {"input": [ASK], "timeout_s": 7.5, "priority": 1000}) as response:
                    response.open()
                    with self.assertRaises(openai.APIError) as caught:
                        list(self.openai.responses.create(model="m", input=[ASK], stream=True, extra_body={"timeout_s": 1, "priority": 1000}))
                    events = list(map(RESPONSE_EVENT.validate_python, response.events()))
                    self.assertEqual(caught.exception.body, events[-2].error)
                arriving = message.events()
                self.assertEqual([next(arriving)["type"], next(arriving)["type"]], ["message_start", "ping"])
        self.assertEqual([event.type for event in events],
                         ["response.created", "response.in_progress", "response.in_progress", "error", "response.failed"])
        self.assertEqual([event.sequence_number for event in events], list(range(5)))
        self.assertEqual((events[-1].response.id, events[-1].response.error.code), (events[0].response.id, "server_error"))

    def test_a_router_ends_the_response_of_a_server_that_dies(self):
        with Server(self.model, "--threads", 1, "--kv-memory", "64M") as server, Router(server.url) as router:
            stream = self.enterContext(Stream(router, RESPONSES, {"input": [ASK], "ignore_eos": True}))
            stream.open()
            events = map(RESPONSE_EVENT.validate_python, stream.events())
            first = next(events)
            server.process.kill()
            rest = list(events)
        self.assertEqual([event.sequence_number for event in rest], list(range(1, len(rest) + 1)))
        self.assertEqual((rest[-1].type, rest[-1].response.id), ("response.failed", first.response.id))


if __name__ == "__main__":
    unittest.main()
