"""The vendors' SDKs as judges: what they assemble from a stream or a whole reply, in one form for all protocols."""

import collections
import contextlib
import json

import anthropic
import openai

CHAT, MESSAGES, RESPONSES = PATHS = "/v1/chat/completions", "/v1/messages", "/v1/responses"
SCHEMA = {"type": "object", "properties": {"text": {"type": "string"}}}
# `calls` has names with arguments, which are None if they are incomplete. `end` is the protocol's word.
Answer = collections.namedtuple("Answer", "text calls end")


def body_of(path, question, limit=500, model="m"):
    """A request that offers the tool "write"."""
    talk, function = [{"role": "user", "content": question}], {"name": "write", "parameters": SCHEMA}
    return {"model": model} | {
        CHAT: {"messages": talk, "max_tokens": limit, "tools": [{"type": "function", "function": function}]},
        MESSAGES: {"messages": talk, "max_tokens": limit, "tools": [{"name": "write", "input_schema": SCHEMA}]},
        RESPONSES: {"input": talk, "max_output_tokens": limit, "tools": [{"type": "function", **function}]}}[path]


def parsed(arguments):
    with contextlib.suppress(ValueError):
        return json.loads(arguments)
    return None


def answer_of(path, reply):
    if path == CHAT:
        message = reply.choices[0].message
        assert message.role == "assistant", message
        calls = [(call.function.name, parsed(call.function.arguments)) for call in message.tool_calls or []]
        return Answer(message.content or "", calls, reply.choices[0].finish_reason)
    if path == MESSAGES:
        texts = [block.text for block in reply.content if block.type != "tool_use"]
        assert all(texts) or len(reply.content) == 1, reply
        return Answer("".join(texts), [(b.name, b.input or None) for b in reply.content if b.type == "tool_use"], reply.stop_reason)
    calls = [item for item in reply.output if item.type == "function_call"]
    assert all((call.status == "completed") == (parsed(call.arguments) is not None) for call in calls), calls
    return Answer(reply.output_text, [(call.name, parsed(call.arguments)) for call in calls], reply.status)


class Clients(contextlib.ExitStack):
    def __init__(self, server):
        super().__init__()
        options = {"api_key": "none", "max_retries": 0, "_strict_response_validation": True}
        self.openai = self.enter_context(openai.OpenAI(base_url=server.url + "/v1", **options))
        messages = self.enter_context(anthropic.Anthropic(base_url=server.url, **options)).messages
        self.apis = {CHAT: self.openai.chat.completions, MESSAGES: messages, RESPONSES: self.openai.responses}

    def whole(self, path, body, **extra):
        return answer_of(path, self.apis[path].create(**body, extra_body=extra))

    def streamed(self, path, body, on_event=lambda event: None, **extra):
        """The answer and the SDK's events, which include neither pings nor comments."""
        events = []
        with self.apis[path].stream(**body, extra_body=extra) as stream:
            for event in stream:
                events.append(event)
                on_event(event)
            if path == CHAT:
                assert len({(event.chunk.id, event.chunk.created) for event in events if event.type == "chunk"}) == 1
                return answer_of(path, stream.current_completion_snapshot), events
            assert [event.type for event in events].count(events[0].type) == 1
            if path == MESSAGES:
                return answer_of(path, stream.get_final_message()), events
            assert [event.sequence_number for event in events] == list(range(len(events)))
            return answer_of(path, events[-1].response), events
