"""A server's library `kb`. The judge of each answer is a request without a cache that sends the document and its quote itself."""

import pathlib
import urllib.parse

from cli_harness import wait_until
from support.groups import ask
from support.prompt_case import PromptCase, prompts
from support.route_harness import key
from support.states import message, text

INSTRUCTION = "Use this."
TOPICS = {"hr/leave.txt": "holidays", "hr/pay.md": "salaries", "it/wifi.TXT": "routers"}
DOCUMENTS = {name: f"All about {topic}. {text(name, 700)}." for name, topic in TOPICS.items()}


def user(*questions):
    """A chat with these questions, and answers between them."""
    return [part for question in questions for part in (message("assistant", "Well."), message("user", question))][1:]


def documents(door, who="", model="kb", **query):
    return door.request("GET", "/v1/documents?" + urllib.parse.urlencode({"model": model, **query}, quote_via=urllib.parse.quote), headers=key(who))[2]


def states(door, who="", model="kb"):
    """By the name within the library. A skipped file has its cause."""
    listed = documents(door, who, model, limit=1000).get("data", [])
    return {entry["id"].split("/", 1)[1]: entry.get("problem", entry["state"]) for entry in listed}


def wait_for_library(door, who="", count=3):
    wait_until(lambda: prompts(door, who)["kb"]["state"] == "ready" and prompts(door, who)["kb"]["documents"]["ready"] == count, "the library")


def computed(reply):
    return reply["usage"]["prompt_tokens"] - reply["usage"]["prompt_tokens_details"]["cached_tokens"]


class LibraryCase(PromptCase):
    def setUp(self):
        super().setUp()
        self.root = pathlib.Path(self.folder, "papers")
        for name, content in DOCUMENTS.items():
            self.put(name, content)

    def put(self, name, content):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    def library(self, *lines):
        return "--config", self.write("config.ini", "[prompt kb]", "folder = papers", f"file = {self.write('instruction', INSTRUCTION)}", *lines)

    def assert_answers_from(self, door, who, name, chat=None, model="kb", **fields):
        chat = chat or user(f"What of {TOPICS[name]}?")
        reply = ask(door, who, chat, model=model, **fields)
        self.assertEqual(reply["model"], f"kb/{name}")
        quotes = [source["text"] for source in reply["sources"] if TOPICS[name] in source["text"] and TOPICS[name] in chat[0]["content"].lower()]
        chat = [message("user", "".join(f"From the document:\n{quote}\n\nQuestion: " for quote in quotes) + chat[0]["content"]), *chat[1:]]
        self.assertTrue(all(quote in DOCUMENTS[name] for quote in quotes))
        self.assertLessEqual(computed(reply) - sum(len(one["content"]) + 16 for one in chat), 32)
        system = message("system", f"{INSTRUCTION}\n\nDocument: {name}\n\n{DOCUMENTS[name]}")
        self.assertEqual(reply["choices"], ask(door, who, [system, *chat], model=self.base, no_store=True)["choices"])
