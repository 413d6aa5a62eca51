"""A server with a library, as the scripts of this folder use it."""

import argparse
import collections
import json
import os
import pathlib
import re
import signal
import sys
import tempfile
import time
import urllib.parse
from typing import Any

sys.path.extend(str(pathlib.Path(__file__).resolve().parents[1] / folder) for folder in (".", "peers"))
from http_client import Process, open_reply

LIBRARY = "documents"


def parser_of(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument("xquad", type=pathlib.Path, help="a checkout of google-deepmind/xquad")
    parser.add_argument("--kvasir", default="build/release/kvasir", metavar="PROGRAM")
    return parser


def chat_of(*questions: str) -> list[dict[str, str]]:
    turns = [turn for question in questions
             for turn in ({"role": "assistant", "content": "Well."}, {"role": "user", "content": question})]
    return turns[1:]


class Served(Process):
    """It is returned once it listens, which may be before it has read its folder."""

    POLL_S = 0.05

    def __init__(self, options: argparse.Namespace, folder: pathlib.Path, *more: object, key: str = "", **variables: str) -> None:
        self.key = key
        self.responses = tempfile.TemporaryDirectory()  # Apart from the user's own, which a clear would erase.
        self.started_at = time.monotonic()
        super().__init__(options.kvasir, "serve", options.model, "--fast", "--reasoning", "off", "--library", str(folder),
                         "--responses", self.responses.name, *map(str, more), env=os.environ | variables)

    def __exit__(self, *_: object) -> None:
        self.kill(signal.SIGTERM)  # It then saves all its KV.

    def call(self, path: str, body: Any = None, key: str = "") -> Any:
        with open_reply(self.port, "GET" if body is None else "POST", path, body, key=key or self.key) as reply:
            if reply.status != 200:
                sys.exit(f"{path} answered {reply.status}: {reply.read()[:300]!r}")
            return reply.read().decode() if path == "/metrics" else json.load(reply)

    def ask(self, question: str, model: str = LIBRARY, key: str = "", **fields: Any) -> Any:
        return self.call("/v1/chat/completions",
                         {"model": model, "messages": chat_of(question), "max_tokens": 1, "temperature": 0, **fields}, key)

    def choice(self, *questions: str) -> str | None:
        """The name of the document that a chat would get. No token is computed."""
        prompt = self.call("/apply-template", {"model": LIBRARY, "messages": chat_of(*questions)})["prompt"]
        named = re.search(r"^Document: (.*?)(, part \d+ of \d+)?$", prompt, re.M)
        return named[1] if named else None

    def has_read_its_folder(self) -> bool:
        with open_reply(self.port, "GET", f"/v1/documents?model={LIBRARY}&limit=1", key=self.key) as reply:
            return reply.status == 200

    def wait_for_scan(self) -> float:
        """Returns the seconds since the start."""
        self.wait_for(self.has_read_its_folder, "the first scan")
        return time.monotonic() - self.started_at

    def documents(self) -> list[dict[str, Any]]:
        listed: list[dict[str, Any]] = []
        query = {"model": LIBRARY, "limit": "1000"}
        while True:
            page = self.call("/v1/documents?" + urllib.parse.urlencode(query, quote_via=urllib.parse.quote))
            listed += page["data"]
            if not page["has_more"]:
                return listed
            query["after"] = page["last_id"]

    def wait_for_prefill(self) -> float:
        """Returns the seconds since the start. It asks rarely, to leave the cores to the server."""
        self.wait_for_scan()
        while collections.Counter(document["state"] for document in self.documents())["prefill"]:
            time.sleep(1)
        return time.monotonic() - self.started_at

    def computed_tokens(self) -> int:
        return int(float(re.findall(r"^kvasir_engine_computed_tokens_total (\S+)", self.call("/metrics"), re.M)[0]))
