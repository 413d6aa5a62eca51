"""openai: chat, parse(), tools, responses, embeddings."""

import openai
from client_harness import ADA, HELLO, QUESTION, WEATHER, ClientTest, Person

PARAMETERS = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"],
              "additionalProperties": False}


class OpenAiTest(ClientTest):
    def setUp(self):
        self.client = openai.OpenAI(base_url=self.url, api_key="none")
        self.addCleanup(self.client.close)

    def test_chat(self):
        messages = [{"role": "user", "content": "Hello"}]
        reply = self.client.chat.completions.create(model="gpt-4o", messages=messages)
        self.assertEqual(reply.choices[0].message.content, HELLO)
        with self.client.chat.completions.stream(model="gpt-4o", messages=messages) as stream:
            text = "".join(event.delta for event in stream if event.type == "content.delta")
        self.assertEqual(text, HELLO)

    def test_parse(self):
        reply = self.client.chat.completions.parse(
            model="gpt-4o", messages=[{"role": "user", "content": "Who is Ada?"}], response_format=Person)
        self.assertEqual(reply.choices[0].message.parsed, ADA)

    def test_tools(self):
        tools = [{"type": "function", "function": {"name": "get_weather", "parameters": PARAMETERS, "strict": True}}]
        messages = [{"role": "user", "content": QUESTION}]
        message = self.client.chat.completions.create(model="gpt-4o", messages=messages, tools=tools).choices[0].message
        self.assertEqual(message.tool_calls[0].function.name, "get_weather")
        messages += [message, {"role": "tool", "tool_call_id": message.tool_calls[0].id, "content": "21.5"}]
        reply = self.client.chat.completions.create(model="gpt-4o", messages=messages, tools=tools)
        self.assertEqual(reply.choices[0].message.content, WEATHER)

    def test_responses(self):
        self.assertEqual(self.client.responses.create(model="gpt-4o", input="Hello").output_text, HELLO)
        parsed = self.client.responses.parse(model="gpt-4o", input="Who is Ada?", text_format=Person)
        self.assertEqual(parsed.output_parsed, ADA)
        tools = [{"type": "function", "name": "get_weather", "parameters": PARAMETERS, "strict": True}]
        items = [{"role": "user", "content": QUESTION}]
        asked = self.client.responses.create(model="gpt-4o", input=items, tools=tools)
        self.assertEqual(asked.output[0].type, "function_call")
        items += asked.output
        items.append({"type": "function_call_output", "call_id": asked.output[0].call_id, "output": "21.5"})
        with self.client.responses.stream(model="gpt-4o", input=items, tools=tools) as stream:
            text = "".join(event.delta for event in stream if event.type == "response.output_text.delta")
        self.assertEqual(text, WEATHER)

    def test_embeddings(self):
        data = self.client.embeddings.create(model="scripted", input=["Good morning", "Good evening"]).data
        self.assertEqual([item.index for item in data], [0, 1])
        self.assertAlmostEqual(sum(x * x for x in data[0].embedding), 1, places=4)
