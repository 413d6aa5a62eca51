"""Stored responses under combined faults, with real processes. tests/simulation tries many more combinations."""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import signal
import sqlite3
import subprocess
import time
import unittest

from cli_harness import wait_until
from support.fault_proxy import TcpProxy
from support.launcher import listens
from support.memory_limits import PRIVATE_MOUNTS, LimitedServer, after
from support.ports import free_port
from support.repair_harness import Nodes, call, digest, held, set_command
from support.route_harness import FleetTest, key
from support.stores import LASTING, Etcd, Redis, StorageNode

UNKNOWN = ["resp_" + "0" * 16]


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


def stop(store):
    store.process.kill()
    store.process.wait()


class DurabilityTest(FleetTest):
    def cluster(self, count, **options):
        nodes = self.enterContext(Nodes())
        for _ in range(count):
            node = nodes.add(**options)
            node.disk = pathlib.Path(nodes.folder, str(node.port))
        nodes.wait()
        return nodes, *nodes.live

    def test_a_writer_that_reaches_no_node_serves_nothing_that_was_erased(self):
        nodes, node = self.cluster(1)
        writer, other = (self.server("--kv-remote", nodes.etcd.url) for _ in range(2))
        deleted, kept = create(writer, 1), create(writer, 1)
        writer.process.send_signal(signal.SIGSTOP)  # So its cache cannot learn of the deletion.
        try:
            self.assertEqual(statuses(other, deleted, "DELETE"), {200})
            nodes.kill(node)
        finally:
            writer.process.send_signal(signal.SIGCONT)
        self.assertEqual(statuses(writer, deleted + kept), {503})
        nodes.restart(node)
        wait_until(lambda: statuses(writer, kept) == {200}, "the node")
        self.assertEqual(statuses(writer, deleted), {404})

    def test_a_drained_node_confirms_nothing_to_a_server_without_etcd(self):
        nodes, first = self.cluster(1)
        link = self.enterContext(TcpProxy(int(nodes.etcd.server.split(":")[1])))
        server = self.server("--kv-remote", f"etcd://127.0.0.1:{link.port}", disk="disk")
        deleted, cleared = create(server, 3), create(server, 3, cache_salt="s")
        link.stop()
        wait_until(lambda: "etcd" in problem(server), "the problem in /health")
        nodes.add()
        nodes.wait()
        nodes.command("drain", first.url, "--wait")
        kept = create(server, 5)
        self.assertEqual(statuses(server, deleted, "DELETE"), {503})
        self.assertNotEqual(server.post("/v1/kv/clear", {"cache_salt": "s"})["not_reached"], [])
        nodes.kill(first)
        server.kill()
        # What has waited goes to the new value of the option.
        server, reader = (self.server("--kv-remote", nodes.etcd.url, disk=disk) for disk in ("disk", None))
        gone = [*deleted, *(f"{each}?cache_salt=s" for each in cleared), *UNKNOWN]
        wait_until(lambda: (statuses(reader, kept), statuses(reader, gone)) == ({200}, {404}), "the delivery")
        self.assertIn("waited for another --kv-remote", server.log_text())

    def test_what_waits_for_a_running_servers_store_goes_to_no_other(self):
        own, foreign = (self.enterContext(StorageNode(disk_in=self.folder)) for _ in range(2))
        stop(own)
        ids = create(self.server("--kv-remote", own.url, disk="disk"), 2)
        create(self.server("--kv-remote", foreign.url, disk="disk"), 1)
        own.start()
        reader = self.server("--kv-remote", own.url)
        wait_until(lambda: statuses(reader, ids) == {200}, "the delivery")
        self.assertEqual(len(texts(foreign.folder)), 1)

    def test_erasures_outlast_a_full_quota_and_a_returning_node_serves_nothing_erased(self):
        nodes, away, other = self.cluster(2, size="20K")
        remote = ("--kv-remote", nodes.etcd.url, "--copies", 2)
        server = self.server(*remote)
        nodes.wait(lambda status: status["copies"] == 2)
        deleted = create(server, 5)
        away.kill(signal.SIGTERM)
        nodes.kill(away)
        nodes.wait()
        self.assertEqual(statuses(server, deleted, "DELETE"), {200})
        create(server, 30)
        wait_until(lambda: "has displaced" in other.text(), "the log line")
        server.kill()
        nodes.kill(other)
        nodes.restart(away)
        nodes.wait()
        server = self.server(*remote)
        self.assertEqual(statuses(server, deleted), {503})
        nodes.restart(other)
        wait_until(lambda: statuses(server, deleted) == {404}, "the tombstones")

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

    def test_a_corrupt_copy_is_replaced_and_never_spread(self):
        nodes, bad, good = self.cluster(2)
        secret = pathlib.Path(self.folder, "key")
        secret.write_text("5a" * 32)
        writer, reader = (self.server("--kv-remote", nodes.etcd.url, "--copies", 2, "--store-key", secret) for _ in range(2))
        nodes.settle()
        ids = create(writer, 5)
        sound = texts(good.disk)
        corrupt(bad.disk)
        self.assertEqual((statuses(reader, ids), texts(bad.disk)), ({200}, sound))
        corrupt(bad.disk)
        nodes.change_map()
        wait_until(lambda: texts(bad.disk) == sound, "the nodes' own repair")
        nodes.settle()
        corrupt(bad.disk)
        corrupt(good.disk)
        new = nodes.add()
        nodes.settle()
        self.assertEqual((statuses(reader, ids), texts(f"{nodes.folder}/{new.port}")), ({503}, set()))
        self.assertGreater(nodes.status()["underreplicated_responses"], 0)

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
        while server.post("/v1/responses", {"input": "Hi", "max_output_tokens": 1, "metadata": {"a": "x" * 100_000}})["store"]:
            fill()
        self.assertIn("full", problem(server))
        for each in ids:
            fill()
            self.assertEqual(statuses(server, [each], "DELETE"), {200})

    def test_a_deletion_during_an_outage_takes_effect(self):
        node = self.enterContext(StorageNode(disk_in=self.folder))
        ids = create(self.server("--kv-remote", node.url), 2)
        server = self.server("--kv-remote", node.url)
        stop(node)
        self.assertEqual(statuses(server, ids[:1], "DELETE"), {503})
        node.start()
        wait_until(lambda: len(texts(node.folder)) == 1 and not problem(server), "the deletion")
        self.assertEqual((statuses(server, ids[:1]), statuses(server, ids[1:])), ({404}, {200}))

    def test_a_router_finds_the_server_of_a_referenced_item(self):
        urls = [self.server().url, self.server().url]
        first, later = (self.router(*urls, "--policy", "round-robin") for _ in range(2))
        item = first.post("/v1/responses", {"input": "Hi"})["output"][0]["id"]
        for router in (first, later):
            for each in (item, item, item, f"msg_{'0' * 16}_0"):
                status, headers, _ = router.request("POST", "/v1/responses", {"input": [
                    {"role": "user", "content": "Hi"}, {"type": "item_reference", "id": each}, {"role": "user", "content": "On"}]})
                self.assertEqual((status, "x-kvasir-omitted" in map(str.lower, headers)), (200, each != item))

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

    def test_a_new_server_awaits_a_node_that_left_several_maps_ago(self):
        nodes, away = self.cluster(1)
        ids = create(self.server("--kv-remote", nodes.etcd.url), 3)
        nodes.kill(away)
        for _ in range(2):
            nodes.add()
            nodes.wait()
        server = self.server("--kv-remote", nodes.etcd.url)
        self.assertEqual(statuses(server, ids) | statuses(server, ids[:1], "DELETE"), {503})
        nodes.restart(away)
        wait_until(lambda: statuses(server, ids[1:]) == {200}, "the node")
        self.assertEqual(statuses(server, ids[:1] + UNKNOWN), {404})

    def test_repair_goes_on_beside_a_crash_loop(self):
        nodes, dead, *others = self.cluster(3)
        server = self.server("--kv-remote", nodes.etcd.url, "--copies", 2)
        nodes.settle()
        create(server, 12, metadata={"a": "x" * 5000})
        nodes.kill(dead)
        nodes.wait()
        self.assertEqual(statuses(server, UNKNOWN), {404}, "each response has another copy")
        crasher = nodes.add(size="4K")  # With room, it would take copies whenever a pass finds it alive.

        def crash_and_look():
            time.sleep(1)
            nodes.kill(crasher)
            nodes.wait()
            nodes.restart(crasher)
            return all(len(texts(node.disk)) == 12 for node in others)

        wait_until(crash_and_look, "the copies")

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
            server = self.server(*others, disk=f"disk{number},200K")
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

    def test_a_turn_renews_its_history_in_redis_and_runs_while_another_key_clears(self):
        redis = self.enterContext(Redis(*LASTING))
        server = self.server("--kv-remote", f"redis://127.0.0.1:{redis.port}", "--api-key", "ann", "--api-key", "ben")
        [first] = create(server, 1, "ben")
        names = redis.cli("keys", "*:text").split() + redis.cli("keys", "*:of:*").split()
        for name in names:
            redis.cli("expire", name, "100000")
        create(server, 1, "ben", previous_response_id=first)
        self.assertEqual([int(redis.cli("ttl", name)) > 29 * 86400 for name in names], [True, True])

        # Redis's log of commands shows the order.
        redis.cli("eval", "for i = 1, 300000 do redis.call('set', i, '') end", "0")
        redis.cli("config", "set", "slowlog-log-slower-than", "0", "slowlog-max-len", "1000000")

        def clear_beside_reads():
            redis.cli("slowlog", "reset")
            with concurrent.futures.ThreadPoolExecutor() as pool:
                clear = pool.submit(server.post, "/v1/kv/clear", {}, key("ann"))
                while not clear.done():
                    self.assertEqual(statuses(server, [first], who="ben"), {200})
            log = redis.cli("slowlog", "get", "-1")
            return names[0] in log[log.index(":of*:"):log.rindex(":of*:")]

        wait_until(clear_beside_reads, "a read within the scan")


if __name__ == "__main__":
    unittest.main()
