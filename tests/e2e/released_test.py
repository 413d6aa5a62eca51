"""Released models, with their real settings and shapes, as hub folders and as GGUF files.

Transformers has computed the expected values. tools/record_released.py describes the table.
"""
import json
import pathlib
import re
import tempfile
import unittest

from cli_harness import ProgramTest, kvasir
from support.models import released_files

# Kvasir also stops at these if generation_config.json does not list them.
OTHER_ENDS = {"<|endoftext|>", "<|end_of_text|>", "<|eom_id|>", "<|eot_id|>", "<|im_end|>", "<|end|>"}


class Released(ProgramTest):
    def inspect(self, model, warns=()):
        result = kvasir("inspect", "--json", str(model))
        # Whether the weights fit depends on the machine.
        errors = re.sub(r".*its weights need .* of memory.*\n", "", result.stderr.decode())
        self.assertEqual(re.sub(r"kvasir: warning: .* has '([\w.]+)', which Kvasir ignores.*", r"\1", errors).split(), list(warns))
        return json.loads(result.stdout)

    def check_ends(self, tokenizer, row):
        found, expected = set(tokenizer["end_ids"]), set(row["expected"]["ends"])
        self.assertLessEqual(expected, found)
        # Without a generation_config.json, the table does not know all of them.
        if "generation_config" in row:
            self.assertLessEqual({row["tokens"][str(i)] for i in found - expected}, OTHER_ENDS)

    def check_rope(self, config, rope):
        layer = min((layer for layer in config["layers"] if layer["rope_base"]), key=lambda layer: layer["window"])
        settings = config | next((part for part in layer.get("parts", []) if "rope_dim" in part), {})
        if settings["rope_dim"] == 0:  # Muse Glimmer has RoPE only in layers with a window.
            return self.check_rope(config | {"layers": [layer for layer in config["layers"] if layer["window"]]}, rope)
        dim, divisors = settings["rope_dim"], settings["rope_divisors"] or [1]
        slowest = layer["rope_base"] ** ((2 - dim) / dim) / layer["rope_factor"] / divisors[-1]
        self.assertEqual(dim, rope["dim"])
        self.assertAlmostEqual(settings["rope_magnitude"], rope["magnitude"], places=5)
        self.assertAlmostEqual(slowest, rope["slowest"], delta=1e-5 * rope["slowest"] + 1e-30)

    def check_folder(self, row, folder):
        released_files.write_settings(row, folder)
        released_files.write_weights(row, folder)
        report, expected = self.inspect(folder, row.get("warns", [])), row["expected"]
        tokenizer = report["tokenizer"]
        self.assertEqual(report["unused_tensors"], [])
        self.check_ends(tokenizer, row)
        if expected["rope"]:
            self.check_rope(report["config"], expected["rope"])
        if "first" in expected:
            self.assertEqual(tokenizer["first_id"], expected["first"])
        if "pre" in row:
            self.assertEqual(tokenizer["pre"], row["pre"])
        for name, value in ({"min_p": 0} | expected["sampling"] if expected["sampling"] else {}).items():
            self.assertAlmostEqual(tokenizer["sampling"][name], value, places=6, msg=name)
        return report

    def check_gguf(self, row, folder, of_folder):
        report = self.inspect(released_files.write_gguf(row, folder), row.get("gguf_warns", []))
        if report["config"]["context_length"] == 1 << 20:  # The converter writes this for all models with Mamba.
            report["config"]["context_length"] = of_folder["config"]["context_length"]
        self.assertEqual(comparable(report["config"]), comparable(of_folder["config"]))
        if logged := row.get("logged"):
            self.check_ends(report["tokenizer"], row)
            starts = row["tokens"].get(str(logged.get("tokenizer.ggml.bos_token_id"))) in ("<bos>", "<|begin_of_text|>")
            wanted = starts or logged.get("tokenizer.ggml.add_bos_token")
            self.assertEqual(report["tokenizer"]["first_id"], logged["tokenizer.ggml.bos_token_id"] if wanted else None)


def comparable(value):
    """Logs round their numbers, and the file's RoPE divisors are stand-ins."""
    if isinstance(value, dict):
        return {key: len(inner or []) if key == "rope_divisors" else comparable(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [comparable(inner) for inner in value]
    return float(f"{value:.5g}") if isinstance(value, float) else value


def add_test(name, row):
    def test(self):
        with tempfile.TemporaryDirectory() as work:
            self.check_gguf(row, pathlib.Path(work), self.check_folder(row, pathlib.Path(work)))

    setattr(Released, "test_" + re.sub(r"\W", "_", name) + "_works_as_its_makers_meant", test)


for entry in json.loads(released_files.TABLE.read_text()).items():
    add_test(*entry)

if __name__ == "__main__":
    unittest.main()
