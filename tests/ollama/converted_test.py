"""The files that `ollama create` converts from tiny folders give the logits of those folders."""

import json
import pathlib
import sys
import unittest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from cli_harness import clean_environment  # noqa: E402
from support.family_logits import FAST_KL, FamilyTest, divergence, golden_family  # noqa: E402
from support.models import family_folder  # noqa: E402
from real_ollama import RealOllama  # noqa: E402

# Ollama reads RoPE's settings only as Transformers 4 wrote them, except for Ministral.
OLDER_ROPE = {"rope_parameters": None, "rope_scaling": None, "rope_theta": 5000.0}
SETTINGS = {"ministral3": {}, "ministral3_half": {}, "llama": OLDER_ROPE, "qwen2": OLDER_ROPE, "lfm2": OLDER_ROPE,
            "gemma3": OLDER_ROPE | {"rope_local_base_freq": 300.0}}


class ConvertedTest(FamilyTest):
    def test_each_family_agrees_with_its_folder(self):
        real = self.enterContext(RealOllama(str(self.work / "ollama")))
        for name, settings in SETTINGS.items():
            with self.subTest(name):
                family = golden_family(name)
                family["config"] |= settings
                folder = family_folder.write_folder(family, self.work / name)
                real.create(f"{name}:tiny", folder)
                listed = json.loads(self.works("list", "--json", env=clean_environment(OLLAMA_MODELS=str(real.store))).stdout)
                (entry,) = (entry for entry in listed["ollama"] if entry["name"] == f"{name}:tiny")
                self.assertEqual(entry["marks"], ["Ollama"])
                expected, found = (self.logits(model, family, "--threads", "1") for model in (folder, entry["place"]))
                self.assertLess(divergence(expected, found), FAST_KL)


if __name__ == "__main__":
    unittest.main()
