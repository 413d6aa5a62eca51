"""Inkling's reasoning and tool calls, as the libraries of OpenAI and Anthropic see them."""

import json
import os
import tempfile
import unittest

import anthropic
from support.models import inkling_model
import openai
from server_harness import Server
from support.handover_fleet import comparable
from support.handovers import ask_as_router, events_in
from support.models.inkling_model import CONTROLS, END, THINK, token_of

SCHEMAS = {"visit": {"type": "object", "properties": {"city": {"enum": ["Oslo", "Rome"]}, "by": {"const": "ship"}}, "required": ["city"]},
           "rest": {"type": "object", "properties": {}, "additionalProperties": False}}
TOOLS = [{"type": "function", "function": {"name": name, "parameters": schema}} for name, schema in SCHEMAS.items()]
VISIT, REST = ("visit", {"by": "ship", "city": "Oslo"}), ("rest", {})
SUM, TRIP = ("Add both.", "It is nine.", []), ("Look it up.", "One moment.", [VISIT, REST])
BLOCK_TOKENS = 16


def user(text):
    return [{"role": "user", "content": text}]


def parts_of(message):
    calls = [(call.function.name, json.loads(call.function.arguments)) for call in message.tool_calls or []]
    return getattr(message, "reasoning_content", None) or "", message.content or "", calls


class InklingTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        model = os.path.join(cls.enterClassContext(tempfile.TemporaryDirectory()), "tiny.gguf")
        inkling_model.write(model)
        cls.server, cls.other = (cls.enterClassContext(Server(model, "-t", 1, "--kv-disk", "off", "--kv-memory", "64M", "--temp", 0))
                                 for _ in range(2))
        cls.openai = cls.enterClassContext(openai.OpenAI(base_url=cls.server.url + "/v1", api_key="none"))
        cls.anthropic = cls.enterClassContext(anthropic.Anthropic(base_url=cls.server.url, api_key="none"))

    def ask(self, messages, **fields):
        """The reasoning, text and calls of an answer, which a stream must give too."""
        request = {"model": "tiny", "messages": messages, "extra_body": {"max_tokens": 200, **fields}}
        parts = parts_of(self.openai.chat.completions.create(**request).choices[0].message)
        with self.openai.chat.completions.stream(**request) as stream:
            self.assertEqual(parts_of(stream.until_done().current_completion_snapshot.choices[0].message), parts)
        return parts

    def prompt(self, messages, **fields):
        return self.server.post("/apply-template", {"messages": messages, **fields})["prompt"]

    def test_an_answer_has_several_messages(self):
        self.assertEqual(self.ask(user("Sum?")), SUM)
        self.assertEqual(self.ask(user("Go!"), tools=TOOLS), TRIP)
        self.assertEqual(self.ask(user("Sum?"), stop=["both", "<", " nine"]), ("Add both.", "It is", []))

    def test_a_call_may_have_spaces_and_name_its_tool_once(self):
        self.assertEqual(self.ask(user("Go;"), tools=TOOLS), ("", "", [("visit", {"city": "Rome"}), REST]))

    def test_arguments_may_come_before_the_name_which_overrides_the_header(self):
        self.assertEqual(self.ask(user("Go,"), tools=TOOLS), ("", "", [("visit", {"city": "Rome"}), REST]))

    def test_an_answer_that_is_cut_off_shows_no_marker(self):
        for count in range(1, 20):
            message = self.server.chat("Go!", tools=TOOLS, max_tokens=count)["choices"][0]["message"]
            self.assertIn(message["content"] or "", ("", TRIP[1]), count)
            self.assertIn(message.get("reasoning_content") or "", ("", TRIP[0]), count)

    def test_responses(self):
        request = {"model": "tiny", "tools": [{"type": "function", **tool["function"]} for tool in TOOLS]}
        with self.openai.responses.stream(input="Go!", **request) as stream:
            streamed = stream.get_final_response()
        for reply in (streamed, self.openai.responses.create(input="Go!", **request)):
            thoughts, _, *calls = reply.output
            self.assertEqual((thoughts.content[0].text, reply.output_text, [(c.name, json.loads(c.arguments)) for c in calls]), TRIP)
        results = [{"type": "function_call_output", "call_id": call.call_id, "output": "Sum?"} for call in calls]
        self.assertEqual(self.openai.responses.create(input=results, previous_response_id=reply.id, **request).output_text, SUM[1])

    def test_messages(self):
        request = {"model": "tiny", "max_tokens": 2000, "thinking": {"type": "enabled", "budget_tokens": 1024},
                   "tools": [{"name": name, "input_schema": schema} for name, schema in SCHEMAS.items()]}
        with self.anthropic.messages.stream(messages=user("Go!"), **request) as stream:
            streamed = stream.get_final_message()
        for reply in (streamed, self.anthropic.messages.create(messages=user("Go!"), **request)):
            thoughts, text, *calls = reply.content
            self.assertEqual((thoughts.thinking, text.text, [(call.name, call.input) for call in calls]), TRIP)
            self.assertEqual(reply.stop_reason, "tool_use")
        results = [{"type": "tool_result", "tool_use_id": call.id, "content": "Sum?"} for call in calls]
        history = [*user("Go!"), {"role": "assistant", "content": reply.content}, *user(results)]
        self.assertEqual(self.anthropic.messages.create(messages=history, **request).content[-1].text, SUM[1])

    def test_constrained_arguments_may_be_in_alphabetical_order(self):
        strict = [{**tool, "function": {**tool["function"], "strict": True}} for tool in TOOLS]
        self.assertEqual(self.ask(user("Go!"), tools=strict), TRIP)

    def test_tool_choice(self):
        def calls(**fields):
            return self.ask(user("Go!"), tools=TOOLS, logit_bias={token_of(THINK): -1}, **fields)[2]

        self.assertEqual(calls(parallel_tool_calls=False), [VISIT])
        self.assertIn(calls(tool_choice="required"), ([VISIT], [REST]))
        self.assertEqual(calls(tool_choice={"type": "function", "function": {"name": "rest"}}), [REST])
        self.assertEqual(calls(tool_choice="none"), [])

    def test_structured_output_follows_the_reasoning(self):
        wanted = {"type": "json_schema", "json_schema": {"name": "place", "schema": SCHEMAS["visit"]}}
        for more in ({}, {"tools": TOOLS}):
            self.assertEqual(self.ask(user("Place:"), response_format=wanted, **more), ("In JSON.", '{"city":"Rome"}', []))
        self.assertEqual(self.ask(user("Sum?"), guided_choice=["No.", SUM[1]]), SUM)

    def test_the_template_gets_the_effort(self):
        for fields, level in (({}, 0.9), ({"reasoning_effort": "low"}, 0.2), ({"enable_thinking": False}, 0), ({"thinking_budget": 0}, 0),
                              ({"chat_template_kwargs": {"enable_thinking": False}}, 0)):
            self.assertIn(f"level: {level}{END}", self.prompt(user("Sum?"), **fields))

    def test_a_budget_keeps_the_reasoning_closed(self):
        eager = {"thinking_budget": 1, "logit_bias": {token_of(THINK): 40}}
        self.assertEqual(self.ask(user("Go!"), tools=TOOLS, **eager), TRIP)
        self.assertEqual(self.ask(user("Go!"), tools=TOOLS[1:], tool_choice="required", **eager), (TRIP[0], "", [REST]))
        self.assertEqual(self.ask(user("Sum?"), guided_choice=[SUM[1]], **eager), ("Add", SUM[1], []))

    def test_assistant_prefill(self):
        for begun, end in (({"content": "So"}, "<|content_text|>So"), ({"content": "", "reasoning_content": "So"}, THINK + "So")):
            messages = [*user("Sum?"), {"role": "assistant", **begun}]
            self.assertEqual(self.prompt(messages, continue_final_message=True), self.prompt(user("Sum?")) + "<|message_model|>" + end)
            parts = self.ask(messages, continue_final_message=True, max_tokens=1, logit_bias={token_of("nine."): 100})
            self.assertEqual(parts, ("", "nine.", []) if begun["content"] else ("nine.", "", []))

    def test_markers_of_users_stay_text(self):
        def count(text):
            call = {"id": "1", "type": "function", "function": {"name": "visit", "arguments": json.dumps({text: text})}}
            messages = [*user(text), {"role": "assistant", "content": text, "reasoning_content": text, "tool_calls": [call]},
                        {"role": "tool", "tool_call_id": "1", "name": text, "content": text}]
            return self.server.chat(messages, tools=TOOLS, max_tokens=1)["usage"]["prompt_tokens"]

        self.assertEqual(count("".join(CONTROLS)), count("x" * len("".join(CONTROLS))))

    def test_the_next_turn_reuses_the_whole_prompt_also_of_a_named_assistant(self):
        for length in range(BLOCK_TOKENS):
            messages, fields = user("x" * length + "!"), {"tools": TOOLS, "max_tokens": 99, "cache_salt": str(length)}
            first = self.server.chat(messages, **fields)
            answer = {**first["choices"][0]["message"], "name": "planner"}
            results = [{"role": "tool", "tool_call_id": call["id"], "content": "?"} for call in answer["tool_calls"]]
            self.assertIn(self.prompt(messages) + "<|message_model|>" + THINK, self.prompt([*messages, answer, *results]))
            cached = self.server.chat([*messages, answer, *results], **fields)["usage"]["prompt_tokens_details"]["cached_tokens"]
            self.assertGreaterEqual(cached, first["usage"]["prompt_tokens"] - BLOCK_TOKENS, length)

    def test_another_server_continues_from_any_frame(self):
        path, body = "/v1/chat/completions", {"messages": user("Go!"), "tools": TOOLS, "stream": True, "thinking_budget": 1}
        _, frames = ask_as_router(self.server, path, body)
        self.assertEqual(events_in(frames)[-1]["choices"][0]["finish_reason"], "tool_calls")
        for cut in range(1, len(frames)):
            _, rest = ask_as_router(self.other, path, body, b"".join(bookmark for bookmark, _ in frames[:cut]))
            self.assertEqual(comparable(events_in(frames[:cut] + rest)), comparable(events_in(frames)), cut)


if __name__ == "__main__":
    unittest.main()
