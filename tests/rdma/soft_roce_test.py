"""Blocks travel over RDMA: a node and its client in an emulated machine with a soft-RoCE device."""

import json
import re
import shutil
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools"))
from guest_machine import Guest, output

LIBRARIES = Path("/usr/lib/x86_64-linux-gnu")
BLOCKS = 512  # That the benchmark of guest.sh writes, and loads.
PACKET_BYTES = 4096  # RoCE's largest.


def add_rdma(guest):
    root, system, version = guest.root, guest.system, guest.version
    guest.copy("/etc/libibverbs.d/rxe.driver")
    guest.copy_with_libraries(shutil.which("rdma", path="/usr/bin:/usr/sbin:/sbin"), "opt/rdma")
    for file in (LIBRARIES / "libucp.so.0", LIBRARIES / "ucx/libuct_ib.so.0", *LIBRARIES.glob("libibverbs/librxe-*.so")):
        guest.copy_with_libraries(file)
    (root / "lib/x86_64-linux-gnu/ucx").symlink_to(LIBRARIES / "ucx")  # UCX looks beside its own file.
    modules = f"lib/modules/{version}"
    for line in (system / modules / "modules.dep").read_text().splitlines():
        if re.search(r"/(crc32-pclmul|dummy|rdma_rxe|ib_uverbs)\.ko:", line):
            for file in line.replace(":", "").split():
                guest.copy(system / modules / file, f"{modules}/{file}")
    output(system / "bin/busybox", "depmod", "-b", root, version)


class SoftRoceTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        with tempfile.TemporaryDirectory() as folder:
            guest = Guest(folder, Path(__file__).with_name("guest.sh"))
            add_rdma(guest)
            # With -icount the guest's clock counts instructions, so the emulation's slowness ends no time limit.
            cls.facts = guest.run("-accel", "tcg", "-smp", "1", "-icount", "shift=0,sleep=off")

    def test_the_device_carries_the_blocks_and_tcp_does_not(self):
        self.assertIn("travel over RDMA (rxe0:1)", self.facts["option"])
        report = json.loads(self.facts["option"][self.facts["option"].index("{"):])
        self.assertEqual((report["write"]["dropped_blocks"], report["load"]["missing_blocks"]), (0, 0))
        self.assertEqual((int(self.facts["stored"]), int(self.facts["sent"])), (BLOCKS, BLOCKS))
        block_bytes = 2 * BLOCKS * report["block_bytes"]
        self.assertGreaterEqual(int(self.facts["option_packets"]) * PACKET_BYTES, block_bytes)
        # For comparison, the benchmark itself sends as many bytes over TCP as its blocks have.
        self.assertLess(int(self.facts["option_tcp_bytes"]) - block_bytes, block_bytes / 20)

    def test_a_client_without_the_password_gets_nothing_over_rdma(self):
        self.assertIn("NOAUTH", self.facts["stranger"])
        self.assertEqual(self.facts["stranger_packets"], "0")

    def test_the_variables_choose_rdma_and_open_no_tcp_port(self):
        self.assertIn("over RDMA (rxe0:1)", self.facts["node_log"])
        self.assertEqual(self.facts["node_log"].count("warning"), 1)
        self.assertIn("tcp,eth0", self.facts["node_log"])
        self.assertEqual(self.facts["connections"], "1")
        self.assertEqual(self.facts["listening"], "192.0.2.1:7400 192.0.2.1:9400")

    def test_a_wrong_device_and_a_killed_node_are_errors(self):
        self.assertRegex(self.facts["wrong_device"], r"--rdma: .*no RDMA device rxe7:1.*exit 2")
        self.assertRegex(self.facts["killed"], r"^exit 1 .*the store has failed")


if __name__ == "__main__":
    unittest.main()
