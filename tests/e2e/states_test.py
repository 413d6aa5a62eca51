"""A model with recurrent layers: what is computed is counted, and every answer equals that of a server without a cache."""

import functools
import json
import os
import random
import shutil
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import ProgramTest, wait_until
from server_harness import Server
from support.states import cached, message, text
from support.stores import Node
import hybrid_model

# As Qwen's does, it begins an answer with a thought, and drops the thoughts before the user's last message. Here the
# whole answer is the thought. The model has one token for each byte.
HEADER = "<|im_start|>assistant\n"
THINKING = (
    "{% set seen = namespace(user=0) %}{% for m in messages %}{% if m.role == 'user' %}{% set seen.user = loop.index %}"
    "{% endif %}{% endfor %}{% for m in messages %}<|im_start|>{{ m.role }}\n{% if m.role != 'assistant' %}{{ m.content }}"
    "{% elif loop.index > seen.user %}Let me think about this at length: {{ m.content }}{% else %}Done.{% endif %}"
    "<|im_end|>\n{% endfor %}{% if add_generation_prompt %}" + HEADER + "Let me think about this at length: {% endif %}")
THINKING_HEADER_TOKENS = 1 + len("assistant\nLet me think about this at length: ")


def answer(reply):
    choice = reply["choices"][0]
    return choice["text"] if "text" in choice else choice["message"]["content"]


def group_of(path):
    """The KV group in the header of a stored block; states are group 1. None for another file."""
    with open(path, "rb") as file:
        header = file.read(16)
    return header[12] if header.startswith(b"KVBLOCK") else None


@functools.cache
def cold_reply(judge, path, body):
    return judge.post(path, body)


class StatesTest(ProgramTest):
    architecture = "qwen35"
    tight_context = 1024  # It fits into 1 MiB.

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.model, cls.thinking_model = (os.path.join(folder.name, name) for name in ("plain.gguf", "thinking.gguf"))
        hybrid_model.write(cls.model, cls.architecture)
        hybrid_model.write(cls.thinking_model, cls.architecture, THINKING)
        cls.cold = cls.judge(cls.model)

    @classmethod
    def judge(cls, model, *args):
        server = Server(model, "--threads", 1, "--ctx", 8192, "--kv-disk", "off", "--kv-strategy", "dynamic",
                        "--speculate", "off", *args)
        cls.addClassCleanup(server.kill)
        return server

    def serve(self, *args, model=None, disk="off", context=8192):
        return Server(model or self.model, "--threads", 1, "--ctx", context, "--kv-disk", disk, *args)

    def ask(self, server, prompt, cold=None, **fields):
        """The reply to messages or a text, whose tokens and log-probabilities are those of the cold server."""
        path, given = (("/v1/completions", {"prompt": prompt, "logprobs": 1}) if isinstance(prompt, str) else
                       ("/v1/chat/completions", {"messages": prompt, "logprobs": True}))
        body = json.dumps({**given, "temperature": 0, "seed": 1, "max_tokens": 40, "kvasir": True, **fields})
        reply, wanted = server.post(path, body), cold_reply(cold or self.cold, path, body)
        self.assertEqual(cached(wanted), 0)
        self.assertEqual(reply["choices"], wanted["choices"])
        return reply

    def ask_at_once(self, server, prompts, **fields):
        with ThreadPoolExecutor(len(prompts)) as pool:
            return list(pool.map(lambda prompt: self.ask(server, prompt, **fields), prompts))

    def test_each_turn_computes_its_new_tokens_and_at_most_32_more(self):
        with self.serve("--kv-memory", "2M", context=2048) as server:  # States of earlier turns are evicted.
            messages, known = [message("system", text(1, 150))], 0
            for turn in range(12):
                messages.append(message("user", text(turn, 21 + turn)))
                reply = self.ask(server, messages, max_tokens=30 + turn)
                self.assertGreaterEqual(cached(reply), known - 32)
                known = reply["usage"]["total_tokens"]
                messages.append(message("assistant", answer(reply)))

    def test_a_text_is_continued_from_its_end_or_from_the_end_of_its_prompt(self):
        with self.serve() as server:
            prompt = text(2, 301)
            for turn in range(3):
                reply = self.ask(server, prompt, max_tokens=70)
                known = len(prompt) + 70
                prompt += answer(reply) + text(turn, 50)
                self.assertGreaterEqual(cached(self.ask(server, prompt, max_tokens=70)), known - 32)
                # The client drops the answer and the last tokens of the prompt.
                prompt = prompt[:-5] + text(turn + 10, 40).upper()
                self.assertGreaterEqual(cached(self.ask(server, prompt, max_tokens=70)), len(prompt) - 40 - 32)

    def test_tool_rounds_continue_and_dropped_thoughts_cost_from_their_header(self):
        cold = self.judge(self.thinking_model)
        with self.serve(model=self.thinking_model) as server:
            messages, header = [], 0
            for turn in range(3):
                messages.append(message("user", text(turn, 100)))
                reply = self.ask(server, messages, cold)
                self.assertGreaterEqual(cached(reply), header - 32)
                header = reply["usage"]["prompt_tokens"] - THINKING_HEADER_TOKENS
                for result in range(3):
                    known = reply["usage"]["total_tokens"]
                    messages += [message("assistant", answer(reply)),
                                 {**message("tool", text(result, 60)), "tool_call_id": "a"}]
                    reply = self.ask(server, messages, cold)
                    self.assertGreaterEqual(cached(reply), known - 32)
                messages.append(message("assistant", answer(reply)))

    def test_eight_cold_requests_compute_their_system_prompt_once(self):
        with self.serve() as server:
            system = message("system", text(3, 1500))
            replies = self.ask_at_once(server, [[system, message("user", text(i, 40))] for i in range(8)], max_tokens=1)
            self.assertEqual(sum(cached(reply) < 1500 - 16 for reply in replies), 1)
            self.assertLess(server.metrics()["kvasir_engine_computed_tokens_total"], 1500 + 8 * (40 + 30 + 32))

    def test_an_edit_costs_at_most_one_distance_more_and_the_reply_says_so(self):
        with self.serve() as server:
            distance = server.metrics()["kvasir_kv_checkpoint_distance_tokens"]
            prompt = text(4, 2000)
            self.ask(server, prompt)
            for edit in (1531, 1007, 300):
                reply = self.ask(server, prompt[:edit] + "#" + prompt[edit + 1:])
                self.assertGreater(cached(reply), edit - distance)
                self.assertEqual(reply["kvasir"]["tokens_without_state"], edit - cached(reply))
                self.assertGreater(edit, cached(reply))
            blocks = server.request("GET", "/v1/kv?limit=1000")[2]["data"]
            self.assertEqual(sum(block["state"] for block in blocks),
                             server.metrics()['kvasir_kv_state_slots{state="cached"}'])

    def test_preemption_changes_no_answer_and_the_memory_holds_the_states_too(self):
        with self.serve("--kv-memory", "1M", context=self.tight_context) as server:
            # On a busy machine, one answer can end before the next prompt reaches the engine.
            wait_until(lambda: server.complete([text(i, 200) for i in range(6)], max_tokens=400)
                       and server.metrics()["kvasir_engine_preemptions_total"], "a preemption")
            self.ask_at_once(server, [text(i, 200) for i in range(6)], max_tokens=400)
            metrics = server.metrics()
            slots = sum(value for name, value in metrics.items() if name.startswith("kvasir_kv_state_slots"))
            self.assertLess(slots * metrics["kvasir_kv_state_bytes"], metrics['kvasir_kv_bytes{state="total"}'])
            self.assertLessEqual(metrics['kvasir_kv_bytes{state="total"}'], 1 << 20)
            self.assertGreater(metrics["kvasir_kv_state_evictions_total"], 0)
        self.fails("run", self.model, "-p", "a", "--kv-memory", "20K", says="for the states of recurrent layers")

    def test_several_choices_read_the_prompt_once_under_every_strategy(self):
        for strategy in ("static", "dynamic", "shared", "paged"):
            with self.subTest(strategy), self.serve("--kv-strategy", strategy, "--speculate", "off") as server:
                reply = self.ask(server, text(5, 203), n=3, temperature=1)
                self.assertEqual(len({choice["text"] for choice in reply["choices"]}), 3)
                self.assertEqual(server.metrics()["kvasir_engine_computed_tokens_total"],
                                 203 + reply["usage"]["completion_tokens"] - 3)

    def test_right_and_wrong_guesses_change_no_answer(self):
        with self.serve("--speculate", "ngram") as server:
            drafts = [self.ask(server, "abcd" * 30, max_tokens=300)["kvasir"]["draft_tokens"] for _ in range(2)]
            self.assertGreater(drafts[0]["proposed"], drafts[0]["accepted"])
            self.assertGreater(drafts[1]["accepted"], 100)

    def test_quantized_kv_and_embeddings_are_the_same_after_a_hit(self):
        cold = self.judge(self.model, "--kv-type", "int4")
        with self.serve("--kv-type", "int4") as server:
            prompt = text(6, 300)
            self.ask(server, prompt, cold)
            self.assertGreaterEqual(cached(self.ask(server, prompt + "?", cold, n=2, temperature=1)), 300 - 32)
            self.assertEqual(*(each.post("/v1/embeddings", {"input": prompt})["data"] for each in (server, cold)))

    def test_end_tokens_at_borders_scored_prompts_and_truncated_chats_are_the_same_in_odd_chunks(self):
        flags = ("--kv-type", "int8", "--truncation", "auto")
        with self.serve(*flags, "--kv-strategy", "dynamic", "--speculate", "off", context=512) as cold, \
                self.serve(*flags, "--max-batch", 3, "--max-batch-tokens", 19, "--speculate", "ngram", context=512) as server:
            for place in range(141, 146):
                start = text(place, place) + "<|im_end|>" + text(0, 164 - place)
                self.ask(server, start, cold, max_tokens=1)
                self.assertEqual(cached(self.ask(server, start[:-12] + "?", cold, n=2, temperature=1)), 144)
            self.ask(server, start, cold, echo=True)
            messages = [message("system", text(12, 100))]
            for turn in range(8):
                messages.append(message("user", text(turn, 50)))
                messages.append(message("assistant", answer(self.ask(server, messages, cold))))

    def test_a_pin_gets_a_state_at_its_end_and_keeps_it(self):
        with self.serve("--kv-memory", "2M", context=1024) as server:
            document = text(7, 430)
            self.ask(server, document + text(8, 100))
            pin = server.post("/v1/kv/pin", {"prompt": document})
            self.assertGreaterEqual(pin["tokens"], 430 - 32)
            for i in range(12):
                server.complete(text(20 + i, 600), max_tokens=1)
            self.assertGreaterEqual(cached(self.ask(server, document + "?" * 50)), pin["tokens"])
            server.post("/v1/kv/unpin", {"hash": pin["hash"]})
            self.assertEqual(server.wait_for_metric('kvasir_kv_bytes{state="pinned"}', lambda value: value == 0), 0)

    def loaded_after_a_start(self, disk, prompt):
        """The tokens that a new server loads from a copy of `disk`."""
        with tempfile.TemporaryDirectory() as folder, self.serve(disk=shutil.copytree(disk, folder + "/kv")) as server:
            return self.ask(server, prompt)["kvasir"]["cached_tokens"]["disk"]

    def test_a_restarted_server_loads_a_state_and_survives_the_loss_of_a_piece(self):
        with tempfile.TemporaryDirectory() as folder:
            disk, prompt = os.path.join(folder, "kv"), text(9, 6000)
            with self.serve(disk=disk) as server:
                prompt += answer(self.ask(server, prompt)) + "?"
                # A server that ends gives its saving only a few seconds.
                wait_until(lambda: server.post("/v1/kv/find", {"prompt": prompt})["cached_tokens"]["disk"] >= len(prompt) - 32,
                           "the last state on the disk")
                server.terminate()
                server.process.wait(60)
            files = [os.path.join(root, name) for root, _, names in os.walk(disk) for name in names]
            pieces = sorted(path for path in files if group_of(path) == 1)
            self.assertGreaterEqual(self.loaded_after_a_start(disk, prompt), len(prompt) - 32)
            # Some states stay whole, and others have lost a piece or have a wrong byte in one.
            for number, path in enumerate(random.Random(1).sample(pieces, len(pieces) // 8)):
                if number % 2:
                    os.remove(path)
                    continue
                with open(path, "r+b") as file:
                    file.seek(4096 + 100)
                    byte = file.read(1)[0]
                    file.seek(4096 + 100)
                    file.write(bytes([byte ^ 1]))
            self.assertGreater(self.loaded_after_a_start(disk, prompt), 3000)

    def test_another_server_continues_a_chat_through_a_store(self):
        with Node() as node:
            remote = ("--kv-remote", f"node://127.0.0.1:{node.port}")
            with self.serve(*remote) as one, self.serve(*remote) as two:
                messages = [message("system", text(10, 2000)), message("user", text(11, 100))]
                first = self.ask(one, messages)
                known = first["usage"]["total_tokens"]
                messages += [message("assistant", answer(first)), message("user", "And then?")]
                wait_until(lambda: two.post("/v1/kv/find", {"messages": messages})["cached_tokens"]["remote"] >= known - 32,
                           "the last state in the store")
                self.assertGreaterEqual(self.ask(two, messages)["kvasir"]["cached_tokens"]["remote"], known - 32)


class LoopedStatesTest(StatesTest):
    """Each visit of a layer has its own KV and states, and some have a window."""

    architecture = "inkling2_loop"
    tight_context = 768


class SparseStatesTest(StatesTest):
    """Blocks also hold index keys, and states the tokens of n-grams."""

    architecture = "qwen4exp"


if __name__ == "__main__":
    unittest.main()
