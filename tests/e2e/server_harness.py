"""What the end-to-end tests of the server share: starting one, asking it, reading its metrics and log."""

import http.client
import json
import os
import re
import shlex
import socket
import subprocess
import time
import urllib.request

from cli_harness import BINARY, clean_environment, environment_for, pause_since, wait_until
from support.launcher import Service

START_TIMEOUT_S = Service.LIMIT_S
WAIT_LIMIT_S = 120  # It only ends a test that would hang.


class HttpService(Service):
    """A process of Kvasir that answers HTTP at `port`."""

    def log_lines(self):
        """The lines of the log, without one that is still being written."""
        return self.log_text().split("\n")[:-1]

    def log_of(self, request_id, timeout=WAIT_LIMIT_S):
        """The fields of the log line of one request."""
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            for line in self.log_lines():
                if f" id={request_id} " in line:
                    return dict(re.findall(r'(\w+)=("(?:[^"\\]|\\.)*"|\S*)', line))
            time.sleep(0.02)
        raise AssertionError(f"no log line of {request_id} in {self.log_text()[-2000:]}")

    def request(self, method, path, body=None, headers=None, timeout=300):
        """(status, headers, JSON or text)."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)
        try:
            if body is not None and not isinstance(body, (bytes, str)):
                body = json.dumps(body)
            connection.request(method, path, body, {"Content-Type": "application/json", **(headers or {})})
            reply = connection.getresponse()
            text = reply.read().decode()
            kind = reply.headers.get("Content-Type", "")
            return reply.status, reply.headers, json.loads(text) if kind.startswith("application/json") else text
        finally:
            connection.close()

    def post(self, path, body, headers=None, timeout=300):
        """The JSON of a reply that must be 200."""
        status, _, reply = self.request("POST", path, body, headers, timeout)
        if status != 200:
            raise AssertionError(f"{status}: {reply}")
        return reply

    def chat(self, messages, **fields):
        if isinstance(messages, str):
            messages = [{"role": "user", "content": messages}]
        return self.post("/v1/chat/completions", {"messages": messages, "temperature": 0, "seed": 1, **fields})

    def complete(self, prompt, **fields):
        return self.post("/v1/completions", {"prompt": prompt, "temperature": 0, "seed": 1, **fields})

    def metrics(self, headers=None):
        """{name or name{labels}: value}"""
        _, _, text = self.request("GET", "/metrics", headers=headers)
        return {line.rsplit(" ", 1)[0]: float(line.rsplit(" ", 1)[1])
                for line in text.splitlines() if line and not line.startswith("#")}

    def wait_for_metric(self, name, wanted, timeout=WAIT_LIMIT_S):
        start = time.monotonic()
        while True:
            value = self.metrics()[name]
            if wanted(value) or time.monotonic() > start + timeout:
                return value
            pause_since(start)

    def memory_bytes(self):
        with open(f"/proc/{self.process.pid}/status", encoding="ascii") as file:
            return int(re.search(r"VmHWM:\s+(\d+) kB", file.read()).group(1)) * 1024


UNPRIVILEGED = ["setpriv", "--bounding-set=-dac_override"] * (os.getuid() == 0)  # File modes then bind root too.


class Server(HttpService):
    """`kvasir serve` on a free port, ready when the constructor returns. `prefix` is a command that runs it."""

    def __init__(self, model, *args, wait=True, env=None, port=0, binary=None, prefix=()):
        super().__init__([*prefix, binary or BINARY, "serve", model, "--port", port, *args],
                         r"listening on https?://127\.0\.0\.1:(?P<port>\d+)", env=environment_for([model], env))
        self.url = f"http://127.0.0.1:{self.port}"
        if wait:
            self.wait_for_output("ready on ")


class Router(HttpService):
    """`kvasir route` on a free port."""

    def __init__(self, *args, environment=None):
        super().__init__([BINARY, "route", "--port", 0, *args], r"routing on https?://127\.0\.0\.1:(?P<port>\d+)",
                         env=clean_environment(**(environment or {})))
        self.url = f"http://127.0.0.1:{self.port}"

    def requests_of(self, server):
        return self.metrics()[f'kvasir_route_requests_total{{engine="{server.url}"}}']


class Stream:
    """A streamed request on a raw socket: its events as they come; can hang up at any time."""

    def __init__(self, server, path, body, headers=()):
        self.reply = None
        data = json.dumps({**body, "stream": body.get("stream", True)}).encode()
        self.socket = socket.create_connection(("127.0.0.1", server.port), timeout=300)
        lines = [f"POST {path} HTTP/1.1", "Host: x", "Content-Type: application/json",
                 f"Content-Length: {len(data)}", "Connection: close", *headers]
        self.socket.sendall("\r\n".join(lines).encode() + b"\r\n\r\n" + data)

    def open(self):
        """Reads the reply's head; the status."""
        self.reply = http.client.HTTPResponse(self.socket)
        self.reply.begin()
        return self.reply.status

    def events(self):
        """Yields the JSON of each event, and "[DONE]"."""
        for line in self.reply:
            if line.startswith(b"data: "):
                data = line[6:].strip().decode()
                yield data if data == "[DONE]" else json.loads(data)

    def close(self):
        if self.reply:
            self.reply.close()
        self.socket.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def is_idle(event):
    """Whether the event only shows that a slow stream is alive."""
    if event.get("choices"):
        choice = event["choices"][0]
        return not any([*choice.get("delta", {}).values(), *(choice[name] for name in choice.keys() - {"index", "delta"})])
    if event.get("type") in ("message_delta", "content_block_delta"):
        return not any(value for name, value in event["delta"].items() if name != "type")
    return event.get("type") in ("ping", "response.in_progress")


def text_of(events):
    """(text of choice 0, finish reason) of the events of a stream."""
    text, finish = "", None
    for event in events:
        if event == "[DONE]" or not event.get("choices"):
            continue
        choice = event["choices"][0]
        text += choice["text"] if "text" in choice else choice["delta"].get("content", "")
        finish = choice["finish_reason"] or finish
    return text, finish


def ask_as_printed(text, part=slice(None)):
    """Runs the curl commands in what tools/cluster.py prints. Returns the "cached_tokens" of each reply."""
    def finds_the_text(url, path):
        with open(path, encoding="utf-8") as file:
            body = json.dumps({"messages": json.load(file)["messages"]}).encode()
        request = urllib.request.Request(f"{url}/v1/kv/find", body, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=60) as reply:
            return max(json.load(reply)["cached_tokens"].values()) > 100

    cached = []
    commands = re.findall(r"^  (curl (\S+)/v1/.* @(.*))$", text, re.M)
    router = commands[0][1]
    for command, url, path in commands[part]:
        if url != router:  # A reply comes before its KV is saved.
            wait_until(lambda: finds_the_text(url, path), f"the text's KV at {url}")
        reply = subprocess.run([*shlex.split(command), "-s"], capture_output=True, text=True, check=True, timeout=60)
        cached.append(json.loads(reply.stdout)["kvasir"]["cached_tokens"])
    return cached


def words(tag, count):
    return " ".join(f"{tag}{i}" for i in range(count))
