"""Faults for contract_test.py: small disks that fill up or refuse writes, and a relay that delivers statements late."""

import contextlib
import ctypes
import os
import pathlib
import re
import resource
import select
import shutil
import socket
import tempfile
import threading
import unittest

from support.fault_proxy import TcpProxy

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000
MS_RDONLY, MS_REMOUNT, MS_REC, MS_PRIVATE, MNT_DETACH = 1, 32, 1 << 14, 1 << 18, 2
RECORD_NAME = re.compile(rb"(?<![0-9a-f])[0-9a-f]{32}(?![0-9a-f])")  # The names of KV are longer.


def mount(folder, flags, options=""):
    if LIBC.mount(b"none", os.fsencode(folder), b"tmpfs", ctypes.c_ulong(flags), options.encode()) != 0:
        raise OSError(ctypes.get_errno(), f"cannot mount {folder} with {flags} {options}")


def use_private_mounts():
    """Only this process and its children see later mounts. Call it before any thread starts."""
    user, group = os.getuid(), os.getgid()
    if LIBC.unshare(CLONE_NEWNS | (CLONE_NEWUSER if user != 0 else 0)) != 0:
        raise unittest.SkipTest("needs mount namespaces")
    if user != 0:
        for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            pathlib.Path("/proc/self", name).write_text(text, encoding="ascii")
    mount("/", MS_REC | MS_PRIVATE)


def refuse_writes(process, refuses):
    """A disk with open files cannot be remounted read-only, so this makes the process's writes to files fail."""
    if process.poll() is None:
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (0 if refuses else resource.RLIM_INFINITY, resource.RLIM_INFINITY))


class Disk:
    """A tmpfs of its own."""

    def __init__(self, size="32M"):
        self.folder, self.size = tempfile.mkdtemp(), size
        self.is_faulty = False
        mount(self.folder, 0, f"size={size}")
        pathlib.Path(self.folder, "page").write_bytes(b"A size of 0 would mean no limit.")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        LIBC.umount2(os.fsencode(self.folder), MNT_DETACH)
        os.rmdir(self.folder)

    def fill(self):
        """Shrinks it to what is in use. That fails if a process has just written more."""
        self.is_faulty = True
        while shutil.disk_usage(self.folder).free > 0:
            with contextlib.suppress(OSError):
                mount(self.folder, MS_REMOUNT, f"size={shutil.disk_usage(self.folder).used}")

    def use_up_inodes(self):
        while (usage := os.statvfs(self.folder)).f_ffree > 0:
            with contextlib.suppress(OSError):
                mount(self.folder, MS_REMOUNT, f"nr_inodes={usage.f_files - usage.f_ffree}")

    def add_inodes(self):
        mount(self.folder, MS_REMOUNT, "nr_inodes=100k")

    def make_read_only(self):
        """Requires that no process uses it."""
        self.is_faulty = True
        mount(self.folder, MS_REMOUNT | MS_RDONLY)

    def repair(self):
        self.is_faulty = False
        mount(self.folder, MS_REMOUNT, f"size={self.size}")


class Trap:
    """Catches one statement: the first that names a record, or the one that follows it by `skip` on its connection."""

    def __init__(self, skip, is_silent, isolates):
        self.skip = skip
        self.is_silent = is_silent  # The server waits until its own timeout. Otherwise it loses the connection at once.
        self.isolates = isolates  # From then on, its other connections fail too.
        self.client = None
        self.holder = None  # The thread that has the statement.
        self.released = threading.Event()

    def catches(self, client, data):
        if self.client is None and RECORD_NAME.search(data):
            self.client = client
        if client is not self.client:
            return False
        self.skip -= 1
        return self.skip < 0


class Relay(TcpProxy):
    """Stands between one server and one port of its store, and may have a trap."""

    trap = None

    def stop(self):
        self.release()
        super().stop()

    def release(self):
        """Ends all faults. True if a statement was held; the store has it now."""
        with self.lock:
            trap, self.trap = self.trap, None
        if trap and trap.holder:
            trap.released.set()
            trap.holder.join()
        self.is_cut, self.stall_s = False, 0
        return bool(trap and trap.holder)

    def passes(self, client, store, data):
        with self.lock:
            trap = self.trap if self.trap and self.trap.catches(client, data) else None
            if trap:
                trap.holder = threading.current_thread()
                self.clients.discard(client)
                if trap.isolates:
                    self.cut()
        if trap:
            self.hold(trap, client, store, data)
        return not trap

    @staticmethod
    def hold(trap, client, store, data):
        with contextlib.suppress(OSError):
            while not trap.released.is_set():
                if select.select([client], [], [], 0.05)[0]:
                    if not (more := client.recv(1 << 20)):
                        break
                    data += more
                elif not trap.is_silent:
                    break
            client.shutdown(socket.SHUT_RDWR)
        trap.released.wait()
        store.sendall(data)
        select.select([store], [], [], 2)  # A pooler drops the statement of a client that leaves before the reply.
