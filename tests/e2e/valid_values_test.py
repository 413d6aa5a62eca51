"""Every valid value can be written, unless a rule in docs/dev/TEXT_DESIGN.md excludes it. hypothesis-jsonschema makes the values."""

import json
import os
import re
import tempfile
import unittest

import hypothesis
from hypothesis import provisional, strategies
from hypothesis_jsonschema import from_schema

from cli_harness import kvasir

SEED = int(os.environ.get("KVASIR_TEST_SEED", 1))
INTEGER, STRING = {"type": "integer"}, {"type": "string"}
RECORD = {"type": "object", "properties": {"age": INTEGER, "why": STRING, "city": STRING, "name": STRING}}
CLOSED = {**RECORD, "additionalProperties": False}
SCHEMAS = [
    INTEGER, {"type": "number"}, {"type": "integer", "minimum": -2**63, "maximum": 2**64 - 1},
    {"type": "number", "minimum": 0}, {"type": "number", "exclusiveMinimum": 0, "exclusiveMaximum": 1},
    {"type": "number", "minimum": -2.5e-9, "maximum": 6.02e23}, {"type": "number", "not": {"enum": [0, 1.5]}},
    {"type": "integer", "multipleOf": 3600}, {"type": "number", "multipleOf": 0.25, "minimum": -1000, "maximum": 1000},
    *({"type": "string", "format": name} for name in
      "uri uri-reference hostname email ipv4 ipv6 uuid date time date-time json-pointer".split()),
    {"type": "string", "minLength": 2, "maxLength": 9}, {"type": "string", "pattern": "[a-z]+-[0-9]", "maxLength": 2000},
    {**RECORD, "required": ["name", "why"]}, {**RECORD, "required": ["name"], "additionalProperties": INTEGER},
    {**CLOSED, "minProperties": 2, "maxProperties": 3}, {**CLOSED, "dependencies": {"city": ["age"]}},
    {**CLOSED, "oneOf": [{"required": ["age"]}, {"required": ["city", "name"]}]},
    {**CLOSED, "patternProperties": {"^x-[a-z]+$": INTEGER, "^[a-z-]{3}$": {"type": "integer", "minimum": 0}}},
    {"type": "array", "items": {"enum": ["a", "b", 1, None]}, "uniqueItems": True},
    {"type": "integer", "oneOf": [{"minimum": 0}, {"maximum": 10}]}]
# The library's own links have neither ports nor paths.
FORMATS = {"uri": provisional.urls(), "uuid": strategies.uuids().map(str)}


def valid_values(schema):
    values = []

    @hypothesis.seed(SEED)
    @hypothesis.settings(max_examples=40, database=None, deadline=None, suppress_health_check=list(hypothesis.HealthCheck))
    @hypothesis.given(FORMATS[schema["format"]] if schema.get("format") in FORMATS else from_schema(schema))
    def collect(value):
        values.append(value)

    collect()
    return values


def as_written(schema, value):
    """Applies the rules for objects: no unlisted properties, and the required ones in the schema's order."""
    if not isinstance(value, dict):
        return value
    names = [name for name in value if name in schema["properties"] or "additionalProperties" in schema]
    required = [name for name in schema["properties"] if name in schema.get("required", [])]
    in_order = iter(required)
    return {name: value[name] for name in (next(in_order) if name in required else name for name in names)}


def is_excluded(schema, value):
    """The rules for long numbers, and for escapes under a pattern and in free names."""
    if isinstance(value, dict):
        return any(re.search(r'["\\\0-\x1f]', name) or is_excluded({}, member) for name, member in value.items())
    if isinstance(value, str):
        return ("pattern" in schema or "format" in schema) and re.search(r"[\0-\x07\x0b\x0e-\x1f]", value)
    return isinstance(value, int) and len(str(value if "multipleOf" in schema else abs(value))) > 24


class ValidValuesTest(unittest.TestCase):
    def test_each_is_accepted_or_excluded_by_a_documented_rule(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        hypothesis.configuration.set_hypothesis_home_dir(folder)
        path = os.path.join(folder, "schema.json")
        for schema in SCHEMAS:
            with self.subTest(schema=schema, seed=SEED):
                values = [as_written(schema, value) for value in valid_values(schema)]
                values = [value for value in values if not is_excluded(schema, value)]
                self.assertGreater(len(values), 10)
                with open(path, "w", encoding="utf-8") as file:
                    json.dump({"items": schema}, file)
                text = json.dumps(values, ensure_ascii=False).encode()
                result = kvasir("grammar", "--schema", path, stdin=text)
                end = int(result.stdout.split()[-1]) + 1 if b"byte" in result.stdout else 0
                self.assertEqual(result.stdout, b"accepted\n", result.stderr + text[:end][-200:])


if __name__ == "__main__":
    unittest.main()
