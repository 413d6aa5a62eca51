"""Constrained answers: what comes back always parses and validates, and `kvasir grammar` judges texts."""

import datetime
import json
import os
import re
import sys
import tempfile
import unittest
from typing import Annotated, Dict, List, Literal, Optional, Union

import openai
import pydantic

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from cli_harness import GEMMA, SMOLLM2, ProgramTest, kvasir, need, slim_model  # noqa: E402
from server_harness import Server, Stream, text_of  # noqa: E402
from support.schema_judge import violations  # noqa: E402


class Ingredient(pydantic.BaseModel):
    name: str = pydantic.Field(max_length=30)
    grams: int = pydantic.Field(ge=1, le=2000)


class Recipe(pydantic.BaseModel):
    title: str = pydantic.Field(min_length=3, max_length=40)
    course: Literal["starter", "main", "dessert"]
    ingredients: List[Ingredient] = pydantic.Field(min_length=1, max_length=3)
    vegan: bool
    note: Optional[str] = pydantic.Field(max_length=40)


class Event(pydantic.BaseModel):
    at: datetime.datetime
    guests: Dict[str, Union[int, None]] = pydantic.Field(max_length=3)
    price: Annotated[int, pydantic.Field(multiple_of=5, ge=0, le=95)]


# In the words of Pydantic, of Zod and of OpenAI's guide.
SCHEMAS = [
    Event.model_json_schema(),
    {"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object", "additionalProperties": False,
     "properties": {
         "email": {"type": "string", "format": "email", "maxLength": 40,
                   "pattern": r"^(?!\.)(?!.*\.\.)([A-Za-z0-9_'+\-\.]*)[A-Za-z0-9_+-]@([A-Za-z0-9][A-Za-z0-9\-]*\.)+"
                              r"[A-Za-z]{2,}$"},
         "shape": {"oneOf": [
             {"type": "object", "properties": {"kind": {"type": "string", "const": "circle"},
                                               "radius": {"type": "number", "exclusiveMinimum": 0, "maximum": 9}},
              "required": ["kind", "radius"], "additionalProperties": False},
             {"type": "object", "properties": {"kind": {"type": "string", "const": "point"}},
              "required": ["kind"], "additionalProperties": False}]}},
     "required": ["email", "shape"]},
    {"type": "object", "properties": {"list": {"$ref": "#/$defs/node"}}, "required": ["list"],
     "additionalProperties": False, "$defs": {"node": {
         "type": "object", "properties": {"value": {"enum": ["a", 2, None]},
                                          "next": {"anyOf": [{"$ref": "#/$defs/node"}, {"type": "null"}]}},
         "required": ["value", "next"], "additionalProperties": False}}},
    {"type": "object", "required": ["unit"], "additionalProperties": False,
     "properties": {name: {"type": ["string", "null"], "enum": ["F", "C"]} for name in ("unit", "other_unit")}}]

MESSAGES = [{"role": "user", "content": "Write a short recipe for pancakes as JSON."}]
FORMAT = {"type": "json_schema", "json_schema": {"name": "recipe", "schema": Recipe.model_json_schema()}}


class ConstrainedAnswersTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        # This model knows no JSON, so only the grammar makes its answers valid.
        cls.server = Server(slim_model(), "--ctx", "1024", "--speculate", "off")

    @classmethod
    def tearDownClass(cls):
        cls.server.kill()

    def recipes(self, server, **fields):
        reply = server.chat(MESSAGES, response_format=FORMAT, max_tokens=400, **fields)
        return [(choice["message"]["content"], choice["finish_reason"]) for choice in reply["choices"]]

    def test_the_openai_client_parses_answers(self):
        server = self.enterContext(Server(SMOLLM2, "--ctx", "1024"))
        client = openai.OpenAI(base_url=server.url + "/v1", api_key="none", max_retries=0, timeout=120)
        model = client.models.list().data[0].id
        reply = client.chat.completions.parse(model=model, messages=MESSAGES, response_format=Recipe, max_tokens=400,
                                              temperature=0)
        self.assertIsInstance(reply.choices[0].message.parsed, Recipe)
        self.assertEqual(reply.choices[0].finish_reason, "stop")

    def test_every_answer_validates_at_any_temperature(self):
        for temperature, seed in [(0.7, 1), (1.0, 2), (2.0, 3)]:
            for content, finish in self.recipes(self.server, temperature=temperature, seed=seed, n=4, logprobs=True,
                                                frequency_penalty=0.3, repetition_penalty=1.1):
                self.assertEqual(finish, "stop", content)
                Recipe.model_validate_json(content)

    def test_answers_convince_a_validator_that_is_not_ours(self):
        for schema in SCHEMAS:
            reply = self.server.complete("JSON: ", response_format={"type": "json_schema", "json_schema": {"schema": schema}},
                                         n=16, temperature=2.0, seed=1, max_tokens=120)
            done = [choice["text"] for choice in reply["choices"] if choice["finish_reason"] == "stop"]
            self.assertTrue(done, reply)
            for text in done:
                with self.subTest(text=text):
                    self.assertEqual(violations(schema, json.loads(text)), [])

    def test_the_reply_names_a_misspelled_keyword(self):
        schema = {"type": "object", "properties": {"a": {"type": "string", "maxLenght": 3, "widget": "line"}}}
        tool = {"type": "function", "function": {"name": "f", "parameters": schema}}
        for fields in ({"json_schema": schema}, {"tools": [tool], "tool_choice": "required"}):
            body = {"messages": MESSAGES, "max_tokens": 1, "kvasir": True, **fields}
            _, headers, reply = self.server.request("POST", "/v1/chat/completions", body)
            self.assertEqual(headers["X-Kvasir-Ignored-Keywords"], "maxLenght")
            self.assertRegex(reply["kvasir"]["ignored_fields"][0]["reason"], "#/properties/a/maxLenght .* maxLength")

    def test_an_answer_that_is_cut_says_so(self):
        reply = self.server.chat(MESSAGES, response_format=FORMAT, max_tokens=5)
        self.assertEqual(reply["choices"][0]["finish_reason"], "length")

    def test_a_stream_is_the_same_answer(self):
        body = {"messages": MESSAGES, "response_format": FORMAT, "temperature": 0, "max_tokens": 400}
        with Stream(self.server, "/v1/chat/completions", body) as stream:
            self.assertEqual(stream.open(), 200)
            self.assertEqual(text_of(stream.events()), self.recipes(self.server)[0])

    def test_speculation_and_strategies_change_no_answer(self):
        want = self.recipes(self.server, n=2, temperature=0.8, seed=5)
        for strategy in ["static", "paged"]:
            with Server(slim_model(), "--ctx", "1024", "--speculate", "ngram", "--kv-strategy", strategy) as server:
                self.assertEqual(self.recipes(server, n=2, temperature=0.8, seed=5), want, strategy)

    def test_other_notations(self):
        for fields, pattern in [
                ({"guided_choice": ["red", "blue"]}, "red|blue"),
                ({"guided_regex": "[A-Z]{2}-[0-9]{3}"}, "[A-Z]{2}-[0-9]{3}"),
                ({"grammar": 'root ::= "<" [a-z]{3,5} ">"'}, "<[a-z]{3,5}>"),
                ({"structured_outputs": {"json": {"type": "integer", "minimum": 10, "maximum": 99}}}, "[1-9][0-9]")]:
            with self.subTest(fields=fields):
                reply = self.server.complete("The answer is", max_tokens=20, **fields)["choices"][0]
                self.assertEqual(reply["finish_reason"], "stop")
                self.assertTrue(re.fullmatch(pattern, reply["text"]), reply["text"])


class GrammarCommandTest(ProgramTest):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = folder.name

    def write(self, name, text):
        path = os.path.join(self.folder, name)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
        return path

    def test_says_the_same_by_bytes_and_by_tokens(self):
        schema = self.write("schema.json", json.dumps(Recipe.model_json_schema()))
        gbnf = self.write("list.gbnf", 'root ::= "[" [0-9]+ (", " [0-9]+)* "]"')
        recipe = {"title": "Crêpes", "course": "main", "ingredients": [{"name": "Mehl \"405\"", "grams": 250}],
                  "vegan": False, "note": None}
        good = json.dumps(recipe, ensure_ascii=False)
        cases = [("--schema", schema, good, "accepted"), ("--schema", schema, good + "\n", "accepted"),
                 ("--schema", schema, json.dumps(recipe, indent=2), "accepted"),
                 ("--schema", schema, good[:40], "incomplete"), ("--schema", schema, "", "incomplete"),
                 ("--schema", schema, good.replace("main", "soup"),
                  f"rejected at byte {good.encode().index(b'main') + 1}"),
                 ("--schema", schema, good.replace("250", "2501"),
                  f"rejected at byte {good.encode().index(b'250') + 3}"),
                 ("--gbnf", gbnf, "[1, 22]", "accepted"), ("--gbnf", gbnf, "[1, 22", "incomplete"),
                 ("--gbnf", gbnf, "[1,22]", "rejected at byte 3"), ("--gbnf", gbnf, "[1]]", "rejected at byte 3")]
        models = [path for path in (SMOLLM2, GEMMA) if os.path.exists(path)]
        for kind, path, text, want in cases:
            for tokens in [[]] + [["--tokens", model] for model in models]:
                with self.subTest(text=text, tokens=tokens):
                    result = kvasir("grammar", kind, path, *tokens, stdin=text)
                    self.assertEqual(result.stdout.decode(), want + "\n", result.stderr)
                    self.assertEqual(result.returncode, 0 if want == "accepted" else 1)

    def test_a_text_without_quotes_may_have_whole_words_as_tokens(self):
        need(SMOLLM2)
        gbnf = self.write("tag.gbnf", 'root ::= text "</p>"\ntext ::= [^<]*')
        result = kvasir("grammar", "--gbnf", gbnf, "--tokens", SMOLLM2, stdin="hello wonderful world</p>")
        self.assertEqual(result.stdout, b"accepted\n", result.stderr)

    def test_refused_schemas_are_bad_input(self):
        schema = self.write("schema.json", '{"properties": {"a": {"uniqueItems": true}}}')
        self.fails("grammar", "--schema", schema, says="#/properties/a/uniqueItems is not supported")
        self.fails("grammar", "--schema", self.write("bad.json", "{"), says="not valid JSON")
        self.fails("grammar", "--gbnf", self.write("bad.gbnf", "root ::= x"), says="'x'")
        self.fails("grammar", says="--schema")


if __name__ == "__main__":
    unittest.main()
