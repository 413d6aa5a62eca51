"""Values that the gateway of an earlier release left on a node's disk are served, and their tombstones still hold.

A record has the node's folder twice: before and after one value was replaced and another was deleted.
"""

import unittest

from harness import entries, packed, unpacked
from stores import form_options, gateway, node_store

VALUES = {"plain": "value", "empty": "", "{x} \r\n\0\xff": "\0\xff\r\n" * 1500, "expiring": "late", "replaced": "old", "deleted": "gone"}
LATER = VALUES | {"replaced": "new", "deleted": None}
SETUPS = ("plain", "namespace", "encrypted")
CENTURY_S = 100 * 365 * 86400


def options_of(setup):
    return ["--namespace", "other"] if setup == "namespace" else form_options(setup)


def replies_for(values, setup):
    """Each setup has other values under the same keys."""
    return {key: None if value is None else "$" + (value and value + setup) for key, value in values.items()}


def read_all(ask):
    return {key: ask(["GET", key]) for key in VALUES}


def observe():
    record = {}
    with node_store({}) as ((_, node), read):
        for state, values in (("before", VALUES), ("after", dict(LATER.items() - VALUES.items()))):
            for setup in SETUPS:
                with gateway([node], *options_of(setup)) as ask:
                    for key, reply in replies_for(values, setup).items():
                        expiry = ["EX", str(CENTURY_S)] if key == "expiring" else []
                        assert ask(["SET", key, reply[1:], *expiry] if reply else ["DEL", key]) in ("+OK", 1)
            record[state] = packed(read())
    return {"node": {"before": record["before"], "changed": dict(sorted(record["after"].items() - record["before"].items())),
                     "removed": sorted(record["before"].keys() - record["after"].keys())}}


def folders():
    """Yields the files before and after the changes."""
    for record in entries("gateway", "node"):
        before = unpacked(record["before"])
        yield before, {name: data for name, data in before.items() if name not in record["removed"]} | unpacked(record["changed"])


class GatewayTest(unittest.TestCase):
    def test_values_are_read_replaced_and_deleted(self):
        for _, after in folders():
            with node_store(after) as ((_, node), _):
                for setup in SETUPS:
                    with self.subTest(setup), gateway([node], *options_of(setup)) as ask:
                        wanted = replies_for(LATER, setup)
                        self.assertEqual(read_all(ask), wanted)
                        self.assertEqual([ask(["SET", "plain", "a"]), ask(["SET", "deleted", "b"]), ask(["DEL", "replaced"])], ["+OK", "+OK", 1])
                        self.assertEqual(read_all(ask), wanted | {"plain": "$a", "deleted": "$b", "replaced": None})

    def test_tombstones_hide_the_values_of_a_node_that_was_away(self):
        for before, after in folders():
            with node_store(before) as ((_, stale), _), node_store(after) as ((_, current), _):
                for setup in SETUPS:
                    for nodes, values in (([stale], VALUES), ([stale, current], LATER)):
                        with self.subTest(setup), gateway(nodes, *options_of(setup)) as ask:
                            self.assertEqual(read_all(ask), replies_for(values, setup))


if __name__ == "__main__":
    unittest.main()
