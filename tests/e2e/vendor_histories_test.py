"""Every item and block that the request types of `openai` and `anthropic` allow is accepted, and its texts reach the model.

The samples are made from the types themselves, so a newer package brings its new types into the test.
KVASIR_TEST_TEMPLATES can name a folder with more chat templates.
"""

import collections.abc
import glob
import itertools
import json
import os
import re
import tempfile
import typing
import unittest

import anthropic.types.beta
import openai.types.chat
import openai.types.responses
import typing_extensions

from cli_harness import wait_until
from server_harness import Server
import scripted_model

CHAT, MESSAGES, RESPONSES = "/v1/chat/completions", "/v1/messages", "/v1/responses"
# Members without words for the model: ids, references to files, encrypted data, and notes for the client.
UNSHOWN = re.compile(r"(.*_)?id|encrypted_.*|signature|fingerprint|caller|(image|file|audio)_url|url|file_data|annotations|citations"
                     r"|logprobs|namespace|toolset_name|authorization|headers|domain_secrets")
# The same for one type or role. Templates decide whether they show past thoughts and the names of speakers.
UNSHOWN_IN = {"reasoning": "summary content", "thinking": "thinking", "redacted_thinking": "data", "base64": "data",
              "input_audio": "input_audio", "image_generation_call": "result", "function_call_output": "name",
              "system": "name", "developer": "name", "user": "name", "assistant": "name", "function": "name"}
NUMBERS = itertools.count()


def samples(kind, shown=True, outer=()):
    """Values of the type `kind` that have each of its alternatives. Strings that the model must see begin with "see"."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin in (typing_extensions.Required, typing.Annotated):
        return samples(arguments[0], shown, outer)
    if origin is typing.Literal:
        return list(arguments[:3])
    if origin is typing.Union:
        return [value for branch in arguments for value in samples(branch, shown, outer)]
    if origin is dict or kind is object:
        return [{"id": {"title": samples(str, shown)[0]}}]
    if origin is not None and issubclass(origin, collections.abc.Iterable):
        return [[value] for value in samples(arguments[0], shown, outer)]
    if typing_extensions.is_typeddict(kind):
        return [] if kind in outer else objects(kind, shown, (*outer, kind))
    if kind is str:
        return [f"{'see' if shown else 'not'}{next(NUMBERS):06}"]
    return [kind(1)] if kind in (int, float, bool) else []


def objects(kind, shown, outer):
    """One object with only the required members, and others with all members."""
    hints = typing_extensions.get_type_hints(kind, include_extras=True)
    tags = [tag for key in ("type", "role") if key in hints for tag in samples(hints[key], False) if isinstance(tag, str)]
    unshown = " ".join(UNSHOWN_IN.get(tag, "") for tag in tags).split()
    members = {key: values for key, hint in hints.items()
               if (values := samples(hint, shown and key not in unshown and not UNSHOWN.fullmatch(key), outer))}
    least = {key: values[0] for key, values in members.items() if typing.get_origin(hints[key]) is typing_extensions.Required}
    return [least, *({key: values[i % len(values)] for key, values in members.items()}
                     for i in range(max(map(len, members.values()), default=0)))]


def say(role, content):
    return {"role": role, "content": content}


def words(text):
    return set(re.findall(r"see\d{6}", text))


def prompts(server, path, items):
    """The prompt for each item between two messages of the user."""
    for number, item in enumerate(items):
        history = [say("user", "First."), item, say("user", "Last.")]
        body = {"input": history, "max_output_tokens": 1} if path == RESPONSES else {"messages": history, "max_tokens": 1}
        status, _, reply = server.request("POST", path, body, {"X-Request-Id": f"item{number}"})
        if status != 200:
            raise AssertionError(f"{item} is refused: {reply}")

    def whole_log():
        lines = [json.loads(line) for line in server.log_text().split("\n")[:-1] if '"prompt":' in line]
        return len(lines) == len(items) and {line["id"]: line["prompt"] for line in lines}

    logged = wait_until(whole_log, "the log")
    return [logged[f"item{number}"] for number in range(len(items))]


class VendorHistories(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.model = os.path.join(folder.name, "scripted.gguf")
        scripted_model.write(cls.model, {"": "Nothing more to be said."}, "<tool_call>")
        more = os.environ.get("KVASIR_TEST_TEMPLATES")
        cls.templates = [None, *(sorted(glob.glob(os.path.join(more, "*.jinja"))) if more else [])]

    def check(self, path, items):
        self.assertGreater(len(items), 20)
        for template in self.templates:
            options = ["--chat-template", template] if template else []
            with Server(self.model, "--kv-memory", "64M", "--kv-disk", "off", "--threads", 1, "--log-json", "--log-prompts",
                        *options) as server:
                for item, prompt in zip(items, prompts(server, path, items), strict=True):
                    with self.subTest(template=template, item=item):
                        sent = words(json.dumps(item))
                        is_cleared = item.get("clear_at") == "next_user_message"  # A user's message follows each item.
                        self.assertEqual(sent - words(prompt), sent if is_cleared else set())

    def test_chat(self):
        self.check(CHAT, samples(openai.types.chat.ChatCompletionMessageParam))

    def test_responses(self):
        items = samples(openai.types.responses.ResponseInputItemParam)
        self.check(RESPONSES, [item for item in items if item.get("type") != "item_reference" and item.keys() != {"id"}])

    def test_messages(self):
        # Anthropic's type allows a message that has only a role, but its API does not.
        items = [item for item in samples(anthropic.types.beta.BetaMessageParam) if len(item) > 1]
        cleared = [item for item in items if item.get("clear_at") == "next_user_message"]
        lasting = [item | {"clear_at": "never"} if item in cleared else item for item in items]
        # A function that a cleared message has added stays among the tools.
        self.check(MESSAGES, lasting + [item for item in cleared if "input_schema" not in json.dumps(item)])


if __name__ == "__main__":
    unittest.main()
