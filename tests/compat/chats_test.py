"""Chats that earlier releases have saved, in a file or in the browser, continue with their day and their reasoning."""

import contextlib
import functools
import json
import pathlib
import tempfile
import unittest

from harness import Server, cli, entries, postdating_environment, restricted
from browser import Browser  # harness has put tests/e2e on the path.
from support.models import thinking_model
from support.page import IDLE, WATCH_REQUESTS, ask

OPTIONS = ("--threads", "1", "--kv-memory", "4M", "--temp", "0")
PAGE_DAY = "2020-01-31"
OLD_KEY, NEW_KEY = "sk-old-secret-of-carol-1", "sk-new-secret-of-carol-2"


@functools.cache
def model():
    """It reasons, and its template prints the date."""
    form = thinking_model.FORMS["tags"]
    path = pathlib.Path(cli.HOME.name, "dated.gguf")
    thinking_model.write(path, form._replace(new="{{ strftime_now('%d.%m.%Y') }}" + form.new))
    return str(path)


def saved_after(typed, loaded=None, environment=None):
    """Types the lines into `kvasir chat`, after loading that text. Returns what /save then writes."""
    with tempfile.TemporaryDirectory() as folder:
        old, new = pathlib.Path(folder, "old.json"), pathlib.Path(folder, "new.json")
        if loaded is not None:
            old.write_text(loaded, encoding="utf-8")
            typed = f"/load {old}\n{typed}"
        done = cli.kvasir("chat", model(), *OPTIONS, stdin=f"{typed}\n/save {new}\n", env=environment or cli.clean_environment())
        assert done.returncode == 0, done.stderr.decode()
        return new.read_text(encoding="utf-8")


class Page(contextlib.ExitStack):
    def __init__(self, *options):
        super().__init__()
        self.server = self.enter_context(Server(model(), *OPTIONS, *options))
        self.browser = self.enter_context(Browser())
        self.browser.call("Page.addScriptToEvaluateOnNewDocument", source=WATCH_REQUESTS)
        self.visits = 0
        self.open()

    def open(self):
        self.visits += 1  # Another address, so that the earlier page is never taken for the new one.
        self.browser.open(f"{self.server.url}/?{self.visits}")

    def wait_for_model(self):
        self.browser.wait("!document.getElementById('opening') && !!document.getElementById('model').textContent")

    def visit(self, storage=None):
        self.browser.run(f"Object.assign(localStorage, {json.dumps(storage or {})}); null")
        self.open()
        self.wait_for_model()

    def request_for(self, question):
        """Asks, and waits for the end of the answer."""
        self.browser.run("sent = {}")
        ask(self.browser, question)
        request = self.browser.wait("sent['v1/chat/completions']")
        self.browser.wait(IDLE)
        return {name: request[name] for name in ("messages", "template_date", "status")}


def observe_page():
    with Page() as page:
        page.wait_for_model()
        page.browser.run(f"Date.now = () => Date.parse('{PAGE_DAY}T12:00')")
        statuses = [page.request_for(question)["status"] for question in ("Grüße", "word " * 2000)]
        assert statuses == [200, 400], statuses
        storage = page.browser.run("({...localStorage})")
        page.visit()
        return {"storage": storage, "next": page.request_for("More")}


def page_with_key():
    """The key has an id, which decides the mark of its chats."""
    keys = pathlib.Path(cli.HOME.name, "page.keys")
    keys.write_text(f"{NEW_KEY} id={OLD_KEY}\n")
    page = Page("--api-key-file", keys)
    page.browser.wait("document.getElementById('key-dialog')?.open")
    return page


def observe_page_with_key():
    with page_with_key() as page:
        page.browser.run("document.getElementById('key-remember').checked = true; document.getElementById('key').focus()")
        page.browser.type(NEW_KEY)
        page.browser.press("Enter")
        page.wait_for_model()
        page.request_for("Grüße")
        storage = page.browser.run("({...localStorage})")
        page.visit()
        return {"storage": storage, "next": page.request_for("More")}


def observe():
    return {"file": saved_after("/system Be brief.\nGrüße", environment=postdating_environment()), "page": observe_page(),
            "page with a key": observe_page_with_key()}


class ChatsTest(unittest.TestCase):
    def test_a_saved_file_continues_with_its_day_and_reasoning(self):
        for text in entries("chats", "file"):
            old, new = json.loads(text), json.loads(saved_after("More", text))
            self.assertEqual(old[-1]["reasoning_content"], thinking_model.THOUGHTS)
            self.assertIn("template_date", old[0])
            self.assertEqual(restricted(new[:-2], old), old)
            self.assertEqual([message["content"] for message in new[-2:]], ["More", thinking_model.ANSWER])

    def test_a_chat_in_the_browser_continues_with_the_same_request(self):
        for record in entries("chats", "page"):
            self.assertEqual(record["next"]["template_date"], PAGE_DAY)
            with Page() as page:
                page.wait_for_model()
                page.visit(record["storage"])
                self.assertEqual(page.request_for("More"), record["next"])
                self.assertEqual(page.browser.problems, [])

    def test_a_remembered_key_opens_the_chats_of_its_id(self):
        for record in entries("chats", "page with a key"):
            self.assertEqual(len(record["next"]["messages"]), 3)
            with page_with_key() as page:
                page.visit(record["storage"])
                self.assertEqual(page.request_for("More"), record["next"])


if __name__ == "__main__":
    unittest.main()
