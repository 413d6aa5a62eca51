"""Records and replays the HTTP exchanges between a router and its servers.

An exchange is {"request": {"method", "path", "headers", "body"}, "reply": {"status", "headers", "body", "broken"}}.
Names of headers are in lower case. The frames are those of src/wire/frames.h.
"""

import contextlib
import http.client
import io
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from harness import fault_proxy

Message = dict[str, Any]
HOP_HEADERS = {"host", "connection", "content-length", "transfer-encoding", "date"}
ROUTER_HEADER = "x-kvasir-router"
HANDED_OVER = 307


class Frame(NamedTuple):
    status: int
    bookmark: bytes
    data: bytes
    raw: bytes


def frames_of(stream: io.BufferedIOBase) -> Iterator[Frame]:
    """Ends with the last frame, after which a draining server keeps the connection open."""
    for line in iter(stream.readline, b""):
        if line.startswith(b":kvasir "):
            status, *sizes = map(int, line.split()[1:4])
            bookmark, data = (stream.read(size) if size else b"" for size in sizes)  # read(0) waits for a chunk.
            yield Frame(status, bookmark, data, line + bookmark + data)
            if status != 0:
                return


def kept_headers(headers: Iterable[tuple[str, str]]) -> dict[str, str]:
    return {name.lower(): value for name, value in headers if name.lower() not in HOP_HEADERS}


@contextlib.contextmanager
def send(port: int, request: Message) -> Iterator[http.client.HTTPResponse]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=300)) as connection:
        connection.request(request["method"], request["path"], request["body"].encode() or None, request["headers"])
        with connection.getresponse() as reply:
            yield reply


@contextlib.contextmanager
def listening(answer: Callable[[Message], Message]) -> Iterator[str]:
    """Yields the URL of a server that replies with answer(request). A broken reply lacks its end, as after a kill."""
    def exchange(request: fault_proxy.Request) -> fault_proxy.Reply:
        reply = answer({**request._asdict(), "headers": kept_headers(request.headers.items()), "body": request.body.decode()})
        data = reply["body"].encode()
        chunk = b"%x\r\n%s\r\n" % (len(data), data)
        return fault_proxy.Reply(reply["status"], {**reply["headers"], "Transfer-Encoding": "chunked"},
                                 [chunk] if reply["broken"] else chunk + b"0\r\n\r\n")

    with fault_proxy.HttpProxy(exchange) as proxy:
        yield proxy.url
