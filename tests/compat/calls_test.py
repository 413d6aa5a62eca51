"""A stream with reasoning and tool calls can be continued behind any token, whether a release or today's server has begun it."""

import io
import json
import os
import unittest

import wire
from harness import Server, cli, entries, gguf, is_idle, packed, restricted, unpacked

ANSWER = ('<think>A poem fits.</think>I write.<tool_call>{"name": "write", "arguments": {"input": "Dark is the night"}}</tool_call>\n'
          '<tool_call>\n{"name":"other","arguments":{"days":3}}\n</tool_call>')
TALK = [{"role": "user", "content": "Hello"}]
CASES = {
    "chat": ("/v1/chat/completions", {"messages": TALK, "tools": [{"type": "function", "function": {"name": "write"}}]}),
    "custom chat": ("/v1/chat/completions", {"messages": TALK, "tools": [{"type": "custom", "custom": {"name": "write"}}]}),
    "message": ("/v1/messages", {"messages": TALK, "thinking": {"type": "adaptive"},
                                 "tools": [{"name": "write", "input_schema": {"type": "object"}}]}),
    "response": ("/v1/responses", {"input": TALK, "store": False, "tools": [{"type": "custom", "name": "write"}]})}
OPENING_EVENTS = {"message": 1, "response": 2}
SENT_EVENTS_ENTRY = 2


def serve():
    gguf.write(path := os.path.join(cli.HOME.name, "calls.gguf"), {"": ANSWER}, "<think></think><tool_call>")
    return Server(path, "--threads", 1, "--ctx", 1024, "--kv-memory", "16M")


def exchange(server, case, bookmarks=""):
    """Asks as a router does. Returns the reply's bookmarks and events."""
    path, body = CASES[case]
    request = {"method": "POST", "path": path, "body": bookmarks + json.dumps({**body, "temperature": 0, "stream": True}),
               "headers": {wire.ROUTER_HEADER: str(len(bookmarks)), "content-type": "application/json"}}
    with wire.send(server.port, request) as reply:
        assert reply.status == 200, reply.read()
        frames = list(wire.frames_of(reply))
    lines = b"".join(frame.data for frame in frames).split(b"\n")
    return b"".join(frame.bookmark for frame in frames).decode(), [json.loads(line[6:]) for line in lines if line.startswith(b"data: {")]


def cuts(case, bookmarks):
    """Yields the bookmarks up to each token, and the number of events that the client has then."""
    text = io.StringIO(bookmarks)

    def last_of(count):
        return [int("".join(iter(lambda: text.read(1), " "))) for _ in range(count)][-1]

    for count in (2, 5, 1):  # The digest, the model and the fingerprint.
        text.read(last_of(count))
    sent = OPENING_EVENTS.get(case, 0)
    while text.tell() < len(bookmarks):
        if last_of(1) == SENT_EVENTS_ENTRY:
            sent = last_of(1)
        else:
            text.read(last_of(7))
            sent += last_of(4)
            yield bookmarks[:text.tell()], sent


def first_events(events, sent):
    """The events up to that count, which leaves out the signature of reasoning."""
    counted = [at for at, event in enumerate(events) if "signature_delta" not in json.dumps(event)]
    return events[:counted[sent - 1] + 1] if sent else []


def observe():
    with serve() as server:
        return {"streams": packed({case: json.dumps(exchange(server, case)).encode() for case in CASES})}


def comparable(events):
    def kept(members):
        return {name: value for name, value in members.items() if name not in ("sequence_number", "completed_at")}

    return json.loads(json.dumps([event for event in events if not is_idle(event)]), object_hook=kept)


class CallsTest(unittest.TestCase):
    maxDiff = None

    def test_a_stream_of_today_stays_the_same(self):
        with serve() as server:
            for case in CASES:
                bookmarks, events = exchange(server, case)
                for begun, sent in cuts(case, bookmarks):
                    self.assertEqual(comparable(first_events(events, sent) + exchange(server, case, begun)[1]), comparable(events), begun)

    def test_a_call_that_a_release_has_begun_ends_as_it_would_have(self):
        with serve() as server:
            for case, text in (each for files in entries("calls", "streams") for each in unpacked(files).items()):
                bookmarks, events = json.loads(text)
                in_call = [(begun, sent) for begun, sent in cuts(case, bookmarks) if "D" in begun]  # From the "D" of "Dark" on.
                self.assertGreater(len(in_call), 10)
                for begun, sent in in_call:
                    wanted = comparable(events)
                    continued = first_events(events, sent) + exchange(server, case, begun)[1]
                    self.assertEqual(restricted(comparable(continued), wanted), wanted, begun)


if __name__ == "__main__":
    unittest.main()
