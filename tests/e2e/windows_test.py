"""Gemma with a long context in little memory, where most window blocks are evicted at once."""

import os
import tempfile
import unittest

from cli_harness import GEMMA, ProgramTest, need, wait_until
from server_harness import Server

# Like Gemma's own template, it has no turn for the system prompt, which begins the first message of the user.
TEMPLATE = ("{{ bos_token }}{% for m in messages if m.role != 'system' %}<start_of_turn>{{ m.role }}\n"
            "{% if loop.first and messages[0].role == 'system' %}{{ messages[0].content }}\n\n{% endif %}"
            "{{ m.content | trim }}<end_of_turn>\n{% endfor %}<start_of_turn>model\n")


def log_book(ship, days):
    """Some 16 tokens a day."""
    return " ".join(f"On day {i} the crew of the {ship} saw {i * 7 % 50} birds." for i in range(days))


def messages(system, question):
    return [{"role": "system", "content": system}, {"role": "user", "content": question}]


def ask(server, system, question):
    """(what must never change, cached tokens by origin)"""
    reply = server.chat(messages(system, question), max_tokens=4, logprobs=True, kvasir=True)
    return reply["choices"][0], reply["kvasir"]["cached_tokens"]


class WindowsTest(ProgramTest):
    def setUp(self):
        need(GEMMA)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.disk = os.path.join(folder.name, "kv")
        self.template = os.path.join(folder.name, "chat.jinja")
        with open(self.template, "w", encoding="utf-8") as file:
            file.write(TEMPLATE)

    def serve(self, *args):
        return Server(GEMMA, "--chat-template", self.template, *args)

    def test_a_long_system_prompt_is_reused_from_memory_and_after_a_restart(self):
        system = log_book("Gull", 490)
        with self.serve("--kv-memory", "60M", "--kv-disk", self.disk) as server:
            tokens = server.post("/tokenize", {"prompt": system})["count"]
            self.assertGreater(tokens, 8000)
            # This question alone has more tokens than the window blocks hold.
            ask(server, system, log_book("Tern", 150))
            answer, cached = ask(server, system, "How many birds did they see on day 480?")
            self.assertGreaterEqual(cached["memory"], tokens)
            self.assertEqual(cached["disk"], 0)
            self.assertGreater(server.metrics()['kvasir_kv_evictions_total{group="1"}'], 500)
            # A server that ends gives a slow disk only a few seconds.
            search = {"messages": messages(system, "How many birds did they see on day 480?")}
            wait_until(lambda: server.post("/v1/kv/find", search)["cached_tokens"]["disk"] > tokens - 16, "the saved KV")
            server.terminate()
            server.process.wait(120)
        with self.serve("--kv-memory", "60M", "--kv-disk", self.disk) as server:
            again, cached = ask(server, system, "How many birds did they see on day 480?")
            self.assertGreater(cached["disk"], tokens - 16)
            self.assertEqual(again, answer)

    def test_evicted_windows_change_no_answer(self):
        system = log_book("Gull", 40)
        with self.serve("--kv-memory", "577M") as server:
            cold, _ = ask(server, system, "Which ship was it?")
        with self.serve("--kv-memory", "30M") as server:
            tokens = server.post("/tokenize", {"prompt": system})["count"]
            ask(server, system, log_book("Tern", 110))
            answer, cached = ask(server, system, "Which ship was it?")
            self.assertGreaterEqual(cached["memory"], tokens)
            self.assertEqual(answer, cold)
            self.assertGreater(server.metrics()['kvasir_kv_evictions_total{group="1"}'], 0)

    def test_too_little_memory_is_refused_with_what_would_do(self):
        self.fails("run", GEMMA, "-p", "Hello", "--ctx", "32768", "--kv-memory", "100M",
                   says="give --kv-memory 112M or --ctx ")


if __name__ == "__main__":
    unittest.main()
