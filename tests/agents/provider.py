"""Stands in for an agent's maker on loopback, and keeps all that it gets."""

import gzip
import http.server
import json
import threading

# One object serves as a list of models and as a chat completion, so Vibe finds its small model available.
REPLY = json.dumps({"id": "1", "object": "chat.completion", "model": "any", "created": 0, "data": [{"id": "mistral-vibe-cli-fast"}],
                    "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2},
                    "choices": [{"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "fine"}}]}).encode()


class Provider(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Listener)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests = []  # Paths and bodies.
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def paths_with(self, text):
        return [path for path, body in self.requests if text.encode() in body]


class Listener(http.server.BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.path, gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body))
        self.send_response_only(200 if self.path.endswith(("/chat/completions", "/models", "/traces")) else 400)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(REPLY)))
        self.end_headers()
        self.wfile.write(REPLY)

    do_GET = do_POST = answer
