"""Under etcd, a node's share follows its capacity, and copies go to different hosts.

KVASIR_TEST_OLD_BINARY may name the program of 0.7.0, for a rolling upgrade beside its servers.
"""

import json
import os
import pathlib
import signal
import time
import unittest
from unittest import mock

from cli_harness import BINARY, ProgramTest, slim_model, wait_until
from server_harness import Server
from support.repair_harness import Nodes, call, digest, held, set_command
from support.repair_moves import record, settle_and_catch_up

OLD_BINARY = os.environ.get("KVASIR_TEST_OLD_BINARY")


def weights(nodes):
    by_address = {node["address"]: node["weight"] for node in nodes.status()["nodes"]}
    return [by_address.get(node.url) for node in nodes.live]


class NodeSharesTest(ProgramTest):
    def test_each_host_gets_everything_and_its_nodes_share_it_by_capacity(self):
        nodes = self.enterContext(Nodes())
        first = [nodes.add(disk=False), nodes.add(disk=False)]
        nodes.change_map(copies=2)
        keys = [f"{digest('root')}:{digest(i)}" for i in range(400)]
        responses = [digest(i)[:32] for i in range(8)]
        commands = [*(set_command(key, key) for key in keys), *(record(name, 0, "text") for name in responses)]
        for node in first:
            call(node, *commands)
        large, small = (nodes.add(memory, disk=False, host="127.0.0.1") for memory in ("128M", "16M"))
        settle_and_catch_up(nodes)
        self.assertEqual(weights(nodes), [16, 16, 128, 16])
        self.assertEqual(nodes.status()["warnings"], [])
        for one, other in (first, (large, small)):
            self.assertEqual(held(one, keys) ^ held(other, keys), set(keys))
            self.assertEqual(held(one, responses) | held(other, responses), set(responses))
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

        old = "kvasir/nodes/node://127.0.0.1:" + str(nodes.add(joins=False).port)
        nodes.live.pop()
        nodes.etcd.ctl("put", old, json.dumps({"weight": 1}))
        wait_until(lambda: weights(nodes) == [1, 1], "equal weights")
        self.assertIn("until you upgrade 1 node", nodes.command("status"))
        nodes.etcd.ctl("del", old)
        wait_until(lambda: weights(nodes) == [64, 96], "derived weights")
        nodes.add(options=["--weight", "3"])
        wait_until(lambda: weights(nodes) == [1, 1, 3], "given weights")
        self.assertIn("give it to all or none", nodes.command("status"))

    def test_a_zone_that_cannot_work_is_refused(self):
        self.fails("store", "--weight", "1.5", says="must be a whole number from 1 to 10000, is 1.5")
        self.fails("store", "--zone", "rack 1", says=["--zone", "without spaces"])
        self.fails("store", "--zone", "rack-1", says="--zone needs --etcd")


if OLD_BINARY:
    class RollingUpgradeTest(unittest.TestCase):
        def serve(self, program, nodes):
            with mock.patch("server_harness.BINARY", program):
                return Server(slim_model(), "--threads", 1, "--ctx", 1024, "--kv-disk", "off", "--kv-remote", nodes.etcd.url, "--copies", 2)

        def check(self, nodes, prompts, responses):
            for program in (OLD_BINARY, BINARY):
                with self.serve(program, nodes) as server:
                    for prompt in prompts:
                        self.assertEqual(server.complete(prompt, max_tokens=1)["usage"]["prompt_tokens_details"]["cached_tokens"], 512)
                    for name in responses:
                        self.assertEqual(server.request("GET", f"/v1/responses/{name}")[0], 200)

        def test_everything_stays_reachable_and_the_epoch_settles(self):
            nodes = self.enterContext(Nodes())
            with mock.patch("support.repair_harness.BINARY", OLD_BINARY):
                for host, size in [("localhost", "1G"), ("localhost", "128M"), ("127.0.0.1", "256M"), ("127.0.0.1", "512M")]:
                    nodes.add("64M", size=size, host=host)
            old_server = self.enterContext(self.serve(OLD_BINARY, nodes))
            nodes.wait(lambda status: status["copies"] == 2 and not status["moving"])
            prompts = [list(range(start, start + 513)) for start in range(100, 110)]
            for prompt in prompts:
                old_server.complete(prompt, max_tokens=1)
            responses = [old_server.post("/v1/responses", {"input": str(i), "max_output_tokens": 1})["id"] for i in range(10)]
            for node in nodes.live:
                self.assertEqual(weights(nodes), [1] * 4)
                node.kill(signal.SIGTERM)
                node.command[0] = BINARY
                node.start()
                self.check(nodes, prompts, responses)
                settle_and_catch_up(nodes)
            # This server writes a map without zones and derived weights.
            epoch = nodes.status()["epoch"]
            with mock.patch("server_harness.BINARY", OLD_BINARY), Server(
                    slim_model(), "--threads", 1, "--kv-remote", nodes.etcd.url, "--placement", "hash"):
                nodes.wait(lambda status: status["placement"] == "hash" and status["epoch"] >= epoch + 2 and not status["moving"])
                time.sleep(5)
            self.assertEqual(nodes.status()["epoch"], epoch + 2)
            self.assertEqual(weights(nodes), [1024, 128, 256, 512])
            for node in nodes.live[:2]:
                nodes.kill(node)
            self.check(nodes, prompts, responses)


if __name__ == "__main__":
    unittest.main()
