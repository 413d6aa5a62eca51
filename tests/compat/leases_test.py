"""A download respects the lease of releases since 0.8.0 while its holder lives, and takes one that they can read.

A record has placeholders for the parts of the link that name a machine and a process.
"""

import contextlib
import os
import pathlib
import re
import socket
import subprocess
import tempfile
import unittest

from harness import cli, entries, wait_until


def identity_of(pid):
    return {"BOOT": pathlib.Path("/proc/sys/kernel/random/boot_id").read_text().strip(),
            "VIEW": f"{os.readlink(f'/proc/{pid}/ns/pid')}{os.geteuid()}",
            "PID START": f"{pid} {pathlib.Path(f'/proc/{pid}/stat').read_text().rpartition(')')[2].split()[19]}"}


def lease_of(link, pid):
    text = re.sub(r" [0-9a-f]{8}$", " 00000000", os.readlink(link))  # These digits are random.
    for name, value in identity_of(pid).items():
        text = text.replace(value, name)
    return {"name": link.name, "text": text}


class Downloads(contextlib.ExitStack):
    """Their source never answers, so each keeps its lease."""

    def __init__(self):
        super().__init__()
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.url = f"http://127.0.0.1:{self.enter_context(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}/m.gguf"

    def start(self, *command):
        with open(self.folder / "log", "wb") as log:
            process = self.enter_context(subprocess.Popen(command, stderr=log, env=cli.clean_environment(no_proxy="*")))
        self.callback(process.kill)
        return process

    def pull(self):
        return self.start(cli.BINARY, "pull", self.url, "--models-dir", self.folder)

    def leave_lease(self):
        """Returns the link of a killed download, and its record."""
        process = self.pull()
        [link] = wait_until(lambda: list(self.folder.rglob("*.writer")), "the lease")
        lease = lease_of(link, process.pid)
        process.kill()
        process.wait()
        return link, lease


def observe():
    with Downloads() as downloads:
        return {"download": downloads.leave_lease()[1]}


def renew(link, text):
    """Keeps the lease from expiring. False once it has been taken over."""
    with contextlib.suppress(FileNotFoundError):
        os.utime(link, follow_symlinks=False)
        return os.readlink(link) == text
    return False


class LeasesTest(unittest.TestCase):
    def test_a_lease_has_the_recorded_form_and_ends_with_its_holder(self):
        for record in entries("leases", "download"):
            with Downloads() as downloads:
                link, lease = downloads.leave_lease()
                self.assertEqual(lease, record)
                holder, text = downloads.start("sleep", "infinity"), record["text"]
                for name, value in identity_of(holder.pid).items():
                    text = text.replace(name, value)
                link.unlink()
                link.symlink_to(text)
                downloads.pull()
                wait_until(lambda: not renew(link, text) or "waiting" in (downloads.folder / "log").read_text(), "the wait")
                self.assertTrue(renew(link, text))
                holder.kill()
                wait_until(lambda: not renew(link, text), "the takeover")


if __name__ == "__main__":
    unittest.main()
