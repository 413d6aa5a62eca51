"""Schemas, tools and histories as client libraries write them."""

import itertools
import json
import os
import tempfile
import unittest
from unittest import mock

import jsonschema

from cli_harness import kvasir
from server_harness import Server
from support.schema_judge import violations
import scripted_model

CHAT, MESSAGES, RESPONSES, OLLAMA = PATHS = "/v1/chat/completions", "/v1/messages", "/v1/responses", "/api/chat"
# An optional choice, as OpenAI's guide writes it. Only the type names null.
CHOICE = {"type": ["string", "null"], "enum": ["cat", "dog"]}
STRING, NULL = {"type": "string"}, {"type": "null"}
DEFINITIONS = {"choice": CHOICE, "owner": {"type": "object", "properties": {"pet": CHOICE}}}
TO_CHOICE, TO_OWNER = {"$ref": "#/$defs/choice"}, {"$ref": "#/$defs/owner"}
NO_PET = {"properties": {"pet": NULL}, "required": ["pet"]}


def record(optional=(), **properties):
    return {"type": "object", "properties": properties, "required": [name for name in properties if name not in optional]}


class OptionalChoiceTest(unittest.TestCase):
    def setUp(self):
        self.path = os.path.join(self.enterContext(tempfile.TemporaryDirectory()), "schema.json")

    def check(self, schema, allowed=(), forbidden=()):
        """The grammar and the judge must both agree with the lists."""
        schema = schema | {"$defs": DEFINITIONS}
        with open(self.path, "w", encoding="utf-8") as file:
            json.dump(schema, file)
        for value in (*allowed, *forbidden):
            with self.subTest(schema=schema, value=value):
                result = kvasir("grammar", "--schema", self.path, stdin=json.dumps(value).encode())
                self.assertEqual(result.stderr, b"")
                self.assertEqual(result.stdout == b"accepted\n", value in allowed)
                self.assertEqual(not violations(schema, value), value in allowed)

    def test_a_required_one_may_be_null_at_any_depth(self):
        none, cat, fox = ({"pet": pet} for pet in (None, "cat", "fox"))
        self.assertFalse(jsonschema.Draft202012Validator(record(pet=CHOICE)).is_valid(none))
        for schema in (record(pet=CHOICE), record(pet=TO_CHOICE), record(pet={"allOf": [TO_CHOICE]}),
                       record(pet={"anyOf": [{"type": "integer"}, TO_CHOICE]}), record(pet={"oneOf": [CHOICE, NULL]}),
                       TO_OWNER | {"required": ["pet"]}, {"allOf": [{"required": ["pet"]}, TO_OWNER]},
                       {"anyOf": [STRING, record(pet=CHOICE)]}, {"required": ["pet"], "anyOf": [TO_OWNER]},
                       {"oneOf": [record(pet=CHOICE), record(pet=CHOICE | {"enum": ["owl"]})]},
                       {"if": {"type": "object"}, "then": record(pet=CHOICE), "type": "object"}):
            self.check(schema, [none, cat], [fox])
            self.check(record(all={"items": schema}), [{"all": [cat, none]}], [{"all": [fox]}])

    def test_everything_else_follows_the_standard(self):
        for schema in (record(["pet"], pet=CHOICE), record(pet=CHOICE | STRING), record(pet={"enum": ["cat"]}),
                       record(pet=CHOICE | STRING | {"nullable": True}), record(pet=CHOICE | {"const": "cat"}),
                       record(pet={"type": CHOICE["type"], "allOf": [{"enum": ["cat"]}]}), record(pet={"allOf": [CHOICE, STRING]}),
                       TO_OWNER | {"dependentRequired": {"pet": []}}, TO_OWNER | {"if": {"required": ["pet"]}, "then": {}}):
            self.check(schema, [{"pet": "cat"}], [{"pet": None}])
        self.check(CHOICE, ["cat"], [None])
        self.check(record(pets={"items": CHOICE}), [{"pets": ["cat"]}], [{"pets": [None]}])

    def test_a_definition_may_serve_a_required_and_an_optional_property(self):
        for shared, names in itertools.product((TO_CHOICE, {"anyOf": [TO_CHOICE]}), ("ab", "ba")):
            schema = record(["b"], **dict.fromkeys(names, shared))
            self.check(schema, [{"a": None, "b": "cat"}], [{"a": "cat", "b": None}])

    def test_conditions_see_the_null(self):
        for pet in (CHOICE, {"anyOf": [CHOICE]}):
            owner = record(["why"], pet=pet, why=STRING)
            self.check(owner | {"if": NO_PET, "then": {"required": ["why"]}},
                       [{"pet": None, "why": "x"}, {"pet": "cat"}], [{"pet": None}])
            self.check(owner | {"not": NO_PET}, [{"pet": "cat"}], [{"pet": None}])
            # Inside a condition, the enum wins.
            self.check(owner | {"if": record(pet=CHOICE), "else": {"required": ["why"]}},
                       [{"pet": None, "why": "x"}, {"pet": "cat"}], [{"pet": None}])
        late = record(owner=TO_OWNER | {"anyOf": [{"required": ["pet"]}]}) | {"not": record(owner=NO_PET)}
        self.check(late, [{"owner": {"pet": "cat"}}], [{"owner": {"pet": None}}])


def body_of(path, question, parameters, strict=False):
    """A request that offers the tool "find"."""
    talk, function = [{"role": "user", "content": question}], {"name": "find", "parameters": parameters, "strict": strict}
    tools = [{"type": "function", "function": function}]
    return {"model": "m"} | {
        CHAT: {"messages": talk, "max_tokens": 200, "temperature": 0, "tools": tools},
        MESSAGES: {"messages": talk, "max_tokens": 200, "temperature": 0,
                   "tools": [{"name": "find", "input_schema": parameters, "strict": strict}]},
        RESPONSES: {"input": talk, "max_output_tokens": 200, "temperature": 0, "tools": [{"type": "function", **function}]},
        OLLAMA: {"messages": talk, "stream": False, "options": {"temperature": 0, "num_predict": 200}, "tools": tools}}[path]


def arguments_in(path, reply):
    if path == MESSAGES:
        return reply["content"][0]["input"]
    if path == OLLAMA:
        return reply["message"]["tool_calls"][0]["function"]["arguments"]
    call = reply["output"][0] if path == RESPONSES else reply["choices"][0]["message"]["tool_calls"][0]["function"]
    return json.loads(call["arguments"])


class ScriptedTest(unittest.TestCase):
    ANSWERS, TEMPLATE = {}, scripted_model.TEMPLATE

    @classmethod
    def setUpClass(cls):
        model = os.path.join(cls.enterClassContext(tempfile.TemporaryDirectory()), "m.gguf")
        with mock.patch.object(scripted_model, "TEMPLATE", cls.TEMPLATE):
            scripted_model.write(model, cls.ANSWERS, "<tool_call>")
        cls.server = cls.enterClassContext(Server(model, "--kv-memory", "16M", "--ctx", 2048, "--threads", 1, "--kv-disk", "off"))

    def arguments(self, path, *args, **more):
        return arguments_in(path, self.server.post(path, body_of(path, *args, **more)))


class CallsInJsonTest(ScriptedTest):
    ANSWERS = {"answer": '{"pet":null}', "pet": '<tool_call>\n{"name": "find", "arguments": {"pet": null}}\n</tool_call>',
               "zip": '<tool_call>{"name":"find","arguments":{"zip":10115}}</tool_call>', "tool: ": "The tool said nothing."}

    def test_an_optional_choice_may_be_null_in_every_api(self):
        schema = record(pet=CHOICE)
        formats = {CHAT: {"response_format": {"type": "json_schema", "json_schema": {"name": "r", "schema": schema}}},
                   MESSAGES: {"output_config": {"format": {"type": "json_schema", "schema": schema}}},
                   RESPONSES: {"text": {"format": {"type": "json_schema", "name": "r", "schema": schema}}},
                   OLLAMA: {"format": schema}}
        for path in PATHS:
            self.assertEqual(self.arguments(path, "pet", schema, strict=True), {"pet": None}, path)
            reply = self.server.post(path, body_of(path, "answer", schema) | {"tools": []} | formats[path])
            self.assertIn(json.dumps(self.ANSWERS["answer"]), json.dumps(reply), path)

    def test_the_model_sees_the_schema_as_the_client_wrote_it(self):
        prompt = self.server.post("/apply-template", body_of(CHAT, "pet", record(pet=CHOICE), strict=True))["prompt"]
        self.assertIn('"enum": ["cat", "dog"]', prompt)

    def test_a_number_in_json_needs_no_type(self):
        self.assertEqual(self.arguments(OLLAMA, "zip", record(zip={})), {"zip": 10115})

    def test_only_ollamas_api_takes_the_types_that_its_clients_write(self):
        for kind, parameters in (("Function", record(zip={})), ("function", {"type": "", "properties": None, "required": None})):
            bodies = {path: body_of(path, "zip", parameters) for path in (OLLAMA, CHAT)}
            for body in bodies.values():
                body["tools"][0]["type"] = kind
            self.assertEqual(arguments_in(OLLAMA, self.server.post(OLLAMA, bodies[OLLAMA])), {"zip": 10115})
            self.assertEqual(self.server.request("POST", CHAT, bodies[CHAT])[0], 400)
        self.assertEqual(self.server.request("POST", OLLAMA, body_of(OLLAMA, "zip", STRING))[0], 400)

    def test_a_result_without_content_is_empty(self):
        call = {"id": "a1", "type": "function", "function": {"name": "find", "arguments": "{}"}}
        history = [{"role": "user", "content": "zip"}, {"role": "assistant", "tool_calls": [call]}]
        for content in ({}, {"content": None}, {"content": ""}):
            messages = [*history, {"role": "tool", "tool_call_id": "a1"} | content]
            reply = self.server.post(CHAT, body_of(CHAT, "", record()) | {"messages": messages})
            self.assertEqual(reply["choices"][0]["message"]["content"], self.ANSWERS["tool: "])
        self.assertEqual(self.server.request("POST", CHAT, {"messages": [{"role": "user"}]})[0], 400)


def in_tags(**texts):
    values = "".join(f"<parameter={name}>\n{text}\n</parameter>\n" for name, text in texts.items())
    return f"<tool_call>\n<function=find>\n{values}</function>\n</tool_call>"


class CallsInTagsTest(ScriptedTest):
    """As Qwen3.5 and Qwen3-Coder write them."""

    TEXTS = {"pet": "null", "risk": "None", "zip": "10115", "version": "1.10", "count": "7", "names": '["a", 2]', "sure": "true"}
    VALUES = {"pet": None, "risk": None, "zip": 10115, "version": 1.1, "count": 7, "names": ["a", 2], "sure": True}
    UNTYPED = {name: {} for name in TEXTS}
    ANSWERS = {"": in_tags(**TEXTS)}
    TEMPLATE = r"""{%- for tool in tools or [] %}{{ 'tool ' ~ (tool | tojson) ~ '\n' }}{% endfor -%}
{%- for m in messages %}{{ m.role ~ ':\n' ~ m.content }}
{%- for call in m.tool_calls or [] %}{{ ('' if loop.first else '\n') ~ '<tool_call>\n<function=' ~ call.function.name ~ '>\n' }}
{%- for name, value in call.function.arguments.items() %}{{ '<parameter=' ~ name ~ '>\n' ~ value ~ '\n</parameter>\n' }}{% endfor -%}
{{ '</function>\n</tool_call>' }}{% endfor -%}{{ '<|end|>\n' }}
{%- endfor -%}
{%- if add_generation_prompt %}{{ 'assistant:\n' }}{% set last = messages[-1] %}CHOICES{% endif -%}"""

    def test_the_null_of_an_optional_choice_is_no_string(self):
        # A choice that is spelled like null stays a choice.
        choices = self.UNTYPED | {"pet": CHOICE, "risk": CHOICE | {"enum": ["None", "High"]}}
        for path, strict in itertools.product(PATHS, (False, True)):
            arguments = self.arguments(path, "Go", record(**choices), strict=strict)
            self.assertEqual((arguments["pet"], arguments["risk"]), (None, "None"), path)
        self.assertEqual(self.arguments(CHAT, "Go", record(["pet"], **choices))["pet"], "null")

    def test_in_ollamas_api_a_number_needs_a_type(self):
        schema = record(**self.UNTYPED | {"version": {"type": "number, string"}, "count": {"type": "integer"}})
        self.assertEqual(self.arguments(OLLAMA, "Go", schema), self.VALUES | {"zip": "10115", "version": "1.10"})
        for path in (CHAT, MESSAGES, RESPONSES):
            self.assertEqual(self.arguments(path, "Go", schema), self.VALUES, path)

    def test_a_strict_tool_keeps_the_number_that_its_grammar_has_checked(self):
        schema = record(**self.UNTYPED | {"zip": {"not": STRING}})
        self.assertEqual(violations(schema, self.arguments(OLLAMA, "Go", schema, strict=True)), [])


if __name__ == "__main__":
    unittest.main()
