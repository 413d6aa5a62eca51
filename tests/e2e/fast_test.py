"""--fast: which types it chooses. The same types, named one by one, judge it."""

import json
import pathlib
import re
import struct
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment, gguf_file, kvasir
from server_harness import Server
from support.hub_mock import Hub, tiny_folder
from support.models import family_folder

BF16 = 30  # GGUF's number.


class FastTest(ProgramTest):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.folder = self.home / "tiny"
        self.folder.mkdir()
        self.hub = hub = Hub()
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

    def test_inspect_plans_as_serve_does_and_quantizes_nothing(self):
        def plan(model, *options):
            text = self.works("inspect", str(model), "--available-memory", "1G", *options, env=self.env).stdout.decode()
            return re.findall(r"(?m)^(?:tensors|memory plan|fits) .*", text)

        fast = [plan(model, "--fast") for model in (self.folder, "o/tiny")]
        self.assertEqual(list(self.home.rglob("R8-*")), [])
        self.assertEqual(fast, [plan(f"{model}:R8", "--kv-type", "r8") for model in (self.folder, "o/tiny")])
        self.assertNotIn(plan("o/tiny:R8"), fast)
        self.assertEqual(plan("o/tiny:Q4_0", "--fast", "--kv-type", "f16"), plan("o/tiny:Q4_0"))

    def test_help_names_its_cost_and_pull_names_its_type(self):
        for command in ("serve", "run", "chat"):
            common = self.works("help", command).stdout.decode().partition("Common options:")[2].partition("\n\n")[0]
            self.assertRegex(common, "--fast .*quality")
        self.fails("pull", "o/tiny", "--fast", env=self.env, says="MODEL:R8")

    def file(self, name, kind, *options, source=None):
        self.works("quantize", str(source or self.folder), str(self.home / name), kind, *options)
        return self.home / name

    def test_a_gguf_file_is_converted_to_r8_once_as_quantize_does(self):
        for kind in ("Q8_0", "F16"):
            file = self.file(f"m-{kind}.gguf", kind)
            by_hand = self.file(f"{kind}-R8.gguf", "R8", "--allow-requantize", source=file)
            expected = self.logits(by_hand).stdout
            self.assertNotEqual(self.logits(file).stdout, expected)
            self.hub.repos[f"o/{kind}", "main"] = {file.name: file.read_bytes(), "m-Q4_K_M.gguf": b"GGUF"}
            for model in (f"{file}:r8", f"o/{kind}:R8"):
                first, second = self.logits(model), self.logits(model)
                self.assertEqual([first.stdout, second.stdout], [expected] * 2)
                self.assertEqual([b"quantizing" in result.stderr for result in (first, second)], [True, False])
        self.assertNotIn(b"quantizing", self.logits(f"{by_hand}:R8").stderr)
        self.assertIn(b"m-Q8_0.gguf:R8", self.works("list", env=self.env).stdout)
        with Server(f"{file}:R8", env=self.env) as server:
            self.assertEqual(server.complete([1, 2], max_tokens=1)["model"], "m-F16")

    def test_a_bf16_file_gives_the_same_r8_as_its_folder(self):
        keys, tensors = gguf_file.read(self.file("half.gguf", "F16"))
        for name, (dims, _, data) in tensors.items():
            if len(dims) == 2:  # The values come from BF16, so cutting them loses nothing.
                tensors[name] = (dims, BF16, b"".join(struct.pack("<f", value)[2:] for value, in struct.iter_unpack("<e", data)))
        file = self.home / "m-BF16.gguf"
        file.write_bytes(gguf_file.file_bytes(keys, tensors))
        self.hub.repos["o/bf16", "main"] = {file.name: file.read_bytes()}
        for model in (f"{file}:R8", "o/bf16:R8"):
            self.assertEqual(self.logits(model).stdout, self.logits(f"{self.folder}:R8").stdout)

    def test_the_copy_of_a_gguf_file_follows_its_content_and_settings(self):
        file = self.file("m.gguf", "Q8_0")
        before = self.logits(f"{file}:R8").stdout
        file.chmod(0o600)
        self.assertNotIn(b"quantizing", self.logits(f"{file}:R8").stderr)
        (self.folder / "config.json").write_bytes(tiny_folder(rope_theta=50.0)["config.json"])
        file.unlink()
        self.assertNotEqual(self.logits(f"{self.file('m.gguf', 'Q8_0')}:R8").stdout, before)
        self.assertEqual(len(list(self.home.rglob("R8-*.gguf"))), 1)

    def test_smaller_types_are_not_converted(self):
        file = self.file("m-Q4_0.gguf", "Q4_0")
        self.hub.repos["o/small", "main"] = {file.name: file.read_bytes()}
        for model, words in ((f"{file}:R8", b"Q4_0 weights would only grow"), ("o/small:R8", b"Q8_0, F16 or BF16"),
                             (f"{file}:Q8_0", b"only with :R8")):
            result = kvasir("logits", model, "--tokens", "5", env=self.env)
            self.assertNotEqual(result.returncode, 0)
            self.assertIn(words, result.stderr)
        self.assertEqual(list(self.home.rglob("R8-*")), [])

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
        self.assertEqual([reply["usage"]["prompt_tokens_details"]["cached_tokens"] for reply in replies], [0, 198])


if __name__ == "__main__":
    unittest.main()
