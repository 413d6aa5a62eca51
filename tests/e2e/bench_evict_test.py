"""kvasir bench evict: replays of traces, against a model that looks at everything."""

import json
import os
import subprocess
import sys
import tempfile
import unittest

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from cli_harness import BINARY, ProgramTest, clean_environment, kvasir  # noqa: E402
from support.traces import lru, small_trace  # noqa: E402

POLICIES = ["lru", "lfu", "gdsf", "belady"]


def gdsf(requests, capacity):
    """Compute saved, by definition. The leaf with the least floor + uses * cost goes, and its rank is the new floor.

    If that leaf's chat is still running, the oldest leaf goes instead."""
    cache = {}  # id -> (rank, last use, uses, id before, last turn)
    new_blocks, gaps = {}, []
    clock = 0
    floor = saved = cost = 0.0
    for turn, path in enumerate(requests):
        pauses = [turn - new_blocks.pop(block) for block in path if block in new_blocks]
        gaps = gaps[-127:] + [min((pause for pause in pauses if pause <= 128), default=0)]
        new_blocks[path[(sum(block in cache for block in path) + len(path) - 1) // 2]] = turn
        patience = 2 * max(2, min(gaps[-2:]), sorted(gaps, reverse=True)[len(gaps) // 8])
        costs = [1 + depth / 48 for depth in range(len(path))]
        cost += sum(costs)
        saved += sum(each for each, block in zip(costs, path) if block in cache)
        for depth, block in enumerate(path):
            if block not in cache and len(cache) == capacity:
                parents = {entry[3] for entry in cache.values()}
                leaves = set(cache) - parents - set(path)
                lowest, oldest = min(leaves, key=cache.get), min(leaves, key=lambda leaf: cache[leaf][1])
                if oldest != lowest and turn - cache[lowest][4] <= patience and turn - cache[oldest][4] >= gaps[-1]:
                    del cache[oldest]
                else:
                    floor = max(floor, cache.pop(lowest)[0])
            cache.setdefault(block, (0, 0, 0, path[depth - 1] if depth else None))
        for each, block in reversed(list(zip(costs, path))):
            clock += 1
            uses, before = cache[block][2:4]
            cache[block] = (floor + (uses + 1) * each, clock, uses + 1, before, turn)
    return saved / cost


def lines(requests):
    return "".join(json.dumps({"timestamp": i, "input_length": 512 * len(r), "hash_ids": r}) + "\n"
                   for i, r in enumerate(requests))


class BenchEvictTest(ProgramTest):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.trace = os.path.join(directory.name, "trace.jsonl")

    def write(self, text):
        with open(self.trace, "w", encoding="utf-8") as file:
            file.write(text)

    def rows(self, *args):
        result = json.loads(self.works("bench", "evict", "--trace", self.trace, "--json", *args).stdout)
        return {(row["policy"], row["capacity"]): row for row in result["rows"]}, result

    def test_lru_is_what_its_definition_says(self):
        requests = small_trace()
        self.write(lines(requests))
        rows, result = self.rows("--capacities", "3,20,100,inf", "--policies", ",".join(POLICIES))
        self.assertEqual(result["requests"], len(requests))
        self.assertEqual(result["references"], sum(map(len, requests)))
        self.assertEqual(result["blocks"], len({b for r in requests for b in r}))
        self.assertEqual(len(rows), 4 * len(POLICIES))
        for capacity in (3, 20, 100):
            hit_rate, saved = lru(requests, capacity)
            self.assertAlmostEqual(rows["lru", capacity]["hit_rate"], hit_rate, places=12)
            self.assertAlmostEqual(rows["lru", capacity]["compute_saved"], saved, places=12)
            for policy in POLICIES:
                self.assertLessEqual(rows[policy, capacity]["hit_rate"], rows["belady", capacity]["hit_rate"])
        endless = 1 - result["blocks"] / result["references"]
        for policy in POLICIES:
            self.assertAlmostEqual(rows[policy, "inf"]["hit_rate"], endless, places=12)

    def test_gdsf_is_what_its_definition_says(self):
        requests = small_trace()
        self.write(lines(requests))
        rows, _ = self.rows("--capacities", "50,100,300", "--policies", "gdsf")
        for capacity in (50, 100, 300):
            self.assertAlmostEqual(rows["gdsf", capacity]["compute_saved"], gdsf(requests, capacity), places=9)

    def test_the_table_has_the_same_numbers(self):
        self.write(lines(small_trace()))
        rows, _ = self.rows("--capacities", "50,inf")
        table = self.works("bench", "evict", "--trace", self.trace, "--capacities", "50,inf").stdout.decode()
        self.assertIn("400 requests", table)
        for (policy, capacity), row in rows.items():
            self.assertRegex(table, rf"(?m)^ +{capacity}  {policy} +{100 * row['hit_rate']:.2f}% +"
                                    rf"{100 * row['compute_saved']:.2f}%")

    def test_from_standard_input_and_other_costs(self):
        text = lines(small_trace())
        self.write(text)
        rows, _ = self.rows("--capacities", "50", "--policies", "gdsf")
        piped = subprocess.run([BINARY, "bench", "evict", "--trace", "-", "--json", "--capacities", "50", "--policies",
                                "gdsf"], input=text.encode(), stdout=subprocess.PIPE, env=clean_environment(), check=True)
        self.assertEqual(json.loads(piped.stdout)["rows"], list(rows.values()))
        deep, _ = self.rows("--capacities", "50", "--policies", "gdsf", "--double-depth", "1")
        self.assertNotEqual(deep["gdsf", 50]["compute_saved"], rows["gdsf", 50]["compute_saved"])

    def test_bad_traces_name_the_line(self):
        good = '{"hash_ids": [1, 2]}\n'
        for text, says in [
                ("", "no request"), ("\n\n", "no request"), ('{"hash_ids": []}\n', "no request"),
                (good + "{\n", ":2: not JSON"), (good + "\n" + good + "nonsense", ":4: not JSON"),
                (good + "[1]\n", ":2: must be an object, is array"), (good + "{}\n", ':2: has no "hash_ids"'),
                (good + '{"hash_ids": 5}\n', ":2: \"hash_ids\" must be an array, is number"),
                (good + '{"hash_ids": [1, "2"]}\n', ":2: hash_ids[1] must be a whole number"),
                (good + '{"hash_ids": [1.5]}\n', ":2: hash_ids[0] must be"), ('{"hash_ids": [-1]}\n', ":1: hash_ids[0]"),
                ('{"hash_ids": [1e3]}\n', ":1: hash_ids[0]"),
                ('{"hash_ids": [18446744073709551616]}\n', ":1: hash_ids[0]"), (good + "\0\n", "a zero at byte 21 in line 2"),
                (good + "[" * 100000 + "\n", ":2: not JSON"), (good + '{"hash_ids": [null]}', ":2: hash_ids[0]")]:
            with self.subTest(text=text[:60]):
                self.write(text)
                self.fails("bench", "evict", "--trace", self.trace, says=(self.trace, says))
        self.fails("bench", "evict", "--trace", "/nonexistent.jsonl", says="/nonexistent.jsonl")
        self.fails("bench", "evict", "--trace", os.path.dirname(self.trace), says=os.path.dirname(self.trace))

    def test_bad_options(self):
        self.write('{"hash_ids": [1, 2]}\n')
        self.fails("bench", "evict", says="--trace")
        for capacities in ["", "0", "-1", "1.5", "many", "5,,6", "5 6", "536870913", "99999999999999999999", "inf,x",
                           "5,5", "inf,9,inf"]:
            with self.subTest(capacities=capacities):
                self.fails("bench", "evict", "--trace", self.trace, f"--capacities={capacities}", says="--capacities")
        self.fails("bench", "evict", "--trace", self.trace, "--policies", "lru,fifo", says=("fifo", "gdsf"))
        self.fails("bench", "evict", "--trace", self.trace, "--double-depth", "0", says="--double-depth")
        # More than the trace has is no reason to take the memory.
        rows, _ = self.rows("--capacities", "536870912", "--policies", "gdsf")
        self.assertEqual(rows["gdsf", 536870912]["hit_rate"], 0)

    def test_blank_lines_other_line_ends_and_unknown_members(self):
        self.write('\r\n{"hash_ids": [1, 2], "x": {"y": []}}\r\n  \n{"hash_ids": [1, 2, 3]}')
        rows, result = self.rows("--capacities", "9", "--policies", "lru")
        self.assertEqual(result["references"], 5)
        self.assertAlmostEqual(rows["lru", 9]["hit_rate"], 0.4)

    def test_ids_of_any_size(self):
        requests = small_trace()
        self.write(lines(requests))
        small, _ = self.rows("--capacities", "20,inf")
        self.write(lines([[2**64 - 1 - 7 * b for b in r] for r in requests]))
        large, _ = self.rows("--capacities", "20,inf")
        self.assertEqual(small, large)

    def test_blocks_and_lengths_agree(self):
        self.write('{"input_length": 100, "hash_ids": [1, 2]}\n')
        self.fails("bench", "evict", "--trace", self.trace, says="2 hash_ids for 100 tokens in blocks of 512, want 1")
        table = self.works("bench", "evict", "--trace", self.trace, "--trace-block", "64", "--capacities", "1").stdout
        self.assertIn(b"1 request, 2 block references, 2 different blocks", table)

    def test_evict_flag(self):
        self.fails("run", "m.gguf", "-p", "x", "--kv-evict", "random", says=("--kv-evict", "gdsf"))
        self.assertRegex(kvasir("serve", "--help").stdout.decode(), r"--kv-evict NAME +\[gdsf\]|--kv-evict.*gdsf")


if __name__ == "__main__":
    unittest.main()
