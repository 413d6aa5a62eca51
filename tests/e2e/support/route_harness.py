"""What the tests of keys, models and clears behind a router share: servers with scripted models."""

import os
import pathlib
import tempfile
import unittest

from cli_harness import wait_until
from server_harness import Router, Server, words
import scripted_model

ANSWERS = {"red": "Roses are red.", "blue": "Violets are blue."}


def key(text):
    return {"Authorization": f"Bearer {text}"} if text else {}


def story(tag):
    """A prompt of several runs of blocks: the scripted models have a token for each byte."""
    return words(tag, 100)


def children_of(server):
    """The ids of the living children, by the model on their command lines."""
    found = {}
    for folder in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            parent = int((folder / "stat").read_text(errors="replace").rsplit(")", 1)[1].split()[1])
            words = (folder / "cmdline").read_text(errors="replace").split("\0")[:-1]
        except OSError:
            continue
        if parent == server.process.pid and len(words) == 3:
            found[words[2]] = int(folder.name)
    return found


class FleetTest(unittest.TestCase):
    """Each model is named after its colour, and always says its line of ANSWERS."""

    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.models = {name: os.path.join(folder.name, f"{name}.gguf") for name in ANSWERS}
        for name, path in cls.models.items():
            scripted_model.write(path, {"": ANSWERS[name]})

    def setUp(self):
        self.folder = self.enterContext(tempfile.TemporaryDirectory())

    def server(self, *args, model="red", disk=None):
        where = os.path.join(self.folder, disk) if disk else "off"
        return self.enterContext(Server(self.models[model], "--kv-memory", "32M", "--ctx", "8192", "--threads", "1",
                                        "--kv-disk", where, *args))

    def router(self, *args):
        return self.enterContext(Router(*args))

    def engines_file(self, *lines):
        """Writes the list of servers in one step, and returns its path."""
        path = os.path.join(self.folder, "engines.txt")
        with open(path + ".new", "w", encoding="utf-8") as file:
            file.write("".join(line + "\n" for line in lines))
        os.replace(path + ".new", path)
        return path

    @staticmethod
    def cached(server, prompt, who=None, **fields):
        """Computes a prompt, and returns how many of its tokens were reused."""
        reply = server.post("/v1/completions", {"prompt": prompt, "max_tokens": 1, **fields}, key(who))
        return reply["usage"]["prompt_tokens_details"]["cached_tokens"]

    @staticmethod
    def found(server, prompt, who=None, **fields):
        """The tokens of a prompt that are kept, by place."""
        return server.post("/v1/kv/find", {"prompt": prompt, **fields}, key(who))["cached_tokens"]

    def check_finds(self, search, wanted):
        """search() says which prompts are found. It omits a store that answers late, so only a miss is tried again."""
        def finds_all():
            found = search()
            self.assertEqual([has or wants for has, wants in zip(found, wanted, strict=True)], wanted)
            return found == wanted

        wait_until(finds_all, "the KV that is kept")
