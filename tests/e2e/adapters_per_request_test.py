"""LoRA adapters that are not merged. PEFT's recorded logits, the merged adapter and the reference pass are the judges."""
import concurrent.futures
import json
import unittest

from cli_harness import wait_until
from server_harness import Router, Server
from support.adapters import CALL, CASES, LLAMA, PROMPT, TEXT, AdapterTest, answer
from support.family_logits import FAST_KL, divergence
from support.models import family_folder
from support.models.adapter_folder import tensors_of, write_adapter, write_gguf_adapter, write_random_adapter
import gguf_file


class Values(AdapterTest):
    def from_the_start(self, case, adapter):
        """An adapter that the whole prompt invokes is not merged, but changes every row."""
        config = json.loads((adapter / "adapter_config.json").read_text())
        (adapter / "adapter_config.json").write_text(json.dumps(config | {"alora_invocation_tokens": case["tokens"]}))
        return "--lora", adapter

    def test_logits_are_those_of_peft(self):
        for name in "llama", "qwen3_5", "gemma4", "fused_matrices", "patterns":
            with self.subTest(name):
                case, base = CASES[name], self.base_of(CASES[name]["family"])
                tensors = {key: tensor for key, tensor in tensors_of(case).items() if "visual" not in key}
                lora = self.from_the_start(case, write_adapter(case, self.work / "tuned", base, tensors))
                self.assertLess(divergence(case["logits"], self.logits(base, case, *lora)), FAST_KL)
                self.assertLess(divergence(case["logits"], self.logits(base, case, *lora, "--reference")), FAST_KL / 100)

    def test_every_family_agrees_with_the_merged_adapter(self):
        for name in sorted(path.stem for path in family_folder.GOLDEN.glob("*.json") if path.stem != "inkling2_loop"):
            with self.subTest(name):
                base, case = self.base_of(name), {"tokens": TEXT[:20], "positions": [3, 10, 19]}
                adapter = write_random_adapter(self.work / "tuned", base)
                merged = self.logits(adapter, case)
                found = self.logits(base, case, *self.from_the_start(case, adapter))
                self.assertLess(divergence(merged, found), divergence(merged, self.logits(base, case)) / 100)

    def test_a_gguf_base_takes_both_forms_of_an_adapter(self):
        file, case = self.work / "base.gguf", {"tokens": PROMPT, "positions": [69, 70, 102]}
        self.works("quantize", str(self.base), str(file), "F16", "--threads", "1")
        self.assertLess(divergence(self.logits(self.plain, case), self.logits(file, case, "--lora", self.plain)), FAST_KL)
        adapter = write_gguf_adapter(self.work / "called.gguf", file, ["attn_q", "attn_v", "ffn_up"], CALL)
        plain, found = self.logits(file, case), self.logits(file, case, "--lora", adapter)
        self.assertEqual([a == b for a, b in zip(plain, found)], [True, False, False])
        self.assertLess(divergence(self.logits(file, case, "--lora", adapter, "--reference"), found), FAST_KL)
        write_adapter(LLAMA, self.plain, self.work / "gone")
        self.assertLess(divergence(LLAMA["logits"], self.logits(file, LLAMA, "--lora", self.plain)), FAST_KL)
        (self.plain / "config.json").write_bytes((self.base_of("qwen3") / "config.json").read_bytes())
        self.fails("logits", str(file), "--lora", str(self.plain), "--tokens", "5", says="architecture qwen3")


class Refusals(AdapterTest):
    def refused(self, says, *modules, base=None):
        self.fails("serve", str(base or self.base), "--port", "0", "--lora-modules", *map(str, modules), says=says)

    def test_what_only_a_merge_can_do(self):
        for name, says in [("dora", "use_dora"), ("qwen3_5", "visual"), ("biases", "bias"), ("saved_head", "modules_to_save"), ("tied_head", "lm_head"),
                           ("tied_embedding", "embed_tokens"), ("tokens", "trainable_token_indices"), ("transposed_matrix", "kv_b_proj")]:
            with self.subTest(name):
                base = self.base_of(CASES[name]["family"])
                self.refused([says, "merge"], f"a={write_adapter(CASES[name], self.work / 'tuned', base)}", base=base)

    def test_adapters_that_do_not_fit(self):
        tensors = tensors_of(LLAMA)
        key = next(name for name in tensors if "layers.0.self_attn.v_proj.lora_A" in name)
        for says, changed, settings in [("layers.77", tensors | {name.replace("layers.0", "layers.77"): tensors[name] for name in tensors}, {}),
                                        ("check the base", tensors | {key: ([tensors[key][0][0], 64], tensors[key][1][:128 * tensors[key][0][0]])}, {}),
                                        ("not numbers", tensors | {key: (tensors[key][0], b"\xff" * len(tensors[key][1]))}, {}),
                                        ("token 64", tensors, {"alora_invocation_tokens": [64]}),
                                        ("invocation_string", tensors, {"invocation_string": "a", "alora_invocation_tokens": None})]:
            with self.subTest(says):
                write_adapter(LLAMA, self.plain, self.base, changed, **{"alora_invocation_tokens": CALL} | settings)
                self.fails("logits", str(self.base), "--lora", str(self.plain), "--tokens", "5", says=[says, "plain"])
        other = self.work / "other.gguf"
        other.write_bytes(gguf_file.file_bytes({"general.type": (gguf_file.STRING, "adapter"), "adapter.type": (gguf_file.STRING, "lora"),
                                                "general.architecture": (gguf_file.STRING, "qwen3")}, {}))
        self.refused("qwen3", f"a={other}")

    def test_names(self):
        self.refused("NAME=PATH", self.plain)
        self.refused("is taken", f"llama={self.plain}")
        self.refused("is taken", f"a={self.plain}", f"a={self.called}")
        self.refused("adapter_config.json", f"a={self.base}")


def cached(report):
    return sum(report["cached_tokens"].values())


class Serving(AdapterTest):
    def test_only_an_activated_adapter_shares_the_kv_of_the_base(self):
        with self.serve() as server:
            alone, alone_report = answer(server, "llama")
        with self.serve(*self.modules) as server:
            base, report = answer(server, "llama")
            self.assertEqual((base, report["last_block"]), (alone, alone_report["last_block"]))
            for name, start, hit in ("called", 70, range(64, 71)), ("plain", 0, [0]):
                first, report = answer(server, name)
                self.assertNotEqual(first, base)
                self.assertIn(cached(report), hit)
                self.assertEqual((report["adapter"]["name"], report["adapter"]["start"]), (name, start))
                again, report = answer(server, name)
                self.assertEqual((again, cached(report)), (first, len(PROMPT) - 1))
                self.assertEqual(answer(server, name, cache_salt=name)[0], first)
            self.assertEqual(answer(server, "llama")[0], base)

    def test_without_its_invocation_the_base_answers(self):
        with self.serve(*self.modules) as server:
            for prompt in TEXT, TEXT + CALL[:2]:
                found, report = answer(server, "called", prompt)
                self.assertEqual((found, report["adapter"]["start"]), (answer(server, "llama", prompt)[0], None))
            self.assertEqual(answer(server, "called", PROMPT + [5, *CALL])[1]["adapter"]["start"], len(PROMPT) + 1)
            self.assertEqual(server.metrics()['kvasir_api_uninvoked_prompts_total{adapter="1"}'], 2)
            self.assertEqual(server.log_text().count("lacks the tokens"), 1)

    def test_mixed_batches_and_stored_kv_keep_the_bits(self):
        disk = "--kv-disk", self.work / "kv", "--store-wait-ms", 20000
        jobs = [(name, TEXT[:length] + CALL + TEXT[:9]) for name in ("llama", "plain", "called") for length in (32, 75)]
        with self.serve(*self.modules) as server:
            expected = [answer(server, *job)[0] for job in jobs]
        with self.serve(*self.modules, *disk, "--max-batch-tokens", 37, "--batch-wait-ms", 100) as server:
            with concurrent.futures.ThreadPoolExecutor(len(jobs)) as pool:
                self.assertEqual(list(pool.map(lambda job: answer(server, *job)[0], jobs)), expected)
            server.terminate()
            server.process.wait()
        with self.serve(*disk, "--lora-modules", f"renamed={self.plain}", f"plain={self.called}") as server:
            wait_until(lambda: server.post("/v1/kv/find", {"model": "renamed", "prompt": jobs[3][1]})["cached_tokens"]["disk"], "the disk")
            for name, job in ("renamed", 3), ("plain", 5):
                found, report = answer(server, name, jobs[job][1])
                self.assertEqual(found, expected[job])
                self.assertGreaterEqual(cached(report), 80)

    def test_model_chooses_the_adapter_in_every_protocol(self):
        chat = [{"role": "user", "content": "hello"}]
        bodies = {"/v1/chat/completions": {"messages": chat, "max_tokens": 1}, "/v1/messages": {"messages": chat, "max_tokens": 1},
                  "/v1/responses": {"input": chat, "max_output_tokens": 1}}
        with self.serve(*self.modules) as server:
            listed = {one["id"]: (one.get("parent"), one.get("adapter")) for one in server.request("GET", "/v1/models")[2]["data"]}
            self.assertEqual(listed, {"llama": (None, None), "plain": ("llama", "plain"), "called": ("llama", "activated")})
            for path, body in bodies.items():
                reply = server.post(path, body | {"model": "called", "kvasir": True})
                self.assertEqual((reply["model"], reply["kvasir"]["adapter"]["start"]), ("called", 8), path)
                self.assertEqual(server.request("POST", path, body | {"model": "caled"})[0], 404, path)
            ollama = {"messages": chat, "stream": False, "logprobs": True, "options": {"num_predict": 2, "temperature": 0}}
            logprobs = [server.post("/api/chat", ollama | {"model": name})["logprobs"] for name in ("llama", "plain", "plain:latest")]
            self.assertEqual([one == logprobs[1] for one in logprobs], [False, True, True])

    def test_the_field_lora(self):
        with self.serve("--lora", f"{self.called},{self.plain}", "--lora-init-without-apply") as server:
            self.assertEqual([(one["id"], one["path"], one["scale"]) for one in server.request("GET", "/lora-adapters")[2]],
                             [(0, str(self.called), 0), (1, str(self.plain), 0)])
            found = [answer(server, "llama", lora=[{"id": 1, "scale": scale}]) for scale in (0, 1, 0.5, -100)]
            self.assertEqual(found[0][0], answer(server, "llama")[0])
            self.assertEqual([cached(report) for _, report in found], [0] * 4)
        with self.serve(*self.modules) as server:
            self.assertEqual(answer(server, "plain")[0], found[1][0])
            self.assertEqual(answer(server, "plain", lora=[{"id": 0, "scale": 0.5}])[0], found[2][0])
            one, other = {"id": 0, "scale": 1}, {"id": 1, "scale": 1}
            self.assertEqual(answer(server, "llama", lora=[one, one | {"scale": 0}])[0], found[0][0])
            for model, lora in [("plain", [other]), ("llama", [one, other]), ("llama", [one | {"id": 2}]), ("llama", [{"id": 0}]),
                                ("llama", [one | {"scale": 1e9}]), ("llama", [7]), ("llama", "plain")]:
                status, _, reply = server.request("POST", "/v1/completions", {"model": model, "prompt": "a", "lora": lora})
                self.assertEqual((status, reply["error"]["param"][:4]), (400, "lora"), lora)

    def test_a_named_adapter_replaces_the_default_one(self):
        with self.serve(*self.modules) as server:
            expected = [answer(server, name)[0] for name in ("plain", "called")]
        with self.serve("--lora", self.plain, "--lora-modules", f"called={self.called}") as server:
            self.assertEqual([answer(server, name)[0] for name in ("llama", "called")], expected)

    def test_a_router_gives_no_misspelt_name_to_a_server_without_adapters(self):
        with self.serve() as bare, self.serve(*self.modules) as server, Router(bare.url, server.url) as router:
            for _ in range(4):
                self.assertEqual(router.request("POST", "/v1/completions", {"model": "plian", "prompt": "a", "max_tokens": 1})[0], 404)

    def test_a_router_shows_different_adapters_under_one_name(self):
        swapped = "--lora-modules", f"plain={self.plain}", f"called={self.plain}"
        with self.serve(*self.modules) as one, self.serve(*swapped) as other, Router(one.url, other.url) as router:
            wait_until(lambda: "another adapter" in router.log_text(), "the warning")
            self.assertRegex(router.log_text(), "'called'.*another adapter")

    def test_a_clear_must_name_the_base(self):
        (self.work / "sections").write_text(f"[model llama]\nlora-modules = {json.dumps(self.modules[1:])}\n")
        for name, options in ("one", self.modules), ("parent", ("--sleep-idle-seconds", 600, "--config", self.work / "sections")):
            with self.subTest(name), self.serve("--kv-disk", self.work / name, *options) as server, Router(server.url) as router:
                for door in server, router:
                    stored = "/v1/responses/" + door.post("/v1/responses", {"model": "called", "input": "hello", "max_output_tokens": 1})["id"]
                    for model in "plain", "called:latest":
                        status, _, reply = door.request("POST", "/v1/kv/clear", {"model": model})
                        self.assertEqual(status, 400, reply)
                        self.assertIn("base 'llama'", reply["error"]["message"])
                    self.assertEqual(door.request("GET", stored)[0], 200)
                    door.post("/v1/kv/clear", {"model": "llama"})
                    self.assertEqual(door.request("GET", stored)[0], 404)

    def test_a_parent_and_a_router_offer_the_adapters_and_pins_survive_sleep(self):
        (self.work / "sections").write_text(f"[model llama]\nlora-modules = {json.dumps(self.modules[1:])}\n")
        with self.serve(*self.modules) as server:
            expected = {name: answer(server, name)[0] for name in ("plain", "called", "llama")}
        options = "--threads", 1, "--kv-memory", "16M", "--kv-disk", self.work / "kv", "--models-max", 1, "--config", self.work / "sections"
        with Server(self.base, self.base_of("qwen3"), *options) as server, Router(server.url) as router:
            wait_until(lambda: "called" in str(router.request("GET", "/v1/models")[2]), "the router's list")
            self.assertEqual({name: answer(router, name)[0] for name in expected}, expected)
            pin = server.post("/v1/kv/pin", {"model": "called", "prompt": PROMPT})
            answer(server, "qwen3")
            self.assertEqual(answer(server, "plain")[0], expected["plain"])
            wait_until(lambda: any(block["pinned"] and block["hash"] == pin["hash"]
                                   for block in server.request("GET", "/v1/kv?model=llama")[2]["data"]), "the pin")
        self.fails("serve", str(self.base), str(self.base_of("qwen3")), "--port", "0", *self.modules, says="[model MODEL]")


if __name__ == "__main__":
    unittest.main()
