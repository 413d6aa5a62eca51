"""Waiting for a cluster's repair."""

import subprocess

from cli_harness import wait_until


def settle_and_catch_up(nodes):
    """A node withholds moved blocks until it is current. If a peer dies before any node is, that takes ten minutes."""
    def is_current(node):
        said = subprocess.check_output(["redis-cli", "-p", str(node.port), "REC.TOMBSTONES", "0"])
        _, epoch, last_current_epoch, *_ = said.split()
        return epoch == last_current_epoch
    nodes.settle()
    wait_until(lambda: all(map(is_current, nodes.live)), "current nodes")
