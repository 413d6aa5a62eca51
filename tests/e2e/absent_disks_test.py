"""Disks that are unmounted or hang: the servers go on, and no erasure is confirmed that has not happened."""

import concurrent.futures
import json
import os
import pathlib
import tempfile
import unittest
import urllib.request

from cli_harness import ROOT, clean_environment, kvasir, wait_until
from server_harness import UNPRIVILEGED, Server
from support.ports import free_port
from support.route_harness import FleetTest
from support.stored_turns import status, turn
from support.stores import Redis, StorageNode, redis_cli
from support.stories import story, wait_saved

FILE_SYSTEM = f"{ROOT}/build/release/tests/libcluster_file_system.so"  # Build that target first.
SOME_KEY = f"{'1' * 64}:{'2' * 64}"


def blocks_in(folder):
    return [name for _, _, names in os.walk(folder) for name in names if len(name) == 64]


def clear(server, **fields):
    """The entries of not_reached, without those that a slow machine may add."""
    places = server.post("/v1/kv/clear", fields, timeout=120)["not_reached"]
    return [place for place in places if not place["reason"].startswith("it is still")]


def health_of_disk(server):
    return server.request("GET", "/health", timeout=120)[2]["stores"].get("disk", "ok")


class DiskTest(FleetTest):
    def serve(self, folder, *args, **options):
        return self.enterContext(Server(self.models["red"], *args, "--kv-memory", "32M", "--ctx", "8192", "--threads", "1",
                                        "--kv-disk", folder, **options))

    def save(self, server, folder, **fields):
        self.cached(server, story(1, 5), model="red", **fields)
        wait_until(lambda: blocks_in(folder), "the saved blocks")


class UnmountedDiskTest(DiskTest):
    """A link to another file system stands in for the mount."""

    def setUp(self):
        super().setUp()
        self.disk = self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm"))
        if os.stat(self.disk).st_dev == os.stat(self.folder).st_dev:
            self.skipTest("it needs two file systems")
        self.mount_point = f"{self.folder}/mount"
        self.kv = f"{self.mount_point}/kv"
        os.symlink(self.disk, self.mount_point)

    def unmount(self):
        os.remove(self.mount_point)
        os.mkdir(self.mount_point)

    def mount(self):
        os.rmdir(self.mount_point)  # It fails if something was created there.
        os.symlink(self.disk, self.mount_point)

    def check_is_not_reached(self, places):
        self.assertEqual({(place["address"], "unmounted" in place["reason"], place["will_retry"]) for place in places},
                         {(self.kv, True, False)})

    def test_a_clear_lists_the_disk_and_finds_every_salt_when_it_returns(self):
        with self.serve(self.kv) as earlier:  # So only the disk knows whose salt this is.
            self.save(earlier, self.disk, cache_salt="user")
        server = self.serve(self.kv, "--responses", f"{self.folder}/responses")
        self.unmount()
        self.check_is_not_reached(clear(server, all_salts=True))
        self.mount()
        wait_until(lambda: not blocks_in(self.disk), "the erasure")
        self.assertEqual(clear(server, all_salts=True), [])

    def test_a_response_on_it_is_neither_missing_nor_deleted(self):
        server = self.serve(self.kv)
        deleted, kept = turn(server), turn(server)
        self.unmount()
        os.rename(f"{self.disk}/kv", f"{self.disk}/away")  # SQLite has followed the link, and would still reach its file.
        self.assertEqual((status(server, kept), status(server, deleted, "DELETE")), (503, 503))
        os.rename(f"{self.disk}/away", f"{self.disk}/kv")
        self.mount()
        self.assertEqual((status(server, kept), status(server, deleted)), (200, 404))

    def test_a_deleted_folder_counts_as_erased(self):
        server = self.serve(self.kv)
        response = turn(server)
        os.rename(self.kv, f"{self.disk}/deleted")
        self.assertEqual((status(server, response, "DELETE"), clear(server, all_salts=True)), (404, []))

    def test_the_models_of_a_parent_do_not_take_it_for_a_new_folder(self):
        with self.serve(self.kv) as earlier:
            self.save(earlier, self.disk)
        parent = self.serve(self.kv, self.models["blue"], "--responses", f"{self.folder}/responses")
        self.unmount()
        wait_until(lambda: "unmounted" in health_of_disk(parent), "the problem")
        self.check_is_not_reached(clear(parent, model="red"))
        self.cached(parent, story(2, 5), model="red")  # It wakes.
        self.check_is_not_reached(clear(parent, model="red"))
        self.mount()
        wait_until(lambda: not blocks_in(self.disk) and health_of_disk(parent) == "ok", "the erasure")

    def test_a_node_confirms_nothing_until_it_returns(self):
        node = self.enterContext(StorageNode("--disk", self.kv))
        server = self.server("--kv-remote", node.url, "--responses", f"{self.folder}/responses")
        self.save(server, self.disk)
        self.unmount()
        self.assertEqual([place["address"] for place in server.post("/v1/kv/clear", {})["not_reached"]], [node.url])
        self.assertIn("disk", redis_cli(node.port, "del", SOME_KEY))
        self.assertTrue(blocks_in(self.disk))
        self.mount()
        wait_until(lambda: not blocks_in(self.disk), "the erasure")

    def test_a_pending_clear_does_not_end_with_its_mark(self):
        redis = self.enterContext(Redis())
        options = ("--kv-remote", f"redis://127.0.0.1:{redis.port}", "--responses", f"{self.folder}/responses")
        with self.serve(self.kv, *options) as earlier:
            self.cached(earlier, story(1, 5))
            wait_saved(earlier, "remote", story(1, 5))
            redis.cli("acl", "setuser", "default", "-unlink")
            self.assertTrue(earlier.post("/v1/kv/clear", {})["not_reached"])
        server = self.serve(self.kv, *options)
        self.unmount()
        self.assertEqual(self.cached(server, story(1, 5), no_store=True), 0)
        redis.cli("acl", "setuser", "default", "+unlink")
        wait_until(lambda: not redis.data_keys(), "the erasure")

    def test_rm_does_not_say_that_it_has_no_kv(self):
        self.unmount()
        done = kvasir("rm", "--kv", self.models["red"], "--kv-disk", self.kv)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(f"{self.kv}: cannot look for KV", done.stderr.decode())


class RefusingDiskTest(DiskTest):
    def test_files_that_an_earlier_server_could_not_delete_are_still_reported(self):
        disk = f"{self.folder}/kv"
        with self.serve(disk, prefix=UNPRIVILEGED) as earlier:
            self.cached(earlier, story(1, 5))
            wait_saved(earlier, "disk", story(1, 5))
            for folder, _, names in os.walk(disk):
                if any(len(name) == 64 for name in names):
                    os.chmod(folder, 0o500)
            self.assertTrue(earlier.post("/v1/kv/clear", {})["not_reached"])
        server = self.serve(disk, prefix=UNPRIVILEGED)
        wait_until(lambda: health_of_disk(server) != "ok", "the problem")
        self.assertEqual([place["reason"] for place in clear(server)], ["Permission denied"])
        for folder, _, _ in os.walk(disk):
            os.chmod(folder, 0o700)
        wait_until(lambda: not blocks_in(disk) and not clear(server), "the erasure")


class HangingDiskTest(DiskTest):
    def check_server_goes_on(self, server, stores):
        places = clear(server, all_salts=True)
        self.assertEqual({place["store"] for place in places if not place["will_retry"]}, stores, places)
        self.cached(server, story(2, 5), model="red", cache_salt="later", no_store=True)
        self.assertTrue(server.metrics())
        wait_until(lambda: "has not answered" in health_of_disk(server), "the problem")

    def check_node_goes_on(self, node, metrics_port):
        def health():
            with urllib.request.urlopen(f"http://127.0.0.1:{metrics_port}/health", timeout=120) as reply:
                return json.load(reply)["disk"]

        for command in ("kv.drop", "1" * 64, "0"), ("del", SOME_KEY):
            self.assertIn("disk", redis_cli(node.port, *command))
        self.assertEqual(redis_cli(node.port, "ping"), "PONG")
        wait_until(lambda: "has not answered" in health(), "the problem")

    def test_servers_and_nodes_go_on_even_during_a_clear(self):
        """One case has them all, because a disk is reported only after 30 seconds."""
        disk = f"{self.folder}/disk"
        env = clean_environment(LD_PRELOAD=FILE_SYSTEM, KVASIR_TEST_HANG=disk, KVASIR_STORE_WAIT_MS="0")
        redis = self.enterContext(Redis())
        single = self.serve(f"{disk}/single", "--kv-remote", f"redis://127.0.0.1:{redis.port}",
                            "--responses", f"{self.folder}/single", env=env)
        awake = self.serve(f"{disk}/awake", self.models["blue"], env=env)
        asleep = self.serve(f"{disk}/asleep", self.models["blue"], "--responses", f"{self.folder}/asleep", env=env)
        metrics_port = free_port()
        node = self.enterContext(StorageNode("--disk", f"{disk}/node", "--metrics-port", metrics_port, env=env))
        self.save(single, f"{disk}/single")
        self.save(awake, f"{disk}/awake")
        wait_until(redis.data_keys, "the blocks in Redis")

        hang = pathlib.Path(f"{disk}.hangs")
        hang.touch()
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            checks = [pool.submit(self.check_server_goes_on, single, {"disk", "remote"}),
                      pool.submit(self.check_server_goes_on, awake, {"disk"}),
                      pool.submit(self.check_server_goes_on, asleep, {"disk"}),
                      pool.submit(self.check_node_goes_on, node, metrics_port)]
        for check in checks:
            check.result()

        hang.unlink()
        wait_until(lambda: not blocks_in(disk) and not redis.data_keys(), "the erasures")
        wait_until(lambda: [health_of_disk(server) for server in (single, awake, asleep)] == ["ok"] * 3, "the recovery")
        wait_until(lambda: redis_cli(node.port, "del", SOME_KEY) == "0", "the node's recovery")


if __name__ == "__main__":
    unittest.main()
