"""POST /v1/kv/clear reaches every server and every store, also those that are down at that moment."""

import glob
import os
import shutil
import unittest

from cli_harness import clean_environment, freeze, need_program, wait_until
from server_harness import Server
from support.clears import BLOCKS, PROMPT, WHOLE, block_files
from support.ports import free_port
from support.route_harness import FleetTest, key, story
from support.stores import Etcd, Redis, StorageNode

NOWHERE = {"memory": 0, "host": 0, "disk": 0, "remote": 0}


def stop(process):
    process.terminate()
    process.wait()


class ClearTest(FleetTest):
    def node(self, *options):
        return self.enterContext(StorageNode(*options, disk_in=self.folder))

    @staticmethod
    def clear(server, who=None):
        return server.post("/v1/kv/clear", "", key(who))["not_reached"]

    def save(self, server, *folders):
        self.cached(server, PROMPT)
        wait_until(lambda: all(len(block_files(folder)) >= BLOCKS for folder in folders), "the saved blocks")

    def test_the_router_clears_all_servers_and_keeps_the_order_for_one_that_is_down(self):
        servers = [self.server("--api-key", "ann", "--api-key", "ben", "--port", free_port(), disk=name)
                   for name in "abc"]
        router = self.router(*(server.url for server in servers))
        for server in servers:
            for who in ("ann", "ben"):
                self.cached(server, PROMPT, who)
                wait_until(lambda: self.found(server, PROMPT, who)["disk"] == WHOLE, "the saved prompt")
        stop(servers[2].process)
        reply = router.post("/v1/kv/clear", "", key("ann"))
        self.assertGreaterEqual(reply["blocks"], 2 * WHOLE // 16)
        self.assertEqual([(one["server"], one["will_retry"]) for one in reply["not_reached"]], [(servers[2].url, False)])
        self.assertEqual([len(block_files(os.path.join(self.folder, name))) // (WHOLE // 16) for name in "abc"],
                         [1, 1, 2])

        for server in servers[:2]:
            self.assertEqual(self.found(server, PROMPT, "ann"), NOWHERE)
            stop(server.process)
        back = self.server("--api-key", "ann", "--api-key", "ben", "--port", servers[2].port, disk="c")

        def find_through_router():
            status, _, found = router.request("POST", "/v1/kv/find", {"prompt": PROMPT}, key("ann"))
            return status == 200 and found["cached_tokens"]

        self.assertEqual(wait_until(find_through_router, "the server's return"), NOWHERE)
        wait_until(lambda: self.found(back, PROMPT, "ben")["disk"] == WHOLE, "the KV of the other key")

    def test_a_node_that_was_down_neither_serves_nor_spreads_cleared_kv(self):
        nodes = [self.node(), self.node()]
        server = self.server("--kv-remote", ",".join(node.url for node in nodes), "--copies", "2")
        self.save(server, *(node.folder for node in nodes))
        stop(nodes[1].process)
        [missed] = self.clear(server)
        self.assertEqual((missed["store"], missed["address"], missed["will_retry"]), ("remote", nodes[1].url, True))
        self.assertTrue(block_files(nodes[1].folder))
        nodes[1].start()

        def is_cleared():
            self.assertEqual(self.found(server, PROMPT), NOWHERE)
            return not block_files(nodes[1].folder)

        wait_until(is_cleared, "the late clear")
        self.assertEqual(block_files(nodes[0].folder), [])
        self.assertEqual(self.cached(server, PROMPT), 0)
        self.assertEqual(self.clear(server), [])

    def test_an_order_survives_a_restart_of_the_server(self):
        node = self.node()
        server = self.server("--kv-remote", node.url, disk="kv")
        self.save(server, node.folder)
        freeze(node.process)
        wait_until(lambda: [(one["address"], one["will_retry"]) for one in self.clear(server)] == [(node.url, True)], "the promise")
        for process in (server.process, node.process):
            process.kill()
            process.wait()
        node.start()
        self.assertTrue(block_files(node.folder))
        server = self.server("--kv-remote", node.url, disk="kv")
        self.assertEqual(self.found(server, PROMPT), NOWHERE)
        wait_until(lambda: not block_files(node.folder), "the late clear")
        wait_until(lambda: not glob.glob(os.path.join(self.folder, "kv", "clear-*")), "the end of the order")

    def serve_at_home(self, node, *options, **variables):
        env = clean_environment(**{"KVASIR_KV_DISK": "auto", "XDG_CACHE_HOME": f"{self.folder}/cache",
                                   "XDG_STATE_HOME": f"{self.folder}/state", **variables})
        return self.enterContext(Server(self.models["red"], *options, "--kv-memory", "32M", "--ctx", 8192, "--threads", 1,
                                        "--kv-remote", node.url, "--responses", f"{self.folder}/responses", env=env))

    def test_an_order_outlives_the_cache_and_reaches_only_its_own_store(self):
        node, other = self.node(), self.node()
        with self.serve_at_home(other, "--kv-disk", "off") as test:
            self.save(test, other.folder)
        for before, after in (((), ()), (("--kv-disk", "off"), (self.models["blue"], "--kv-disk", f"{self.folder}/new"))):
            with self.serve_at_home(node, *before) as server:
                self.save(server, node.folder)
                stop(node.process)
                wait_until(lambda: {one["will_retry"] for one in self.clear(server)} == {True}, "the promise")
            shutil.rmtree(f"{self.folder}/cache", ignore_errors=True)
            with self.serve_at_home(other) as test:
                wait_until(lambda: self.found(test, PROMPT)["remote"] == WHOLE, "the other store's KV")
            node.start()
            self.assertTrue(block_files(node.folder))
            with self.serve_at_home(node, *after):  # The second time, its models sleep.
                wait_until(lambda: not block_files(node.folder), "the late clear")
                wait_until(lambda: not glob.glob(f"{self.folder}/state/kvasir/clears/clear-*"), "the end of the order")

    def test_a_server_without_a_writable_place_says_that_it_loses_an_order(self):
        node = self.node()
        for variables in ({"XDG_STATE_HOME": "/dev/null"}, {"XDG_STATE_HOME": "", "HOME": ""}):
            server = self.serve_at_home(node, "--kv-disk", "off", **variables)
            self.save(server, node.folder)
            stop(node.process)
            self.assertIn((node.url, False), [(one["address"], one["will_retry"]) for one in self.clear(server)])
            stop(server.process)
            self.assertIn(f"pending clears of {node.url} are lost", server.log_text())
            node.start()

    def test_a_node_that_has_left_the_cluster_raises_no_alarm_and_is_cleared_when_it_returns(self):
        need_program("etcd")
        etcd = self.enterContext(Etcd())
        nodes = [self.node("--etcd", etcd.url) for _ in range(2)]
        server = self.server("--kv-remote", etcd.url)

        def wait_for_members(*members):
            wait_until(lambda: {name.split('node="')[1].split('"')[0]: up for name, up in server.metrics().items()
                                if name.startswith("kvasir_store_up{") and "node://" in name}
                       == {node.url: 1 for node in members}, "the members")

        wait_for_members(*nodes)
        for number in range(8):  # So many runs that each node owns some.
            self.cached(server, story(f"run{number}"))
        wait_until(lambda: block_files(nodes[1].folder), "the saved blocks")
        stop(nodes[1].process)
        wait_for_members(nodes[0])
        self.assertEqual(server.request("GET", "/health")[2]["stores"], {"remote": "ok"})
        # After two more changes of the map, the server has no connection to the node any more.
        later = []
        for _ in range(2):
            later.append(self.node("--etcd", etcd.url))
            wait_for_members(nodes[0], *later)
        self.assertEqual(self.clear(server), [])
        self.assertTrue(block_files(nodes[1].folder))
        nodes[1].start()
        wait_until(lambda: not block_files(nodes[1].folder), "the late clear")

    def test_redis_that_refuses_to_delete_is_named_until_it_does(self):
        need_program("redis-server")
        redis = self.enterContext(Redis())
        url = f"redis://127.0.0.1:{redis.port}"
        server = self.server("--kv-remote", url)
        self.cached(server, PROMPT)
        wait_until(lambda: len(redis.data_keys()) == BLOCKS + 5, "the saved prompt")
        redis.cli("ACL", "SETUSER", "default", "-unlink")
        [missed] = self.clear(self.router(server.url))
        self.assertEqual((missed["server"], missed["store"], missed["address"]), (server.url, "remote", url))
        wait_until(lambda: "NOPERM" in server.request("GET", "/health")[2]["stores"]["remote"], "the problem")
        self.assertEqual(len(redis.data_keys()), BLOCKS + 5)  # The blocks, and the notes of five owners.
        self.assertEqual(self.found(server, PROMPT), NOWHERE)
        redis.cli("ACL", "SETUSER", "default", "+unlink")
        wait_until(lambda: server.request("GET", "/health")[2]["stores"]["remote"] == "ok", "the late clear")
        self.assertEqual(len(redis.data_keys()), 0)

    def test_a_disk_that_refuses_is_named_until_it_obeys(self):
        server = self.server(disk="kv")
        disk = os.path.join(self.folder, "kv")
        self.save(server, disk)
        # A folder cannot be renamed to the name of a file. Unlike permissions, this also stops root.
        obstacles = [os.path.join(disk, f"dropped-{server.process.pid}-{number}") for number in range(500)]
        for path in obstacles:
            open(path, "wb").close()
        self.assertEqual([(one["store"], one["address"]) for one in self.clear(server)], [("disk", disk)])
        self.assertIn("cleared KV is not deleted", server.request("GET", "/health")[2]["stores"]["disk"])
        self.assertEqual(self.found(server, PROMPT), NOWHERE)
        for path in obstacles:
            os.remove(path)
        wait_until(lambda: not block_files(disk), "the late clear")


if __name__ == "__main__":
    unittest.main()
