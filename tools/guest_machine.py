"""An emulated x86-64 machine for tests. It needs neither root nor KVM.

Debian's kernel and BusyBox are unpacked in ~/.cache/kvasir/guest.
"""

import fcntl
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any


def output(*command: str | Path, **options: Any) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def fetch_system() -> tuple[Path, str]:
    """The folder with the kernel's and BusyBox's files, and the kernel's version."""
    version = re.findall(r"Depends: linux-image-(\S+)", output("apt-cache", "depends", "linux-image-amd64"))[0]
    system = Path.home() / ".cache/kvasir/guest" / version
    system.parent.mkdir(parents=True, exist_ok=True)
    with open(system.parent / "lock", "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Several tests may need it at once.
        if system.exists():
            return system, version
        with tempfile.TemporaryDirectory(dir=system.parent) as folder:
            output("apt-get", "-qq", "download", f"linux-image-{version}", "busybox-static", cwd=folder)
            for package in Path(folder).glob("*.deb"):
                output("dpkg-deb", "-x", package, f"{folder}/files")
            output(f"{folder}/files/bin/busybox", "depmod", "-b", f"{folder}/files", version)
            os.rename(f"{folder}/files", system)
    return system, version


class Guest:
    """Collects the machine's files in `folder`: BusyBox, /opt/kvasir and the script `init`, its first process."""

    def __init__(self, folder: str, init: Path) -> None:
        self.system, self.version = fetch_system()
        self.root = Path(folder, "root")
        for name in ("dev", "proc", "sys", "tmp"):
            (self.root / name).mkdir(parents=True)
        self.copy(init, "init")
        self.copy(self.system / "bin/busybox", "bin/busybox")
        self.copy_with_libraries(os.environ["KVASIR_BINARY"], "opt/kvasir")

    def copy(self, file: str | Path, place: str = "") -> None:
        target = self.root / str(place or file).lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, target)

    def copy_with_libraries(self, file: str | Path, place: str = "") -> None:
        self.copy(file, place)
        for library in re.findall(r"(/\S+) \(0x", output("ldd", file)):
            self.copy(library)

    def run(self, *qemu_options: str) -> dict[str, str]:
        """Boots it with 2 GiB, and returns the lines "fact NAME VALUE" that it prints until it powers off."""
        initrd = self.root.with_name("initrd")
        with initrd.open("wb") as file:
            subprocess.run([self.system / "bin/busybox", "cpio", "-o", "-H", "newc"], cwd=self.root, stdout=file,
                           check=True, input=output("find", ".", cwd=self.root).encode(), stderr=subprocess.DEVNULL)
        console = output("qemu-system-x86_64", "-cpu", "max", "-m", "2G", *qemu_options, "-nic", "none",
                         "-display", "none", "-monitor", "none", "-serial", "stdio", "-no-reboot",
                         "-kernel", self.system / f"boot/vmlinuz-{self.version}", "-initrd", initrd,
                         "-append", "console=ttyS0 loglevel=0 panic=-1 mitigations=off",
                         stdin=subprocess.DEVNULL, timeout=1500, errors="replace")
        print(console)
        return {name: value.strip() for name, value in re.findall(r"^fact (\S+) (.*)$", console, re.M)}
