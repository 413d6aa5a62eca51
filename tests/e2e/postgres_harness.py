"""A real PostgreSQL server in a temporary folder, with a password and TLS."""

import contextlib
import glob
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import urllib.parse

from cli_harness import wait_until
from ports import free_port

PASSWORD = "Moon@lit/Sesame"


class Postgres:
    def __init__(self):
        self.programs = pathlib.Path(max(glob.glob("/usr/lib/postgresql/*/bin/postgres"))).parent
        self.folder = tempfile.mkdtemp()
        self.port = free_port()
        self.certificate = f"{self.folder}/server.crt"
        self.as_owner = {"cwd": self.folder, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root.
            shutil.chown(self.folder, "postgres")
            self.as_owner["user"] = "postgres"
        subprocess.run([self.programs / "initdb", "--no-sync", "--no-locale", "-U", "admin", "--auth-local=trust",
                        "--auth-host=scram-sha-256", "."], check=True, **self.as_owner)
        subprocess.run(["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
                        "-subj", "/CN=localhost", "-keyout", "server.key", "-out", "server.crt"], check=True, **self.as_owner)
        self.process = None
        self.start()
        self.sql("postgres", f"CREATE ROLE kvasir LOGIN PASSWORD '{PASSWORD}'")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.send_signal(signal.SIGINT)
        self.process.wait()
        shutil.rmtree(self.folder)

    def start(self):
        def is_ready():
            # It refuses to start while killed processes still hold its shared memory.
            if self.process is None or self.process.poll() is not None:
                self.process = subprocess.Popen(
                    [self.programs / "postgres", "-D", ".", "-h", "127.0.0.1", "-p", str(self.port), "-k", self.folder,
                     "--ssl=on", "--shared-buffers=16MB", "--dynamic-shared-memory-type=mmap", "--fsync=off"], **self.as_owner)
            probe = [self.programs / "pg_isready", "-q", "-h", self.folder, "-p", str(self.port)]
            return subprocess.run(probe, check=False).returncode == 0
        wait_until(is_ready, "PostgreSQL")

    def signal_all(self, number):
        self.process.send_signal(signal.SIGSTOP)
        children = subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True, check=False).stdout.split()
        for pid in [*map(int, children), self.process.pid]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self):
        self.signal_all(signal.SIGKILL)
        self.process.wait()

    def url(self, database, password=PASSWORD):
        return f"postgresql://kvasir:{urllib.parse.quote(password, safe='')}@127.0.0.1:{self.port}/{database}"

    def sql(self, database, statement):
        return subprocess.check_output([self.programs / "psql", "-XAtq", "-h", self.folder, "-p", str(self.port),
                                        "-U", "admin", "-c", statement, database], text=True).strip()
