"""Stands between an agent and the server: adds the logit bias that chooses each answer, and records the requests."""

import contextlib
import dataclasses
import http.client
import http.server
import json
import threading

GENERATING = ("/v1/messages", "/v1/responses", "/v1/chat/completions")


@dataclasses.dataclass
class Exchange:
    answer: str  # A key of the biases.
    request: dict
    status: int
    id: str


class Relay(http.server.ThreadingHTTPServer):
    """choose(request) names the answer, or returns None to break the connection. Replies pass unchanged, as they arrive."""

    def __init__(self, server_port, biases, choose):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.target_port, self.biases, self.choose = server_port, biases, choose
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.exchanges = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Forwarder(http.server.BaseHTTPRequestHandler):
    def forward(self):
        relay, answer = self.server, None
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.command == "POST" and self.path.partition("?")[0] in GENERATING:
            request = json.loads(body)
            if (answer := relay.choose(request)) is None:
                return
            body = json.dumps({**request, "logit_bias": relay.biases[answer]})
        del self.headers["Content-Length"]
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", relay.target_port)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            reply = connection.getresponse()
            if answer:
                relay.exchanges.append(Exchange(answer, request, reply.status, reply.headers["X-Request-Id"]))
            self.send_response_only(reply.status)
            for name, value in reply.getheaders():
                if name.lower() not in ("connection", "transfer-encoding"):
                    self.send_header(name, value)
            with contextlib.suppress(ConnectionError):  # An agent may hang up after the last event that it needs.
                self.end_headers()
                while piece := reply.read1():
                    self.wfile.write(piece)

    do_GET = do_HEAD = do_POST = forward
