"""litellm: chat, streaming, tools, structured output, embeddings."""

import json
import os

from client_harness import ADA, HELLO, QUESTION, ClientTest, Person

os.environ["LITELLM_LOCAL_MODEL_COST_MAP"] = "True"  # Otherwise it looks for prices on the internet.
import litellm  # noqa: E402


class LiteLlmTest(ClientTest):
    def complete(self, text, **fields):
        return litellm.completion(model="openai/scripted", api_base=self.url, api_key="none",
                                  messages=[{"role": "user", "content": text}], **fields)

    def test_chat(self):
        self.assertEqual(self.complete("Hello").choices[0].message.content, HELLO)
        chunks = self.complete("Hello", stream=True)
        self.assertEqual("".join(chunk.choices[0].delta.content or "" for chunk in chunks), HELLO)

    def test_tools(self):
        tools = [{"type": "function", "function": {"name": "get_weather", "parameters": {
            "type": "object", "properties": {"city": {"type": "string"}}}}}]
        call = self.complete(QUESTION, tools=tools, tool_choice="required").choices[0].message.tool_calls[0]
        self.assertEqual(json.loads(call.function.arguments), {"city": "Oslo"})

    def test_structured_output(self):
        text = self.complete("Who is Ada?", response_format=Person).choices[0].message.content
        self.assertEqual(Person.model_validate_json(text), ADA)

    def test_embeddings(self):
        reply = litellm.embedding(model="openai/scripted", api_base=self.url, api_key="none", input=["Good morning"])
        self.assert_embeds("Good morning", reply.data[0]["embedding"])
