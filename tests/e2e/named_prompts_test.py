"""Named prompts. The judge of each answer is a request that sends the text itself."""

import gzip
import json
import os
import pathlib
import re
import signal
import unittest

import anthropic
import openai
from cli_harness import BINARY, clean_environment, kvasir, wait_until
from server_harness import Server, Stream
from support.groups import ANN, BEN, LONER, MEMBERS, RIVAL, ask, chat
from support.launcher import Service
from support.ports import free_port
from support.prompt_case import HANDBOOK, QUESTION, PromptCase, prompts, status_of, wait_until_ready
from support.route_harness import key
from support.states import message, text

FORGED = {"X-Kvasir-Router": "0", "X-Kvasir-Prompts": "1", "X-Kvasir-Client": "a" * 64, "X-Kvasir-Group": "team", "X-Kvasir-Key": "router"}


class OneServerTest(PromptCase):
    def test_the_first_question_of_each_member_finds_the_text_also_after_a_restart(self):
        for self.base in ("dense", "hybrid", "windows"):
            for computes in (True, False):
                with self.subTest(self.base, computes=computes):
                    server = self.server(*self.keys, *self.config("cache = team"), model=self.base, disk="kv")
                    wait_until_ready(server, ANN)
                    self.assertIn("the prompt handbook is ready", server.log_text())
                    metrics = server.request("GET", "/metrics", headers=key(ANN))[2]
                    self.assertEqual("\nkvasir_engine_cached_tokens_total 0\n" in metrics, computes)
                    self.assert_shares(server, ANN, own=[message("system", "Be brief.")])
                    self.assert_shares(server, MEMBERS[-1])
                    self.stop(server)

    def test_every_protocol_lists_and_answers_it(self):
        server = self.server(*self.config())
        wait_until_ready(server, "")
        count = ask(server, "", chat("Why?", HANDBOOK), no_store=True)["usage"]["prompt_tokens"]
        client = self.enterContext(openai.OpenAI(base_url=server.url + "/v1", api_key="x"))
        claude = self.enterContext(anthropic.Anthropic(base_url=server.url, api_key="x"))
        for listed in (client.models.list(), claude.models.list()):
            self.assertEqual([model.id for model in listed], ["dense", "handbook"])
        response = client.responses.create(model="handbook", input="Why?", max_output_tokens=16)
        self.assertEqual((response.model, response.usage.input_tokens), ("handbook", count))
        self.assertEqual(claude.messages.count_tokens(model="handbook", messages=QUESTION).input_tokens, count)
        self.assertEqual(claude.messages.create(model="handbook", messages=QUESTION, max_tokens=1).model, "handbook")
        self.assertIn("handbook", json.dumps(server.request("GET", "/api/tags")[2]))
        self.assertEqual(server.post("/api/show", {"model": "handbook"})["system"], HANDBOOK)
        generated = server.post("/api/generate", {"model": "handbook:latest", "prompt": "Why?", "stream": False, "options": {"num_predict": 1}})
        self.assertEqual((generated["model"], generated["prompt_eval_count"]), ("handbook:latest", count))
        for prompt, most_tokens in (("And?", count + 60), (text("long", 2000), 4096), (text("longer", 2000), 4096)):
            generated = server.post("/api/generate", {"model": "handbook", "prompt": prompt, "context": generated["context"],
                                                      "stream": False, "options": {"num_predict": 1}})
            self.assertLess(generated["prompt_eval_count"], most_tokens)
            self.assertEqual(server.post("/detokenize", {"tokens": generated["context"]})["content"].count(HANDBOOK), 1)
        self.assertRegex(self.works("ps", "--url", server.url).stdout.decode(), rf"handbook +dense +{len(HANDBOOK)} +ready, pinned")
        for path, body in (("/v1/completions", {"prompt": "a"}), ("/infill", {"input_prefix": "a"}), ("/v1/embeddings", {"input": "a"}),
                           ("/api/generate", {"prompt": "a", "raw": True}),
                           ("/api/generate", {"prompt": "a", "template": "{{ .Prompt }}"})):
            self.assertEqual(status_of(server, "", path, **body), 400, path)
        self.assertEqual(status_of(server, "", model="handbok"), 404)

    def test_a_client_that_sends_the_text_back_does_not_get_it_twice(self):
        content = f" {text('long', 2500)}\n"  # Twice is more than the context.
        server = self.server(*self.config(content=content))

        def shown(*systems, model="handbook"):
            messages = [*(message("system", one) for one in systems), *QUESTION]
            return server.post("/apply-template", {"model": model, "messages": messages})["prompt"]

        for sent, own in ((content, ()), (f"\n{content.strip()}\u00a0", ()), (content.strip() + " \r\n\nBe brief.", ("Be brief.",)),
                          (content.strip() + " More.", (content.strip() + " More.",))):
            self.assertEqual(shown(sent, "Second"), shown(content, *own, "Second", model="dense"))
        count = ask(server, "", QUESTION, model="handbook")["usage"]["prompt_tokens"]
        self.assertEqual([server.post("/v1/messages/count_tokens", {"model": "handbook", "system": content, "messages": QUESTION})["input_tokens"],
                          server.post("/v1/responses", {"model": "handbook", "instructions": content, "input": "Why?",
                                                        "max_output_tokens": 16})["usage"]["input_tokens"],
                          server.post("/api/generate", {"model": "handbook", "system": content, "prompt": "Why?", "stream": False,
                                                        "options": {"num_predict": 1}})["prompt_eval_count"]], [count] * 3)

    def test_only_members_see_it_whatever_headers_others_send(self):
        server = self.server(*self.keys, *self.config("cache = team", "[prompt all]", f"file = {self.folder}/handbook.md"))
        self.assertEqual(list(prompts(server, ANN)), ["handbook", "all"])
        for who in (LONER, RIVAL):
            for headers in ({}, FORGED):
                self.assertEqual(list(prompts(server, who, **headers)), ["all"])
                self.assertEqual(status_of(server, who, headers=headers), 404)
            for path in ("/api/show", "/apply-template", "/tokenize", "/v1/kv/find", "/v1/messages/count_tokens"):
                self.assertEqual(status_of(server, who, path), 404, path)
            self.assertEqual(status_of(server, who, model="all"), 200)

    def test_others_are_told_about_groups_but_not_whether_it_exists(self):
        server = self.server(*self.keys, *self.config("cache = team"))
        hidden, unknown = (server.request("POST", "/v1/chat/completions", {"model": name, "messages": QUESTION}, key(RIVAL))[2]["error"]["message"]
                           for name in ("handbook", "handbok"))
        self.assertIn("needs a key with that group's cache=", hidden)
        self.assertEqual(hidden.replace("handbook", "handbok"), unknown)

    def test_a_reload_warns_of_a_group_without_keys(self):
        server = self.server(*self.keys, *self.config("cache = rivals"))
        self.write_keys("keys", ANN)
        wait_until(lambda: re.search("the next start will fail: .*cache=rivals", server.log_text()), "the warning")

    def test_truncation_spares_the_text(self):
        content = text("long", 3000)
        server = self.server(*self.config(content=content))
        wait_until_ready(server, "", content)
        long_chat = [message("user", text(1, 900)), message("assistant", "a"), message("user", text(2, 2000))]
        server.post("/api/chat", {"model": "handbook", "messages": long_chat, "stream": False, "options": {"num_predict": 1}})
        self.assertGreaterEqual(server.request("GET", "/v1/requests")[2]["recent"][0]["cached_tokens"], len(content) - 16)
        self.assertEqual(status_of(server, "", messages=long_chat, truncate_prompt_tokens=2000), 400)

    def test_it_is_prefilled_again_after_a_new_text(self):
        server = self.server(*self.keys, *self.config("cache = team"))
        wait_until_ready(server, ANN)
        newer = text("newer", 900)
        self.write("handbook.md", newer)
        wait_until_ready(server, ANN, newer)
        self.assert_shares(server, ANN, newer)

    def test_the_advised_memory_pins_it_against_other_keys(self):
        def serve(memory):
            return self.enterContext(Server(f"{self.models}/dense.gguf", "--ctx", 2048, "--threads", 1, "--kv-disk", "off",
                                            "--kv-memory", memory, *self.keys, *self.config("cache = team")))

        token_bytes = int(re.search(r"(\d+) bytes a token", self.server().output())[1])
        small = serve(2200 * token_bytes)
        advised = wait_until(lambda: re.search(r"to keep all, give --kv-memory (\d+M)", small.log_text()), "the advice")[1]
        server = serve(advised)
        wait_until_ready(server, ANN)
        self.assertTrue(prompts(server, ANN)["handbook"]["pinned"])
        for seed in range(2 * (int(advised[:-1]) << 20) // token_bytes // 1900 + 1):
            ask(server, RIVAL, chat("Why?", text(seed, 1900)), max_tokens=1)
        self.assert_shares(server, ANN)

    def test_files_are_joined_as_people_save_them(self):
        folder = pathlib.Path(self.folder)
        (folder / "a").write_bytes("Grüße\r\naus Köln".encode("utf-16"))
        (folder / "b").write_bytes(gzip.compress(b"\xef\xbb\xbfRule 1\n"))
        server = self.server("--config", self.write("c.ini", "[prompt My.Rules]", f'file = ["{folder}/a", "{folder}/b"]'))
        self.assertEqual(server.post("/api/show", {"model": "My.Rules"})["system"], "Grüße\naus Köln\nRule 1\n")

    def test_a_mistake_stops_the_start(self):
        good, model = f"file = {self.write('good', 'Hi')}", f"{self.models}/dense.gguf"
        for lines, says in ((["file = /no/such"], "/no/such"), ([f"file = {self.write('empty', ' ')}"], "empty"), ([f"file = {model}"], model),
                            ([], "add file"), ([good, "cache = taem"], "cache=taem"), ([good, 'cache = ""'], "one name"),
                            ([good, "group = team"], "unknown key"), ([good, "model = nothing"], "nothing"),
                            ([good, "[prompt dense]", good], "has this name"),
                            ([f"file = {self.write('long', text(1, 505))}"], "context has only 512")):
            for more in ([], [f"{self.models}/deeper.gguf"]):
                with self.subTest(lines, more=more):
                    result = kvasir("serve", model, *more, "--port", "0", "--ctx", "512", "--kv-disk", "off", *self.keys,
                                    "--config", self.write("c.ini", "[prompt handbook]", *lines), timeout=60)
                    self.assertEqual(result.returncode, 2)
                    self.assertRegex(result.stderr.decode(), rf"c\.ini:\d+: .*{re.escape(says)}")

    def test_stages_keep_it_too(self):
        stage = self.enterContext(Service([BINARY, "stage", f"{self.models}/deeper.gguf", "--listen", f"127.0.0.1:{free_port()}", "--threads", 1],
                                          r"waiting for a server at \S+:(?P<port>\d+)", env=clean_environment()))
        self.base = "deeper"
        server = self.server(*self.config(), "--stages", f"127.0.0.1:{stage.port}", model="deeper")
        wait_until_ready(server, "")
        self.assert_shares(server, "")


class SeveralModelsTest(PromptCase):
    base = "deeper"

    def parent(self, *args):
        return self.server(f"{self.models}/deeper.gguf", *self.keys, *self.config("cache = team", "model = deeper"), *args, disk="kv")

    def test_the_start_loads_its_model_and_only_members_can_use_it(self):
        parent = self.parent()
        wait_until_ready(parent, ANN)
        self.assert_shares(parent, BEN)
        self.assertEqual((prompts(parent, RIVAL, **FORGED), status_of(parent, RIVAL, headers=FORGED)), ({}, 404))
        self.assertEqual([status_of(parent, who, "/v1/kv/clear", all_salts=True) for who in (ANN, RIVAL)], [403, 404])

    def test_a_new_text_displaces_no_model_and_neither_does_a_failed_prompt(self):
        parent = self.parent("--models-max", 1)
        wait_until_ready(parent, ANN)
        ask(parent, ANN, QUESTION, model="dense")
        newer = text("newer", 900)
        self.write("handbook.md", newer)
        wait_until(lambda: "when deeper is next loaded" in parent.log_text(), "the notice")
        self.write("handbook.md", " ")
        wait_until(lambda: prompts(parent, ANN)["handbook"]["state"] == "failed", "the refusal")
        self.assertEqual(status_of(parent, ANN), 503)
        self.assertNotIn("unloading dense", parent.log_text())
        self.write("handbook.md", newer)
        wait_until(lambda: prompts(parent, ANN)["handbook"]["state"] == "unloaded", "the text")
        parent.post("/api/chat", {"model": "handbook"}, key(ANN))
        wait_until_ready(parent, ANN, newer)
        self.assert_shares(parent, ANN, newer)


class NamesTest(PromptCase):
    def test_an_unknown_name_gets_advice_about_sections(self):
        config = self.config("cache = team")
        single = self.server(*self.keys, *config)
        for door in (single, self.server(f"{self.models}/deeper.gguf", *self.keys, *config), self.router(single.url)):
            for who, name in ((ANN, "manual"), (ANN, "Handbook"), (RIVAL, "handbook")):
                for status, _, reply in (door.request("POST", "/v1/chat/completions", {"model": name, "messages": QUESTION}, key(who)),
                                         door.request("GET", f"/v1/models/{name}", headers=key(who))):
                    self.assertEqual(status, 404)
                    self.assertIn("[prompt NAME]", reply["error"]["message"])
                    self.assertNotIn("--served-model-name", reply["error"]["message"])

    def test_in_ollamas_place_the_case_does_not_matter(self):
        parent = self.server("--ollama", *self.keys, *self.config("cache = team"))
        for door in (parent, self.router(parent.url)):
            judge = ask(door, ANN, chat("Why?", HANDBOOK), model="dense")
            for name in ("HandBook", "HANDBOOK:latest", "handbook"):
                reply = ask(door, ANN, QUESTION, model=name)
                self.assertEqual((reply["model"], reply["choices"]), (name, judge["choices"]))
                self.assertEqual(door.post("/api/show", {"model": name}, key(ANN))["system"], HANDBOOK)
                self.assertEqual(status_of(door, RIVAL, model=name), 404)


class RouterTest(PromptCase):
    def test_each_client_gets_only_its_own_prompts_wherever_keys_are_checked(self):
        routers_key = ("--api-key-file", self.write_keys("servers-keys", "router-1 role=router"))
        for name, server_keys, own_key, router_keys in (("servers", self.keys, "", ()), ("both", self.keys, "", self.keys),
                                                        ("router", (), "", self.keys), ("router's key", routers_key, "router-1", self.keys)):
            with self.subTest(name):
                servers = [self.server(*server_keys), self.server(*server_keys, *self.config("cache = team"))]
                router = self.router("--engines", self.write("engines", *(f"{one.url} {own_key}" for one in servers)), *router_keys)
                for _ in range(2):
                    self.assertEqual(status_of(router, RIVAL, headers=FORGED), 404)
                    self.assertEqual(ask(router, ANN, QUESTION, model="handbook")["choices"], ask(router, ANN, chat("Why?", HANDBOOK))["choices"])
                    self.assertEqual([list(prompts(router, who)) for who in (ANN, RIVAL, LONER)], [["handbook"], [], []])
                wait_until_ready(router, ANN)
                self.assert_shares(router, BEN)
                self.assertNotIn("handbook", json.dumps(router.request("GET", "/servers", headers=key(RIVAL))[2]))
                self.assertEqual([status_of(router, who, "/v1/kv/clear", all_salts=True) for who in (ANN, RIVAL)], [403, 404])
                self.assertEqual(status_of(router, ANN, model="handbok"), 404)

    def test_it_lists_prompts_whose_texts_are_many_megabytes(self):
        path = self.write("long.md", text("long", 30_000))
        config = self.write("c.ini", *(f"[prompt p{number}]\nfile = {path}" for number in range(150)))
        router = self.router(self.server("--config", config, "--kv-strategy", "paged", context=32_000).url)
        self.assertEqual(len(prompts(router, "")), 150)

    def assert_goes_on(self, door, servers, edit, crash):
        """Streams an answer, gives the file the text `edit`, and calls `crash`, which returns the server that goes on."""
        # No token can end this answer, and each has one character.
        endless = {"name": "numbers", "schema": {"type": "array", "items": {"enum": [1, 22, 333]}, "minItems": 20000}}
        body = {"model": "handbook", "messages": QUESTION, "temperature": 1, "seed": 1,
                "response_format": {"type": "json_schema", "json_schema": endless}}
        with Stream(door, "/v1/chat/completions", body, [f"Authorization: Bearer {ANN}"]) as stream:
            self.assertEqual(stream.open(), 200)
            pieces = filter(None, (event["choices"][0]["delta"].get("content") for event in stream.events()))
            answer = next(pieces)
            self.write("handbook.md", edit)
            for server in servers:
                wait_until(lambda server=server: server.post("/api/show", {"model": "handbook"}, key(ANN)).get("system", " ") == edit, "the edit")
            second = crash()

            def counted(name):
                return sum(value for metric, value in second.metrics(key(ANN)).items() if metric.startswith(name))

            # The second server reads the text so far as its prompt.
            while counted("kvasir_engine_generated_tokens_total") <= 1:
                # A router notices the crash only after its client has taken what lies before it.
                answer += "".join([next(pieces) for _ in range(200)])
            handed_over = counted("kvasir_engine_prompt_tokens_total")
            while len(answer) < handed_over:
                answer += next(pieces)
        judge = second.post("/v1/chat/completions", body | {"model": "dense", "messages": chat("Why?", HANDBOOK),
                                                            "max_tokens": len(answer) + 100}, key(ANN))
        self.assertEqual(judge["choices"][0]["message"]["content"][:len(answer)], answer)

    def test_a_stream_fails_over_with_the_text_that_it_began_with(self):
        for edit, more in ((HANDBOOK, ()), ("A new text", ()), (" ", (f"{self.models}/deeper.gguf",))):
            with self.subTest(edit[:10]):
                config = self.config("cache = team")
                servers = [self.server(*more, *self.keys, *config, context=60000) for _ in range(2)]
                router = self.router(*(one.url for one in servers))

                def crash(servers=servers, router=router):
                    first, second = sorted(servers, key=router.requests_of, reverse=True)
                    first.process.kill()
                    return second

                self.assert_goes_on(router, servers, edit, crash)
                self.assertEqual(router.metrics()["kvasir_route_continued_total"], 1)

    def test_a_stream_outlasts_an_edit_and_the_crash_of_its_models_process(self):
        parent = self.server(f"{self.models}/deeper.gguf", *self.keys, *self.config("cache = team"), context=60000)

        def crash():
            for children in pathlib.Path(f"/proc/{parent.process.pid}/task").glob("*/children"):
                for child in children.read_text().split():
                    os.kill(int(child), signal.SIGKILL)
            wait_until(lambda: parent.log_text().count("dense is loaded") == 2, "the new process")
            return parent

        self.assert_goes_on(parent, [parent], "A new text", crash)


if __name__ == "__main__":
    unittest.main()
