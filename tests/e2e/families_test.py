"""Every family of models against Transformers, as a hub folder and as the GGUF file that llama.cpp's converter writes.

tools/make_hub_families.py has computed the expected results. To add a family, see tools/hub_families.py.
"""
import copy
import math
import pathlib
import statistics
import unittest
from typing import Any

from cli_harness import wait_until
from server_harness import Server
from support.family_logits import FAST_KL, FamilyTest, divergence, golden_family
from support.models import family_folder, quantized_folders
import gguf_file


class Families(FamilyTest):
    def check(self, family: dict[str, Any]) -> None:
        folder = family_folder.write_folder(family, self.work / "model")
        gguf = self.converted(folder, family)
        for model in (folder, gguf):
            self.agrees(model, family)
            fast = self.logits(model, family, "--threads", "1")
            self.assertLess(divergence(family["logits"], fast), FAST_KL, model.name)
        self.assertEqual(self.logits(gguf, family, "--threads", "2", "--isa", "scalar"), fast)

        # Quantized weights run, and their bytes do not depend on threads.
        small = [self.work / "one.gguf", self.work / "three.gguf"]
        self.works("quantize", str(folder), str(small[0]), "Q8_0", "--threads", "1")
        self.works("quantize", str(folder), str(small[1]), "Q8_0", "--threads", "3")
        self.assertEqual(small[0].read_bytes(), small[1].read_bytes())
        self.assertLess(divergence(family["logits"], self.logits(small[0], family, "--threads", "1")), 0.5)
        rotated = self.work / "rotated.gguf"
        self.works("quantize", str(folder), str(rotated), "R8", "--threads", "1")
        # In these random models, rounding can flip a sign or an expert at one position. So the median judges.
        rows = zip(family["logits"], self.logits(rotated, family, "--threads", "1"), strict=True)
        self.assertLess(statistics.median(divergence([p], [q]) for p, q in rows), 0.5)


def add_test(name: str) -> None:
    setattr(Families, f"test_{name}_agrees_with_transformers", lambda self: self.check(golden_family(name)))


for golden in sorted(family_folder.GOLDEN.glob("*.json")):
    add_test(golden.stem)


def transposed(shape: list[int], data: bytes) -> tuple[list[int], bytes]:
    """Each expert's matrix."""
    count, rows, cols = shape
    values = memoryview(data).cast("H")
    return [count, cols, rows], b"".join(values[e * rows * cols + c:(e + 1) * rows * cols:cols].tobytes()
                                         for e in range(count) for c in range(cols))


class OtherForms(FamilyTest):
    """The same models as other programs have published them."""

    def folder(self, family: dict[str, Any], tensors: family_folder.Tensors) -> pathlib.Path:
        folder = family_folder.write_folder(family, self.work / "model")
        (folder / "model.safetensors").write_bytes(family_folder.safetensors(tensors))
        return folder

    def test_experts_of_qwen3_vl_in_either_order(self) -> None:
        family = golden_family("qwen3_vl_moe")
        tensors = {name: transposed(*tensor) if ".experts." in name else tensor
                   for name, tensor in family_folder.tensors_of(family).items()}
        self.agrees(self.folder(family, tensors), family)

    def test_experts_of_mixtral_in_two_tensors(self) -> None:
        family = golden_family("mixtral")
        tensors = family_folder.tensors_of(family)
        for layer in range(3):
            old, new = f"model.layers.{layer}.block_sparse_moe.", f"model.layers.{layer}.mlp."
            tensors[new + "gate.weight"] = tensors.pop(old + "gate.weight")
            for name, parts, shape in (("gate_up_proj", "13", [8, 128, 128]), ("down_proj", "2", [8, 128, 64])):
                tensors[f"{new}experts.{name}"] = shape, b"".join(
                    tensors.pop(f"{old}experts.{expert}.w{part}.weight")[1] for expert in range(8) for part in parts)
        self.agrees(self.folder(family, tensors), family)

    def test_mixtral_with_tensors_for_each_expert_is_told_what_to_use(self) -> None:
        family = golden_family("mixtral")
        path = self.converted(family_folder.write_folder(family, self.work / "model"), family)
        keys, tensors = gguf_file.read(path)
        tensors["blk.0.ffn_gate.0.weight"] = tensors.pop("blk.0.ffn_gate_exps.weight")
        path.write_bytes(gguf_file.file_bytes(keys, tensors))
        self.fails("logits", str(path), "--tokens", "1", says=["older form", "use a newer conversion"])

    def test_olmo3_with_the_magnitude_of_yarn_as_attn_factor(self) -> None:
        family = golden_family("olmo3")
        keys = family["gguf_keys"]
        keys["olmo2.rope.scaling.attn_factor"] = keys.pop("olmo2.rope.scaling.yarn_attn_factor")
        keys.pop("olmo2.rope.freq_base_swa", None)
        self.agrees(self.converted(family_folder.write_folder(family, self.work / "model"), family), family)

    def test_lfm3_as_its_own_code_and_as_transformers_name_things(self) -> None:
        family = golden_family("lfm3")
        family["config"]["rope_parameters"]["full_attention"]["rope_type"] = "default"
        tensors = family_folder.tensors_of(family)
        renamed = {name.replace("gate_proj", "g_proj"): tensor for name, tensor in tensors.items()}
        self.assertNotEqual(set(renamed), set(tensors))
        self.agrees(self.folder(family, renamed), family)

    def test_qwen4_with_its_table_in_one_tensor_and_an_mtp_layer(self) -> None:
        family = golden_family("qwen4_exp")
        family["config"]["text_config"] |= {"layer_types": ["linear_attention", "full_attention"] * 2, "eos_token_id": [9, 2]}
        tensors, table = family_folder.tensors_of(family), "model.language_model.layers.2.ple.ple_embedding.ngram_embedding"
        rows = b"".join(tensors.pop(f"{table}.shard_{i}.weight")[1] for i in range(13))
        tensors |= {f"{table}.weight": ([len(rows) // 64, 32], rows), "mtp.layers.0.mlp.gate.weight": ([1], bytes(2))}
        self.agrees(self.folder(family, tensors), family)

    def test_qwen_with_the_fused_matrices_of_newer_converters(self) -> None:
        for name in ("qwen3_5", "qwen4_exp"):
            family = golden_family(name)
            path = self.converted(family_folder.write_folder(family, self.work / name), family)
            keys, tensors = gguf_file.read(path)
            for first, second in (("_qkv", "_gate"), ("_beta", "_alpha"), ("_down", "_inject")):
                for one in [key for key in tensors if first in key and key.replace(first, second) in tensors]:
                    ((cols, rows), kind, data), (dims, _, more) = tensors.pop(one), tensors.pop(one.replace(first, second))
                    tensors[one.replace(first, first + second)] = [cols, rows + dims[1]], kind, data + more
            self.assertIn("blk.0.attn_qkv_gate.weight", tensors)
            path.write_bytes(gguf_file.file_bytes(keys, tensors))
            self.agrees(path, family)
            self.assertLess(divergence(family["logits"], self.logits(path, family, "--threads", "1")), FAST_KL)

    def test_a_key_of_inkling_does_not_turn_off_rope_elsewhere(self) -> None:
        family = golden_family("qwen3_5")
        path = self.converted(family_folder.write_folder(family, self.work / "model"), family)
        keys, tensors = gguf_file.read(path)
        path.write_bytes(gguf_file.file_bytes(keys | {"qwen35.attention.relative_length": [gguf_file.U32, 16]}, tensors))
        self.agrees(path, family)

    def test_settings_of_inkling_and_qwen4_are_not_guessed(self) -> None:
        for number, (name, key, value) in enumerate((
                ("inkling2_loop", "loop_config", {"exit_layer": 3}), ("inkling2_loop", "final_logit_softcapping", None),
                ("inkling2_loop", "log_scaling_n_floor", None), ("inkling2_loop", "n_shared_experts", 2),
                ("inkling2_loop", "exit_threshold", 0.5),
                ("qwen4_exp", "indexer_budget", None), ("qwen4_exp", "indexer_budget", 18), ("qwen4_exp", "attention_bias", True))):
            family = golden_family(name)
            family["config"]["text_config"][key] = value
            self.fails("logits", str(family_folder.write_folder(family, self.work / str(number))), "--tokens", "1",
                       says="exit_layer" if key == "loop_config" else key)
        family = golden_family("inkling2_loop")
        family["config"]["exit_threshold"] = 0.5
        self.fails("logits", str(family_folder.write_folder(family, self.work / "outer")), "--tokens", "1", says="exit_threshold")

    def test_qwen4_with_wrong_keys_is_refused(self) -> None:
        family = golden_family("qwen4_exp")
        path = self.converted(family_folder.write_folder(family, self.work / "model"), family)
        keys, tensors = gguf_file.read(path)
        for key, numbers, says in (("attention.compress_ratios", [0] * 4, "some converters write 0"),
                                   ("ple.layers", [4], "a layer of the model"), ("ple.layers", [0, 2], "of length 1"),
                                   ("ple.head_vocab_sizes", [0] * 6, "not within the table"),
                                   ("ple.head_offsets", [1 << 62] * 6, "not within the table")):
            path.write_bytes(gguf_file.file_bytes(keys | {f"qwen4exp.{key}": [gguf_file.ARRAY, [gguf_file.U64, numbers]]}, tensors))
            self.fails("logits", str(path), "--tokens", "1", says=says)
        for key in ("qwen4exp.attention.compress_ratios", "qwen4exp.ple.head_offsets", "qwen4exp.ple.eos_token_id"):
            path.write_bytes(gguf_file.file_bytes({name: value for name, value in keys.items() if name != key}, tensors))
            self.fails("logits", str(path), "--tokens", "1", says=key)

    def test_settings_that_would_change_the_answer_are_refused(self) -> None:
        olmo, lfm = golden_family("olmo3"), golden_family("lfm3")
        scaled = {"sliding_attention": {"rope_type": "linear", "factor": 2.0, "rope_theta": 1e4}}
        for number, (family, change, says) in enumerate([
                (olmo, {"rope_parameters": scaled}, "sliding_attention.rope_type"),
                (lfm, {"rope_parameters": {"full_attention": {"rope_type": "yarn"}}}, "full_attention.rope_type"),
                (lfm, {"use_attention_gate": False}, "use_attention_gate"),
                (lfm, {"use_sandwich_norm": False}, "post_ffn_norm"),
                (lfm, {"architectures": ["D1Model"]}, "not a model that generates text")]):
            changed = copy.deepcopy(family)
            changed["config"] |= change
            self.fails("logits", str(family_folder.write_folder(changed, self.work / str(number))), "--tokens", "1", says=says)


class LoopedLayers(FamilyTest):
    def setUp(self) -> None:
        super().setUp()
        self.family = golden_family("inkling2_loop")
        self.path = self.converted(family_folder.write_folder(self.family, self.work / "model"), self.family)
        self.keys, self.tensors = gguf_file.read(self.path)

    def change(self, key: str, kind: int, value: Any) -> None:
        self.path.write_bytes(gguf_file.file_bytes(self.keys | {f"inkling2_loop.{key}": [kind, value]}, self.tensors))

    def test_the_older_spelling_gives_the_same_bits_with_experts_in_nvfp4(self) -> None:
        quantized_folders.write_folder("inkling2_loop", self.work / "nvfp4")
        self.path = self.converted(self.work / "nvfp4", self.family)
        self.keys, self.tensors = gguf_file.read(self.path)
        expected, visits = self.logits(self.path, self.family), [0, 1, *[2, 3, 4, 5] * 3, 6]
        keys = {key.replace("inkling2_loop", "inkling2"): list(value) for key, value in self.keys.items()}
        keys["general.architecture"][1], keys["inkling2.block_count"][1] = "inkling2", len(visits)
        for new, old in (("count", "num_loops"), ("start", "loop.core_start"), ("end", "loop.core_end")):
            keys[f"inkling2.{old}"] = keys.pop(f"inkling2.loop.{new}")
        for name in ("head_count", "head_count_kv", "sliding_window_pattern"):
            kind, values = keys[f"inkling2.attention.{name}"][1]
            keys[f"inkling2.attention.{name}"][1] = [kind, [values[i] for i in visits]]
        tensors = {name.replace("q_ctrl", "attn").replace("ffn_ctrl", "mlp").replace("_ctrl", ""): tensor
                   for name, tensor in self.tensors.items()}
        queries = [tensors.pop(f"blk.{i}.loop_msg_query.weight")[2] for i in range(2, 6)]
        tensors["loop_res_query.weight"] = [128, 8], 0, b"".join(rows[:512] + rows[-512:] for rows in queries)
        tensors["loop_kv_res_query.weight"] = [128, 8], 0, b"".join(rows[512:-512] for rows in queries)
        self.path.write_bytes(gguf_file.file_bytes(keys, tensors))
        self.assertEqual(self.logits(self.path, self.family), expected)

    def test_padding_has_no_logits(self) -> None:
        expected = self.logits(self.path, self.family)
        for name in ("token_embd.weight", "output.weight"):
            (cols, rows), kind, data = self.tensors[name]
            self.tensors[name] = [cols, 2 * rows], kind, data * 2
        self.keys["tokenizer.ggml.tokens"][1][1].extend(f"[PAD{i}]" for i in range(family_folder.VOCAB))
        self.keys["tokenizer.ggml.token_type"][1][1].extend([5] * family_folder.VOCAB)
        self.path.write_bytes(gguf_file.file_bytes(self.keys, self.tensors))
        self.assertEqual(self.logits(self.path, self.family), expected)
        self.agrees(self.path, self.family)

    def test_more_passes_take_no_more_weights(self) -> None:
        sizes = []
        for passes in (2, 9):
            self.change("loop.count", gguf_file.U32, passes)
            kept = self.work / str(passes)
            self.assertEqual(self.logits(self.path, self.family, "--cache-weights", str(kept)), self.logits(self.path, self.family))
            sizes.append(max(path.stat().st_size for path in kept.iterdir()))
        self.assertEqual(*sizes)

    def test_long_texts_agree_with_the_reference_on_any_team(self) -> None:
        long = {"tokens": self.family["tokens"] * 7, "positions": [255, 256, 300, 520, 559]}
        self.change("expert_used_count", gguf_file.U32, 4)  # So rounding cannot choose other experts.
        fast = self.logits(self.path, long, "--threads", "1")
        self.assertLess(divergence(self.logits(self.path, long, "--reference"), fast), FAST_KL)
        self.assertEqual(self.logits(self.path, long, "--threads", "5"), fast)

    def test_other_loops_are_refused_by_name(self) -> None:
        for key, value in (("loop.varying", True), ("is_varloop", True), ("loop.start", 3), ("loop.end", 2), ("loop.end", 8),
                           ("loop.count", 1000), ("rope.dimension_count", 32), ("vocab_size_unpadded", 1 << 20),
                           ("loop.exit_layer", 3), ("attention.key_length_swa", 64)):
            self.change(key, gguf_file.BOOL if value is True else gguf_file.U32, value)
            self.fails("logits", str(self.path), "--tokens", "1", says=key)
        self.path.write_bytes(gguf_file.file_bytes(self.keys, self.tensors | {"loop_exit.weight": ([8], 0, bytes(32))}))
        self.fails("logits", str(self.path), "--tokens", "1", says="loop_exit.weight")
        del self.tensors["output.weight"]
        self.path.write_bytes(gguf_file.file_bytes(self.keys, self.tensors))
        self.fails("logits", str(self.path), "--tokens", "1", says="'output.weight' is missing")

    def test_sizes_that_released_files_repeat_cause_no_warning(self) -> None:
        self.change("attention.key_length_swa", gguf_file.U32, 32)
        self.assertEqual(self.works("inspect", str(self.path)).stderr, b"")


class NgramTable(FamilyTest):
    TABLE = "model.language_model.layers.2.ple.ple_embedding.ngram_embedding"

    def setUp(self) -> None:
        super().setUp()
        self.family = golden_family("qwen4_exp")
        self.tensors = family_folder.tensors_of(self.family)
        self.model = family_folder.write_folder(self.family, self.work / "model")

    def test_it_is_neither_loaded_nor_repacked(self) -> None:
        expected, size = self.logits(self.model, self.family), 64 << 20
        self.tensors[f"{self.TABLE}.shard_13.weight"] = [size // 64, 32], bytes(size)
        (self.model / "model.safetensors").write_bytes(family_folder.safetensors(self.tensors))
        for _ in range(2):
            self.assertEqual(self.logits(self.model, self.family, "--cache-weights", str(self.work / "kept")), expected)
        self.assertLess(max(path.stat().st_size for path in (self.work / "kept").iterdir()), size // 8)

    def test_shards_in_fp8_share_one_scale(self) -> None:
        """In FP8 the values are 1 and -1, and the scale is a quarter."""
        small = self.tensors | {f"{self.TABLE}.weight_scale": ([1], b"\x80\x3e")}
        for name, (shape, data) in small.items():
            if ".shard_" in name:
                small[name] = shape, bytes(high & 0x80 | 0x38 for high in data[1::2])
                self.tensors[name] = shape, b"".join(bytes([0x80, high & 0x80 | 0x3E]) for high in data[1::2])
        found = []
        for tensors in (self.tensors, small):
            types = {name: {1: "F8_E4M3", 2: "BF16", 8: "I64"}[len(data) // math.prod(shape)] for name, (shape, data) in tensors.items()}
            (self.model / "model.safetensors").write_bytes(family_folder.safetensors(tensors, types))
            found.append(self.logits(self.model, self.family))
        self.assertEqual(*found)


class WindowsBesideStates(FamilyTest):
    def test_reuse_from_memory_and_from_the_disk_changes_no_answer(self) -> None:
        """Only LFM3 has both. A hit needs a state, and the window's blocks before that state."""
        family = golden_family("lfm3")
        model = str(family_folder.write_folder(family, self.work / "model"))
        options = ("--threads", 1, "--ctx", 1024, "--kv-memory", "16M")
        disk = ("--kv-disk", self.work / "kv")

        def ask(server: Server, prompt: list[int]) -> tuple[list[int], int]:
            reply, wanted = (each.complete(prompt, max_tokens=20, ignore_eos=True, logprobs=0, return_token_ids=True)
                             for each in (server, cold))
            self.assertEqual(reply["choices"], wanted["choices"])
            return prompt + reply["choices"][0]["token_ids"], reply["usage"]["prompt_tokens_details"]["cached_tokens"]

        with Server(model, *options, "--kv-strategy", "dynamic") as cold:
            with Server(model, *options, *disk) as server:
                known: list[int] = []
                for turn in range(3):
                    before = len(known)
                    known, cached = ask(server, known + family["tokens"][turn:])
                    self.assertGreaterEqual(cached, before - 32)
                # The client drops the answer, which is a prompt that ends at an earlier state.
                self.assertGreaterEqual(ask(server, known[:-20] + [5] * 9)[1], len(known) - 20 - 32)
                wait_until(lambda: server.post("/v1/kv/find", {"prompt": known + [5]})["cached_tokens"]["disk"]
                           >= len(known) - 32, "the last state on the disk")
            with Server(model, *options, *disk) as server:
                self.assertGreaterEqual(ask(server, known + [5])[1], len(known) - 32)


if __name__ == "__main__":
    unittest.main()
