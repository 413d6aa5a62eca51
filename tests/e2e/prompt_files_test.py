"""The files of named prompts: no answer comes from a wrong text, and a file that hangs delays nothing else."""

import base64
import pathlib
import re
import signal
import unittest

from cli_harness import BINARY, ROOT, clean_environment, kvasir, make_certificate, wait_until
from server_harness import Router, Server
from support.groups import ANN, LONER, RIVAL, ask
from support.launcher import Service
from support.prompt_case import HANDBOOK, QUESTION, PromptCase, prompts, status_of, wait_until_ready
from support.route_harness import key
from support.states import text
import hybrid_model

FILE_SYSTEM = f"{ROOT}/build/release/tests/libcluster_file_system.so"  # Build that target first.


def refusal(door):
    status, _, reply = door.request("POST", "/v1/chat/completions", {"model": "handbook", "messages": QUESTION, "max_tokens": 1}, key(ANN))
    return reply["error"]["message"] if status == 503 else ""


def health(door, who):
    return " ".join(door.request("GET", "/health", headers=key(who))[2].get("prompts", []))


class WrongFilesTest(PromptCase):
    def test_each_fault_gets_503_with_its_cause_until_it_is_fixed(self):
        config = self.config("cache = team")
        single, parent = self.server(*self.keys, *config), self.server(f"{self.models}/deeper.gguf", *self.keys, *config)
        doors = (single, parent, self.router(single.url), self.router(parent.url))
        file = pathlib.Path(self.folder, "handbook.md")
        for count, (content, cause) in enumerate(((None, "No such file"), ("\f\u00a0\u200b\n".encode(), "empty"),
                                                  ("5 €".encode("cp1252"), "UTF-8"), (text("huge", 5000).encode(), "context has only"))):
            file.unlink()
            if content is not None:
                file.write_bytes(content)
            for door in (single, parent):
                wait_until(lambda door=door, cause=cause: cause in health(door, ANN), cause)
                for outsider in (RIVAL, "no-key"):
                    self.assertEqual(health(door, outsider), "a prompt fails; ask with a key that may use it to see why")
            for door in doors:
                self.assertIn(cause, refusal(door))
                ask(door, ANN, QUESTION, model="dense")
                self.assertEqual(prompts(door, ANN)["handbook"]["state"], "failed")
                self.assertEqual(status_of(door, RIVAL), 404)
                self.assertNotIn("system", door.post("/api/show", {"model": "handbook"}, key(ANN)))
            newer = text("newer", 900 + count)
            self.write("handbook.md", newer)
            for door in doors:
                wait_until_ready(door, ANN, newer)
                self.assert_shares(door, ANN, newer)
            self.assertEqual([health(single, ANN), health(parent, ANN)], ["", ""])

    def test_a_router_asks_another_server_and_does_not_blame_the_first(self):
        broken = self.server(*self.keys, *self.config())
        good = self.server(*self.keys, "--config", self.write("other.ini", "[prompt handbook]", f"file = {self.write('copy', HANDBOOK)}"))
        router = self.router(broken.url, good.url, "--policy", "round-robin")
        self.write("handbook.md", " ")
        wait_until(lambda: refusal(broken), "the refusal")
        self.assertEqual([status_of(router, ANN) for _ in range(8)], [200] * 8)
        self.assertGreater(router.requests_of(broken), 0)
        self.assertEqual(router.metrics(key(ANN))[f'kvasir_route_failures_total{{engine="{broken.url}"}}'], 0)

    def test_pictures_are_named_in_a_warning_and_in_a_refusal(self):
        def document(size):
            return f"Write data:image/png;base64,DATA.\n\n![](data:image/png;base64,{base64.b64encode(bytes(size)).decode()})\n"

        named = f"1 picture in base64 ({self.folder}/handbook.md:3)"
        for more in ((), (f"{self.models}/deeper.gguf",)):
            server = self.server(*more, *self.config(content=document(300)))
            self.assertIn(f"warning: the prompt handbook has {named}", server.log_text())
            self.write("handbook.md", document(6000))
            cause = wait_until(lambda server=server: refusal(server), "the refusal")
            self.assertIn(named, cause)
            self.assertNotIn("--ctx", cause)

    def test_a_template_that_does_more_than_trim_the_text_gets_a_warning(self):
        template = self.write("template", hybrid_model.TEMPLATE.replace("m.content", "m.content.replace('/think', '') | trim"))
        server = self.server("--chat-template", template, *self.config(content="\n\fLaptops:\n\fexample.com/laptops\u00a0\n"))
        wait_until(lambda: "handbook is ready" in server.log_text(), "the prompt")
        self.assertNotIn("warning", server.log_text())
        self.write("handbook.md", "\nLaptops:\nexample.com/thinkpad\nPhones")
        wait_until(lambda: "the chat template changes line 3 of the prompt handbook" in server.log_text(), "the warning")

    def test_a_relative_path_begins_at_the_configuration_file(self):
        config = self.write("c.ini", "[prompt handbook]", "file = README.md")
        result = kvasir("serve", f"{self.models}/dense.gguf", "--port", "0", "--config", config, timeout=60)
        self.assertRegex(result.stderr.decode(), f"{self.folder}/README.md.*write its whole path")
        self.write("README.md", "Rule 1")
        self.assertEqual(self.server("--config", config).post("/api/show", {"model": "handbook"})["system"], "Rule 1")


class HangingFilesTest(PromptCase):
    def setUp(self):
        super().setUp()
        self.share = pathlib.Path(self.folder, "share")
        self.share.mkdir()
        self.hang = pathlib.Path(f"{self.share}.hangs")
        self.variables = {"LD_PRELOAD": FILE_SYSTEM, "KVASIR_TEST_HANG": str(self.share)}
        self.sections = self.write("c.ini", "[prompt handbook]", f"file = {self.write('share/handbook.md', HANDBOOK)}",
                                   "[prompt local]", f"file = {self.write('local.md', 'old')}")

    def serve(self, *args):
        return self.enterContext(Server(f"{self.models}/dense.gguf", *args, *self.keys, "--config", self.sections, "--kv-memory", "64M",
                                        "--ctx", 4096, "--threads", 1, "--kv-disk", "off", env=clean_environment(**self.variables)))

    def assert_key_ends(self, who, *doors):
        lines = pathlib.Path(self.keys[1]).read_text(encoding="utf-8").splitlines()
        self.write_keys("keys", *(line for line in lines if who not in line))
        for door in doors:
            wait_until(lambda door=door: door.request("GET", "/v1/models", headers=key(who))[0] == 401, "the end of the key")

    def test_the_text_stays_and_keys_other_prompts_loads_and_signals_go_on(self):
        doors = (self.serve(), self.serve(f"{self.models}/deeper.gguf"))
        self.hang.touch()
        for door in doors:
            wait_until(lambda door=door: f"{self.share}/handbook.md hangs" in health(door, ANN), "the word in /health")
            self.assertIn(f"{self.share}/handbook.md hangs", door.log_text())
        self.assert_key_ends(RIVAL, *doors)
        self.write("local.md", "new")
        for door in doors:
            wait_until(lambda door=door: door.post("/api/show", {"model": "local"}, key(ANN))["system"] == "new", "the other prompt")
            self.assertIn(HANDBOOK, door.post("/apply-template", {"model": "handbook", "messages": QUESTION}, key(ANN))["prompt"])
            self.assertEqual(status_of(door, ANN), 200)
            self.assertEqual(door.kill(signal.SIGTERM), 0)

    def test_a_start_names_the_file_and_goes_on_without_the_prompt(self):
        self.hang.touch()
        doors = (self.serve(), self.serve(f"{self.models}/deeper.gguf"))
        for door in doors:
            self.assertIn(f"{self.share}/handbook.md hangs", door.log_text())
            self.assertIn("hangs", refusal(door))
            wait_until(lambda door=door: status_of(door, ANN, model="local") == 200, "the other prompt")
        self.hang.unlink()
        for door in doors:
            wait_until(lambda door=door: status_of(door, ANN) == 200 and not health(door, ANN), "the prompt")

    def test_a_routers_files_delay_neither_its_keys_nor_its_stop(self):
        server = self.server()
        authority, _ = make_certificate(self.share, "localhost")
        engines = self.write("share/engines", server.url)
        router = self.enterContext(Router("--engines", engines, "--server-ca", authority, *self.keys, environment=self.variables))
        self.hang.touch()
        wait_until(lambda: all(f"{path} hangs" in router.log_text() for path in (engines, authority)), "the warnings")
        self.assert_key_ends(LONER, router)
        ask(router, ANN, QUESTION)
        self.assertEqual(router.kill(signal.SIGTERM), 0)

    def test_a_start_that_needs_a_file_names_it_and_can_be_stopped(self):
        certificate, secret = make_certificate(self.share, "localhost")
        model, file = f"{self.models}/dense.gguf", self.write("share/file", "a" * 31 + "1")
        self.hang.touch()
        commands = (["serve", model, "--tls-cert", certificate, "--tls-key", secret], ["serve", model, "--api-key-file", file],
                    ["route", "--engines", file], ["store", "--store-password-file", file])
        services = [self.enterContext(Service([BINARY, *words], env=clean_environment(**self.variables))) for words in commands]
        for words, service in zip(commands, services, strict=True):
            with self.subTest(words):
                wait_until(lambda service=service: re.search(rf"{self.share}/\S+ hangs", service.log_text()), "the warning")
                self.assertIn(service.kill(signal.SIGTERM), (0, -signal.SIGTERM))


if __name__ == "__main__":
    unittest.main()
