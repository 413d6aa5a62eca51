"""The page at GET / in a real browser: a chat that says what was reused, safe text, keys, and no other server."""

import json
import os
import pathlib
import re
import signal
import sys
import tempfile
import unittest

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from support.models import image_folder, vector_folders  # noqa: E402
from browser import Browser  # noqa: E402
from cli_harness import SMALL_SHARE, SMOLLM2, need, slim_model, small_model, wait_until  # noqa: E402
from support.models.encoder_cases import write_tiny  # noqa: E402
from support.route_harness import ANSWERS, FleetTest, children_of  # noqa: E402
from server_harness import Router, Server, words  # noqa: E402
from support.page import IDLE, LINES, OLD_CHAT, ask, pdf_of  # noqa: E402

OPTIONS = ("--kv-memory", "64M", "--ctx", "2048", "--max-batch", "4")
# The page sets no limit; a small model may never end its answer by itself.
SHORT_ANSWERS = """
  const send = fetch;
  window.fetch = (path, options = {}) => {
    const body = options.body && JSON.stringify({temperature: 0, max_tokens: LIMIT, ...JSON.parse(options.body)});
    return send(path, {...options, body});
  };"""

# Markdown, and the elements that it becomes.
SHOWN = [
    ("# One\ntwo\nthree", "<h3>One</h3><p>two<br>three</p>"),
    ("a **b *c* d** `e*f*` ~~g~~ h_i_j", "<p>a <strong>b <em>c</em> d</strong> <code>e*f*</code> <del>g</del> h_i_j</p>"),
    ("- a\n- b\n  1. c\n\nd", "<ul dir=\"auto\"><li>a</li><li>b<ol dir=\"auto\" start=\"1\"><li>c</li></ol></li></ul><p>d</p>"),
    ("3. a\n\n4. b", "<ol dir=\"auto\" start=\"3\"><li><p>a</p></li><li><p>b</p></li></ol>"),
    ("> a\n> - b", "<blockquote><p>a</p><ul dir=\"auto\"><li>b</li></ul></blockquote>"),
    ("|a|b|\n|-|-|\n|c|*d*|", "<div class=\"wide\"><table><thead><tr><th>a</th><th>b</th></tr></thead>"
                              "<tbody><tr><td>c</td><td><em>d</em></td></tr></tbody></table></div>"),
    ("2 * 3 * 4\n\n---", "<p>2 * 3 * 4</p><hr>"),
    ("3~4 days or 5~6 weeks, (~2 GB) or (~8 GB) ~~a~b~~", "<p>3~4 days or 5~6 weeks, (~2 GB) or (~8 GB) <del>a~b</del></p>"),
    ("|a<br>b<BR />c `<br>` <br id=x>|\n|-|", '<div class="wide"><table><thead><tr><th>a<br>b<br>c <code>&lt;br&gt;</code> '
                                             "&lt;br id=x&gt;</th></tr></thead></table></div>"),
    ("<b>x</b> &amp;", "<p>&lt;b&gt;x&lt;/b&gt; &amp;</p>"),
    ("[x](javascript:alert(1))", "<p><span>x</span></p>"),
    ("[x](JaVa&#x53;cript:alert(1)) ![y](data:text/html,z) [w](/v1/kv)", "<p><span>x</span> <span>y</span> <span>w</span></p>"),
    ("One\n=", "<h3>One</h3>"),
    ("## Learn C#", "<h4>Learn C#</h4>"),
    ("***both*** *a*\n*b*", "<p><em><strong>both</strong></em> <em>a</em><br><em>b</em></p>"),
    (r"\(x^^2 <i>\) $a_1 * b_1 * \{c\}^$ for $5 or *$6*",  # Faulty formulas stay text.
     r'<p><span class="formula">\(x^^2 &lt;i&gt;\)</span> <span class="formula">$a_1 * b_1 * \{c\}^$</span> for $5 or <em>$6</em></p>'),
    ("$HOME/$USER `$x$`", "<p>$HOME/$USER <code>$x$</code></p>"),
    ("![C](https://example.org/C_(x))",
     '<p><a href="https://example.org/C_(x)" target="_blank" rel="noopener noreferrer">C</a></p>'),
    ("|a|\n|-|\n|x \\| y|", '<div class="wide"><table><thead><tr><th>a</th></tr></thead>'
                            "<tbody><tr><td>x | y</td></tr></tbody></table></div>"),
]
HOSTILE = """<script>window.bad = 1</script> <img src="x" onerror="window.bad = 1"> ![x](https://example.com/x.png)

<iframe src="https://example.com/"></iframe> [a" onclick="window.bad = 1](https://example.com/"onclick="bad=1)

```html
<script>window.bad = 1</script></code></pre><img src=x onerror="window.bad=1">
```"""

FORMULAS = r"""With $a_1 * b_1$ and \(\vec{v}\):
$$
x
=
\frac{-b \pm \sqrt{b^2 - 4ac}}{2a}
- \begin{pmatrix} 1 & 2 \\ 3 & 4 \end{pmatrix}
$$
$\href{javascript:window.bad=1}{x} \includegraphics{https://example.com/x.png} \htmlId{send}{x}$ $\edef\a{x}\a$"""


def wait_for_picture(browser, title):
    """Waits for a picture of the cache that has the finished answer of the open chat, whose title begins so."""
    browser.wait(f"document.querySelector('#chats [aria-current]')?.textContent.startsWith({title!r})"
                 " && !!document.querySelector('#chats :has([aria-current]) .squares i:not(.disk, .used)')")


class PageTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        need(SMOLLM2)

    def start(self, *options, limit=24, model=None):
        server = Server(model or slim_model(), *OPTIONS, *options)
        self.addCleanup(server.kill)
        browser = Browser()
        self.addCleanup(browser.close)
        browser.call("Page.addScriptToEvaluateOnNewDocument", source=SHORT_ANSWERS.replace("LIMIT", str(limit)))
        browser.open(server.url + "/")
        return server, browser

    def stays_here(self, browser, server):
        """Nothing was asked of another server, and no script failed."""
        self.assertEqual([url for url in browser.requests if not url.startswith((server.url + "/", "data:"))], [])
        self.assertEqual(browser.problems, [])

    def test_a_chat_and_what_it_reuses(self):
        server, browser = self.start()
        browser.wait("document.getElementById('model').textContent.startsWith('slim')")
        ask(browser, "What colour is grass? " + HOSTILE)
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertTrue(browser.run("document.querySelector('.assistant .text').textContent.trim()"))
        # The second turn begins with the first one, which was read already.
        ask(browser, "And snow?")
        browser.wait(f"{LINES}.length === 2 && {IDLE}")
        kept, prompt = browser.run(f"{LINES}.at(-1).textContent.match(/(\\d+) of (\\d+) tokens/).slice(1).map(Number)")
        self.assertGreater(kept, prompt / 2)
        # The chat is in the picture of the cache, under its first message.
        wait_for_picture(browser, "What colour is grass")
        self.assertGreater(browser.run("document.querySelectorAll('#chats .squares i').length"), 2)
        # It survives a reload. An edited first message begins another version.
        browser.open(server.url + "/?again")
        browser.wait(f"{LINES}.length === 2")
        browser.run("document.querySelector('article.user button').click()")
        browser.run("document.querySelector('article textarea').select()")
        browser.type("What colour is coal?")
        # The keys of an input method neither send nor close, whether its composition ends after them or, as in Safari, before.
        for fields in ("key: 'Enter', isComposing: true", "key: 'Enter', keyCode: 229", "key: 'Escape', keyCode: 229"):
            self.assertTrue(browser.run(f"""[...document.querySelectorAll('article textarea, #text')].every(
                field => field.dispatchEvent(new KeyboardEvent('keydown', {{cancelable: true, {fields}}})))"""), fields)
        browser.press("Enter")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertEqual(browser.run("[...document.querySelectorAll('article.user .text')].map(e => e.textContent)"),
                         ["What colour is coal?"])
        self.assertIsNone(browser.run("window.bad"))
        self.stays_here(browser, server)

    def test_a_long_prompt_shows_its_progress_until_it_is_stopped(self):
        server = self.enterContext(Server(small_model(), "--threads", 1, "--isa", "scalar", "--max-batch-tokens", 32))
        browser = Browser()
        self.addCleanup(browser.close)
        browser.open(server.url + "/")
        browser.run("document.getElementById('text').value = 'word '.repeat(8000)")
        ask(browser, "Why?")
        browser.wait("document.querySelector('.reading progress')?.value > 0")
        self.assertRegex(browser.run("document.querySelector('.reading').textContent"), r"^\d+ of 80\d\d tokens read · .+ left$")
        # The list of running requests has it too, and its prefill counts in the speed.
        browser.wait("document.querySelector('#requests progress')?.value > 0")
        self.assertRegex(browser.run("document.querySelector('#requests .dim').textContent"),
                         r"^[\d,]+ of 8,0\d\d tokens read, 0 cached · .+ left$")
        browser.wait("Number(document.querySelector('#now > :last-child dd')?.textContent) > 0")
        browser.run("document.getElementById('send').click()")
        browser.wait(f"{IDLE} && !document.querySelector('.reading, #requests li')")
        self.stays_here(browser, server)

    def test_pictures_are_chosen_pasted_and_dropped(self):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        model = image_folder.write_folder(image_folder.load("qwen3_vl"), folder / "model")
        server = self.enterContext(Server(model, "--kv-memory", "16M", "--kv-disk", "off", "--image-max-tokens", 72))
        browser = self.enterContext(Browser())
        browser.call("Page.addScriptToEvaluateOnNewDocument", source=SHORT_ANSWERS.replace("LIMIT", "2"))
        browser.open(server.url + "/")
        (folder / "a.png").write_bytes(image_folder.picture(72, 64))
        (folder / "<b>.png").write_text("no picture")
        field = browser.call("Runtime.evaluate", expression="document.getElementById('files')")["result"]["objectId"]
        browser.call("DOM.setFileInputFiles", files=[str(folder / name) for name in ("a.png", "<b>.png")], objectId=field)
        browser.wait("document.getElementById('unread').textContent.startsWith('<b>.png is no picture')")
        # A file of more than a megabyte is reduced.
        for event, side, padding in (("new ClipboardEvent('paste', {clipboardData: data", 80, 0),
                                     ("new DragEvent('drop', {dataTransfer: data", 3000, 2 << 20)):
            browser.run(f"""(async () => {{
              const canvas = new OffscreenCanvas({side}, 64), data = new DataTransfer();
              canvas.getContext('2d').fillRect(0, 0, 9, 9);
              data.items.add(new File([await canvas.convertToBlob(), new Uint8Array({padding})], 'b', {{type: 'image/png'}}));
              document.getElementById('text').dispatchEvent({event}, bubbles: true}}));
            }})()""")
        widths = "[...document.querySelectorAll('{} img')].map(e => e.naturalWidth).join() === '{}'"
        browser.wait(widths.format("#waiting", "72,80,2048"))
        browser.run("document.querySelectorAll('#waiting button')[1].click()")
        ask(browser, "What")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        encoded = server.metrics()["kvasir_image_encoded_tokens_total"]
        self.assertGreater(encoded, 72)
        browser.open(server.url + "/?again")
        browser.wait(widths.format("article", "72,2048"))
        ask(browser, "More")
        browser.wait(f"{LINES}.length === 2 && {IDLE}")
        self.assertGreater(browser.run(f"parseInt({LINES}[1].textContent)"), encoded)
        self.stays_here(browser, server)

    def test_settings_and_saved_chats_on_a_phone_through_a_router_with_a_key(self):
        server = Server(SMOLLM2, *OPTIONS, "--log-json", "--log-prompts")  # Its answer depends on the prompt.
        self.addCleanup(server.kill)
        router = Router(server.url, "--api-key", "sesame")
        self.addCleanup(router.kill)
        browser = Browser(360, 640, phone=True)
        self.addCleanup(browser.close)
        downloads = tempfile.TemporaryDirectory()
        self.addCleanup(downloads.cleanup)
        browser.call("Page.setDownloadBehavior", behavior="allow", downloadPath=downloads.name)

        def click(selector):
            browser.run(f"document.querySelector({selector!r}).click()")

        def fill(selector, text):
            browser.run(f"document.querySelector({selector!r}).focus()")
            browser.type(text)

        def load(query):
            browser.open(router.url + query)
            browser.wait("document.getElementById('key-dialog').open")
            fill("#key", "sesame")
            browser.press("Enter")
            browser.wait("document.getElementById('model').textContent.startsWith('SmolLM2')")

        load("/")
        click("#show-settings")
        for name, text in (("system", "Speak like <b>a pirate</b>."), ("temperature", "0"), ("max_tokens", "3")):
            fill(f"[name={name}]", text)
        click("#settings .primary")
        fill("#text", HOSTILE)
        click("#send")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        wait_until(lambda: '"generated_tokens":3,' in server.log_text(), "the request in the server's log")
        self.assertIn("Speak like <b>a pirate</b>.", server.log_text())
        self.assertEqual(browser.run("[innerWidth, document.documentElement.scrollWidth]"), [360, 360])

        browser.run("sessionStorage.clear()")  # As when the tab is closed.
        load("/?again")
        browser.wait(f"{LINES}.length === 1")
        self.assertNotIn("sesame", browser.run("JSON.stringify([localStorage, sessionStorage, document.cookie])"))
        click("#show-saved")
        click("#saved .quiet")
        path = os.path.join(downloads.name, "chat.json")
        # Chromium creates an empty file, and then moves the download over it.
        wait_until(lambda: os.path.exists(path) and os.path.getsize(path), "the exported chat")
        with open(path, encoding="utf-8") as file:
            exported = json.load(file)
        # The export is a request, and it gives the answer that the page got.
        answer = exported["messages"].pop()
        self.assertEqual(exported["messages"][1], {"role": "user", "content": HOSTILE})
        self.assertEqual(server.post("/v1/chat/completions", exported)["choices"][0]["message"]["content"], answer["content"])
        click("#saved li > :last-child")
        self.assertEqual(browser.run(f"[localStorage.length, {LINES}.length, window.bad]"), [0, 0, None])
        self.stays_here(browser, router)

    def test_two_tabs_that_continue_one_chat_keep_both_versions(self):
        server, browser = self.start(limit=1)
        ask(browser, "First")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        # A module with another address has its own state, as in another tab.
        browser.run("""import('/page/saved.js?tab').then(({chats: [chat], save}) => {
            chat.messages.push({role: 'user', content: 'There'});
            save(chat);
          })""")
        ask(browser, "Here")
        browser.wait(f"{LINES}.length === 2 && {IDLE}")
        self.assertEqual(browser.run("Object.values(localStorage).map((chat) => JSON.parse(chat).messages[2].content).sort()"),
                         ["Here", "There"])

    def test_a_server_that_saves_no_kv_says_so(self):
        _, browser = self.start("--kv-disk", "off")
        browser.wait("document.getElementById('places').textContent.includes('a restart forgets all')")

    def test_the_most_costly_cause_of_lost_reuse_is_shown(self):
        server, browser = self.start()
        for minute in (1, 2):
            server.chat([{"role": "system", "content": f"It is 10:0{minute}. " + " ".join(
                f"Keep the shelf number {i} tidy." for i in range(12))}, {"role": "user", "content": "Hi"}], max_tokens=1)
        browser.wait("document.querySelector('#losses li')?.innerText.includes('the system message has changed')")
        self.stays_here(browser, server)

    def test_stop(self):
        server, browser = self.start(limit=1500, model=SMOLLM2)  # Its answer is slow enough to be stopped.
        ask(browser, "Count to a thousand.")
        browser.wait("document.querySelector('.assistant .text').textContent.length > 20")
        browser.run("""const abort = AbortController.prototype.abort;
            AbortController.prototype.abort = function () { window.aborted = true; abort.call(this); };""")
        for opener in ("#show-saved", ".user button"):  # Escape closes a dialog or an edit, and nothing else.
            browser.run(f"document.querySelector({opener!r}).click()")
            browser.press("Escape")
            browser.wait("!document.querySelector('dialog[open], article textarea')")
            self.assertIsNone(browser.run("window.aborted"))
        browser.press("Escape")
        browser.wait(IDLE)
        self.assertEqual(server.wait_for_metric("kvasir_engine_running_sequences", lambda n: n == 0), 0)
        self.stays_here(browser, server)

    def test_a_reload_stops_the_answer(self):
        server, browser = self.start(limit=1500, model=SMOLLM2)  # Its answer is slow enough to be stopped.
        browser.run("""const ask = fetch; window.fetch = (path, options) => ask(path, {...options,
            body: options.body && JSON.stringify({...JSON.parse(options.body), ignore_eos: true})});""")
        ask(browser, "Count to a thousand.")
        browser.wait("document.querySelector('.assistant .text').textContent.length > 20")
        browser.open(server.url + "/?again")
        browser.wait(f"{LINES}.at(-1)?.textContent.endsWith('stopped')")
        self.assertEqual(browser.run("document.querySelectorAll('.assistant .problem').length"), 0)

    def test_thinking_is_folded(self):
        server, browser = self.start()
        browser.run("""const ask = fetch; window.fetch = (path, options) => {
            if (!path.endsWith('chat/completions')) return ask(path, options);
            const deltas = [{role: 'assistant', content: null}, {reasoning_content: '<i>Hm'}, {reasoning_content: '.'},
                            {content: 'Green.'}];
            return Promise.resolve(new Response(
              deltas.map((delta) => `data: ${JSON.stringify({choices: [{delta}]})}\\n\\n`).join('') + 'data: [DONE]\\n\\n'));
          };""")
        ask(browser, "What colour is grass?")
        browser.wait(f"document.querySelector('.assistant .text')?.textContent === 'Green.' && {IDLE}")
        self.assertEqual(browser.run("document.querySelector('.assistant details p').textContent"), "<i>Hm.")
        self.assertFalse(browser.run("document.querySelector('.assistant details').open"))
        self.stays_here(browser, server)

    def test_a_chat_that_was_evicted_in_part_keeps_its_name(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        server, browser = self.start("--kv-memory", 8 * 2**20 // SMALL_SHARE, "--ctx", "256", "--kv-disk", folder.name, limit=1)
        for word in ("red", "green", "blue"):
            browser.run("document.getElementById('new').click()")
            ask(browser, words(word, 50))
            browser.wait(f"{LINES}.length === 1 && {IDLE}")
            wait_for_picture(browser, word)
        self.assertGreater(server.metrics()['kvasir_kv_evictions_total{group="0"}'], 0)
        self.assertEqual(browser.run("document.querySelectorAll('#chats button.name').length"), 3)
        browser.wait("!document.querySelector('#chats span.name')")
        # What memory lost is still on the disk.
        browser.wait("!!document.querySelector('#chats .squares .disk')")
        self.assertNotIn("a restart forgets all", browser.run("document.getElementById('places').textContent"))

    def test_a_slow_refresh_of_the_picture_is_not_overtaken(self):
        _, browser = self.start(limit=1)
        browser.run("""const ask = fetch, held = new Promise((resolve) => { window.release = resolve; });
          window.refreshes = 0;
          window.fetch = async (path, options) => {
            if (path === 'metrics') {
              ++refreshes;
              await held;
            }
            return ask(path, options);
          };""")
        browser.wait("refreshes > 0")
        ask(browser, "Hello!")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertEqual(browser.run("refreshes"), 1)
        browser.run("release()")
        wait_for_picture(browser, "Hello!")

    def test_markdown(self):
        server, browser = self.start()
        browser.run("""import('/page/answer.js').then(({showMarkdown}) => {
            window.shown = (text) => {
              const root = document.createElement('div');
              document.body.append(root);
              for (let end = 1; end <= text.length; ++end) showMarkdown(root, text.slice(0, end));
              return root;
            };
          })""")
        for text, html in SHOWN:
            with self.subTest(text=text):
                self.assertEqual(browser.run(f"shown({text!r}).innerHTML"), html)
        tags = browser.run(f"[...new Set([...shown(`{HOSTILE.replace('`', chr(92) + '`')}`).querySelectorAll('*')]"
                           ".map((e) => e.tagName))].sort()")
        self.assertEqual(tags, ["A", "BUTTON", "CODE", "DIV", "P", "PRE", "SPAN"])
        self.assertEqual(browser.run("document.querySelectorAll('[onclick], [onerror]').length"), 0)
        code = browser.run("shown('1. a\\n   ```py\\n   x = 1\\n\\n\\n   del x\\n   ```\\n2. b').querySelector('li pre').innerHTML")
        self.assertEqual(re.sub("<.*?>", "", code), "x = 1\n\n\ndel x")
        self.assertIn('<span class="token-keyword">del</span>', code)
        for language in ("extend", "constructor", "x\"><img"):
            self.assertEqual(browser.run(f"shown({'```' + language + chr(10) + 'a'!r}).querySelector('code').innerHTML"), "a")
        # Many openings without an end must not stop the page.
        for piece in ("**a ", "[a](", "`a ``b ", "> ", "- \n  ", "_a *b "):
            browser.run(f"import('/page/answer.js').then((m) => "
                        f"m.showMarkdown(document.createElement('div'), {piece!r}.repeat(20000)))")
        self.assertIsNone(browser.run("window.bad"))
        self.stays_here(browser, server)

    def test_keys(self):
        server, browser = self.start("--api-key", "alpha", "--api-key", "beta")
        server.post("/v1/completions", {"prompt": words("hidden", 40), "max_tokens": 1}, {"X-Api-Key": "beta"})
        for key, opens in (("gamma", True), ("alpha", False)):
            browser.wait("document.getElementById('key-dialog').open")
            browser.run("document.getElementById('key').focus()")
            browser.type(key)
            browser.press("Enter")
            browser.wait(f"document.getElementById('key-dialog').open === {str(opens).lower()}"
                         " && document.getElementById('key').value !== 'gamma'")
        ask(browser, "Hello!")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        # Only its own conversation is in the picture.
        wait_for_picture(browser, "Hello!")
        self.assertEqual(browser.run("document.querySelectorAll('#chats .row').length"), 1)
        self.assertEqual(browser.run("document.querySelectorAll('#chats span.name').length"), 0)
        for key, count in (("beta", 0), ("alpha", 2)):  # Each key sees only its own chats.
            browser.open(f"{server.url}/?{key}")
            browser.wait("document.getElementById('key-dialog').open")
            self.assertEqual(browser.run("document.querySelectorAll('article').length"), 0)
            browser.run("document.getElementById('key').focus()")
            browser.type(key)
            browser.press("Enter")
            browser.wait("document.getElementById('model').textContent.startsWith('slim')")
            self.assertEqual(browser.run("document.querySelectorAll('article').length"), count)

    def test_the_key_is_remembered_only_on_request(self):
        server, browser = self.start("--api-key", "alpha")
        shows_model = "document.getElementById('model').textContent.startsWith('slim')"
        for remembers in (False, True):
            browser.open(f"{server.url}/?{remembers}")
            browser.wait("document.getElementById('key-dialog').open")
            browser.run(f"document.getElementById('key-remember').checked = {str(remembers).lower()}")
            browser.run("document.getElementById('key').focus()")
            browser.type("alpha")
            browser.press("Enter")
            browser.wait(shows_model)
            self.assertEqual(browser.run("Object.values(localStorage).includes('alpha')"), remembers)
        browser.open(f"{server.url}/?again")
        browser.wait(shows_model)
        browser.run("document.getElementById('key-forget').click()")
        browser.wait("document.getElementById('key-dialog')?.open")
        self.assertFalse(browser.run("Object.values(localStorage).includes('alpha')"))

    def test_headers_and_the_way_to_turn_it_off(self):
        with Server(slim_model(), *OPTIONS) as server:
            status, headers, _ = server.request("GET", "/")
            self.assertEqual((status, headers["Content-Type"]), (200, "text/html; charset=utf-8"))
            self.assertIn("default-src 'none'", headers["Content-Security-Policy"])
            self.assertEqual(server.request("GET", "/page/chat.js")[1]["Content-Type"], "text/javascript; charset=utf-8")
            self.assertEqual(server.request("GET", "/page/../service.h")[0], 404)
        with Server(slim_model(), *OPTIONS, "--no-page") as server:
            self.assertEqual(server.request("GET", "/")[0], 404)
            self.assertEqual(server.request("GET", "/page/chat.js")[0], 404)


class ScriptedPageTest(FleetTest):
    stays_here = PageTest.stays_here

    def setUp(self):
        super().setUp()
        self.browser = self.enterContext(Browser())

    def texts(self, selector):
        return self.browser.run(f"[...document.querySelectorAll({selector!r})].map((e) => e.textContent.trim())")

    def click(self, selector, label=""):
        self.browser.run(f"[...document.querySelectorAll({selector!r})].find((e) => e.textContent.includes({label!r})).click()")

    def test_versions_of_an_old_chat_are_switched_found_and_exported(self):
        server, browser, red = self.server(), self.browser, ANSWERS["red"]
        browser.call("Page.setDownloadBehavior", behavior="allow", downloadPath=self.folder)
        browser.open(server.url + "/")
        browser.run(f"localStorage.setItem('kvasir-chat-1-2', {json.dumps(OLD_CHAT)!r})")
        browser.open(server.url + "/?old")
        self.assertEqual(self.texts("article > .text"), ["First", "One", "Second", "Two"])
        self.click("article button", "Try again")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertEqual((self.texts("article > .text"), self.texts(".versions")), (["First", red], ["‹2/2›"]))
        self.click("article button", "Edit")
        browser.run("document.querySelector('article textarea').select()")
        browser.type("Other")
        browser.press("Enter")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        browser.open(server.url + "/?again")
        self.assertEqual((self.texts("article > .text"), self.texts(".file pre")), (["Other", red], ["Quill"]))
        self.click(".user .versions button", "‹")
        self.click(".assistant .versions button", "‹")
        self.assertEqual((self.texts("article > .text"), self.texts(".file pre")), (["First", "One", "Second", "Two"], ["Quill"]))

        self.click("#show-saved")
        for name, key in (("Dropped", "Escape"), ("<i>Garden", "Enter")):
            self.click("#saved button", "Rename")
            browser.type(name)
            browser.press(key)
            self.assertEqual(self.texts("dialog[open] #saved .name"), [name if key == "Enter" else "Other"])
        browser.open(server.url + "/?renamed")
        self.click("#show-saved")
        for query, found in (("tulips", []), ("ROSES garden quill", ["<i>Garden"])):
            browser.run("document.getElementById('search').select()")
            browser.type(query)
            self.assertEqual(self.texts("#saved .name"), found)
        self.click("#saved button", "Export")
        path = pathlib.Path(self.folder, "chat.json")
        exported = json.loads(wait_until(lambda: path.exists() and path.read_text(), "the exported chat"))
        self.assertEqual([[message["content"].removeprefix("File a.txt:\nQuill\n\n").strip() for message in version]
                          for version in (exported["messages"], *exported["other_versions"])],
                         [["First", "One", "Second", "Two"], ["Other", red], ["First", red]])
        self.assertEqual(exported["title"], "<i>Garden")
        server.post("/v1/chat/completions", exported | {"max_tokens": 1})

        self.click("#saved button", "Delete")
        self.assertEqual(browser.run("localStorage.length"), 0)
        self.click("#saved button", "Undo")
        browser.open(server.url + "/?restored")
        self.assertEqual((self.texts("article > .text"), self.texts(".versions")), (["First", "One", "Second", "Two"], ["‹1/2›"] * 2))
        self.stays_here(browser, server)

    def test_pdfs_and_formulas_load_their_libraries_only_when_needed(self):
        server, browser = self.server("--log-prompts"), self.browser
        browser.open(server.url + "/")
        self.assertEqual([url for url in browser.requests if re.search(r"katex|pdf\.", url)], [])
        self.assertNotIn("unsafe-eval", server.request("GET", "/page/pdf.worker.js")[1]["Content-Security-Policy"])
        files = {"notes.pdf": pdf_of("BT /F 12 Tf 20 150 Td (Caf\xe9 <b>menu) Tj 0 -20 Td (Soup) Tj ET", "BT /F 12 Tf 20 150 Td (Tea) Tj ET"),
                 "scan.pdf": pdf_of("q 300 0 0 200 0 0 cm BI /W 1 /H 1 /BPC 8 /CS /G ID x EI Q"), "cut.pdf": pdf_of("")[:60]}
        for name, content in files.items():
            pathlib.Path(self.folder, name).write_bytes(content)
        field = browser.call("Runtime.evaluate", expression="document.getElementById('files')")["result"]["objectId"]
        browser.call("DOM.setFileInputFiles", files=[os.path.join(self.folder, name) for name in files], objectId=field)
        browser.wait("document.getElementById('unread').children.length === 2")
        self.assertRegex("\n".join(self.texts("#unread div")), r"^scan.pdf has no text .*OCR.*\ncut.pdf is damaged")
        ask(browser, "What is there?")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertEqual(self.texts(".file pre"), ["Café <b>menu\nSoup\n\nTea"])
        wait_until(lambda: "Café <b>menu" in server.log_text(), "the PDF's text in the prompt")

        browser.run(f"import('/page/answer.js').then((m) => m.showMarkdown(document.querySelector('.assistant .text'), {FORMULAS!r}))")
        browser.wait("[...document.fonts].some(({family, status}) => family === 'KaTeX_Math' && status === 'loaded')")
        self.assertEqual(self.texts(".formula annotation")[:2], ["a_1 * b_1", r"\vec{v}"])
        self.assertEqual(len(self.texts(".katex-display mfrac, .katex-display mtable")), 2)
        self.assertEqual(self.texts(".formula :is(a, img, [id], [href])"), [])
        self.assertEqual(self.texts(".formula:not(:has(*))"), [r"$\edef\a{x}\a$"])
        self.assertIsNone(browser.run("window.bad"))
        self.stays_here(browser, server)

    def test_a_question_waits_when_its_file_turns_out_to_lack_text(self):
        server, browser = self.server(), self.browser
        browser.open(server.url + "/")
        half = list(pdf_of("", "BT /F 12 Tf 20 150 Td (Tea) Tj ET", ""))
        browser.run(f"""{{const dropped = new DataTransfer();
            dropped.items.add(new File([], 'empty.txt'));
            dropped.items.add(new File([new Uint8Array({half})], 'half.pdf'));
            document.dispatchEvent(new DragEvent('drop', {{dataTransfer: dropped}}));
            document.getElementById('text').value = 'What is there?';
            document.getElementById('ask').requestSubmit();}}""")
        browser.wait("document.getElementById('text').value === 'What is there?'")
        self.assertRegex("\n".join(self.texts("#unread div")), r"^empty.txt is empty.\nhalf.pdf is attached without .* no text: 1, 3\.")
        self.assertEqual(self.texts("article"), [])
        self.click("#send")
        browser.wait(f"{LINES}.length === 1 && {IDLE}")
        self.assertEqual((self.texts(".file pre"), self.texts(".user > .text")), (["Tea"], ["What is there?"]))
        self.stays_here(browser, server)

    def test_encoders_are_named_and_settings_show_the_defaults(self):
        browser, embedder = self.browser, write_tiny(os.path.join(self.folder, "embedder"))
        can_ask = "document.getElementById('ask').checkVisibility()"
        with Server(embedder, "--threads", 1) as server:
            browser.open(server.url + "/")
            browser.wait(f"!{can_ask} && document.body.innerText.includes('no chat model')")
            self.assertRegex(self.texts("#encoders li")[0], "^embedder .*/v1/embeddings$")
            self.assertNotIn("Why is the sky blue?", browser.run("document.body.innerText"))
        server = self.server(embedder, "--temp", 0.3, "--top-k", 7, "--n-predict", 50)
        browser.open(server.url + "/")
        browser.wait(f"{can_ask} && document.getElementById('encoders').innerText.startsWith('embedder')")
        self.click("#show-settings")
        browser.wait("['temperature', 'top_k', 'max_tokens', 'seed'].map((name) => document.getElementsByName(name)[0].placeholder)"
                     ".join() === '0.3,7,50,random'")
        self.assertEqual(children_of(server), {})
        self.assertEqual(browser.problems, [])

    def test_decoders_that_only_embed_or_rank_are_offered_no_chat(self):
        pooled = {name: content for name, content in vector_folders.EMBEDDERS["last"].items() if "Pooling" in name or "modules" in name}
        rerankers = vector_folders.RERANKERS
        models = {"weighted": vector_folders.EMBEDDERS["weighted"], "tied": rerankers["tied"] | pooled, "ranks": rerankers["one_label"],
                  "causal": rerankers["causal"], "both": rerankers["causal"] | pooled}
        folders = [vector_folders.write(files, pathlib.Path(self.folder, name)) for name, files in models.items()]
        browser = self.browser
        with Server(folders[0], "--threads", 1, "--kv-memory", "4M") as server:
            status, _, reply = server.request("POST", "/v1/chat/completions", {"messages": [{"role": "user", "content": "Hi"}]})
            self.assertEqual(status, 400)
            self.assertIn("no output matrix", reply["error"]["message"])
            self.assertEqual(server.post("/api/show", {"model": "weighted"})["capabilities"], ["embedding"])
            browser.open(server.url + "/")
            browser.wait("!document.getElementById('ask').checkVisibility() && document.body.innerText.includes('no chat model')")
        with Server(*folders, "--threads", 1, "--kv-memory", "4M") as server:
            browser.open(server.url + "/")
            browser.wait("[...document.querySelectorAll('#model option')].map((option) => option.value).join() === 'causal,both'")
            self.assertEqual([(text.split()[0], text.split()[-1]) for text in self.texts("#encoders li")],
                             [("weighted", "/v1/embeddings"), ("tied", "/v1/embeddings"), ("ranks", "/v1/rerank")])


class SeveralModelsPageTest(FleetTest):
    def test_a_model_is_chosen_and_loaded_and_reads_an_attached_file(self):
        server = self.server(self.models["blue"], "--models-max", 1, "--log-prompts")
        server.post("/v1/completions", {"model": "red", "prompt": "Hi", "max_tokens": 1})
        red = children_of(server)["red"]
        os.kill(red, signal.SIGSTOP)  # The other model loads only when this one has stopped.
        browser = self.enterContext(Browser())
        browser.call("Page.addScriptToEvaluateOnNewDocument", source=SHORT_ANSWERS.replace("LIMIT", "50"))
        browser.open(server.url + "/")
        browser.wait("document.querySelector('#model select')?.length === 2")
        self.assertEqual(browser.run("[...document.querySelector('#model select').options].map((option) => option.text)"),
                         ["red (context 8,192, loaded)", "blue (context 8,192, unloaded)"])
        browser.run("""const choice = document.querySelector('#model select');
            choice.value = 'blue';
            choice.dispatchEvent(new Event('change'));
            const dataTransfer = new DataTransfer();
            dataTransfer.items.add(new File(['<b>Quillfeather</b>'], '<i>notes.txt'));
            dataTransfer.items.add(new File([new Uint8Array([0, 200, 1])], 'data.bin'));
            document.dispatchEvent(new DragEvent('drop', {dataTransfer}));""")
        browser.wait("document.getElementById('unread').textContent.startsWith('data.bin is no')")
        ask(browser, "What does it say?")
        browser.wait("document.querySelector('article.assistant')?.textContent.includes('Loading blue')")
        os.kill(red, signal.SIGCONT)
        browser.wait(f"{IDLE} && document.querySelector('article.assistant .text').textContent.trim() === {ANSWERS['blue']!r}")
        self.assertEqual(browser.run("document.querySelector('article.user .file').textContent"), "<i>notes.txt<b>Quillfeather</b>")
        wait_until(lambda: "<b>Quillfeather</b>" in server.log_text(), "the prompt in the log")
        wait_for_picture(browser, "What does it say?")
        self.assertEqual((list(children_of(server)), browser.problems), (["blue"], []))


if __name__ == "__main__":
    unittest.main()
