"""Asking a server as a router does."""

import contextlib
import http.client
import json

from support.handover_fleet import without_keep_alives


def ask_as_router(server, path, body, bookmarks=b""):
    """The status, and the (bookmark, data) of each frame or else the error."""
    connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=300)
    connection.request("POST", path, bookmarks + json.dumps(body).encode(),
                       {"Content-Type": "application/json", "X-Kvasir-Router": str(len(bookmarks))})
    with contextlib.closing(connection), connection.getresponse() as reply:
        if reply.status != 200:
            return reply.status, json.load(reply)["error"]["message"]
        heads = (line.split() for line in iter(reply.readline, b"") if line.startswith(b":kvasir "))
        return 200, [(reply.read(int(head[2])), reply.read(int(head[3]))) for head in heads]


def events_in(frames):
    lines = b"".join(data for _, data in frames).split(b"\n")
    return without_keep_alives([json.loads(line[line.index(b"{"):]) for line in lines if b"{" in line])
