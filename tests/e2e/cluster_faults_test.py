"""A storage cluster of real processes: etcd, storage nodes and two servers. Whatever fails, no request does, and no answer changes."""

import http.client
import json
import os
import random
import re
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import unittest

from cli_harness import BINARY, ROOT, SMALL_SHARE, SMOLLM2, clean_environment, kvasir, need, need_program, slim_model
from support.cluster import Cluster, wait_for
from support.stories import ask, story, whole
from server_harness import Server, ask_as_printed

PAUSE_S = 3 * float(os.environ.get("KVASIR_DRILLS", "4")) / 4  # How long each fault lasts under load.
STORIES = 10
SENTENCES = 15
# Room for few stories: the others come from the nodes.
MEMORY = ["--kv-disk", "off", "--ctx", "1024", "--kv-memory", 32 * 2**20 // SMALL_SHARE]


class Host:
    """A network namespace that reaches this machine, and can be cut off from all of it but etcd."""

    def __init__(self, number):
        self.name, self.link = f"kvasir-{os.getpid()}-{number}", f"kv{os.getpid() % 100000}-{number}"
        self.here, self.address = f"10.213.{number}.1", f"10.213.{number}.2"
        if os.getuid():
            raise unittest.SkipTest("only root may make this network")
        need_program("nft")
        self.run("ip", "netns", "add", self.name)
        self.run("ip", "link", "add", self.link, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        self.run("ip", "address", "add", f"{self.here}/30", "dev", self.link)
        self.run("ip", "link", "set", self.link, "up")
        for words in (["address", "add", f"{self.address}/30", "dev", "eth0"], ["link", "set", "eth0", "up"],
                      ["link", "set", "lo", "up"]):
            self.run(*self.inside("ip", *words))

    @staticmethod
    def run(*command):
        subprocess.run(command, check=True, capture_output=True, text=True)

    def inside(self, *command):
        return ["ip", "netns", "exec", self.name, *command]

    def cut_off(self, etcd_ports):
        ports = ", ".join(map(str, etcd_ports))
        self.run(*self.inside("nft", "add table inet cut; add chain inet cut in { type filter hook input priority 0; }; "
                              f"add rule inet cut in tcp sport != {{ {ports} }} drop"))

    def connect(self):
        self.run(*self.inside("nft", "delete table inet cut"))

    def remove(self):
        subprocess.run(["ip", "netns", "delete", self.name], check=False)


class Load:
    """Clients that ask for known stories again and again, on all servers, and compare each answer."""

    def __init__(self, servers, wanted):
        self.servers, self.wanted, self.stopped, self.stories = servers, wanted, False, STORIES
        self.failures, self.times, self.remote = [], [], 0
        self.answered = 0  # The highest number of a story that was answered.
        self.threads = [threading.Thread(target=self.run, args=(seed,)) for seed in range(3)]
        for thread in self.threads:
            thread.start()

    def run(self, seed):
        rng = random.Random(seed)
        while not self.stopped:
            server, number = rng.choice(self.servers), rng.randrange(self.stories)
            began = time.monotonic()
            try:
                answer, cached = ask(server, story(number, SENTENCES))
                if answer != self.wanted[number]:
                    self.failures.append(f"story {number}: a different answer")
                self.remote += cached["remote"]
                self.answered = max(self.answered, number)
            except (OSError, AssertionError, ValueError, http.client.HTTPException) as error:
                if server in self.servers:  # Else it was killed on purpose.
                    self.failures.append(f"story {number}: {error!r}")
            self.times.append(time.monotonic() - began)
            time.sleep(0.2)

    def during(self, what, seconds=PAUSE_S):
        """Lets the load run, and prints how long requests took."""
        self.times, self.remote = [], 0
        time.sleep(seconds)
        wait_for(lambda: len(self.times) >= 5, "progress of the requests")
        times = sorted(self.times)
        print(f"{what:<44} {len(times):4} requests, median {statistics.median(times):.2f} s, longest {times[-1]:.2f} s, "
              f"{self.remote} tokens from the nodes", file=sys.stderr, flush=True)

    def stop(self):
        self.stopped = True
        for thread in self.threads:
            thread.join()


class ClusterTest(unittest.TestCase):
    def setUp(self):
        need(SMOLLM2)

    def cluster(self, *args, **fields):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        cluster = Cluster(folder.name, *args, **fields)
        self.addCleanup(cluster.stop)
        return cluster

    def serve(self, cluster, *args):
        server = Server(slim_model(), "--kv-remote", cluster.url(), "--store-wait-ms", 0, *MEMORY, *args)
        self.addCleanup(server.kill)
        return server

    @unittest.skipUnless(os.geteuid() == 0, "network namespaces need root")
    def test_faults_under_load_cost_time_and_no_answer(self):
        with Server(slim_model()) as plain:
            wanted = [ask(plain, story(number, SENTENCES))[0] for number in range(STORIES + 3)]
        hosts = [Host(number) for number in (1, 2)]
        cluster = self.cluster(etcd_members=3, hosts=hosts)
        nodes = [cluster.add_node("a"), cluster.add_node("b"), cluster.add_node("c", hosts[0]),
                 cluster.add_node("d", hosts[1])]
        servers = [self.serve(cluster, "--copies", "2") for _ in range(2)]
        load = Load(servers, wanted)
        self.addCleanup(load.stop)
        load.during("nothing fails", 2 * PAUSE_S)

        load.stories += 3  # KV of the new ones is being saved.
        wait_for(lambda: load.answered >= STORIES, "an answer to a new story")
        nodes[0].kill()
        load.during("a node is killed")
        self.assertNotIn(nodes[0].address, wait_for(
            lambda: (text := cluster.status()) and nodes[0].address not in text and text, "a new map", pause_s=0.3))
        nodes[0].start()
        load.during("it is back")

        cluster.etcd_leader().kill()
        load.during("etcd's leader is killed")
        for member in cluster.etcd:
            member.kill()
        load.during("all of etcd is killed")
        starting = [threading.Thread(target=member.start) for member in cluster.etcd]
        for thread in starting:
            thread.start()
        load.during("etcd is back")
        for thread in starting:
            thread.join()

        for host in hosts:
            host.cut_off(cluster.client_ports)
        load.during("half of the nodes cannot be reached")
        for host in hosts:
            host.connect()
        load.during("they can be reached again")

        killed = servers.pop()
        killed.process.kill()
        load.during("a server is killed")
        servers.append(self.serve(cluster))

        nodes.append(cluster.add_node("e"))
        load.during("a node joins")
        cluster.wait_in_use(nodes[1], nodes[-1])
        drained = kvasir("cluster", "drain", nodes[1].address, "--etcd", cluster.url())
        self.assertEqual(drained.returncode, 0, drained.stderr)
        load.during("a node is drained")
        nodes[1].kill(signal.SIGTERM)

        for node in nodes[2:4]:
            node.kill()
        for node in nodes[2:4]:
            node.start()
        load.during("half of the nodes restart at once")
        load.during("nothing fails any more")
        prompts = [story(number, SENTENCES) for number in range(load.stories)]
        for server in servers:
            wait_for(lambda server=server: any(whole(server, prompt, "remote") for prompt in prompts), "a find on the nodes")
        load.stop()
        self.assertEqual(load.failures, [])
        # Whether those servers load or compute depends on the machine's speed. This one waits for the nodes.
        with Server(slim_model(), "--kv-remote", cluster.url(), "--copies", "2", *MEMORY) as patient:
            number, = wait_for(lambda: [i for i, prompt in enumerate(prompts) if whole(patient, prompt, "remote")][:1],
                               "a story on the nodes")
            answer, cached = ask(patient, prompts[number])
            self.assertEqual(answer, wanted[number])
            self.assertGreater(cached["remote"], 0)

    def test_the_cluster_of_the_readme(self):
        cluster = subprocess.Popen([os.path.join(ROOT, "tools", "cluster.py"), BINARY, slim_model()], stdout=subprocess.PIPE,
                                   env=clean_environment(), text=True)
        try:
            text = ""
            while "Ctrl-C stops everything" not in text:
                line = cluster.stdout.readline()
                self.assertTrue(line, text)
                text += line
            cached = ask_as_printed(text, slice(2))
            self.assertEqual((cached[0]["memory"], cached[0]["remote"]), (0, 0))
            self.assertGreater(cached[1]["memory"], 100)  # It landed where its prefix is.
            show = shlex.split(re.search(r"^  (.* cluster status .*)$", text, re.M).group(1))
            blocks = cached[1]["memory"] // 16
            self.assertGreater(blocks, 7 * 16)

            def stored_blocks():
                nodes = json.loads(subprocess.check_output([*show, "--json"]))["nodes"]
                return sum(node["numbers"]["memory_blocks"] for node in nodes if node["numbers"])
            wait_for(lambda: stored_blocks() >= 2 * blocks, "two copies of the text", pause_s=0.3)
            status = subprocess.check_output(show, text=True)
            self.assertEqual(len(re.findall(r"127\.0\.0\.1:\d+", status)), 3, status)
            self.assertEqual(subprocess.check_output(re.search(r"redis-cli .*", text)[0].split()), b"OK\n")
            kills = re.findall(r"^  kill -9 (\d+)", text, re.M)
            self.assertEqual(len(kills), 3, text)
            os.kill(int(kills[0]), signal.SIGKILL)
            loaded = sorted(one["remote"] // 16 for one in ask_as_printed(text, slice(2, 4)))
            self.assertEqual(loaded[0], 0)
            self.assertGreater(loaded[1], blocks - 16)  # The count above included the blocks of the answers.
            for pid in kills[1:]:
                os.kill(int(pid), signal.SIGKILL)
            self.assertEqual(len(ask_as_printed(text)), 4)
            self.assertIsNone(cluster.poll())
        finally:
            cluster.send_signal(signal.SIGINT)
            cluster.communicate(timeout=120)
        self.assertEqual(cluster.returncode, 0)


if __name__ == "__main__":
    unittest.main()
