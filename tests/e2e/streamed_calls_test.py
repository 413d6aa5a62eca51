"""Calls arrive as they are generated, in every protocol, and Responses has what Open Responses requires."""

import json
import os
import tempfile
import unittest

import openai

from server_harness import Router, Server
from support.assembled import CHAT, MESSAGES, PATHS, RESPONSES, Clients, body_of
import scripted_model

POEM = 'Dark is the "night" 🌙,\nand long; a fox runs home. HALT across fields of snow.'
ANSWERS = {
    "poem": "<tool_call>\n" + json.dumps({"name": "write", "arguments": {"text": POEM}}) + "\n</tool_call>",
    "patch": "<tool_call>" + json.dumps({"name": "apply_patch", "arguments": {"input": POEM[::-1]}}) + "</tool_call>",
    "broken": '<tool_call> {"name":"write","arguments":{"text":"say "hi" twice"}}</tool_call>',
    "": "Nothing more to be said about this.",
}
CALLED = {CHAT: "tool_calls", MESSAGES: "tool_use", RESPONSES: "completed"}
CUT = {CHAT: "length", MESSAGES: "max_tokens", RESPONSES: "incomplete"}
STOPPED = {CHAT: "stop", MESSAGES: "stop_sequence", RESPONSES: "completed"}
# ResponseResource in the schema of Open Responses, 2026-04-24.
REQUIRED = set("""id object created_at completed_at status incomplete_details model previous_response_id instructions output error
    tools tool_choice truncation parallel_tool_calls text top_p presence_penalty frequency_penalty top_logprobs temperature reasoning
    usage max_output_tokens max_tool_calls store background service_tier metadata safety_identifier prompt_cache_key""".split())


class StreamedCallsTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.model = os.path.join(cls.enterClassContext(tempfile.TemporaryDirectory()), "m.gguf")
        scripted_model.write(cls.model, ANSWERS, "<tool_call>")
        cls.server = cls.enterClassContext(Server(cls.model, "--kv-memory", "16M", "--ctx", 1024, "--threads", 1))
        cls.clients = cls.enterClassContext(Clients(cls.server))
        cls.responses = cls.clients.openai.responses

    def ask(self, path, question, limit=500, **extra):
        body = body_of(path, question, limit)
        answer, self.events = self.clients.streamed(path, body, **extra)
        self.assertEqual(answer, self.clients.whole(path, body, **extra))
        return answer

    def test_arguments_come_in_pieces_whether_their_tool_is_offered_or_not(self):
        for path in PATHS:
            for question, call in (("poem", ("write", {"text": POEM})), ("patch", ("apply_patch", {"input": POEM[::-1]}))):
                self.assertEqual(self.ask(path, question), ("", [call], CALLED[path]))
                self.assertGreater(sum(event.type.endswith(("arguments.delta", "input_json")) for event in self.events), 15)

    def test_a_call_that_is_cut_off_is_incomplete(self):
        for path in PATHS:
            self.assertEqual(self.ask(path, "poem", limit=5), ("", [], CUT[path]))
            self.assertEqual(self.ask(path, "poem", limit=20), ("", [("write", None)], CUT[path]))
            self.assertEqual(self.ask(path, "poem", stop=["HALT"]), ("", [("write", None)], STOPPED[path]))

    def test_a_malformed_call_is_incomplete_and_the_conversation_goes_on(self):
        for path, end in (STOPPED | {MESSAGES: "end_turn"}).items():
            self.assertEqual(self.ask(path, "broken"), (ANSWERS["broken"], [("write", None)], end))
        self.assertEqual(self.ask(RESPONSES, "Go on", previous_response_id=self.events[-1].response.id).text, ANSWERS[""])

    def test_the_input_of_a_custom_tool_comes_in_pieces_and_is_done_only_if_whole(self):
        for limit, status in ((500, "completed"), (25, "incomplete")):
            events = list(self.responses.create(model="m", input="patch", tools=[{"type": "custom", "name": "apply_patch"}],
                                                max_output_tokens=limit, stream=True))
            pieces, (call,) = [event.delta for event in events if event.type.endswith(".delta")], events[-1].response.output
            self.assertGreater(len(pieces), 5)
            self.assertEqual(("".join(pieces), call.status), (call.input, status))
            self.assertEqual([call.input == POEM[::-1], events[-2].type.endswith(".done")], [status == "completed"] * 2)

    def test_chat_lowers_a_limit_that_does_not_fit(self):
        for name in ("max_tokens", "max_completion_tokens"):
            reply = self.server.post(CHAT, {"messages": [{"role": "user", "content": "x" * 990}], name: 900, "ignore_eos": True})
            self.assertEqual((reply["choices"][0]["finish_reason"], reply["usage"]["total_tokens"]), ("length", 1024))

    def test_a_response_has_all_required_members(self):
        plain = self.server.post(RESPONSES, {"input": "hi"})
        self.assertEqual(REQUIRED - set(plain), set())
        self.assertGreaterEqual(plain["completed_at"], plain["created_at"])
        full = self.server.post(RESPONSES, {"input": "hi", "tools": [{"type": "function", "name": "f"}], "presence_penalty": 0.1,
                                            "text": {"verbosity": "low"}, "reasoning": {"effort": "low"}})
        self.assertEqual([full[name] for name in ("tools", "presence_penalty", "text", "reasoning")], [
            [{"type": "function", "name": "f", "description": None, "parameters": None, "strict": False}], 0.1,
            {"verbosity": "low", "format": {"type": "text"}}, {"effort": "low", "summary": None}])

    def test_allowed_tools_need_no_mode(self):
        choice = {"type": "allowed_tools", "tools": [{"type": "function", "name": "write"}]}
        for mode, kind in (({}, "function_call"), ({"mode": "none"}, "message")):
            reply = self.server.post(RESPONSES, body_of(RESPONSES, "poem", 30) | {"tool_choice": choice | mode, "temperature": 0})
            self.assertEqual((reply["tool_choice"], reply["output"][0]["type"]), (choice | {"mode": "auto"} | mode, kind))

    def test_the_model_reads_the_message_of_another_agent(self):
        item = {"type": "agent_message", "author": "editor", "recipient": "poet",
                "content": [{"type": "input_text", "text": "Task:"}, {"type": "encrypted_content", "encrypted_content": "a poem"}]}
        self.assertEqual(self.responses.create(model="m", input=[item]).output_text, ANSWERS["poem"])

    def test_what_responses_does_not_serve_is_refused_by_name(self):
        parent = self.enterContext(Server(self.model, "--kv-memory", "16M", "--threads", 1, "--sleep-idle-seconds", 600))
        for door in (self.server, parent, self.enterContext(Router(self.server.url))):
            api = self.enterContext(Clients(door)).openai.responses
            stored = {"response_id": api.create(model="m", input="hi").id}
            for name, function, fields in (
                    ("input_items", api.input_items.list, stored), ("cancel", api.cancel, stored),
                    ("stream", api.retrieve, stored | {"stream": True}), ("compact", api.compact, {"model": "m", "input": "hi"}),
                    ("compaction_trigger", api.create, {"model": "m", "input": [{"type": "compaction_trigger"}]})):
                with self.assertRaisesRegex(openai.BadRequestError, f"{name}.* is not supported"):
                    function(**fields)
            status, _, reply = door.request("GET", RESPONSES)
            self.assertEqual((status, "WebSocket" in reply["error"]["message"]), (405, True))


if __name__ == "__main__":
    unittest.main()
