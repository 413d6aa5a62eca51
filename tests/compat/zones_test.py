"""The zones and derived weights that releases since 0.8.0 keep in etcd are read, and an upgraded node registers the same.

A record has PORT0, PORT1 and so on in place of the nodes' ports, in ascending order.
"""

import json
import pathlib
import re
import unittest

from harness import Process, cli, entries, free_port, restricted, wait_until
from nodes_test import Cluster
from stored_test import etcd_keys
from stores import disk_store
from surface_names import paths_in

# The second node's zone is its host, and the third one's weight comes from its `first-quota`.
NODES = ("--memory 100M --zone rack", "--memory 16M", "--memory 16M --zone rack --disk DISK")


class ZonedCluster(Cluster):
    def __init__(self, files):
        super().__init__()
        self.ports = sorted(str(free_port()) for _ in NODES)
        (_, self.disk), _ = self.enter_context(disk_store(files))

    def start_nodes(self):
        for port, options in zip(self.ports, NODES, strict=True):
            command = [cli.BINARY, "store", "--listen", f"127.0.0.1:{port}", "--etcd", self.etcd.url,
                       *(word.replace("DISK", self.disk) for word in options.split())]
            self.enter_context(Process(cli.HOME.name, port, command, "keeping KV at "))
            self.epoch_with(f"node://127.0.0.1:{port}")

    def with_ports(self, text):
        return re.sub(r"PORT(\d)", lambda found: self.ports[int(found[1])], text)

    def keys(self):
        """Without control ports, which differ at each start."""
        keys = {key: json.loads(value) for key, value in etcd_keys(self.etcd).items() if key.startswith(("kvasir/map", "kvasir/nodes/"))}
        return json.loads(re.sub(r"127\.0\.0\.1:(\d+)", lambda found: f"127.0.0.1:PORT{self.ports.index(found[1])}" if found[1] in self.ports else "",
                                 json.dumps(keys)))

    def status(self):
        return json.loads(self.command("status", "--json"))

    def shares(self):
        return [[node["zone"], node["weight"]] for node in self.status()["nodes"]]


def observe():
    with ZonedCluster({}) as cluster:
        cluster.start_nodes()
        return {"cluster": {"keys": cluster.keys(), "shares": cluster.shares(), "status": sorted(paths_in(cluster.status())),
                            "first-quota": pathlib.Path(cluster.disk, "first-quota").read_text()}}


class ZonesTest(unittest.TestCase):
    def test_the_recorded_map_is_read_and_upgraded_nodes_leave_it_unchanged(self):
        for record in entries("zones", "cluster"):
            with ZonedCluster({"first-quota": record["first-quota"].encode()}) as cluster:
                for key, value in record["keys"].items():
                    cluster.etcd.ctl("put", cluster.with_ports(key), cluster.with_ports(json.dumps(value)))
                self.assertEqual(cluster.shares(), record["shares"])
                cluster.start_nodes()
                wait_until(lambda: all(node["numbers"] for node in cluster.status()["nodes"]), "the nodes' own keys")
                self.assertEqual(restricted(cluster.keys(), record["keys"]), record["keys"])
                self.assertLessEqual({path for path in record["status"] if "responses" not in path}, paths_in(cluster.status()))


if __name__ == "__main__":
    unittest.main()
