"""A library on the chat page."""

import unittest

from browser import Browser
from support.library_case import LibraryCase, wait_for_library
from support.page import IDLE, LINES, ask

MARKUP = "<img src=x onerror=alert(1)> comets"


class PageLibraryTest(LibraryCase):
    def setUp(self):
        super().setUp()
        self.put("a #1 <b>.txt", MARKUP)
        self.door = self.server(*self.library(), "--n-predict", 2)
        wait_for_library(self.door, count=4)
        self.browser = self.enterContext(Browser())

    def texts(self, selector):
        return f"[...document.querySelectorAll({selector!r})].map((element) => element.textContent)"

    def wait_for_model(self, model):
        self.browser.wait(f"document.querySelector('#model select')?.value === {model!r}")

    def test_it_starts_with_the_library_and_shows_the_document_that_has_answered(self):
        browser = self.browser
        browser.open(self.door.url)
        self.wait_for_model("kb")
        ask(browser, "What of comets?")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertEqual(browser.run(self.texts(".author")), ["Answered from a #1 <b>.txt"])
        browser.run("document.querySelector('.author button').click()")
        browser.wait(f"{self.texts('#document-text div')}[0] === {MARKUP!r}")

    def test_a_link_and_the_search_choose_the_model(self):
        browser = self.browser
        browser.open(f"{self.door.url}/?model=kb/hr")
        self.wait_for_model("kb/hr")
        browser.run("document.getElementById('show-documents').click()")
        browser.wait(f"{self.texts('#documents li')}.length === 4")
        browser.type("WIFI")
        browser.wait(f"{self.texts('#documents li')}.length === 1")
        browser.run("document.querySelector('#documents li > :last-child').click()")
        self.wait_for_model("kb/it/wifi.TXT")


if __name__ == "__main__":
    unittest.main()
