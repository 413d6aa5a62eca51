"""Starts the servers of tests and benchmarks, and waits until they are ready.

    with Service([program, "serve", model, "--port", 0], READY) as server:
        ask(server.port)
"""

import pathlib
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Self, TypeVar

T = TypeVar("T")
READY = r"(?:ready|routing) on https?://[\d.]+:(?P<port>\d+)"  # A server or a router.
NODE_READY = "keeping KV at "


class NotReady(AssertionError):
    """A service has ended, or has taken too long."""


class Service:
    """A process that can be killed and started again. It writes to files, so it never waits for a reader.

    A start waits for the pattern `ready` in standard output. A group named `port` sets that attribute.
    `options` are those of Popen.
    """

    LIMIT_S: float = 120  # It only ends a wait that would hang.
    POLL_S = 0.02

    def __init__(self, command: Iterable[object], ready: str = "", **options: Any) -> None:
        self.command, self.ready, self._options = list(map(str, command)), ready, options
        folder = pathlib.Path(tempfile.mkdtemp(prefix="kvasir-service-"))
        weakref.finalize(self, shutil.rmtree, folder, ignore_errors=True)
        self._stdout, self._stderr = folder / "stdout", folder / "stderr"
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """The output begins anew. A failed start leaves no process behind."""
        with self._stdout.open("wb") as stdout, self._stderr.open("wb") as stderr:
            options: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr, **self._options}
            self.process = subprocess.Popen(self.command, **options)
        try:
            self.wait_until_ready()
        except BaseException:
            self.kill()
            raise

    def wait_until_ready(self) -> None:
        if port := self.wait_for_output(self.ready).groupdict().get("port"):
            self.port = int(port)

    def wait_for_output(self, pattern: str) -> re.Match[str]:
        return self.wait_for(lambda: re.search(pattern, self.output()), repr(pattern))

    def wait_for(self, condition: Callable[[], T | None], what: str) -> T:
        """Returns the first true value of condition(), or raises NotReady."""
        deadline = time.monotonic() + self.LIMIT_S
        while True:
            code = self.process.poll()  # First, so that the condition sees all that an ended process has written.
            if value := condition():
                return value
            if code is not None or time.monotonic() > deadline:
                state = "still runs" if code is None else f"has ended with {code}"
                raise NotReady(f"waited in vain for {what}; {self.command} {state}:\n{self.last_words()}")
            time.sleep(self.POLL_S)

    def output(self) -> str:
        return self._stdout.read_bytes().decode(errors="replace")

    def log_text(self) -> str:
        """Standard error, which must be UTF-8."""
        return self._stderr.read_bytes().decode()

    def last_words(self) -> str:
        return b"".join(path.read_bytes()[-3000:] for path in (self._stdout, self._stderr)).decode(errors="replace")

    def terminate(self) -> None:
        self.process.terminate()

    def kill(self, number: int = signal.SIGKILL) -> int:
        """Sends the signal, and waits for the exit code."""
        self.process.send_signal(number)
        return self.process.wait(None if number == signal.SIGKILL else self.LIMIT_S)


def listens(port: int, host: str = "127.0.0.1") -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0
