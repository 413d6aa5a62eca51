"""An import that releases since 0.14.0 have begun still counts: its mark lets the node start, and its ledger lets a later clear erase."""

import pathlib
import unittest

from harness import entries, packed, unpacked
from responses_test import serve
from stores import disk_store, node_store, run_import
from tombstones_test import RESPONSES, has_only

FORM = "plain"


def old_node(state):
    """A node's folder with the "texts" of some responses, or with the "tombstones" of all but one."""
    return disk_store({"tombstones": b""} | unpacked(entries("tombstones", f"node {FORM}")[0][state]))


def observe():
    with old_node("texts") as ((_, source), _), disk_store({}) as ((_, target), read):
        run_import(FORM, source, "--responses", target)
        return {"node": {"mark": pathlib.Path(source, "imported").read_text(), "target": packed(read())}}


class ImportsTest(unittest.TestCase):
    responses = entries("tombstones", f"node {FORM}")[0]["responses"]

    def test_a_marked_node_starts_and_the_target_has_its_responses(self):
        for record in entries("imports", "node"):
            with (old_node("texts") as (_, read), node_store(read() | {"imported": record["mark"].encode()}) as (remote, _),
                  disk_store(unpacked(record["target"])) as ((_, target), _), serve(FORM, "--responses", target, *remote) as server):
                self.assertTrue(has_only(server, self.responses, *RESPONSES))

    def test_the_clears_of_another_node_cover_the_imported_responses(self):
        for record in entries("imports", "node"):
            with old_node("tombstones") as ((_, source), _), disk_store(unpacked(record["target"])) as ((_, target), _):
                run_import(FORM, source, "--responses", target)
                with serve(FORM, "--responses", target) as server:
                    self.assertTrue(has_only(server, self.responses, "kept"))


if __name__ == "__main__":
    unittest.main()
