"""The table of decisions (src/protocol/field_table.h) has each request field of the vendors' SDKs, and a server does as it says."""
import collections
import functools
import json
import pathlib
import re
import typing
import unittest

import anthropic
import cohere
from support import byte_model
from support.models import decision_folders
import ollama
import openai
from support import sdk_types
import typing_extensions
from cli_harness import ROOT
from support.byte_model import WORK, serve
from support.models import vector_folders
from support.sdk_types import ABSENT

TABLE = pathlib.Path(ROOT, "src/protocol/field_table.h").read_text().split('R"(')[1].split(')";')[0]
QUESTION = {"role": "user", "content": "Why?"}
FUNCTION = {"name": "a", "parameters": {"type": "object"}}
SHORT = {"seed": 1, "temperature": 0, "max_tokens": 2}
# For each kind of request: its path, and a body that works.
REQUESTS = {
    "chat": ("/v1/chat/completions", {"messages": [QUESTION], **SHORT}),
    "completions": ("/v1/completions", {"prompt": "Why?", **SHORT}),
    "responses": ("/v1/responses", {"input": [QUESTION, {"role": "assistant", "content": "So."}, QUESTION], "store": False, **SHORT}),
    "messages": ("/v1/messages", {"messages": [QUESTION] * 2, **SHORT}),  # A new conversation must have tools that work.
    "count_tokens": ("/v1/messages/count_tokens", {"messages": [QUESTION]}),
    "decisions": ("/v1/decisions", {"input": [QUESTION], "questions": [{"type": "predicate", "instructions": "So?"}]}),
    "embeddings": ("/v1/embeddings", {"input": "Why?"}),
    "rerank": ("/v2/rerank", {"query": "a", "documents": ["b"]}),
    "infill": ("/infill", {"input_prefix": "a", **SHORT}),
    "prompt": ("/apply-template", {"messages": [QUESTION]}),
}
TOOLS = {"chat": [{"type": "function", "function": FUNCTION}], "responses": [{"type": "function", **FUNCTION}],
         "messages": [{"name": "a", "input_schema": {"type": "object"}}]}
TOOLS["count_tokens"] = TOOLS["messages"]
OTHER_OPTIONS = {"choices": {"value": "other"}, "levels": {"label": "other"}}
# It prints all that it gets, so whatever a reader passes on changes the prompt.
TEMPLATE = """{{ tools | tojson if tools }}{{ reasoning_effort }}{{ enable_thinking }}
{%- for m in messages %}{{ m.role }}{{ m.name }}{{ m.tool_call_id }}{{ m.reasoning_content }}{{ m.content }}
{%- for c in m.tool_calls or [] %}{{ c.id }}
{{- '<tool_call>\\n{"name": "' ~ c.function.name ~ '", "arguments": ' ~ (c.function.arguments | tojson) ~ '}\\n</tool_call>' }}
{%- endfor %}<|end|>{% endfor %}"""
# The effect of these shows only with another model or history. The tests on the right have one.
SHOWN_ELSEWHERE = {
    r"image_url(\.url)?$|<image>\.source<|\.oversized_image$": "image_requests_test.py, attachments_test.py",
    r"<clear_thinking_\d+>\.keep|^reasoning\.context$": "long_sessions_test.py",
    r"\.namespace$|\.defer_loading$": "agents_test.py",
    r"\.disable_parallel_tool_use$": "surfaces_test.py",
    r"^messages\.clear_at$": "messages_test.cc",
}


class Row(typing.NamedTuple):
    decision: str  # "read", "harmless", "refused" or "reader refuses".
    reason: str
    path: str
    condition: str  # "", "=A,B" or "!=A,B".

    def refuses(self, value):
        if not self.condition:
            return bool(value)
        return (str(value) in self.condition.lstrip("!=").split(",")) != self.condition.startswith("!")


@functools.cache
def rows_of(kind):
    rows, kinds, heading = [], [], ""
    for line in filter(None, TABLE.split("\n")):
        if line.startswith("["):
            kinds = line.strip("[]").split()
        elif not line.startswith(" "):
            heading = line
        elif kind in kinds:
            start = ""
            for word in line.split():
                if word.endswith(":"):
                    start = word[:-1] + "."
                else:
                    rows.append(Row(*heading.partition(": ")[::2], *re.fullmatch(r"([^!=]*)(.*)", start + word).groups()))
    return rows


@functools.cache
def expression(path):
    """Matches the paths that a row's path stands for."""
    steps = []
    for step in path.split("."):
        name, _, tags = step.rstrip(">").partition("<")
        choice = f"<(?:{'|'.join(map(re.escape, tags.split(',')))})>" if tags else "(?:<[^>]*>)?"
        steps.append(".+" if name == "*" else (name or ".+") + choice)
    return re.compile(r"\.".join(steps).replace(r".+\.", r"(?:.+\.)?", path.startswith("*.")))


@functools.cache
def is_inside_whole(kind, path):
    """Whether one decision covers an object around this field with all its members."""
    outer = path.rpartition(".")[0]
    wholes = [row.path.removesuffix(".*") for row in rows_of(kind) if row.path.endswith(".*") or (row.decision == "refused" and not row.condition.startswith("="))]
    return bool(outer) and (is_inside_whole(kind, outer) or any(expression(whole).fullmatch(outer) for whole in wholes))


@functools.cache
def rows_for(kind, path):
    """The most specific of the rows that name this field itself."""
    def rank(row):
        return row.path.count("<"), not row.path.endswith(".*")

    found = [row for row in rows_of(kind) if expression(row.path.removesuffix(".*")).fullmatch(path)]
    return [row for row in found if rank(row) == max(map(rank, found))]


@functools.cache
def fields_of(kind):
    return [field for request in sdk_types.REQUESTS[kind] for field in sdk_types.fields_of(request) if not is_inside_whole(kind, field.path)]


def undecided(kind, fields):
    """An object that the table does not name is decided by its members, but its "type" must be named."""
    rows, paths = rows_of(kind), {field.path for field in fields}
    tags = {tag for row in rows for names in re.findall(r"<(.*?)>", row.path) for tag in names.split(",")}
    holders = {path[:step.start()] for path in paths for step in re.finditer(r"\.", path)}

    def is_decided(path):
        place, _, tag = re.fullmatch(r"(.*?)(<([^>]*)>)?", path).groups()
        own = rows_for(kind, path)
        if any(row.path.endswith(".*") for row in own) or any(row.decision == "refused" and row.path in (place, place + ".type") for row in rows):
            return True
        return (tag is None or tag in tags) and bool(own or path in holders or any(other.startswith(path + "<") for other in paths))

    return sorted(path for path in paths if not is_decided(path))


def nested(path, value):
    return functools.reduce(lambda inner, name: {name: inner}, reversed(path.split(".")), value)


class TableTest(unittest.TestCase):
    maxDiff = None

    def test_each_field_of_the_packages_has_a_decision(self):
        for kind in sdk_types.REQUESTS:
            with self.subTest(kind):
                self.assertGreater(len(fields_of(kind)), 4)
                self.assertEqual(undecided(kind, fields_of(kind)), [], "decide on these in src/protocol/field_table.h")

    def test_each_field_of_ollamas_package_has_a_decision(self):
        def paths(kind, start=""):
            for name, member in kind.model_fields.items():
                inner = [each for each, _ in sdk_types.alternatives(member.annotation) if sdk_types.is_object(each) and each is not ollama.Image]
                yield from paths(inner[0], f"{start}{name}.") if inner else [start + name]

        for name in ("Chat", "Generate", "Embed", "Embeddings"):
            found = list(paths(getattr(ollama._types, f"{name}Request")))
            self.assertIn("options.num_ctx", found)
            kind = f"ollama_{name.lower()}"
            self.assertEqual([path for path in found if not rows_for(kind, path) and not is_inside_whole(kind, path)], [])

    def test_what_a_newer_package_adds_is_found(self):
        class Function(typing_extensions.TypedDict):
            name: str
            novelty: bool

        class Tool(typing_extensions.TypedDict):
            type: typing.Literal["function", "gadget"]
            function: Function

        class Request(typing_extensions.TypedDict):
            model: str
            tools: list[Tool]
            memory: str | None

        self.assertEqual(undecided("chat", sdk_types.fields_of(Request)), [
            "memory", "tools<function>.function.novelty", "tools<gadget>", "tools<gadget>.function.name", "tools<gadget>.function.novelty"])


class ServerTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.addClassCleanup(WORK.cleanup)
        template = pathlib.Path(WORK.name, "all.jinja")
        template.write_text(TEMPLATE)
        cls.server = cls.enterClassContext(serve(byte_model.model(context=2048), "--chat-template", template))
        judge = vector_folders.write(decision_folders.model("llama", TEMPLATE), pathlib.Path(WORK.name, "judge"))
        cls.judge = cls.enterClassContext(serve(judge))
        cls.reranker = cls.enterClassContext(serve(vector_folders.write(vector_folders.RERANKERS["one_label"], pathlib.Path(WORK.name, "reranker"))))

    def send(self, kind, fields):
        """Adds to a body that works. Items of a history stand between two questions."""
        path, body = REQUESTS[kind]
        body = body | fields
        for name in {"messages", "input"} & fields.keys():
            if isinstance(fields[name], list) and kind != "embeddings":
                body[name] = [QUESTION, *fields[name], QUESTION]
        for question in fields.get("questions", ()):  # With one option, the model would not be asked.
            body["questions"] = [question | {name: [*question[name], other] for name, other in OTHER_OPTIONS.items() if name in question}]
        if "tool_choice" in fields:
            body["tools"] = TOOLS[kind]
        if "stream_options" in fields and kind != "responses":
            body["stream"] = True
        server = {"rerank": self.reranker, "decisions": self.judge}.get(kind, self.server)
        status, _, reply = server.request("POST", path, body, {"X-Kvasir-Explain": "1"})
        return status, reply

    def result(self, kind, fields):
        """The status, and what the model has read and written."""
        status, reply = self.send(kind, fields)
        if status != 200 or isinstance(reply, str):
            return status, reply["error"]["message"] if status != 200 else reply.count('"usage":{')
        usage = reply.get("usage", reply)
        count = usage.get("input_tokens", usage.get("prompt_tokens")) + usage.get("cache_read_input_tokens", 0)
        answer = [reply.get(name) for name in ("choices", "content", "output", "answers", "data", "results")]
        return status, (count, re.sub(r'"(id|call_id|signature)": "[^"]*"', "", json.dumps(answer)))

    def decided(self, decision):
        """Kinds and paths, each with its fields."""
        found = collections.defaultdict(dict)
        for kind in sdk_types.REQUESTS.keys() - {"count_tokens"}:  # It has the reader of "messages".
            for field in fields_of(kind):
                if field.values and any(row.decision == decision for row in rows_for(kind, field.path)):
                    found[kind, field.path][json.dumps(field.body(field.values[0]))] = field
        self.assertGreater(len(found), 10)
        return sorted((kind, path, list(fields.values())) for (kind, path), fields in found.items())

    def has_effect(self, kind, field):
        plain = self.result(kind, field.body(ABSENT))
        # A reader that ignores a field cannot know that its value is wrong.
        if any(self.result(kind, field.body(value)) != plain for value in [*field.values, [[None]]]):
            return True
        # The reply names each field of the body itself that no reader has taken.
        return field.path.isidentifier() and field.path not in byte_model.ignored_in(self.send(kind, field.body(field.values[0]))[1])

    def test_fields_that_are_read_have_an_effect(self):
        idle = [f"{kind}: {path}" for kind, path, fields in self.decided("read")
                if not any(re.search(known, path) for known in SHOWN_ELSEWHERE) and not any(self.has_effect(kind, field) for field in fields)]
        self.assertEqual(idle, [])

    def test_harmless_fields_pass_and_change_nothing(self):
        for kind, path, fields in self.decided("harmless"):
            if kind == "decisions" and "<input_image>" in path:
                continue  # A decision about an image needs a vision model.
            refusals = [row for row in rows_for(kind, path) if row.decision == "refused"]
            for field in fields:
                with self.subTest(kind=kind, path=path):
                    values = [value for value in field.values if not any(row.refuses(value) for row in refusals)]
                    results = {self.result(kind, field.body(value)) for value in [*values, ABSENT]}
                    self.assertEqual([status for status, _ in results], [200], results)

    def test_what_a_reader_refuses_is_named(self):
        for kind, path, fields in self.decided("reader refuses"):
            with self.subTest(kind=kind, path=path):
                body = REQUESTS[kind][1] | fields[0].body(fields[0].values[-1])
                status, _, reply = (self.judge if kind == "decisions" else self.server).request("POST", REQUESTS[kind][0], body)
                self.assertEqual(status, 400)
                self.assertIn(path.rstrip(">").rpartition("<")[2].removeprefix("input_"), reply["error"]["message"])

    def test_refused_values_are_named_and_the_others_pass(self):
        for kind in REQUESTS:
            for row in (row for row in rows_of(kind) if row.decision == "refused"):
                listed = [int(word) if word.isdigit() else word for word in row.condition.lstrip("!=").split(",")]
                wrong, right = ([1, True, "x", ["x"], {"x": 1}], [False, 0, "", [], {}]) if not row.condition else (
                    (["x", 7], listed) if row.condition.startswith("!") else (listed + [["x", *listed]], ["x", ["x"]]))
                if (kind, row.path) == ("chat", "web_search_options"):  # An empty object asks for a search.
                    right.remove({})
                    wrong.append({})
                with self.subTest(kind=kind, path=row.path):
                    for value in wrong:
                        status, reply = self.send(kind, nested(row.path, value))
                        self.assertEqual(status, 400, value)
                        self.assertIn(f"'{row.path}': {row.reason} is not supported", reply["error"]["message"])
                    results = {self.result(kind, fields) if kind not in ("infill", "prompt") else self.send(kind, fields)[0]
                               for fields in [{}, *(nested(row.path, value) for value in [None, *right])]}
                    self.assertEqual(len(results), 1, results)

    def test_lists_of_tokens_and_calls_in_the_older_form_are_refused(self):
        for kind in ("responses", "messages"):
            for fields in ({"allowed_token_ids": [97]}, {"bad_words": ["a"]}):
                self.assertEqual(self.send(kind, fields)[0], 400, (kind, fields))
        self.assertEqual([self.send("chat", {"function_call": value})[0] for value in ("none", {"name": "a"})], [200, 400])

    def test_the_reply_tells_a_harmless_field_from_an_unknown_one(self):
        reply = self.send("messages", {"service_tier": "auto", "cache_control": {"type": "ephemeral"}, "novelty": 1, "mcp_servers": []})[1]
        self.assertEqual({each["field"]: each["reason"] for each in reply["kvasir"]["ignored_fields"]}, {
            "service_tier": "it concerns only the vendor's service", "cache_control": "prefix caching is automatic",
            "novelty": "this endpoint does not know the field"})

    def test_the_packages_get_the_refusals(self):
        messages = self.enterContext(anthropic.Anthropic(base_url=self.server.url, api_key="none")).beta.messages
        talk = {"model": "m", "messages": [QUESTION]}
        first = messages.create(**talk, max_tokens=1, thread={"type": "create"})
        with self.assertRaisesRegex(anthropic.BadRequestError, "'thread"):
            messages.create(**talk, max_tokens=1, thread={"type": "continue", "previous_message_id": first.id})
        with self.assertRaisesRegex(anthropic.BadRequestError, "'compaction'"):
            messages.create(**talk, max_tokens=1, compaction={"type": "summarize"})
        self.assertEqual(messages.count_tokens(**talk, compaction={"type": "summarize"}), messages.count_tokens(**talk))
        responses = self.enterContext(openai.OpenAI(base_url=self.server.url + "/v1", api_key="none")).responses
        with self.assertRaises(openai.BadRequestError) as caught:
            responses.create(model="m", input="a", include=["reasoning.encrypted_content", "message.output_text.logprobs"])
        self.assertEqual((caught.exception.param, caught.exception.code), ("include", "unsupported_parameter"))
        client = cohere.ClientV2(base_url=self.reranker.url, api_key="none")
        ranking = {"model": self.reranker.request("GET", "/v1/models")[2]["data"][0]["id"], "query": "a", "documents": ["b"]}
        self.assertEqual(len(client.rerank(**ranking, relevant_spans={"mode": "disabled"}).results), 1)
        with self.assertRaisesRegex(cohere.BadRequestError, "relevant_spans"):
            client.rerank(**ranking, relevant_spans={"mode": "enabled"})
        # No route receives Cohere's embeddings, so the table does not have their fields.
        with self.assertRaises(cohere.NotFoundError):
            client.embed(model="m", input_type="search_query", texts=["a"])


if __name__ == "__main__":
    unittest.main()
