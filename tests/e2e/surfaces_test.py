"""The server's other protocols with their real clients, and the fields that users of vLLM know."""

import functools
import json
import os
import sys
import tempfile
import time
import unittest

import anthropic
import openai
from pydantic import BaseModel

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from cli_harness import ROOT, SMOLLM2, need, wait_until  # noqa: E402
from server_harness import Server  # noqa: E402

sys.path.insert(0, os.path.join(ROOT, "tools"))
import scripted_model  # noqa: E402

MODEL = "SmolLM2-135M-Instruct.Q4_1"
GREEDY = {"temperature": 0}  # Anthropic's client has no argument for it.
SKY = [{"role": "user", "content": "Why is the sky blue?"}]


@functools.cache
def shared_server():
    need(SMOLLM2)
    return unittest.enterModuleContext(Server(SMOLLM2, "--kv-memory", "128M", "--api-key", "secret"))


class SurfacesTest(unittest.TestCase):
    """One server, which asks for a key, for all these tests."""

    @classmethod
    def setUpClass(cls):
        cls.server = shared_server()
        options = {"api_key": "secret", "max_retries": 0, "timeout": 300}
        cls.anthropic = cls.enterClassContext(anthropic.Anthropic(base_url=cls.server.url, **options))
        cls.openai = cls.enterClassContext(openai.OpenAI(base_url=cls.server.url + "/v1", **options))

    def chat(self, messages, **fields):
        """What chat completions say: every protocol must say the same."""
        reply = self.openai.chat.completions.create(model=MODEL, messages=messages, temperature=0, **fields)
        return reply.choices[0].message.content, reply.usage


class MessagesTest(SurfacesTest):
    def create(self, **fields):
        return self.anthropic.messages.create(
            **{"model": MODEL, "messages": SKY, "max_tokens": 12, "extra_body": GREEDY, **fields})

    def test_a_message_says_what_chat_says(self):
        system = "Answer like a pirate."
        text, usage = self.chat([{"role": "system", "content": system}, *SKY], max_tokens=12)
        for form in (system, [{"type": "text", "text": system, "cache_control": {"type": "ephemeral"}}]):
            message = self.create(system=form)
            self.assertEqual([(block.type, block.text) for block in message.content], [("text", text)])
            self.assertEqual((message.role, message.model, message.stop_reason), ("assistant", MODEL, "max_tokens"))
            total = message.usage.input_tokens + message.usage.cache_read_input_tokens
            self.assertEqual((total, message.usage.output_tokens), (usage.prompt_tokens, 12))
            self.assertGreater(message.usage.cache_read_input_tokens, 5)

    def test_a_stream_says_the_same(self):
        whole = self.create()
        with self.anthropic.messages.stream(model=MODEL, messages=SKY, max_tokens=12, extra_body=GREEDY) as stream:
            text = "".join(stream.text_stream)
            final = stream.get_final_message()
        self.assertEqual(text, whole.content[0].text)
        self.assertEqual((final.content[0].text, final.stop_reason), (text, "max_tokens"))
        self.assertEqual(final.usage.output_tokens, 12)
        events = [event.type for event in self.create(stream=True)]
        self.assertEqual(events[:2], ["message_start", "content_block_start"])
        self.assertEqual(events[-3:], ["content_block_stop", "message_delta", "message_stop"])

    def test_stop_sequences(self):
        counting = [{"role": "user", "content": "Count to 9"}, {"role": "assistant", "content": "1, 2,"}]
        full = self.create(messages=counting, max_tokens=16)
        self.assertIn("4", full.content[0].text, "the answer continues the assistant's words")
        cut = self.create(messages=counting, max_tokens=16, stop_sequences=["zebra", "4"])
        self.assertEqual((cut.stop_reason, cut.stop_sequence), ("stop_sequence", "4"))
        self.assertEqual(cut.content[0].text, full.content[0].text.split("4")[0])

    def test_tool_results_reach_the_prompt(self):
        conversation = [
            *SKY, {"role": "assistant", "content": [{"type": "tool_use", "id": "t1", "name": "look", "input": {}}]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "t1", "content": "a blue sky"}]}]
        count = lambda messages: self.anthropic.messages.count_tokens(model=MODEL, messages=messages).input_tokens
        self.assertGreater(count(conversation), count(SKY) + 5)
        used = self.create(messages=conversation).usage
        self.assertEqual(used.input_tokens + used.cache_read_input_tokens, count(conversation))

    def test_errors(self):
        with self.assertRaises(anthropic.BadRequestError) as caught:
            self.create(messages=[{"role": "user", "content": [{"type": "smell"}]}])
        error = caught.exception.body
        self.assertEqual((error["type"], error["error"]["type"]), ("error", "invalid_request_error"))
        self.assertIn("messages[0].content[0].type", error["error"]["message"])
        with self.assertRaises(anthropic.AuthenticationError):
            anthropic.Anthropic(base_url=self.server.url, api_key="wrong", max_retries=0).messages.create(
                model=MODEL, messages=SKY, max_tokens=1)
        bearer = anthropic.Anthropic(base_url=self.server.url, auth_token="secret", api_key=None, max_retries=0)
        self.assertEqual(bearer.messages.create(model=MODEL, messages=SKY, max_tokens=1).usage.output_tokens, 1)


class ResponsesTest(SurfacesTest):
    def create(self, **fields):
        return self.openai.responses.create(
            **{"model": MODEL, "input": "Why is the sky blue?", "temperature": 0, "max_output_tokens": 12, **fields})

    def test_a_response_says_what_chat_says(self):
        text, usage = self.chat([{"role": "system", "content": "Be brief."}, *SKY], max_tokens=12)
        for given in (SKY[0]["content"], SKY, [{"role": "user", "content": [
                {"type": "input_text", "text": SKY[0]["content"]}]}]):
            response = self.create(input=given, instructions="Be brief.")
            self.assertEqual(response.output_text, text)
            self.assertEqual((response.status, response.incomplete_details.reason), ("incomplete", "max_output_tokens"))
            self.assertEqual((response.usage.input_tokens, response.usage.output_tokens), (usage.prompt_tokens, 12))
            self.assertEqual(response.instructions, "Be brief.")

    def test_a_stream_says_the_same(self):
        whole = self.create()
        events = list(self.create(stream=True))
        self.assertEqual([event.sequence_number for event in events], list(range(len(events))))
        self.assertEqual("".join(event.delta for event in events if event.type == "response.output_text.delta"),
                         whole.output_text)
        self.assertEqual((events[0].type, events[-1].type), ("response.created", "response.incomplete"))
        self.assertEqual(events[-1].response.output_text, whole.output_text)
        with self.openai.responses.stream(model=MODEL, input=SKY, temperature=0, max_output_tokens=12) as stream:
            self.assertEqual([event.type for event in stream], [event.type for event in events])

    def test_an_answer_can_be_sent_back(self):
        first = self.create()
        second = self.create(input=[*SKY, *first.output, {"role": "user", "content": "And at night?"}])
        self.assertGreater(second.usage.input_tokens, first.usage.input_tokens + 12)
        with self.assertRaises(openai.BadRequestError) as caught:
            self.create(previous_response_id=self.create(store=False).id)
        self.assertEqual((caught.exception.param, caught.exception.code),
                         ("previous_response_id", "previous_response_not_found"))
        self.assertIn("whole conversation", caught.exception.message)


class Person(BaseModel):
    """What a structured answer describes."""

    name: str
    age: int


class GuaranteedTest(SurfacesTest):
    """The model would rather chat, but must answer with a call or in a format."""

    SCHEMA = {"type": "object", "properties": {"day": {"enum": ["friday", "saturday"]}, "guests": {"type": "integer"}},
              "required": ["day", "guests"], "additionalProperties": False}

    def test_messages(self):
        tools = [{"name": name, "input_schema": self.SCHEMA} for name in ("book", "cancel")]
        fields = {"model": MODEL, "messages": SKY, "max_tokens": 200, "extra_body": GREEDY}
        for choice, names in (({"type": "any"}, ("book", "cancel")), ({"type": "tool", "name": "cancel"}, ("cancel",))):
            choice["disable_parallel_tool_use"] = True
            with self.anthropic.messages.stream(tools=tools, tool_choice=choice, **fields) as stream:
                message = stream.get_final_message()
            call, = message.content
            self.assertEqual((message.stop_reason, call.type), ("tool_use", "tool_use"))
            self.assertIn(call.name, names)
            self.assertEqual(set(call.input), {"day", "guests"})
            self.assertIn(call.input["day"], ("friday", "saturday"))
        person = self.anthropic.messages.parse(output_format=Person, **fields).parsed_output
        self.assertIsInstance(person, Person)

    def test_responses(self):
        tools = [{"type": "function", "name": name, "parameters": self.SCHEMA, "strict": True} for name in ("book", "cancel")]
        fields = {"model": MODEL, "input": "Why is the sky blue?", "temperature": 0, "max_output_tokens": 200}
        for choice, names in (("required", ("book", "cancel")), ({"type": "function", "name": "cancel"}, ("cancel",))):
            with self.openai.responses.stream(tools=tools, tool_choice=choice, parallel_tool_calls=False, **fields) as stream:
                response = stream.get_final_response()
            call, = response.output
            self.assertEqual((response.status, call.type), ("completed", "function_call"))
            self.assertIn(call.name, names)
            self.assertIn(json.loads(call.arguments)["day"], ("friday", "saturday"))
        self.assertIsInstance(self.openai.responses.parse(text_format=Person, **fields).output_parsed, Person)
        with self.assertRaises(openai.BadRequestError) as caught:
            self.openai.responses.create(text={"format": {"type": "json_schema", "name": "n", "schema": {"not": {}}}}, **fields)
        self.assertEqual(caught.exception.param.split(".")[0], "text")


class EmbeddingsTest(SurfacesTest):
    def embed(self, texts, **fields):
        reply = self.openai.embeddings.create(model=MODEL, input=texts, **fields)
        return [item.embedding for item in reply.data]

    def test_vectors(self):
        texts = ["The sky is blue today.", "The sky is blue today!", "Interest rates were raised by the bank."]
        together = self.embed(texts)  # The client asks for base64.
        self.assertEqual([len(vector) for vector in together], [576] * 3)
        dot = lambda a, b: sum(x * y for x, y in zip(a, b))
        for text, vector in zip(texts, together):
            self.assertAlmostEqual(dot(vector, vector), 1.0, places=5)
            self.assertEqual(self.embed(text), [vector], "it must not depend on what else is asked")
        self.assertGreater(dot(together[0], together[1]), dot(together[0], together[2]))

    def test_forms(self):
        text = "The sky is blue."
        whole, = self.embed(text)
        reply = self.openai.embeddings.create(model=MODEL, input=text, encoding_format="float")
        for number, same in zip(reply.data[0].embedding, whole):
            self.assertAlmostEqual(number, same, places=7)
        ids = self.server.post("/tokenize", {"content": text}, {"Authorization": "Bearer secret"})["tokens"]
        self.assertEqual(self.embed([ids], extra_body={"add_special_tokens": False}), [whole])
        self.assertEqual(reply.usage.prompt_tokens, len(ids))
        short, = self.embed(text, dimensions=64)
        self.assertEqual(len(short), 64)
        self.assertAlmostEqual(short[0] / short[1], whole[0] / whole[1], places=3)
        with self.assertRaises(openai.BadRequestError) as caught:
            self.embed(text, dimensions=577)
        self.assertEqual(caught.exception.param, "dimensions")
        with self.assertRaises(openai.BadRequestError) as caught:
            self.embed([text, ""])
        self.assertEqual(caught.exception.param, "input[1]")


class VllmTest(SurfacesTest):
    def test_token_ids(self):
        for stream in (False, True):
            fields = {"model": MODEL, "temperature": 0, "max_tokens": 5, "stream": stream,
                      "extra_body": {"return_token_ids": True}}
            chat = self.openai.chat.completions.create(messages=SKY, **fields)
            text = self.openai.completions.create(prompt="The sky is", **fields)
            if stream:
                chat, text = list(chat), list(text)
                self.assertGreater(len(chat[0].prompt_token_ids), 5)
                self.assertEqual(len(text[0].choices[0].prompt_token_ids), 3)
                for events in (chat, text):
                    ids = [i for event in events for i in getattr(event.choices[0], "token_ids", [])]
                    self.assertEqual(len(ids), 5)
            else:
                self.assertEqual(len(chat.prompt_token_ids), chat.usage.prompt_tokens)
                self.assertEqual(len(chat.choices[0].token_ids), 5)
                self.assertEqual(len(text.choices[0].prompt_token_ids), 3)

    def test_usage_in_every_event(self):
        events = list(self.openai.chat.completions.create(
            model=MODEL, messages=SKY, temperature=0, max_tokens=5, stream=True,
            stream_options={"include_usage": True, "continuous_usage_stats": True}))
        counts = [event.usage.completion_tokens for event in events]
        self.assertEqual((counts, counts[0], counts[-1]), (sorted(counts), 0, 5))
        self.assertEqual({event.usage.prompt_tokens for event in events}, {events[-1].usage.prompt_tokens})
        self.assertEqual(events[0].usage.prompt_tokens_details, events[-1].usage.prompt_tokens_details)

    def test_prompt_logprobs(self):
        prompt = "The sky is blue because"
        echo = self.openai.completions.create(model=MODEL, prompt=prompt, max_tokens=1, logprobs=1, seed=1, echo=True)
        reply = self.openai.completions.create(model=MODEL, prompt=prompt, max_tokens=1, logprobs=1, seed=1,
                                               extra_body={"prompt_logprobs": 2})
        first, *others = reply.choices[0].prompt_logprobs
        self.assertIsNone(first)
        for tokens, log_prob, name in zip(others, echo.choices[0].logprobs.token_logprobs[1:],
                                          echo.choices[0].logprobs.tokens[1:], strict=False):
            own = next(iter(tokens.values()))
            self.assertEqual((own["logprob"], own["decoded_token"]), (log_prob, name))
            self.assertIn(len(tokens), (2, 3))
            self.assertEqual(own["rank"] <= 2, len(tokens) == 2)
        self.assertLessEqual(len(reply.choices[0].logprobs.top_logprobs[0]), 2)
        chat = self.openai.chat.completions.create(model=MODEL, messages=SKY, max_tokens=1,
                                                   extra_body={"prompt_logprobs": 0})
        self.assertEqual(len(chat.prompt_logprobs), chat.usage.prompt_tokens)
        with self.assertRaises(openai.BadRequestError):
            self.openai.completions.create(model=MODEL, prompt=prompt, stream=True, extra_body={"prompt_logprobs": 0})

    def test_tokenizer(self):
        key = {"Authorization": "Bearer secret"}
        reply = self.server.post("/tokenize", {"messages": SKY}, key)
        self.assertEqual(reply["count"], self.chat(SKY, max_tokens=1)[1].prompt_tokens)
        status, _, about = self.server.request("GET", "/tokenizer_info", headers=key)
        self.assertEqual((status, about["vocab_size"], about["eos_token"]), (200, 49152, "<|im_end|>"))
        self.assertIn("im_start", about["chat_template"])

    def test_metrics_of_vllms_dashboard(self):
        def metrics():
            return self.server.request("GET", "/metrics", headers={"Authorization": "Bearer secret"})[2]

        self.chat(SKY, max_tokens=3)
        wait_until(lambda: "\nvllm:request_success_total{" in metrics(), "the count, which follows the reply")
        text = metrics()
        label = f'{{model_name="{MODEL}"'
        for name in ("e2e_request_latency_seconds", "inter_token_latency_seconds", "request_time_per_output_token_seconds",
                     "time_to_first_token_seconds", "request_prompt_tokens", "request_generation_tokens"):
            self.assertIn(f"\nvllm:{name}_bucket{label},le=", text)
        for name in ("prompt_tokens_total", "generation_tokens_total", "num_requests_running", "num_requests_waiting",
                     "kv_cache_usage_perc", "request_success_total", "request_queue_time_seconds_sum",
                     "request_prefill_time_seconds_sum", "request_decode_time_seconds_sum",
                     "request_max_num_generation_tokens_sum"):
            self.assertIn(f"\nvllm:{name}{label}", text)


CALL = '<tool_call>\n{"name": "get_weather", "arguments": {"city": "Oslo"}}\n</tool_call>'
ANSWERS = {"weather": f"<think>\nI have to look.\n</think>\n\nOne moment.\n{CALL}", "tool: 21.5": "It is mild in Oslo today.",
           "": "Nothing to say about this."}
SCHEMA = {"type": "object", "properties": {"city": {"type": "string"}}}


class ToolsTest(unittest.TestCase):
    """Thoughts and tool calls of a model that says what the test wants."""

    @classmethod
    def setUpClass(cls):
        cls.folder = tempfile.TemporaryDirectory()
        path = os.path.join(cls.folder.name, "scripted.gguf")
        scripted_model.write(path, ANSWERS, "<tool_call> </think>")
        cls.server = Server(path, "--kv-memory", "64M")
        cls.anthropic = anthropic.Anthropic(base_url=cls.server.url, api_key="x", max_retries=0, timeout=120)
        cls.openai = openai.OpenAI(base_url=cls.server.url + "/v1", api_key="x", max_retries=0, timeout=120)

    @classmethod
    def tearDownClass(cls):
        cls.anthropic.close()
        cls.openai.close()
        cls.server.kill()
        cls.folder.cleanup()

    def test_messages(self):
        question = [{"role": "user", "content": "weather?"}]
        fields = {"model": "any", "max_tokens": 32000, "extra_body": GREEDY,
                  "tools": [{"name": "get_weather", "input_schema": SCHEMA}]}
        whole = self.anthropic.messages.create(messages=question, **fields)
        self.assertEqual(whole.stop_reason, "tool_use")
        self.assertEqual([block.type for block in whole.content], ["thinking", "text", "tool_use"])
        thinking, text, call = whole.content
        self.assertEqual((thinking.thinking.strip(), text.text.strip()), ("I have to look.", "One moment."))
        self.assertEqual((call.name, call.input), ("get_weather", {"city": "Oslo"}))
        with self.anthropic.messages.stream(messages=question, **fields) as stream:
            streamed = stream.get_final_message()
        said = lambda message: [{**block.to_dict(), "id": None} for block in message.content]
        self.assertEqual((said(streamed), streamed.stop_reason), (said(whole), "tool_use"))
        result = {"type": "tool_result", "tool_use_id": call.id, "content": "21.5"}
        end = self.anthropic.messages.create(
            messages=[*question, {"role": "assistant", "content": whole.content}, {"role": "user", "content": [result]}],
            **fields)
        self.assertEqual((end.content[0].text, end.stop_reason), (ANSWERS["tool: 21.5"], "end_turn"))

    def test_responses(self):
        fields = {"model": "any", "temperature": 0,
                  "tools": [{"type": "function", "name": "get_weather", "parameters": SCHEMA, "strict": False}]}
        whole = self.openai.responses.create(input="weather?", **fields)
        self.assertEqual([item.type for item in whole.output], ["reasoning", "message", "function_call"])
        reasoning, message, call = whole.output
        self.assertEqual(reasoning.content[0].text.strip(), "I have to look.")
        self.assertEqual(message.content[0].text.strip(), "One moment.")
        self.assertEqual((call.name, json.loads(call.arguments)), ("get_weather", {"city": "Oslo"}))
        with self.openai.responses.stream(input="weather?", **fields) as stream:
            events = list(stream)
            streamed = stream.get_final_response()
        said = lambda response: [(item.type, item.arguments if item.type == "function_call" else item.content[0].text)
                                 for item in response.output]
        self.assertEqual(said(streamed), said(whole))
        arguments = "".join(event.delta for event in events if event.type == "response.function_call_arguments.delta")
        self.assertEqual(arguments, call.arguments)
        end = self.openai.responses.create(
            input=[{"role": "user", "content": "weather?"}, *whole.output,
                   {"type": "function_call_output", "call_id": call.call_id, "output": "21.5"}], **fields)
        self.assertEqual((end.output_text, end.status), (ANSWERS["tool: 21.5"], "completed"))


class ModelFileTest(unittest.TestCase):
    def test_recommended_sampling(self):
        one = scripted_model.field("general.sampling.top_k", scripted_model.I32, 1)
        for more in ([one], []):
            with tempfile.TemporaryDirectory() as folder:
                path = os.path.join(folder, "recommends.gguf")
                scripted_model.write(path, {"": "Nothing to say."}, "", more)
                with Server(path, "--kv-memory", "64M") as server:
                    # After this token, many others are equally probable.
                    wild = {"prompt": [65], "max_tokens": 8, "temperature": 2, "top_p": 1, "min_p": 0}
                    texts = {server.post("/v1/completions", {**wild, "seed": seed})["choices"][0]["text"] for seed in range(8)}
                    self.assertEqual(len(texts) == 1, bool(more), texts)

    def test_pooling_and_the_date(self):
        mean = scripted_model.field("llama.pooling_type", scripted_model.U32, 1)
        with tempfile.TemporaryDirectory() as folder:
            path = os.path.join(folder, "mean.gguf")
            scripted_model.write(path, {"": "Nothing to say."}, "-#}{{ date_string }}{#-", [mean])
            with Server(path, "--kv-memory", "64M") as server:
                # The hidden states of this model have the same length, and each depends on one token only.
                reply = server.post("/v1/embeddings", {"input": [[65], [66], [67], [65, 66, 67]], "add_special_tokens": False})
                *single, together = [item["embedding"] for item in reply["data"]]
                total = [sum(numbers) for numbers in zip(*single)]
                length = sum(x * x for x in total) ** 0.5
                for number, expected in zip(together, total):
                    self.assertAlmostEqual(number, expected / length, places=5)
                prompt = server.post("/apply-template", {"messages": SKY})["prompt"]
                self.assertIn(time.strftime("%b %Y"), prompt)


if __name__ == "__main__":
    unittest.main()
