"""A model whose state is as large as the KV of 2,000 tokens, as in released models: a missing checkpoint shows."""

import json
import os
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import ProgramTest, kvasir, wait_until
from server_harness import Server
from support.checkpoints import MARK, reused, wait_for_disk
from support.fault_proxy import HttpProxy, Reply
from support.states import message, text
import hybrid_model

DROPS_THOUGHTS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..", "src", "text", "testdata",
                              "templates", "tagged_thoughts.jinja")


class Lockstep(HttpProxy):
    """A proxy for two agents. It sends their turns in a fixed order, each after the disk has caught up, and restarts the server once."""

    def __init__(self, start, restart_after):
        self.start_engine, self.restart_after, self.engine = start, restart_after, start()
        self.waiting, self.replies, self.evictions = [], {}, 0
        self.round = threading.Barrier(2, self.play_round, timeout=120)
        super().__init__(self.relay)

    def relay(self, request):
        status, headers, reply = self.ask(request.method, request.path, request.body)
        return Reply(status, {"Content-Type": headers["Content-Type"]}, (reply if isinstance(reply, str) else json.dumps(reply)).encode())

    def ask(self, method, path, body):
        if path != "/v1/chat/completions":
            return self.engine.request(method, path, body)
        self.waiting.append(body)
        self.round.wait()
        return self.replies[body]

    def play_round(self):
        for body in sorted(self.waiting):
            self.replies[body] = self.engine.request("POST", "/v1/chat/completions", body)
            wait_for_disk(self.engine)
        self.waiting.clear()
        if len(self.replies) == self.restart_after:
            self.evictions = self.engine.metrics()["kvasir_kv_state_evictions_total"]
            self.engine.terminate()
            self.engine.process.wait()
            self.engine = self.start_engine()


class CheckpointsTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.model = os.path.join(folder.name, "model.gguf")
        with open(DROPS_THOUGHTS, encoding="utf-8") as file:
            hybrid_model.write(cls.model, "qwen35", file.read(), large_states=True)

    def serve(self, disk="off", memory="32M", *more):
        return Server(self.model, "--threads", 1, "--ctx", 8192, "--kv-disk", disk, "--kv-memory", memory,
                      "--store-wait-ms", 20000, *more)

    def test_marks_documents_and_edits_are_reused_in_every_protocol(self):
        def part(words, **more):
            return {"type": "input_text" if protocol == "responses" else "text", "text": words, **more}

        chats = {
            "a mark": lambda start, end: [message("user", [part(start + " \n", **MARK), part(end), part("Well?")])],
            "a marked system text": lambda start, end: [message("system", [part(start, **MARK), part(end)]), message("user", "Hi")],
            "a breakpoint": lambda start, end: [
                message("user", [part(start, prompt_cache_breakpoint={"mode": "explicit"}), part(end), part("Well?")])],
            "an earlier message": lambda start, end: [message("user", start), message("user", end)],
            "an edit": lambda start, end: [message("user", "Hi"), message("assistant", start), message("user", end)]}
        with self.serve() as server:
            self.assertGreater(server.metrics()["kvasir_kv_checkpoint_distance_tokens"], 2000)
            for protocol in ("chat", "messages", "responses"):
                for name, chat in chats.items():
                    with self.subTest(protocol=protocol, case=name):
                        start = text(protocol + name, 400)
                        reused(server, protocol, chat(start, "A" + text(1, 100)))
                        self.assertGreaterEqual(reused(server, protocol, chat(start, "B" + text(2, 100))), 390)
            for protocol in ("messages", "responses"):
                counts = [reused(server, protocol, [message("user", text(i, 100)), message("system", text(protocol, 400))]) for i in (1, 2)]
                self.assertGreaterEqual(counts[1], 390)
            tools = [{"name": "read", "description": text(3, 400), "input_schema": {"type": "object"}, **MARK}]
            counts = [reused(server, "messages", [message("user", "Hi")], tools=tools, system=text(i, 100)) for i in (4, 5)]
            self.assertGreaterEqual(counts[1], 450)

    def test_the_second_question_in_one_string_hits_or_the_loss_has_a_name(self):
        forms = ["{}\n\n{}", "{}\n{}?\n", "{}\r\n\r\n{}?", "{}\n\nQuestion: {}\n\nAnswer:", "{}. Question: {}?",
                 "{}\n\n{}?\n\nA. Yes, of course.\nB. No, not at all.\n\nAnswer with one letter, and nothing else."]
        with self.serve() as server:
            for form in forms:
                first, second = (form.format(text(form, 400), letter + text(letter, 60)) for letter in "AB")
                with self.subTest(form):
                    server.chat(first, max_tokens=1)
                    self.assertGreaterEqual(reused(server, "chat", [message("user", second)]), 390)
                    server.complete(first, max_tokens=1)
                    hit, cold = (server.complete(second, max_tokens=2, logprobs=1, no_store=flag) for flag in (False, True))
                    self.assertGreaterEqual(hit["usage"]["prompt_tokens_details"]["cached_tokens"], 384)
                    self.assertEqual(hit["choices"], cold["choices"])
            self.assertEqual(server.request("POST", "/v1/completions", {"prompt": [99999] * 400})[0], 400)
            self.assertEqual(server.metrics()['kvasir_api_lost_tokens_total{cause="no_checkpoint"}'], 0)
            bodies = [{"messages": [message("user", text(7, 400) + text(seed, 100))], "max_tokens": 1} for seed in (1, 2)]
            replies = [server.post("/v1/chat/completions", body, {"X-Kvasir-Explain": "1"}) for body in bodies]
            self.assertEqual(replies[1]["kvasir"]["lost"]["cause"], "no_checkpoint")
            loss = server.request("GET", "/v1/kv/losses")[2]["data"][0]
            self.assertEqual(loss["tokens"], replies[1]["kvasir"]["tokens_without_state"])
            self.assertIn("cache_control", loss["advice"])

    def test_scored_answers_repeat_little_in_a_full_cache_and_each_loss_has_its_name(self):
        def score(prompt, **fields):
            return server.complete(prompt, **{"echo": True, "logprobs": 1, "max_tokens": 0, "kvasir": True} | fields)

        with self.serve("off", "8M") as server:
            for seed in range(30):
                score(text(seed, 1000))
            for length in (20, 100, 220):
                with self.subTest(length):
                    prompts = [text(f"q{length}", 600) + letter + text(letter, length) for letter in "ABCD"]
                    replies = list(map(score, prompts))
                    computed = sum(each["usage"]["prompt_tokens"] - each["usage"]["prompt_tokens_details"]["cached_tokens"] for each in replies)
                    self.assertLess(computed, 1.25 * (600 + 4 * length))
                    self.assertEqual(replies[1]["choices"], score(prompts[1], no_store=True)["choices"])
            together = score([text(f"t{seed}", 606) + letter + text(letter, 100) for seed in range(3) for letter in "ABCD"])
            self.assertGreaterEqual(together["usage"]["prompt_tokens_details"]["cached_tokens"], 9 * 592)
            self.assertNotIn("lost", together["kvasir"])
            self.assertEqual(score(text(0, 1000))["kvasir"]["lost"]["cause"], "not_kept")
            lost = score(text(0, 1000), logprobs=2)["kvasir"]["lost"]
            self.assertEqual(lost["cause"], "no_scores")
            self.assertGreater(lost["tokens"], 980)

    def test_flex_rows_leave_a_saved_chat_on_a_small_disk(self):
        disk = self.enterContext(tempfile.TemporaryDirectory()) + ",12M"
        chat = [message("user", "Hi"), message("assistant", text(8, 600)), message("user", "And?")]
        rows = [[message("system", text(9, 300)), message("user", text(seed, 30))] for seed in range(31)]
        with self.serve(disk, "32M", "--read-ahead", "off") as server:
            for messages in (chat, *rows[1:]):
                server.chat(messages, max_tokens=2, service_tier="flex")
            wait_for_disk(server)
            metrics = server.metrics()
            # The chat has a state before its question and one after it. The rows have their instruction's.
            self.assertLess(metrics["kvasir_kv_saved_state_bytes_total"], 4 * metrics["kvasir_kv_state_bytes"])
        with self.serve(disk) as server:
            self.assertGreaterEqual(reused(server, "chat", chat), 600)
            self.assertGreaterEqual(reused(server, "chat", rows[0]), 288)

    def test_the_prompt_of_a_killed_answer_is_on_the_disk(self):
        chat = [message("user", text(6, 1200))]
        with tempfile.TemporaryDirectory() as disk:
            with self.serve(disk) as server, ThreadPoolExecutor() as pool:
                pool.submit(server.chat, chat, max_tokens=6900, ignore_eos=True)
                size = server.metrics()["kvasir_kv_state_bytes"]
                server.wait_for_metric("kvasir_kv_saved_state_bytes_total", lambda saved: saved >= size)
                wait_until(lambda: server.post("/v1/kv/find", {"messages": chat})["cached_tokens"]["disk"] > 0, "the state")
                # Several threads write, so one piece of the state may still be under way.
                wait_for_disk(server)
                server.process.kill()
            with self.serve(disk) as server:
                self.assertGreaterEqual(reused(server, "chat", chat), 1200)

    def test_agents_reach_the_ideal_although_states_are_evicted_and_the_server_restarts(self, memory="12M"):
        disk = self.enterContext(tempfile.TemporaryDirectory())
        # Reading ahead would fill the pauses between turns, whose length varies.
        with Lockstep(lambda: self.enterContext(self.serve(disk, memory, "--read-ahead", "off")), restart_after=12) as proxy:
            played = kvasir("bench", "serve", "--url", proxy.url, "--scenario", "agent", "--json", "-",
                            "-n", "24", "--prefix-tokens", "400", "--output-tokens", "8", "--warmup", "0")
        report = json.loads(played.stdout)["servers"][0]
        self.assertGreater(proxy.evictions, 0)
        self.assertEqual(report["succeeded"], 24)
        self.assertGreaterEqual(report["ideal_percent"], 97)

    def test_agents_reach_the_ideal_with_looped_layers_and_no_header(self):
        self.model += ".looped"
        with open(os.path.join(os.path.dirname(DROPS_THOUGHTS), "..", "forms", "messages.jinja"), encoding="utf-8") as file:
            hybrid_model.write(self.model, "inkling2_loop", file.read(), large_states=True)
        self.test_agents_reach_the_ideal_although_states_are_evicted_and_the_server_restarts("6M")

    def test_agents_reach_the_ideal_with_sparse_attention_and_ngrams(self):
        self.model += ".sparse"
        with open(DROPS_THOUGHTS, encoding="utf-8") as file:
            hybrid_model.write(self.model, "qwen4exp", file.read(), large_states=True)
        self.test_agents_reach_the_ideal_although_states_are_evicted_and_the_server_restarts()


if __name__ == "__main__":
    unittest.main()
