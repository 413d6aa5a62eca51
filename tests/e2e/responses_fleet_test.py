"""Stored responses in clusters whose members change: Redis Cluster, and storage nodes with etcd."""

import pathlib
import unittest

from cli_harness import wait_until
from support.cluster import Cluster
from support.ports import free_port
from support.route_harness import FleetTest
from support.stores import LASTING, Redis


def create(server, count):
    return ["/v1/responses/" + server.post("/v1/responses", {"input": "Quillfeather", "max_output_tokens": 1})["id"]
            for _ in range(count)]


def statuses(server, method, paths):
    return {server.request(method, path)[0] for path in paths}


class ResponsesDrillsTest(FleetTest):
    def test_a_redis_cluster_with_a_dead_seed(self):
        masters = [self.enterContext(Redis(*LASTING, "--cluster-enabled", "yes", "--cluster-port", str(free_port()))) for _ in range(3)]
        addresses = [f"127.0.0.1:{master.port}" for master in masters]
        masters[0].cli("--cluster", "create", *addresses, "--cluster-yes")
        wait_until(lambda: all("cluster_state:ok" in master.cli("cluster", "info") for master in masters), "the cluster")
        one = self.server("--kv-remote", f"redis-cluster://127.0.0.1:{free_port()},{addresses[0]}")
        other = self.server("--kv-remote", f"redis://{addresses[1]}")
        paths = create(one, 20)
        self.assertEqual(statuses(other, "GET", paths) | statuses(other, "DELETE", paths[:5]), {200})
        self.assertEqual(statuses(one, "GET", paths[:5]), {404})
        other.post("/v1/kv/clear", {"all_salts": True})
        self.assertNotRegex("".join(master.cli("keys", "*") for master in masters), ":text|:of:")
        self.assertEqual(statuses(one, "GET", paths), {404})

    def test_a_redis_without_eval_erases_with_one_warning(self):
        redis = self.enterContext(Redis(*LASTING))
        redis.cli("ACL", "SETUSER", "default", "-eval")
        server = self.server("--kv-remote", f"redis://127.0.0.1:{redis.port}")
        paths = create(server, 2)
        self.assertEqual((statuses(server, "DELETE", paths), statuses(server, "GET", paths)), ({200}, {404}))
        wait_until(lambda: "refuses EVAL" in server.log_text(), "the warning")
        self.assertEqual(server.log_text().count("refuses EVAL"), 1)

    def test_a_node_that_is_down_is_missed_and_gets_the_clear_when_it_returns(self):
        cluster = Cluster(self.folder)
        self.addCleanup(cluster.stop)
        away = cluster.add_node("away")
        cluster.wait_in_use(away)
        one, other = (self.server("--kv-remote", cluster.url()) for _ in range(2))
        paths = create(one, 5)
        cluster.wait_in_use(cluster.add_node("new"))
        self.assertEqual(statuses(other, "GET", paths), {200})
        away.kill()
        self.assertEqual(statuses(other, "GET", paths), {503})
        other.post("/v1/kv/clear", {})
        file = pathlib.Path(self.folder, "away", "responses.db")
        self.assertIn(b"Quillfeather", file.read_bytes())
        away.start()
        wait_until(lambda: b"Quillfeather" not in file.read_bytes(), "the late clear")
        self.assertEqual(statuses(one, "GET", paths), {404})


if __name__ == "__main__":
    unittest.main()
