"""Answers outlive their server in a fleet that is upgraded one process at a time.

Today's server gets the requests of a recorded router, and today's router gets the replies of recorded servers.
"""

import functools
import io
import json
import re
import unittest

import handover_recorder
import wire
from handover_recorder import CASES, routing, serve
from harness import entries, is_idle, packed, restricted, unpacked

SETUP_HEADER = "x-kvasir-setup"
REPLY_HEADER = "x-kvasir-reply"  # A random number and the time.
CHOSEN_AT_THE_START = {"id", "item_id", "created", "created_at", "completed_at", "system_fingerprint"}


def observe():
    record = {}
    for case in CASES:
        exchanges = handover_recorder.record(case)
        record["polls"] = {kind: exchanges.pop(kind) for kind in sorted(exchanges) if kind.startswith("/")}
        record[case] = exchanges
    return {"fleet": packed({name: json.dumps(exchanges).encode() for name, exchanges in record.items()})}


def recorded():
    """Yields each case's name with its exchanges and the polls."""
    for files in map(unpacked, entries("handover", "fleet")):
        polls = json.loads(files.pop("polls"))
        yield from ((case, json.loads(text) | polls) for case, text in files.items())


def events_in(text, without=()):
    """The events of a stream, or a whole reply. Choices take turns in any order, and a slow stream has keep-alives."""
    def kept(members):
        return {name: value for name, value in members.items() if name not in without}

    events = [json.loads(line.removeprefix("data: "), object_hook=kept) for line in text.split("\n")
              if line.startswith(("data: {", "{"))]
    numbers = [event.pop("sequence_number") for event in events if "sequence_number" in event]
    assert numbers == list(range(len(numbers))), numbers
    events = [event for event in events if not is_idle(event)]
    return sorted(events, key=lambda event: [choice["index"] for choice in event.get("choices", ())])


def meaning_of(request):
    """The parts of a router's request that a server acts on."""
    if request["path"] in ("/ready", "/metrics"):
        return {"path": request["path"]}
    body, headers = request["body"].encode(), request["headers"]
    bookmark_bytes = int(headers.get(wire.ROUTER_HEADER, 0))
    return {"path": request["path"], "bookmarks": body[:bookmark_bytes], "body": json.loads(body[bookmark_bytes:] or "{}"),
            **{name: re.sub(r"\d+", "N", value) if name == REPLY_HEADER else value
               for name, value in headers.items() if name.startswith("x-kvasir-")}}


def replay(exchanges, request):
    for kind, exchange in exchanges.items():
        wanted = meaning_of(exchange["request"])
        if kind != "client" and restricted(meaning_of(request), wanted) == wanted:
            return exchange["reply"]
    return {"status": 404, "headers": {}, "body": f"The recorded server never got {request}", "broken": False}


class HandoverTest(unittest.TestCase):
    maxDiff = None

    def check_client_gets(self, text, exchanges, without=()):
        wanted = events_in(exchanges["client"]["reply"]["body"], without)
        self.assertEqual(restricted(events_in(text, without), wanted), wanted)
        self.assertEqual("[DONE]" in text, "[DONE]" in exchanges["client"]["reply"]["body"])

    def send(self, server, request):
        """A router sends back the tag that it has got from this server."""
        tag = server.request("GET", "/v1/models")[1][SETUP_HEADER]
        return wire.send(server.port, {**request, "headers": {**request["headers"], SETUP_HEADER: tag}})

    def data_from(self, server, exchange):
        with self.send(server, exchange["request"]) as reply:
            self.assertEqual(reply.status, 200, reply.status == 200 or reply.read())
            for name in exchange["reply"]["headers"].keys() & {"content-type", "x-kvasir-answers", "x-kvasir-prompt-tokens"}:
                self.assertEqual(reply.headers[name], exchange["reply"]["headers"][name])
            frames = list(wire.frames_of(reply))
        self.assertEqual(frames[-1].status, 200)
        return b"".join(frame.data for frame in frames).decode()

    def test_a_recorded_router_takes_the_server_for_an_equal_of_the_recorded_one(self):
        def traits(text):
            listed = json.loads(text)
            return ([(model["id"], model["owned_by"], model["max_model_len"]) for model in listed["data"]],
                    [listed["kvasir"][name] for name in ("weights", "answers", "store_key", "remote_store")])

        with serve() as server:
            for _, exchanges in recorded():
                for path in (kind for kind in exchanges if kind.startswith("/")):
                    with wire.send(server.port, exchanges[path]["request"]) as reply:
                        self.assertEqual(reply.status, exchanges[path]["reply"]["status"])
                        if path == "/v1/models":
                            self.assertEqual(traits(reply.read()), traits(exchanges[path]["reply"]["body"]))

    def test_the_server_answers_a_recorded_router(self):
        with serve() as server:
            for case, exchanges in recorded():
                with self.subTest(case):
                    self.check_client_gets(self.data_from(server, exchanges["begin"]), exchanges, CHOSEN_AT_THE_START)

    def test_the_server_continues_the_answers_of_a_recorded_server(self):
        with serve() as server:
            for case, exchanges in recorded():
                with self.subTest(case):
                    frames = wire.frames_of(io.BytesIO(exchanges["begin"]["reply"]["body"].encode()))
                    begun = b"".join(frame.data for frame in frames).decode()
                    self.check_client_gets(begun + self.data_from(server, exchanges["continue"]), exchanges)

    def test_a_draining_server_hands_over_to_a_recorded_router(self):
        for request in (exchanges["begin"]["request"] for case, exchanges in recorded() if case == "completion"):
            endless = {**request, "body": json.dumps({**json.loads(request["body"]), "max_tokens": 60000})}
            with serve("--isa", "scalar") as server, self.send(server, endless) as reply:
                server.terminate()
                frames = list(wire.frames_of(reply))
                self.assertEqual(frames[-1].status, wire.HANDED_OVER)
                self.assertTrue(any(frame.bookmark for frame in frames))

    def test_the_router_moves_answers_between_recorded_servers(self):
        for case, exchanges in recorded():
            answer = functools.partial(replay, exchanges)
            with (self.subTest(case), wire.listening(answer) as first, wire.listening(answer) as second,
                  routing(first, second) as router, wire.send(router.port, exchanges["client"]["request"]) as reply):
                text = reply.read().decode()
                self.assertEqual(reply.status, 200, text)
                self.check_client_gets(text, exchanges)


if __name__ == "__main__":
    unittest.main()
