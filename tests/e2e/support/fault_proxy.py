"""The proxy of tests and benchmarks, on loopback. TcpProxy disturbs bytes, and HttpProxy requests.

    with TcpProxy(node.port) as link:
        link.reply_bytes_per_s = 10_000
    with HttpProxy(lambda request: Reply(503) if request.method == "PUT" else forward(request, port)) as proxy:
        ask(proxy.url)
"""

import collections
import contextlib
import email.message
import http.client
import http.server
import select
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Self

HOST = "127.0.0.1"
BURST_S = 0.01  # A rate-limited link makes up for this much lost time.


class Proxy:
    """Serves each connection on its own thread. To start again after stop(), it needs a port from ports.py."""

    def __init__(self, port: int = 0) -> None:
        self.port, self.is_cut = port, False
        self.lock = threading.RLock()
        self.clients: set[socket.socket] = set()
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        self._listener = socket.create_server((HOST, self.port))
        self.port, self.is_cut = self._listener.getsockname()[1], False
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def stop(self) -> None:
        """Closes the port, and breaks all connections."""
        hang_up(self._listener)
        self._acceptor.join()
        self._listener.close()
        self.cut()

    def cut(self) -> None:
        """Breaks all connections, and each new one until `is_cut` is reset. The port stays open."""
        with self.lock:
            self.is_cut = True
            for client in self.clients:
                hang_up(client)

    def serve(self, client: socket.socket) -> None:
        raise NotImplementedError

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                with self.lock:
                    if self.is_cut:
                        client.close()
                        continue
                    self.clients.add(client)
                threading.Thread(target=self._run, args=(client,), daemon=True).start()

    def _run(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):  # Either end may be killed at any time.
            try:
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.serve(client)
            finally:
                with self.lock:
                    self.clients.discard(client)


def hang_up(connection: socket.socket) -> None:
    """Unlike close(), this wakes the thread that waits on the socket."""
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


class TcpProxy(Proxy):
    """A link to the port `target`. Its faults are attributes, which may change at any time."""

    def __init__(self, target: int, latency_s: float = 0, stall_s: float = 0) -> None:
        self.target = target
        self.latency_s = latency_s  # In each direction. It does not limit the throughput.
        self.stall_s = stall_s  # A connection stands still for this long before each piece of a request.
        self.reply_bytes_per_s: float | None = None  # For all connections together.
        self.reply_bytes = 0
        self._free_at = 0.0
        super().__init__()

    def serve(self, client: socket.socket) -> None:
        with socket.create_connection((HOST, self.target)) as server:
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.carry(client, server)

    def carry(self, client: socket.socket, server: socket.socket) -> None:
        """Returns when one end has closed, and all that was in flight has arrived."""
        ends = [client, server]
        in_flight: collections.deque[tuple[float, socket.socket, bytes]] = collections.deque()
        while ends or in_flight:
            timeout = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
            if readable := select.select(ends, [], [], timeout)[0]:
                sink = server if client in readable else client
                if data := self.read_request(client, server) if sink is server else self.read_reply(server):
                    in_flight.append((time.monotonic() + self.latency_s, sink, data))
                else:
                    ends = []
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, sink, data = in_flight.popleft()
                sink.sendall(data)

    def passes(self, client: socket.socket, server: socket.socket, data: bytes) -> bool:
        """A hook for each piece of a request. False drops the piece, and ends the connection."""
        return True

    def read_request(self, client: socket.socket, server: socket.socket) -> bytes:
        if not (data := client.recv(1 << 20)) or not self.passes(client, server, data):
            return b""
        time.sleep(self.stall_s)
        return data

    def read_reply(self, server: socket.socket) -> bytes:
        rate = self.reply_bytes_per_s
        data = server.recv(int(rate * BURST_S / 2) + 1 if rate else 1 << 20)
        with self.lock:
            self.reply_bytes += len(data)
            if not rate or not data:
                return data
            due = self._free_at = max(self._free_at, time.monotonic() - BURST_S) + len(data) / rate
        time.sleep(max(0.0, due - time.monotonic()))
        return data


class Request(NamedTuple):
    method: str
    path: str
    headers: email.message.Message
    body: bytes


class Reply(NamedTuple):
    """A body in pieces is sent as they come, and then the connection ends, whatever the headers have promised."""

    status: int
    headers: Mapping[str, object] = {}
    body: bytes | Iterable[bytes] = b""


class HttpProxy(Proxy):
    """`answer(request)` returns the reply, or None to hang up. It may block, and runs on many threads."""

    def __init__(self, answer: Callable[[Request], Reply | None], port: int = 0) -> None:
        self.answer = answer
        super().__init__(port)
        self.url = f"http://{HOST}:{self.port}"

    def serve(self, client: socket.socket) -> None:
        _HttpConnection(client, client.getpeername(), self)  # type: ignore[arg-type]


class _HttpConnection(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Any

    def exchange(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        request = Request(self.command, self.path, self.headers, self.rfile.read(length))
        if len(request.body) < length or (reply := self.server.answer(request)) is None:
            self.close_connection = True
            return
        is_whole = isinstance(reply.body, bytes)
        headers = {"Date": self.date_time_string(), **reply.headers}
        if is_whole and "Transfer-Encoding" not in headers:
            headers["Content-Length"] = len(reply.body)
        self.send_response_only(reply.status)
        for name, value in headers.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.writelines([reply.body] if is_whole else reply.body)
        self.close_connection |= not is_whole

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = exchange


def forward(request: Request, port: int) -> Reply:
    """The reply of the server at `port`, in pieces. The request's body may have been replaced."""
    def pieces() -> Iterator[bytes]:
        with opened:
            yield from iter(reply.read1, b"")

    with contextlib.ExitStack() as stack:
        connection = stack.enter_context(contextlib.closing(http.client.HTTPConnection(HOST, port)))
        connection.request(request.method, request.path, request.body or None, _without(request.headers, "content-length"))
        reply = connection.getresponse()
        opened = stack.pop_all()
    return Reply(reply.status, {**_without(reply.headers, "connection", "transfer-encoding"), "Connection": "close"}, pieces())


def _without(headers: email.message.Message, *names: str) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name.lower() not in names}
