#!/usr/bin/env python3
"""Measures gateways beside Valkey, and their reads from an SSD beside direct reads of the same files.

    tools/with_programs.sh valkey-server -- bench/gateway.py KVASIR memory|disk

Eight connections on loopback, without pipelining. Prints GB/s, the medians of rounds in which the sides take turns.
The disk is that of TMPDIR.
"""

import mmap
import os
import socket
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "e2e"))
os.environ["KVASIR_BINARY"] = os.path.abspath(sys.argv[1]) if sys.argv[2:] in (["memory"], ["disk"]) else sys.exit(__doc__)

from support.cluster import Process  # noqa: E402  (needs the path and the variable)
from support.gateway_harness import MIB, Gateways, encoded  # noqa: E402
from support.ports import free_port  # noqa: E402

CONNECTIONS = 8
Side = Callable[[int, int], None]  # Moves one value, given the numbers of its connection and key.


class Load:
    def __init__(self, size: int, total: int) -> None:
        self.size, self.count, self.value = size, total // size, os.urandom(size) + b"\r\n"
        self.buffers = [mmap.mmap(-1, size + 2 * MIB, flags=mmap.MAP_PRIVATE) for _ in range(CONNECTIONS)]
        for buffer in self.buffers:
            buffer.madvise(mmap.MADV_HUGEPAGE)

    def set(self, links: list[socket.socket], number: int, key: int) -> None:
        links[number].sendall(b"*3" + encoded("SET", key)[2:] + b"$%d\r\n" % self.size)
        links[number].sendall(self.value)
        assert links[number].recv(5, socket.MSG_WAITALL) == b"+OK\r\n"

    def get(self, links: list[socket.socket], number: int, key: int) -> None:
        line = b"$%d\r\n" % self.size
        links[number].sendall(encoded("GET", key))
        assert links[number].recv(len(line)) == line
        assert links[number].recv_into(self.buffers[number], self.size + 2, socket.MSG_WAITALL) == self.size + 2

    def read(self, paths: list[Path], number: int, key: int) -> None:
        file = os.open(paths[key], os.O_RDONLY | os.O_DIRECT)
        assert os.readv(file, [self.buffers[number]]) > self.size
        os.close(file)

    def rate(self, side: Side) -> float:
        keys, began = iter(range(self.count)), time.monotonic()

        def work(number: int) -> None:
            for key in keys:
                side(number, key)
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(work, range(CONNECTIONS)))
        return self.count * self.size / (time.monotonic() - began) / 1e9

    def compare(self, title: str, sides: dict[str, Side], rounds: int) -> None:
        rates = [[self.rate(side) for side in sides.values()] for _ in range(1 + rounds)][1:]
        medians = [statistics.median(each) for each in zip(*rates)]
        print(f"{title} {self.size // MIB:2} MiB:", ", ".join(f"{name} {rate:.2f} ({rate / medians[0]:.2f})"
                                                              for name, rate in zip(sides, medians)), flush=True)


def connect(port: int) -> list[socket.socket]:
    links = [socket.create_connection(("127.0.0.1", port)) for _ in range(CONNECTIONS)]
    for link in links:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return links


def from_memory(servers: Gateways, size: int) -> None:
    port, load = free_port(), Load(size, 512 * MIB)
    command = ["valkey-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    servers.callback(Process(servers.folder, "valkey", command, "Ready to").kill)
    servers.add("1G", disk=False, joins=False)
    links = {"Valkey": connect(port), "gateway and node": connect(servers.gateway().port),
             "inside a node": connect(servers.inside("--memory", "1G").port)}
    for title, verb in (("SET", load.set), ("GET", load.get)):
        load.compare(title, {name: partial(verb, each) for name, each in links.items()}, rounds=5)


def from_disk(servers: Gateways, size: int) -> None:
    node, load = servers.add("384M", joins=False, size="3G"), Load(size, 5 * 384 * MIB)
    links = {"gateway and node": connect(servers.gateway().port),
             "inside a node": connect(servers.inside("--memory", "384M", "--disk", "./inside,3G").port)}
    print(f"SET {size // MIB:2} MiB:", ", ".join(f"{name} {load.rate(partial(load.set, each)):.2f}" for name, each in links.items()))
    paths = list(Path(servers.folder, str(node.port)).glob("*/" + "?" * 64))
    load.compare("GET", {"disk": partial(load.read, paths), **{name: partial(load.get, each) for name, each in links.items()}}, rounds=3)


for mebibytes in (8, 32):
    with Gateways() as started:
        (from_memory if sys.argv[2] == "memory" else from_disk)(started, mebibytes * MIB)
