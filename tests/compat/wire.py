"""Records and replays the HTTP exchanges between a router and its servers.

An exchange is {"request": {"method", "path", "headers", "body"}, "reply": {"status", "headers", "body", "broken"}}.
Names of headers are in lower case. The frames are those of src/wire/frames.h, as version 0.3.0 reads them.
"""

import contextlib
import http.client
import http.server
import io
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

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
    class Connection(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def handle(self) -> None:
            with contextlib.suppress(ConnectionError):
                super().handle()

        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            reply = answer({"method": self.command, "path": self.path, "headers": kept_headers(self.headers.items()), "body": body})
            self.send_response_only(reply["status"])
            for header in (*reply["headers"].items(), ("Transfer-Encoding", "chunked")):
                self.send_header(*header)
            self.end_headers()
            data = reply["body"].encode()
            self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data) + (b"" if reply["broken"] else b"0\r\n\r\n"))
            self.close_connection |= reply["broken"]

        do_POST = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Connection) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
