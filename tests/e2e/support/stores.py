"""Real stores on free ports: Redis, etcd and storage nodes."""

import os
import signal
import subprocess
import tempfile
import urllib.request

from cli_harness import BINARY, clean_environment, wait_until
from support.launcher import NODE_READY, Service, listens
from support.ports import free_port


class Etcd:
    """A real etcd on free ports."""

    def __init__(self):
        self.folder = tempfile.TemporaryDirectory()
        self.server = f"127.0.0.1:{free_port()}"
        peer = f"http://127.0.0.1:{free_port()}"
        self.process = subprocess.Popen(
            ["etcd", "--data-dir", self.folder.name, "--listen-client-urls", f"http://{self.server}",
             "--advertise-client-urls", f"http://{self.server}", "--listen-peer-urls", peer,
             "--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}", "--log-level", "error",
             "--heartbeat-interval", "20", "--election-timeout", "200"],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until(self.answers, "the start of etcd")

    def answers(self):
        """Its port is open before it has written its files and elected itself."""
        try:
            with urllib.request.urlopen(f"http://{self.server}/health", timeout=60):
                return True
        except OSError:
            return False

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.folder.cleanup()

    @property
    def url(self):
        return f"etcd://{self.server}"

    def ctl(self, *words):
        return subprocess.run(["etcdctl", "--endpoints", self.server, *words], capture_output=True, text=True,
                              env=dict(os.environ, ETCDCTL_API="3"), check=True).stdout


class StorageNode(Service):
    """`kvasir store` on a free port. With `disk_in`, it keeps its blocks in a folder of its own below that one."""

    def __init__(self, *options, host="127.0.0.1", memory="32M", disk_in=None, env=None, **popen_options):
        self.port = free_port()
        self.url = f"node://{host}:{self.port}"
        if disk_in is not None:
            self.folder = os.path.join(disk_in, str(self.port))
            options = ("--disk", self.folder, *options)
        super().__init__([BINARY, "store", "--listen", f"{host}:{self.port}", "--memory", memory, *options], NODE_READY,
                         env=env or clean_environment(), **popen_options)


class Node(StorageNode):
    """A storage node with metrics, and with a temporary directory. Its standard output is a pipe."""

    def __init__(self, memory="256M", disk=True):
        self.metrics_port = free_port()
        self.folder = tempfile.TemporaryDirectory()
        super().__init__(*(["--disk", self.folder.name + "/kv"] if disk else []), "--metrics-port", self.metrics_port,
                         memory=memory, stdout=subprocess.PIPE, text=True)

    def __exit__(self, *_):
        self.kill()
        self.folder.cleanup()

    def wait_until_ready(self):
        self.first_line = self.process.stdout.readline()
        assert NODE_READY in self.first_line, self.first_line + self.last_words()

    def kill(self):
        super().kill()
        self.process.stdout.close()

    def get(self, path):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}{path}", timeout=30) as reply:
            return reply.read().decode()

    def block_files(self):
        return [os.path.join(folder, name) for folder, _, names in os.walk(self.folder.name) for name in names
                if len(name) == 64]

    def metric(self, name):
        return int(self.get("/metrics").split(f"\n{name} ")[1].split()[0])

    def wait_for(self, name, at_least):
        wait_until(lambda: self.metric(name) >= at_least, f"{name} to reach {at_least}")


def check_outages_are_logged_once(test, server):
    """Each has one line at its beginning and one at its end. A slow machine may add outages of its own."""
    said = [line for line in server.log_lines() if "--kv-remote" in line]
    test.assertGreaterEqual(len(said), 2, said)
    test.assertEqual(["the store works again" in line for line in said], [i % 2 == 1 for i in range(len(said))], said)


LASTING = ("--appendonly", "yes", "--appendfsync", "no")  # Only such a Redis gets stored responses.


class Redis:
    """A real redis-server on a free port, by default without persistence."""

    def __init__(self, *options, port=None):
        self.port = port or free_port()
        self.options = options
        self.folder = tempfile.TemporaryDirectory()
        self.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.send_signal(signal.SIGCONT)
        self.process.kill()
        self.process.wait()
        self.folder.cleanup()

    def start(self):
        self.process = subprocess.Popen(
            [os.environ.get("KVASIR_TEST_REDIS", "redis-server"),
             "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--dir", self.folder.name,
             *self.options], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        wait_until(lambda: listens(self.port), "the start of redis-server")

    def cli(self, *words):
        return subprocess.run(["redis-cli", "-p", str(self.port), *words], capture_output=True, text=True,
                              check=True).stdout

    def data_keys(self):
        """All keys but the tombstones of clears, which hold no data."""
        return [key for key in self.cli("keys", "*").split() if not key.endswith(":tombstone")]


def start_redis_cluster(stack, count, add_link):
    """Masters with equal shares of the slots. Each announces the port of add_link(master). Returns those links."""
    buses = [str(free_port()) for _ in range(count)]
    masters = [stack.enter_context(Redis("--cluster-enabled", "yes", "--cluster-port", bus)) for bus in buses]
    links = list(map(add_link, masters))
    for i, master in enumerate(masters):
        master.cli("config", "set", "cluster-announce-port", str(links[i].port))
        master.cli("cluster", "addslotsrange", str(16384 * i // count), str(16384 * (i + 1) // count - 1))
        for link, bus in zip(links[:i], buses):
            master.cli("cluster", "meet", "127.0.0.1", str(link.port), bus)
    wait_until(lambda: all("cluster_state:ok" in each.cli("cluster", "info") for each in masters), "the Redis Cluster")
    return links


def redis_cli(port, *words):
    return subprocess.run(["redis-cli", "-p", str(port), "--no-auth-warning", *words], capture_output=True,
                          text=True, errors="replace", timeout=60, check=False).stdout.strip()
