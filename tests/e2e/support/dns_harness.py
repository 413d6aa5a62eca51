"""A private network for tests of discovery, with a name server on its loopback device."""

import ipaddress
import os
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import unittest

from cli_harness import need_program

A, AAAA, SRV, NO_SUCH_NAME = 1, 28, 33, 3
DOMAIN = "svc.test"  # Names without it are found through the search list, as in a pod.
INSIDE = "KVASIR_TEST_INSIDE" in os.environ
GATEWAY = "10.77.0.1"


def in_private_network(test):
    """Runs a test in a new process that has its own network and its own /etc/resolv.conf."""
    if INSIDE:
        return test

    def outside(case):
        need_program("ip")
        unshare = ["unshare", "--map-root-user", "--net", "--mount"]
        if subprocess.run([*unshare, "true"], check=False).returncode != 0:
            raise unittest.SkipTest("this user may not create namespaces")
        with tempfile.NamedTemporaryFile("w") as settings:
            settings.write(f"nameserver {GATEWAY}\nsearch {DOMAIN}\noptions ndots:5 timeout:1 attempts:1\n")
            settings.flush()
            script = (f'ip link set lo up && ip address add {GATEWAY}/32 dev lo && '
                      'mount --bind "$0" /etc/resolv.conf && exec "$@"')
            name = f"{type(case).__name__}.{test.__name__}"
            run = subprocess.run([*unshare, "sh", "-c", script, settings.name, sys.executable,
                                  sys.modules[test.__module__].__file__, name], check=False, text=True, timeout=600,
                                 env={**os.environ, "KVASIR_TEST_INSIDE": "1"}, stdout=subprocess.PIPE,
                                 stderr=subprocess.STDOUT)
        case.assertEqual(run.returncode, 0, run.stdout)

    return outside


def encoded(name):
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


class NameServer:
    """Answers for `addresses` ({name: [IPv4 or IPv6]}) and `services` ({name: [(host, port)]}), all within DOMAIN."""

    def __init__(self):
        assert INSIDE
        self.addresses, self.services, self.down = {}, {}, False
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((GATEWAY, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            question, client = self.socket.recvfrom(512)
            if not self.down:
                self.socket.sendto(self.answer(question), client)

    def answer(self, question):
        labels, at = [], 12
        while question[at]:
            labels.append(question[at + 1:at + 1 + question[at]].decode())
            at += 1 + question[at]
        name, kind = ".".join(labels).removesuffix("." + DOMAIN), int.from_bytes(question[at + 1:at + 3], "big")
        addresses = [ipaddress.ip_address(address) for address in self.addresses.get(name, [])]
        records = {A: [address.packed for address in addresses if address.version == 4],
                   AAAA: [address.packed for address in addresses if address.version == 6],
                   SRV: [struct.pack(">3H", 0, 1, port) + encoded(f"{host}.{DOMAIN}")
                         for host, port in self.services.get(name, [])]}
        found = records.get(kind, [])
        flags = 0x8580 | (0 if any(records.values()) else NO_SUCH_NAME)
        return (question[:2] + struct.pack(">5H", flags, 1, len(found), 0, 0) + question[12:at + 5]
                + b"".join(struct.pack(">3HIH", 0xC00C, kind, 1, 1, len(data)) + data for data in found))
