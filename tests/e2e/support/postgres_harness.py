"""A real PostgreSQL server in a temporary folder, with a password and TLS, and PgBouncer in front of it."""

import contextlib
import glob
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import urllib.parse

from cli_harness import need_program, wait_until
from support.launcher import Service, listens
from support.ports import free_port

PASSWORD = "Moon@lit/Sesame"


class Postgres:
    def __init__(self, prefix=()):
        """`prefix` is a command that runs it as another user, where there is no user postgres."""
        self.prefix = prefix
        self.programs = pathlib.Path(need_program(max(glob.glob("/usr/lib/postgresql/*/bin/postgres"), default="postgres"))).parent
        self.folder = tempfile.mkdtemp()
        self.port = free_port()
        self.certificate = f"{self.folder}/server.crt"
        self.as_owner = {"cwd": self.folder, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        if os.getuid() == 0 and not prefix:  # PostgreSQL refuses to run as root.
            shutil.chown(self.folder, "postgres")
            self.as_owner["user"] = "postgres"
        subprocess.run([*prefix, self.programs / "initdb", "--no-sync", "--no-locale", "-U", "admin", "--auth-local=trust",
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
                    [*self.prefix, self.programs / "postgres", "-D", ".", "-h", "127.0.0.1", "-p", str(self.port), "-k", self.folder,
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

    def url(self, database, password=PASSWORD, port=None):
        return f"postgresql://kvasir:{urllib.parse.quote(password, safe='')}@127.0.0.1:{port or self.port}/{database}"

    def command(self, program, *args):
        return [self.programs / program, "-h", self.folder, "-p", str(self.port), "-U", "admin", *args]

    def sql(self, database, statement):
        return subprocess.check_output(self.command("psql", "-XAtq", "-c", statement, database), text=True).strip()

    @contextlib.contextmanager
    def transaction(self, database, statements):
        """Keeps its locks and its snapshot until the block ends, and then commits."""
        with subprocess.Popen(self.command("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", database), stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, text=True) as psql:
            print(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {statements}; SELECT 'begun';", file=psql.stdin, flush=True)
            assert "begun\n" in psql.stdout
            yield
            psql.communicate("COMMIT;")

    @contextlib.contextmanager
    def pooler(self):
        """Yields the port of a PgBouncer whose clients share one connection, a transaction at a time."""
        port = free_port()
        pathlib.Path(self.folder, "users.txt").write_text(f'"kvasir" "{PASSWORD}"\n')
        pathlib.Path(self.folder, "pooler.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={self.port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
            "unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users.txt\npool_mode = transaction\n"
            "default_pool_size = 1\nserver_login_retry = 0.2\n")

        with Service([need_program("pgbouncer"), "pooler.ini"], **self.as_owner) as pooler:
            pooler.wait_for(lambda: listens(port), "its port")
            yield port
