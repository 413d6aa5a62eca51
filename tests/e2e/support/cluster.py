"""etcd and storage nodes as a cluster of real processes."""

import json
import os
import re
import subprocess
import time

from cli_harness import BINARY, clean_environment, kvasir
from support.launcher import Service
from support.ports import free_port


def wait_for(condition, what, limit_s=120, pause_s=0.05):
    deadline = time.monotonic() + limit_s
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"{what} does not happen")
        time.sleep(pause_s)
    return value


class Process(Service):
    """A program that can be killed and started again."""

    LIMIT_S, POLL_S = 150, 0.05
    text = Service.output

    def __init__(self, folder, name, command, ready):
        self.folder, self.name = folder, name
        super().__init__(command, ready, cwd=folder, stderr=subprocess.STDOUT, env=clean_environment())


class Cluster:
    def __init__(self, folder, etcd_members=1, hosts=()):
        self.folder, self.hosts, self.processes, self.nodes = folder, list(hosts), [], {}
        self.client_ports = [free_port() for _ in range(etcd_members)]
        peers = [free_port() for _ in range(etcd_members)]
        everyone = ",".join(f"m{i}=http://127.0.0.1:{port}" for i, port in enumerate(peers))
        self.etcd = []
        for i, (client, peer) in enumerate(zip(self.client_ports, peers)):
            command = ["etcd", "--name", f"m{i}", "--data-dir", f"etcd-{i}", "--listen-client-urls",
                       f"http://0.0.0.0:{client}", "--advertise-client-urls", f"http://127.0.0.1:{client}",
                       "--listen-peer-urls", f"http://127.0.0.1:{peer}", "--initial-advertise-peer-urls",
                       f"http://127.0.0.1:{peer}", "--initial-cluster", everyone]
            self.etcd.append(Process(folder, f"etcd-{i}", command, "" if i + 1 < etcd_members else "ready to serve"))
        self.processes += self.etcd

    def url(self, address="127.0.0.1"):
        return "etcd://" + ",".join(f"{address}:{port}" for port in self.client_ports)

    def etcd_leader(self):
        for port, member in zip(self.client_ports, self.etcd):
            shown = subprocess.run(["etcdctl", "--endpoints", f"127.0.0.1:{port}", "endpoint", "status", "-w", "json"],
                                   capture_output=True, text=True, check=True, env=dict(os.environ, ETCDCTL_API="3")).stdout
            status = json.loads(shown)[0]["Status"]
            if status["header"]["member_id"] == status["leader"]:
                return member
        raise AssertionError("no member of etcd leads")

    def add_node(self, name, host=None):
        address = host.address if host else "127.0.0.1"
        command = [BINARY, "store", "--listen", f"{address}:{free_port()}", "--disk", f"./{name},1G", "--memory", "64M",
                   "--etcd", self.url(host.here if host else "127.0.0.1"), *(["--open"] if host else [])]
        node = Process(self.folder, name, host.inside(*command) if host else command, "keeping KV at ")
        node.address = command[3]
        self.nodes[name] = node
        self.processes.append(node)
        return node

    def status(self):
        return kvasir("cluster", "status", "--etcd", self.url()).stdout.decode()

    def wait_in_use(self, *nodes):
        wait_for(lambda: {node.address for node in nodes} <= set(re.findall(r"([\d.]+:\d+) +in use", self.status())),
                 "a map with the nodes", pause_s=0.3)

    def stop(self):
        for process in reversed(self.processes):
            process.kill()
        for host in self.hosts:
            host.remove()
