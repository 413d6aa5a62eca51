"""Less waiting: the next turn is read ahead, prewarms and stops wait for the stores, `run` uses the disk, and progress is shown."""

import json
import os
import pathlib
import re
import signal
import tempfile
import unittest

import anthropic
from support.models import image_folder
import openai
from cli_harness import ProgramTest, Terminal, clean_environment, small_model, wait_until
from server_harness import Server, Stream
from support.fault_proxy import TcpProxy
from support.models import thinking_model
from support.states import cached, message, text
from support.stores import Node
import hybrid_model
import scripted_model

SMALL = ["--threads", "1", "--kv-memory", "32M", "--speculate", "off"]
READ, USED = "kvasir_read_ahead_tokens_total", "kvasir_read_ahead_used_tokens_total"
# Both models have one token for each byte. Answers before the user's last message lose their beginning, as they lose thoughts.
REWRITING = (
    "{% set seen = namespace(user=0) %}{% for m in messages %}{% if m.role == 'user' %}{% set seen.user = loop.index %}"
    "{% endif %}{% endfor %}{% for m in messages %}<|im_start|>{{ m.role }}\n"
    "{{ 'Hmm. ' if m.role == 'assistant' and loop.index > seen.user }}{{ m.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\nHmm. {% endif %}")
QUESTION = "And then?"
AFTER_PREDICTION = len(QUESTION) + len("<\n<assistant\nHmm. ")
LETTERS = {"logit_bias": {str(ord(letter)): 30 for letter in "abcdefgh"}}
FOLDER = tempfile.TemporaryDirectory()
unittest.addModuleCleanup(FOLDER.cleanup)


def path_of(name, content=None):
    path = os.path.join(FOLDER.name, name)
    if content is not None:
        with open(path, "w", encoding="utf-8") as file:
            file.write(content)
    return path


def setUpModule():
    hybrid_model.write(path_of("states.gguf"), "qwen35", REWRITING)
    thinking_model.write(path_of("thinks.gguf"), thinking_model.FORMS["tags"])


def serve(*args, model="states.gguf", read_ahead="on"):
    return Server(path_of(model), *SMALL, "--read-ahead", read_ahead, *args)


def wait_until_read(server, before=0, least=1):
    wait_until(lambda: server.metrics()[READ] >= before + least, "reading ahead")


def agent_turn(seed):
    """A question, and a round of a tool with a long result."""
    call = {"id": "call00001", "type": "function", "function": {"name": "read", "arguments": "{}"}}
    return [message("user", text(seed, 100)), {"role": "assistant", "content": "", "tool_calls": [call]},
            {"role": "tool", "tool_call_id": "call00001", "content": text(seed + 1, 600)}]


class ReadAheadTest(ProgramTest):
    def test_a_turn_with_tools_is_read_ahead_for_a_model_with_states(self):
        with serve() as server, serve(read_ahead="off") as plain:
            chat = []
            for seed in (1, 3):
                chat += agent_turn(seed)
                before = server.metrics()[READ]
                first, same = (each.chat(chat, max_tokens=40, **LETTERS) for each in (server, plain))
                self.assertEqual(first["choices"], same["choices"])
                chat.append(first["choices"][0]["message"])
                wait_until(lambda: server.post("/v1/kv/find", {"messages": [*chat, message("user", QUESTION)]})["cached_tokens"]
                           ["memory"] > first["usage"]["total_tokens"] - 32, "the next turn")
                self.assertGreater(server.metrics()[READ], before + 600)
            fast, slow = (each.chat([*chat, message("user", QUESTION)], max_tokens=8, logprobs=True) for each in (server, plain))
            self.assertEqual(fast["choices"], slow["choices"])
            self.assertLessEqual(fast["usage"]["prompt_tokens"] - AFTER_PREDICTION - cached(fast), 32)
            self.assertGreater(cached(fast), cached(slow) + 600)
            self.assertGreater(server.metrics()[USED], 1200)
            self.assertEqual(plain.metrics()[READ], 0)

    def test_a_call_that_the_template_spells_differently_is_read_while_the_tool_runs(self):
        call = '<tool_call>{"name":"save","arguments":{"text":"%s"}}</tool_call>' % text(1, 300)
        scripted_model.write(path_of("calls.gguf"), {"": call}, "<tool_call>")
        tools = [{"type": "function", "function": {"name": "save", "parameters": {"type": "object"}}}]
        with serve(model="calls.gguf") as server:
            said = server.chat("Hi", tools=tools, max_tokens=400)["choices"][0]["message"]
            chat = [message("user", "Hi"), said, {"role": "tool", "tool_call_id": said["tool_calls"][0]["id"], "content": "Saved."}]
            wait_until_read(server, least=300)
            reply = server.chat(chat, tools=tools, max_tokens=1)
            self.assertLess(reply["usage"]["prompt_tokens"] - cached(reply), 100)

    def test_all_protocols_return_their_thoughts_to_a_template_that_drops_them(self):
        template = path_of("drops.jinja", thinking_model.TURNS.replace("NEW", "<|reply|>").replace(
            "PAST", "<|reply|>{{ m.content.split('</think>')[-1] }}" + "." * 60))
        with serve("--chat-template", template, model="thinks.gguf") as server:
            gpt = self.enterContext(openai.OpenAI(base_url=server.url + "/v1", api_key="-"))
            claude = self.enterContext(anthropic.Anthropic(base_url=server.url, api_key="-"))

            def completions(chat):
                reply = gpt.chat.completions.create(model="m", messages=chat, temperature=0)
                return [reply.choices[0].message], reply.usage.prompt_tokens - reply.usage.prompt_tokens_details.cached_tokens

            def responses(chat):
                reply = gpt.responses.create(model="m", input=chat, temperature=0)
                return reply.output, reply.usage.input_tokens - reply.usage.input_tokens_details.cached_tokens

            def messages(chat):
                with claude.messages.stream(model="m", messages=chat, max_tokens=99, extra_body={"temperature": 0}) as stream:
                    reply = stream.get_final_message()
                return [message("assistant", reply.content)], reply.usage.input_tokens + (reply.usage.cache_creation_input_tokens or 0)

            def ollama_chat(chat):
                reply = server.post("/api/chat", {"model": "m", "messages": chat, "options": {"temperature": 0}, "stream": False, "kvasir": True})
                return [reply["message"]], reply["prompt_eval_count"] - sum(reply["kvasir"]["cached_tokens"].values())

            for ask in (completions, responses, messages, ollama_chat):
                chat, before = [message("user", ask.__name__ * 9)], server.metrics()[READ]
                chat += ask(chat)[0]
                wait_until_read(server, before, 60 + len(thinking_model.ANSWER) + len("<<user\n"))
                before = server.metrics()[READ]
                self.assertEqual(ask([*chat, message("user", QUESTION)])[1], len(QUESTION) + len("<<assistant<"), ask.__name__)
                wait_until_read(server, before, 60 + len(thinking_model.ANSWER) + len("<<user\n"))

    def test_an_image_after_the_rewritten_place_is_read_ahead_and_not_encoded_again(self):
        image_folder.write_folder(image_folder.load("qwen3_vl"), pathlib.Path(path_of("sees")))
        template = path_of("sees.jinja", (
            "{% for m in messages %}{{ 'Now' if loop.last }}{% if m.content is string %}{{ m.content }}{% else %}{% for p in m.content %}"
            "{{ p.text if p.type == 'text' else '<|vision_start|><|image_pad|><|vision_end|>' }}{% endfor %}{% endif %}{% endfor %}"))
        with serve("--chat-template", template, model="sees") as server, \
                serve("--chat-template", template, model="sees", read_ahead="off") as plain:
            chat = image_folder.messages(["Look", [72, 64], "WhatIsInThisPicture"])
            chat.append(server.chat(chat, max_tokens=4)["choices"][0]["message"])
            wait_until_read(server, least=72 + len("LookWhatIsInThisPicture"))
            fast, slow = (each.chat([*chat, message("user", "More")], max_tokens=4, logprobs=True) for each in (server, plain))
            self.assertEqual(fast["choices"], slow["choices"])
            self.assertGreater(cached(fast), 72)
            self.assertEqual(server.metrics()["kvasir_image_encoded_tokens_total"], 72)

    def test_nothing_is_read_if_the_template_keeps_the_turn_or_the_client_forbids_it(self):
        keeps = REWRITING.replace(" and loop.index > seen.user", " and (keep or loop.index > seen.user)")
        with serve("--chat-template", path_of("keeps.jinja", keeps)) as server:
            server.chat(text(1, 50), max_tokens=300, chat_template_kwargs={"keep": True})
            server.chat(text(2, 50), max_tokens=300, no_store=True, **LETTERS)
            server.chat(text(4, 50), max_tokens=300, service_tier="flex", **LETTERS)
            # Predictions are made in order, so the three above would be known by the time that this one is read.
            server.chat(text(3, 50), max_tokens=60, **LETTERS)
            wait_until_read(server, least=60)
            self.assertLess(server.metrics()[READ], 300)

    def test_the_terminal_chat_reads_ahead_and_leaves_it_on_the_disk(self):
        template = path_of("chat.jinja", thinking_model.TURNS.replace("NEW", "<|reply|>").replace(
            "PAST", "<|reply|>{{ m.content.split('</think>')[-1] }}" + "." * 200))
        disk = path_of("chat-kv")
        terminal = Terminal("chat", path_of("thinks.gguf"), *SMALL, "--temp", "0", "--chat-template", template, "--kv-disk", disk,
                            "--read-ahead", "on")
        self.addCleanup(terminal.close)
        terminal.read_until("> ")
        terminal.type("Hello\n")
        terminal.read_until(r"tokens/s\]")
        blocks = (len("<user\nHello<<assistant<") + len(thinking_model.ANSWER) + 200) // 16  # The prompt has a tail, too.
        wait_until(lambda: sum(len(name) > 30 for _, _, names in os.walk(disk) for name in names) > blocks + 1, "the next turn's blocks")
        terminal.type(QUESTION + "\n")
        prompt, reused = map(int, re.search(r"(\d+) prompt tokens \((\d+) reused", terminal.read_until(r"tokens/s\]")).groups())
        self.assertLessEqual(prompt - reused - len(QUESTION) - len("<<assistant<"), 32)
        terminal.type("/quit\n")
        self.assertEqual(terminal.wait(), 0)


class SavingTest(ProgramTest):
    def test_another_server_finds_a_prewarmed_prompt_at_once(self):
        with Node() as node, TcpProxy(node.port, latency_s=0.05) as far, serve("--kv-remote", f"node://127.0.0.1:{far.port}") as one, \
                serve("--kv-remote", f"node://127.0.0.1:{node.port}") as two:
            fields = {"instructions": text(1, 700), "input": "Hello"}
            one.post("/v1/responses", {**fields, "prompt_cache_options": {"prewarm": True}})
            one.process.kill()
            usage = two.post("/v1/responses", {**fields, "max_output_tokens": 1})["usage"]
            self.assertLessEqual(usage["input_tokens"] - usage["input_tokens_details"]["cached_tokens"], 32)

    def test_a_stopping_server_saves_what_a_returned_store_lacks(self):
        with Node() as node, serve("--kv-remote", f"node://127.0.0.1:{node.port}", read_ahead="off") as one:
            node.kill()
            wait_until(lambda: one.metrics()['kvasir_store_up{store="remote"}'] == 0, "the failure")
            first = [one.chat(text(seed, 1000), max_tokens=4, logprobs=True) for seed in (1, 2)]
            node.start()
            one.process.send_signal(signal.SIGTERM)
            self.assertEqual(one.process.wait(), 0)
            with serve("--kv-remote", f"node://127.0.0.1:{node.port}") as two:
                for seed, before in zip((1, 2), first):
                    again = two.chat(text(seed, 1000), max_tokens=4, logprobs=True)
                    self.assertEqual(again["choices"], before["choices"])
                    self.assertGreaterEqual(cached(again), 992)


class RunTest(ProgramTest):
    def answer(self, *args, **variables):
        env = clean_environment(**variables)
        del env["KVASIR_KV_DISK"]
        result = self.works("run", path_of("states.gguf"), *SMALL, "-n", "8", "--json", *args, env=env)
        return json.loads(result.stdout), result.stderr.decode()

    def test_a_second_question_about_files_reuses_them_also_beside_a_server(self):
        one, two = text(1, 600), text(2, 500)
        files = ["-f", path_of("one.txt", one), "-f", path_of("two.txt", two)]
        home, question = path_of("home"), "What does the second of these files say about the first?"
        cold, _ = self.answer("--kv-disk", "off", f"{one}\n\n{two}\n\n{question}")
        with serve("--kv-disk", os.path.join(home, "kvasir", "kv")) as server:
            self.assertEqual(self.answer(*files, "Summarize both of them in a few short sentences.", XDG_CACHE_HOME=home)[0]["cached_tokens"], 0)
            warm, errors = self.answer(*files, question, XDG_CACHE_HOME=home)
            self.assertEqual((warm["tokens"], warm["prompt_tokens"], errors), (cold["tokens"], cold["prompt_tokens"], ""))
            self.assertGreater(warm["cached_tokens"], 1100 - 16)
            self.assertGreater(cached(server.chat(f"{one}\n\n{two}\n\nWhy?", max_tokens=1)), 1100 - 16)

    def test_a_home_that_cannot_be_written_costs_one_line(self):
        answer, errors = self.answer("Hello", XDG_CACHE_HOME=path_of("a-file", "x"))
        self.assertTrue(answer["tokens"])
        self.assertRegex(errors, r"\Akvasir: KV is not saved on the disk: .*a-file.*\n\Z")


class ProgressTest(ProgramTest):
    def test_streams_tell_the_progress_if_they_are_asked(self):
        with serve("--max-batch", "4", "--max-batch-tokens", "64") as server:
            for seed, (path, field) in enumerate((("/v1/chat/completions", "messages"), ("/v1/messages", "messages"),
                                                  ("/v1/responses", "input"), ("/v1/completions", "prompt"))):
                prompt = text(seed, 500) if field == "prompt" else [message("user", text(seed, 500))]
                for wanted in (True, False):
                    with Stream(server, path, {field: prompt, "max_tokens": 2, "return_progress": wanted}) as stream:
                        self.assertEqual(stream.open(), 200)
                        told = [event["prompt_progress"] for event in stream.events() if "prompt_progress" in event]
                    self.assertEqual(bool(told), wanted, path)
                    if wanted:
                        self.assertEqual(set(told[0]), {"total", "cache", "processed", "time_ms", "left_ms"})
                        read = [each["processed"] for each in told]
                        self.assertEqual(read, sorted(set(read)))
                        self.assertEqual((read[-1], told[-1]["left_ms"]), (told[-1]["total"], 0))

    def test_a_terminal_shows_the_time_left(self):
        terminal = Terminal("run", small_model(), "--threads", "1", "--isa", "scalar", "--raw", "word " * 8000, "-n", "1")
        self.addCleanup(terminal.close)
        terminal.read_until(r"prefill \[[= ]{30}\] +\d+ %, [\d a-z]+ left")


if __name__ == "__main__":
    unittest.main()
