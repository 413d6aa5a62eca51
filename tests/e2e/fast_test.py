"""--fast: which types it chooses. The same types, named one by one, judge it."""

import json
import pathlib
import tempfile
import unittest

import family_folder
from cli_harness import ProgramTest, clean_environment
from hub_names_test import Hub, tiny_folder
from server_harness import Server


class FastTest(ProgramTest):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.folder = self.home / "tiny"
        self.folder.mkdir()
        hub = Hub()
        self.addCleanup(hub.close)
        hub.repos = {("o/tiny", "main"): tiny_folder()}
        for name, content in tiny_folder().items():
            (self.folder / name).write_bytes(content)
        self.env = {name: value for name, value in clean_environment().items() if not name.startswith(("HF_", "HUGGING", "XDG_CACHE"))}
        self.env |= {"HOME": str(self.home), "HF_ENDPOINT": hub.url("/"), "no_proxy": "*"}

    def logits(self, model, *options):
        return self.works("logits", str(model), "--tokens", "5,9,17", *options, env=self.env)

    def test_it_chooses_both_types_for_a_folder_and_a_repository(self):
        expected = self.logits(f"{self.folder}:R8", "--kv-type", "r8").stdout
        for model in (self.folder, f"{self.folder}/", "o/tiny"):
            result = self.logits(model, "--fast")
            self.assertEqual(result.stdout, expected)
            self.assertNotIn(b"--fast", result.stderr)
        self.assertEqual(list(self.home.rglob("*Q8_0*")), [])
        self.assertIn(b"o/tiny:R8", self.works("list", env=self.env).stdout)
        self.assertNotEqual(self.logits("o/tiny:R8").stdout, expected)
        self.assertEqual(self.logits("o/tiny").stdout, self.logits(f"{self.folder}:Q8_0").stdout)  # The default stays.

    def test_an_explicit_type_wins(self):
        self.assertEqual(self.logits(self.folder, "--fast", "--kv-type", "f16").stdout, self.logits(f"{self.folder}:R8").stdout)
        file = self.home / "tiny.gguf"
        self.works("quantize", str(self.folder), str(file), "F16")
        for model in (file, f"{self.folder}:BF16", "o/tiny:Q4_0"):
            result = self.logits(model, "--fast")
            self.assertEqual(result.stdout, self.logits(model, "--kv-type", "r8").stdout)
            self.assertRegex(result.stderr, rb"--fast: the weights of \S*tiny\S* are not R8, so it affects only KV")

    def test_a_gpu_starts_without_both(self):
        result = self.logits("o/tiny", "--fast", "--device", "simulated")
        self.assertEqual(result.stdout, self.logits("o/tiny").stdout)
        self.assertIn(b"--fast has no effect", result.stderr)

    def test_latent_attention_gets_only_the_weights(self):
        folder = family_folder.write_folder(json.loads((family_folder.GOLDEN / "deepseek_v3.json").read_text()), self.home / "latent")
        result = self.logits(folder, "--fast")
        self.assertEqual(result.stdout, self.logits(f"{folder}:R8").stdout)
        self.assertIn(b"keeps f16", result.stderr)

    def test_a_restart_answers_from_the_disk_with_equal_bits(self):
        replies = []
        for _ in range(2):
            with Server(self.folder, "--fast", "--kv-disk", self.home / "kv", env=self.env) as server:
                self.assertIn(" of r8,", server.output())
                replies.append(server.complete(list(range(1, 200)), max_tokens=8, logprobs=3, ignore_eos=True))
                server.terminate()
                server.process.wait()
        self.assertEqual(replies[0]["model"], "tiny")
        self.assertEqual(replies[0]["choices"], replies[1]["choices"])
        self.assertEqual([reply["usage"]["prompt_tokens_details"]["cached_tokens"] for reply in replies], [0, 192])


if __name__ == "__main__":
    unittest.main()
