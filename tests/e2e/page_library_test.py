"""A library on the chat page."""

import json
import unittest

from browser import Browser
from cli_harness import need_program, wait_until
from support.library_case import LibraryCase, documents, wait_for_library
from support.page import IDLE, LINES, OLD_CHAT, ask, pdf_of

MARKUP = "<img src=x onerror=alert(1)> comets"
ODD_NAME = "a #1 <b>.txt"
SABBATICAL = "A sabbatical lasts six weeks."
UNMATCHED = "Nothing in the documents matched this question, so the answer may be a guess."
VANISHED = "This document is no longer in the library."
CHANGED = "This document has changed, and no longer has the quote."
MARK_IS_IN_VIEW = """(() => {
  const mark = document.querySelector('#document-text mark');
  const { left, top, width, height } = mark.getClientRects()[0];
  return document.elementFromPoint(left + width / 2, top + height / 2) === mark;
})()"""


def page_of(*paragraphs):
    return " ".join(f"BT /F 8 Tf 20 {180 - 24 * at} Td ({words}) Tj ET" for at, words in enumerate(paragraphs))


class PageLibraryTest(LibraryCase):
    def setUp(self):
        super().setUp()
        self.put(ODD_NAME, MARKUP)
        self.browser = self.enterContext(Browser())

    def start(self, count=4, query=""):
        self.door = self.server(*self.library(), "--n-predict", 2)
        wait_for_library(self.door, count=count)
        self.browser.open(self.door.url + query)

    def texts(self, selector):
        return f"[...document.querySelectorAll({selector!r})].map((element) => element.textContent)"

    def wait_for_texts(self, selector, *expected):
        self.browser.wait(f"JSON.stringify({self.texts(selector)}) === JSON.stringify({json.dumps(expected)})")

    def wait_for_model(self, model):
        self.browser.wait(f"document.querySelector('#model select')?.value === {model!r}")

    def click(self, selector):
        self.browser.run(f"document.querySelector({selector!r}).click()")

    def answer(self, question):
        self.wait_for_model("kb")
        count = self.browser.run(f"{LINES}.length")
        ask(self.browser, question)
        self.browser.wait(f"{LINES}.length === {count + 1} && {IDLE}")

    def reload(self):
        self.browser.open("about:blank")
        self.browser.open(self.door.url)

    def search(self, words):
        self.browser.run("document.getElementById('documents-search').select()")
        self.browser.type(words)

    def test_a_new_user_asks_a_pdf_and_sees_the_quote_on_its_page(self):
        need_program("mutool")
        need_program("pandoc")
        rules = [page_of(*(f"Rule {page}{line} is kept." for line in range(7))) for page in (1, 2)]
        self.put("handbook.pdf", pdf_of(*rules, page_of(SABBATICAL)))
        browser = self.browser
        browser.resize(800, 500)
        self.start(count=5)
        self.answer("How long is a sabbatical?")
        self.assertEqual(browser.run(self.texts(".sources h3")), ["What the model read"])
        self.assertEqual(browser.run(self.texts(".source cite"))[0], "handbook.pdf · page 3")
        quote = browser.run(self.texts(".source q"))[0]
        self.assertIn(SABBATICAL, quote)

        browser.run("document.querySelector('.source').focus()")
        browser.press("Enter")
        self.wait_for_texts("#document-text mark", quote)
        self.assertEqual(browser.run(self.texts("#documents-title")), ["handbook.pdf · page 3"])
        self.assertEqual(browser.run(self.texts("#document-text")), [documents(self.door, model="kb/handbook.pdf")["data"][0]["text"]])
        self.assertGreater(browser.run("document.getElementById('document-text').scrollTop"), 0)
        self.assertTrue(browser.run(MARK_IS_IN_VIEW))
        browser.press("Escape")
        browser.wait("document.activeElement === document.querySelector('.source')")
        self.assertEqual(browser.problems, [])

    def test_names_and_quotes_stay_text(self):
        self.start()
        self.answer("What of comets?")
        self.wait_for_texts(".source :is(cite, q)", ODD_NAME, MARKUP)
        self.click(".source")
        self.wait_for_texts("#document-text mark", MARKUP)
        self.click("#documents-back")
        self.search("comets")
        self.wait_for_texts("#documents q", MARKUP)
        self.assertFalse(self.browser.run("!!document.querySelector('#log img, dialog img')"))
        self.assertEqual(self.browser.problems, [])

    def test_a_subfolders_source_opens(self):
        self.start(query="/?model=kb/hr")
        self.wait_for_model("kb/hr")
        ask(self.browser, "What of holidays?")
        self.browser.wait(f"{self.texts('.source cite')}[0] === 'hr/leave.txt' && {IDLE}")
        self.click(".source")
        self.browser.wait(f"{self.texts('#document-text mark')}[0]?.includes('holidays')")

    def test_the_page_says_that_nothing_matched(self):
        self.start()
        self.answer("Is there a pension?")
        self.wait_for_texts(".sources", UNMATCHED)
        self.assertIn(UNMATCHED, self.browser.run(self.texts("#announce"))[0])
        self.reload()
        self.wait_for_texts(".sources", UNMATCHED)

    def test_a_follow_up_without_a_match_credits_no_document(self):
        self.start()
        self.answer("What of holidays?")
        self.answer("What is the dress code?")
        self.wait_for_texts("article:last-child .sources", UNMATCHED)

    def test_a_plain_model_has_no_sources(self):
        self.start(query=f"/?model={self.base}")
        self.wait_for_model(self.base)
        ask(self.browser, "What of comets?")
        self.browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertEqual(self.browser.run(self.texts(".sources")), [""])

    def test_a_vanished_source_is_marked_when_it_is_opened_and_in_a_reopened_chat(self):
        self.start()
        self.answer("What of comets?")
        (self.root / ODD_NAME).unlink()
        wait_until(lambda: "error" in documents(self.door, model=f"kb/{ODD_NAME}"), "the deletion")
        self.click(".source")
        self.wait_for_texts("#documents-note > *", VANISHED, MARKUP)
        self.wait_for_texts(".source .problem", VANISHED)
        self.reload()
        self.wait_for_texts(".source > *", ODD_NAME, VANISHED, MARKUP)

    def test_the_next_answer_marks_a_source_that_has_lost_its_quote(self):
        self.start()
        self.answer("What of comets?")
        self.put(ODD_NAME, "Only meteors.")
        wait_until(lambda: documents(self.door, model=f"kb/{ODD_NAME}")["data"][0].get("text") == "Only meteors.", "the new text")
        self.answer("What of routers?")
        self.wait_for_texts(".source .problem:not(:empty)", CHANGED)
        self.click(".source")
        self.wait_for_texts("#document-text", "Only meteors.")
        self.assertEqual(self.browser.run(self.texts("#documents-note > *")), [CHANGED, MARKUP])

    def test_a_chat_of_an_earlier_release_opens_with_its_documents(self):
        self.start()
        self.wait_for_model("kb")
        first, one, second, two = OLD_CHAT["messages"]
        chat = OLD_CHAT | {"model": "kb", "messages": [first, one | {"document": "kb/gone.txt"}, second, two | {"document": f"kb/{ODD_NAME}"}]}
        self.browser.run(f"localStorage.setItem('kvasir-chat-1-2', {json.dumps(json.dumps(chat))})")
        self.reload()
        self.wait_for_texts(".source", "gone.txt" + VANISHED, ODD_NAME)
        self.click("article:last-child .source")
        self.wait_for_texts("#document-text", MARKUP)
        self.assertEqual(self.browser.problems, [])

    def test_the_search_finds_names_and_texts(self):
        self.put("comets.md", "Icy bodies.")
        self.start(count=5)
        self.wait_for_model("kb")
        self.click("#show-documents")
        self.search("ets.m")
        self.wait_for_texts("#documents li > :first-child", "comets.md")
        self.search("#")  # A part of a name, but no word.
        self.wait_for_texts("#documents li > :first-child", ODD_NAME)
        self.assertEqual(self.browser.run(self.texts("#documents-note")), [""])
        self.search("comets holidays")
        self.wait_for_texts("#documents-note", "No document has these words, or such a name.")
        self.search("COMET")
        self.wait_for_texts("#documents li > :first-child", "comets.md", ODD_NAME)
        self.assertEqual(self.browser.run(self.texts("#documents li:last-child q b")), ["comets"])
        self.click("#documents li:last-child button")
        self.wait_for_texts("#document-text mark", MARKUP)
        self.click("#documents-back")
        self.assertEqual(self.browser.run("document.activeElement.textContent"), ODD_NAME)

    def test_a_link_and_the_search_choose_the_model(self):
        browser = self.browser
        self.start(query="/?model=kb/hr")
        self.wait_for_model("kb/hr")
        self.click("#show-documents")
        browser.wait(f"{self.texts('#documents li')}.length === 4")
        browser.type("WIFI")
        browser.wait(f"{self.texts('#documents li')}.length === 1")
        self.click("#documents li > :last-child")
        self.wait_for_model("kb/it/wifi.TXT")


if __name__ == "__main__":
    unittest.main()
