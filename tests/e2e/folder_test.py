"""Hub folders: shards, links, older spellings, the files about text, and what a wrong folder is told."""
import json
import pathlib
import struct
import subprocess
import sys
import tempfile
import unittest
from typing import Any

from cli_harness import BINARY, ProgramTest, clean_environment, wait_until
from server_harness import Router, Server
from support.models import family_folder
from support.models.family_folder import GOLDEN, safetensors

INDEX = "model.safetensors.index.json"
Settings = dict[str, Any]


class Folder(ProgramTest):
    def setUp(self) -> None:
        work = tempfile.TemporaryDirectory()
        self.addCleanup(work.cleanup)
        self.work = pathlib.Path(work.name)

    def make(self, name: str = "llama") -> pathlib.Path:
        self.family = json.loads((GOLDEN / f"{name}.json").read_text())
        self.tensors = family_folder.tensors_of(self.family)
        return family_folder.write_folder(self.family, pathlib.Path(tempfile.mkdtemp(dir=self.work)) / name)

    def change(self, path: pathlib.Path, remove: tuple[str, ...] = (), **values: Any) -> None:
        old = json.loads(path.read_text()) if path.exists() else {}
        path.write_text(json.dumps({key: value for key, value in old.items() if key not in remove} | values))

    def shard(self, folder: pathlib.Path) -> None:
        (folder / "model.safetensors").unlink()
        files = {name: f"part-{i % 3}.safetensors" for i, name in enumerate(self.tensors)}
        for file in set(files.values()):
            (folder / file).write_bytes(safetensors({n: t for n, t in self.tensors.items() if files[n] == file}))
        self.change(folder / INDEX, weight_map=files)

    def logits(self, model: pathlib.Path, *options: str) -> bytes:
        tokens = ",".join(map(str, self.family["tokens"]))
        return self.works("logits", str(model), "--tokens", tokens, "--threads", "2", *options).stdout

    def quantized(self, folder: pathlib.Path, kind: str = "F16") -> pathlib.Path:
        out = self.work / "out.gguf"
        self.works("quantize", str(folder), str(out), kind, "--force", "--threads", "1")
        return out

    def refuses(self, folder: pathlib.Path, *says: str) -> None:
        error = self.fails("logits", str(folder), "--tokens", "1", says=[str(folder), *says])
        self.assertNotIn("at offset", error)

    def test_shards_behind_the_links_of_a_cache_are_the_same_model(self) -> None:
        folder = self.make()
        logits, quantized = self.logits(folder), self.quantized(folder, "Q4_K_M").read_bytes()
        self.shard(folder)
        snapshot = self.work / "snapshots" / "1234"
        snapshot.mkdir(parents=True)
        (self.work / "blobs").mkdir()
        for i, file in enumerate(sorted(folder.iterdir())):
            file.rename(self.work / "blobs" / str(i))
            (snapshot / file.name).symlink_to(f"../../blobs/{i}")
        self.assertEqual(self.logits(snapshot), logits)
        self.assertEqual(self.quantized(snapshot, "Q4_K_M").read_bytes(), quantized)

    def test_fine_tunes_may_have_further_prefixes_or_only_the_tied_head(self) -> None:
        folder = self.make("qwen2")
        logits = self.logits(folder)
        for old, new in (("model.", "model." + "language_model." * 3), ("model.", "_orig_mod.model."), ("model.embed_tokens", "lm_head")):
            folder = self.make("qwen2")
            (folder / "model.safetensors").write_bytes(safetensors({n.replace(old, new, 1): t for n, t in self.tensors.items()}))
            self.assertEqual(self.logits(folder), logits, new)

    def test_fast_keeps_f16_kv_only_if_one_head_has_large_query_and_key_biases(self) -> None:
        for query_head, key_head, is_large in ((3, 1, True), (3, 0, False)):
            folder = self.make("qwen2")
            for part, head in (("q", query_head), ("k", key_head)):
                shape, data = self.tensors[name := f"model.layers.1.self_attn.{part}_proj.bias"]
                self.tensors[name] = shape, data[:64 * head] + struct.pack("<f", 256)[2:] + data[64 * head + 2:]
            (folder / "model.safetensors").write_bytes(safetensors(self.tensors))
            fast, f16, r8 = (self.works("logits", str(folder), "--tokens", "5,9,17", "--fast", *more)
                             for more in ([], ["--kv-type", "f16"], ["--kv-type", "r8"]))
            self.assertEqual([fast.stdout == f16.stdout, fast.stdout != r8.stdout, b"keeps f16" in fast.stderr,
                              b"kvasir perplexity" in r8.stderr], [is_large] * 4)
            for path, body in (("/v1/completions", {"prompt": [5] * 40, "max_tokens": 0}), ("/v1/kv/clear", {})):
                with Server(folder, "--fast", "--kv-disk", self.work / "kv", "--sleep-idle-seconds", 600) as server:
                    server.post(path, body)
                    self.assertEqual(any(self.work.glob(f"kv/{'?' * 64}/{'?' * 64}")), bool(body))

    def test_logits_and_embeddings_that_are_not_finite_end_only_their_request(self) -> None:
        folder = self.make()
        shape, data = self.tensors[name := "model.embed_tokens.weight"]
        self.tensors[name] = shape, data[:-2] + struct.pack("<f", float("nan"))[2:]
        (folder / "model.safetensors").write_bytes(safetensors(self.tensors))
        with Server(f"{folder}:F32") as server, Server(f"{folder}:F32") as other, Router(server.url, other.url) as router:
            wait_until(lambda: router.request("GET", "/ready")[0] == 200, "the router")
            for fields in [{"temperature": 0}, {"seed": 1}, {"logprobs": 1}, {"n": 2}] * 3:
                status, _, reply = router.request("POST", "/v1/completions", {"prompt": [5, 63], **fields})
                self.assertEqual((status, "not finite" in str(reply)), (500, True), reply)
            for fields in {}, {"encoding_format": "base64"}, {"input": [[5, 6], [63, 5], [7]]}:
                status, _, reply = router.request("POST", "/v1/embeddings", {"input": [5, 63], "add_special_tokens": False, **fields})
                self.assertEqual((status, "not finite" in str(reply)), (500, True), reply)
            self.assertEqual(router.requests_of(server) + router.requests_of(other), 15)
            self.assertEqual(sum(n for name, n in router.metrics().items() if name.startswith("kvasir_route_failures")), 0)
            self.assertEqual(router.complete([5, 6], max_tokens=1)["usage"]["completion_tokens"], 1)
            self.assertEqual(len(router.post("/v1/embeddings", {"input": [5, 6], "add_special_tokens": False})["data"]), 1)

    def test_text_files_may_be_saved_as_on_windows(self) -> None:
        folder = self.make()
        (folder / "chat_template.jinja").write_text("{% for m in messages %}\n{{ m.content }}\n{% endfor %}")
        wanted = self.quantized(folder).read_bytes()
        texts = {path: path.read_text() for path in [*folder.glob("*.json"), folder / "chat_template.jinja"]}
        for encoding in ("utf-8-sig", "utf-16"):
            for path, text in texts.items():
                path.write_text(text, encoding, newline="\r\n")
            self.assertEqual(self.quantized(folder).read_bytes(), wanted, encoding)

    def test_a_header_without_padding_is_read(self) -> None:
        folder = self.make()
        logits, data = self.logits(folder), safetensors(self.tensors)
        size, = struct.unpack_from("<Q", data)
        (folder / "model.safetensors").write_bytes(struct.pack("<Q", size + 1) + data[8:8 + size] + b" " + data[8 + size:])
        self.assertEqual(self.logits(folder), logits)

    def test_cached_weights_follow_the_folder(self) -> None:
        folder, cache = self.make(), ("--cache-weights", str(self.work / "cache"))
        logits = self.logits(folder, *cache)
        kept, = (self.work / "cache").iterdir()
        written = kept.stat().st_mtime_ns
        self.assertEqual(self.logits(folder, *cache), logits)
        self.assertEqual(kept.stat().st_mtime_ns, written)
        self.change(folder / "config.json", num_attention_heads=2, num_key_value_heads=1, head_dim=64)
        self.assertEqual(self.logits(folder, *cache), self.logits(folder))
        self.assertNotEqual(self.logits(folder), logits)

    def test_older_spellings_mean_the_same(self) -> None:
        older: dict[str, Settings] = {
            "qwen3_yarn": {"rope_theta": 5000, "rope_scaling": {"type": "yarn", "factor": 4.0,
                                                                "original_max_position_embeddings": 256}},
            "gemma3": {"rope_theta": 1e6, "rope_local_base_freq": 1e4, "sliding_window_pattern": 6,
                       "rope_scaling": {"rope_type": "linear", "factor": 8.0}, "unused": [0.0, float("inf")]},
            "mistral": {"rope_theta": 5000.0, "rope_scaling": None},
            "gemma4": {"global_head_dim": 64, "num_global_key_value_heads": 1},
            "nemotron_h": {"hybrid_override_pattern": "MEM*E", "num_hidden_layers": 5, "time_step_limit": [0, float("inf")]},
        }
        for name, values in older.items():
            with self.subTest(name):
                folder = self.make(name)
                logits = self.logits(folder)
                newer = ("rope_parameters", "layer_types", "per_layer_config", "layers_block_type")
                self.change(folder / "config.json", remove=newer, **values)
                self.assertEqual(self.logits(folder), logits)

    def test_fused_experts_are_the_same_as_separate_ones(self) -> None:
        folder = self.make("qwen3_moe")
        logits = self.logits(folder)
        for layer in range(3):
            experts = f"model.layers.{layer}.mlp.experts"
            for name, shape, parts in (("gate_up", [8, 128, 128], ("gate", "up")), ("down", [8, 128, 64], ("down",))):
                data = b"".join(self.tensors.pop(f"{experts}.{i}.{part}_proj.weight")[1] for i in range(8) for part in parts)
                self.tensors[f"{experts}.{name}_proj"] = shape, data
        (folder / "model.safetensors").write_bytes(safetensors(self.tensors))
        self.assertEqual(self.logits(folder), logits)

    def test_tensors_for_images_and_drafts_and_a_copied_head_are_skipped_and_counted(self) -> None:
        folder = self.make("qwen3")
        logits = self.logits(folder)
        extra = dict.fromkeys(("model.visual.a", "mtp.fc.weight", "model.layers.3.eh_proj.weight"), ([1], bytes(2)))
        extra["lm_head.weight"] = self.tensors["model.embed_tokens.weight"]
        (folder / "model.safetensors").write_bytes(safetensors(self.tensors | extra))
        self.assertEqual(self.logits(folder), logits)
        self.assertEqual(json.loads(self.works("inspect", str(folder), "--json").stdout)["skipped_tensors"], 4)

    def test_quantizing_keeps_template_end_tokens_and_sampling(self) -> None:
        folder = self.make()
        self.change(folder / "tokenizer_config.json", eos_token={"content": "</s>"}, bos_token="<s>",
                    chat_template=[{"name": "tools", "template": "T"}, {"name": "default", "template": "D"}])
        self.change(folder / "generation_config.json", eos_token_id=[5, 2, 6, 7], temperature=0.5, top_k=20)
        keys = {key: value for key, (_, value) in family_folder.read_gguf(self.quantized(folder))[0].items()}
        self.assertEqual(keys["tokenizer.chat_template"], "D")
        self.assertEqual([keys[f"tokenizer.ggml.{name}_token_id"] for name in ("bos", "eos", "eot", "eom")], [1, 2, 5, 6])
        self.assertEqual(keys["tokenizer.kvasir.end_token_ids"][1], [2, 5, 6, 7])
        self.assertEqual((keys["general.sampling.temp"], keys["general.sampling.top_k"]), (0.5, 20))
        self.assertEqual(len(keys["tokenizer.ggml.tokens"][1]), family_folder.VOCAB)
        (folder / "chat_template.jinja").write_text("J")
        self.assertEqual(family_folder.read_gguf(self.quantized(folder))[0]["tokenizer.chat_template"][1], "J")

    def test_a_kept_file_gives_the_tensors_and_its_folder_the_settings(self) -> None:
        folder = self.make()
        self.change(folder / "tokenizer_config.json", bos_token="<s>", add_bos_token=True)
        command = "tokenize", f"{folder}:F16", "--models-dir", str(self.work / "models")
        self.works(*command)
        # As a release that did not know this setting would have written it.
        [kept] = (self.work / "models").rglob("*.gguf")
        older = kept.read_bytes().replace(b"add_bos_token", b"add_xyz_token")
        kept.write_bytes(older)
        kept.with_suffix(".gguf.checksum").unlink()  # It wrote none; with one, the change would be damage.
        self.assertEqual(json.loads(self.works("tokenize", str(kept), stdin=b"a").stdout), [3])
        (folder / "tekken.json").write_text("{}")  # Such a release did not look at this file either.
        self.assertEqual(json.loads(self.works(*command, stdin=b"a").stdout), [1, 3])
        self.assertEqual([file.read_bytes() for file in (self.work / "models").rglob("*.gguf")], [older])

    def test_a_setting_that_is_not_applied_is_named(self) -> None:
        folder = self.make()
        self.assertEqual(self.works("inspect", str(folder)).stderr, b"")
        self.change(folder / "config.json", final_logit_softcapping=30, clip_qkv=None, initializer_range=1)
        self.change(folder / "tokenizer_config.json", do_lower_case=True)
        warnings = self.works("run", str(folder), "--prompt-tokens", "3", "-n", "1").stderr.decode()
        self.assertIn("config.json has 'final_logit_softcapping', which Kvasir ignores", warnings)
        self.assertIn("tokenizer_config.json has 'do_lower_case', which", warnings)
        keys, tensors = family_folder.read_gguf(self.quantized(folder))
        (self.work / "new.gguf").write_bytes(family_folder.gguf(keys | {"llama.attention.new_scale": [6, 0.5]}, tensors))
        self.fails("inspect", str(self.work / "new.gguf"), says="'llama.attention.new_scale' is unknown")
        (self.work / "new.gguf").write_bytes(family_folder.gguf(keys | {"llama.new_scale": [6, 0.5]}, tensors))
        self.assertIn(b"has 'llama.new_scale', which", self.works("inspect", str(self.work / "new.gguf")).stderr)

    def test_the_post_processor_decides_about_the_first_token(self) -> None:
        folder = self.make()
        self.assertEqual(json.loads(self.works("tokenize", str(folder), stdin=b"a").stdout), [3])
        self.change(folder / "tokenizer.json", post_processor={
            "type": "TemplateProcessing", "single": [{"SpecialToken": {"id": "<s>"}}, {"Sequence": {"id": "A"}}]})
        self.assertEqual(json.loads(self.works("tokenize", str(folder), stdin=b"a").stdout), [1, 3])

    def test_token_ids_equal_those_of_the_tokenizers_package(self) -> None:
        golden = json.loads((GOLDEN.parent / "tokenizer-json.json").read_text())
        folder = self.make("qwen3")
        self.tensors["model.embed_tokens.weight"] = [800, 128], bytes(2 * 800 * 128)
        (folder / "model.safetensors").write_bytes(safetensors(self.tensors))
        for name, case in golden["cases"].items():
            (folder / "tokenizer.json").write_text(json.dumps(golden["vocabularies"][case["vocabulary"]] | case["steps"]))
            models = [folder, self.quantized(folder)]
            if name in ("qwen35", "minimax-m2", "kimi-k2", "gemma4"):  # As the converter names them, without Kvasir's keys.
                keys = family_folder.read_gguf(models[1])[0]
                keys = {key: value for key, value in keys.items() if not key.endswith(("by_merges", "words_first"))}
                keys[f"tokenizer.ggml.{'model' if name == 'gemma4' else 'pre'}"] = [family_folder.STRING, name]
                models.append(self.work / "named.gguf")
                models[-1].write_bytes(family_folder.gguf(keys, {}))
            if name == "gemma4":  # As Ollama names it, with scores that are no ranks of merges.
                scores = [family_folder.gguf_file.F32, [float(i) for i in range(len(keys["tokenizer.ggml.tokens"][1][1]))]]
                names = {"tokenizer.ggml.model": [family_folder.STRING, "llama"], "tokenizer.ggml.pre": [family_folder.STRING, name]}
                models.append(self.work / "ollamas.gguf")
                models[-1].write_bytes(family_folder.gguf(keys | names | {"tokenizer.ggml.scores": scores}, {}))
            for model in models:
                for text, ids in zip(golden["texts"], case["ids"], strict=True):
                    found = self.works("tokenize", str(model), "--special", stdin=text.encode()).stdout
                    self.assertEqual(json.loads(found), ids, f"{name}, {model.name}")

    def test_quantizing_does_not_hold_the_model_in_memory(self) -> None:
        folder = self.make()
        width, layers = 1024, 16  # 235 MB.
        self.change(folder / "config.json", hidden_size=width, intermediate_size=width, num_hidden_layers=layers,
                    num_attention_heads=32, num_key_value_heads=32)
        shapes = {name.replace(".0.", f".{layer}."): [width] * len(shape)
                  for name, (shape, _) in self.tensors.items() for layer in range(layers)}
        shapes |= dict.fromkeys(("lm_head.weight", "model.embed_tokens.weight"), [family_folder.VOCAB, width])
        (folder / "model.safetensors").write_bytes(safetensors(
            {name: (shape, bytes(2 * width * (shape[0] if len(shape) == 2 else 1))) for name, shape in shapes.items()}))
        # A child's peak includes the memory of the process that started it, so a small one starts it.
        peak = ("import resource as r, subprocess as s, sys; s.run(sys.argv[1:], check=True, stdout=s.DEVNULL); "
                "print(r.getrusage(r.RUSAGE_CHILDREN).ru_maxrss)")
        command = [sys.executable, "-c", peak, BINARY, "quantize", str(folder), str(self.work / "out.gguf"), "Q8_0"]
        kib = int(subprocess.run(command, capture_output=True, check=True, env=clean_environment()).stdout)
        self.assertLess(kib << 10, (folder / "model.safetensors").stat().st_size / 3)

    def test_a_name_in_the_index_never_leaves_the_folder(self) -> None:
        folder = self.make()
        (folder / "model.safetensors").rename(folder.parent / "outside.safetensors")
        for file in ("../outside.safetensors", str(folder.parent / "outside.safetensors"), "..", "a\0b", "", 7):
            self.change(folder / INDEX, weight_map=dict.fromkeys(self.tensors, file))
            self.refuses(folder, INDEX, "is not the name of a file in this folder")

    def test_a_wrong_config_is_told_its_key(self) -> None:
        wrong: list[tuple[Settings, str]] = [
            ({"model_type": "gpt2"}, "'model_type': 'gpt2' is not supported, only "),
            ({"quantization_config": {"quant_method": "awq"}}, "with 'awq', which cannot be read; use a GGUF file"),
            ({"model_type": None}, "'model_type' is missing; add the model's type"),
            ({"model_type": None, "auto_map": {"AutoModel": "own.Model"}}, "own Python code can run it; use a model"),
            *(({"model_type": name}, "is an encoder of an unsupported family; use") for name in ("gte", "new", "embedding_gemma2")),
            ({"hidden_size": None}, "'hidden_size' is missing"),
            ({"num_attention_heads": 0}, "must be at least 1"),
            ({"num_hidden_layers": "3"}, "is not a whole number"),
            ({"num_hidden_layers": 2**30}, "is more than 1024"),
            ({"hidden_act": "relu"}, "'hidden_act': 'relu' is not supported"),
            ({"rope_parameters": {"rope_type": "other"}}, "'rope_parameters.rope_type': 'other'"),
            ({"architectures": ["LlamaForTokenClassification"]}, "not a model that generates text")]
        for values, says in wrong:
            folder = self.make()
            (folder / "model.safetensors").unlink()  # The config alone decides.
            self.change(folder / "config.json", **values)
            self.refuses(folder, "config.json", says)
        for text, says in (("[]", "is not a JSON object"), ('{\n"a": 1,\n}', "line 3, column 1"), ("[" * 100000, "nested deeper")):
            (folder / "config.json").write_text(text)
            self.refuses(folder, "config.json", says)

    def test_wrong_weights_are_named(self) -> None:
        folder = self.make()
        data, up = safetensors(self.tensors), "model.layers.1.mlp.up_proj.weight"
        for content, says in (
                (data[:-1], "is the download complete?"), (data[:100], "is the download complete?"),
                (data + b"x", "outside all tensors"), (b"version https://git-lfs.github.com/spec/v1", "git lfs pull"),
                (data.replace(b'"BF16"', b'"I16" ', 1), "its type 'I16' is not supported"),
                (data.replace(b'"BF16"', b'"F32" ', 1), "does not fit"),
                (safetensors(self.tensors | {"model.layers.0.new": ([1], bytes(2))}), "'model.layers.0.new' is not supported"),
                (safetensors({n: t for n, t in self.tensors.items() if n != up}), "blk.1.ffn_up.weight"),
                (safetensors({n: t for n, t in self.tensors.items() if "lm_head" not in n}), "'lm_head.weight' is missing")):
            (folder / "model.safetensors").write_bytes(content)
            self.refuses(folder, says)
        self.shard(folder)
        (folder / "part-1.safetensors").unlink()
        self.refuses(folder, "'part-1.safetensors', which is missing")
        (self.work / "a.gguf").write_text("x")
        self.refuses(self.work, "without config.json", "'a.gguf'")

    def test_an_unknown_tokenizer_is_refused(self) -> None:
        split = {"type": "Split", "pattern": {"Regex": "(?<=a)b"}, "behavior": "Isolated"}
        steps = {"type": "Sequence", "pretokenizers": [split, family_folder.tokenizer()["pre_tokenizer"]]}
        wrong: list[tuple[Settings, str]] = [
            ({"model": {"type": "WordLevel"}}, "only BPE"), ({"normalizer": {"type": "NFKC"}}, "'NFKC'"),
            ({"pre_tokenizer": steps}, "byte 0: a group other than"),
            ({"model": {"vocab": {"a": 64}, "merges": []}}, "the 64 rows"),
            ({"model": {"vocab": {"a": 5}, "merges": ["a a"]}}, "at index 0")]
        for values, says in wrong:
            folder = self.make()
            self.change(folder / "tokenizer.json", **values)
            self.refuses(folder, "tokenizer.json", says)


if __name__ == "__main__":
    unittest.main()
