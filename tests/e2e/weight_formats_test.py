"""Weights that are converted while they are loaded: folders in FP8 and FP4, and GGUF files in narrow formats."""
import json
import math
import struct
import subprocess
import sys
import unittest

from cli_harness import BINARY, clean_environment
from support.family_logits import REFERENCE_ERROR, divergence, golden_family
from support.memory_limits import MemoryCase
from support.models import family_folder, quantized_folders
from support.models.narrow_files import NARROW, narrow_llama


def nvfp4_and_floats(name, count, scale):
    """Random blocks of NVFP4, and their values times `scale` in F32."""
    floats = [[struct.pack("<f", sign * value * scale * 2**group) for sign in (1, -1) for value in (0, .5, 1, 1.5, 2, 3, 4, 6)]
              for group in range(4)]
    codes = quantized_folders.random_bytes(name, [count, 32])
    return (b"".join(b"\x38\x40\x48\x50" + codes[at:at + 32] for at in range(0, len(codes), 32)),
            b"".join(floats[at // 8 % 4][byte >> shift & 15]
                     for at in range(0, len(codes), 8) for shift in (0, 4) for byte in codes[at:at + 8]))


class WeightFormats(MemoryCase):
    def make(self, name):
        self.family = quantized_folders.write_folder(name, self.work / name)
        return self.work / name

    def logits(self, model, *options):
        result = self.works("logits", str(model), "--tokens", ",".join(map(str, self.family["tokens"])), "--threads", "2",
                            "--positions", ",".join(map(str, self.family["positions"][-2:])), *options)
        rows = json.loads(result.stdout)["positions"]
        return [[logit for _, logit in sorted(zip(row["ids"], row["logits"], strict=True))] for row in rows]

    def types(self, model):
        return json.loads(self.works("inspect", str(model), "--json").stdout)["tensor_types"]

    def test_folders_have_the_logits_of_transformers(self):
        golden = json.loads(quantized_folders.LOGITS.read_text())
        for name in quantized_folders.FORMS:
            with self.subTest(name):
                folder = self.make(name)
                pairs = zip(sum(golden[name], []), sum(self.logits(folder, "--reference"), []), strict=True)
                self.assertLess(max(abs(a - b) for a, b in pairs), REFERENCE_ERROR)
                # Quantizing reads slices, and loading whole matrices.
                self.works("quantize", str(folder), str(self.work / "out.gguf"), "F16", "--force")
                for model in (folder, self.work / "out.gguf"):
                    self.assertLess(divergence(golden[name], self.logits(model)), 0.02, model.name)

    def test_experts_stay_in_mxfp4_unless_the_user_asks_otherwise(self):
        folder, out = self.make("gpt_oss"), self.work / "out.gguf"
        self.works("quantize", str(folder), str(out), "Q8_0")
        self.assertEqual(self.types(out)["MXFP4"], self.types(folder)["MXFP4"])
        self.assertIn("Q8_0", self.types(out))
        self.works("quantize", str(folder), str(out), "Q8_0", "--force", "--allow-requantize")
        self.assertNotIn("MXFP4", self.types(out))
        for original in ("MXFP4", "bf16"):
            self.assertEqual(self.types(f"{folder}:{original}"), self.types(folder))

    def test_experts_stay_in_nvfp4_and_keep_their_scales_in_any_type(self):
        """Released files of Inkling have these scales beside experts of two bits, too."""
        folder, out = self.make("inkling2_loop"), self.work / "out.gguf"
        expected = json.loads(quantized_folders.LOGITS.read_text())["inkling2_loop"]
        for kind, options in ((40, []), (1, ["--allow-requantize"])):
            self.works("quantize", str(folder), str(out), "F16", "--force", *options)
            tensors = family_folder.read_gguf(out)[1]
            self.assertEqual([tensors[f"blk.2.ffn_gate_up_exps.{end}"][1] for end in ("weight", "scale")], [kind, 0])
            self.assertLess(divergence(expected, self.logits(out, "--reference")), 1e-6)
            logits = self.logits(out)
            self.assertLess(divergence(expected, logits), 1e-3)
            for _ in ("writes", "reads"):
                self.assertEqual(self.logits(out, "--cache-weights", str(self.work / "cache")), logits)
        shown = self.types(f"{folder}:NVFP4")["NVFP4"]
        self.assertEqual(8 * shown["bytes"] / shown["values"], 4.5)

    def test_mapped_experts_keep_their_scales(self):
        folder, out = self.make("inkling2_loop"), self.work / "out.gguf"
        self.works("quantize", str(folder), str(out), "Q8_0")
        for model in (folder, out):
            plain, mapped = (self.under(prefix, "logits", model, "--tokens", "1,2,3") for prefix in ([], self.machine(100)))
            self.assertIn("experts are mapped", mapped.stderr)
            self.assertEqual(mapped.stdout, plain.stdout)

    def test_nvfp4_in_a_folder_needs_all_its_scales(self):
        folder = self.make("inkling2_loop")
        stored = quantized_folders.tensors_of(self.family, quantized_folders.FORMS["inkling2_loop"])
        for ending in ("_scale", "_amax", "_outer_scale_denominator"):
            others = {name: tensor for name, tensor in stored.items() if not name.endswith(f"3.mlp.experts.w2_weight{ending}")}
            (folder / "model.safetensors").write_bytes(quantized_folders.safetensors(others))
            self.fails("logits", str(folder), "--tokens", "1", says="3.mlp.experts.w2_weight")

    def test_quantizing_fp8_does_not_hold_the_model_in_memory(self):
        folder, width = self.make("ministral3"), 2048
        config = self.family["config"]
        text = config.get("text_config", config)
        text |= {"hidden_size": width, "intermediate_size": 4 * width, "head_dim": 128, "num_attention_heads": 16,
                 "num_key_value_heads": 16}
        (folder / "config.json").write_text(json.dumps(config))
        stored = {}
        for name, (kind, shape, data) in quantized_folders.tensors_of(self.family, quantized_folders.FORMS["ministral3"]).items():
            if shape:
                rows = 4 * width if "up_" in name or "gate_" in name else width if "layers" in name else family_folder.VOCAB
                shape = [rows, 4 * width if "down_" in name else width] if len(shape) == 2 else [width]
                data = bytes(math.prod(shape) * (2 if kind == "BF16" else 1))
            stored[name] = kind, shape, data
        size = (folder / "model.safetensors").write_bytes(quantized_folders.safetensors(stored))
        # A child's peak includes the memory of the process that started it, so a small one starts it.
        peak = ("import resource as r, subprocess as s, sys; s.run(sys.argv[1:], check=True, stdout=s.DEVNULL); "
                "print(r.getrusage(r.RUSAGE_CHILDREN).ru_maxrss)")
        command = [sys.executable, "-c", peak, BINARY, "quantize", str(folder), str(self.work / "out.gguf"), "Q8_0"]
        kib = int(subprocess.run(command, capture_output=True, check=True, env=clean_environment()).stdout)
        self.assertLess(kib << 10, size / 2)

    def test_a_file_with_iq1_and_iq2_runs_and_tells_its_memory(self):
        """The unit tests of the kernels hold the values of these types against the gguf package."""
        self.family, path = golden_family("llama"), self.work / "narrow.gguf"
        keys, tensors = narrow_llama(self.work, list(NARROW))
        wide_bytes = sum(146 * dims[1] for dims, _, _ in tensors.values() if len(dims) == 2)
        path.write_bytes(family_folder.gguf(keys, tensors))
        types = self.types(path)
        self.assertEqual(types["IQ_WIDE"]["bytes"], wide_bytes)
        self.assertEqual(set(types["IQ_WIDE"]["widened_from"]), set(NARROW))
        self.assertIn(b"IQ1 and IQ2 are widened", self.works("run", str(path), "a", "-n", "1").stderr)
        logits = self.logits(path)
        self.assertLess(divergence(self.logits(path, "--reference"), logits), 0.01)
        for _ in ("writes", "reads"):
            self.assertEqual(self.logits(path, "--cache-weights", str(self.work / "cache")), logits)
        self.works("quantize", str(path), str(self.work / "wide.gguf"), "F16", "--allow-requantize")
        self.assertLess(divergence(self.logits(self.work / "wide.gguf"), logits), 0.01)

    def test_the_scales_of_nvfp4_tensors_are_applied_once_or_refused(self):
        path, twin, out = (self.work / f"{name}.gguf" for name in ("nvfp4", "twin", "out"))
        for family in ("gemma4_moe", "qwen3_moe"):
            self.family = json.loads((family_folder.GOLDEN / f"{family}.json").read_text())
            family_folder.write_folder(self.family, self.work / family)
            self.works("quantize", str(self.work / family), str(path), "F16", "--force")
            keys, plain = family_folder.read_gguf(path)
            tensors = dict(plain)
            for name, (dims, kind, _) in list(plain.items()):
                if kind == 0 or dims[0] % 64:
                    continue
                stem = name.removesuffix("weight")
                scales = [1 if stem + "scale" in plain else (5 + i) / 2048 for i in range(math.prod(dims[2:]))]
                experts = [nvfp4_and_floats(f"{name}{i}", dims[0] * dims[1] // 64, scale) for i, scale in enumerate(scales)]
                tensors[name] = dims, 40, b"".join(blocks for blocks, _ in experts)
                plain[name] = dims, 0, b"".join(floats for _, floats in experts)
                for ending in ("scale", "input_scale"):
                    tensors.setdefault(stem + ending, ([len(scales)], 0, struct.pack(f"<{len(scales)}f", *scales)))
            path.write_bytes(family_folder.gguf(keys, tensors))
            twin.write_bytes(family_folder.gguf(keys, plain))
            expected = self.logits(twin, "--reference")
            self.assertEqual(self.logits(path, "--reference"), expected)
            self.assertLess(divergence(expected, self.logits(path)), 0.02)
            self.works("quantize", str(path), str(out), "F16", "--allow-requantize", "--force")
            self.assertEqual(self.logits(out, "--reference"), expected)
        path.write_bytes(family_folder.gguf(keys, tensors | {"token_embd.scale": ([1], 0, struct.pack("<f", math.nan))}))
        self.fails("logits", str(path), "--tokens", "1", says="'token_embd.scale' is not finite")
        del tensors["token_embd.scale"]
        path.write_bytes(family_folder.gguf(keys, tensors))
        self.assertIn(b"'token_embd.scale' is missing", self.works("inspect", str(path)).stderr)
        for others, says in ((tensors, "must have one float"), (plain, "other than NVFP4")):
            path.write_bytes(family_folder.gguf(keys, others | {"token_embd.scale": ([2], 0, bytes(8))}))
            self.fails("logits", str(path), "--tokens", "1", says=["'token_embd.scale'", says])

    def test_a_config_with_fewer_layers_than_the_weights_gets_a_warning(self):
        folder = self.make("llama")
        commands = [("run", str(folder), "a", "-n", "1"), ("inspect", str(folder)),
                    ("quantize", str(folder), str(self.work / "out.gguf"), "F16", "--force"),
                    ("run", f"{folder}:Q8_0", "a", "-n", "1", "--models-dir", str(self.work / "models"))]
        self.assertNotIn(b"warning", self.works(*commands[0]).stderr)
        (folder / "config.json").write_text(json.dumps(self.family["config"] | {"num_hidden_layers": 1}))
        for command in commands:
            self.assertEqual(self.works(*command).stderr.count(b"config.json names 1 layer, but the weights have 3"), 1)


if __name__ == "__main__":
    unittest.main()
