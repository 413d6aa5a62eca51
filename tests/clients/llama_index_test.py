"""llama-index: chat, structured output, an agent, embeddings."""

import asyncio

from client_harness import ADA, ANSWERS, HELLO, QUESTION, WEATHER, ClientTest, Person, call
from llama_index.core.agent.workflow import FunctionAgent
from llama_index.embeddings.openai_like import OpenAILikeEmbedding
from llama_index.llms.openai_like import OpenAILike


def get_weather(city: str) -> str:
    """The weather in a city."""
    return f"21.5 degrees in {city}"


class LlamaIndexTest(ClientTest):
    ANSWERS = {**ANSWERS, "Ada": call("Person", name="Ada", age=36)}

    def setUp(self):
        self.llm = OpenAILike(model="scripted", api_base=self.url, api_key="none", is_chat_model=True,
                              is_function_calling_model=True)

    def test_chat(self):
        self.assertEqual(self.llm.complete("Hello").text, HELLO)

    def test_structured_output(self):
        self.assertEqual(self.llm.as_structured_llm(Person).complete("Who is Ada?").raw, ADA)

    def test_agent(self):
        async def run():
            return await FunctionAgent(tools=[get_weather], llm=self.llm).run(QUESTION)

        self.assertEqual(str(asyncio.run(run())), WEATHER)

    def test_embeddings(self):
        embedding = OpenAILikeEmbedding(model_name="scripted", api_base=self.url, api_key="none")
        self.assert_embeds("Good morning", embedding.get_text_embedding("Good morning"))
