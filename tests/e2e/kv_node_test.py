"""KV shared through a storage node: what one server computed another one reuses, and a node that fails costs time only."""

import json
import os
import pathlib
import random
import signal
import socket
import subprocess
import tempfile
import unittest

from cli_harness import BINARY, clean_environment, freeze, slim_model, wait_until
from support.ports import free_port
from support.stores import Node, check_outages_are_logged_once
from support.stories import ask, story
from server_harness import Server


class KvNodeTest(unittest.TestCase):
    def serve(self, node, *args):
        return Server(slim_model(), "--kv-remote", f"node://127.0.0.1:{node.port}", *args)

    def wait_up(self, server, up):
        self.assertEqual(server.wait_for_metric('kvasir_store_up{store="remote"}', lambda value: value == up, 60), up)

    def test_many_salts_are_cleared_in_slices_also_by_a_server_that_knows_none_of_them(self):
        with Node() as node:
            with self.serve(node) as writer:
                wait_until(lambda: "not_saved" not in writer.complete(list(range(100, 116)), max_tokens=0), "a saved block")
            node.wait_for("kvasir_node_disk_blocks", 1)
            node.kill()
            folder = pathlib.Path(node.folder.name, "kv")
            owners = list(folder.glob("owner-*"))
            for name in (f"{number:064x}" for number in range(1, 700)):
                (folder / name).mkdir()
                (folder / name / name).write_bytes(bytes(8192))
                for owner in owners:
                    (owner / f"of-{name}").touch()
            node.start()
            node.wait_for("kvasir_node_disk_blocks", 700)
            drop = ["KV.DROP", owners[0].name.removeprefix("owner-"), "0", "SLICE"]
            self.assertEqual(subprocess.check_output(["redis-cli", "-p", str(node.port), *drop]), b"\n")
            self.assertEqual(len(list(folder.glob("?" * 64))), 700 - 128)
            with self.serve(node) as server:
                server.post("/v1/kv/clear", {"all_salts": True})
                wait_until(lambda: not node.block_files(), "the clear")

    def test_the_second_server_reuses_what_the_first_computed(self):
        with Node() as node, self.serve(node) as one:
            first, _ = ask(one, story(1))
            node.wait_for("kvasir_node_disk_blocks", 50)
            with self.serve(node) as two:
                again, cached = ask(two, story(1))
                self.assertEqual(again, first)
                self.assertGreater(cached["remote"], 700)
                with self.subTest("killed"):
                    node.kill()
                    self.wait_up(two, 0)
                    second, _ = ask(two, story(2))
                    self.assertIn("cannot be used", two.request("GET", "/health")[2]["stores"]["remote"])
                with self.subTest("restarted with its directory"):
                    node.start()
                    self.wait_up(one, 1)
                    self.assertEqual(ask(one, story(2))[0], second)
            with self.serve(node) as reader:
                again, cached = ask(reader, story(1))
                self.assertEqual(again, first)
                self.assertGreater(cached["remote"], 700)
            with self.serve(node, "--store-wait-ms", 0) as three:
                with self.subTest("it answers nothing for a while"):
                    freeze(node.process)
                    self.assertEqual(ask(three, story(2))[0], second)
                    self.wait_up(three, 0)
                    node.process.send_signal(signal.SIGCONT)
                    self.wait_up(three, 1)
                wait_until(lambda: "the store works again" in three.log_text(), "the log line")
                check_outages_are_logged_once(self, three)

    def test_wrong_bytes_from_its_disk_change_no_answer(self):
        prompt, blocks = story(1, 20), 15
        damaged, stored = (f'kvasir_store_{what}_blocks_total{{store="remote"}}' for what in ("damaged", "stored"))
        with Node() as node, tempfile.NamedTemporaryFile("w") as key:
            print("5" * 64, file=key, flush=True)
            encrypted = ["--store-key", key.name]
            for count, args in ((blocks, []), (2 * blocks, encrypted)):
                with self.serve(node, *args) as server:
                    wanted, _ = ask(server, prompt)
                    node.wait_for("kvasir_node_disk_blocks", count)
            node.kill()
            for path in node.block_files():
                with open(path, "r+b") as file:
                    at = random.randrange(4096, os.path.getsize(path))  # After the header.
                    file.seek(at)
                    byte = file.read(1)[0]
                    file.seek(at)
                    file.write(bytes([byte ^ 1 << random.randrange(8)]))
            node.start()
            with self.subTest("the node notices it"), self.serve(node) as server:
                self.assertEqual(ask(server, prompt)[0], wanted)
                self.assertGreater(node.metric("kvasir_node_disk_damaged_blocks_total"), 0)
                self.assertEqual(server.metrics()[damaged], 0)
            with self.subTest("only a server with the key notices it"):
                with self.serve(node, *encrypted) as server:
                    self.assertEqual(ask(server, prompt)[0], wanted)
                    self.assertGreater(server.metrics()[damaged], 0)
                    self.assertGreaterEqual(server.wait_for_metric(stored, lambda count: count >= blocks), blocks)
                with self.serve(node, *encrypted) as server:
                    answer, cached = ask(server, prompt)
                    self.assertEqual(answer, wanted)
                    self.assertGreater(cached["remote"], 16 * (blocks - 1), "the damaged blocks were not replaced")

    def test_it_starts_again_at_once_on_its_port(self):
        with Node() as node:
            self.assertIn(f"node://127.0.0.1:{node.port}", node.first_line)
            self.assertEqual(json.loads(node.get("/health")), {"status": "ok", "disk": "ok"})
            node.process.terminate()
            self.assertEqual(node.process.wait(30), 0)
            node.process.stdout.close()
            node.start()
            self.assertEqual(node.metric("kvasir_node_connections"), 0)

    def test_bad_input_names_option_and_remedy(self):
        with socket.socket() as taken, tempfile.NamedTemporaryFile() as file:
            taken.bind(("127.0.0.1", 0))
            taken.listen()
            port = taken.getsockname()[1]
            for args, wanted in [(["--listen", f"127.0.0.1:{port}"], "already in use"),
                                 (["--listen", "here:there"], "HOST:PORT"),
                                 (["--listen", "192.0.2.1:7400", "--open"], "--listen"),
                                 (["--listen", f"127.0.0.1:{free_port()}", "--metrics-port", str(port)],
                                  "--metrics-port"),
                                 (["--disk", file.name + "/kv"], "choose another directory"),
                                 (["--disk", "kv"], "--disk"),
                                 (["--disk", "/tmp/kv,much"], "/data/kv,20G"),
                                 (["--memory", "1K"], "--memory"),
                                 (["--memory", "900T"], "memory of this machine"),
                                 (["--eviction", "random"], "lru")]:
                with self.subTest(args=args):
                    result = subprocess.run([BINARY, "store", *args], capture_output=True, timeout=60,
                                            env=clean_environment(), text=True, check=False)
                    self.assertNotEqual(result.returncode, 0, result)
                    self.assertIn(args[-2], result.stderr)
                    self.assertIn(wanted, result.stderr)
                    self.assertEqual(result.stderr.count("\n"), 1)


if __name__ == "__main__":
    unittest.main()
