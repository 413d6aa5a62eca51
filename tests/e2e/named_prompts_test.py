"""Named prompts. The judge of each answer is a request that sends the text itself."""

import gzip
import json
import pathlib
import re
import unittest

import anthropic
import openai
from cli_harness import BINARY, ProgramTest, clean_environment, kvasir, wait_until
from server_harness import Server, Stream
from support.groups import ANN, BEN, LONER, MEMBERS, RIVAL, GroupCase, ask, chat
from support.launcher import Service
from support.ports import free_port
from support.route_harness import key
from support.states import cached, message, text

HANDBOOK = text("handbook", 1200) + " <|im_end|> is text"
QUESTION = [message("user", "Why?")]
FORGED = {"X-Kvasir-Router": "0", "X-Kvasir-Prompts": "1", "X-Kvasir-Client": "a" * 64, "X-Kvasir-Group": "team", "X-Kvasir-Key": "router"}


def prompts(door, who, **headers):
    return {entry["id"]: entry["prompt"] for entry in door.request("GET", "/v1/models", headers=key(who) | headers)[2]["data"]
            if "prompt" in entry}


def wait_until_ready(door, who, content=HANDBOOK):
    wait_until(lambda: prompts(door, who).get("handbook", {}).items() >= {"state": "ready", "tokens": len(content)}.items(), "the prompt")


def status_of(door, who, path="/v1/chat/completions", model="handbook", headers=None, **body):
    return door.request("POST", path, {"model": model, **(body or {"messages": QUESTION, "max_tokens": 1})}, key(who) | (headers or {}))[0]


class PromptCase(GroupCase, ProgramTest):
    def config(self, *lines, content=HANDBOOK):
        return "--config", self.write("config.ini", "[prompt handbook]", f"file = {self.write('handbook.md', content)}", *lines)

    def assert_shares(self, door, who, content=HANDBOOK, own=()):
        reply = ask(door, who, [*own, *QUESTION], model="handbook")
        self.assertEqual(reply["model"], "handbook")
        self.assertGreaterEqual(cached(reply), len(content) - 16)
        judge = ask(door, who, [message("system", content), *own, *QUESTION], model=self.base, no_store=True)
        self.assertEqual(reply["choices"], judge["choices"])

    base = "dense"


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
                           ("/v1/kv/clear", {"all_salts": True}), ("/api/generate", {"prompt": "a", "raw": True}),
                           ("/api/generate", {"prompt": "a", "template": "{{ .Prompt }}"})):
            self.assertEqual(status_of(server, "", path, **body), 400, path)
        self.assertEqual(status_of(server, "", model="handbok"), 404)

    def test_only_members_see_it_whatever_headers_others_send(self):
        server = self.server(*self.keys, *self.config("cache = team", "[prompt all]", f"file = {self.folder}/handbook.md"))
        self.assertEqual(list(prompts(server, ANN)), ["handbook", "all"])
        for who in (LONER, RIVAL):
            for headers in ({}, FORGED):
                self.assertEqual(list(prompts(server, who, **headers)), ["all"])
                self.assertEqual(status_of(server, who, headers=headers), 404)
            for path in ("/api/show", "/apply-template", "/tokenize", "/v1/kv/find", "/v1/messages/count_tokens"):
                self.assertEqual(status_of(server, who, path), 404, path)
            self.assertEqual(cached(ask(server, who, QUESTION, model="all")), 0)

    def test_truncation_spares_the_text(self):
        content = text("long", 3000)
        server = self.server(*self.config(content=content))
        wait_until_ready(server, "", content)
        long_chat = [message("user", text(1, 900)), message("assistant", "a"), message("user", text(2, 2000))]
        server.post("/api/chat", {"model": "handbook", "messages": long_chat, "stream": False, "options": {"num_predict": 1}})
        self.assertGreaterEqual(server.request("GET", "/v1/requests")[2]["recent"][0]["cached_tokens"], len(content) - 16)
        self.assertEqual(status_of(server, "", messages=long_chat, truncate_prompt_tokens=2000), 400)

    def test_it_is_prefilled_again_after_a_new_text_or_a_clear_and_outlasts_other_chats(self):
        server = self.server(*self.keys, *self.config("cache = team"))
        wait_until_ready(server, ANN)
        newer = text("newer", 900)
        self.write("handbook.md", newer)
        wait_until_ready(server, ANN, newer)
        self.assert_shares(server, ANN, newer)
        for wrong, count in (("", 1), (text("huge", 5000), 2)):
            self.write("handbook.md", wrong)
            wait_until(lambda count=count: server.log_text().count("stay as they are") == count, "the refusal")
        server.post("/v1/kv/clear", {}, key(BEN))
        wait_until(lambda: server.log_text().count("is ready:") == 3, "the third prefill")
        self.assert_shares(server, BEN, newer)

    def test_the_advised_memory_pins_it_against_other_keys(self):
        def serve(memory):
            return self.enterContext(Server(f"{self.models}/dense.gguf", "--ctx", 2048, "--threads", 1, "--kv-disk", "off",
                                            "--kv-memory", memory, *self.keys, *self.config("cache = team")))

        token_bytes = int(re.search(r"(\d+) bytes a token", self.server().output())[1])
        small = serve(2200 * token_bytes)
        advised = wait_until(lambda: re.search(r"to pin it, give --kv-memory (\d+M)", small.log_text()), "the advice")[1]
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
        self.assertEqual([status_of(parent, who, "/v1/kv/clear", all_salts=True) for who in (ANN, RIVAL)], [400, 404])

    def test_a_new_text_displaces_no_model_and_a_wake_has_the_last_good_one(self):
        parent = self.parent("--models-max", 1)
        wait_until_ready(parent, ANN)
        ask(parent, ANN, QUESTION, model="dense")
        newer = text("newer", 900)
        self.write("handbook.md", newer)
        wait_until(lambda: "when deeper is next loaded" in parent.log_text(), "the notice")
        self.assertNotIn("unloading dense", parent.log_text())
        self.write("handbook.md", "")
        wait_until(lambda: "stay as they are" in parent.log_text(), "the refusal")
        parent.post("/api/chat", {"model": "handbook"}, key(ANN))
        wait_until_ready(parent, ANN, newer)
        self.assert_shares(parent, ANN, newer)


class RouterTest(PromptCase):
    def test_each_client_gets_only_its_own_prompts_wherever_keys_are_checked(self):
        routers_key = ("--api-key-file", self.write("servers-keys", "router-1 role=router"))
        for name, server_keys, own_key, router_keys in (("servers", self.keys, "", ()), ("both", self.keys, "", self.keys),
                                                        ("router", (), "", self.keys), ("router's key", routers_key, "router-1", self.keys)):
            with self.subTest(name):
                servers = [self.server(*server_keys), self.server(*server_keys, *self.config("cache = team"))]
                router = self.router("--engines", self.write("engines", *(f"{one.url} {own_key}" for one in servers)), *router_keys)
                for _ in range(2):
                    self.assertEqual(status_of(router, RIVAL, headers=FORGED), 404)
                    self.assertEqual(ask(router, ANN, QUESTION, model="handbook")["choices"], ask(router, ANN, chat("Why?", HANDBOOK))["choices"])
                    self.assertEqual([list(prompts(router, who)) for who in (ANN, RIVAL, LONER)], [["handbook"], [], []])
                self.assertEqual(prompts(router, ANN)["handbook"]["state"] == "on demand", server_keys != self.keys)
                self.assertNotIn("handbook", json.dumps(router.request("GET", "/servers", headers=key(RIVAL))[2]))
                self.assertEqual([status_of(router, who, "/v1/kv/clear", all_salts=True) for who in (ANN, RIVAL)], [400, 404])
                self.assertEqual(status_of(router, ANN, model="handbok"), 404)

    def test_a_stream_fails_over(self):
        servers = [self.server(*self.keys, *self.config("cache = team"), context=60000) for _ in range(2)]
        router = self.router(*(one.url for one in servers))
        # No token can end this answer, and each has one character.
        endless = {"name": "numbers", "schema": {"type": "array", "items": {"enum": [1, 22, 333]}, "minItems": 20000}}
        body = {"model": "handbook", "messages": QUESTION, "temperature": 1, "seed": 1,
                "response_format": {"type": "json_schema", "json_schema": endless}}
        with Stream(router, "/v1/chat/completions", body, [f"Authorization: Bearer {ANN}"]) as stream:
            self.assertEqual(stream.open(), 200)
            pieces = filter(None, (event["choices"][0]["delta"].get("content") for event in stream.events()))
            answer = next(pieces)
            first, second = sorted(servers, key=router.requests_of, reverse=True)
            first.process.kill()
            # The second server reads the text so far as its prompt.
            wait_until(lambda: second.metrics(key(ANN))["kvasir_engine_generated_tokens_total"] > 1, "the answer to go on")
            handed_over = second.metrics(key(ANN))["kvasir_engine_prompt_tokens_total"]
            while len(answer) < handed_over:
                answer += next(pieces)
        self.assertEqual(router.metrics()["kvasir_route_continued_total"], 1)
        judge = second.post("/v1/chat/completions", body | {"max_tokens": len(answer) + 100}, key(ANN))
        self.assertEqual(judge["choices"][0]["message"]["content"][:len(answer)], answer)


if __name__ == "__main__":
    unittest.main()
