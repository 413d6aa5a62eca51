"""Eviction rules in the server: the same answers whatever is evicted."""

import os
import sys
import unittest

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from cli_harness import SMALL_SHARE, slim_model  # noqa: E402
from server_harness import Server, words  # noqa: E402


class EvictionTest(unittest.TestCase):
    def answers(self, rule, strategy):
        """Prompts of which some come back, in memory for about four of them."""
        memory = 24 * 2**20 // SMALL_SHARE
        with Server(slim_model(), "--kv-evict", rule, "--kv-strategy", strategy, "--kv-memory", memory,
                    "--ctx", 512) as server:
            choices = []
            for name in [1, 2, 3, 1, 4, 5, 1, 6, 2, 1]:
                reply = server.complete(words(f"e{name}", 60), max_tokens=4, logprobs=2)
                choices += reply["choices"]
            return choices, server.metrics()

    def test_answers_do_not_depend_on_it(self):
        first = None
        for rule, strategy in [("gdsf", "paged"), ("lru", "paged"), ("lfu", "shared")]:
            with self.subTest(rule=rule):
                choices, metrics = self.answers(rule, strategy)
                first = first or choices
                self.assertEqual(choices, first)
                self.assertGreater(metrics['kvasir_kv_evictions_total{group="0"}'], 0)
                self.assertGreater(metrics["kvasir_kv_depth_cost_ratio"], 0)


if __name__ == "__main__":
    unittest.main()
