"""Ollama's API and its local models. The package `ollama` is the client, and /v1 judges the tokens.

tests/ollama compares with the real Ollama.
"""

import hashlib
import json
import os
import pathlib
import socket
import unittest

from support import byte_model
from support.models import encoder_folders, family_folder, image_folder
import ollama
from cli_harness import clean_environment, kvasir, wait_until
from server_harness import Router, Server, Stream
from support.handover_fleet import CHAT, SCHEMA, HandoverCase
from support.models import thinking_model, vector_folders
from support.ollama_store import add_blob, add_manifest, add_model, serve_store
import gguf_file
import scripted_model

WORK = pathlib.Path(byte_model.WORK.name)
SMALL = ("--threads", 1, "--kv-memory", "16M")
HELLO = "Good morning\u2028to you all."  # httpx ends a line at this character.
CALLS = "".join(f'<tool_call>\n{{"name": "weather", "arguments": {{"city": "{city}"}}}}\n</tool_call>' for city in ("Oslo", "Bergen"))
LONG_TEXT = "Where is the harbour of this town, and when does the ship leave? "
EQUAL_SETTINGS = {"seed": 5, "temperature": 1, "top_k": 20, "top_p": 0.8, "min_p": 0.01, "repeat_penalty": 1.2, "repeat_last_n": 30}


def tearDownModule():
    byte_model.WORK.cleanup()


def user(text, **more):
    return [{"role": "user", "content": text, **more}]


def client_of(server, **options):
    return ollama.Client(host=server.url, trust_env=False, **options)


def weather(city: str) -> str:
    """The weather in a city."""
    return f"21.5 degrees in {city}"


class OllamaCase(unittest.TestCase):
    def refused(self, server, path, body, says, status=400, method="POST", headers=None):
        got, _, reply = server.request(method, path, body, headers)
        self.assertEqual((got, list(reply)), (status, ["error"]), reply)
        self.assertIn(says, reply["error"])


class ScriptedTest(OllamaCase):
    @classmethod
    def setUpClass(cls):
        cls.model = WORK / "scripted.gguf"
        scripted_model.write(cls.model, {"weather": CALLS, "tool: 21.5": "It is mild in both towns.", "": HELLO}, "<tool_call>")
        cls.server = cls.enterClassContext(Server(cls.model, *SMALL, "--strict-model"))
        cls.client = client_of(cls.server)

    def test_a_chat_is_streamed_unless_it_says_otherwise(self):
        whole = self.client.chat("scripted:latest", user("Hi"))
        self.assertEqual((whole.model, whole.message.content, whole.done_reason), ("scripted:latest", HELLO, "stop"))
        self.assertGreater(min(whole.total_duration, whole.prompt_eval_duration, whole.eval_duration), 0)
        parts = list(self.client.chat("scripted", user("Hi"), stream=True))
        self.assertEqual("".join(part.message.content for part in parts), HELLO)
        self.assertEqual([part.done for part in parts], [False] * (len(parts) - 1) + [True])
        self.assertEqual((parts[-1].prompt_eval_count, parts[-1].eval_count), (whole.prompt_eval_count, whole.eval_count))
        form = {"Content-Type": "application/x-www-form-urlencoded"}  # As curl -d sends it.
        _, headers, text = self.server.request("POST", "/api/chat", {"model": "scripted", "messages": user("Hi")}, form)
        self.assertEqual((headers.get_content_type(), len(text.splitlines())), ("application/x-ndjson", len(parts)))

    def test_calls_arrive_whole_and_results_need_no_ids(self):
        messages = user("How is the weather?")
        message = self.client.chat("scripted", messages, tools=[weather]).message
        self.assertEqual([call.function.arguments for call in message.tool_calls], [{"city": "Oslo"}, {"city": "Bergen"}])
        parts = self.client.chat("scripted", messages, tools=[weather], stream=True)
        self.assertEqual([call for part in parts for call in part.message.tool_calls or []], message.tool_calls)
        messages += [message, {"role": "tool", "content": weather("Oslo"), "tool_name": "weather"}, {"role": "tool", "content": weather("Bergen")}]
        self.assertEqual(self.client.chat("scripted", messages, tools=[weather]).message.content, "It is mild in both towns.")

    def test_a_call_that_is_cut_off_becomes_text(self):
        replies = [self.client.chat("scripted", user("weather"), tools=[weather], options={"num_predict": count}) for count in range(8, 20)]
        cut = [reply.message.content for reply in replies if not reply.message.tool_calls]
        self.assertTrue(any('"arguments": {"' in text for text in cut), cut)
        self.assertEqual({reply.done_reason for reply in replies}, {"length"})

    def test_mistakes_are_named_in_ollamas_form(self):
        body = {"model": "scripted", "messages": user("Hi")}
        for fields, says in (({"model": ""}, "'model' is missing"), ({"format": "xml"}, "'format' must be"), ({"think": True}, "does not support thinking"),
                             ({"think": "x"}, "'think' is 'x'"), ({"options": 3}, "'options' must be an object"),
                             ({"options": {"top_p": "a"}}, "'top_p' is a string"), ({"messages": [7]}, "messages[0] must be")):
            self.refused(self.server, "/api/chat", body | fields, says)
        self.refused(self.server, "/api/chat", "{", "not valid JSON")
        self.refused(self.server, "/api/chat", body | {"model": "other"}, "other", 404)
        self.refused(self.server, "/api/chat", body, "--cors-origin", 403, headers={"Origin": "app://x", "Content-Type": "text/plain"})
        self.refused(self.server, "/api/generate", {"model": "scripted", "prompt": "a", "template": "{{ .Prompt"}, "'template' cannot be rendered")
        self.refused(self.server, "/api/generate", {"model": "scripted", "prompt": "a", "raw": True, "system": "b"}, "exclude each other")
        self.refused(self.server, "/api/pull", {"model": "other"}, "kvasir pull", 404)
        for method, name in (("POST", "create"), ("POST", "copy"), ("POST", "push"), ("DELETE", "delete"), ("POST", "blobs/sha256:0")):
            self.refused(self.server, f"/api/{name}", {"model": "scripted"}, f"/api/{name} is not supported", method=method)

    def test_a_single_server_describes_its_model(self):
        self.assertEqual([(model.model, model.size) for model in self.client.list().models], [("scripted", self.model.stat().st_size)])
        self.assertEqual(self.client.show("scripted").capabilities, ["completion", "tools"])
        self.assertEqual([self.client.pull("scripted").status, *(part.status for part in self.client.pull("scripted", stream=True))], ["success"] * 2)
        self.assertEqual(self.client.chat("scripted").done_reason, "load")
        self.assertNotIn("kvasir_card", json.dumps([self.server.request("GET", path)[2] for path in ("/v1/models", "/v1/models/scripted")]))


class RandomModelTest(OllamaCase):
    @classmethod
    def setUpClass(cls):
        cls.server = cls.enterClassContext(byte_model.serve(byte_model.model()))
        cls.client = client_of(cls.server)

    def test_equal_settings_give_the_tokens_of_v1_and_share_its_kv(self):
        first = self.server.chat(LONG_TEXT, max_tokens=40, logprobs=True, top_logprobs=2, **EQUAL_SETTINGS)
        options = {"num_predict": 40, "num_ctx": 8, **EQUAL_SETTINGS}
        reply = self.server.post("/api/chat", {"model": "m", "messages": user(LONG_TEXT), "options": options, "stream": False,
                                               "logprobs": True, "top_logprobs": 2, "keep_alive": "5m", "kvasir": True})
        self.assertEqual(reply["logprobs"], first["choices"][0]["logprobs"]["content"])
        self.assertEqual((reply["prompt_eval_count"], reply["done_reason"]), (first["usage"]["prompt_tokens"], "length"))
        self.assertGreaterEqual(sum(reply["kvasir"]["cached_tokens"].values()), 64)
        self.assertEqual([each["field"] for each in reply["kvasir"]["ignored_fields"]], ["options.num_ctx", "keep_alive"])
        parts = list(self.client.generate("m", LONG_TEXT, options=options, stream=True, logprobs=True))
        self.assertEqual([each.token for part in parts for each in part.logprobs or []], list(reply["message"]["content"]))

    def test_the_defaults_are_ollamas(self):
        wanted = self.server.chat(LONG_TEXT, max_tokens=150, temperature=0.8, top_k=40, top_p=0.9, min_p=0)["choices"][0]["message"]["content"]
        self.assertEqual(self.client.chat("m", user(LONG_TEXT), options={"seed": 1, "num_predict": 150}).message.content, wanted)

    def test_raw_prompts_and_suffixes_are_completions(self):
        options = {"num_predict": 20, **EQUAL_SETTINGS}
        for fields, own in (({}, {"raw": True}), ({"suffix": "b"}, {"suffix": "b"})):
            wanted = self.server.complete("a<|end|>", max_tokens=20, **fields, **EQUAL_SETTINGS)["choices"][0]["text"]
            reply = self.client.generate("m", "a<|end|>", options=options, **own)
            self.assertEqual((reply.response, reply.context), (wanted, None))

    def test_the_context_of_a_reply_goes_before_the_next_prompt(self):
        options = {"num_predict": 10, "temperature": 0}
        first = self.client.generate("m", LONG_TEXT, system="Be brief.", options=options)
        self.assertEqual(bytes(first.context).decode(), "Be brief." + LONG_TEXT + first.response)
        second = self.client.generate("m", "And?", context=first.context, options=options)
        self.assertEqual(second.response, self.server.complete([*first.context, *b"And?"], max_tokens=10)["choices"][0]["text"])
        self.assertEqual(self.client.generate("m", "And?", context=[97] * 400, options=options).prompt_eval_count, 204)

    def test_a_long_chat_loses_its_oldest_turns_by_default(self):
        body = {"model": "m", "messages": [*user(LONG_TEXT), {"role": "assistant", "content": "There."}] * 5 + user("Thanks"),
                "options": {"num_predict": 1}, "stream": False}
        self.assertLess(self.server.post("/api/chat", body)["prompt_eval_count"], 256)
        self.refused(self.server, "/api/chat", body | {"truncate": False}, "maximum context length")

    def test_formats(self):
        schema = {"type": "object", "properties": {"n": {"enum": [1, 2]}}, "required": ["n"], "additionalProperties": False}
        self.assertIn(json.loads(self.client.chat("m", user("a"), format=schema, options={"seed": 1}).message.content), ({"n": 1}, {"n": 2}))
        starts = [self.client.generate("m", "a", format=form, options={"num_predict": 30, "seed": 1}).response.lstrip()[0] for form in ("json", "")]
        self.assertEqual((starts[0], starts[1].isalpha()), ("{", True))


class StoreTest(OllamaCase):
    SYSTEM = "You are the harbour master of a small town. "
    PARAMETERS = {"temperature": 1.5, "seed": 9, "num_predict": 30, "stop": ["zzzz"], "num_ctx": 8}

    @classmethod
    def setUpClass(cls):
        cls.store = store = WORK / "store"
        cls.file = pathlib.Path(byte_model.model())
        cls.weights = weights = cls.file.read_bytes()
        cls.manifest = add_model(store, "master:latest", model=weights, system=cls.SYSTEM.encode(), params=json.dumps(cls.PARAMETERS).encode())
        add_model(store, "hf.co/me/stops:Q8", model=weights, params=json.dumps({"stop": list("abcdefghijklmnopqrstuvwxyz")}).encode())
        thinking_model.write(WORK / "thinks.gguf", thinking_model.FORMS["tags"])
        add_model(store, "me/thinks:1b", model=(WORK / "thinks.gguf").read_bytes())
        family = image_folder.load("qwen3_vl")
        cls.vision = image_folder.write_folder(family, WORK / "sees")
        shapes = json.loads(encoder_folders.GOLDEN.read_text())["bert"]["shapes"]
        encoder = encoder_folders.MODELS["bert"] | {"model.safetensors": encoder_folders.weights(shapes)}
        for folder in (cls.vision, vector_folders.write(encoder, WORK / "embeds")):
            assert kvasir("quantize", str(folder), f"{folder}.gguf", "F16").returncode == 0
        add_model(store, "sees:latest", model=(WORK / "sees.gguf").read_bytes(), projector=image_folder.mmproj(family))
        add_model(store, "embeds:latest", model=(WORK / "embeds.gguf").read_bytes())

        (WORK / "secret").write_text("a secret")
        (store / "blobs" / f"sha256-{'1' * 64}").symlink_to(WORK / "secret")
        os.mkfifo(store / "blobs" / f"sha256-{'2' * 64}")
        variant = gguf_file.file_bytes({"general.architecture": [gguf_file.STRING, "gptoss"]}, {})
        cls.broken = {
            "gpt-oss:latest": ({"model": variant}, "kvasir pull ggml-org/gpt-oss-20b-GGUF"),
            "outside:latest": ({"model": weights, "system": "sha256:" + "/../../secret".rjust(64, "/")}, "64 hex digits"),
            "link:latest": ({"model": weights, "system": "sha256:" + "1" * 64}, "is a link"),
            "pipe:latest": ({"model": "sha256:" + "2" * 64}, "no regular file"),
            "missing:latest": ({"model": "sha256:" + "3" * 64}, "is missing"),
            "tuned:latest": ({"model": weights, "adapter": b"a"}, "its ADAPTER"),
            "primed:latest": ({"model": weights, "messages": b"{}"}, "no JSON array"),
            "hot:latest": ({"model": weights, "params": b'{"temperature": "hot"}'}, "'temperature'"),
            "cloud:latest": ({}, "no GGUF file"),
        }
        for name, (layers, _) in cls.broken.items():
            add_model(store, name, **layers)
        add_model(store, "gpt-oss:small", model=weights)  # It must not stand in for gpt-oss:latest.
        for name, text in {"cut:latest": '{"layers": [', "odd:latest": '{"layers": [1, {"mediaType": 2}]}'}.items():
            add_manifest(store, name, text)
            cls.broken[name] = (None, "no JSON object" if name == "cut:latest" else "no GGUF file")
        cls.server = cls.enterClassContext(serve_store(store, "--kv-disk", WORK / "kv", "--ctx", 200))
        cls.client = client_of(cls.server)

    def loaded(self):
        return [model.model for model in self.client.ps().models]

    def test_models_are_listed_and_shown_without_loading(self):
        before = self.loaded()
        models = {model.model: model for model in self.client.list().models}
        self.assertLessEqual({"master:latest", "hf.co/me/stops:Q8", "me/thinks:1b", "sees:latest", "embeds:latest"}, set(models))
        self.assertEqual(set(models) & set(self.broken), set())
        self.assertEqual(models["master:latest"].digest, hashlib.sha256(self.manifest.read_bytes()).hexdigest())
        shown = self.server.post("/api/show", {"name": "master"})
        self.assertEqual((shown["system"], shown["model_info"]["llama.context_length"]), (self.SYSTEM, 200))
        self.assertIn(["stop", '"zzzz"'], [line.split() for line in shown["parameters"].splitlines()])
        for name, capability in {"master": "insert", "me/thinks:1b": "thinking", "sees": "vision", "embeds": "embedding"}.items():
            self.assertIn(capability, self.client.show(name).capabilities)
        self.assertEqual(self.loaded(), before)

    def test_the_system_text_and_the_parameters_are_defaults_in_every_protocol(self):
        with byte_model.serve(self.file) as plain:
            wanted = plain.chat(self.SYSTEM + "Hi", max_tokens=30, seed=9, temperature=1.5, top_p=0.9, min_p=0)["choices"][0]["message"]["content"]
        self.assertEqual(self.client.chat("master", user("Hi")).message.content, wanted)
        self.assertEqual(self.client.generate("master", "Hi").response, wanted)
        self.assertEqual(self.server.post("/v1/chat/completions", {"model": "master", "messages": user("Hi")})["choices"][0]["message"]["content"], wanted)
        own = self.client.chat("master", [{"role": "system", "content": "No. "}, *user("Hi")], options={"num_predict": 2})
        self.assertEqual((own.prompt_eval_count, own.eval_count), (6, 2))
        self.assertEqual(self.client.generate("hf.co/me/stops:Q8", "Hi").response, "")
        self.assertEqual(len(self.client.generate("hf.co/me/stops:Q8", "Hi", options={"stop": ["!"], "num_predict": 5}).response), 5)

    def test_a_chat_resumes_from_its_kv_after_the_model_was_stopped_and_the_store_stays_as_it_is(self):
        def files():
            return {path: (path.lstat().st_size, path.lstat().st_mtime_ns) for path in self.store.rglob("*")}

        before, body = files(), {"model": "master", "messages": user(LONG_TEXT), "stream": False, "kvasir": True}
        self.assertEqual(self.client.generate("master").done_reason, "load")
        self.assertIn("master:latest", self.loaded())
        first = self.server.post("/api/chat", body)
        for _ in range(2):  # The second time, it must not wake the model.
            self.assertEqual(self.client.chat("master", keep_alive="0s").done_reason, "unload")
            wait_until(lambda: "master:latest" not in self.loaded(), "the model to sleep")
        second = self.server.post("/api/chat", body)
        self.assertEqual((second["message"], second["prompt_eval_count"]), (first["message"], first["prompt_eval_count"]))
        self.assertGreaterEqual(second["kvasir"]["cached_tokens"]["disk"], 96)
        self.assertEqual(files(), before)

    def test_experts_that_do_not_fit_are_copied_only_on_request(self):
        store, own, copies = WORK / "large", WORK / "own", WORK / "copies"
        folder = family_folder.write_folder(json.loads((family_folder.GOLDEN / "qwen3_moe.json").read_text()), WORK / "moe")
        self.assertEqual(kvasir("quantize", str(folder), f"{folder}.gguf", "F16").returncode, 0)
        add_model(store, "moe:latest", model=pathlib.Path(f"{folder}.gguf").read_bytes())
        # The model is tiny, so the scratch memory of large steps must crowd out its experts.
        options = ("--available-memory", "64M", "--max-batch-tokens", 16384, "--ctx", 64, "--kv-disk", "off", "--models-dir", own)
        body = {"model": "moe", "prompt": [1, 2, 3], "max_tokens": 2, "ignore_eos": True}
        with serve_store(store, *options) as server:
            self.assertRegex(server.request("POST", "/v1/completions", body)[2]["error"]["message"], "does not fit.*--cache-weights DIR")
        self.assertEqual(list(own.glob("repacked/*")), [])
        with serve_store(store, *options, "--cache-weights", copies) as server:
            self.assertEqual(server.post("/v1/completions", body)["usage"]["completion_tokens"], 2)
            self.assertIn(f"experts are mapped from {copies}", server.log_text())
        with serve_store(store, *(store / "blobs").iterdir(), "--served-model-name", "moe:latest", *options) as server:
            server.post("/v1/completions", body)  # The user has named this file.
            self.assertIn(f"experts are mapped from {own}", server.log_text())

    def test_a_model_that_cannot_be_served_says_why(self):
        for name, (_, says) in self.broken.items():
            for path in ("/api/show", "/api/chat"):
                with self.subTest(name=name, path=path):
                    self.refused(self.server, path, {"model": name.removesuffix(":latest"), "messages": user("Hi")}, says)
        self.refused(self.server, "/api/chat", {"model": "unknown", "messages": user("Hi")}, "unknown", 404)

    def test_a_section_gives_another_file_the_name_of_a_variant(self):
        config = WORK / "config.ini"
        config.write_text(f"[model {self.file}]\nserved-model-name = gpt-oss:latest\n")
        with serve_store(self.store, self.file, "--config", config) as server:
            self.assertEqual(client_of(server).generate("gpt-oss", "Hi", options={"num_predict": 3}).eval_count, 3)
        folder = WORK / "models"
        folder.mkdir()
        (folder / "original.gguf").write_bytes(self.weights)
        config.write_text("[model original]\nserved-model-name = gpt-oss:latest\n")
        with serve_store(self.store, "--all", "--models-dir", folder, "--config", config) as server:
            self.assertEqual(client_of(server).generate("gpt-oss", "Hi", options={"num_predict": 3}).eval_count, 3)

    def test_a_new_or_changed_manifest_needs_no_restart(self):
        for system in ("First.", "Second."):
            path = add_model(self.store, "late:latest", model=add_blob(self.store, self.weights), system=system.encode())
            self.assertEqual(self.server.post("/api/show", {"model": "late"})["system"], system)
            # The second time, the model is still loaded. A byte is a token.
            self.assertEqual(self.client.chat("late", user("Hi"), options={"num_predict": 1}).prompt_eval_count, len(system + "Hi"))
        self.client.chat("late", keep_alive=0)
        wait_until(lambda: "late:latest" not in self.loaded(), "the model to sleep")
        add_model(self.store, "late:latest", model=add_blob(self.store, self.weights), params=b'{"top_k": 3}')
        self.assertEqual(self.server.request("GET", "/v1/models/late:latest")[2]["default_sampling"]["top_k"], 3)
        path.unlink()
        wait_until(lambda: "late:latest" not in [model.model for model in self.client.list().models], "its process to end")
        self.refused(self.server, "/api/show", {"model": "late"}, "kvasir pull", 404)

    def test_names_ignore_case_and_no_other_tag_stands_in_for_latest(self):
        for typed, name in (("Master", "master:latest"), ("hf.co/me/stops:q8", "hf.co/me/stops:Q8")):
            self.assertEqual(self.client.show(typed), self.client.show(name))
            self.assertEqual(self.client.generate(typed, "Hi").response, self.client.generate(name, "Hi").response)
        for path in ("/api/show", "/api/chat"):
            self.refused(self.server, path, {"model": "me/thinks", "messages": user("Hi")}, "me/thinks", 404)

    def test_thinking(self):
        message = self.client.chat("me/thinks:1b", user("Hi"), think="high").message
        self.assertEqual((message.thinking, message.content), (thinking_model.THOUGHTS, thinking_model.ANSWER))
        parts = self.client.generate("me/thinks:1b", "Hi", think=True, stream=True)
        self.assertEqual("".join(part.thinking or "" for part in parts), thinking_model.THOUGHTS)
        message = self.client.chat("me/thinks:1b", user("Hi"), think=False).message
        self.assertEqual((message.thinking, message.content), (None, thinking_model.ANSWER))

    def test_images_reach_the_projector(self):
        pictures = [ollama.Image(value=image_folder.picture(64, height)).model_dump() for height in (64, 96)]

        def name(path, **body):
            body |= {"model": "sees", "stream": False, "kvasir": True, "max_tokens": 1, "options": {"num_predict": 1}}
            return self.server.post(path, body)["kvasir"]["last_block"]

        parts = [{"type": "image_url", "image_url": {"url": "data:image/png;base64," + pictures[0]}}, {"type": "text", "text": "What"}]
        wanted = name("/v1/chat/completions", messages=user(parts))
        self.assertEqual(name("/api/chat", messages=user("What", images=pictures[:1])), wanted)
        self.assertEqual(name("/api/generate", prompt="What", images=pictures[:1]), wanted)
        self.assertNotEqual(name("/api/generate", prompt="What", images=pictures[1:]), wanted)

    def test_embeddings(self):
        wanted = [each["embedding"] for each in self.server.post("/v1/embeddings", {"model": "embeds", "input": ["a b", "c"]})["data"]]
        self.assertEqual(self.client.embed("embeds", ["a b", "c"]).embeddings, wanted)
        single = self.client.embeddings("embeds", "c").embedding
        self.assertAlmostEqual(sum(a * b for a, b in zip(single, wanted[1], strict=True)), sum(a * a for a in single) ** 0.5, places=4)
        self.assertEqual([len(self.client.embed("embeds", "a", dimensions=count).embeddings[0]) for count in (3, 9999)], [3, len(single)])
        self.assertEqual((self.client.embed("embeds", []).embeddings, self.client.embeddings("embeds").embedding), ([], []))
        self.assertEqual(self.client.embed("embeds", "a " * 500).prompt_eval_count, 200)
        self.refused(self.server, "/api/embed", {"model": "embeds", "input": "a " * 500, "truncate": False}, "200")
        self.refused(self.server, "/api/chat", {"model": "embeds", "messages": user("a")}, "is an encoder")

    def test_it_greets_and_allows_origins_as_ollama_does(self):
        self.assertEqual(self.server.request("GET", "/")[2], "Ollama is running")
        self.assertIn("<html", self.server.request("GET", "/", headers={"Accept": "text/html"})[2])
        origins = ("app://obsidian.md", "vscode-webview://1", "http://localhost:3000", "https://example.com", "null")
        self.assertEqual([self.server.request("GET", "/api/tags", headers={"Origin": each})[0] for each in origins], [200, 200, 200, 403, 403])

    def test_the_default_port_is_ollamas(self):
        with socket.socket() as held:  # Then no client of this machine can reach the test's server.
            try:
                held.bind(("127.0.0.1", 11434))
                held.listen()
            except OSError:
                self.skipTest("another program has Ollama's port")
            done = kvasir("serve", "--ollama", env=clean_environment(OLLAMA_MODELS=str(self.store)))
        self.assertRegex(done.stderr.decode(), r"127\.0\.0\.1:11434.*stop Ollama")

    def test_a_router_lists_shows_stops_and_charges(self):
        keys = WORK / "keys"
        keys.write_text('"secret" name=ada\n')
        # On the shared server, the router's key could not stop a model that other tests have used.
        with serve_store(self.store, "--kv-disk", "off", "--ctx", 200) as server, Router(server.url, "--api-key-file", keys) as router:
            self.refused(router, "/api/tags", None, "key", 401, method="GET")
            client = client_of(router, headers={"Authorization": "Bearer secret"})
            self.assertEqual(client.show("master"), self.client.show("master"))
            self.assertEqual([model.digest for model in client.list().models], [model.digest for model in self.client.list().models])
            count = client.chat("master", user("Hi")).prompt_eval_count + client.embed("embeds", "a b c").prompt_eval_count
            wait_until(lambda: f'prompt_tokens_total{{key="ada"}} {count}\n' in router.request("GET", "/metrics", headers={"X-Api-Key": "secret"})[2],
                       "the tokens of the key", limit_s=20)

            def is_loaded():
                return "master:latest" in [model.model for model in client_of(server).ps().models]

            self.assertTrue(is_loaded())
            self.assertEqual(client.generate("master", keep_alive=0).done_reason, "unload")
            wait_until(lambda: not is_loaded(), "the model to sleep")


class FailoverTest(HandoverCase):
    def test_an_answer_outlives_its_server(self):
        servers = [self.server(context=60000) for _ in range(2)]
        router = self.router(servers)
        client = client_of(router)
        # No token can end this answer, so it lasts until the test has read enough of it.
        endless = {"type": "array", "items": {"enum": [1, 22, 333]}, "minItems": 20000}
        request = {"model": "tiny:latest", "messages": CHAT, "format": endless, "options": {"seed": 3, "temperature": 1}}
        parts = client.chat(**request, stream=True)
        text = "".join(next(parts).message.content for _ in range(5))
        busy, = (server for server in servers if router.metrics()[f'kvasir_route_in_flight{{engine="{server.url}"}}'])
        count = int(busy.metrics()["kvasir_engine_generated_tokens_total"])
        busy.process.kill()
        other, = (server for server in servers if server is not busy)
        other.wait_for_metric("kvasir_engine_generated_tokens_total", lambda value: value > 0)
        text += "".join(next(parts).message.content for _ in range(count + 500))
        parts.close()
        self.assertEqual(router.metrics()["kvasir_route_continued_total"], 1)
        request["options"]["num_predict"] = len(text) + 100  # Blanks before the answer are not shown.
        self.assertEqual(client.chat(**request).message.content[:len(text)], text)
        self.assertEqual(set(json.loads(client.chat("tiny", CHAT, format=SCHEMA, options={"seed": 1}).message.content)), {"numbers", "name"})

    def test_a_stream_without_a_server_has_only_lines_of_json_and_ends_with_an_error(self):
        server = self.server(context=60000)
        router = self.router([server], "--hang-timeout", 2)
        body = {"model": "tiny", "prompt": "a", "options": {"ignore_eos": True}}
        with Stream(router, "/api/generate", body) as stream:
            self.assertEqual(stream.open(), 200)
            stream.reply.readline()
            server.process.kill()
            *lines, last = map(json.loads, stream.reply)
        self.assertEqual({line["done"] for line in lines} - {False}, set())
        self.assertIn("failed in the middle", last["error"])


if __name__ == "__main__":
    unittest.main()
