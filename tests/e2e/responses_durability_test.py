"""Stored responses on a full disk, under a quota and behind a router, and storage nodes that return."""

import contextlib
import json
import os
import pathlib
import signal
import sqlite3
import subprocess
import unittest

from cli_harness import wait_until
from support.fault_proxy import TcpProxy
from support.launcher import listens
from support.memory_limits import PRIVATE_MOUNTS, LimitedServer, after
from support.ports import free_port
from support.repair_harness import Nodes, call, digest, held, set_command
from support.route_harness import FleetTest, key
from support.stores import Etcd


def create(server, count, who=None, **fields):
    replies = [server.post("/v1/responses", {"model": "red", "input": "Quillfeather", "max_output_tokens": 1, **fields}, key(who))
               for _ in range(count)]
    assert all(reply["store"] for reply in replies)
    return [reply["id"] for reply in replies]


def statuses(server, ids, method="GET", who=None):
    return {server.request(method, f"/v1/responses/{each}", None, key(who))[0] for each in ids}


def problem(server):
    return server.request("GET", "/health")[2].get("stores", {}).get("responses", "")


def sql(folder, statement):
    with contextlib.closing(sqlite3.connect(pathlib.Path(folder, "responses.db"), timeout=60)) as database, database:
        return database.execute(statement).fetchall()


def texts(folder):
    return set(sql(folder, "SELECT name, sealed FROM records WHERE NOT is_tombstone"))


def corrupt(folder):
    sql(folder, "UPDATE records SET sealed = CAST(substr(sealed, 1, 50) || 'rotten' || substr(sealed, 57) AS BLOB) WHERE NOT is_tombstone")


class DurabilityTest(FleetTest):
    def cluster(self, count, **options):
        nodes = self.enterContext(Nodes())
        for _ in range(count):
            node = nodes.add(**options)
            node.disk = pathlib.Path(nodes.folder, str(node.port))
        nodes.wait()
        return nodes, *nodes.live

    def test_a_server_that_has_lost_etcd_confirms_no_clear(self):
        nodes, _ = self.cluster(1)
        link = self.enterContext(TcpProxy(int(nodes.etcd.server.split(":")[1])))
        server = self.server("--kv-remote", f"etcd://127.0.0.1:{link.port}", disk="disk")
        self.assertEqual(server.post("/v1/kv/clear", {})["not_reached"], [])
        link.stop()
        wait_until(lambda: "the storage nodes known so far stay in use" in server.log_text(), "the loss of etcd")
        [place] = server.post("/v1/kv/clear", {})["not_reached"]
        self.assertEqual(("may have joined" in place["reason"], place["will_retry"]), (True, False))

    def test_a_deleted_block_returns_neither_from_a_pending_write_nor_with_a_restart(self):
        nodes, away, other = self.cluster(2)
        first, *keys = (f"{digest('root')}:{digest(number)}" for number in range(200))
        call(away, set_command(first, None), *[command for each in keys for command in (set_command(each, None, 1 << 16), ("DEL", each))])
        away.kill(signal.SIGTERM)
        self.assertEqual(sum(path.is_file() for path in (away.disk / digest("root")).rglob("*")), 1)
        call(other, ("DEL", first))
        away.ready = ""  # It is asked as soon as it listens.
        away.start()
        wait_until(lambda: listens(away.port), "the node")
        self.assertEqual(held(away, [first, *keys]), set())

    def test_a_corrupt_response_is_reported_and_not_served(self):
        server = self.server(disk="disk")
        ids = create(server, 1)
        corrupt(f"{self.folder}/disk")
        self.assertEqual(statuses(server, ids), {503})
        self.assertEqual(server.wait_for_metric("kvasir_responses_corrupt_total", bool), 1)

    def test_erasing_works_on_a_full_disk_again_and_again(self):
        disk = pathlib.Path(self.folder, "small")
        disk.mkdir()
        prefix = PRIVATE_MOUNTS + after(f"mount -t tmpfs -o size=32M none {disk}")
        if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("needs mount namespaces")
        server = self.enterContext(LimitedServer(prefix, self.models["red"], "--threads", 1, "--kv-disk", f"{disk}/kv"))
        inside = pathlib.Path(f"/proc/{server.process.pid}/root{disk}")

        def fill():
            with self.assertRaisesRegex(OSError, "No space"), open(inside / "filler", "ab") as file:
                file.write(bytes(32 << 20))

        # The first is larger than the reserve.
        ids = create(server, 1, metadata={"a": "Quillfeather" * 300_000}) + create(server, 12, metadata={"a": "x" * 300_000})
        fill()
        self.assertEqual(server.post("/v1/kv/clear", {})["not_reached"], [])
        self.assertEqual(statuses(server, ids), {404})
        self.assertFalse(b"Quillfeather" in (inside / "kv/responses.db").read_bytes())
        fill()
        ids = create(server, 3)
        stored = 0
        while server.post("/v1/responses", {"input": "Hi", "max_output_tokens": 1, "metadata": {"a": "x" * 100_000}})["store"]:
            stored += 1
            self.assertLess(stored, 2000, "a full disk still takes responses")
            fill()
        self.assertIn("full", problem(server))
        for each in ids:
            fill()
            self.assertEqual(statuses(server, [each], "DELETE"), {200})

    def test_a_router_finds_the_server_of_a_referenced_item(self):
        urls = [self.server().url, self.server().url]
        first, later = (self.router(*urls, "--policy", "round-robin") for _ in range(2))
        item = first.post("/v1/responses", {"input": "Hi"})["output"][0]["id"]
        for router in (first, later):
            for each in (item, item, item, f"msg_{'0' * 16}_0"):
                status, _, _ = router.request("POST", "/v1/responses", {"input": [
                    {"role": "user", "content": "Hi"}, {"type": "item_reference", "id": each}, {"role": "user", "content": "On"}]})
                self.assertEqual(status, 200 if each == item else 400)

    def test_a_router_awaits_a_server_that_has_left_and_keeps_its_deletions(self):
        etcd = self.enterContext(Etcd())
        options = ("--etcd", etcd.url, "--port", free_port())
        away = self.server(*options, disk="away")
        router = self.router("--etcd", etcd.url, "--api-key", "ann")

        def wait_for_servers(count):
            wait_until(lambda: router.request("GET", "/health")[2]["engines"] == count, "the list of servers")

        wait_for_servers(1)
        kept, deleted = create(router, 1, "ann"), create(router, 1, "ann")
        self.server("--etcd", etcd.url)
        wait_for_servers(2)
        away.terminate()
        away.process.wait()
        wait_for_servers(1)
        self.assertEqual(statuses(router, kept, who="ann") | statuses(router, deleted, "DELETE", "ann"), {503})
        self.server(*options, disk="away")
        wait_until(lambda: statuses(router, deleted, who="ann") == {404}, "the deletion")
        self.assertEqual(statuses(router, kept, who="ann"), {200})

    def test_nodes_remember_the_number_of_copies_if_etcd_loses_its_data(self):
        nodes, *both = self.cluster(2)
        nodes.change_map(copies=2)
        wait_until(lambda: all((path := node.disk / "cluster-map").exists() and json.loads(path.read_text())["copies"] == 2 for node in both),
                   "the saved maps")
        for node in both:
            nodes.kill(node)
        nodes.etcd.ctl("del", "--prefix", "kvasir/")
        for node in both:
            nodes.restart(node)
        nodes.wait()
        self.assertEqual(nodes.status()["copies"], 2)

    def test_a_conversation_in_use_outlasts_the_quota_and_monitoring_shows_losses(self):
        for number, others in enumerate([[], [self.models["blue"]]]):
            server = self.server(*others, "--responses", f"{self.folder}/disk{number},200K")
            idle, used = create(server, 1), create(server, 1)
            idle += create(server, 1, previous_response_id=idle[0])
            for _ in range(8):
                create(server, 1, metadata={"a": "x" * 60_000})
                used += create(server, 1, previous_response_id=used[-1])
            self.assertEqual((statuses(server, used), statuses(server, idle)), ({200}, {404}))
            folder = pathlib.Path(self.folder, f"disk{number}")
            metrics = server.metrics()
            self.assertEqual([metrics[f"kvasir_responses_{name}"] for name in ("up", "limit_bytes", "bytes", "displaced_total")],
                             [1, 200 << 10, sql(folder, "SELECT sum(bytes) FROM records")[0][0], 19 - len(texts(folder))])
            os.truncate(folder / "responses.db", (folder / "responses.db").stat().st_size // 2)
            self.assertEqual(server.wait_for_metric("kvasir_responses_up", lambda up: up == 0), 0)
            self.assertIn("restore the file", problem(server))


if __name__ == "__main__":
    unittest.main()
