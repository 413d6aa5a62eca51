"""What servers find after storage nodes were replaced: all KV, and nothing that was cleared."""

import signal
import unittest
from pathlib import Path

from cli_harness import make_certificate
from support.repair_harness import Nodes, call
from support.route_harness import FleetTest
from support.stories import story, wait_saved

PROMPTS = [story(number, 20) for number in range(6)]


class RepairTest(FleetTest):
    def fill(self, server, prompts=PROMPTS):
        for prompt in prompts:
            server.complete(prompt, max_tokens=1)
        wait_saved(server, "remote", *prompts)

    def reused(self, server, prompts=PROMPTS):
        """The share of the reusable full blocks that come from the nodes."""
        replies = [server.complete(prompt, max_tokens=1, kvasir=True) for prompt in prompts]
        return (sum(reply["kvasir"]["cached_tokens"]["remote"] // 16 * 16 for reply in replies)
                / sum((reply["usage"]["prompt_tokens"] - 1) // 16 * 16 for reply in replies))

    def replace_all(self, nodes, count, remove, *options):
        first = [nodes.add() for _ in range(count)]
        nodes.wait()
        options = ["--kv-remote", nodes.etcd.url, *nodes.login, *options]
        writer = self.server(*options)
        nodes.settle()
        self.fill(writer)
        writer.process.terminate()
        writer.process.wait()
        nodes.change_map()
        nodes.settle()
        self.assertEqual(nodes.moved_bytes(), 0, "servers and nodes disagree on the owners")
        for node in first:
            remove(node)
        self.assertGreaterEqual(self.reused(self.server(*options)), 1)

    def test_drains_lose_nothing_with_a_password_tls_and_a_store_key(self):
        certificate, key = make_certificate(self.folder, "localhost")
        Path(self.folder, "store.key").write_text("5a" * 32)
        nodes = self.enterContext(Nodes(["--tls-cert", certificate, "--tls-key", key],
                                        ["--store-ca", certificate, "--store-password", "secret"]))

        def drain(node):
            nodes.add()
            self.assertNotIn("no room", nodes.drain(node))

        self.replace_all(nodes, 3, drain, "--store-key", f"{self.folder}/store.key")

    def test_kills_lose_nothing_with_two_copies(self):
        nodes = self.enterContext(Nodes())

        def kill(node):
            nodes.kill(node)
            nodes.wait(lambda status: status["underreplicated_blocks"] > 0)
            nodes.add()
            nodes.settle()
            self.assertIn("Lacking a copy: 0 blocks", nodes.command("status"))

        self.replace_all(nodes, 2, kill, "--copies", "2", "--placement", "hash", "--replication", "multi-primary")

    def test_blocks_without_a_known_run_are_found_after_a_drain(self):
        nodes = self.enterContext(Nodes())
        old = nodes.add(joins=False)  # Without --etcd it stores blocks as 0.3.0 did.
        self.fill(self.server("--kv-remote", old.url))
        old.kill(signal.SIGTERM)
        old.command += ["--etcd", nodes.etcd.url]
        old.start()
        for _ in range(3):
            nodes.add()
        nodes.wait()
        nodes.drain(old)
        self.assertGreaterEqual(self.reused(self.server("--kv-remote", nodes.etcd.url)), 1)

    def test_a_waiting_clear_follows_the_blocks_of_a_drained_node_and_spares_later_ones(self):
        nodes = self.enterContext(Nodes())
        first = nodes.add()
        nodes.wait()
        remote = ["--kv-remote", nodes.etcd.url]
        server = self.server(*remote, disk="server")
        self.fill(server)
        first.kill(signal.SIGTERM)
        self.assertNotEqual(server.request("POST", "/v1/kv/clear", "")[2]["not_reached"], [])
        server.kill()
        first.start()
        second = nodes.add()
        nodes.wait()
        nodes.drain(first)
        self.assertGreater(int(call(second, ["DBSIZE"])[0][1:]), 0)
        server = self.server(*remote, disk="server")
        self.assertEqual(self.reused(server), 0)

        server.request("POST", "/v1/kv/clear", "")  # The server repeats both clears to the next node.
        later = [story(9, 20)]
        self.fill(server, later)
        nodes.add()
        nodes.wait()
        nodes.drain(second)
        self.assertGreaterEqual(self.reused(self.server(*remote), later), 1)


if __name__ == "__main__":
    unittest.main()
