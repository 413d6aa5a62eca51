"""One KV budget for full attention and sliding windows, with a real runner. Linux judges the memory."""

import json
import os
import re
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import kvasir, process_file, wait_until
from server_harness import Server
from support.memory_limits import LimitedServer, MemoryCase
from support.ports import free_port
from support.states import cached, text
import hybrid_model

MIB = 1 << 20


def resident(server):
    return int(re.search(r"Anonymous:\s+(\d+) kB", process_file(server.process.pid, "smaps_rollup")).group(1)) * 1024


class BudgetTest(MemoryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.model = os.path.join(cls.enterClassContext(tempfile.TemporaryDirectory()), "model.gguf")
        hybrid_model.write_windows(cls.model)

    def serve(self, memory, disk="off", port=0):
        return Server(self.model, "--threads", 1, "--kv-disk", disk, "--kv-memory", memory, "--store-wait-ms", 20000, port=port)

    def test_long_chats_then_short_ones_then_long_ones_are_all_reused(self):
        with self.serve("16M") as server, self.serve("64M") as cold:
            self.assertGreater(server.request("GET", "/v1/models")[2]["data"][0]["max_model_len"], 60000)
            for load, (chats, tokens) in enumerate([(8, 4096), (32, 160), (8, 4096)]):
                for turn in range(4):
                    for chat in range(chats):
                        prompt = text(f"{load} {chat}", tokens + 32 * turn)
                        reply = server.complete(prompt, max_tokens=2, logprobs=2)
                        self.assertGreaterEqual(cached(reply), len(prompt) - 32 if turn else 0, (load, turn, chat))
                self.assertEqual(reply["choices"], cold.complete(prompt, max_tokens=2, logprobs=2)["choices"])

    def test_the_memory_follows_the_shares_and_a_clear_gives_it_back(self):
        with self.serve("48M") as server:
            server.complete(text("first", 2048), max_tokens=1)
            before = resident(server)
            for prompts, tokens in ((140, 250), (45, 2048)):
                for i in range(prompts):
                    server.complete(text(f"{tokens} {i}", tokens), max_tokens=1)
                self.assertAlmostEqual(resident(server) - before, 45 * MIB, delta=8 * MIB)
                self.assertAlmostEqual(server.metrics()["kvasir_kv_resident_bytes"], 47.5 * MIB, delta=MIB / 2)
            server.post("/v1/kv/clear", {})
            wait_until(lambda: resident(server) - before < 4 * MIB, "the memory")
            self.assertEqual(server.wait_for_metric("kvasir_kv_resident_bytes", lambda value: value == 0), 0)

    def test_only_a_default_budget_shrinks_while_the_machine_is_short(self):
        machine, options = self.machine(400_000), (self.model, "--threads", 1, "--kv-disk", "off")

        def leave(kib):
            with open(self.work / "meminfo", "r+", encoding="ascii") as file:
                file.write(f"MemTotal: 1048576 kB\nMemAvailable: {kib:6} kB\n")

        with LimitedServer(machine, *options) as server, LimitedServer(machine, *options, "--kv-memory", "64M") as sized:
            budget = server.metrics()["kvasir_kv_limit_bytes"]
            server.complete([text(i, 1000) for i in range(32)], max_tokens=1)
            full = resident(server)
            leave(0)
            wait_until(lambda: resident(server) < full - 16 * MIB, "the memory")
            self.assertEqual(sized.metrics()["kvasir_kv_limit_bytes"], 64 * MIB)
            leave(400_000)
            self.assertEqual(server.wait_for_metric("kvasir_kv_limit_bytes", lambda value: value == budget), budget)

    def test_agents_reach_the_ideal_across_a_restart_with_few_saved_windows(self):
        with tempfile.TemporaryDirectory() as disk, ThreadPoolExecutor() as pool:
            with self.serve("64M", disk, free_port()) as first:
                playing = pool.submit(kvasir, "bench", "serve", "--url", first.url, "--scenario", "agent", "--json", "-",
                                      "-n", "24", "--prefix-tokens", "3000", "--output-tokens", "8", "--warmup", "0")
                first.wait_for_metric("kvasir_api_request_seconds_count", lambda count: count >= 12)
                first.terminate()
                first.process.wait()
            with self.serve("64M", disk, first.port):
                report = json.loads(playing.result().stdout)["servers"][0]
        self.assertEqual(report["succeeded"], 24)
        self.assertGreaterEqual(report["ideal_percent"], 97)


if __name__ == "__main__":
    unittest.main()
