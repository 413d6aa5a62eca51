"""An HTTP server for downloads, which can cut and change its replies."""

import http.server
import random
import re
import ssl
import threading

BODY = b"GGUF" + random.Random(7).randbytes(300_000)


class Handler(http.server.BaseHTTPRequestHandler):
    """Calls server.behaviour(handler, n) for the n-th request (from 0), and keeps what was asked.

    Requests for a piece with both ends are no downloads. They have n = -1, and `peeks` keeps their sizes.
    """

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.piece = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
        with self.server.lock:
            n = -1 if self.piece else len(self.server.seen)
            if not self.piece:
                self.server.seen.append((self.path, dict(self.headers.items())))
        self.close_connection = True
        try:
            self.server.behaviour(self, n)
        except (BrokenPipeError, ConnectionResetError, ssl.SSLError):
            pass  # The client has had enough, as some of these tests want it to.

    def log_message(self, *args):
        pass

    def head(self, status, **fields):
        self.send_response(status)
        for name, value in fields.items():
            self.send_header(name.replace("_", "-"), str(value))
        self.end_headers()

    def from_byte(self):
        value = self.headers.get("Range")
        return int(value.removeprefix("bytes=").removesuffix("-")) if value else 0

    def serve(self, body=BODY, etag='"one"', cut=None, ranges=True, **fields):
        """The file as an honest server gives it, or only its bytes up to `cut`."""
        if self.piece and ranges:
            first, last = int(self.piece[1]), min(int(self.piece[2]), len(body) - 1)
            self.server.peeks.append(last + 1 - first)
            self.head(206, Content_Length=last + 1 - first, Content_Range=f"bytes {first}-{last}/{len(body)}")
            self.wfile.write(body[first:last + 1])
            return None
        start = self.from_byte() if ranges else 0
        if start and self.headers.get("If-Range") not in (None, etag):
            start = 0
        if start and start >= len(body):
            return self.head(416, Content_Range=f"bytes */{len(body)}", Content_Length=0)
        if etag:
            fields["ETag"] = etag
        if start:
            self.head(206, Content_Length=len(body) - start,
                      Content_Range=f"bytes {start}-{len(body) - 1}/{len(body)}", **fields)
        else:
            self.head(200, Content_Length=len(body), **fields)
        self.wfile.write(body[start:cut])
        return None


class Server:
    def __init__(self, behaviour, certificate=None):
        self.http = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.http.daemon_threads = True
        self.http.behaviour = behaviour
        self.http.seen, self.http.peeks = [], []
        self.http.lock = threading.Lock()
        self.http.handle_error = lambda *args: None  # Handshakes that the client refuses.
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            self.http.socket = context.wrap_socket(self.http.socket, server_side=True)
        self.scheme = "https" if certificate else "http"
        self.port = self.http.server_address[1]
        threading.Thread(target=self.http.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()

    seen = property(lambda self: self.http.seen)

    def url(self, path="/model.gguf", host="127.0.0.1"):
        return f"{self.scheme}://{host}:{self.port}{path}"

    def close(self):
        self.http.shutdown()
        self.http.server_close()
