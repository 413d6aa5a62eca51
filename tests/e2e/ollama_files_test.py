"""Ollama's spellings in GGUF files, its newer stores, and whether `kvasir list` agrees with loading.

The judges are the logits of Transformers, and the same file in llama.cpp's spelling.
"""

import base64
import json
import re
import unittest

from cli_harness import gguf_file
from server_harness import Server
from support.catalog import SMALL, TOKENS, CatalogCase, answer, answer_of, judge_file
from support.family_logits import FamilyTest, golden_family
from support.models import family_folder, image_folder
from support.ollama_store import add_blob, add_model, manifest_of
from gguf_file import BOOL, F32, I32, STRING, U32

SPELLINGS = {"gemma3.rope.freq_base": "gemma3.rope.global.freq_base", "gemma3.rope.freq_base_swa": "gemma3.rope.local.freq_base",
             "mistral3.rope.scaling.yarn_beta_fast": "mistral3.rope.scaling.beta_fast",
             "mistral3.rope.scaling.yarn_beta_slow": "mistral3.rope.scaling.beta_slow",
             "mistral3.rope.scaling.yarn_log_multiplier": "mistral3.rope.scaling.mscale_all_dim",
             "mistral3.attention.temperature_scale": "mistral3.rope.scaling_beta"}
VARIANT = gguf_file.file_bytes({"general.architecture": [STRING, "gptoss"]}, {})


def respelled(keys):
    return {SPELLINGS.get(key, key): value for key, value in keys.items()}


def without(keys, part):
    return {key: value for key, value in keys.items() if part not in key}


def with_tokens(keys, *texts):
    """Appends them to the vocabulary."""
    tokens = [*keys["tokenizer.ggml.tokens"][1][1], *texts]
    return without(without(keys, "tokenizer.kvasir"), "token_type") | {"tokenizer.ggml.tokens": [STRING, tokens]}


class KeysTest(FamilyTest):
    def read(self, name):
        self.family = golden_family(name)
        keys, self.tensors = gguf_file.read(self.converted(family_folder.write_folder(self.family, self.work / name), self.family))
        return keys

    def file(self, keys):
        (self.work / "m.gguf").write_bytes(gguf_file.file_bytes(keys, self.tensors))
        return str(self.work / "m.gguf")

    def result(self, keys):
        """The logits and the warnings."""
        done = self.works("logits", self.file(keys), "--tokens", "5,9,17,6", "--threads", "1", "--ctx", "64")
        return done.stdout, done.stderr

    def root_of_block_names(self, keys):
        with Server(self.file(keys), *SMALL) as server:
            return server.complete(TOKENS, max_tokens=1)["system_fingerprint"]

    def test_ollamas_keys_give_the_logits_of_transformers_and_the_block_names_of_the_usual_file(self):
        for name, more in (("gemma3", {"gemma3.final_logit_softcapping": [F32, 30.0]}),
                           ("ministral3_half", {"mistral3.rope.scaling.mscale": [F32, 1.0]})):
            keys = self.read(name)
            self.agrees(self.work / self.file(respelled(keys) | more), self.family)
            unread = {key: value for key, value in keys.items() if key not in SPELLINGS}
            ollamas, usual, wrong = map(self.root_of_block_names, (respelled(keys) | more, keys, unread | more))
            self.assertEqual(ollamas, usual)
            self.assertNotEqual(ollamas, wrong)

    def test_each_key_counts_alone_and_may_repeat_the_usual_one(self):
        for name in ("gemma3", "ministral3"):
            keys = self.read(name)
            for usual in keys.keys() & SPELLINGS.keys():
                changed = keys | {usual: [F32, keys[usual][1] / 16]}
                self.assertEqual(self.result(respelled(changed)), self.result(changed), usual)
                self.fails("inspect", self.file(keys | respelled(changed)), says=SPELLINGS[usual])
            self.assertEqual(self.result(keys | respelled(keys)), self.result(keys))

    def test_gemma_3_4b_gets_the_scaling_that_ollama_leaves_out(self):
        keys = self.read("gemma3") | {"gemma3.block_count": [U32, 34]}
        self.tensors |= {name.replace("blk.0.", f"blk.{layer}."): tensor for name, tensor in self.tensors.items() for layer in range(6, 34)}
        self.assertEqual(self.result(respelled(without(keys, "scaling"))), self.result(keys))

    def test_gemma_3_may_list_an_image_token_that_has_no_row(self):
        keys = self.read("gemma3")
        self.assertEqual(self.result(with_tokens(keys, "<image_soft_token>")), self.result(with_tokens(keys)))
        self.root_of_block_names(with_tokens(keys, "<image_soft_token>"))
        self.fails("serve", self.file(with_tokens(keys, "<other>")), "--port", "0", says="64 rows for 65 tokens")

    def test_ollamas_embeddinggemma_is_refused_instead_of_running_as_a_decoder(self):
        keys = self.read("gemma3")
        self.tensors["dense.0.weight"] = self.tensors["blk.0.ffn_up.weight"]
        self.fails("logits", self.file(keys), "--tokens", "5", says="Ollama's variant of EmbeddingGemma")

    def test_unread_keys_for_rope_and_attention_are_refused_unless_they_hold_anyway(self):
        for name in ("llama", "granite", "qwen3_5"):
            keys = self.read(name)
            family = keys["general.architecture"][1]
            for key, value in {"rope.global.freq_base": [F32, 7.0], "rope.twist": [BOOL, True], "attention.chunk_size": [U32, 8],
                               "attention.head_dim": [U32, 7], "sliding_window": [U32, 8]}.items():
                self.fails("inspect", self.file(keys | {f"{family}.{key}": value}), says=[f"{family}.{key}", "may change the answers"])
            harmless = {"rope.global.freq_base": keys[f"{family}.rope.freq_base"], "rope.freq_base_swa": [F32, 7.0], "rope.twist": [BOOL, False],
                        "rope.scaling.beta_fast": [F32, 32.0], "rope.mrope_section": [I32, [8, 4, 4]], "properties": [U32, 1]}
            self.assertEqual(self.result(keys | {f"{family}.{key}": value for key, value in harmless.items()})[0], self.result(keys)[0])

    def test_a_pre_tokenizer_that_is_missing_or_default_follows_the_family(self):
        keys, self.tensors = gguf_file.read(judge_file(0))
        keys = without(with_tokens(keys, "12", "aB", "(a", "<|start_header_id|>"), "ggml.pre")
        keys["tokenizer.ggml.merges"] = [STRING, ["1 2", "a B", "( a"]]
        # Llama 3 takes up to three digits. Tekken takes one, and ends a word before a capital. Both join a sign to a word.
        for family, merged in (("llama", [256, 257, 258]), ("lfm2", [256, 257, 258]), ("mistral3", [258])):
            for pre in ({}, {"tokenizer.ggml.pre": [STRING, "default"]}):
                done = self.works("tokenize", self.file(keys | pre | {"general.architecture": [STRING, family]}), stdin=b"12\naB\n(a")
                self.assertEqual([token for token in json.loads(done.stdout) if token > 255], merged, family)


class StoreTest(CatalogCase):
    def manifest(self, seed):
        return manifest_of(self.store, model=judge_file(seed).read_bytes())

    def link(self, name, manifest, host="ollama.com"):
        path = self.store / "manifests-v2" / host / "library" / name / "latest"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.symlink_to("../../../../blobs/" + add_blob(self.store, json.dumps(manifest).encode()).replace(":", "-"))
        return path

    def link_list(self, name, **children):
        """A child of None is not on this machine."""
        self.link(name, {"mediaType": "application/vnd.ollama.manifest.list.v2+json", "manifests": [
            {"runner": runner, "digest": add_blob(self.store, json.dumps(child).encode()) if child else "sha256:" + "0" * 64}
            for runner, child in children.items()]})

    def check(self, seeds):
        """`seeds` has the weights of each model, or None if it is refused."""
        listed = self.listed("ollama")
        self.assertEqual({name.removesuffix(":latest"): entry["marks"] == ["Ollama"] for name, entry in listed.items()},
                         {name: seed is not None for name, seed in seeds.items()})
        server = self.enterContext(Server("--ollama", *SMALL, env=self.env))
        for name, seed in seeds.items():
            if seed is None:
                self.assertEqual(self.call("logits", name, "--tokens", "5").returncode, 2, name)
                self.assertEqual(server.request("POST", "/v1/completions", {"model": name, "prompt": TOKENS})[0], 400, name)
            else:
                self.runs(name, seed)
                self.assertEqual(answer(server, name), answer_of(seed), name)
        return server

    def test_the_new_folder_of_manifests_goes_before_the_old_one(self):
        for name in ("both", "old", "dangling"):
            add_model(self.store, f"{name}:latest", model=judge_file(0).read_bytes())
        self.link("both", self.manifest(1))
        self.link("mine", self.manifest(1), host="example.com%3A5000")
        self.link("dangling", {}).resolve().unlink()
        self.check({"both": 1, "old": 0, "example.com:5000/library/mine": 1, "dangling": None})

    def test_a_converted_file_stands_in_for_an_original_that_is_refused_or_absent(self):
        variant = manifest_of(self.store, model=VARIANT)
        self.link_list("original", llamacpp=self.manifest(1), ggml=self.manifest(0))
        self.link_list("refused", ggml=variant, llamacpp=self.manifest(1))
        self.link_list("absent", mlx=None, ggml=None, llamacpp=self.manifest(1))
        self.link_list("neither", ggml=variant, llamacpp=None)
        for name, children in (("inline", [self.manifest(1) | {"runner": "llamacpp"}]), ("odd", [1, {"runner": "ggml", "layers": 2}]), ("text", "a")):
            self.link(name, {"mediaType": "application/vnd.ollama.manifest.list.v2+json", "manifests": children})
        add_model(self.store, "later:latest", model=VARIANT)
        server = self.check({"original": 0, "refused": 1, "absent": 1, "inline": 1} | dict.fromkeys(["neither", "odd", "text", "later"]))
        self.link_list("later", ggml=variant, llamacpp=self.manifest(1))
        self.assertEqual(answer(server, "later"), answer_of(1))

    def test_list_calls_a_model_servable_only_if_it_loads(self):
        keys, tensors = gguf_file.read(judge_file(0))
        broken = {"nameless": without(keys, "ggml.pre"), "unknown": keys | {"tokenizer.ggml.pre": [STRING, "acme"]},
                  "kind": keys | {"tokenizer.ggml.model": [STRING, "rwkv"]}, "surplus": with_tokens(keys, "more"),
                  "rope": keys | {"llama.rope.twist": [U32, 1]}, "layers": keys | {"llama.block_count": [U32, 2]}}
        for name, own in (broken | {"good": keys}).items():
            add_model(self.store, f"{name}:latest", model=gguf_file.file_bytes(own, tensors))
        self.check({"good": 0} | dict.fromkeys(broken))

    def test_the_advice_names_a_file_of_similar_size(self):
        wanted = {"gemma4:26b": "gemma-4-26B-A4B-it-GGUF:Q4_K_M", "gemma4:12b-it-q8_0": "gemma-4-12b-it-GGUF:Q8_0",
                  "qwen3-vl:2b-instruct": "Qwen3-VL-2B-Instruct-GGUF:Q4_K_M", "qwen3.5:27b": "Qwen3.5-27B-GGUF:Q4_K_M",
                  "qwen3.6:latest": "Qwen3.6-35B-A3B-GGUF:Q8_0", "mine:latest": ""}
        for name in wanted:
            add_model(self.store, name, model=VARIANT)
        self.link("qwen3.6", manifest_of(self.store, model=VARIANT) | {"config": {"digest": add_blob(self.store, b'{"file_type": "Q8_0"}')}})
        advice = {name: entry["marks"][1] for name, entry in self.listed("ollama").items()}
        self.assertEqual({name: "".join(re.findall(r"`kvasir pull \S+/(\S+)`", text)) for name, text in advice.items()}, wanted)
        self.assertIn(f"about {len(VARIANT)} bytes", advice["mine:latest"])
        self.fails("run", "gemma4:26b", "Hi", env=self.env, says=wanted["gemma4:26b"])

    def test_list_marks_a_model_that_only_ollamas_renderer_lets_chat(self):
        keys, tensors = gguf_file.read(judge_file(0))
        config = {"config": {"digest": add_blob(self.store, b'{"renderer": "gemma4"}')}}
        for name, template in ("gemma4", {}), ("whole", {"tokenizer.chat_template": [STRING, "{{ messages[0].content }}"]}):
            self.link(name, manifest_of(self.store, model=gguf_file.file_bytes(without(keys, "chat_template") | template, tensors)) | config)
        listed = self.listed("ollama")
        self.assertRegex(listed["gemma4:latest"]["marks"][1], "cannot chat .*kvasir pull unsloth/gemma-4")
        self.assertEqual(listed["whole:latest"]["marks"], ["Ollama"])
        self.runs("gemma4", 0)

    def test_images_get_the_siblings_projector_and_the_go_template_and_text_stays(self):
        family, path = image_folder.load("ministral3"), self.home / "m.gguf"
        self.output("quantize", image_folder.write_folder(family, self.home / "m"), path, "F16")
        keys, tensors = gguf_file.read(path)
        blind = "{% for m in messages %}[INST]a {{ m.content }}[/INST]{% endfor %}"
        go = b"{{ range .Messages }}[INST]{{ .Content }}[/INST]{{ end }}"
        original = manifest_of(self.store, model=gguf_file.file_bytes(keys | {"tokenizer.chat_template": [STRING, blind]}, tensors), template=go)
        self.link("text", original)
        self.link("judge", manifest_of(self.store, model=gguf_file.file_bytes(without(keys, "chat_template"), tensors), template=go,
                                       projector=image_folder.mmproj(family)))
        family["mmproj_keys"]["clip.vision.projection_dim"] = [U32, 4096]
        self.link_list("both", ggml=original, llamacpp=manifest_of(self.store, model=VARIANT, projector=image_folder.mmproj(family)))
        server = self.enterContext(Server("--ollama", *SMALL, env=self.env))

        def ask(model, *parts):
            return server.chat(image_folder.messages(parts), model=model, max_tokens=1, ignore_eos=True, logprobs=True)["choices"]

        self.assertEqual(ask("both", "Hi"), ask("text", "Hi"))
        self.assertNotEqual(ask("both", "Hi"), ask("judge", "Hi"))
        self.assertEqual(ask("both", [40, 30], "Hi"), ask("judge", [40, 30], "Hi"))
        url = image_folder.messages([[40, 30]])[0]["content"][0]["image_url"]["url"]
        (self.home / "a.png").write_bytes(base64.b64decode(url.partition(",")[2]))
        runs = [json.loads(self.output("run", model, "Hi", "--image", self.home / "a.png", "-n", "3", "--temp", "0", "--json")) for model in ("both", "judge")]
        self.assertEqual(runs[0]["tokens"], runs[1]["tokens"])

    def test_a_cut_blob_and_a_wrong_store_are_named(self):
        manifest = self.manifest(0)
        for name, missing in ("whole", 0), ("cut", 1):
            manifest["layers"][0]["size"] = judge_file(0).stat().st_size + missing
            self.link(name, manifest)
        self.runs("whole", 0)
        self.assertRegex(self.listed("ollama")["cut:latest"]["marks"][1], "has only .* bytes.*ollama pull")
        self.assertNotIn("OLLAMA_MODELS", self.call("list").stderr)
        self.env["OLLAMA_MODELS"] = str(self.store.parent)
        self.assertIn(f"OLLAMA_MODELS: {self.store.parent} has no models", self.call("list").stderr)


if __name__ == "__main__":
    unittest.main()
