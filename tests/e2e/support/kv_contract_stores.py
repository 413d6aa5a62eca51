"""The stores of kv_contract_test.py. Each server reaches its store through a link, and all links have the same faults.

    hold_write()      the next write gets no answer, and reaches the store at release()
    cut_writes()      every write fails, while reads work
    trickle()         the next reply to a clear never ends
    throttle()        the store is slow, or says that it is
    cut()             no clear gets through
    release()         ends them all; true if a write has arrived late

A fault that a store cannot have does nothing.
"""

import contextlib
import itertools
import os
import pathlib
import time

from cli_harness import clean_environment
from support import contract_stores, s3_mock
from support.contract_faults import Disk, Relay, Trap, refuse_writes
from support.stores import Redis, StorageNode

BLOCK = b"KVBLOCK\n"  # How each begins.


class Link(contextlib.ExitStack):
    process = None  # Its server's.

    def environment(self):
        return clean_environment()

    def hold_write(self):
        pass

    trickle = throttle = hold_write


class DiskLink(Link):
    def __init__(self, store):
        super().__init__()
        self.folder, self.obstacles = pathlib.Path(store.shared_disk.folder, "kv"), []

    def options(self):
        return "--kv-disk", self.folder

    def cut_writes(self):
        refuse_writes(self.process, True)

    def cut(self):
        """A folder cannot be renamed to the name of a file."""
        for number in range(1000):
            with contextlib.suppress(FileExistsError):
                (path := self.folder / f"dropped-{self.process.pid}-{number}").touch(exist_ok=False)
                self.obstacles.append(path)

    def release(self):
        refuse_writes(self.process, False)
        while self.obstacles:
            self.obstacles.pop().unlink(missing_ok=True)
        return False


class BlockTrap(Trap):
    def __init__(self):
        super().__init__(skip=0, is_silent=False, isolates=False)

    def catches(self, client, data):
        return self.holder is None and BLOCK in data


class BlockRelay(Relay):
    cuts_writes = trickles = False

    def passes(self, client, store, data):
        if self.trickles and (b"SCAN" in data or b"KV.DROP" in data):
            self.trickles = False
            for byte in itertools.chain(b"+", itertools.repeat(ord("x"))):
                client.sendall(bytes([byte]))  # It fails once the server has hung up.
                time.sleep(0.5)
        return not (self.cuts_writes and BLOCK in data) and super().passes(client, store, data)


class RespLink(Link):
    def __init__(self, store):
        super().__init__()
        self.store, self.relays = store, [self.enter_context(BlockRelay(port)) for port in store.ports]

    def options(self):
        return self.store.option([relay.port for relay in self.relays])

    def set(self, **values):
        for relay in self.relays:
            vars(relay).update(values)

    def hold_write(self):
        for relay in self.relays:
            relay.trap = relay.trap or BlockTrap()

    def cut_writes(self):
        self.set(cuts_writes=True)

    def trickle(self):
        self.set(trickles=True)

    def throttle(self):
        self.set(stall_s=0.02)

    def cut(self):
        for relay in self.relays:
            relay.cut()

    def release(self):
        self.set(cuts_writes=False, trickles=False)
        return any([relay.release() for relay in self.relays])


class BucketLink(Link):
    def __init__(self, store):
        super().__init__()
        self.store, self.front = store, self.enter_context(s3_mock.Front(store.bucket))
        self.front.rule = self.rule
        self.held, self.faults = [], set()
        self.throttled_count = 0

    def options(self):
        return "--kv-remote", s3_mock.URL

    def environment(self):
        return self.front.environment()

    def takes(self, fault):
        """True once for each time that it was set."""
        with contextlib.suppress(KeyError):
            self.faults.remove(fault)
            return True
        return False

    def rule(self, request):
        if "cut" in self.faults or ("cut_writes" in self.faults and s3_mock.is_pack(request)):
            return s3_mock.HANG_UP
        if request.kind in ("versioning", "lifecycle") and self.store.hides_settings:
            return s3_mock.error(403, "AccessDenied")
        if s3_mock.is_pack(request) and self.takes("hold_write"):
            self.held.append(request)
            return s3_mock.HANG_UP
        if request.kind == "list" and len(request.key) == 65 and self.takes("trickle"):  # A root's folder.
            return s3_mock.TRICKLE
        if self.throttled_count > 0:
            self.throttled_count -= 1
            return s3_mock.error(503, "SlowDown")
        return None

    def hold_write(self):
        self.faults.add("hold_write")

    def cut_writes(self):
        self.faults.add("cut_writes")

    def trickle(self):
        self.faults.add("trickle")

    def throttle(self):
        self.throttled_count = 10

    def cut(self):
        self.faults.add("cut")

    def release(self):
        held, self.held, self.faults, self.throttled_count = self.held, [], set(), 0
        for request in held:
            self.store.bucket.answer(request)
        return bool(held)


class DiskStore(contract_stores.Store):
    """Both servers have the same --kv-disk."""

    Link, kind = DiskLink, "disk"

    def open(self):
        self.shared_disk = self.enter_context(Disk())


class RedisStore(contract_stores.Store):
    Link, kind = RespLink, "remote"

    def open(self):
        self.redis = self.enter_context(Redis())
        self.ports = [self.redis.port]

    def option(self, ports):
        return "--kv-remote", f"redis://127.0.0.1:{ports[0]}"


class NodeStore(contract_stores.Store):
    """A list of two nodes, with a copy on each."""

    Link, kind = RespLink, "remote"

    def open(self):
        self.nodes = [self.enter_context(StorageNode(disk_in=self.enter_context(Disk()).folder)) for _ in range(2)]
        self.ports = [node.port for node in self.nodes]

    def option(self, ports):
        return "--kv-remote", ",".join(f"node://127.0.0.1:{port}" for port in ports), "--copies", 2


class BucketStore(contract_stores.Store):
    Link, kind = BucketLink, "remote"

    def open(self):
        self.bucket, self.hides_settings = s3_mock.Bucket(), False


STORES = {"disk": DiskStore, "redis": RedisStore, "nodes": NodeStore, "bucket": BucketStore}


def let_lost_writes_expire(marks):
    """Stands in for the minutes in which a write can arrive. The marks' server must not be running."""
    for path in marks:
        os.utime(path, (1, 1))
