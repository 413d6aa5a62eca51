"""Blocks travel over RDMA: a node and its client in an emulated machine with a soft-RoCE device.

It needs neither a card nor root nor KVM. Debian's kernel and BusyBox are unpacked in ~/.cache/kvasir/rdma.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

LIBRARIES = Path("/usr/lib/x86_64-linux-gnu")
BLOCKS = 512  # That the benchmark of guest.sh writes, and loads.
PACKET_BYTES = 4096  # RoCE's largest.


def output(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def fetch_system():
    """The folder with the kernel's and BusyBox's files, and the kernel's version."""
    version = re.search(r"Depends: linux-image-(\S+)", output("apt-cache", "depends", "linux-image-amd64")).group(1)
    system = Path.home() / ".cache/kvasir/rdma" / version
    if not system.exists():
        system.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=system.parent) as folder:
            output("apt-get", "-qq", "download", f"linux-image-{version}", "busybox-static", cwd=folder)
            for package in Path(folder).glob("*.deb"):
                output("dpkg-deb", "-x", package, f"{folder}/files")
            output(f"{folder}/files/bin/busybox", "depmod", "-b", f"{folder}/files", version)
            os.rename(f"{folder}/files", system)
    return system, version


def write_guest(root, system, version):
    def copy(file, place=None):
        target = root / str(place or file).lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, target)

    def copy_with_libraries(file, place=None):
        copy(file, place)
        for library in re.findall(r"(/\S+) \(0x", output("ldd", file)):
            copy(library)

    for folder in ("dev", "proc", "sys", "tmp"):
        (root / folder).mkdir(parents=True)
    copy(Path(__file__).with_name("guest.sh"), "init")
    copy(system / "bin/busybox", "bin/busybox")
    copy("/etc/libibverbs.d/rxe.driver")
    copy_with_libraries(os.environ["KVASIR_BINARY"], "opt/kvasir")
    copy_with_libraries(shutil.which("rdma", path="/usr/bin:/usr/sbin:/sbin"), "opt/rdma")
    for file in (LIBRARIES / "libucp.so.0", LIBRARIES / "ucx/libuct_ib.so.0", *LIBRARIES.glob("libibverbs/librxe-*.so")):
        copy_with_libraries(file)
    (root / "lib/x86_64-linux-gnu/ucx").symlink_to(LIBRARIES / "ucx")  # UCX looks beside its own file.
    modules = f"lib/modules/{version}"
    for line in (system / modules / "modules.dep").read_text().splitlines():
        if re.search(r"/(crc32-pclmul|dummy|rdma_rxe|ib_uverbs)\.ko:", line):
            for file in line.replace(":", "").split():
                copy(system / modules / file, f"{modules}/{file}")
    output(system / "bin/busybox", "depmod", "-b", root, version)


class SoftRoceTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        system, version = fetch_system()
        with tempfile.TemporaryDirectory() as folder:
            root, initrd = Path(folder, "root"), Path(folder, "initrd")
            write_guest(root, system, version)
            with initrd.open("wb") as file:
                subprocess.run([system / "bin/busybox", "cpio", "-o", "-H", "newc"], cwd=root, stdout=file, check=True,
                               input=output("find", ".", cwd=root).encode(), stderr=subprocess.DEVNULL)
            # With -icount the guest's clock counts instructions, so the emulation's slowness ends no time limit.
            console = output("qemu-system-x86_64", "-accel", "tcg", "-cpu", "max", "-smp", "1", "-m", "2G",
                             "-icount", "shift=0,sleep=off", "-nic", "none", "-display", "none", "-monitor", "none",
                             "-serial", "stdio", "-no-reboot", "-kernel", system / f"boot/vmlinuz-{version}",
                             "-initrd", initrd, "-append", "console=ttyS0 loglevel=0 panic=-1 mitigations=off",
                             stdin=subprocess.DEVNULL, timeout=600, errors="replace")
        print(console)
        cls.facts = {name: value.strip() for name, value in re.findall(r"^fact (\S+) (.*)$", console, re.M)}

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
