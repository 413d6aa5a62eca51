"""A proxy on loopback that records the requests to an S3 server, and lets a test answer or change them."""

import collections
import contextlib
import http.client
import http.server
import socket
import threading

from ports import free_port

Request = collections.namedtuple("Request", "kind path headers")
# A body that is shorter than `length` ends the connection.
Reply = collections.namedtuple("Reply", "status headers body length", defaults=({}, b"", None))


def kind_of(method, path, headers):
    if method == "GET" and "?" in path:
        return "list" if "list-type=2" in path else "settings"
    return "copy" if "x-amz-copy-source" in headers else method.lower()


class Relay(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def relay(self):
        proxy = self.server.proxy
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Request(kind_of(self.command, self.path, self.headers), self.path, self.headers)
        proxy.requests.append(request)

        def forward():
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", proxy.target)) as server:
                server.request(self.command, self.path, body or None, dict(self.headers))
                reply = server.getresponse()
                return Reply(reply.status, {k: v for k, v in reply.getheaders() if k.lower().startswith("x-amz")}, reply.read())

        reply = proxy.rule(request, forward)
        self.send_response(reply.status)
        for name, value in {**reply.headers, "Content-Length": reply.length or len(reply.body)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.body)
        self.close_connection = reply.length is not None

    do_GET = do_PUT = do_DELETE = relay

    def log_message(self, *_):
        pass


class Listener(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def process_request(self, connection, address):
        """Runs on the accepting thread, so that stop() also closes a connection whose own thread has not begun."""
        self.proxy.connections.add(connection)
        super().process_request(connection, address)

    def handle_error(self, *_):
        """Servers are killed in the middle of their requests."""


class Proxy:
    """`rule(request, forward)` returns the reply. While the proxy is stopped, its port is closed."""

    def __init__(self, target):
        self.target, self.port = target, free_port()
        self.requests, self.connections = [], set()
        self.listener = None
        self.pass_all()
        self.start()

    def pass_all(self):
        self.rule = lambda _, forward: forward()

    def start(self):
        self.listener = Listener(("127.0.0.1", self.port), Relay)
        self.listener.proxy = self
        threading.Thread(target=self.listener.serve_forever, args=(0.01,), daemon=True).start()

    def stop(self):
        self.listener.shutdown()
        self.listener.server_close()
        for connection in list(self.connections):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def take_counts(self):
        """The requests since the last call, by kind. The two checks at a server's start are left out."""
        requests, self.requests = self.requests, []
        return collections.Counter(request.kind for request in requests if request.kind != "settings")
