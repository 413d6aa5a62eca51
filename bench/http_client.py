"""The benchmarks' HTTP client. It uses no proxy. A server is named by its URL, or by its port on this machine."""

import contextlib
import http.client
import json
import math
import pathlib
import subprocess
import sys
import urllib.parse
from collections.abc import Iterator
from typing import Any

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.launcher import READY, NotReady, Service


@contextlib.contextmanager
def open_reply(server: int | str, method: str, path: str, body: Any = None, timeout: float = 600,
               key: str = "") -> Iterator[http.client.HTTPResponse]:
    """The reply, to be read as it comes. A body is sent as JSON, unless it is bytes."""
    url = urllib.parse.urlsplit(f"http://127.0.0.1:{server}" if isinstance(server, int) else server)
    kind = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
    if body is not None and not isinstance(body, bytes):
        body = json.dumps(body).encode()
    with contextlib.closing(kind(url.netloc, timeout=timeout)) as connection:
        login = {"Authorization": f"Bearer {key}"} if key else {}
        connection.request(method, url.path + path, body, {"Content-Type": "application/json", **login})
        yield connection.getresponse()


def request(server: int | str, method: str, path: str, body: Any = None, timeout: float = 600) -> tuple[int, bytes]:
    with open_reply(server, method, path, body, timeout) as reply:
        return reply.status, reply.read()


def is_up(server: int | str) -> bool:
    try:
        return request(server, "GET", "/health", timeout=10)[0] == 200
    except OSError:
        return False


class Process(Service):
    """A server or router of Kvasir on a free port, once it is ready. `options` are those of Popen."""

    LIMIT_S = math.inf  # The model may have to be downloaded.

    def __init__(self, *command: str, **options: Any) -> None:
        try:
            super().__init__([*command, "--port", 0], READY, **{"stderr": subprocess.DEVNULL, **options})
        except NotReady as error:
            sys.exit(str(error))
