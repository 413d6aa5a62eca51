"""LoRA adapters as models. PEFT's unmerged model is the judge: tools/make_adapters.py has recorded its logits."""
import json
import os
import re
import shutil
import unittest
from unittest import mock

from server_harness import Server
from support import family_logits, hub_mock
from support.family_logits import FAST_KL, divergence
from support.models import adapter_folder, encoder_folders, family_folder
from support.models.adapter_folder import tensors_of, write_adapter
import gguf_file

CASES = json.loads(adapter_folder.GOLDEN.read_text())
CLASSIFIERS = json.loads(adapter_folder.CLASSIFIERS.read_text())
LLAMA = CASES["llama"]
Q_PROJ = "base_model.model.model.layers.0.self_attn.q_proj"


def named(tensors, name):
    """As in the state of a model whose adapter has this name."""
    def renamed(key):
        key = re.sub(r"\.(lora_[AB]|lora_embedding_[AB]|trainable_tokens_delta)\b", rf".\1.{name}", key)
        key = key.replace("magnitude_vector", f"magnitude_vector.{name}.weight")
        return key.replace("norm.weight", f"norm.modules_to_save.{name}.weight")

    return {renamed(key): tensor for key, tensor in tensors.items()}


class HubWithOldName(hub_mock.Hub):
    """Redirects "base" to "o/base", as the hub does for its first models."""

    def answer(self, handler, *more):
        moved = re.sub(r"^(/api/models)?/base/", r"\1/o/base/", handler.path)
        if moved == handler.path:
            return super().answer(handler, *more)
        handler.send_response(307)
        handler.send_header("Location", moved)
        handler.send_header("Content-Length", "0")
        return handler.end_headers()


class AdapterTest(family_logits.FamilyTest):
    def setUp(self):
        super().setUp()
        self.hub = HubWithOldName()
        self.addCleanup(self.hub.close)
        self.enterContext(mock.patch.dict(os.environ, HF_ENDPOINT=self.hub.url("/"), HF_HUB_CACHE=str(self.work / "hub"),
                                          HF_HUB_OFFLINE="0", no_proxy="*"))
        self.kept = "--models-dir", str(self.work / "models")
        self.base = self.base_of(LLAMA)
        self.adapter = write_adapter(LLAMA, self.work / "tuned", self.base)

    def base_of(self, case):
        folder = self.work / case["family"]
        return folder if folder.exists() else family_folder.write_folder(adapter_folder.family(case["family"]), folder)

    def logits(self, model, family=LLAMA, *options):
        return super().logits(model, family, *self.kept, "--threads", "1", *map(str, options))

    def refused(self, says, *args):
        self.fails("logits", *map(str, args or [self.adapter]), "--tokens", "5", *self.kept, says=says)

    def publish(self, name, folder, revision="main"):
        self.hub.repos[name, revision] = {file.name: file.read_bytes() for file in folder.iterdir()}

    def test_logits_are_those_of_peft_and_far_from_the_base(self):
        for name, case in CASES.items():
            with self.subTest(name):
                adapter = write_adapter(case, self.work / f"{name}-tuned", self.base_of(case))
                self.agrees(adapter, case)
                self.assertLess(divergence(case["logits"], self.logits(adapter, case)), FAST_KL)
                if not name.startswith("grown"):
                    self.assertGreater(divergence(case["logits"], self.logits(self.base_of(case), case)), 100 * FAST_KL)

    def test_trainers_notes_and_names_change_no_bit(self):
        notes = {"unsloth_training_method": "qlora", "unsloth_load_in_4bit": True, "transformers_version": "5.0", "_commit_hash": "a",
                 "fan_in_fan_out": True, "corda_config": {"corda_method": "ipm"}}
        for name, own_name in ("biases", "default"), ("dora", "sql"), ("dora_embedding", "default"), ("tokens", "a"):
            with self.subTest(name):
                case = CASES[name]
                plain = self.logits(write_adapter(case, self.adapter, self.base_of(case)), case)
                tensors = {"_orig_mod." + key.replace(".self_attn", "._checkpoint_wrapped_module.self_attn"): tensor
                           for key, tensor in named(tensors_of(case), own_name).items()}
                self.assertEqual(self.logits(write_adapter(case, self.adapter, self.base_of(case), tensors, **notes), case), plain)

    def test_trained_tokens_and_magnitudes_must_fit(self):
        case = CASES["tokens"]
        for tokens, says in ([1, 2, 3], "shape"), ([1, 10**6], "beyond the vocabulary"), ([1, -1], "lm_head"), (None, "does not list"):
            indices = case["config"]["trainable_token_indices"] | {"lm_head": tokens}
            self.refused(says, write_adapter(case, self.adapter, self.base, trainable_token_indices=indices))
        short = tensors_of(CASES["dora"]) | {Q_PROJ + ".lora_magnitude_vector": ([1], bytes(2))}
        self.refused("shape", write_adapter(CASES["dora"], self.adapter, self.base, short))

    def classifier(self, name, tensors=None):
        case = CLASSIFIERS[name]
        return write_adapter(case, self.work / name, adapter_folder.write_classifier_base(case["base"], self.work / f"{name}-base"), tensors)

    def classify(self, model):
        with Server(model, *self.kept, "--threads", 1) as server:
            return server.post("/classify", {"input": encoder_folders.TEXTS, "use_activation": False})["data"]

    def test_classifiers_have_the_logits_of_peft(self):
        for name, case in CLASSIFIERS.items():
            with self.subTest(name):
                if name != "decoder":
                    rows = [item["probs"] for item in self.classify(self.classifier(name))]
                else:
                    with Server(self.classifier(name), *self.kept, "--threads", 1, "--kv-memory", "16M") as server:
                        reply = server.post("/v1/rerank", {"query": encoder_folders.QUERY, "documents": encoder_folders.TEXTS, "use_activation": False})
                    rows = [[item["relevance_score"]] for item in sorted(reply["results"], key=lambda item: item["index"])]
                for row, wanted in zip(rows, case["logits"], strict=True):
                    self.assertLess(max(abs(a - b) for a, b in zip(row, wanted, strict=True)), 2e-3 if name == "decoder" else 2e-5)

    def test_a_classifier_takes_the_names_of_its_labels_from_its_own_folder(self):
        folder = self.classifier("bert")
        best = [row.index(max(row)) for row in CLASSIFIERS["bert"]["logits"]]
        self.assertEqual([item["label"] for item in self.classify(f"{folder}:Q8_0")], [f"LABEL_{i}" for i in best])
        (folder / "config.json").write_text(json.dumps({"id2label": dict(enumerate("xyz"))}))
        self.assertEqual([item["label"] for item in self.classify(f"{folder}:Q8_0")], ["xyz"[i] for i in best])

    def test_an_incomplete_or_unusable_classifier_is_refused(self):
        for name, lacks in ("distilbert", "pre_classifier"), ("modernbert", ".head."):
            tensors = {key: tensor for key, tensor in tensors_of(CLASSIFIERS[name]).items() if lacks not in key}
            self.fails("serve", str(self.classifier(name, tensors)), "--port", "0", *self.kept, says="is missing")
        self.refused("3 labels", self.classifier("decoder", {"base_model.model.score.weight": ([3, 64], bytes(384))}))

    def test_a_head_that_differs_only_in_its_last_row_is_not_tied(self):
        shape = [4200, 128]
        rows = family_folder.bfloat16("rows", shape, -128, 127, -8)
        write_adapter(LLAMA, self.adapter, self.base_of(CASES["tied_head"]),
                      {"model.embed_tokens.weight": (shape, rows), "lm_head.weight": (shape, rows[:-256] + bytes(256))})
        self.assertEqual(self.logits(self.adapter, LLAMA, "--top", shape[0])[0][-1], 0)

    def test_all_ways_to_name_and_quantize_it_give_the_same_bits(self):
        self.assertEqual(self.logits(self.base, LLAMA, "--lora", self.adapter, "--isa", "scalar"), self.logits(self.adapter))
        out = self.work / "out.gguf"
        for kind, args in ("Q8_0", [self.adapter]), ("R8", [self.base, "--lora", self.adapter]):
            self.works("quantize", *map(str, args), str(out), kind, "--force", *self.kept)
            expected = self.logits(out)
            self.assertLess(divergence(LLAMA["logits"], expected), divergence(LLAMA["logits"], self.logits(self.base)) / 50)
            self.assertEqual(self.logits(f"{self.adapter}:{kind}"), expected)
            self.assertEqual(self.logits(f"{self.base}:{kind}", LLAMA, "--lora", self.adapter), expected)
        self.assertEqual(self.logits(self.adapter, LLAMA, "--fast"), self.logits(out, LLAMA, "--fast"))

    def test_repositories(self):
        exact, quantized = self.logits(self.adapter), self.logits(f"{self.adapter}:Q8_0")
        self.publish("o/base", self.base, "v1")
        self.publish("o/tuned", write_adapter(LLAMA, self.adapter, "o/base", revision="v1"))
        for os.environ["HF_HUB_OFFLINE"] in "01":
            self.assertEqual(self.logits("o/tuned"), quantized)
            self.assertEqual(self.logits("o/tuned:F32"), exact)
            self.assertEqual(self.logits(self.adapter), exact)
            self.assertEqual(self.logits("o/base@v1", LLAMA, "--lora", "o/tuned"), quantized)
            self.assertEqual(self.logits("o/base@v1:F32", LLAMA, "--lora", self.adapter), exact)
        self.assertIn(b"o/tuned:Q8_0", self.works("list", *self.kept).stdout)
        self.works("rm", "o/tuned:ORIGINAL", *self.kept)
        self.assertEqual(self.logits("o/tuned"), quantized)

    def test_a_base_may_have_no_owner(self):
        exact = self.logits(self.adapter)
        self.publish("o/base", self.base)
        write_adapter(LLAMA, self.adapter, "base")
        for os.environ["HF_HUB_OFFLINE"] in "01":
            self.assertEqual(self.logits(self.adapter), exact)
        self.assertTrue((self.work / "hub" / "models--base").is_dir())  # As huggingface_hub names it.

    def test_no_cache_outlives_a_change_of_the_adapter_or_the_base(self):
        weights = self.base / "model.safetensors"
        seen, out = [], self.work / "out.gguf"
        for change in (lambda: None,
                       lambda: write_adapter(LLAMA, self.adapter, self.base, tensors_of(LLAMA, "again")),
                       lambda: (self.adapter / "adapter_config.json").write_text(
                           (self.adapter / "adapter_config.json").read_text().replace('"lora_alpha": 10', '"lora_alpha": 11')),
                       lambda: weights.write_bytes(weights.read_bytes()[:-64] + bytes(64))):
            self.assertLessEqual(len(list(self.work.glob("models/quantized/*/*.gguf"))), 1)
            change()
            self.assertNotIn(fresh := self.logits(self.adapter), seen)
            seen.append(fresh)
            self.assertEqual(self.logits(self.adapter, LLAMA, "--cache-weights", self.work / "packed"), fresh)
            self.works("quantize", str(self.adapter), str(out), "Q8_0", "--force", *self.kept)
            self.assertEqual(self.logits(f"{self.adapter}:Q8_0"), self.logits(out))
        (self.adapter / "adapter_model.safetensors").chmod(0o600)
        self.assertNotIn(b"quantizing", self.works("inspect", f"{self.adapter}:Q8_0", *self.kept).stderr)
        (self.adapter / "2_Dense").mkdir()  # sentence-transformers saves this module beside the adapter.
        (self.adapter / "2_Dense" / "model.safetensors").write_bytes(family_folder.safetensors({}))
        self.assertIn(b"quantizing", self.works("inspect", f"{self.adapter}:Q8_0", *self.kept).stderr)

    def test_models_that_share_a_disk_find_only_their_own_blocks(self):
        other = write_adapter(LLAMA, self.work / "other", self.base, tensors_of(LLAMA, "other"))

        def hits(*args, names=("tuned", "other", "llama")):
            with Server(*args, *self.kept, "--kv-disk", self.work / "kv", "--cache-weights", self.work / "packed",
                        "--threads", 1, "--kv-memory", "16M") as server:
                replies = [server.complete(LLAMA["tokens"] * 30, model=name, max_tokens=1) for name in names]
                server.terminate()
                server.process.wait()
            return [reply["usage"]["prompt_tokens_details"]["cached_tokens"] > 0 for reply in replies]

        self.assertEqual(hits(self.adapter, other, self.base, names=["tuned"]), [False])
        self.assertEqual(hits(self.base, "--lora", self.adapter, "--sleep-idle-seconds", 600, names=["llama"]), [True])
        self.assertEqual(hits(self.adapter, other, self.base), [True, False, False])
        self.assertEqual(len(list(self.work.glob("packed/*.weights"))), 3)
        write_adapter(LLAMA, self.adapter, self.base, tensors_of(LLAMA, "again"))
        self.assertEqual(hits(self.adapter, other, self.base), [False, True, True])

    def test_its_own_tokenizer_and_template_take_precedence(self):
        def key(name):
            self.works("quantize", str(self.adapter), str(self.work / "out.gguf"), "F16", "--force", *self.kept)
            return repr(gguf_file.read(self.work / "out.gguf")[0]["tokenizer." + name])

        (self.adapter / "tokenizer_config.json").write_text("{}")
        (self.adapter / "config.json").write_text('{"quantization_config": {"load_in_4bit": true}}')
        for folder in self.base, self.adapter:
            for name in "tokenizer_config.json", "chat_template.jinja":
                text = f"{folder.name}/{name}"
                (folder / name).write_text(text if name.endswith("jinja") else json.dumps({"chat_template": text}))
                self.assertIn(text, key("chat_template"))
        (self.adapter / "tokenizer.json").write_text((self.base / "tokenizer.json").read_text().replace("<pad>", "<own>"))
        self.assertIn("<own>", key("ggml.tokens"))

    def test_a_folder_with_its_own_weights_stays_that_model(self):
        plain = self.logits(self.base)
        shutil.copytree(self.adapter, self.base, dirs_exist_ok=True)
        self.assertEqual(self.logits(self.base), plain)
        self.assertIn(b"--lora", self.works("logits", str(self.base), "--tokens", "5").stderr)
        self.assertEqual(self.logits(self.base, LLAMA, "--lora", self.base), self.logits(self.adapter))

    def test_the_option_is_refused_for_several_models(self):
        other = shutil.copytree(self.base, self.work / "other")
        for more in other, "--all":
            self.fails("serve", *map(str, [self.base, more, "--lora", self.adapter]), "--port", "0", *self.kept, says="every model")

    def test_settings_that_cannot_be_merged_are_refused_by_name(self):
        for key, value in [("use_dora", True), ("alora_invocation_tokens", [1]), ("target_parameters", ["x"]), ("task_type", "TOKEN_CLS"),
                           ("unsloth_mlx_lora_module_scales", {"a": 2}), ("layer_replication", [[0, 2]]), ("peft_type", "IA3"), ("new", 0),
                           ("lora_alpha", "x"), *(("alpha_pattern", bad) for bad in ({"(": 1}, {"q_proj": None}, [1])),
                           *(("init_lora_weights", name) for name in ("pissa_niter_4", "olora", "loftq", "lora_ga"))]:
            write_adapter(LLAMA, self.adapter, self.base, **{key: value})
            self.refused(key)
        self.agrees(write_adapter(LLAMA, self.adapter, self.base, a=None, b=False, c=[], init_lora_weights="gaussian"), LLAMA)

    def test_every_tensor_must_fit(self):
        def pair(module, a, b):
            return {f"{module}.lora_{name}.weight": (shape, family_folder.bfloat16("", shape, 0, 1, 0))
                    for name, shape in (("A", a), ("B", b)) if shape}

        for says, tensors in [("no tensors", {}), ("other factor", pair(Q_PROJ, None, [128, 4])),
                              ("matches no", tensors_of(LLAMA) | pair(Q_PROJ.replace("0", "3"), [4, 128], [128, 4])),
                              ("shape", pair(Q_PROJ, [4, 64], [128, 4])), ("shape", pair(Q_PROJ, [4, 128], [128, 5])),
                              ("no values", pair(Q_PROJ, [0, 128], [128, 0])), ("matrices", pair(Q_PROJ, [4], [128, 4])),
                              ("shape", {"model.norm.weight": ([1], bytes(2))}),
                              ("magnitude", {Q_PROJ + ".lora_magnitude_vector": ([1], bytes(2))}),
                              ("use_dora", tensors_of(CASES["dora"])), ("SEQ_CLS", {"score.weight": ([1, 128], bytes(256))}),
                              ("lora_bias", tensors_of(LLAMA) | {Q_PROJ + ".lora_B.bias": ([128], bytes(256))}),
                              ("trainable_token_indices", tensors_of(CASES["tokens"])),
                              ("several adapters", named(tensors_of(LLAMA), "one") | named(tensors_of(LLAMA), "two")),
                              ("twice", tensors_of(LLAMA) | named(tensors_of(LLAMA), "default"))]:
            write_adapter(LLAMA, self.adapter, self.base, tensors)
            self.refused([says, str(self.adapter)])
        (self.adapter / "adapter_model.safetensors").rename(self.adapter / "adapter_model.bin")
        self.refused("as safetensors")

    def test_bases_and_files_that_cannot_be_used(self):
        file = self.work / "a.gguf"
        file.write_bytes(gguf_file.file_bytes({"general.architecture": (gguf_file.STRING, "llama"),
                                               "general.type": (gguf_file.STRING, "adapter")}, {}))
        self.refused("--lora", file)
        self.refused("no LoRA adapter", self.base, "--lora", file)
        for says, base, adapter in ("folder", self.base, file), ("unquantized base", file, self.adapter):
            self.fails("quantize", str(base), "--lora", str(adapter), str(self.work / "out.gguf"), "F16", *self.kept, says=says)
        self.refused("adapter itself", self.adapter, "--lora", self.adapter)
        self.refused("one adapter", self.base, "--lora", self.adapter, "--lora", self.adapter)
        for base in self.work / "trainer", "o/absent", "":
            self.refused("--lora", write_adapter(LLAMA, self.work / "lost", base))
        config = json.loads((self.base / "config.json").read_text())
        for method in "bitsandbytes", "FP8":
            (self.base / "config.json").write_text(json.dumps(config | {"quantization_config": {"quant_method": method}}))
            self.refused([method, "--lora"])


if __name__ == "__main__":
    unittest.main()
