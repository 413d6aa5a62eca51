"""The default draft that releases since 0.13.0 have fetched unasked still drafts, without the hub."""

import pathlib
import tempfile
import unittest

from copies_test import Home, folder_files
from harness import Server, entries
from support.hub_mock import Hub  # harness has put tests/e2e on the path.
from support.large_chat import CHATS, DRAFT, large_folder

LARGE = "acme/large"


def observe():
    hub = Hub()
    hub.repos = {(LARGE, "main"): large_folder(), (DRAFT, "main"): folder_files("draft") | CHATS}
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryDirectory() as cache:
        home = Home(folder, HF_ENDPOINT=hub.url("/"), HF_HOME=cache, no_proxy="*")
        home.run("pull", f"{LARGE}:BF16")
        hub.close()
        return {"home": home.record()}


def write_large_model(folder):
    """Its zeros take no space."""
    folder.mkdir()
    for name, data in large_folder().items():
        with pathlib.Path(folder, name).open("wb") as file:
            file.write(data.rstrip(b"\0"))
            file.truncate(len(data))


class DefaultDraftTest(unittest.TestCase):
    def test_it_drafts_for_a_large_model(self):
        for record in entries("default_draft", "home"):
            home = Home(self.enterContext(tempfile.TemporaryDirectory()), HF_HUB_OFFLINE="1")
            home.restore(record)
            write_large_model(home.path / "large")
            with Server(home.path / "large", "--ctx", 512, "--cache-weights", "off", env=home.environment) as server:
                self.assertEqual(server.metrics()[f'kvasir_draft_model_info{{draft="{DRAFT}"}}'], 1)


if __name__ == "__main__":
    unittest.main()
