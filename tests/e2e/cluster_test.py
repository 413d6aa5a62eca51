"""`kvasir cluster` with a real etcd."""

import json
import os
import unittest

from cli_harness import ProgramTest, need_program
from support.stores import Etcd


class ClusterCommandTest(ProgramTest):
    def setUp(self):
        need_program("etcd")

    def test_status_shows_the_nodes_that_etcd_knows(self):
        with Etcd() as etcd:
            shown = self.works("cluster", "status", "--etcd", etcd.url).stdout.decode()
            self.assertIn("no storage node", shown)
            etcd.ctl("put", "kvasir/nodes/node://a:1", json.dumps({"weight": 2}))
            etcd.ctl("put", "kvasir/map", json.dumps({
                "epoch": 3, "partitioner": "hash", "copies": 2, "previous": [],
                "nodes": [{"address": "node://a:1", "weight": 2}, {"address": "node://b:1", "weight": 1}]}))
            shown = self.works("cluster", "status", "--etcd", etcd.url).stdout.decode()
            self.assertRegex(shown, r"(?s)map 3: 2 nodes, placement hash, copies 2.*a:1 +in use.*b:1 +gone")
            known = json.loads(self.works("cluster", "status", "--json", "--etcd", etcd.url).stdout)
            self.assertEqual(known["epoch"], 3)
            self.assertEqual([(n["address"], n["state"]) for n in known["nodes"]],
                             [("node://a:1", "in use"), ("node://b:1", "gone")])

    def test_what_cannot_be_done_is_said_in_one_line(self):
        with Etcd() as etcd:
            self.fails("cluster", "drain", "x", "--etcd", etcd.url, says="there is none")
            etcd.ctl("put", "kvasir/nodes/node://a:1", json.dumps({"weight": 1}))
            self.fails("cluster", "drain", "x", "--etcd", etcd.url, says=["no storage node x", "node://a:1"])
            self.fails("cluster", "drain", "a:1", "--etcd", etcd.url, says="is the last node")
        self.fails("cluster", "status", "--etcd", etcd.url, code=1, says=[etcd.server, "Connection refused"])
        self.fails("cluster", "status", says="--etcd etcd://HOST")
        self.fails("cluster", "status", "--etcd", "http://a", says="--etcd: the address must begin with etcd://")
        self.fails("cluster", "status", "--etcd", "etcds://a", "--etcd-cert", os.devnull, says="--etcd-key")


if __name__ == "__main__":
    unittest.main()
