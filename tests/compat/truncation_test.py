"""A long chat is cut where releases since 0.11.0 cut it, so that its saved KV still fits, and a stream can fail over."""

import unittest

import tiny_models
from harness import Server, entries

CONTEXT = 512
# The lengths of the questions, in tokens. Where a cut would drop a long one that was just asked, its step ends early.
CHATS = {"short turns": [12] * 40,
         "pasted documents": [12] * 14 + [330] + [12] * 5 + [280, 12, 12, 400] + [12] * 6,
         "long turns": [150, 190, 170, 210, 130, 200, 180, 160]}


def prompts_of(server, lengths):
    """The size of each turn's prompt, and the answer's log-probability, which depends on all of that prompt."""
    messages, prompts = [], []
    for turn, length in enumerate(lengths):
        messages.append({"role": "user", "content": (f"{turn} asks. " * length)[:length]})
        reply = server.post("/v1/chat/completions", {"messages": messages, "truncation": "auto", "max_tokens": 1,
                                                     "temperature": 0, "logprobs": True})
        prompts.append([reply["usage"]["prompt_tokens"], reply["choices"][0]["logprobs"]["content"][0]["logprob"]])
        messages.append({"role": "assistant", "content": f"Answer {turn}."})
    return prompts


def observe():
    with Server(tiny_models.chat_path(), "--threads", 1, "--ctx", CONTEXT, "--kv-memory", "16M") as server:
        return {name: prompts_of(server, lengths) for name, lengths in CHATS.items()}


class TruncationTest(unittest.TestCase):
    def test_each_turn_gets_its_recorded_prompt(self):
        for name, prompts in observe().items():
            sizes = [size for size, _ in prompts]
            self.assertNotEqual(sizes, sorted(sizes), f"{name}: nothing was cut")
            for recorded in entries("truncation", name):
                self.assertEqual(prompts, recorded, name)


if __name__ == "__main__":
    unittest.main()
