"""Thirteen keys in a group, and tiny models that have one token for each byte."""

import os
import tempfile
import unittest

from cli_harness import wait_until
from server_harness import Router, Server
from support.key_files import with_quoted_keys
from support.route_harness import key
from support.states import message, text
import hybrid_model

MEMBERS = [f"member-{number}" for number in range(13)]
ANN, BEN, CARL = MEMBERS[:3]
LONER, RIVAL = "loner-1", "rival-1"  # One has no group, and the other has another.
KEY_LINES = [*(f"{who} name={who} cache=team" for who in MEMBERS), f"{LONER} name=team", f"{RIVAL} cache=rivals"]
SYSTEM = text("system", 600)
SHARED = len("<system\n" + SYSTEM + ">\n<user\n")  # Each of ChatML's marks is one token.
SHARED_IN_BLOCKS = SHARED // 16 * 16
SECRET = text("secret", 200)
FULL_TEMPLATE = "{{ tools | tojson if tools }}{{ documents | tojson if documents }}" + hybrid_model.TEMPLATE


def chat(question, system=SYSTEM):
    return [message("system", system), message("user", question)]


def ask(door, who, messages, **fields):
    body = {"messages": messages, "max_tokens": 8, "temperature": 0, "logprobs": True, "top_logprobs": 2, "kvasir": True}
    return door.post("/v1/chat/completions", body | fields, key(who))


def found(door, who, messages, **fields):
    """The tokens of a chat that are kept, by place."""
    return door.post("/v1/kv/find", {"messages": messages, **fields}, key(who))["cached_tokens"]


def save(door, who, messages, place, **fields):
    """Asks, and waits until that place has all full blocks of the prompt."""
    reply = ask(door, who, messages, **fields)
    # Unlike the reply, this count leaves out the tokens that open the answer.
    whole = door.post("/v1/kv/find", {"messages": messages, **fields}, key(who))["prompt_tokens"] // 16 * 16
    wait_until(lambda: found(door, who, messages, **fields)[place] >= whole, f"the prompt in the {place} store")
    return reply


class GroupCase(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.models = cls.enterClassContext(tempfile.TemporaryDirectory())
        hybrid_model.write_dense(f"{cls.models}/dense.gguf")
        hybrid_model.write_dense(f"{cls.models}/deeper.gguf", layer_count=2)
        hybrid_model.write(f"{cls.models}/hybrid.gguf", "qwen35")
        hybrid_model.write_windows(f"{cls.models}/windows.gguf")

    def setUp(self):
        self.folder = self.enterContext(tempfile.TemporaryDirectory())
        self.keys = ("--api-key-file", self.write_keys("keys", *KEY_LINES))

    def write(self, name, *lines):
        """Replaces a file in one step, and returns its path."""
        path = os.path.join(self.folder, name)
        with open(path + ".new", "w", encoding="utf-8") as file:
            file.write("\n".join(lines))
        os.replace(path + ".new", path)
        return path

    def write_keys(self, name, *lines):
        return self.write(name, *map(with_quoted_keys, lines))

    def server(self, *args, model="dense", disk=None, context=4096, env=None):
        where = os.path.join(self.folder, disk) if disk else "off"
        return self.enterContext(Server(f"{self.models}/{model}.gguf", "--kv-memory", "64M", *args, "--ctx", context, "--threads", 1,
                                        "--kv-disk", where, env=env))

    def router(self, *args):
        return self.enterContext(Router(*args))

    @staticmethod
    def stop(server):
        """It saves its KV before it ends."""
        server.terminate()
        server.process.wait()
