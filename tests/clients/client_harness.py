"""What the client tests share: a server whose model says what the test wants, so that only the protocol is tested."""

import json
import os
import sys
import tempfile
import unittest

from pydantic import BaseModel

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
sys.path[:0] = [os.path.join(ROOT, "tests", "e2e"), os.path.join(ROOT, "tools")]
import scripted_model  # noqa: E402
from server_harness import Server  # noqa: E402

QUESTION = "What is the weather in Oslo?"
WEATHER = "It is 21.5 degrees in Oslo now."
HELLO = "Good morning to you all."


class Person(BaseModel):
    """A person."""

    name: str
    age: int


ADA = Person(name="Ada", age=36)


def call(tool, **arguments):
    """A tool call as the model writes it."""
    return f"<tool_call>\n{json.dumps({'name': tool, 'arguments': arguments})}\n</tool_call>"


# By a text in the last message. Only the texts of tools are in messages with the role "tool".
ANSWERS = {"Ada": '{"name": "Ada", "age": 36}', "weather": call("get_weather", city="Oslo"), "tool: 21.5": WEATHER,
           "": HELLO}


class ClientTest(unittest.TestCase):
    ANSWERS = ANSWERS

    @classmethod
    def setUpClass(cls):
        cls.folder = tempfile.TemporaryDirectory()
        path = os.path.join(cls.folder.name, "scripted.gguf")
        scripted_model.write(path, cls.ANSWERS, "<tool_call>")
        cls.server = Server(path, "--kv-memory", "64M")
        cls.root = cls.server.url
        cls.url = cls.root + "/v1"

    @classmethod
    def tearDownClass(cls):
        cls.server.kill()
        cls.folder.cleanup()

    def assert_embeds(self, text, embedding):
        """The library returns the numbers that the server gives to a plain HTTP request."""
        wanted = self.server.post("/v1/embeddings", {"input": text})["data"][0]["embedding"]
        self.assertAlmostEqual(sum(x * x for x in embedding), 1, places=4)
        for got, number in zip(embedding, wanted, strict=True):
            self.assertAlmostEqual(got, number, places=6)
