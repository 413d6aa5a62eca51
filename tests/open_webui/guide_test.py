"""Runs the commands of docs/CLIENTS.md#open-webui, and uses the real Open WebUI through its page in Chromium.

Everything runs in a network namespace that has only loopback, so the guide's ports are free. Each test prints its row of the guide's table.
"""

import ctypes
import json
import os
import pathlib
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from browser import Browser  # noqa: E402
from cli_harness import BINARY, ROOT, clean_environment, wait_until  # noqa: E402
from plain_environment import USERS_ENVIRONMENT  # noqa: E402
from server_harness import WAIT_LIMIT_S, Server  # noqa: E402
from support.pasted_pages import section_of  # noqa: E402

GUIDE = section_of(pathlib.Path(ROOT, "docs/CLIENTS.md").read_text(), "Open WebUI")
SERVE, CONNECT, KEEP_CACHE, START, WHOLE_FILES = re.findall(r"(?s)```sh\n(.*?) *```", GUIDE)
ARGUMENTS = shlex.split(SERVE.replace("\\\n", ""))[2:]
CHAT_MODEL, EMBEDDER, RERANKER = ARGUMENTS[:3]
KVASIR_PORT, PAGE_PORT = 8080, 3000
PAGE = f"http://127.0.0.1:{PAGE_PORT}/"

DOCUMENT, FILE_NAME = "/usr/share/common-licenses/Apache-2.0", "license.txt"
# Each question is about another section, which has these words.
QUESTIONS = {"What happens to my patent licenses if I start patent litigation?": "such litigation is filed",
             "May I use the trademarks of the Licensor?": "does not grant permission to use the trade",
             "Must modified files carry notices that I changed them?": "carry prominent notices"}
FILLER = pathlib.Path(DOCUMENT).read_text()[:2500]
PAPERS = {"leave.txt": f"Everyone gets 28 days of holiday.\n\n{FILLER}", "wifi.txt": f"The wireless password is otter.\n\n{FILLER}"}
PAPER_TOKENS = 500  # Each has a few more.
FIRST_QUESTION = next(iter(QUESTIONS))
INSTRUCTION_TOKENS = 256  # Open WebUI's instructions, which come before the passages, have a few more.
ANSWER_TOKENS = 40
CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000


def setUpModule():
    """Fetches the models. Then moves this process, and so all that it starts, into a new network namespace."""
    proxies = {name: value for name, value in USERS_ENVIRONMENT.items() if name.lower().endswith("_proxy")}
    for model in (CHAT_MODEL, EMBEDDER, RERANKER):
        subprocess.run([BINARY, "pull", model], env=clean_environment(**proxies), stdout=subprocess.DEVNULL, check=True)
    maps = {"setgroups": "deny", "uid_map": f"0 {os.getuid()} 1", "gid_map": f"0 {os.getgid()} 1"}
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "this test needs user namespaces")
    for name, text in maps.items():
        pathlib.Path("/proc/self", name).write_text(text)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    assert [name for _, name in socket.if_nameindex()] == ["lo"]


class Page(Browser):
    """What a user does in Open WebUI."""

    def new_chat(self):
        self.open(PAGE)
        self.wait("!!document.querySelector('#chat-input')")

    def api(self, path, body=None):
        options = {"method": "POST", "body": json.dumps(body)} if body else {}
        headers = "{'Content-Type': 'application/json', Authorization: 'Bearer ' + localStorage.token}"
        return self.run(f"fetch('/api/{path}', {{...{json.dumps(options)}, headers: {headers}}}).then(reply => reply.json())")

    def click(self, label):
        button = f"[...document.querySelectorAll('button')].findLast(button => button.innerText.includes({label!r}))"
        self.wait(f"!!{button}")
        self.run(f"{button}.click()")

    def upload(self, path):
        field = self.call("Runtime.evaluate", expression="document.querySelector('input[type=file][multiple]')")
        self.call("DOM.setFileInputFiles", files=[str(path)], objectId=field["result"]["objectId"])
        self.wait_for_attachment()

    def attach_the_upload(self):
        self.run("document.querySelector('#input-menu-button').click()")
        self.click("Attach Files")
        self.click(FILE_NAME)
        self.wait_for_attachment()

    def wait_for_attachment(self):
        form = "document.querySelector('#message-input-container')"
        self.wait(f"{form}.innerText.includes({FILE_NAME!r}) && !{form}.querySelector('[class*=spinner]')")

    def ask(self, question):
        """The answer, as Open WebUI has stored it."""
        answers = "document.querySelectorAll('.copy-response-button').length"
        before = self.run(answers)
        self.run("document.querySelector('#chat-input').focus()")
        self.type(question)
        self.press("Enter")
        self.wait(f"{answers} > {before}", timeout=900)
        chat = self.run("location.pathname.split('/').pop()")

        def stored_answer():
            history = self.api(f"v1/chats/{chat}")["chat"]["history"]
            message = history["messages"][history["currentId"]]
            return message.get("done") and message

        return wait_until(stored_answer, "the stored answer")


class GuideTest(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.start_kvasir()
        self.addCleanup(self.stop_kvasir)

    def start_kvasir(self, *options):
        environment = clean_environment(HF_HUB_OFFLINE="1", KVASIR_KV_DISK=str(self.folder / "kv"))
        self.kvasir = Server(*ARGUMENTS, *options, "--threads", 1, port=KVASIR_PORT, env=environment)

    def stop_kvasir(self):
        with self.kvasir:
            self.kvasir.terminate()
            self.assertEqual(self.kvasir.process.wait(WAIT_LIMIT_S), 0)

    def start_open_webui(self, settings):
        """Its first start, without a login."""
        environment = {"PATH": f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(self.folder),
                       "DATA_DIR": str(self.folder), "WEBUI_AUTH": "false"}
        log = self.folder / "open-webui.log"
        with log.open("w") as output:
            process = subprocess.Popen(["bash", "-ec", f"{settings}exec {START}"], cwd=self.folder, env=environment,
                                       stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

        def listens():
            if process.poll() is not None:
                self.fail(f"Open WebUI has ended: {log.read_text()}")
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", PAGE_PORT)) == 0

        wait_until(listens, "Open WebUI", limit_s=600)

    def open_chat(self, settings):
        self.start_open_webui(settings)
        self.page = self.enterContext(Page())
        self.page.new_chat()
        self.page.click("Okay, Let's Go!")  # The release notes.
        # The click saves a setting too, and Open WebUI loses one of two concurrent updates.
        wait_until(lambda: '"version"' in json.dumps(self.page.api("v1/users/user/settings")), "the setting of the release notes")
        self.page.api("v1/users/user/settings/update", {"ui": {"showChangelog": False, "params": {"temperature": 0, "max_tokens": ANSWER_TOKENS}}})
        self.page.new_chat()

    def open_chat_with_the_document(self, settings):
        self.open_chat(settings)
        self.page.upload(shutil.copy(DOCUMENT, self.folder / FILE_NAME))

    def requests(self, path, model, also=""):
        """The numbers in the log lines of the model's requests."""
        lines = [line for line in self.kvasir.log_lines() if f" path={path} " in line and f" model={model} " in line and also in line]
        return [{name: int(value) for name, value in re.findall(r"(\w+)=(\d+)(?= )", line)} for line in lines]

    def chats(self):
        return self.requests("/v1/chat/completions", CHAT_MODEL)

    def ask(self, question):
        """The numbers of the one request that the question causes, with the answer's text and passages."""
        before = len(self.chats())
        answer = self.page.ask(question)
        self.assertTrue(answer["content"], answer)
        passages = answer["sources"][0]["document"]
        self.assertIn(QUESTIONS[question], "".join(passages))
        [request] = wait_until(lambda: self.chats()[before:], "the log line of the chat")
        self.assertLessEqual(request["generated_tokens"], ANSWER_TOKENS, "the request lacks the user's settings")
        return request | {"text": answer["content"], "passages": passages}

    def ask_again_after_a_restart(self, first):
        self.assertEqual(len(self.chats()), len(QUESTIONS))  # There were none for titles, tags, follow-ups or search queries.
        self.stop_kvasir()
        self.start_kvasir()
        self.page.new_chat()
        self.page.attach_the_upload()
        again = self.ask(FIRST_QUESTION)
        self.assertEqual((again["text"], again["prompt_tokens"]), (first["text"], first["prompt_tokens"]))
        self.assertGreater(again["disk_tokens"], 0.95 * again["prompt_tokens"])
        return again

    def report(self, turns):
        self.assertEqual([url for url in self.page.requests if not url.startswith((PAGE, "data:", "blob:"))], [])
        print(" | ".join(f"{turn['cached_tokens']:,}/{turn['prompt_tokens']:,}" for turn in turns), file=sys.stderr)

    def test_passages_are_embedded_and_reranked_and_the_instructions_stay_cached(self):
        self.open_chat_with_the_document(CONNECT + KEEP_CACHE)
        self.assertEqual([model["id"] for model in self.page.api("models")["data"]], [CHAT_MODEL])
        turns = [self.ask(question) for question in QUESTIONS]

        embeddings, rerankings = self.requests("/v1/embeddings", EMBEDDER), self.requests("/v1/rerank", RERANKER)
        self.assertGreater(sum(request["prompt_tokens"] for request in embeddings), len(pathlib.Path(DOCUMENT).read_text().split()))
        self.assertEqual(len(rerankings), len(QUESTIONS))
        self.assertEqual({request["status"] for request in embeddings + rerankings}, {200})
        for question, turn in zip(QUESTIONS, turns, strict=True):
            ranking = self.kvasir.post("/v1/rerank", {"model": RERANKER, "query": question, "documents": turn["passages"]})
            self.assertEqual([result["index"] for result in ranking["results"]], [0, 1, 2])

        self.assertLess(turns[0]["prompt_tokens"], 2000)  # The built-in tools alone have over 6,000.
        for turn in turns[1:]:
            self.assertGreater(turn["cached_tokens"], INSTRUCTION_TOKENS)
        self.report([*turns, self.ask_again_after_a_restart(turns[0])])

    def test_a_whole_file_and_the_history_are_computed_once(self):
        self.open_chat_with_the_document(CONNECT + KEEP_CACHE + WHOLE_FILES)
        turns = [self.ask(question) for question in QUESTIONS]
        for earlier, later in zip(turns, turns[1:], strict=False):
            self.assertGreaterEqual(later["cached_tokens"], earlier["prompt_tokens"])
        self.report([*turns, self.ask_again_after_a_restart(turns[0])])

    def ask_a_library(self, settings):
        """The numbers of a first question's request."""
        papers = self.folder / "papers"
        papers.mkdir()
        for name, text in PAPERS.items():
            (papers / name).write_text(text)
        self.stop_kvasir()
        self.start_kvasir("--library", papers)
        self.open_chat(CONNECT.replace(CHAT_MODEL, "documents") + settings)
        wait_until(lambda: "2 documents ready" in self.kvasir.log_text(), "the library", limit_s=600)
        self.assertTrue(self.page.ask("How many days of holiday do I get?")["content"])
        # Requests for titles and tags are not streamed.
        turn = wait_until(lambda: self.requests("/v1/chat/completions", "documents/leave.txt", " stream=true "), "the chat")[0]
        self.report([turn])
        self.assertGreater(turn["cached_tokens"], PAPER_TOKENS)
        return turn

    def test_with_its_defaults_the_document_of_a_library_is_cached(self):
        self.ask_a_library("")

    def test_with_the_guides_settings_a_first_question_to_a_library_computes_little_more_than_itself(self):
        turn = self.ask_a_library(KEEP_CACHE)
        self.assertLess(turn["prompt_tokens"] - turn["cached_tokens"], 64)


if __name__ == "__main__":
    unittest.main()
