"""A node confirms no SET or DEL that its full or read-only disk could undo. Each disk is a tmpfs of the test's own."""

import json
import re
import subprocess
import unittest
import urllib.request
from pathlib import Path
from types import SimpleNamespace

from cli_harness import BINARY, ProgramTest, process_file, wait_until
from support.cluster import Process
from support.gateway_harness import NIL, OK, Gateways, encoded, metric
from support.memory_limits import PRIVATE_MOUNTS
from support.ports import free_port


class SmallDisk:
    """A tmpfs that outlives the processes which use it."""

    def __init__(self, stack):
        self.path = Path(stack.folder, f"disk{free_port()}")
        self.path.mkdir()
        script = f"mount -t tmpfs -o size=32M none {self.path} && mkdir {self.path}/kv && echo mounted && exec cat"
        holder = stack.enter_context(subprocess.Popen([*PRIVATE_MOUNTS, "sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        if holder.stdout.readline() != b"mounted\n":
            raise unittest.SkipTest("needs mount namespaces")
        self.enter = ["nsenter", "--target", str(holder.pid), "--user", "--mount", "--preserve-credentials"]
        self.inside = Path(f"/proc/{holder.pid}/root{self.path}")

    def fill(self):
        with open(self.inside / "filler", "ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 20))
            except OSError as error:
                assert "No space" in str(error), error

    def free(self):
        (self.inside / "filler").unlink()

    def chmod(self, *words):
        subprocess.run(["chmod", *words], cwd=self.inside, check=True)


class GatewayDiskTest(ProgramTest):
    def setUp(self):
        self.all = self.enterContext(Gateways())

    def node(self, disk):
        """It has a gateway inside, and no privilege that overrides the permissions of files."""
        own, port, metrics_port = free_port(), free_port(), free_port()
        command = [*disk.enter, "setpriv", "--bounding-set=-all", BINARY, "store", "--listen", f"127.0.0.1:{own}", "--memory", "16M",
                   "--disk", f"{disk.path}/kv,8M", "--redis-port", port, "--metrics-port", metrics_port]
        node = Process(self.all.folder, str(own), list(map(str, command)), "keeping KV")
        node.own_port, node.port, node.metrics_port, node.url = own, port, metrics_port, f"node://127.0.0.1:{own}"
        self.all.callback(node.kill)
        return node

    def restart(self, node):
        node.kill()
        node.start()
        return self.all.client(node)

    def test_deletions_on_a_full_disk_outlast_a_node_that_was_away(self):
        disk = SmallDisk(self.all)
        full, away = self.node(disk), self.all.add(joins=False)
        urls = f"{full.url},{away.url}"
        client = self.all.client(self.all.gateway("--copies", 2, url=urls))
        self.assertEqual({client("SET", key, "old") for key in range(100)}, {OK})
        away.kill()
        disk.fill()
        self.restart(full)  # The reserve outlasts the process.
        client = self.all.client(self.all.gateway("--copies", 2, url=urls))
        for key in range(100):
            disk.fill()
            self.assertIn(client("DEL", key), (b":0", b":1"))  # A full disk evicts values.
        self.restart(full)
        away.start()
        client = self.all.client(self.all.gateway("--copies", 2, url=urls))
        self.assertEqual({client("GET", key) for key in range(100)}, {NIL})

    def test_a_node_whose_reserve_is_spent_refuses_changes_until_there_is_room(self):
        disk = SmallDisk(self.all)
        node = self.node(disk)
        inside, outside = self.all.client(node), self.all.client(self.all.gateway(url=node.url))
        disk.fill()
        self.assertEqual([inside("SET", "k", "in memory"), inside("GET", "k")], [OK, b"in memory"])
        tombstones = [f"{1:064x}:{number:064x}@{10**15}" for number in range(1, 15_000)]
        direct = self.all.client(SimpleNamespace(port=node.own_port))
        confirmed = set()
        for start in range(0, len(tombstones), 500):
            batch = tombstones[start:start + 500]
            direct.socket.sendall(b"".join(encoded("KV.BURY", each) for each in batch))
            confirmed |= {each for each in batch if direct.read() == OK}
        self.assertTrue(5_000 < len(confirmed) < len(tombstones), len(confirmed))
        self.assertLessEqual(confirmed, set((disk.inside / "kv/tombstones").read_text().split()))
        for client in (inside, outside):
            self.assertEqual([client("SET", "k", "new")[:1], client("DEL", "k")[:1]], [b"-", b"-"])
        wait_until(lambda: re.search("are refused .*tombstones: No space left", node.text()), "the message")
        disk.free()
        self.assertEqual([inside("SET", "k", "new"), outside("DEL", "k")], [OK, b":1"])
        self.assertLessEqual(set(tombstones), set((disk.inside / "kv/tombstones").read_text().split()))

    def test_a_read_only_folder_gives_errors(self):
        for only_folders in (False, True):
            disk = SmallDisk(self.all)
            node = self.node(disk)
            clients = [self.all.client(node), self.all.client(self.all.gateway(url=node.url))]
            self.assertEqual({clients[0]("SET", key, "old") for key in range(10)}, {OK})
            folders = [each.parent.relative_to(disk.inside) for each in disk.inside.glob("kv/*/" + "?" * 64)]
            disk.chmod("a-w", *["kv", folders[0]] if only_folders else ["-R", "kv"])
            replies = [clients[key % 2](*["DEL", key] if key < 5 else ["SET", key, "new"]) for key in range(10)]
            self.assertEqual({reply[:1] for reply in replies}, {b"-"})
            wait_until(lambda node=node: metric(node, "node_disk_refused_changes_total") >= 10, "the count")
            with urllib.request.urlopen(f"http://127.0.0.1:{node.metrics_port}/health") as reply:
                self.assertIn("cannot delete files in", json.load(reply)["disk"])
            disk.chmod("-R", "u+w", "kv")
            self.assertEqual({clients[key % 2]("SET", key, "newer") for key in range(5)}, {OK})
            self.assertEqual({clients[key % 2]("DEL", key)[:1] for key in range(5, 10)}, {b":"})
            wait_until(lambda node=node: metric(node, "node_disk_up") == 1, "the end of the problem")
            client = self.restart(node)
            self.assertEqual([client("GET", key) for key in range(10)], [b"newer"] * 5 + [NIL] * 5)

    def test_tombstones_stay_within_their_bound(self):
        node = self.all.add(joins=False)
        client = self.all.client(node)

        def resident_kib():
            return int(re.search(r"RssAnon:\s*(\d+)", process_file(node.process.pid, "status"))[1])

        before = resident_kib()
        for start in range(1, 270_001, 1000):
            numbers = range(start, start + 1000)
            client.socket.sendall(b"".join(encoded("KV.BURY", f"{1:064x}:{number * 3**130 % 2**256:064x}@{10**15 + number}") for number in numbers))
            self.assertEqual({client.read() for _ in numbers}, {OK})
        self.assertLess(resident_kib() - before, 32 * 1024)


if __name__ == "__main__":
    unittest.main()
