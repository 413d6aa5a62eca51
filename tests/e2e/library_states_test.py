"""A library never answers from an old text or another document, whatever happens to its files and disks."""

import concurrent.futures
import json
import os
import pathlib
import re
import shutil
import unittest

from cli_harness import BINARY, ROOT, clean_environment, kvasir, wait_until
from server_harness import Stream
from support.groups import ANN, RIVAL, ask
from support.launcher import Service
from support.library_case import DOCUMENTS, LibraryCase, documents, states, user, wait_for_library
from support.ports import free_port
from support.prompt_case import status_of
from support.route_harness import key

FILE_SYSTEM = f"{ROOT}/build/release/tests/libcluster_file_system.so"  # Build that target first.


def shown(door, question, model="kb", who=""):
    """The prompt that the model would get, or the refusal."""
    status, _, reply = door.request("POST", "/apply-template", {"model": model, "messages": user(question)}, key(who))
    return reply["prompt"] if status == 200 else f"{status} {reply['error']['message']}"


def answer(door, question, **more):
    """The first reply that is no 503, which a slow machine may give for a while."""
    return wait_until(lambda: not (reply := shown(door, question, **more)).startswith("503") and reply, "an answer")


def health(door, who=""):
    return " ".join(door.request("GET", "/health", headers=key(who))[2].get("prompts", []))


class StatesCase(LibraryCase):
    def setUp(self):
        super().setUp()
        self.work = pathlib.Path(self.folder)
        self.hangs = pathlib.Path(self.write("hangs"))
        # A converter that copies its input. With HANG it first waits while that file exists.
        os.chmod(self.write("pandoc", "#!/bin/sh", '[ "$1" = --version ] && echo pandoc 3.12 && exit', "text=$(cat)",
                            f"case $text in *HANG*) while [ -e {self.hangs} ]; do sleep 0.05; done;; esac", 'echo "$text"'), 0o755)
        self.env = clean_environment(PATH=f"{self.folder}:{os.environ['PATH']}")

    def keeps(self, words):
        """A file that vanishes meanwhile has nothing."""
        def has_them(path):
            try:
                return words.encode() in path.read_bytes()
            except OSError:
                return False
        return any(has_them(pathlib.Path(folder, name)) for folder, _, names in os.walk(self.work / "kv/prompts") for name in names)


class ChangesTest(StatesCase):
    def test_the_next_request_sees_a_change_of_which_no_scan_knows(self):
        # The kernel tells the folder nothing of a write through this link, as with another machine's on a share.
        os.link(self.root / "hr/leave.txt", outside := self.work / "link")
        server = self.server(*self.library())
        wait_for_library(server)
        for count in range(1, 4):
            outside.write_text(content := "Holidays: " + "many " * count + "days.")
            self.assertIn(content, answer(server, "Holidays?"))
        outside.write_text("Holidays are over.")
        self.assertEqual(wait_until(lambda: documents(server, model="kb/hr/leave.txt").get("data"), "the text")[0]["text"], "Holidays are over.")
        os.utime(self.root / "hr/pay.md")
        self.assertIn(DOCUMENTS["hr/pay.md"], answer(server, "Salaries?"))
        self.put("new.txt", "Quokkas")
        self.assertIn("Quokkas", answer(server, "?", model="kb/new.txt"))
        (self.root / "hr/pay.md").unlink()
        self.assertIn("No document of the library matches", answer(server, "Salaries?"))

    def test_questions_wait_for_a_slow_conversion_of_their_own_document_only(self):
        self.put("boiler.html", "The old boiler")
        server = self.server(*self.library(), env=self.env)
        wait_for_library(server, count=4)
        self.put("boiler.html", "HANG: the new boiler")
        with concurrent.futures.ThreadPoolExecutor(12) as pool:  # More than the server has workers.
            refusals = [pool.submit(shown, server, "The boiler, or holidays and its boiler?") for _ in range(12)]
            wait_until(lambda: states(server)["boiler.html"] == "reading", "the state")
            self.assert_answers_from(server, "", "hr/pay.md")
            self.assertEqual({one.result() for one in refusals}, {"503 The library 'kb' cannot answer now: it is still reading boiler.html"})
        wait_until(lambda: "kb has been converting boiler.html" in health(server), "the word in /health")
        self.hangs.unlink()
        self.assertIn("the new boiler", answer(server, "The boiler?"))
        wait_until(lambda: not health(server), "the end of the trouble")

    def test_a_missing_converter_is_named(self):
        (self.work / "pandoc").unlink()
        self.put("boiler.html", "Boiler")
        server = self.server(*self.library(), env=self.env | {"PATH": self.folder})
        wait_until(lambda: "install the package pandoc" in health(server), "the word in /health")
        self.assertIn("kb lacks a converter; install the package pandoc", server.log_text())
        self.assertIn(DOCUMENTS["hr/pay.md"], answer(server, "Salaries?"))

    def test_a_job_waits_for_new_files_and_mixes_no_texts_of_a_document(self):
        server = self.server(*self.library(), env=self.env)
        wait_for_library(server)

        def job(*questions):
            rows = (json.dumps({"custom_id": str(number), "body": {"model": "kb", "messages": user(question), "max_tokens": 1}})
                    for number, question in enumerate(questions))
            return "batch", "-i", self.write("in.jsonl", *rows), "-o", self.work / "out.jsonl", "--url", server.url

        self.put("boiler.html", "HANG boiler")
        wait_until(lambda: "boiler.html" in states(server), "the file")
        status, headers, _ = server.request("POST", "/v1/chat/completions", {"model": "kb", "messages": user("Boiler?"), "timeout_s": 0.1}, {"X-Kvasir-Batch": "1"})
        self.assertEqual((status, headers["X-Kvasir-Document"]), (503, "unread"))
        self.hangs.unlink()
        self.works(*job("Boiler?"))
        self.put("hr/pay.md", "Salaries have risen.")
        self.works(*job("Boiler?", "Salaries?", "The boiler?"))
        results = [json.loads(line)["response"]["body"]["model"] for line in (self.work / "out.jsonl").read_text().splitlines()]
        self.assertEqual(results, ["kb/boiler.html", "kb/hr/pay.md", "kb/boiler.html"])
        self.put("hr/pay.md", "Salaries have risen again.")
        result = kvasir(*job("Boiler?", "Salaries?", "The boiler?", "Salaries?"))
        self.assertEqual((result.returncode, len((self.work / "out.jsonl").read_text().splitlines())), (2, 3))
        self.assertIn("a document of the library has changed", result.stderr.decode())

    def test_a_stream_fails_over_with_the_text_that_it_began_with_until_a_clear(self):
        servers = [self.server(*self.library(), context=60000) for _ in range(2)]
        for server in servers:
            wait_for_library(server)
        router = self.router(*(one.url for one in servers))
        endless = {"name": "numbers", "schema": {"type": "array", "items": {"enum": [1, 22, 333]}, "minItems": 20000}}
        body = {"model": "kb", "messages": user("Holidays?"), "response_format": {"type": "json_schema", "json_schema": endless}}
        with Stream(router, "/v1/chat/completions", body) as stream:
            self.assertEqual(stream.open(), 200)
            events = stream.events()
            next(events)
            first, second = sorted(servers, key=router.requests_of, reverse=True)
            (self.root / "hr/leave.txt").unlink()
            self.assertNotIn("hr/leave.txt", answer(second, "Holidays?"))
            first.process.kill()
            # A server continues an answer only if its prompt has the digest that the first server told.
            while not router.metrics()["kvasir_route_continued_total"]:
                self.assertEqual({next(events)["model"] for _ in range(200)}, {"kb/hr/leave.txt"})
            self.assertEqual(second.post("/v1/kv/clear", {"model": "kb"})["not_reached"], [])
            self.assertIn("a clear has erased", next(event for event in events if "error" in event)["error"]["message"])

    def test_the_servers_own_log_is_no_document(self):
        log, port = self.root / "log.txt", free_port()
        command = [BINARY, "serve", f"{self.models}/dense.gguf", "--port", port, "--kv-memory", "64M", *self.library()]
        self.enterContext(Service(["sh", "-c", f'echo begun; exec "$@" > {log} 2>&1', "sh", *command], "begun", env=self.env))
        counts = wait_until(lambda: log.exists() and re.search(r"kb has (\d+) documents ready, 0 waiting and (\d+) file", log.read_text()), "the library")
        self.assertEqual(counts.groups(), ("3", "0"))


class DisksTest(StatesCase):
    def test_a_hanging_share_refuses_its_own_requests_and_delays_no_other_library(self):
        share = self.work / "share"
        share.mkdir()
        self.write("share/boiler.txt", "Boiler")
        config = self.library("cache = team", "[prompt sales]", "folder = share", "cache = rivals")
        server = self.server(*self.keys, *config, env=self.env | {"LD_PRELOAD": FILE_SYSTEM, "KVASIR_TEST_HANG": str(share)})
        self.assertIn("Boiler", answer(server, "?", model="sales/boiler.txt", who=RIVAL))
        hang = pathlib.Path(self.write("share.hangs"))
        self.assertRegex(shown(server, "Boiler?", "sales", RIVAL), "^503.*the disk does not answer")
        wait_until(lambda: f"sales hangs: {share}" in health(server, RIVAL), "the word in /health")
        self.assertNotIn("sales", health(server, ANN))
        self.put("hr/pay.md", "Salaries have risen.")
        self.assertIn("Salaries have risen.", answer(server, "Salaries?", who=ANN))
        hang.unlink()
        self.assertIn("Document: boiler.txt", answer(server, "Boiler?", model="sales", who=RIVAL))

    def test_a_file_that_its_disk_cannot_open_or_read_keeps_its_questions_and_its_text(self):
        page = self.put("boiler.html", "Boilers and salaries").resolve()
        options = self.library()
        env = self.env | {"LD_PRELOAD": FILE_SYSTEM, "KVASIR_TEST_FAULT": str(page)}
        question = "Boilers and salaries?"
        for call in ("read", "open"):
            fault = pathlib.Path(f"{page}.{call}")
            with self.server(*options, disk="kv", env=env) as server:
                self.assertIn("Document: boiler.html", answer(server, question))
                fault.touch()
                os.utime(page)
                self.assertRegex(shown(server, question), "^503", call)
                wait_until(lambda server=server: re.search("boiler.html.*Input/output error", health(server)), "the word in /health")
                self.assertIn("Document: hr/leave.txt", answer(server, "Holidays?"))
            with self.server(*options, disk="kv", env=env) as server:
                wait_until(lambda server=server: re.match("503.*boiler.html.*Input/output error", shown(server, question)), "the cause")
                self.assertTrue(self.keeps("Boilers and salaries"))
                fault.unlink()
                self.assertIn("Document: boiler.html", answer(server, question))

    def test_a_start_without_the_disk_answers_and_erases_nothing_but_a_clear_does(self):
        for point in (self.root, self.root / "hr"):
            with self.subTest(point.name):
                self.put("hr/boiler.html", "The old boiler")
                mounts = self.write("mounts", f"2 1 8:1 / {os.path.realpath(point)} rw", "")
                env = self.env | {"LD_PRELOAD": FILE_SYSTEM, "KVASIR_TEST_MOUNTS": mounts, "XDG_STATE_HOME": f"{self.folder}/state-{point.name}"}
                with self.server(*self.library(), disk="kv", env=env) as server:
                    self.assertIn("The old boiler", answer(server, "Boiler?"))
                self.write("mounts")
                shutil.rmtree(point)
                with self.server(*self.library(), disk="kv", env=env) as server:
                    wait_until(lambda server=server: "unmounted" in health(server), "the word in /health")
                    self.assertRegex(shown(server, "Boiler?"), "^503.*unmounted.*gone for good, delete")
                    self.assertTrue(self.keeps("The old boiler"))
                    self.assertEqual(server.post("/v1/kv/clear", {"model": "kb"})["not_reached"], [])
                    self.assertFalse(self.keeps("The old boiler"))

    def test_servers_with_one_disk_erase_only_the_texts_of_a_folder_that_was_deleted(self):
        def start(name):
            (self.work / name).mkdir()
            self.write(f"{name}/a.html", f"The text of {name}")
            server = self.server("--library", self.work / name, disk="kv", env=self.env)
            answer(server, "Text?", model="documents")
            return server

        self.stop(start("deleted"))
        self.stop(start("resting"))
        running = [start("one"), start("two")]
        shutil.rmtree(self.work / "deleted")
        wait_until(lambda: not self.keeps("The text of deleted"), "the erasure")
        for server, name in zip(running, ("one", "two"), strict=True):
            self.write(f"{name}/a.html", f"The new text of {name}")
            self.assertIn("The new text", answer(server, "Text?", model="documents"))
        self.assertEqual([self.keeps(f"text of {name}") for name in ("resting", "one", "two")], [True] * 3)

    def test_the_texts_count_towards_the_size_of_the_disk_cache(self):
        for number in range(6):
            self.put(f"{number}.html", f"{number} " + "and so on\n\n" * 30_000)
        server = self.server(*self.library(), disk="kv,2M", env=self.env)
        answer(server, "Salaries?")

        def limit():
            return server.metrics()['kvasir_store_limit_bytes{store="disk"}']

        kept = sum(path.stat().st_size for path in (self.work / "kv/prompts").rglob("*") if path.is_file())
        self.assertTrue(2**19 < kept <= 2**20, kept)
        wait_until(lambda: limit() <= 2**21 - kept, "the smaller limit for KV")
        self.assertEqual((status_of(server, "", model="kb/5.html"), ask(server, "", user("Routers?"), model="kb")["model"]), (200, "kb/it/wifi.TXT"))


if __name__ == "__main__":
    unittest.main()
