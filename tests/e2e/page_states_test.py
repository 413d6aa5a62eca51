"""What the page shows while it waits, after a reload, without its libraries, and of a key's savings."""

import json
import pathlib
import tempfile
import unittest

from browser import Browser
from cli_harness import wait_until
from server_harness import Server
from support.models import adapter_folder, family_folder, thinking_model
from support.page import IDLE, LINES, OLD_CHAT, WATCH_REQUESTS, ask, pdf_of
from support.route_harness import ANSWERS, FleetTest, children_of, key, story

PDF = pdf_of("BT /F 12 Tf 20 150 Td (Tea) Tj ET")
# Notes whether the welcome text was ever visible, from the first parsed element on.
WATCH_WELCOME = """new MutationObserver(() => {
    window.wasWelcomed ||= document.getElementById('welcome')?.checkVisibility();
  }).observe(document, {subtree: true, childList: true, attributes: true});"""
NO_STORAGE = """for (const name of ['localStorage', 'sessionStorage']) {
    Object.defineProperty(window, name, {get() { throw new DOMException('Forbidden', 'SecurityError'); }});
  }"""
# The visible parts beside the chat that are red, greyed, or a card with no more than its heading.
FLAWS = """[...document.querySelectorAll('aside, aside *')].filter((e) => e.checkVisibility() && (
    e.dataset.problem || e.matches('.problem, svg:empty') || getComputedStyle(e).opacity !== '1' ||
    e.matches('.card') && e.innerText.trim() === (e.querySelector('h2')?.innerText ?? ''))).map((e) => e.outerHTML)"""
# The test writes each answer itself, through `answers`.
MANUAL_ANSWERS = """window.answers = [];
  const send = fetch;
  window.fetch = async (path, options) => (path !== 'v1/chat/completions' ? send(path, options) : new Response(new ReadableStream({
    start(stream) {
      const write = (data) => stream.enqueue(new TextEncoder().encode(`data: ${data}\\n\\n`));
      const kvasir = {prompt_tokens: 9, cached_tokens: {memory: 0, host: 0, disk: 0, remote: 0}};
      const cut = options.signal.onabort = () => stream.error(new TypeError());
      answers.push({say: (content) => write(JSON.stringify({choices: [{delta: {content}}], kvasir})),
                    end: () => write('[DONE]'), cut, signal: options.signal});
    }})));"""


class PageCase(FleetTest):
    def setUp(self):
        super().setUp()
        self.browser = self.enterContext(Browser())
        self.visits = 0

    def tearDown(self):
        self.assertEqual(self.browser.problems, [])

    def next_url(self, server):
        """Each visit has its own address, so that the earlier page is never taken for the new one."""
        self.visits += 1
        return f"{server.url}/?{self.visits}"

    def visit(self, server, with_key=None):
        self.browser.open(self.next_url(server))
        if with_key:
            self.enter_key(with_key)
        self.browser.wait("!document.getElementById('opening') && !!document.getElementById('model').textContent")

    def enter_key(self, text):
        self.browser.wait("document.getElementById('key-dialog').open")
        self.browser.run("document.getElementById('key').focus()")
        self.browser.type(text)
        self.browser.press("Enter")

    def before_scripts(self, source):
        self.browser.call("Page.addScriptToEvaluateOnNewDocument", source=source)

    def texts(self, selector):
        return self.browser.run(f"[...document.querySelectorAll({selector!r})].map((e) => e.textContent.trim())")

    def visible(self, selector="body"):
        return self.browser.run(f"document.querySelector({selector!r}).innerText")

    def wait_for_text(self, selector, text):
        self.browser.wait(f"[...document.querySelectorAll({selector!r})]"
                          f".some((e) => e.checkVisibility() && e.innerText.includes({text!r}))")

    def wait_for_answers(self, count):
        self.browser.wait(f"{LINES}.length === {count} && {IDLE}")

    def click(self, selector):
        self.browser.run(f"document.querySelector({selector!r}).click()")

    def write(self, text):
        self.browser.run("document.getElementById('text').focus()")
        self.browser.type(text)

    def field(self):
        return self.browser.run("document.getElementById('text').value")

    def drop(self, name, content):
        self.browser.run(f"""{{const dataTransfer = new DataTransfer();
            dataTransfer.items.add(new File([new Uint8Array({list(content)})], {name!r}));
            document.dispatchEvent(new DragEvent('drop', {{dataTransfer}}));}}""")

    def wait_until_read(self):
        self.browser.wait("!document.querySelector('#waiting progress')")


class AuthorTest(PageCase):
    def test_answers_name_their_model_and_an_adapter_that_was_not_invoked(self):
        work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        base = family_folder.write_folder(adapter_folder.family("llama"), work / "base")
        (base / "chat_template.jinja").write_text("{% for m in messages %}<s>{{ m.content }}{% endfor %}")
        guard = adapter_folder.write_random_adapter(work / "guard", base, alora_invocation_tokens=[5, 5, 6])  # These spell "ccd".
        server = self.enterContext(Server(base, "--threads", 1, "--kv-memory", "16M", "-n", 1, "--lora-modules", f"<i>guard={guard}"))
        self.visit(server)
        for count, (model, text) in enumerate([("base", "one"), ("<i>guard", "two"), ("<i>guard", "ccd")], 1):
            self.browser.run(f"{{const choice = document.querySelector('#model select'); choice.value = {model!r}; choice.onchange();}}")
            ask(self.browser, text)
            self.wait_for_answers(count)
        expected = ["Answered by base", "Answered by base, because the adapter <i>guard was not invoked", "Answered by <i>guard"]
        self.assertEqual(self.texts(".author"), expected)
        self.visit(server)
        self.assertEqual(self.texts(".author"), expected)


class CharsetTest(PageCase):
    def test_a_mark_or_utf_8_decides_and_no_encoding_is_guessed(self):
        self.visit(self.server())
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "cp1250"):
            self.drop(encoding, "name\nŁukasz Wałęsa".encode(encoding))
        self.browser.wait("document.getElementById('unread').children.length >= 1")
        self.wait_until_read()
        self.assertEqual([text.removesuffix("Remove") for text in self.texts("#waiting .chip")], ["utf-8", "utf-8-sig", "utf-16"])
        self.assertIn("line 2. Save it as UTF-8", self.browser.run("document.getElementById('unread').innerText"))


class TableTest(PageCase):
    def test_a_table_scrolls_rather_than_breaking_its_words(self):
        table = "|Plan|Price|A|B|C|\n|-|-|-|-|-|\n|Basic|$10|" + f"{'Everything that a small team needs. ' * 4}|" * 3
        self.visit(self.server())
        ask(self.browser, "First")
        self.wait_for_answers(1)
        self.browser.run(f"import('/page/answer.js').then((m) => m.showMarkdown(document.querySelector('.assistant .text'), {table!r}))")
        for width in (1280, 360):
            self.browser.resize(width, 800)
            lines = self.browser.run("""[...document.querySelectorAll('.assistant tr > :nth-child(-n+2)')].map((cell) => {
                const range = new Range();
                range.selectNodeContents(cell);
                return range.getClientRects().length;
              })""")
            self.assertEqual((lines, self.browser.run("document.documentElement.scrollWidth")), ([1] * 4, width))


class RequestTest(PageCase):
    def setUp(self):
        super().setUp()
        self.before_scripts(WATCH_REQUESTS)

    def sent(self, path="v1/chat/completions"):
        return self.browser.wait(f"sent[{path!r}]")

    def set_clock(self, time):
        self.browser.run(f"Date.now = () => Date.parse({time!r})")

    def test_a_question_that_was_too_long_is_left_out_of_later_requests(self):
        server = self.server()
        self.visit(server)
        self.drop("long.txt", b"word " * 2000)
        ask(self.browser, "What is there?")
        self.wait_for_text(".assistant", "sent without this question")
        self.visit(server)
        ask(self.browser, "Say hi.")
        self.wait_for_answers(1)
        self.assertEqual(self.sent()["messages"], [{"role": "user", "content": "Say hi."}])

    def test_a_setting_turns_reasoning_off_and_on_again(self):
        model = pathlib.Path(self.folder, "thinker.gguf")
        thinking_model.write(model, thinking_model.FORMS["tags"])
        self.visit(self.enterContext(Server(model, "--threads", 1, "--kv-memory", "4M")))
        for count, effort in enumerate(("none", "high", ""), 1):
            self.click("#show-settings")
            self.browser.run(f"document.querySelector('[name=reasoning_effort]').value = {effort!r}")
            self.click("#settings .primary")
            ask(self.browser, "Add them")
            self.wait_for_answers(count)
            self.assertEqual(self.sent().get("reasoning_effort"), effort or None)
        self.assertEqual(self.texts(".assistant details p"), ["", thinking_model.THOUGHTS, thinking_model.THOUGHTS])
        self.assertEqual(self.texts(".assistant .text"), [thinking_model.ANSWER] * 3)

    def test_an_old_chat_adopts_the_local_day_and_keeps_it(self):
        server, browser = self.server(disk="kv"), self.browser
        browser.call("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
        browser.call("Page.setDownloadBehavior", behavior="allow", downloadPath=self.folder)
        self.visit(server)
        old = OLD_CHAT | {"settings": {"temperature": 0.5, "max_tokens": 50, "seed": 1, "reasoning_effort": "none"}}
        browser.run(f"localStorage.setItem('kvasir-chat-1-2', {json.dumps(old)!r})")
        for count, time in enumerate(("2020-01-30T20:00Z", "2020-02-05T03:00Z"), 1):
            self.visit(server)
            self.set_clock(time)
            ask(browser, "More")
            self.wait_for_answers(count)
            self.assertEqual(self.sent()["template_date"], "2020-01-31")
        self.visit(server)
        lookup = self.sent("v1/kv/find")
        self.assertEqual((lookup["template_date"], lookup["reasoning_effort"], lookup["status"]), ("2020-01-31", "none", 200))
        self.click("#new")
        self.set_clock("2020-02-05T03:00Z")
        ask(browser, "First")
        self.wait_for_answers(1)
        self.click("#show-saved")
        self.click("#export-all")
        path = pathlib.Path(self.folder, "chats.json")
        exported = json.loads(wait_until(lambda: path.exists() and path.read_text(), "the exported chats"))
        self.assertEqual([chat["template_date"] for chat in exported], ["2020-01-31", "2020-02-05"])


class TwoAnswersTest(PageCase):
    def setUp(self):
        """Two chats have begun their answers, and the second one is open."""
        super().setUp()
        self.before_scripts(MANUAL_ANSWERS)
        self.visit(self.server())
        for index, word in enumerate(("One", "Two")):
            self.click("#new")
            ask(self.browser, f"Say {word}")
            self.browser.wait(f"answers.length > {index}")
            self.browser.run(f"answers[{index}].say({word!r})")
            self.wait_for_text(".assistant", word)

    def stopped(self):
        return self.browser.run("answers.map(({signal}) => signal.aborted)")

    def test_an_answer_goes_on_while_another_chat_is_open(self):
        self.browser.run("answers[0].say(' more')")
        self.click("#send")
        self.assertEqual((self.stopped(), self.texts(".assistant .text")), ([False, True], ["Two"]))
        self.click("#show-saved")
        self.click("#saved li:last-child .name")
        self.wait_for_text(".assistant.writing", "One more")
        self.assertEqual(self.texts(".assistant button, #send"), ["0 of 9 tokens cached", "Stop"])
        self.browser.run("answers[0].say(' word'); answers[0].end()")
        self.wait_for_answers(1)
        self.assertEqual(self.texts(".assistant:not(.writing) .text"), ["One more word"])

    def test_deleting_a_chat_stops_only_its_own_answer(self):
        self.click("#show-saved")
        self.click("#saved li:last-child > :last-child")
        self.assertEqual((self.stopped(), self.texts("#send")), ([True, False], ["Stop"]))

    def test_answers_that_are_cut_off_by_leaving_the_page_count_as_stopped(self):
        self.browser.run("dispatchEvent(new Event('beforeunload')); answers[0].cut()")
        self.browser.wait("JSON.stringify(localStorage).includes('stopped')")
        self.browser.run("answers[1].cut()")
        self.wait_for_answers(1)
        self.assertEqual(self.texts(".assistant :is(.problem, .reuse)"), ["0 of 9 tokens cached · stopped"])


class WaitingTest(PageCase):
    def test_a_saved_chat_returns_without_the_welcome_text(self):
        server, browser = self.server("--api-key", "alpha"), self.browser
        self.before_scripts(WATCH_WELCOME)
        self.visit(server, "alpha")
        self.assertTrue(browser.run("wasWelcomed"))
        ask(browser, "First")
        self.wait_for_answers(1)
        browser.hold("*/page/chat.js")
        browser.call("Page.navigate", url=self.next_url(server))
        browser.wait_for_held()
        browser.wait("document.readyState !== 'loading' && document.styleSheets.length")
        self.assertRegex(self.visible(), "(?s)Opening the chat.*Connecting")
        self.assertEqual(browser.run(FLAWS), [])
        self.write("Typed early")
        browser.release()
        self.enter_key("alpha")
        self.wait_for_answers(1)
        self.assertEqual((browser.run("!!window.wasWelcomed"), self.field()), (False, "Typed early"))

    def test_a_question_shows_while_its_pdf_is_read_and_is_then_answered(self):
        server, browser = self.server(), self.browser
        self.visit(server)
        browser.hold("*/page/pdf.js")
        self.drop("<i>menu.pdf", PDF)
        self.assertRegex(self.visible("#waiting"), r"^<i>menu.pdf\s+reading")
        ask(browser, "What is there?")
        self.assertRegex(self.visible("#log"), r"^What is there\?\s+Reading the attachments")
        ask(browser, "Hello?")  # It stays in the field, as during an answer.
        browser.release()
        self.wait_for_answers(1)
        self.assertEqual(self.texts(".file pre, article > .text"), ["Tea", "What is there?", ANSWERS["red"]])
        self.assertEqual((self.field(), self.visible("#waiting")), ("Hello?", ""))

    def test_a_waiting_question_returns_to_the_field_unless_it_is_sent(self):
        server, browser = self.server(), self.browser
        self.visit(server)
        browser.hold("*/page/pdf.js")
        self.drop("menu.pdf", PDF)
        browser.wait_for_held()
        self.write("What is there?")
        for control in ("#send", "#new", "#waiting button"):
            self.click("#send")
            self.assertEqual((self.field(), self.texts("article")), ("", ["What is there?"]))
            self.click(control)
            browser.wait(IDLE)
            self.assertEqual((self.field(), self.texts("article")), ("What is there?", []), control)
        self.drop("notes.txt", b"Quill")  # It does not wait for the removed file.
        self.wait_until_read()
        self.drop("menu.pdf", PDF)
        self.click("#send")
        self.visit(server)
        self.assertEqual((self.field(), self.texts("#waiting > *")), ("What is there?", ["notes.txtRemove"]))
        self.assertIn("menu.pdf was not kept", self.visible("#unread"))

    def test_a_question_that_a_reload_left_without_an_answer_says_so(self):
        server, browser = self.server(), self.browser
        self.visit(server)
        browser.hold("*/chat/completions")
        ask(browser, "First")
        browser.wait_for_held()
        self.visit(server)
        self.assertRegex(self.visible("article.assistant"), r"Stopped before the answer began\.\s+Try again")

    def test_a_loaded_model_is_preferred_and_a_chat_stays_with_its_model(self):
        server, browser = self.server(self.models["blue"], "--models-max", 2), self.browser
        chosen = "document.querySelector('#model select').value"
        self.visit(server)
        self.wait_for_text("aside", "red loads with your next message")
        self.assertEqual((browser.run(FLAWS), children_of(server)), ([], {}))
        server.complete("Hi", model="blue", max_tokens=1)
        browser.wait(f"{chosen} === 'blue'")
        self.visit(server)
        self.assertEqual(browser.run(chosen), "blue")
        self.wait_for_text("aside", "The next prompt starts a chart")
        self.assertEqual(browser.run(FLAWS), [])
        ask(browser, "First")
        self.wait_for_answers(1)
        self.wait_for_text("#traffic", "last two minutes")
        self.assertNotIn("starts a chart", self.visible("aside"))
        server.complete("Hi", model="red", max_tokens=1)
        self.visit(server)
        self.assertEqual((browser.run(chosen), self.texts(".assistant .text")), ("blue", [ANSWERS["blue"]]))
        self.click("#new")
        self.assertEqual(browser.run(chosen), "red")


class DraftTest(PageCase):
    def test_a_draft_returns_to_its_own_chat_until_it_is_sent(self):
        server, browser = self.server(), self.browser
        self.visit(server)
        ask(browser, "First")
        self.wait_for_answers(1)
        self.click("article.user button")  # The Enter that ends an edit is no part of the draft.
        browser.press("Enter")
        self.wait_for_answers(1)
        self.write("Two\nlines")
        self.drop("notes.txt", b"Quill")
        self.wait_until_read()
        newer = json.dumps(OLD_CHAT | {"changed": 2**52})  # As another tab saves it.
        browser.run(f"localStorage.setItem('kvasir-chat-1-2', {newer!r})")
        self.assertNotIn("lines", browser.run("JSON.stringify(localStorage)"))  # Other tabs see only that storage.
        self.visit(server)
        self.assertEqual((self.field(), self.texts("article > .text")), ("Two\nlines", ["First", ANSWERS["red"]]))
        self.click("#new")
        self.visit(server)
        self.assertEqual((self.field(), self.texts("article")), ("Two\nlines", []))
        self.click("#send")
        self.wait_for_answers(1)
        self.assertNotRegex(browser.run("JSON.stringify(sessionStorage)"), "lines|Quill")
        self.visit(server)
        self.assertEqual((self.field(), self.texts("#waiting > *, .file pre")), ("", ["Quill"]))

    def test_only_its_own_key_gets_a_draft_back(self):
        server = self.server("--api-key", "alpha", "--api-key", "beta")
        self.visit(server, "alpha")
        self.write("Secret")
        self.drop("notes.txt", b"Quill")
        self.wait_until_read()
        for name, draft in (("beta", ("", [])), ("alpha", ("Secret", ["notes.txtRemove"]))):
            self.visit(server, name)
            self.assertEqual((self.field(), self.texts("#waiting > *")), draft)

    def test_the_chat_works_with_full_or_forbidden_storage(self):
        server, browser = self.server(), self.browser
        fill = """for (let size = 1 << 22; size; size >>= 1) {
            try { for (;;) sessionStorage.setItem(sessionStorage.length, 'x'.repeat(size)); } catch {}
          }"""
        for source in (fill, NO_STORAGE):
            self.before_scripts(source)
            self.visit(server)
            self.click("#new")
            self.write(story("long"))
            self.assertIn("cannot keep this draft", self.visible())
            browser.press("Enter")
            self.wait_for_answers(1)
            self.assertEqual(self.texts(".assistant .text"), [ANSWERS["red"]])
            self.assertNotIn("cannot keep this draft", self.visible())


class MissingLibrariesTest(PageCase):
    ANSWER = "**One** <b>&amp;\ntwo $x^2$\n\n```py\ndel a$b$\n```"

    def visit_without(self, server, names):
        """The page gets the libraries.js of a build that lacks these."""
        libraries = server.request("GET", "/page/libraries.js")[2]
        if "marked" in names:
            libraries = ""
        self.browser.requests.clear()
        self.browser.hold("*/page/libraries.js")
        self.browser.call("Page.navigate", url=self.next_url(server))
        self.browser.release(f"{libraries}\n;window.Prism = undefined; var missingLibraries = '{names}';")
        self.wait_for_text("#missing", "Prism")

    def show_answer(self):
        self.browser.run(f"""import('/page/answer.js').then(({{showMarkdown}}) => {{
            const root = document.querySelector('.assistant .text'), text = {self.ANSWER!r};
            for (let end = 0; end <= text.length; ++end) showMarkdown(root, text.slice(0, end));
          }})""")

    def test_the_page_works_without_each_library(self):
        server, browser = self.server(), self.browser
        self.visit(server)
        self.assertEqual(self.visible("#missing"), "")

        self.visit_without(server, "marked Prism KaTeX pdf.js")
        self.assertRegex(self.visible("#missing"), r"Markdown \(marked\).*Prism.*KaTeX.*PDFs \(pdf.js\)")
        self.drop("menu.pdf", PDF)
        self.wait_for_text("#unread", "menu.pdf was not read, because this server was built without pdf.js")
        ask(browser, "First")
        self.wait_for_answers(1)
        self.assertEqual(self.texts(".assistant .text"), [ANSWERS["red"]])
        self.show_answer()
        self.assertEqual(self.visible(".assistant .text"), self.ANSWER)
        self.assertEqual([url for url in browser.requests if "katex" in url or "/pdf." in url], [])

        self.visit_without(server, "marked Prism pdf.js")  # As with conda-forge.
        self.assertNotIn("KaTeX", self.visible("#missing"))
        self.show_answer()
        browser.wait("!!document.querySelector('.katex')")
        self.assertEqual(self.texts(".formula annotation"), ["x^2"])

        self.visit_without(server, "Prism")
        self.show_answer()
        self.assertEqual(self.texts(".assistant :is(strong, code, code *)"), ["One", "del a$b$"])


class SavingsTest(PageCase):
    def test_a_key_sees_its_total_and_its_other_programs(self):
        server, browser = self.server("--api-key", "alpha", "--api-key", "beta"), self.browser
        agent = "<img src=x onerror=bad=1>"
        usages = [server.post("/v1/completions", {"prompt": story("private"), "max_tokens": 1},
                              key(name) | {"User-Agent": client})["usage"]
                  for name, client in (("alpha", agent), ("alpha", agent), ("beta", "stranger"))]
        prompt, cached = usages[1]["prompt_tokens"], usages[1]["prompt_tokens_details"]["cached_tokens"]
        self.assertGreater(cached, 0)
        self.visit(server, "alpha")
        self.wait_for_text("#total", f"{cached:,} of {2 * prompt:,} prompt tokens reused")
        self.assertIn(f"{100 * cached // (2 * prompt)} % reused", self.visible("#total"))
        ask(browser, "First")
        self.wait_for_text("#total", "in 3 requests")
        self.assertEqual(self.texts("#recent .client"), [f"{agent} · red"] * 2)
        self.assertCountEqual([text.split(" · ")[0] for text in self.texts("#recent .figures")],
                              [f"{count:,} of {prompt:,} tokens reused" for count in (cached, 0)])
        self.assertNotRegex(browser.run("document.body.innerHTML"), "private|stranger")

    def test_tiers_and_time_are_named_and_an_earlier_release_has_no_total(self):
        server, browser = self.server(), self.browser
        counts = {"prompt_tokens": 2000, "cached_tokens": 1999, "disk_tokens": 1432, "remote_tokens": 7, "saved_ms": 40210}
        recent = [counts | {"ended_at_ms": 1, "user_agent": "", "model": "red", "status": 499}] * 7
        self.before_scripts(f"""window.list = {json.dumps({"data": [], "total": counts | {"requests": 7}, "recent": recent})};
            const send = fetch;
            window.fetch = async (path, options) => (path === 'v1/requests' ? Response.json(list) : send(path, options));""")
        self.visit(self.router(server.url))
        self.wait_for_text("#total", "1,999 of 2,000 prompt tokens reused, 1,432 from disk, 7 from another machine")
        self.assertEqual(self.texts("#total .big"), ["99 % reused about 40 s saved"])
        self.assertRegex(self.visible("#recent"), r"(?s)(A program · red.*?40 s saved · stopped.*?){5}2 earlier requests$")
        browser.run("window.list = {data: []}")
        browser.wait("!['total', 'recent'].some((id) => document.getElementById(id).checkVisibility())")

    def test_an_answer_shows_the_servers_time_and_the_colours_of_the_cards(self):
        report = {"prompt_tokens": 100, "cached_tokens": {"memory": 10, "host": 20, "disk": 30, "remote": 15}, "saved_ms": 40210}
        stream = f"data: {json.dumps({'choices': [{'delta': {'content': 'Yes'}}], 'kvasir': report})}\n\ndata: [DONE]\n\n"
        total = {"prompt_tokens": 100, "cached_tokens": 75, "host_tokens": 20, "disk_tokens": 30, "remote_tokens": 15}
        self.before_scripts(f"""const send = fetch;
            window.fetch = async (path, options) => (path === 'v1/chat/completions' ? new Response({json.dumps(stream)})
              : path === 'v1/requests' ? Response.json({json.dumps({"data": [], "total": total})}) : send(path, options));""")
        self.visit(self.server())
        ask(self.browser, "First")
        self.wait_for_answers(1)
        self.wait_for_text("#total", "75 % reused")
        self.assertEqual(self.texts("button.reuse, #reuse .big"), ["75 of 100 tokens cached · saved 40 s", "40 s saved"])
        line, card, whole = (self.browser.run(f"""[...document.querySelectorAll('{place} .bar i')].map(
            (part) => [getComputedStyle(part).backgroundColor, Math.round(parseFloat(part.style.width))])""")
                             for place in ("button.reuse", "#reuse", "#total"))
        self.assertEqual([share for _, share in line], [10, 20, 30, 15, 25])
        self.assertEqual([card, whole], [line, line])
        of_any_tier = self.browser.run("getComputedStyle(document.querySelector('#traffic .legend i')).backgroundColor")
        self.assertEqual(len({of_any_tier} | {colour for colour, _ in line}), 6)


if __name__ == "__main__":
    unittest.main()
