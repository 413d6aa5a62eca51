"""Under etcd, a node's share follows its capacity, and copies go to different hosts."""

import pathlib
import unittest

from cli_harness import ProgramTest, wait_until
from support.repair_harness import Nodes, call, digest, held, set_command
from support.repair_moves import settle_and_catch_up


def weights(nodes):
    by_address = {node["address"]: node["weight"] for node in nodes.status()["nodes"]}
    return [by_address.get(node.url) for node in nodes.live]


class NodeSharesTest(ProgramTest):
    def test_each_host_gets_everything_and_its_nodes_share_it_by_capacity(self):
        nodes = self.enterContext(Nodes())
        first = [nodes.add(disk=False), nodes.add(disk=False)]
        nodes.change_map(copies=2)
        keys = [f"{digest('root')}:{digest(i)}" for i in range(400)]
        commands = [set_command(key, key) for key in keys]
        for node in first:
            call(node, *commands)
        large, small = (nodes.add(memory, disk=False, host="127.0.0.1") for memory in ("128M", "16M"))
        settle_and_catch_up(nodes)
        self.assertEqual(weights(nodes), [16, 16, 128, 16])
        self.assertEqual(nodes.status()["warnings"], [])
        for one, other in (first, (large, small)):
            self.assertEqual(held(one, keys) ^ held(other, keys), set(keys))
        self.assertAlmostEqual(len(held(small, keys)), len(keys) / 9, delta=35)
        more = (f"{digest('root')}:{digest('more', i)}" for i in range(8))
        own_run = min(held(first[0], keys))  # So that the node keeps them.
        call(first[0], *(set_command(key, own_run, 1 << 20) for key in more))
        nodes.wait(lambda status: status["warnings"])  # Its report lags behind.
        self.assertIn("too small for the copies of the zone 127.0.0.1, which has 82", nodes.command("status"))

    def test_a_derived_weight_outlasts_a_restart_and_mixes_with_no_other_kind(self):
        nodes = self.enterContext(Nodes())
        nodes.add(size="64M")
        node = nodes.add(size=None, options=["--zone", "rack-1"])
        nodes.wait()
        quota = pathlib.Path(nodes.folder, str(node.port), "first-quota")
        self.assertAlmostEqual(weights(nodes)[1] * 2**20 / int(quota.read_text()), 1, delta=0.07)
        self.assertRegex(nodes.command("status"), r"(?m) rack-1$")
        nodes.kill(node)
        quota.write_text(str(96 << 20))  # As if the disk had been that full at the first start.
        nodes.restart(node)
        wait_until(lambda: weights(nodes) == [64, 96], "the first weight")

        nodes.add(options=["--weight", "3"])
        wait_until(lambda: weights(nodes) == [1, 1, 3], "given weights")
        self.assertIn("give it to all or none", nodes.command("status"))

    def test_a_zone_that_cannot_work_is_refused(self):
        self.fails("store", "--weight", "1.5", says="must be a whole number from 1 to 10000, is 1.5")
        self.fails("store", "--zone", "rack 1", says=["--zone", "without spaces"])
        self.fails("store", "--zone", "rack-1", says="--zone needs --etcd")


if __name__ == "__main__":
    unittest.main()
