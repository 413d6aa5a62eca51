"""Ports for processes that cannot choose their own, or that start again on the same one."""

import random
import socket


def free_port():
    """A port that no other call returns, in any test that runs now. So it stays free while its process is down.

    It lies below the ports that Linux gives to clients and to listeners on port 0.
    """
    for port in random.sample(range(20000, 32000), 1000):
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0kvasir-test-port-{port}")
            with socket.socket() as probe:
                probe.bind(("0.0.0.0", port))
        except OSError:
            reservation.close()
            continue
        reservation.detach()  # It stays open until this process ends.
        return port
    raise AssertionError("no free port")
