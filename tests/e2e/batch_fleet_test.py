"""A batch job beside other users of the stores, and in a fleet. The judges are counts of computed and cached tokens."""

import json
import os
import pathlib
import subprocess
import sys
import unittest

from cli_harness import BINARY, ROOT, clean_environment
from server_harness import Server
from support.batch import BatchCase, row
from support.checkpoints import MARK, reused, wait_for_disk
from support.launcher import NODE_READY, Service
from support.ports import free_port
from support.states import message, text
import hybrid_model

INSTRUCTION = message("system", text(99, 100))


def chat_of(seed):
    return [message("user", text(seed, 100))]


class FleetTest(BatchCase):
    def test_four_servers_share_the_work_and_repeat_little_of_it(self):
        subprocess.run([sys.executable, f"{ROOT}/bench/peers/reuse_fleet.py", "--kvasir", BINARY, "--json", self.output, "--servers", "4",
                        "--documents", "24", "--policies", "time", "--jobs", "batch", "rows"], env=clean_environment(), check=True)
        for job, fleets in json.loads(self.output.read_text()).items():
            with self.subTest(job):
                self.assertLess(fleets["4"][0]["work"], 1.3)
                self.assertGreater(min(fleets["4"][0]["tokens"]), 1000)


class StoresTest(BatchCase):
    def setUp(self):
        """A token has 8 KiB of KV."""
        super().setUp()
        layer = hybrid_model.layer_shapes("qwen3", True, 0, 0) | {f"attn_{name}.weight": (2048, 64) for name in "qkv"}
        sizes = {"block_count": 1, "attention.head_count": 64, "attention.head_count_kv": 64, "attention.key_length": 32, "attention.value_length": 32}
        hybrid_model.write_layers(f"{self.folder}/model.gguf", "qwen3", hybrid_model.TEMPLATE, sizes, [layer | {"attn_output.weight": (64, 2048)}])

    def serve(self, *store):
        server = Server(f"{self.folder}/model.gguf", "--threads", 1, "--ctx", 2048, "--kv-memory", "128M", "--read-ahead", "off", *store)
        self.url = server.url
        return server

    def run_job(self, chats):
        self.output.unlink(missing_ok=True)
        self.write(row(str(number), "/v1/chat/completions", messages=chat, max_tokens=1) for number, chat in enumerate(chats))
        self.batch()
        return [result["response"]["body"]["usage"]["prompt_tokens_details"]["cached_tokens"] for result in self.results()]

    def test_a_job_of_twenty_times_a_store_saves_what_is_shared_or_marked_and_evicts_no_chat(self):
        port = free_port()
        self.enterContext(Service([BINARY, "store", "--listen", f"127.0.0.1:{port}", "--memory", "16M"], NODE_READY, env=clean_environment()))
        marked = [message("user", [{"type": "text", "text": text(3, 100), **MARK}, {"type": "text", "text": "Why?"}])]
        examples = [INSTRUCTION, message("user", "A"), message("assistant", "B")]
        for store in (("--kv-disk", f"{self.folder}/kv,16M"), ("--kv-disk", "off", "--kv-remote", f"node://127.0.0.1:{port}")):
            with self.subTest(store):
                with self.serve(*store) as server:
                    reused(server, "chat", chat_of(1))
                    self.run_job([*examples[:1 + 2 * (seed % 2)], message("user", text(seed, 480))] for seed in range(100, 190))
                    self.run_job([marked])
                    reused(server, "chat", chat_of(2))
                    wait_for_disk(server)
                    self.assertGreater(server.metrics()["kvasir_store_unshared_blocks_total"], 19 * 128)
                with self.serve(*store) as server:
                    for chat in (chat_of(1), chat_of(2), marked, [INSTRUCTION, *chat_of(4)]):
                        self.assertGreaterEqual(reused(server, "chat", chat), 96)

    def test_documents_with_two_questions_take_at_most_half_of_the_disk(self):
        with self.serve("--kv-disk", f"{self.folder}/kv,16M") as server:
            reused(server, "chat", chat_of(1))
            self.run_job([message("user", text(seed, 400) + question)] for seed in range(100, 130) for question in ("Why?", "How?"))
            wait_for_disk(server)
            self.assertLessEqual(server.metrics()['kvasir_store_written_bytes_total{store="disk"}'], 9 << 20)
        with self.serve("--kv-disk", f"{self.folder}/kv,16M") as server:
            self.assertGreaterEqual(reused(server, "chat", chat_of(1)), 96)

    def test_a_second_job_hits_on_a_disk_that_is_full_of_old_kv(self):
        (old := pathlib.Path(self.folder, "kv", "1" * 64)).mkdir(parents=True)
        for number in range(60):
            (old / f"{number:064}").write_bytes(bytes(1 << 20))
            os.utime(old / f"{number:064}", (1, 1))
        self.test_a_second_job_hits_while_the_disk_is_less_than_half_full()

    def test_a_second_job_hits_while_the_disk_is_less_than_half_full(self):
        for least in (0, 96):
            with self.serve("--kv-disk", f"{self.folder}/kv,64M") as server:
                reused(server, "chat", chat_of(99))
                wait_for_disk(server)
                self.assertGreaterEqual(min(self.run_job(map(chat_of, range(20)))), least)
                wait_for_disk(server)


if __name__ == "__main__":
    unittest.main()
