"""Servers under a limit of memory."""

import contextlib
import json
import pathlib
import resource
import subprocess
import tempfile

from cli_harness import BINARY, ProgramTest, clean_environment
from server_harness import Server
from support.models import family_folder

PRIVATE_MOUNTS = ["unshare", "--map-root-user", "--mount"]


def after(command):
    """The words that run a program after a command of the shell."""
    return ["sh", "-c", command + ' && exec "$@"', "sh"]


class LimitedServer(Server):
    def __init__(self, prefix, *args):
        super().__init__(*args, prefix=prefix)


class MemoryCase(ProgramTest):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def tiny(self, family):
        return family_folder.write_folder(json.loads((family_folder.GOLDEN / f"{family}.json").read_text()), self.work / family)

    def machine(self, available_kib, total_kib=1 << 20):
        """A prefix under which the program alone reads another /proc/meminfo."""
        file = self.work / "meminfo"
        file.write_text(f"MemTotal: {total_kib} kB\nMemAvailable: {available_kib} kB\n")
        prefix = [*PRIVATE_MOUNTS, *after(f"mount --bind {file} /proc/meminfo")]
        if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("needs mount namespaces")
        return prefix

    def under(self, prefix, *args, code=0):
        result = subprocess.run([*prefix, BINARY, *args, "--models-dir", self.work], capture_output=True, text=True,
                                env=clean_environment(), timeout=120, check=False)
        self.assertEqual(result.returncode, code, result.stderr)
        return result


MIB = 1 << 20


@contextlib.contextmanager
def capped():
    """Processes that are started inside have `ulimit -v 2097152`."""
    before = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (2048 * MIB, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, before)
