"""Images and files as clients spell or link them: each reaches the model, or is refused or named as omitted.

Equal names of the last block mean equal tokens and pixels. The web servers are the test's own.
"""

import base64
import concurrent.futures
import contextlib
import gzip
import http.server
import pathlib
import tempfile
import threading
import unittest
import urllib.parse

from cli_harness import ProgramTest, clean_environment, wait_until
from server_harness import Router, Server
from support.images import CHAT, OPTIONS, QUESTION, noise, png, saved, url, user
from support.models import image_folder

FILE = saved(noise())
BASE64 = base64.b64encode(FILE).decode()
ANSWER = {"role": "assistant", "content": "No"}


def image(address):
    return {"type": "image_url", "image_url": {"url": address}}


def asking(part):
    return [{"role": "user", "content": [part, {"type": "text", "text": QUESTION}]}]


class Web(http.server.ThreadingHTTPServer):
    """/to?URL redirects, /loop redirects to itself, /endless never ends, and /held waits for `release`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.server.requests.append((self.path, set(self.headers)))
            path, _, target = self.path.partition("?")
            if path == "/held":
                self.server.release.wait()
            with contextlib.suppress(OSError):
                self.send_response({"/to": 302, "/loop": 307, "/gone": 404}.get(path, 200))
                self.send_header("Location", target or path)
                self.send_header("Set-Cookie", "a=b")
                if path in ("/gzip", "/mislabelled"):
                    self.send_header("Content-Encoding", "gzip" if path == "/gzip" else target)
                self.end_headers()
                self.wfile.write(b"<html>" if path == "/page" else gzip.compress(FILE + bytes(int(target)), 1) if path == "/gzip" else FILE)
                while path == "/endless":
                    self.wfile.write(bytes(1 << 20))

        def log_message(self, *_):
            pass

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Web.Handler)
        self.requests, self.release, self.host = [], threading.Event(), f"127.0.0.1:{self.server_port}"
        self.url = "http://" + self.host
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_):
        self.release.set()
        self.shutdown()
        self.server_close()


class AttachmentsTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.model = image_folder.write_folder(image_folder.load("qwen3_vl"), folder / "model")
        cls.web, cls.other = cls.enterClassContext(Web()), cls.enterClassContext(Web())
        cls.server = cls.enterClassContext(Server(cls.model, *OPTIONS, "--allowed-media-domains", cls.web.host, env=clean_environment(no_proxy="*")))
        cls.name = cls.server.chat([user(FILE, QUESTION)], max_tokens=1, kvasir=True)["kvasir"]["last_block"]

    def sees(self, messages):
        report = self.server.post(CHAT, {"messages": messages, "max_tokens": 1, "kvasir": True}, {"Authorization": "Bearer a"})["kvasir"]
        self.assertEqual((report["last_block"], report.get("omitted")), (self.name, None))

    def omits(self, messages, says, field="messages[0].content[0]"):
        status, headers, reply = self.server.request("POST", CHAT, {"messages": messages, "max_tokens": 1, "kvasir": True})
        self.assertEqual(status, 200, reply)
        (part,), log = reply["kvasir"]["omitted"], self.server.log_of(headers["X-Request-Id"])
        self.assertEqual([part["field"], headers["X-Kvasir-Omitted"], log["omitted"]], [field] * 3)
        self.assertIn(says, part["reason"])
        self.assertIn("was here", self.server.post("/apply-template", {"messages": messages})["prompt"])

    def refuses(self, messages, says):
        """As a question. Once the chat has gone on, the part is omitted."""
        status, _, reply = self.server.request("POST", CHAT, {"messages": messages, "max_tokens": 1})
        self.assertEqual((status, reply["error"]["param"]), (400, "messages[0].content[0]"))
        self.assertIn(says, reply["error"]["message"])
        self.omits([*messages, user("a")], says)

    def test_a_decision_sees_a_linked_image(self):
        question = {"type": "choice", "instructions": QUESTION, "choices": [{"value": "a"}, {"value": "b"}]}
        linked, inline = (self.server.post("/v1/decisions", {"input": asking(image(address)), "questions": [question]})["answers"]
                          for address in (self.web.url, "data:image/png;base64," + BASE64))
        self.assertEqual(linked, inline)

    def test_all_spellings_give_the_same_image(self):
        texts = [BASE64, base64.encodebytes(FILE).decode(), base64.urlsafe_b64encode(FILE).decode().rstrip("="), urllib.parse.quote(BASE64), url(FILE)]
        heads = ["", "data:image/jpg;base64,", " DATA:image/png;BASE64,", "data:;base64;name=a.png, ", "data:image/png,"]
        parts = [image(head + text) for head in heads for text in texts]
        parts += [image("data:image/png," + urllib.parse.quote(FILE)), {"type": "image", "image": url(FILE)}, {"type": "image", "base64": BASE64},
                  {"type": "file", "file": {"file_data": BASE64}}, {"type": "document", "source": {"type": "base64", "data": BASE64}}]
        for part in parts:
            with self.subTest(str(part)[:90]):
                self.sees(asking(part))
        self.sees([{"role": "user", "content": QUESTION, "images": [BASE64]}])

    def test_the_size_of_a_phones_photo_is_accepted(self):
        self.assertIn("<|image_pad|>", self.server.post("/apply-template", {"messages": [user(png((9248, 6936), 1, 0, []))]})["prompt"])

    def test_text_is_read_as_utf_8_or_by_its_mark_and_other_files_are_named(self):
        def attached(file):
            return asking({"type": "file", "file": {"file_data": base64.b64encode(file).decode()}})

        text = "Disk 2 has failed\r\n" * 9 + bytes(range(128, 256)).decode("cp1252", "ignore")
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-32"):
            prompt = self.server.post("/apply-template", {"messages": attached(text.encode(encoding))})["prompt"]
            self.assertEqual(prompt, f"<s>{text}\n{QUESTION}</s>", encoding)
        for file in (b"%PDF-1.4", gzip.compress(b"text"), bytes(range(1, 256)), b"\1\0\2\0\3\0", text.encode("utf-16-le")):
            self.refuses(attached(file), "no text")

    def test_a_declared_charset_decides_how_a_file_is_read(self):
        def attached(file, charset):
            return asking({"type": "file", "file": {"file_data": f"data:text/csv;charset={charset};base64,{base64.b64encode(file).decode()}"}})

        for text, encoding, charset in (("été", "cp1252", "Windows-1252"), ("été", "cp1252", '"ISO-8859-1"'),
                                        ("café", "utf-8", "utf-8"), ("Омск", "utf-8-sig", "windows-1251"), ("Wałęsa", "cp1250", "windows-1250"),
                                        ("朱镕基", "gbk", "GB2312"), ("①東京\\~", "cp932", "Shift_JIS"), ("東京", "iso2022_jp", "iso-2022-jp"),
                                        ("Омск", "cp1251", "windows-1251"), ("Омск", "utf-16-le", "UTF-16LE"), ("Łódź", "latin2", "iso-8859-2"),
                                        ("서울", "cp949", "ks_c_5601-1987"), ("שלום", "cp1255", "windows-1255"), ("“İş”", "cp1254", "iso-8859-9"),
                                        ("only “5 €”", "utf-8", "us-ascii")):
            prompt = self.server.post("/apply-template", {"messages": attached(text.encode(encoding), charset)})["prompt"]
            self.assertEqual(prompt, f"<s>{text}\n{QUESTION}</s>", charset)
        for charset in ("utf-8", "gbk", "gbk//IGNORE", "no-such-charset"):
            self.refuses(attached(b"number,city\n1,\xb1\xb1\xff", charset), "no text")

    def test_without_a_charset_no_encoding_is_guessed(self):
        def attached(cell, encoding):
            file = f"number,date,amount,name\n1,2026-01-05,1200.50,{cell}".encode(encoding)
            return asking({"type": "file", "file": {"file_data": base64.b64encode(file).decode()}})

        for encoding, cells in {"gbk": "北京 男 甲 A级 iPhone手机", "cp932": "東京 山田 田中 テスト さくら", "cp1251": "Омск да", "koi8-r": "Омск",
                                "cp866": "Москва", "cp949": "서울", "cp1250": "Łukasz Wałęsa", "cp1252": "Größe ação"}.items():
            for cell in cells.split():
                self.refuses(attached(cell, encoding), "name its charset")

    def test_a_host_that_no_url_can_have_is_refused(self):
        for host in (".localhost", '["localhost"]', "'localhost'", "localhost;127.0.0.1"):
            self.fails("serve", "absent.gguf", "--allowed-media-domains", host, says="is no host")

    def test_a_damaged_image_in_a_result_or_an_old_turn_becomes_a_note(self):
        call = {"role": "assistant", "tool_calls": [{"id": "c", "function": {"name": "look"}}]}
        for file, says in ((b"<html>", "not a PNG"), (FILE[:200], "damaged"), ("data:image/png;base64,?!", "base64")):
            self.omits([user(file), ANSWER, user(FILE)], says)
            self.omits([user("a"), call, {**user(FILE, file), "role": "tool"}], says, "messages[2].content[1]")
            self.omits([user("a"), call, {**user("b"), "role": "tool"}, user(file)], says, "messages[3].content[0]")
            self.server.post("/v1/messages", {"messages": [user(file), user("a")], "max_tokens": 1})  # The two are merged.
            status, _, reply = self.server.request("POST", CHAT, {"messages": [user(file), ANSWER, user(FILE[:300])]})
            self.assertEqual((status, reply["error"]["param"]), (400, "messages[2].content[0]"))

    def test_truncation_counts_images(self):
        reply = self.server.chat([user(FILE), ANSWER] * 40 + [user("a")], truncation="auto", max_tokens=1, kvasir=True)
        self.assertIn(reply["kvasir"]["image_tokens"]["total"], range(3 * 72, 14 * 72, 72))

    def test_an_allowed_image_is_fetched_in_each_protocol_without_credentials(self):
        link = self.web.url + "/to?/a.png"
        self.sees(asking(image(link)))
        self.assertEqual(self.web.requests[-1], ("/a.png", {"Host", "User-Agent", "Accept", "Accept-Encoding"}))
        block = {"type": "image", "source": {"type": "url", "url": link}}
        self.assertGreater(self.server.post("/v1/messages/count_tokens", {"messages": asking(block)})["input_tokens"], 72)
        self.assertGreater(self.server.post("/v1/kv/find", {"messages": asking(block)})["cached_tokens"]["memory"], 72)
        first = self.server.post("/v1/responses", {"input": asking({"type": "input_image", "image_url": link}), "max_output_tokens": 1})
        second = self.server.post("/v1/responses", {"input": "a", "previous_response_id": first["id"], "max_output_tokens": 1, "kvasir": True})
        self.assertEqual(second["kvasir"]["image_tokens"]["total"], 72)

    def test_a_compressed_image_is_decoded_within_the_limit(self):
        for path in ("/gzip?0", "/mislabelled?utf-8", "/mislabelled?gzip"):
            self.sees(asking(image(self.web.url + path)))
        self.refuses(asking(image(f"{self.web.url}/gzip?{32 << 20}")), "32 MiB")

    def test_no_other_host_is_asked_and_each_failure_is_named(self):
        for link, says in ((self.other.url, "--allowed-media-domains"), (f"{self.web.url}/to?{self.other.url}", "after a redirect"),
                           (f"{self.web.url}@{self.other.host}", "login"), (f"{self.web.url}/to?ftp://{self.web.host}", "HTTP"),
                           (f"file://{self.model}/config.json", "HTTP"), (self.web.url + "/loop", "5 redirects"),
                           (self.web.url + "/gone?secret", "404"), (self.web.url + "/page", "no PNG"), (self.web.url + "/endless", "32 MiB")):
            self.refuses(asking(image(link)), says)
        self.assertNotIn("secret", self.server.log_text())
        with Server(self.model, *OPTIONS) as self.server:
            self.refuses(asking(image(self.other.url)), "only with --allowed-media-domains")
        self.assertEqual(self.other.requests, [])
        self.fails("serve", str(self.model), "--allowed-media-domains", self.web.url, says="without a scheme")

    def test_other_requests_are_served_while_a_host_is_silent(self):
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            held = [pool.submit(self.server.chat, asking(image(self.web.url + "/held")), max_tokens=1) for _ in range(4)]
            wait_until(lambda: [path for path, _ in self.web.requests].count("/held") == 4, "the fetches")
            self.sees(asking(image(self.web.url + "/a.png")))
            self.web.release.set()
            self.assertEqual([reply.result()["usage"]["completion_tokens"] for reply in held], [1] * 4)

    def test_a_key_beyond_its_limits_fetches_nothing(self):
        keys = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), "keys")
        keys.write_text('"one" max-requests=1\n"spent" tokens-per-minute=1\n')
        for is_routed in (False, True):
            web, limits = self.enterContext(Web()), ("--api-key-file", keys)
            door = self.enterContext(Server(self.model, *OPTIONS, "--allowed-media-domains", web.host, *(() if is_routed else limits),
                                            env=clean_environment(no_proxy="*")))
            door = self.enterContext(Router(door.url, *limits)) if is_routed else door
            body, plain = {"messages": asking(image(web.url + "/held")), "max_tokens": 1}, {"messages": [user("a" * 99)], "max_tokens": 1}
            door.post(CHAT, plain, {"X-Api-Key": "spent"})
            with concurrent.futures.ThreadPoolExecutor() as pool:
                held = pool.submit(door.post, CHAT, body, {"X-Api-Key": "one"})
                wait_until(lambda web=web: web.requests, "the fetch")
                for who in ("one", "spent"):
                    for path in (CHAT, "/tokenize", "/v1/kv/find", "/v1/messages/count_tokens"):
                        self.assertEqual(door.request("POST", path, body, {"X-Api-Key": who})[0], 429, path)
                    door.post("/tokenize", plain, {"X-Api-Key": who})
                web.release.set()
                self.assertEqual((held.result()["usage"]["completion_tokens"], len(web.requests)), (1, 1))
            for path in ("/tokenize", CHAT):  # Each gives its place back.
                door.post(path, body, {"X-Api-Key": "one"})

    def test_a_stopping_server_answers_a_request_that_still_fetches(self):
        web = self.enterContext(Web())
        server = self.enterContext(Server(self.model, *OPTIONS, "--allowed-media-domains", web.host, env=clean_environment(no_proxy="*")))
        with concurrent.futures.ThreadPoolExecutor() as pool:
            reply = pool.submit(server.request, "POST", CHAT, {"messages": [user(web.url + "/held?1", web.url + "/held?2")]})
            wait_until(lambda: web.requests, "the fetch")
            server.terminate()
            self.assertEqual((reply.result()[0], server.process.wait()), (503, 0))


if __name__ == "__main__":
    unittest.main()
