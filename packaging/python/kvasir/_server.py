"""Runs `kvasir serve` as a child process."""

from __future__ import annotations

import atexit
import contextlib
import http.client
import os
import re
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import warnings
from concurrent.futures import Future
from pathlib import Path

PROGRAM = Path(__file__).with_name("bin") / "kvasir"
# Has Linux kill the process with its parent, and then becomes the program. Popen's preexec_fn is unsafe beside threads.
LAUNCHER = """
import ctypes, os, signal, sys
PR_SET_PDEATHSIG = 1
ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
if os.getppid() == int(sys.argv[1]):
    os.execv(sys.argv[2], sys.argv[2:])
"""


class StartError(RuntimeError):
    """The server did not become ready. The message ends with the last lines of its log."""


class Server:
    """A running server, from `serve`. It stops at the end of a `with` block, at `close`, or when Python exits."""

    url: str  # Such as http://127.0.0.1:41234, for Anthropic's and Ollama's clients.
    log_path: Path
    pid: int

    def __init__(self, arguments: list[str], log_path: Path) -> None:
        self.url, self.log_path = "", log_path
        self._parent_pid = os.getpid()
        started: Future[subprocess.Popen[bytes]] = Future()
        threading.Thread(target=self._run, args=(arguments, started), name="kvasir", daemon=True).start()
        self._process = started.result()
        self.pid = self._process.pid
        atexit.register(self.close)

    @property
    def base_url(self) -> str:
        """For OpenAI's client."""
        return self.url + "/v1"

    def __repr__(self) -> str:
        return f"<kvasir.Server at {self.url}, pid {self.pid}>"

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Waits while the server finishes its requests and saves its KV. An interrupt kills it instead."""
        if os.getpid() != self._parent_pid:  # A forked worker leaves the server to its parent.
            return
        atexit.unregister(self.close)
        try:
            self._process.terminate()
            self._process.wait()
        finally:
            self._process.kill()

    def _run(self, arguments: list[str], started: Future[subprocess.Popen[bytes]]) -> None:
        """Linux takes the thread that starts a process for its parent, so this one lasts as long as the server."""
        command = [sys.executable, "-I", "-S", "-c", LAUNCHER, str(self._parent_pid), str(PROGRAM), *arguments]
        try:
            with self.log_path.open("ab") as log:
                # In its own session, the server survives a Ctrl-C that only interrupts a notebook's cell.
                process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log,
                                           start_new_session=True)
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(process)
        with process:
            for line in process.stdout or ():
                with contextlib.suppress(OSError), self.log_path.open("ab") as log:
                    log.write(line)
                if not self.url and (url := re.search(rb"https?://[^\s,\"]+:\d+", line)):
                    self.url = url[0].decode()

    def _is_ready(self) -> bool:
        scheme, _, address = self.url.partition("://")
        connection = http.client.HTTPConnection(address, timeout=5)
        if scheme == "https":  # The certificate need not name this address, and the request has no secret.
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = http.client.HTTPSConnection(address, timeout=5, context=context)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/ready")
            return connection.getresponse().status == 200
        return False

    def _wait_until_ready(self, timeout: float | None) -> None:
        start = time.monotonic()
        while not (self.url and self._is_ready()):
            if (code := self._process.poll()) is not None:
                raise self._start_error(f"ended with exit code {code}" if code >= 0 else f"was killed by signal {-code}")
            if timeout is not None and time.monotonic() - start >= timeout:
                raise self._start_error(f"was not ready after {timeout} s")
            time.sleep(0.05)

    def _start_error(self, what: str) -> StartError:
        # Reading a pipe or a terminal, such as /dev/stderr, would wait forever.
        lines = self.log_path.read_text(encoding="utf-8", errors="replace").splitlines() if self.log_path.is_file() else []
        return StartError("\n".join([f"kvasir serve {what}; its log is {self.log_path}", *lines[-10:]]))


_started: list[tuple[str, Server]] = []  # Each with its model.


def _warn_of_running(model: str) -> None:
    for earlier_model, server in _started:
        if earlier_model == model and server._parent_pid == os.getpid() and server._process.poll() is None:
            warnings.warn(f"an earlier server of this model still runs at {server.url}, and keeps its memory; "
                          f"stop it with its close(), or with os.kill({server.pid}, signal.SIGTERM)", stacklevel=3)


def serve(model: str | os.PathLike[str], *options: str | float | os.PathLike[str],
          log_path: str | os.PathLike[str] | None = None, timeout: float | None = None) -> Server:
    """Starts `kvasir serve MODEL OPTION...` on a free loopback port, and returns when it is ready.

    The log replaces the file `log_path`, or goes to a new temporary file. `timeout` limits the start, in seconds; by
    default a download may take any time. Raises StartError if the server ends or the time is up. Warns if an earlier
    server of the same model still runs.
    """
    if any(isinstance(word, (list, tuple, dict)) for word in (model, *options)):
        raise TypeError('give each word as an argument of its own, as in serve(MODEL, "--ctx", 4096)')
    if log_path is None:
        descriptor, log_path = tempfile.mkstemp(prefix="kvasir-", suffix=".log")
        os.close(descriptor)
    Path(log_path).write_bytes(b"")
    words = [os.fspath(word) if isinstance(word, os.PathLike) else str(word) for word in (model, *options)]
    name = os.path.realpath(model) if os.path.exists(model) else words[0]
    _warn_of_running(name)
    server = Server(["serve", "--host", "127.0.0.1", "--port", "0", *words], Path(log_path).absolute())
    try:
        server._wait_until_ready(timeout)
    except BaseException:
        server._process.kill()
        server.close()
        raise
    _started.append((name, server))
    return server


def version() -> str:
    return subprocess.check_output([PROGRAM, "--version"], text=True).split()[1]
