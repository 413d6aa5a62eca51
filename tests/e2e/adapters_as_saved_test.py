"""Adapters as trainers save them and clients ask for them. The merged adapter is the judge of an unmerged one."""
import json
import os
import random
import shutil
import struct
import unittest

from cli_harness import clean_environment, kvasir, wait_until
from server_harness import Router, Server
from support import hub_mock
from support.adapters import CALL, LLAMA, PROMPT, TEXT, AdapterTest, answer
from support.models import adapter_folder, family_folder
from support.models.adapter_folder import tensors_of, write_adapter, write_gguf_adapter, write_random_adapter
from support.ollama_store import add_model, serve_store
import gguf_file

HI = [{"role": "user", "content": "hi"}]
CHAT, COMPLETE = "/v1/chat/completions", "/v1/completions"
PLAIN_TEMPLATE = "{% for m in messages %}<s>{{ m.content }}{{ eos_token }}{% endfor %}"
VOCAB = family_folder.tokenizer()["model"]["vocab"]
ENDS = ["<pad>", "</s>", "X", "Y"]


def fill(folder, files):
    for name, content in files.items():
        (folder / name).write_text(content if isinstance(content, str) else json.dumps(content))
    return folder


def random_text_files(source):
    """Some of the files that trainers save beside an adapter."""
    def template():
        return "{{ bos_token }}" + source.choice("PQRSTUVW") + PLAIN_TEMPLATE + source.choice(["", "\r\n\r\n"])

    def token():
        return source.choice([text := source.choice(ENDS), {"content": text}])

    def some(**members):
        return {name: value for name, value in members.items() if source.random() < 0.5}

    named = [{"name": "tool_use", "template": "x"}, {"name": "default", "template": template()}]
    # Unsloth renames a token to get ChatML's markers without new rows.
    renamed = json.dumps(family_folder.tokenizer()).replace("<pad>", source.choice(["<pad>", "<|im_end|>"]))
    return some(**{"chat_template.jinja": template(), "chat_template.json": {"chat_template": template()}, "tokenizer.json": renamed,
                   "tokenizer_config.json": some(eos_token=token(), chat_template=source.choice([template(), named]), add_bos_token=True),
                   "special_tokens_map.json": some(eos_token=token(), bos_token="B"),
                   "generation_config.json": some(eos_token_id=[VOCAB[text] for text in source.sample(ENDS, 2)], temperature=0.25)})


def ends_of(server, model, messages=HI, **fields):
    replies = {text: server.chat(messages, model=model, max_tokens=2, logit_bias={VOCAB[text]: 100}, **fields) for text in ENDS}
    return {text for text, reply in replies.items() if reply["choices"][0]["finish_reason"] == "stop"}


def meaning(server, model):
    chat = {"model": model, "messages": HI}
    return {"prompt": server.post("/apply-template", chat), "tokens": server.post("/tokenize", chat)["tokens"],
            "counts": [server.post("/v1/messages/count_tokens", chat), server.post("/v1/responses/input_tokens", {"model": model, "input": HI}),
                       server.post("/api/chat", chat | {"stream": False, "options": {"num_predict": 1}})["prompt_eval_count"]],
            "ends": ends_of(server, model), "ends of a grammar": ends_of(server, model, grammar='root ::= "a"*', min_tokens=1),
            "ignored ends": ends_of(server, model, ignore_eos=True),
            "tokenizer": server.request("GET", f"/tokenizer_info?model={model}")[2],
            "sampling": server.request("GET", f"/v1/models/{model}")[2]["default_sampling"]}


class SavedTest(AdapterTest):
    def setUp(self):
        super().setUp()
        fill(self.base, {"chat_template.jinja": PLAIN_TEMPLATE, "tokenizer_config.json": {"eos_token": "</s>"}})
        self.small = "--threads", "1", "--kv-memory", "16M", "--models-dir", str(self.work / "models")

    def as_gguf(self, kind="F16"):
        self.works("quantize", str(self.base), str(file := self.work / f"{kind}.gguf"), kind, "--threads", "1")
        return file

    def refused(self, server, path, body, says, status=400):
        found, _, reply = server.request("POST", path, body)
        self.assertEqual(found, status, (path, body, reply))
        self.assertIn(says, str(reply["error"]), path)


class Meaning(SavedTest):
    def test_an_adapter_means_the_same_merged_and_per_request(self):
        seeds = range(int(os.environ.get("KVASIR_TEST_SEEDS", "8")))
        files = {f"seed{seed}": random_text_files(random.Random(seed)) for seed in seeds}
        modules = [f"{name}={fill(shutil.copytree(self.plain, self.work / name), own)}" for name, own in files.items()]
        expected = {}
        for name in "llama", *files:
            with Server(self.work / name, *self.small) as merged:
                expected[name] = meaning(merged, name)
        for part in "prompt", "ends", "sampling":
            self.assertGreater(len({str(one[part]) for one in expected.values()}), 1)
        for base in self.base, self.as_gguf():
            with Server(base, *self.small, "--served-model-name", "llama", "--lora-modules", *modules) as server:
                for name, wanted in expected.items():
                    self.assertEqual(meaning(server, name), wanted, (base, name, files.get(name)))

    def test_an_adapters_template_wins_over_a_go_template_even_if_it_equals_the_files(self):
        add_model(store := self.work / "store", "base:latest", model=self.as_gguf().read_bytes(), template=b"Go says {{ .Prompt }}")
        fill(self.plain, {"chat_template.jinja": PLAIN_TEMPLATE})
        with Server("base", "--served-model-name", "base", *self.small, *self.modules, env=clean_environment(OLLAMA_MODELS=str(store))) as server:
            prompts = [server.post("/apply-template", {"messages": HI, "model": name})["prompt"] for name in ("base", "plain")]
        self.assertEqual(prompts, ["Go says hi", "<s>hi</s>"])

    def test_the_operators_template_wins_and_an_activated_adapter_keeps_the_bases(self):
        for adapter in self.plain, self.called:
            fill(adapter, {"chat_template.jinja": "own", "tokenizer_config.json": {"eos_token": "X"}})
        with self.serve(*self.modules) as server:
            choices = {"model": "called"}, {"model": "plain"}, {"lora": [{"id": 0, "scale": 0.5}]}, {"lora": [{"id": 0, "scale": 0}]}
            prompts = [server.post("/apply-template", {"messages": HI} | choice)["prompt"] for choice in choices]
            self.assertEqual(prompts, ["<s>hi</s>", "own", "own", "<s>hi</s>"])
            twice = f'{{"model": "llama", "messages": {json.dumps(HI)}, "mod\\u0065l": "plain"}}'
            self.assertEqual(server.post("/apply-template", twice)["prompt"], "own")
            self.assertEqual([ends_of(server, "called", text) for text in ("hi", "ccd")], [{"</s>"}, {"</s>", "X"}])
        with self.serve(*self.modules, "--chat-template", self.base / "chat_template.jinja") as server:
            self.assertEqual(server.post("/apply-template", {"model": "plain", "messages": HI})["prompt"], "<s>hiX")

    def test_the_terminal_follows_the_adapter_on_a_gguf_base(self):
        def run(base):
            reply = json.loads(self.works("run", str(base), "hi", "--lora", str(self.plain), "--json", "-n", "4", *self.small).stdout)
            return reply["prompt_tokens"], reply["tokens"]

        fill(self.plain, {"chat_template.jinja": "template{{ messages[0].content }}"})
        first = run(self.base)[1][0]
        fill(self.plain, {"generation_config.json": {"eos_token_id": first}})
        self.assertEqual([run(self.base), run(self.as_gguf())], [(len("templatehi"), [first])] * 2)


class Requests(SavedTest):
    def test_truncation_keeps_the_invocation_or_fails(self):
        def chat(*texts, first="user"):
            return [{"role": role, "content": text} for role, text in zip([first, "assistant", "user"], texts)]

        def requests(start, end):
            text, turns, ids = start + "x" * 200 + end, chat(start + "x" * 200, "y", "z" + end), [VOCAB[c] for c in start + "x" * 200]
            ollama, cut = {"stream": False, "options": {"num_predict": 1}}, {"max_tokens": 1, "truncate_prompt_tokens": 50}
            return [("/api/chat", ollama | {"messages": chat(text)}), ("/api/chat", ollama | {"messages": chat("ccd", "y", text, first="system")}),
                    ("/api/generate", ollama | {"prompt": text}), ("/api/generate", ollama | {"prompt": text, "raw": True}),
                    ("/api/generate", ollama | {"prompt": "z" + end, "context": ids}),
                    (CHAT, cut | {"messages": chat(text)}), (CHAT, {"messages": turns, "max_tokens": 1, "truncation": "auto"}),
                    ("/v1/responses", {"input": turns, "max_output_tokens": 1, "truncation": "auto"}),
                    (COMPLETE, cut | {"prompt": text}), ("/v1/embeddings", cut | {"input": text, "truncation_side": "left"})]

        with self.serve(*self.modules, "--ctx", 128) as server:
            right = COMPLETE, {"prompt": CALL + TEXT + CALL, "max_tokens": 1, "truncate_prompt_tokens": 50, "truncation_side": "right"}
            for path, body in *requests("ccd", ""), right:
                self.refused(server, path, body | {"model": "called"}, "invocation of the adapter 'called'")
                server.post(path, body | {"model": "plain"})
            for path, body in requests("", "ccd") + requests("ccd", "ccd"):
                server.post(path, body | {"model": "called"})
            self.assertNotIn("lacks the tokens", server.log_text())
            for path, body in requests("", ""):
                server.post(path, body | {"model": "called"})
        said = kvasir("chat", str(self.base), "--lora", str(self.called), "--ctx", "128", "-n", "1", *self.small, stdin=f"ccd{'x' * 80}\n{'y' * 80}\n")
        self.assertIn(b"would remove the adapter's invocation", said.stderr)

    def test_other_servers_ways_to_choose_or_load_an_adapter_are_refused(self):
        body = {"model": "llama", "prompt": "a", "input": "a", "messages": HI, "max_tokens": 1}
        choices = {"lora_path": "plain", "adapter_id": "plain", "adapters": str(self.plain), "lora_request": {"lora_name": "plain"}}
        with self.serve(*self.modules, "--sleep-idle-seconds", 600) as server:
            for path in CHAT, COMPLETE, "/v1/responses", "/v1/messages", "/api/chat", "/v1/embeddings", "/v1/kv/find":
                for field, value in choices.items():
                    self.refused(server, path, body | {field: value}, field)
            self.refused(server, COMPLETE, body | {"model": "called", "lora_path": "plain"}, "lora_path")
            self.refused(server, COMPLETE, body | {"model": "llama:plain"}, "llama:plain", 404)
            self.assertEqual(answer(server, "plain", lora_path="plain", adapter_id=None)[0], answer(server, "plain")[0])
            for path in "/v1/load_lora_adapter", "/unload_lora_adapter", "/lora-adapters":
                self.refused(server, path, {"lora_name": "new", "lora_path": str(self.plain)}, "--lora-modules")

    def test_documents_reach_a_template_that_shows_them(self):
        fill(self.plain, {"chat_template.jinja": "{% for d in documents or [] %}{{ d.text }}{% endfor %}{{ more }}" + PLAIN_TEMPLATE})
        body = {"model": "plain", "messages": HI, "documents": [{"text": "one"}, {"text": "<s>"}], "chat_template_kwargs": {"more": "M"}}
        with self.serve(*self.modules) as server:
            self.assertEqual(server.post("/apply-template", body)["prompt"], "one<s>M<s>hi</s>")
            tokens = server.post("/tokenize", body)["tokens"]
            self.assertEqual(tokens.count(VOCAB["<s>"]), 1)
            self.assertEqual(server.post(CHAT, body | {"max_tokens": 1})["usage"]["prompt_tokens"], len(tokens))
            self.refused(server, CHAT, body | {"documents": "one"}, "documents")
            self.refused(server, CHAT, body | {"model": "llama"}, "does not show 'documents'")

    def test_a_scale_in_the_options_is_the_default_of_requests(self):
        with self.serve("--lora-scaled", f"{self.plain}:0.5,{self.called}:0", "--lora-dtype", "auto") as server:
            listed = [(one["scale"], one.get("alora_invocation_string")) for one in server.request("GET", "/lora-adapters")[2]]
            self.assertEqual(listed, [(0.5, None), (0, "ccd")])
            usual = answer(server, "llama")[0]
            self.assertEqual([answer(server, "llama", lora=[{"id": 0, "scale": scale}])[0] == usual for scale in (0, 0.5, 1)], [False, True, False])
        for wrong in "a", "a:", ":1", "a:nan", "a:101":
            self.fails("serve", str(self.base), "--lora-scaled", wrong, says="PATH:SCALE")


class Files(SavedTest):
    def unmerged(self, tensors=None, **settings):
        """Options for an adapter that is applied per request, from the first token on."""
        settings = {"alora_invocation_tokens": LLAMA["tokens"]} | settings
        return "--lora", str(write_adapter(LLAMA, self.plain, self.base, tensors_of(LLAMA) | (tensors or {}), **settings))

    def test_copies_of_the_embedding_and_the_head_must_be_unchanged(self):
        of_base = family_folder.tensors_of(adapter_folder.family("llama"))
        copies = {f"base_model.model.{name}": of_base[name] for name in ("model.embed_tokens.weight", "lm_head.weight")}
        head, ((rows, cols), data) = list(copies.items())[1]
        unpadded = {name: ([rows - 1, cols], values[:-2 * cols]) for name, (_, values) in copies.items()}
        trainable = {"modules_to_save": ["lm_head", "score"], "bias": "all"}
        for base in self.base, self.as_gguf(), self.as_gguf("Q4_0"):
            expected = self.logits(base, LLAMA, *self.unmerged())
            for tensors, settings in (copies, {}), (unpadded, {}), (copies, trainable), ({}, trainable):
                self.assertEqual(self.logits(base, LLAMA, *self.unmerged(tensors, **settings)), expected)
            for says, copy in (f"row {rows - 1}", ([rows, cols], data[:-2 * cols] + data[:2 * cols])), ("new tokens", ([2 * rows, cols], 2 * data)):
                self.fails("logits", str(base), "--tokens", "5", *self.unmerged({head: copy}), says=["lm_head", says, "merge"])
        self.fails("logits", str(self.base), "--tokens", "5", *self.unmerged({head: ([rows, cols], bytes([data[0] ^ 1]) + data[1:])}), says="row 0")

        # Another quantizer has chosen a slightly different scale.
        file = self.as_gguf("Q8_0")
        blocks = bytes(gguf_file.read(file)[1]["output.weight"][2])
        file.write_bytes(file.read_bytes().replace(blocks, struct.pack("<H", struct.unpack_from("<H", blocks)[0] + 1) + blocks[2:]))
        self.assertEqual(self.logits(file, LLAMA, *self.unmerged(copies)), self.logits(file, LLAMA, *self.unmerged()))
        self.fails("logits", str(file), "--tokens", "5", *self.unmerged(copies, **trainable), says="modules_to_save")

        # Training has changed less than rounding does.
        trained = {head: ([rows, cols], bytes([data[0] ^ 1]) + data[1:])}
        self.assertIn(b"copy of the head is ignored", self.works("logits", str(file), "--tokens", "5", *self.unmerged(trained)).stderr)
        own_copy = "logits", f"{self.base}:Q4_0", "--tokens", "5", *self.small
        self.assertNotIn(b"is ignored", self.works(*own_copy, *self.unmerged(copies)).stderr)
        self.fails(*own_copy, *self.unmerged(trained), says="row 0")

        # Without the folder, the copy must round to the same bytes. This row has grown by 3%, far below Q4_0's error.
        grown = struct.pack(f"<{cols}H", *(bits + 4 for bits in struct.unpack_from(f"<{cols}H", data)))
        shutil.rmtree(self.base)
        self.assertNotIn(b"is ignored", self.works(*own_copy, *self.unmerged(copies)).stderr)
        done = kvasir(*own_copy, *self.unmerged({head: ([rows, cols], grown + data[2 * cols:])}))
        self.assertEqual((done.returncode, b"differs from the base's in row 0" in done.stderr), (2, True))

    def test_a_quantized_copy_takes_adapters_after_its_source_is_gone(self):
        expected = self.logits(f"{self.base}:Q8_0", LLAMA, *self.unmerged())
        shutil.rmtree(self.base)
        for named in str(self.base), None, "":
            options = self.unmerged(base_model_name_or_path=named, alora_invocation_tokens=None)
            self.assertEqual(self.logits(f"{self.base}:Q8_0", LLAMA, *options), expected)

    def test_only_the_named_folder_of_a_repository_is_fetched(self):
        hub = hub_mock.Hub()
        self.addCleanup(hub.close)
        folders = {"task/lora": self.plain, "task/alora": self.called, "other": self.plain}
        hub.repos["o/lib", "main"] = {f"{name}/{file.name}": file.read_bytes() for name, folder in folders.items() for file in folder.iterdir()}
        hub.repos["o/base", "main"] = {file.name: file.read_bytes() for file in self.base.iterdir()}
        env = clean_environment(HF_ENDPOINT=hub.url("/"), HF_HUB_CACHE=str(self.work / "hub"), no_proxy="*")

        def logits(*words):
            return self.works("logits", *map(str, words), "--tokens", ",".join(map(str, PROMPT)), *self.small, env=env).stdout

        for env["HF_HUB_OFFLINE"] in "01":
            for typed, folder in [("hf:o/lib/task/alora", self.called), ("o/lib@main/task/lora/", self.plain),
                                  ("https://huggingface.co/o/lib/tree/main/task/alora", self.called)]:
                self.assertEqual(logits(self.base, "--lora", typed), logits(self.base, "--lora", folder))
            for typed in "hf:o/lib/task", "o/lib":
                self.fails("logits", str(self.base), "--lora", typed, "--tokens", "5", env=env, says="task/alora")
            logits("o/base:F32")
        self.assertEqual(list(self.work.glob("hub/*/snapshots/*/other")), [])
        expected, snapshot = logits(self.plain), next(self.work.glob("hub/models--o--base/snapshots/*"))
        write_random_adapter(self.plain, self.base, base_model_name_or_path=f"/trainer/{snapshot.relative_to(self.work)}")
        self.assertEqual(logits(self.plain), expected)

    def test_errors_name_the_adapter(self):
        weights = self.plain / "adapter_model.safetensors"
        mlx = {"adapter_config.json": {"fine_tune_type": "lora", "lora_parameters": {"rank": 4, "scale": 20}}, "adapters.safetensors": ""}
        for damage, says in (lambda: os.truncate(weights, 100), weights.name), (weights.unlink, "as safetensors"), (lambda: fill(self.plain, mlx), "mlx_lm.fuse"):
            damage()
            for words in [self.plain], [self.base, "--lora", self.plain], [self.base, *self.modules]:
                error = self.fails("serve", *map(str, words), "--port", "0", *self.small, says=[str(self.plain), says])
                self.assertNotIn(str(self.base), error)

    def test_ollamas_adapter_layer_applies(self):
        file, store = self.as_gguf(), self.work / "store"
        adapter = write_gguf_adapter(self.work / "adapter.gguf", file, ["attn_q", "ffn_up"])
        add_model(store, "base:latest", model=file.read_bytes())
        add_model(store, "tuned:latest", model=file.read_bytes(), adapter=adapter.read_bytes())
        with Server(file, "--lora", adapter, *self.small) as judge, serve_store(store) as server:
            expected = answer(judge, "", repeat_penalty=1)[0]
            self.assertEqual([answer(server, name, repeat_penalty=1)[0] == expected for name in ("base", "tuned")], [False, True])
        env = clean_environment(OLLAMA_MODELS=str(store))
        self.assertEqual(self.works("logits", "tuned", "--tokens", "5,6", *self.small, env=env).stdout,
                         self.works("logits", str(file), "--lora", str(adapter), "--tokens", "5,6", *self.small).stdout)
        self.fails("logits", "tuned", "--lora", str(adapter), "--tokens", "5", env=env, says="stacked")
        self.fails("quantize", "tuned", str(self.work / "out.gguf"), "Q8_0", env=env, says="ADAPTER")
        self.fails("perplexity", "tuned", "--file", __file__, env=env, says="ADAPTER")


class Sleeping(SavedTest):
    def parent(self, *options):
        return self.enterContext(self.serve(*options, "--sleep-idle-seconds", 600))

    def put_to_sleep(self, server):
        server.post("/api/generate", {"model": "llama", "keep_alive": 0})
        wait_until(lambda: server.request("GET", "/v1/models/llama")[2]["status"]["value"] == "unloaded", "the sleep")

    def test_a_damaged_adapter_fails_alone(self):
        server, weights = self.parent(*self.modules), self.plain / "adapter_model.safetensors"
        expected, whole = {name: answer(server, name)[0] for name in ("llama", "called", "plain")}, weights.read_bytes()
        healthy = self.enterContext(self.serve(*self.modules))
        for damage in (lambda: weights.write_bytes(whole[:-9]), lambda: weights.write_bytes(whole[:-2] + b"\xff\xff"),
                       lambda: fill(self.plain, {"chat_template.jinja": "{% for"}), lambda: fill(self.plain, {"chat_template.jinja": ""}),
                       lambda: fill(self.plain, {"chat_template.jinja": "own", "tokenizer_config.json": "{"}), lambda: shutil.rmtree(self.plain)):
            self.put_to_sleep(server)
            weights.write_bytes(whole)
            damage()
            for choice in {"model": "plain"}, {"model": "llama", "lora": [{"id": 0, "scale": 1}]}:
                self.refused(server, COMPLETE, {"prompt": "a"} | choice, "The adapter 'plain' could not be loaded", 500)
            for name in "llama", "called":
                self.assertEqual(answer(server, name)[0], expected[name])
        self.assertRegex(self.works("ps", "--url", server.url).stdout.decode(),
                         r"\nllama +loaded.*\n  plain +adapter of llama, failed\n  called +adapter of llama\n")
        with Router(server.url, healthy.url, "--policy", "round-robin") as router:
            self.assertEqual([answer(router, "plain")[0] for _ in range(12)], [expected["plain"]] * 12)
            self.assertGreater(router.requests_of(server), 3)
            self.assertEqual([one["works"] for one in router.request("GET", "/servers")[2]["servers"]], [True, True])
        write_random_adapter(self.plain, self.base)
        self.put_to_sleep(server)
        self.assertEqual(answer(server, "plain")[0], expected["plain"])

    def test_a_damaged_merged_adapter_is_offered_with_its_last_copy(self):
        self.works("logits", f"{self.plain}:Q8_0", "--tokens", "5", *self.small)
        answers = []
        for _ in range(2):
            with Server("--all", *self.small, env=clean_environment(HF_HUB_CACHE=str(self.work / "hub"))) as server:
                answers.append(answer(server, "plain:Q8_0")[0])
            os.truncate(self.plain / "adapter_model.safetensors", 9000)
        self.assertEqual(answers[1], answers[0])

    def test_a_router_reports_each_adapter_that_differs(self):
        retrained, worded = (shutil.copytree(self.plain, self.work / name) for name in ("retrained", "worded"))
        fill(worded, {"chat_template.jinja": "own"})
        sleeper = self.parent("--lora-modules", f"a={self.called}", f"b={worded}", f"c={retrained}")
        with self.serve("--lora-modules", *(f"{name}={self.plain}" for name in "abc")) as server, Router(sleeper.url, server.url) as router:
            def differing():
                return [line.split("'")[1] for line in router.request("GET", "/servers")[2]["servers"][0]["differences"] if "another adapter" in line]

            self.assertEqual(wait_until(differing, "the differences"), ["a", "b"])
            self.put_to_sleep(sleeper)
            write_random_adapter(retrained, self.base)
            answer(sleeper, "c")
            wait_until(lambda: "serves 'c'" in router.log_text(), "the warning")
            self.assertEqual(differing(), ["a", "b", "c"])

    def test_a_clear_reaches_the_kv_of_a_default_adapter_beside_named_ones(self):
        server = self.parent("--lora", self.plain, *self.modules, "--kv-disk", self.work / "kv", "--store-wait-ms", 20000)
        hits = []
        for clears in False, True, False:
            hits.append(answer(server, "llama")[1]["cached_tokens"]["disk"] > 0)
            self.put_to_sleep(server)
            if clears:
                server.post("/v1/kv/clear", {"model": "llama"})
        self.assertEqual(hits, [False, True, False])


if __name__ == "__main__":
    unittest.main()
