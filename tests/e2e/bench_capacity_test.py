"""The search of bench/peers/capacity.py finds each server's limit, and repeats the rounds that decide it."""

import collections
import sys
import unittest

from cli_harness import ROOT

sys.path.append(f"{ROOT}/bench/peers")
from capacity_search import Point, bracket, next_counts, verdict


def search(servers, counts=(), rounds=1):
    """A server maps its users, and how often it has had that many, to its good turns of 100. Returns the curves and the order."""
    curves = {name: [] for name in servers}
    order = []
    while turns := next_counts(curves, list(counts), rounds):
        for name, users in turns.items():
            good_turns = servers[name](users, order.count((name, users)))
            curves[name].append(Point(users, turns=100, good_turns=good_turns))
            order.append((name, users))
    return curves, order


def limited_to(limit):
    return lambda users, _: 90 if users <= limit else 89


class BenchCapacityTest(unittest.TestCase):
    def test_every_limit_is_found_within_a_quarter_or_one_user(self):
        for limit in range(1, 300):
            served, beyond = bracket(search({"a": limited_to(limit)})[0]["a"])
            self.assertLessEqual(served.users, limit)
            self.assertGreater(beyond.users, limit)
            self.assertLessEqual(beyond.users, max(served.users + 1, 1.25 * served.users))

    def test_a_server_that_serves_nobody_ends_its_search(self):
        curves, _ = search({"a": limited_to(0)})
        self.assertEqual(verdict("a", curves["a"]), "a: 0 users")

    def test_the_repeats_of_a_fast_and_a_slow_server_alternate(self):
        _, order = search({"slow": limited_to(3), "fast": limited_to(32)}, rounds=3)
        self.assertEqual(order[-8:], 2 * [("slow", 3), ("fast", 32), ("slow", 4), ("fast", 38)])
        self.assertEqual({key for key, count in collections.Counter(order).items() if count > 1}, set(order[-4:]))

    def test_one_lucky_round_does_not_decide_the_limit(self):
        curves, order = search({"a": lambda users, earlier: 100 if users <= 13 or (users, earlier) == (16, 0) else 70}, rounds=3)
        self.assertEqual(verdict("a", curves["a"]), "a: 13 users")
        self.assertEqual([order.count(("a", users)) for users in (13, 16)], [3, 3])

    def test_a_list_ends_after_two_failures_in_a_row(self):
        curves, order = search({"a": limited_to(5), "b": limited_to(99)}, counts=[2, 4, 6, 8, 10])
        self.assertEqual([users for name, users in order if name == "a"], [2, 4, 6, 8])
        self.assertEqual([verdict(*curve) for curve in curves.items()], ["a: 4 users", "b: at least 10 users"])


if __name__ == "__main__":
    unittest.main()
