"""What the tests of continued answers share: tiny random models, requests of every kind, and a fleet to disturb."""

import json
import os
import re
import tempfile
import unittest
from unittest import mock

from cli_harness import wait_until
from server_harness import Router, Server, is_idle
import hybrid_model

# The model's answers begin with thoughts if the request has a budget for them. It has one token for each byte.
TEMPLATE = """{#- <tool_call> </think> -#}{% for tool in tools or [] %}{{ tool | tojson }}{% endfor -%}
{% for m in messages %}<|im_start|>{{ m.role }}
{{ m.content }}<|im_end|>
{% endfor %}It is {{ strftime_now('%Y') }}.<|im_start|>assistant
{% if 'Think' in messages[-1].content %}<think>{% endif %}"""
STORY = "Once upon a time, a ship left the harbour. " * 6
SCHEMA = {"type": "object", "required": ["numbers", "name"], "additionalProperties": False, "properties": {
    "numbers": {"type": "array", "items": {"enum": [1, 22, 333]}, "minItems": 20, "maxItems": 20},
    "name": {"type": "string", "minLength": 30, "maxLength": 30}}}
CHAT, THINK = ([{"role": "user", "content": STORY + end}] for end in ("Go on.", "Think."))
LONG = {"max_tokens": 150, "ignore_eos": True}
USAGE = {"stream_options": {"include_usage": True}}
BUDGET = {"chat_template_kwargs": {"enable_thinking": True}, "thinking_budget_tokens": 40}

# By name: the path and the body. Each may also be streamed.
KINDS = {
    "penalties": ("/v1/chat/completions", {"messages": CHAT, "max_tokens": 150, "min_tokens": 120, "frequency_penalty": 0.5,
                                           "dry_multiplier": 0.8, "stop": ["ab", "e "], **USAGE}),
    "choices": ("/v1/chat/completions", {"messages": CHAT, **LONG, "max_tokens": 60, "n": 3, "logprobs": True,
                                         "top_logprobs": 2, **USAGE}),
    "schema": ("/v1/chat/completions", {"messages": CHAT, "max_tokens": 400, "n": 2, **USAGE, "response_format": {
        "type": "json_schema", "json_schema": {"name": "log", "schema": SCHEMA}}}),
    "call": ("/v1/chat/completions", {"messages": THINK, "max_tokens": 400, **BUDGET, "tool_choice": "required", **USAGE,
                                      "parallel_tool_calls": False,
                                      "tools": [{"type": "function", "function": {"name": "log", "parameters": SCHEMA}}]}),
    "prompts": ("/v1/completions", {"prompt": [STORY, "A ship"], **LONG, "max_tokens": 70, "echo": True, "logprobs": 1}),
    "response": ("/v1/responses", {"input": THINK, "max_output_tokens": 400, **BUDGET, "tool_choice": "required",
                                   "parallel_tool_calls": False,
                                   "tools": [{"type": "function", "name": "log", "parameters": SCHEMA}]}),
    "message": ("/v1/messages", {"messages": THINK, "max_tokens": 400, **BUDGET,
                                 "tool_choice": {"type": "any", "disable_parallel_tool_use": True},
                                 "tools": [{"name": "log", "input_schema": SCHEMA}]}),
}
IDS = re.compile(r'(?<=id": ")[^"]+')


def request_of(kind, stream, **fields):
    path, body = KINDS[kind]
    body = {"model": "tiny", "temperature": 1, **body, "stream": stream, **fields}
    return path, {name: value for name, value in body.items() if stream or name != "stream_options"}


def by_choice(events):
    """The choices of one request take turns in any order."""
    return sorted(events, key=lambda event: event["choices"][0]["index"] if event.get("choices") else 1 << 30)


def without_keep_alives(events):
    """Also checks and removes the sequence numbers, which keep-alives shift."""
    numbers = [event.pop("sequence_number") for event in events if "sequence_number" in event]
    assert numbers == list(range(len(numbers))), numbers
    return [event for event in by_choice(events) if not is_idle(event)]


def comparable(events):
    """The events as text, without what differs between two undisturbed runs: times, reuse, signs of life, and the ids,
    of which only the pattern stays."""
    text = "\n".join(json.dumps(event, sort_keys=True) for event in without_keep_alives(events))
    text = re.sub(r'("(created|created_at|completed_at|cached_tokens|cache_\w+_tokens|input_tokens)": )[\d.]+', r"\g<1>0", text)
    ids = {}
    return IDS.sub(lambda found: str(ids.setdefault(found.group(), len(ids))), text)


class HandoverCase(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.plain, cls.recurrent = (os.path.join(folder.name, f"{name}.gguf") for name in ("plain", "recurrent"))
        hybrid_model.write(cls.recurrent, "qwen35", TEMPLATE)
        with mock.patch.object(hybrid_model, "ATTENDS", (True, True)):
            hybrid_model.write(cls.plain, "lfm2", TEMPLATE)

    def server(self, *args, model=None, port=0, context=8192):
        return self.enterContext(Server(model or self.plain, "--served-model-name", "tiny", "--threads", 1, "--ctx", context,
                                        "--kv-memory", "32M", "--kv-disk", "off", "--store-wait-ms", 20000, *args, port=port))

    def router(self, servers, *args, count=None):
        router = self.enterContext(Router(*(server.url for server in servers), "--policy", "round-robin", *args))
        self.wait_for_servers(router, count or len(servers))
        return router

    @staticmethod
    def wait_for_servers(router, count):
        wait_until(lambda: sum(one["works"] for one in router.request("GET", "/servers")[2]["servers"]) == count, "the servers")
