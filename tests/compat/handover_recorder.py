"""Records what a router and two servers say to each other while one server drains or dies in the middle of an answer."""

import contextlib
import functools
import json
import pathlib
import secrets
from collections.abc import Iterator
from typing import Any

import tiny_models
import wire
from harness import Router, Server, bearer, cli, postdating_environment, wait_until

KEY = bearer("sk-alice")
TALK = [{"role": "user", "content": "Hello"}]
COMMON = {"model": "m", "temperature": 1.5, "seed": 7, "ignore_eos": True, "stream": True, "max_tokens": 24}
SCHEMA = {"type": "object", "properties": {"name": {"type": "string", "minLength": 12, "maxLength": 12}},
          "required": ["name"], "additionalProperties": False}
CASES = {  # The fault, the path and the body.
    "chat": ("drain", "/v1/chat/completions", {**COMMON, "messages": TALK, "n": 2, "frequency_penalty": 0.5,
                                               "logprobs": True, "stream_options": {"include_usage": True}}),
    "whole chat": ("drain", "/v1/chat/completions", {**COMMON, "messages": TALK, "stream": False, "ignore_eos": False,
                                                     "guided_json": SCHEMA}),
    "completion": ("kill", "/v1/completions", {**COMMON, "prompt": "Hello", "echo": True, "logprobs": 1}),
    "response": ("drain", "/v1/responses", {**COMMON, "input": TALK}),
    "message": ("kill", "/v1/messages", {**COMMON, "messages": TALK})}
FRAMES_BEFORE_FAULT = 4


def serve(*options: Any, env: dict[str, str] | None = None) -> Server:
    """With `--isa scalar`, the model is slow enough to be interrupted."""
    return Server(tiny_models.chat_path(32768), "--served-model-name", "m", "--threads", 1, "--ctx", 65536,
                  "--kv-memory", "16M", "--speculate", "off", *options, env=env)


@contextlib.contextmanager
def routing(*urls: str) -> Iterator[Router]:
    """Only the router checks keys, so it also tells the servers who the client is."""
    keys = pathlib.Path(cli.HOME.name, "router.keys")
    keys.write_text('"sk-alice" name=alice\n')
    with Router(*urls, "--api-key-file", keys) as router:
        wait_until(lambda: sum(bool(each["works"] and each["models"])
                               for each in router.request("GET", "/servers", None, KEY)[2]["servers"]) == len(urls), "the servers")
        yield router


def relay(server: Server, fault: str, exchanges: wire.Message, request: wire.Message) -> wire.Message:
    """Passes a request on and notes the first exchange of each kind. The server that begins the answer gets the fault."""
    kind = request["path"]
    if request["method"] == "POST":
        kind = "begin" if request["headers"][wire.ROUTER_HEADER] == "0" else "continue"
    with wire.send(server.port, request) as reply:
        body = reply.read() if request["method"] == "GET" else b""
        for count, frame in enumerate(wire.frames_of(reply), 1):
            body += frame.raw
            if kind == "begin" and count == FRAMES_BEFORE_FAULT:
                if fault == "kill":
                    server.process.kill()
                    break
                server.terminate()
    noted = {"status": reply.status, "headers": wire.kept_headers(reply.headers.items()), "body": body.decode(),
             "broken": (kind, fault) == ("begin", "kill")}
    exchanges.setdefault(kind, {"request": request, "reply": noted})
    return noted


def record(case: str) -> wire.Message:
    """The exchanges "client", "begin" and "continue", and the router's polls by their paths."""
    fault, path, body = CASES[case]
    request = {"method": "POST", "path": path, "headers": {**KEY, "content-type": "application/json"},
               "body": json.dumps({**body, "cache_salt": secrets.token_hex(4)})}  # No two records share KV.
    exchanges: wire.Message = {}
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(serve("--isa", "scalar", env=postdating_environment())) for _ in range(2)]
        urls = [stack.enter_context(wire.listening(functools.partial(relay, server, fault, exchanges))) for server in servers]
        with routing(*urls) as router:
            wait_until(lambda: "/metrics" in exchanges, "the poll of the load")
            with wire.send(router.port, request) as reply:
                exchanges["client"] = {"request": request, "reply": {"status": reply.status, "body": reply.read().decode()}}
    assert "continue" in exchanges, f"the answer of {case} ended before the {fault}; record again"
    return exchanges
