"""haystack-ai: chat, streaming, an agent with a tool, embeddings."""

from typing import Annotated

from client_harness import HELLO, QUESTION, WEATHER, ClientTest
from haystack.components.agents import Agent
from haystack.components.embedders import OpenAITextEmbedder
from haystack.components.generators.chat import OpenAIChatGenerator
from haystack.dataclasses import ChatMessage
from haystack.tools import tool
from haystack.utils import Secret

KEY = Secret.from_token("none")


@tool
def get_weather(city: Annotated[str, "The name of the city"]) -> str:
    """The weather in a city."""
    return f"21.5 degrees in {city}"


class HaystackTest(ClientTest):
    def generator(self, **fields):
        return OpenAIChatGenerator(api_key=KEY, model="scripted", api_base_url=self.url, **fields)

    def test_chat(self):
        hello = [ChatMessage.from_user("Hello")]
        self.assertEqual(self.generator().run(hello)["replies"][0].text, HELLO)
        pieces = []
        self.generator(streaming_callback=lambda chunk: pieces.append(chunk.content)).run(hello)
        self.assertEqual("".join(pieces), HELLO)

    def test_agent(self):
        answer = Agent(chat_generator=self.generator(), tools=[get_weather]).run([ChatMessage.from_user(QUESTION)])
        self.assertEqual(answer["messages"][-1].text, WEATHER)

    def test_embeddings(self):
        embedder = OpenAITextEmbedder(api_key=KEY, model="scripted", api_base_url=self.url)
        self.assert_embeds("Good morning", embedder.run("Good morning")["embedding"])
