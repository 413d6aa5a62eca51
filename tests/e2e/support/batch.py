"""Jobs of `kvasir batch`."""

import contextlib
import http.server
import json
import pathlib
import subprocess
import threading

from cli_harness import BINARY, clean_environment, kvasir
from support.route_harness import FleetTest


def row(name, url="/v1/completions", **body):
    return {"custom_id": name, "method": "POST", "url": url, "body": body or {"prompt": name}}


def lines_of(rows):
    return "".join(json.dumps(each, ensure_ascii=False) + "\n" for each in rows)


class Scripted(http.server.ThreadingHTTPServer):
    """Repeats each body in its reply. Before that, a prompt meets its `faults`: a status, "cut", "spaces", "hold", "swap" or a function."""

    request_queue_size = 128
    model = "m"

    def __init__(self):
        super().__init__(("127.0.0.1", 0), ScriptedExchange)
        self.url, self.bodies, self.faults = f"http://127.0.0.1:{self.server_port}", [], {}
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def take_prompts(self):
        bodies, self.bodies = self.bodies, []
        return [body["prompt"] for body in bodies]

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class ScriptedExchange(http.server.BaseHTTPRequestHandler):
    def reply(self, status, text, missing=0):
        with contextlib.suppress(ConnectionError):
            self.wfile.write(f"HTTP/1.0 {status} \r\nContent-Length: {len(text) + missing}\r\n\r\n{text}".encode())

    def do_GET(self):
        self.reply(200, json.dumps({"data": [{"id": self.server.model}]}))

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        fault = (self.server.faults.get(body.get("prompt")) or [None]).pop(0)
        self.server.bodies.append(body)
        if callable(fault):
            fault()
            self.reply(200, json.dumps(body))
        elif fault == "hold":
            self.rfile.read()
        elif fault == "swap":
            self.server.model = "other"
            self.reply(429, "{}")
        elif fault in ("cut", "spaces"):
            self.reply(200, "  ", missing=fault == "cut")
        else:
            self.reply(fault or 200, "  " + json.dumps({"error": {"message": "no", "code": "why"}} if fault else body, indent=1))


class BatchCase(FleetTest):
    def setUp(self):
        super().setUp()
        self.input, self.output = pathlib.Path(self.folder, "in.jsonl"), pathlib.Path(self.folder, "out.jsonl")
        self.scripted = self.enterContext(Scripted())
        self.url = self.scripted.url

    def write(self, rows):
        self.input.write_text(lines_of(rows), encoding="utf-8")

    def arguments(self, *options):
        return list(map(str, ("batch", "-i", self.input, "-o", self.output, "--url", self.url, *options)))

    def batch(self, *options, code=0, stdin=b""):
        done = kvasir(*self.arguments(*options), stdin=stdin)
        self.assertEqual((done.returncode, done.stdout), (code, b""), done.stderr)
        return done.stderr.decode()

    def begin(self, *options, stderr=subprocess.PIPE, **how):
        process = self.enterContext(subprocess.Popen([BINARY, *self.arguments(*options)], stderr=stderr, text=True,
                                                     env=clean_environment(), **how))
        self.addCleanup(process.kill)
        return process

    def results(self):
        return list(map(json.loads, self.output.read_bytes().splitlines()))

    def answers(self):
        return [result["response"]["body"]["prompt"] for result in self.results()]
