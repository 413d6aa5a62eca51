"""KV shared through Redis: what one server computed another one reuses, and whatever happens to Redis costs time only."""

import collections
import itertools
import os
import re
import signal
import subprocess
import unittest

from cli_harness import BINARY, ROOT, clean_environment, freeze, slim_model, wait_until
from support.stores import Node, Redis, check_outages_are_logged_once
from support.stories import ask, story, wait_saved
from server_harness import Server, ask_as_printed


class KvRemoteTest(unittest.TestCase):
    def serve(self, redis, *args):
        return Server(slim_model(), "--kv-remote", f"redis://127.0.0.1:{redis.port}", *args)

    def wait_stored(self, server, blocks):
        """With several stores, each of them has a line of its own."""
        name = 'kvasir_store_stored_blocks_total{store="remote"'
        wait_until(lambda: sum(value for line, value in server.metrics().items() if line.startswith(name)) >= blocks,
                   f"{blocks} stored blocks")

    def test_the_second_server_reuses_what_the_first_computed(self):
        with Redis() as redis, self.serve(redis) as one, self.serve(redis) as two:
            first, _ = ask(one, story(1))
            wait_saved(one, "remote", story(1))
            again, cached = ask(two, story(1))
            self.assertEqual(again, first)
            self.assertGreater(cached["remote"], 700)
            two.terminate()  # It could still save a block after the clear.
            two.process.wait()
            one.post("/v1/kv/clear", {})
            wait_until(lambda: not redis.data_keys(), "an empty Redis")

    def test_faults_of_redis_cost_time_and_no_answer(self):
        with Server(slim_model()) as plain:
            wanted = {number: ask(plain, story(number))[0] for number in range(2, 8)}
        with Redis() as redis, self.serve(redis, "--store-wait-ms", 0) as server:
            self.assertEqual(ask(server, story(2))[0], wanted[2])
            with self.subTest("it answers nothing until the server gives it up"):
                self.wait_stored(server, 50)
                freeze(redis.process)
                for number in (3, 4, 5):
                    self.assertEqual(ask(server, story(number))[0], wanted[number])
                self.assertEqual(server.wait_for_metric('kvasir_store_up{store="remote"}', lambda up: up == 0, 60), 0)
                redis.process.send_signal(signal.SIGCONT)
            with self.subTest("it is killed and comes back empty"):
                redis.process.kill()
                redis.process.wait()
                self.assertEqual(ask(server, story(6))[0], wanted[6])
                wait_until(lambda: server.request("GET", "/health")[2]["stores"]["remote"] != "ok", "the problem")
                redis.start()
                self.assertEqual(server.wait_for_metric('kvasir_store_up{store="remote"}', lambda up: up == 1, 60), 1)
            with self.subTest("others change its values"):
                ask(server, story(2) + " And")
                with self.serve(redis) as other:
                    self.assertEqual(ask(other, story(7))[0], wanted[7])
                    self.wait_stored(other, 50)
                for key in redis.cli("--scan").split()[::3]:
                    redis.cli("setrange", key, "9000", "rubbish")
                with self.serve(redis) as other:
                    self.assertEqual(ask(other, story(7))[0], wanted[7])
            check_outages_are_logged_once(self, server)

    def test_a_full_redis_is_named_once(self):
        with Redis("--maxmemory", "3mb", "--maxmemory-policy", "noeviction") as redis, self.serve(redis) as server:
            for number in (8, 9):
                ask(server, story(number))
            server.wait_for_metric('kvasir_store_dropped_blocks_total{store="remote"}', lambda value: value > 50)
            wait_until(lambda: "maxmemory-policy" in server.log_text(), "the warning")
            said = [line for line in server.log_text().splitlines() if "maxmemory-policy" in line]
            self.assertEqual(len(said), 1, server.log_text())
            self.assertIn("allkeys-lru", said[0])

    def test_bad_addresses_name_the_remedy(self):
        with Redis("--requirepass", "secret") as redis:
            for url, wanted in [("http://x", "redis://"), ("node://127.0.0.1:1/0", "node://HOST:PORT"),
                                (f"redis://:secret@127.0.0.1:{redis.port},redis://:secret@127.0.0.1:{redis.port}", "twice"),
                                (f"redis://127.0.0.1:{redis.port}", "redis://:PASSWORD@HOST"),
                                (f"redis://:wrong@127.0.0.1:{redis.port}", "redis://:PASSWORD@HOST")]:
                with self.subTest(url=url):
                    result = subprocess.run([BINARY, "serve", slim_model(), "--port", "0", "--kv-remote", url],
                                            capture_output=True, timeout=60, env=clean_environment(), check=False)
                    self.assertNotEqual(result.returncode, 0)
                    text = result.stderr.decode()
                    self.assertIn("--kv-remote", text)
                    self.assertIn(wanted, text)
                    self.assertNotIn("wrong@", text)
                    self.assertEqual(text.count("\n"), 1)
            with Server(slim_model(), "--kv-remote", f"redis://:secret@127.0.0.1:{redis.port}") as server:
                self.assertNotIn("secret", server.output())

    def test_several_servers_hold_copies_for_each_other(self):
        with Redis() as a, Redis() as b, Redis() as c:
            urls = ",".join(f"redis://127.0.0.1:{redis.port}" for redis in (a, b, c))
            args = ["--kv-remote", urls, "--copies", "2"]

            def keys():
                """The blocks. Each server that has one also has the notes of its owners."""
                return [[key for key in redis.data_keys() if ":owns-" not in key] for redis in (a, b, c)]

            with Server(slim_model(), *args) as one, Server(slim_model(), *args) as two:
                wanted = {number: ask(one, story(number))[0] for number in (11, 12)}
                wait_saved(one, "remote", story(11), story(12))
                wait_until(lambda: set(collections.Counter(itertools.chain(*keys())).values()) == {2}, "two copies")
                # The owners of a run follow from the ports, so a server may own none of the first few runs.
                for number in range(20, 50):
                    if min(map(len, keys())) > 20:
                        break
                    ask(one, story(number, 20))
                self.assertGreater(min(map(len, keys())), 20)
                answer, cached = ask(two, story(11))
                self.assertEqual(answer, wanted[11])
                self.assertGreater(cached["remote"], 700)
                b.process.kill()
                b.process.wait()
                answer, cached = ask(two, story(12))
                self.assertEqual(answer, wanted[12])
                self.assertGreater(cached["remote"], 700, "the other copies are enough")
            with Server(slim_model(), *args) as three:  # Also while a server starts.
                answer, cached = ask(three, story(11))
                self.assertEqual(answer, wanted[11])
                self.assertGreater(cached["remote"], 700)

    def test_stores_of_several_kinds_work_together(self):
        with Redis() as redis, Node() as node:
            args = ["--kv-remote", f"redis://127.0.0.1:{redis.port},node://127.0.0.1:{node.port}"]
            with Server(slim_model(), *args) as one:
                wanted = {number: ask(one, story(number))[0] for number in (13, 14)}
                wait_saved(one, "remote", story(13), story(14))
            with Server(slim_model(), *args) as two:
                for number, answer in wanted.items():
                    again, cached = ask(two, story(number))
                    self.assertEqual(again, answer)
                    self.assertGreater(cached["remote"], 700)

    def test_the_cluster_of_the_handbook(self):
        cluster = subprocess.Popen([os.path.join(ROOT, "tools", "cluster.py"), BINARY, slim_model(), "--redis"],
                                   stdout=subprocess.PIPE, env=clean_environment(), text=True)
        try:
            text = ""
            while "Ctrl-C stops everything" not in text:
                line = cluster.stdout.readline()
                self.assertTrue(line, text)
                text += line
            cached = ask_as_printed(text)
            self.assertEqual(sorted(one["remote"] > 100 for one in cached[2:]), [False, True])
        finally:
            cluster.send_signal(signal.SIGINT)
            cluster.communicate(timeout=120)
        self.assertEqual(cluster.returncode, 0)
        folder = re.search(r"kvasir-cluster-\w+", text).group()
        self.assertNotIn(folder, subprocess.run(["ps", "axww"], capture_output=True, errors="replace", check=True).stdout)


if __name__ == "__main__":
    unittest.main()
