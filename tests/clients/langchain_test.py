"""langchain-openai: chat, with_structured_output, bind_tools, an agent, embeddings."""

from client_harness import ADA, HELLO, QUESTION, WEATHER, ClientTest, Person
from langchain.agents import create_agent
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI, OpenAIEmbeddings


@tool
def get_weather(city: str) -> str:
    """The weather in a city."""
    return f"21.5 degrees in {city}"


class LangChainTest(ClientTest):
    def setUp(self):
        self.llm = ChatOpenAI(model="scripted", base_url=self.url, api_key="none")

    def test_chat(self):
        self.assertEqual(self.llm.invoke("Hello").content, HELLO)
        self.assertEqual("".join(chunk.content for chunk in self.llm.stream("Hello")), HELLO)

    def test_structured_output(self):
        self.assertEqual(self.llm.with_structured_output(Person).invoke("Who is Ada?"), ADA)

    def test_bind_tools(self):
        calls = self.llm.bind_tools([get_weather]).invoke(QUESTION).tool_calls
        self.assertEqual([(call["name"], call["args"]) for call in calls], [("get_weather", {"city": "Oslo"})])

    def test_agent(self):
        agent = create_agent(self.llm, [get_weather])
        answer = agent.invoke({"messages": [{"role": "user", "content": QUESTION}]})
        self.assertEqual(answer["messages"][-1].content, WEATHER)

    def test_embeddings(self):
        embeddings = OpenAIEmbeddings(model="scripted", base_url=self.url, api_key="none", check_embedding_ctx_length=False)
        self.assert_embeds("Good morning", embeddings.embed_query("Good morning"))
