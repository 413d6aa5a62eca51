"""Gateways in front of real storage nodes, and a Redis client that shows each reply as it was sent."""

import re
import socket
import urllib.request

from cli_harness import BINARY
from support.cluster import Process
from support.ports import free_port
from support.repair_harness import Nodes

MIB = 2**20
OK, NIL = b"+OK", b"$-1"


def encoded(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"".join([b"*%d\r\n" % len(words), *[part for word in words for part in (b"$%d\r\n" % len(word), word, b"\r\n")]])


class Client:
    def __init__(self, port, tls=None):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.input = self.socket.makefile("rb")

    def close(self):
        self.input.close()
        self.socket.close()

    def read(self):
        """A string's bytes, a list for an array or a map, or else the reply's line."""
        line = self.input.readline()[:-2]
        if line.startswith(b"$") and line != NIL:
            value = self.input.read(int(line[1:]))
            assert self.input.read(2) == b"\r\n"
            return value
        if line.startswith((b"*", b"%")):
            return [self.read() for _ in range(int(line[1:]) * (2 if line.startswith(b"%") else 1))]
        return line

    def begin_set(self, key, size, sent):
        """Announces a value of `size` zeros, and sends some. With 16 MiB, this returns only once the server reads the value."""
        self.socket.sendall(b"*3" + encoded("SET", key)[2:] + b"$%d\r\n" % size + bytes(sent))

    def __call__(self, *words):
        self.socket.sendall(encoded(*words))
        return self.read()


class Gateways(Nodes):
    def start(self, ready, words_for_port):
        port, metrics_port = free_port(), free_port()
        command = [BINARY, *map(str, words_for_port(port)), "--metrics-port", str(metrics_port)]
        process = Process(self.folder, str(port), command, ready)
        process.port, process.metrics_port = port, metrics_port
        self.callback(process.kill)
        return process

    def gateway(self, *options, url=None):
        """By default over the list of the live nodes."""
        url = url or ",".join(node.url for node in self.live)
        return self.start("serving Redis", lambda port: ["gateway", url, "--listen", f"127.0.0.1:{port}", *options])

    def inside(self, *options):
        """A node with a gateway in it."""
        return self.start("keeping KV", lambda port: ["store", "--listen", f"127.0.0.1:{free_port()}", "--redis-port", port, *options])

    def client(self, process, tls=None):
        client = Client(process.port, tls)
        self.callback(client.close)
        return client


def metric(process, name):
    with urllib.request.urlopen(f"http://127.0.0.1:{process.metrics_port}/metrics") as reply:
        return float(re.search(rf"^kvasir_{re.escape(name)} (.*)", reply.read().decode(), re.M)[1])
