"""The processes of the soak: three servers, and storage nodes or a cluster of Valkey, with the faults that they can have."""

import contextlib
import shutil
import signal
import subprocess
import time

from cli_harness import BINARY, freeze, kvasir, small_model, wait_until
from support.cluster import Cluster, Process
from support.ports import free_port

SERVER = ["--ctx", "8192", "--threads", "1", "--kv-disk", "off", "--store-wait-ms", "0"]
FAULTS = ["kill", "stop", "empty", "slow", "add", "drain"]


class NotManaged(Exception):
    """redis-cli gave up changing the cluster, for example because a replica took over meanwhile."""


class Group:
    """Processes of one kind. The first one never ends, so that a leak would show in it."""

    def __init__(self, folder, rng):
        self.folder, self.rng, self.members, self.count = folder, rng, [], 0

    def close(self):
        for member in self.members:
            member.kill()

    def mortal(self):
        return self.rng.choice(self.members[1:])

    def kill(self, seconds):
        member = self.mortal()
        member.kill()
        time.sleep(seconds)
        member.start()

    def stop(self, seconds):
        member = self.rng.choice(self.members)
        freeze(member.process)
        time.sleep(seconds)
        member.process.send_signal(signal.SIGCONT)

    def slow(self, seconds):
        member = self.rng.choice(self.members)
        for _ in range(int(seconds * 10)):
            member.process.send_signal(signal.SIGSTOP)
            time.sleep(0.08)
            member.process.send_signal(signal.SIGCONT)
            time.sleep(0.02)


class Servers(Group):
    """They have KV memory for few chats, so that most turns need the store. The router follows `path`."""

    def __init__(self, folder, rng, options):
        super().__init__(folder, rng)
        self.options, self.path = options, f"{folder}/engines.txt"
        for _ in range(3):
            self.add()

    def write_list(self):
        with open(self.path + ".new", "w", encoding="utf-8") as file:
            file.writelines(f"http://127.0.0.1:{member.command[4]}\n" for member in self.members)
        shutil.move(self.path + ".new", self.path)

    def add(self, seconds=0):
        if len(self.members) > 3:
            self.drain(seconds)
        self.count += 1
        command = [BINARY, "serve", small_model(), "--port", str(free_port()), *SERVER, "--kv-memory", "48M",
                   "--drain-timeout", "120"]
        self.members.append(Process(self.folder, f"server-{self.count}", command + self.options, "ready on "))
        self.write_list()

    def drain(self, seconds):
        member = self.mortal()
        member.kill(signal.SIGTERM)
        self.members.remove(member)
        self.write_list()
        if len(self.members) < 3:
            time.sleep(seconds)
            self.add()

    def empty(self, _):
        self.kill(0)


class Nodes(Group):
    def __init__(self, folder, rng, count=3):
        super().__init__(folder, rng)
        self.cluster = Cluster(folder)
        self.options = ["--kv-remote", self.cluster.url(), "--copies", "2"]
        for _ in range(count):
            self.start_one()

    def close(self):
        self.cluster.stop()

    def start_one(self):
        self.count += 1
        self.members.append(self.cluster.add_node(f"node-{self.count}"))

    def empty(self, _):
        member = self.mortal()
        member.kill()
        shutil.rmtree(f"{self.folder}/{member.name}")
        member.start()

    def add(self, seconds):
        if len(self.members) > 4:
            self.drain(seconds)
        self.start_one()

    def drain(self, seconds):
        if len(self.members) < 4:
            self.start_one()
        member = self.mortal()
        self.cluster.wait_in_use(member)
        kvasir("cluster", "drain", member.address, "--etcd", self.cluster.url()).check_returncode()
        time.sleep(seconds)
        member.kill(signal.SIGTERM)
        self.members.remove(member)


class Valkey(Group):
    """Three masters with a replica each, from the redis-server that is in PATH. A fourth master comes and goes."""

    SLOTS = "1000"  # What the fourth master gets.

    def __init__(self, folder, rng):
        super().__init__(folder, rng)
        self.members, self.extra = [self.start_one() for _ in range(6)], None
        self.manage("create", *(member.address for member in self.members), "--cluster-replicas", "1")
        self.settle()
        self.options = ["--kv-remote", "redis-cluster://" + ",".join(one.address for one in self.members[:3])]

    def close(self):
        super().close()
        if self.extra:
            self.extra.kill()

    def start_one(self):
        port = str(free_port())
        member = Process(self.folder, f"valkey-{port}", [
            "redis-server", "--port", port, "--bind", "127.0.0.1", "--cluster-enabled", "yes", "--cluster-port",
            str(free_port()), "--cluster-config-file", f"nodes-{port}.conf", "--cluster-node-timeout", "2000",
            "--save", "", "--dbfilename", f"{port}.rdb", "--repl-diskless-sync-delay", "0", "--maxmemory", "256mb",
            "--maxmemory-policy", "allkeys-lru"], "Ready to accept")
        member.address = f"127.0.0.1:{port}"
        return member

    @staticmethod
    def cli(member, *words):
        return subprocess.run(["redis-cli", "-p", member.command[2], *words], capture_output=True, text=True,
                              check=False).stdout

    @staticmethod
    def manage(*words):
        done = subprocess.run(["redis-cli", "--cluster", *words, "--cluster-yes"], capture_output=True, text=True,
                              check=False)
        if done.returncode:
            raise NotManaged(f"redis-cli --cluster {words}: {done.stdout[-2000:]}{done.stderr}")

    def settle(self):
        """Waits until all members know each other and agree about the slots."""
        everyone = self.members + [self.extra] * bool(self.extra)

        def agree():
            try:
                self.manage("check", self.members[0].address)
            except NotManaged as error:
                if "slots are open" in str(error):
                    with contextlib.suppress(NotManaged):
                        self.manage("fix", self.members[0].address)
                return False
            return all("cluster_state:ok" in self.cli(one, "cluster", "info") and all(
                other.address + "@" in self.cli(one, "cluster", "nodes") for other in everyone) for one in everyone)

        wait_until(agree, "a whole cluster")

    def master(self):
        self.settle()
        return self.rng.choice([one for one in self.members if self.cli(one, "role").startswith("master")])

    def move_slots(self, source, target, count):
        self.settle()
        self.manage("reshard", self.members[0].address, "--cluster-slots", count,
                    "--cluster-from", self.cli(source, "cluster", "myid").strip(),
                    "--cluster-to", self.cli(target, "cluster", "myid").strip())

    def empty(self, _):
        self.cli(self.master(), "flushall")

    def add(self, seconds):
        if self.extra:
            self.drain(seconds)
        source = self.master()
        self.extra = self.start_one()
        self.cli(self.extra, "config", "set", "cluster-allow-replica-migration", "no")
        self.manage("add-node", self.extra.address, source.address)
        self.move_slots(source, self.extra, self.SLOTS)

    def drain(self, seconds):
        if not self.extra:
            self.add(seconds)
        self.move_slots(self.extra, self.master(), "16384")  # All: redis-cli may have rounded up what it got.
        self.settle()
        self.manage("del-node", self.members[0].address, self.cli(self.extra, "cluster", "myid").strip())
        self.extra.kill()
        self.extra = None
