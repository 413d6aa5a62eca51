"""A cluster of real storage nodes and etcd, and a client that stores made-up blocks in it."""

import contextlib
import functools
import hashlib
import json
import socket
import struct
import tempfile

from cli_harness import BINARY, kvasir
from support.cluster import Process, wait_for
from support.ports import free_port
from support.stores import Etcd


def digest(*words):
    return hashlib.sha256(repr(words).encode()).hexdigest()


def set_command(key, run, size=4096, age_ms=0):
    """The block claims to be encrypted, so a node cannot check it. Servers of 0.3.0 tell no run."""
    name = bytes.fromhex(key[65:])
    header = struct.pack("<8sI12xQ32sI", b"KVBLOCK\n", 1, size, name, 1).ljust(4096, b"\0")
    kind = "NEW" if run is None else f"NEW:{int(digest(run)[:16], 16)}"
    return "KV.SET", key, age_ms, kind, header + name * (size // 32)


def call(node, *commands):
    """The first line of each reply, or the value if it is one."""
    replies = []
    with socket.create_connection(("127.0.0.1", node.port)) as link, link.makefile("rb") as lines:
        for command in [["PING"], *commands]:  # The first command must be short.
            words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
            link.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
            line = lines.readline().strip()
            assert line[:1] in (b"+", b":", b"$"), line
            replies.append(lines.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" and line != b"$-1" else line)
    return replies[1:]


def held(node, keys):
    """Those that the node has."""
    replies = call(node, *[("EXISTS", key) for key in keys])
    return {key for key, reply in zip(keys, replies, strict=True) if reply not in (b":0", b"$-1")}


class Nodes(contextlib.ExitStack):
    def __init__(self, node_options=(), login=()):
        super().__init__()
        self.folder = self.enter_context(tempfile.TemporaryDirectory())
        self.node_options, self.login, self.live = [*node_options, *login], login, []

    @functools.cached_property
    def etcd(self):
        return self.enter_context(Etcd())

    def add(self, memory="16M", disk=True, joins=True, size="2G", host="localhost", options=()):
        port = free_port()
        command = [BINARY, "store", "--listen", f"{host}:{port}", "--memory", memory, *self.node_options, *options,
                   *["--disk", f"./{port},{size}" if size else f"./{port}"] * disk, *(["--etcd", self.etcd.url] if joins else [])]
        node = Process(self.folder, str(port), command, "keeping KV at ")
        node.port, node.url = port, f"node://{host}:{port}"
        self.callback(node.kill)
        self.live.append(node)
        return node

    def kill(self, node):
        node.kill()
        self.live.remove(node)

    def restart(self, node):
        node.start()
        self.live.append(node)

    def command(self, *words):
        done = kvasir("cluster", *words, "--etcd", self.etcd.url, *self.login)
        assert done.returncode == 0, done.stderr
        return done.stdout.decode()

    def drain(self, node):
        said = self.command("drain", node.url, "--wait")
        self.kill(node)
        return said

    def status(self):
        return json.loads(self.command("status", "--json"))

    def moved_bytes(self):
        return sum(node["numbers"]["moved_bytes"] for node in self.status()["nodes"])

    def wait(self, condition=lambda status: True):
        """Until the map has exactly the live nodes, and the condition holds."""
        def is_reached():
            status = self.status()
            states = {node["address"]: node["numbers"] and node["numbers"]["memory_limit_bytes"] and node["state"]
                      for node in status["nodes"]}
            return states == {node.url: "in use" for node in self.live} and condition(status)
        wait_for(is_reached, "the awaited state of the cluster", pause_s=0.7)

    def settle(self):
        self.wait(lambda status: not status["moving"])

    def change_map(self, **fields):
        self.wait()
        old = json.loads(self.etcd.ctl("get", "kvasir/map", "--print-value-only"))
        self.etcd.ctl("put", "kvasir/map", json.dumps({**old, **fields, "epoch": old["epoch"] + 1}))
