"""--kv-type r8 with every kind of attention."""

import json
import math
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment
from server_harness import Server
from support.hub_mock import Hub, tiny_folder
from support.models import family_folder, image_folder


class R8KvTest(ProgramTest):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def family(self, name):
        family_folder.write_folder(json.loads((family_folder.GOLDEN / f"{name}.json").read_text()), self.work / name)
        return str(self.work / name)

    def logits(self, model, kv_type, *flags):
        """The best logits of 40 positions, and the log."""
        done = self.works("logits", model, "--tokens", ",".join(str(3 + 7 * i % 41) for i in range(40)), "--positions", "all",
                          "--top", "20", "--threads", "1", "--kv-type", kv_type, *flags)
        return [x for row in json.loads(done.stdout)["positions"] for x in row["logits"]], done.stderr.decode()

    def test_covered_families_stay_near_f16_and_have_the_bits_of_the_portable_code(self):
        for name in "llama", "qwen3_5", "gemma2", "gemma4", "gemma4_e", "gpt_oss":
            with self.subTest(name):
                model = self.family(name)
                (exact, _), (rounded, log) = self.logits(model, "f16"), self.logits(model, "r8")
                self.assertNotIn("keeps f16", log)
                self.assertNotEqual(rounded, exact)
                self.assertLess(math.dist(rounded, exact) / math.hypot(*exact), 0.03)
                self.assertEqual(self.logits(model, "r8", "--isa", "scalar")[0], rounded)

    def test_other_kinds_of_attention_keep_f16_and_say_so(self):
        for name, kind in ("deepseek_v3", "latent"), ("qwen4_exp", "sparse"), ("inkling2_loop", "relative"):
            with self.subTest(name):
                model = self.family(name)
                logits, log = self.logits(model, "r8")
                self.assertEqual(log.count(f"r8 does not cover {kind} attention, so this model keeps f16"), 1)
                self.assertEqual(logits, self.logits(model, "f16")[0])
                self.assertRegex(self.works("inspect", model).stdout.decode(), f"KV r8 +not with {kind} attention")

    def test_images_give_the_answers_of_transformers_and_the_same_bits_from_the_cache(self):
        for name in "gemma4", "qwen3_5":
            golden = image_folder.load(name)
            folder = image_folder.write_folder(golden, self.work / name)
            with self.subTest(name), Server(folder, "--kv-type", "r8", "--threads", "1", "--kv-memory", "32M") as server:
                for case in golden["cases"]:
                    first, again = (server.chat(image_folder.messages(case["parts"]), max_tokens=1, ignore_eos=True, logprobs=True,
                                                top_logprobs=12)["choices"][0]["logprobs"]["content"][0] for _ in range(2))
                    self.assertEqual(again, first)
                    for top, expected in zip(first["top_logprobs"], case["steps"][0], strict=True):
                        self.assertAlmostEqual(top["logprob"], expected, delta=0.1)

    def test_a_mix_is_refused_with_advice(self):
        command = ("logits", self.family("llama"), "--tokens", "3")
        self.fails(*command, "--kv-type", "k=r8,v=int8", says=("--kv-type", "k=int8,v=int4"))

    def test_fast_means_the_same_on_a_gpu(self):
        hub = Hub()
        self.addCleanup(hub.close)
        hub.repos = {("o/tiny", "main"): tiny_folder()}
        env = clean_environment(HOME=str(self.work), HF_ENDPOINT=hub.url("/"), no_proxy="*")
        command = ("logits", "o/tiny", "--tokens", "5,9,17")
        result = self.works(*command, "--fast", "--device", "simulated", env=env)
        self.assertEqual(result.stdout, self.works(*command, "--fast", env=env).stdout)
        self.assertNotEqual(result.stdout, self.works(*command, env=env).stdout)


if __name__ == "__main__":
    unittest.main()
