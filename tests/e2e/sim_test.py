"""kvasir sim: the same bytes for the same seed, its reports, errors, and hit rates against a model of the cache."""

import json
import os
import sys
import tempfile
import unittest

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from support.traces import lru, small_trace  # noqa: E402
from cli_harness import ProgramTest, slim_model  # noqa: E402

FAST = ["--engine", "1000xh200:llama-8b"]  # Computing takes next to no time: only the cache matters.


class SimTest(ProgramTest):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.trace = os.path.join(folder.name, "trace.jsonl")
        self.page = os.path.join(folder.name, "page.html")
        self.write("".join(json.dumps({"timestamp": 200 * i, "input_length": 1500 + i % 30, "output_length": 20,
                                       "hash_ids": [0, i % 7 + 1, i + 10]}) + "\n" for i in range(60)))

    def write(self, text):
        with open(self.trace, "w", encoding="utf-8") as file:
            file.write(text)

    def test_the_same_seed_gives_the_same_bytes(self):
        command = ["sim", "--trace", self.trace, "--engine-count", "2,3", "--policy", "time,random", "--store-tokens",
                   "0,100000", "--json", "-"]
        first = self.works(*command).stdout
        self.assertEqual(first, self.works(*command).stdout)
        self.assertNotEqual(first, self.works(*command, "--seed", "2").stdout)
        variants = json.loads(first)["variants"]
        self.assertEqual(len({variant["name"] for variant in variants}), 8)
        for variant in variants:
            self.assertEqual(variant["ttft_ms"]["count"], 60)

    def test_hit_rates_are_those_of_a_model_of_the_cache(self):
        requests = small_trace()
        self.write("".join(json.dumps({"timestamp": 1000 * i, "input_length": 512 * len(ids), "output_length": 1,
                                       "hash_ids": ids}) + "\n" for i, ids in enumerate(requests)))
        capacities = (50, 300, 5000)
        result = json.loads(self.works("sim", "--trace", self.trace, *FAST, "--kv-evict", "lru", "--kv-tokens",
                                       ",".join(str(512 * blocks) for blocks in capacities), "--json", "-").stdout)
        for variant, blocks in zip(result["variants"], capacities, strict=True):
            self.assertAlmostEqual(variant["hit_percent"] / 100, lru(requests, blocks)[0], delta=0.002, msg=blocks)

    def test_the_table_and_the_page_say_that_speeds_are_estimates(self):
        table = self.works("sim", "--trace", self.trace, "--html", self.page).stdout.decode()
        with open(self.page, encoding="utf-8") as file:
            page = file.read()
        for text in (table, page):
            self.assertIn("60 requests", text)
            self.assertIn("estimate", text)
        self.assertIn("<svg", page)

    def test_an_engine_is_described_by_a_measurement(self):
        measured = self.works("bench", "model", slim_model(), "-p", "64", "-n", "2", "-b", "1,4", "-r", "1", "--threads", "1", "--json")
        with open(self.page, "wb") as file:
            file.write(measured.stdout)
        result = json.loads(self.works("sim", "--trace", self.trace, "--engine", self.page, "--json", "-").stdout)
        self.assertFalse(result["estimated"])
        # 6 layers of 3 heads with 64 keys and values of 2 bytes each.
        self.assertAlmostEqual(result["variants"][0]["kv_memory_gb"], 3e6 * 6 * 3 * 64 * 2 * 2 / 1e9)

    def test_bad_traces_name_the_line(self):
        good = '{"timestamp": 0, "input_length": 600, "output_length": 1, "hash_ids": [1, 2]}\n'
        for text, says in [("", "no request"), (good + "{\n", ":2: not JSON"),
                           (good + '{"hash_ids": [1]}\n', ':2: has no "timestamp"'),
                           (good + good.replace("600", "60"), ":2: 2 hash_ids for 60 tokens in blocks of 512, want 1"),
                           (good + good.replace(": 0", ": 1e300"), ":2: \"timestamp\" must be milliseconds")]:
            with self.subTest(text=text):
                self.write(text)
                self.fails("sim", "--trace", self.trace, says=(self.trace, says))

    def test_bad_options(self):
        self.fails("sim", says="--trace")
        for option, value, says in [("--policy", "time,best", "longest-prefix"), ("--kv-evict", "fifo", "gdsf"),
                                    ("--engine", "my-gpu", "llama-70b"), ("--engine", self.trace, "bench model"),
                                    ("--kv-tokens", "-1", "from 0 to"), ("--kv-tokens", "1000", "line 1 of the trace"),
                                    ("--kv-tokens", "100", "0 blocks"), ("--engine-count", "2000000000", " GB of memory"),
                                    ("--engine", "99999999999xh100:llama-8b", "no estimate"), ("--disk-gb-s", "0", "from 0.001 to 1000"),
                                    ("--engine-count", "0", "--engine-count"), ("--block-tokens", "100", "100")]:
            with self.subTest(option=option, value=value):
                self.fails("sim", "--trace", self.trace, f"{option}={value}", says=says)


if __name__ == "__main__":
    unittest.main()
