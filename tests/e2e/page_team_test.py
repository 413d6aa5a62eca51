"""A team on the chat page: a named prompt answers from the cache, and saved chats outlast a new secret."""

import unittest

from browser import Browser
from cli_harness import wait_until
from support.groups import GroupCase
from support.page import IDLE, LINES, WATCH_REQUESTS, ask
from support.route_harness import key
from support.states import text

HANDBOOK = text("handbook", 600)
OLD, NEW, OUTSIDER = "old-1", "new-1", "outsider-1"
MENU = "document.querySelector('#model select')"
SENT = "sent['v1/chat/completions']"


class PageTeamTest(GroupCase):
    def setUp(self):
        super().setUp()
        self.write_keys("keys", f"{OLD} name=carol cache=staff", OUTSIDER)
        handbook = self.write("handbook.md", HANDBOOK)
        config = self.write("team.ini", "[prompt handbook]", f"file = {handbook}", "cache = staff")
        self.door = self.server(*self.keys, "--config", config, "--n-predict", 2, "--temp", 0)
        wait_until(lambda: "the prompt handbook is ready" in self.door.log_text(), "the prompt")
        self.browser = self.enterContext(Browser())
        self.browser.call("Page.addScriptToEvaluateOnNewDocument", source=WATCH_REQUESTS)

    def enter_key(self, who):
        self.browser.wait("document.getElementById('key-dialog').open")
        self.browser.run("document.getElementById('key').focus()")
        self.browser.type(who)
        self.browser.press("Enter")

    def visit(self, who):
        self.browser.open(f"{self.door.url}/?{who}")
        self.enter_key(who)
        self.browser.wait("document.getElementById('model').textContent.startsWith('dense')")

    def choose(self, model):
        self.browser.run(f"{MENU}.value = {model!r}; {MENU}.dispatchEvent(new Event('change'))")

    def turn(self, question, number):
        """Asks the open chat's question of that number. Returns the tokens that the page shows as cached."""
        ask(self.browser, question)
        self.browser.wait(f"{LINES}.length === {number} && {IDLE}")
        return self.browser.run(f"parseInt({LINES}.at(-1).textContent)")

    def texts(self, selector):
        return self.browser.run(f"[...document.querySelectorAll({selector!r})].map((element) => element.textContent)")

    def saved_titles(self):
        self.browser.run("document.getElementById('show-saved').click()")
        titles = self.texts("#saved .name")
        self.browser.run("document.getElementById('saved-dialog').close()")
        return titles

    def test_the_first_question_to_a_named_prompt_is_cached(self):
        browser = self.browser
        self.visit(OLD)
        self.assertEqual(self.texts("#model option"),
                         ["dense (context 4,096, loaded)", "handbook (prompt of dense, context 4,096, loaded)"])
        self.choose("handbook")
        self.assertGreaterEqual(self.turn("Why?", 1), len(HANDBOOK) - 16)
        self.assertEqual(browser.run(f"[{SENT}.model, 'template_date' in {SENT}]"), ["handbook", False])
        self.assertGreater(browser.run(f"parseFloat({LINES}[0].querySelector('.bar .kept').style.width)"), 90)
        # The picture of the cache has the chat under its name, and with the handbook's tokens.
        browser.wait("parseInt(document.querySelector('#chats :has(> [aria-current]) .dim')?.textContent)"
                     f" >= {len(HANDBOOK)} && sent['v1/kv/find']?.status === 200")
        self.assertEqual(browser.run("sent['v1/kv/find'].model"), "handbook")
        # The model itself gets the date, and not the text.
        browser.run("document.getElementById('new').click()")
        self.choose("dense")
        self.assertLess(self.turn("How?", 1), 16)
        self.assertEqual(browser.run(f"[{SENT}.model, 'template_date' in {SENT}]"), ["dense", True])
        self.assertEqual(browser.problems, [])

    def test_saved_chats_stay_with_a_new_secret(self):
        self.visit(OLD)
        self.choose("handbook")
        shared = self.turn("Why? " + text("question", 100), 1)
        titles = self.saved_titles()
        self.assertEqual(len(titles), 1)
        self.write_keys("keys", f"{NEW} id={OLD} name=carol cache=staff", OUTSIDER)
        wait_until(lambda: self.door.request("GET", "/v1/models", headers=key(OLD))[0] == 401, "the old key's end")
        # The open page asks for a key, and goes on with the chat and its KV.
        self.enter_key(NEW)
        self.assertGreater(self.turn("And then?", 2), shared + 64)
        self.visit(OUTSIDER)
        self.assertEqual((self.saved_titles(), self.texts("#model option")), ([], []))
        self.visit(NEW)
        self.assertEqual((self.saved_titles(), len(self.texts("article"))), (titles, 4))
        self.assertEqual(self.browser.run(f"{MENU}.value"), "handbook")
        self.assertEqual(self.browser.problems, [])


if __name__ == "__main__":
    unittest.main()
