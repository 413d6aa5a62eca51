"""KV on the disk: a server that ends, in whatever way, leaves its KV to the next one, and no answer changes."""

import os
import random
import shutil
import signal
import stat
import subprocess
import tempfile
import threading
import unittest

from cli_harness import BINARY, SMOLLM2, clean_environment, need, slim_gemma, slim_model, small_model, wait_until
from server_harness import Server
from support.stories import ask, story, wait_saved


class KvDiskTest(unittest.TestCase):
    def setUp(self):
        need(SMOLLM2)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = os.path.join(folder.name, "kv")

    def serve(self, *args, model=None):
        return Server(model or slim_model(), "--kv-disk", self.folder, *args)

    def files(self):
        return [os.path.join(root, name) for root, _, names in os.walk(self.folder) for name in names if name not in ("lock", "folder-id") and not name.startswith("responses.db")]

    def wait_stored(self, server, blocks):
        name = 'kvasir_store_stored_blocks_total{store="disk"}'
        self.assertGreaterEqual(server.wait_for_metric(name, lambda value: value >= blocks), blocks)

    def test_a_restarted_server_reads_no_prompt_again(self):
        for args in ([], ["--kv-type", "int8"], ["--kv-type", "int4"], ["--kv-type", "r8"], ["--kv-strategy", "shared"]):
            with self.subTest(args=args):
                shutil.rmtree(self.folder, ignore_errors=True)
                with self.serve(*args) as server:
                    first, cached = ask(server, story(1))
                    self.assertEqual(cached["disk"], 0)
                    server.terminate()
                    server.process.wait(30)
                with self.serve(*args) as server:
                    wait_saved(server, "disk", story(1))
                    found = server.post("/v1/kv/find", {"prompt": story(1)})["cached_tokens"]
                    self.assertEqual((found["memory"], found["remote"]), (0, 0))
                    again, cached = ask(server, story(1))
                    self.assertEqual(again, first)
                    self.assertGreater(cached["disk"], 700)
                    self.assertEqual(ask(server, story(1))[1]["disk"], 0, "now it is in memory")
                    found = server.post("/v1/kv/find", {"prompt": story(1)})
                    self.assertGreater(found["cached_tokens"]["memory"], found["prompt_tokens"] - 16)
        for path in self.files():
            self.assertEqual(stat.S_IMODE(os.stat(path).st_mode), 0o600)
        self.assertEqual(stat.S_IMODE(os.stat(self.folder).st_mode), 0o700)

    def test_windows_of_gemma_are_restored_too(self):
        prompt = story(2, 80)  # Longer than the window of 512 tokens.
        with self.serve(model=slim_gemma()) as server:
            first, _ = ask(server, prompt)
            server.terminate()
            server.process.wait(30)
        with self.serve(model=slim_gemma()) as server:
            again, cached = ask(server, prompt)
            self.assertEqual(again, first)
            self.assertGreater(cached["disk"], 900)

    def test_killed_at_any_moment(self):
        rng = random.Random(5)
        model = small_model()  # The slim one would often finish before the kill.
        with Server(model) as plain:
            wanted = {number: ask(plain, story(number, 25))[0] for number in range(4)}
            saved = ask(plain, story(9, 25))[0]
        with self.serve(model=model) as server:
            ask(server, story(9, 25))
            wait_saved(server, "disk", story(9, 25))
            server.process.kill()
        for _ in range(int(os.environ.get("KVASIR_DRILLS", "4"))):
            with self.serve(model=model) as server:
                answers = []

                def client(number, server=server, answers=answers):
                    try:
                        answers.append((number, *ask(server, story(number, 25))))
                    except (OSError, AssertionError, ValueError):
                        pass  # Killed meanwhile.

                clients = [threading.Thread(target=client, args=(number,)) for number in range(4)]
                for thread in clients:
                    thread.start()
                steps = rng.randrange(1, 14)
                wait_until(lambda: len(answers) == 4 or server.metrics()["kvasir_engine_steps_total"] >= steps,
                           f"step {steps}")
                server.process.send_signal(signal.SIGKILL)
                for thread in clients:
                    thread.join()
            for number, answer, _ in answers:
                self.assertEqual(answer, wanted[number])
        with self.serve(model=model) as server:
            for number in range(4):
                self.assertEqual(ask(server, story(number, 25))[0], wanted[number])
            answer, cached = ask(server, story(9, 25))
            self.assertEqual(answer, saved)
            self.assertGreater(cached["disk"], 200, "what was saved before the first kill")

    def test_damage_costs_time_and_no_answer(self):
        rng = random.Random(6)
        with self.serve() as server:
            first, _ = ask(server, story(3))
            self.wait_stored(server, 50)
            server.terminate()
            server.process.wait(30)
        paths = sorted(self.files())
        for path in rng.sample(paths, 6):
            with open(path, "r+b") as file:
                if rng.random() < 0.5:
                    file.truncate(rng.randrange(os.path.getsize(path)))
                else:
                    file.seek(rng.randrange(4096, os.path.getsize(path)))
                    file.write(b"\x5a\xa5\x5a")
        with self.serve() as server:
            self.assertEqual(ask(server, story(3))[0], first)

            def remove_folder():
                shutil.rmtree(self.folder, ignore_errors=True)  # The server may be writing into it.
                return not os.path.exists(self.folder)

            wait_until(remove_folder, "the removal of the folder")
            self.assertEqual(ask(server, story(3) + " And")[1]["disk"], 0)
            self.assertEqual(ask(server, story(4))[1]["disk"], 0)
            server.wait_for_metric('kvasir_store_up{store="disk"}', lambda value: value == 1)
            self.assertEqual(server.request("GET", "/health")[2]["status"], "ok")

    def test_two_servers_share_a_directory(self):
        with self.serve() as one:
            first, _ = ask(one, story(5))
            wait_saved(one, "disk", story(5))
            with self.serve() as two:
                again, cached = ask(two, story(5))
                self.assertEqual(again, first)
                self.assertGreater(cached["disk"], 700)
                second, _ = ask(two, story(7))
                wait_saved(two, "disk", story(7))
                again, cached = ask(one, story(7))
                self.assertEqual(again, second)
                self.assertGreater(cached["disk"], 700)

    def test_clear_and_keys(self):
        key = os.path.join(os.path.dirname(self.folder), "key")
        with open(key, "w", encoding="ascii") as file:
            file.write("0123456789abcdef" * 4 + "\n")
        with self.serve("--store-key", key) as server:
            first, _ = ask(server, story(8))
            self.wait_stored(server, 50)
            server.terminate()
            server.process.wait(30)
        with self.serve() as server:
            self.assertEqual(ask(server, story(8))[1]["disk"], 0, "without the key nothing is found")
        with self.serve("--store-key", key) as server:
            again, cached = ask(server, story(8))
            self.assertEqual(again, first)
            self.assertGreater(cached["disk"], 700)
            server.post("/v1/kv/clear", {})
            server.process.kill()  # What was cleared stays so.
        with self.serve("--store-key", key) as server:
            self.assertEqual(ask(server, story(8))[1], {"memory": 0, "host": 0, "disk": 0, "remote": 0})

    def test_a_directory_that_takes_nothing_is_reported(self):
        os.makedirs(os.path.join(self.folder, "lock"))  # A file of that name cannot be made.
        with self.serve() as server:
            ask(server, story(10))
            wait_until(lambda: "KV is not saved in" in server.log_text(), "the warning")
            self.assertIn("KV is not saved in", server.request("GET", "/health")[2]["stores"]["disk"])
            self.assertEqual(server.log_text().count("KV is not saved in"), 1)

    def test_a_deleted_directory_comes_back_with_private_parents(self):
        parent, self.folder = self.folder, os.path.join(self.folder, "below")
        with self.serve() as server:
            ask(server, story(11))
            wait_saved(server, "disk", story(11))
            os.rename(parent, parent + ".deleted")  # Unlike rmtree, it cannot collide with the server's writes.
            wait_until(lambda: os.path.exists(os.path.join(self.folder, "lock")), "the new directory")
            ask(server, story(12))
            wait_until(self.files, "new blocks")
        self.assertEqual([stat.S_IMODE(os.stat(path).st_mode) for path in (parent, self.folder)], [0o700, 0o700])

    def test_an_unmounted_disk_is_not_replaced(self):
        disk = self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm"))
        mount, self.folder = self.folder, os.path.join(self.folder, "kv")
        if os.stat(disk).st_dev == os.stat(os.path.dirname(mount)).st_dev:
            self.skipTest("it needs two file systems")
        os.symlink(disk, mount)  # A link stands in for the mount, which would need privileges.

        def health():
            return server.request("GET", "/health")[2]["stores"]["disk"]

        with self.serve() as server:
            os.remove(mount)
            os.mkdir(mount)
            wait_until(lambda: "seems to be unmounted" in health(), "the problem")
            ask(server, story(13))
            server.request("POST", "/v1/responses", {"input": "Hi", "max_output_tokens": 1})
            server.request("POST", "/v1/kv/clear", {})
            os.rmdir(mount)  # It fails unless nothing was created there.
            os.symlink(disk, mount)
            wait_until(lambda: health() == "ok", "the recovery")

    def test_requests_that_want_no_trace_leave_none(self):
        with self.serve() as server:
            ask(server, story(9), no_store=True)
            server.terminate()  # It saves what is left before it ends.
            self.assertEqual(server.process.wait(30), 0)
            self.assertEqual(self.files(), [])

    def test_bad_options_name_the_remedy(self):
        key = tempfile.NamedTemporaryFile()
        for args, wanted in [
                (["--kv-disk", "/proc/kvasir"], "--kv-disk: /proc/kvasir"),
                (["--kv-disk", "/tmp,much"], "the form is DIRECTORY,SIZE"),
                (["--kv-disk", f"{self.folder},900000G"], "do not fit on this disk"),
                (["--kv-disk", "on"], "auto[,SIZE], off or DIRECTORY"),
                (["--kv-disk", "off,5G"], "auto[,SIZE], off or DIRECTORY"),
                (["--kv-disk", "auto,much"], "the form is auto,SIZE"),
                (["--kv-disk", "auto,1,5G"], "the form is auto,SIZE"),
                (["--kv-disk", f"{self.folder},1,5G"], "a size takes a decimal point"),
                (["--responses", f"{self.folder},1,5G"], "a size takes a decimal point"),
                (["--kv-disk", f"{self.folder},1K"], "less than one block"),
                (["--kv-host-memory", "1G"], "give --kv-memory 1G"),
                (["--store-key", ""], "--store-key"),
                (["--kv-remote", ""], "--kv-remote"),
                (["--kv-disk", self.folder, "--kv-strategy", "static"], "needs --kv-strategy shared or paged"),
                (["--store-key", key.name], "openssl rand -hex 32")]:
            with self.subTest(args=args):
                result = subprocess.run([BINARY, "serve", SMOLLM2, "--port", "0", *args], capture_output=True,
                                        timeout=60, env=clean_environment(), check=False)
                self.assertEqual(result.returncode, 2)
                self.assertIn(wanted, result.stderr.decode())
                self.assertEqual(result.stderr.decode().count("\n"), 1)


if __name__ == "__main__":
    unittest.main()
