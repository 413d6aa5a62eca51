"""Models that can see, against Transformers' results in tests/golden/images; and models that must do without their encoder."""

import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment
from server_harness import Server
from support.hub_mock import Hub
from support.models import image_folder

MAX_ERROR = 0.02
ENCODED = "kvasir_image_encoded_tokens_total"
SMALL = ("--threads", "1", "--kv-memory", "32M")


class ImageFamiliesTest(ProgramTest):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def folder(self, name):
        return image_folder.write_folder(image_folder.load(name), self.work / name)

    def files(self, name):
        """The model's folder, its GGUF file and its mmproj file."""
        folder, model, mmproj = self.folder(name), self.work / f"{name}.gguf", self.work / f"{name}.mmproj.gguf"
        self.works("quantize", str(folder), str(model), "F16")
        mmproj.write_bytes(image_folder.mmproj(image_folder.load(name)))
        return folder, model, mmproj

    def ask(self, server, parts):
        """The usage, and the best log-probabilities of three steps."""
        reply = server.chat(image_folder.messages(parts), max_tokens=3, ignore_eos=True, logprobs=True, top_logprobs=12)
        steps = reply["choices"][0]["logprobs"]["content"]
        return reply["usage"], [[top["logprob"] for top in step["top_logprobs"]] for step in steps]

    def assert_like_transformers(self, server, name, max_error=MAX_ERROR, step_count=3):
        for case in image_folder.load(name)["cases"]:
            usage, steps = self.ask(server, case["parts"])
            self.assertEqual(usage["prompt_tokens"], case["prompt_tokens"])
            errors = [abs(a - b) for i in range(step_count) for a, b in zip(steps[i], case["steps"][i], strict=True)]
            self.assertLess(max(errors), max_error)

    def assert_blind(self, server, why):
        self.assertRegex(server.log_text(), "image input is disabled: .*" + why)
        self.ask(server, ["a"])
        with self.assertRaisesRegex(AssertionError, "^400: "):
            self.ask(server, ["a", [8, 8]])
        self.assertEqual(server.metrics().get(ENCODED, 0), 0)

    def test_each_family_answers_like_transformers_from_its_folder_and_from_gguf(self):
        names = sorted(path.stem for path in image_folder.GOLDEN.glob("*.json"))
        self.assertEqual(len(names), 9)
        for name in names:
            folder, model, mmproj = self.files(name)
            limit = ["--image-max-tokens", "70"] * name.startswith("gemma4")  # GGUF has no key for it.
            for arguments in ([folder], [model, "--mmproj", mmproj, *limit]):
                with self.subTest(arguments[0].name), Server(*arguments, *SMALL) as server:
                    self.assert_like_transformers(server, name)
                    self.assertNotIn("warning", server.log_text())
                with self.subTest(arguments[0].name, type="R8"), Server(*arguments, "--mmproj-type", "R8", *SMALL) as server:
                    self.assert_like_transformers(server, name, max_error=0.3, step_count=1)

    def test_r8_has_its_own_embeddings_and_kv_also_in_a_multi_model_server(self):
        folder, r8 = self.folder("qwen3_vl"), ("--mmproj-type", "R8")

        def visit(*arguments):
            with Server(folder, *arguments, *SMALL, "--kv-disk", self.work / "kv") as server:
                usage, steps = self.ask(server, [[90, 60], "abcdefghij" * 4])
                server.terminate()
                server.process.wait()
            return usage["prompt_tokens"] - usage["prompt_tokens_details"]["cached_tokens"], steps

        (_, original), (computed, rounded) = visit(), visit(*r8)
        self.assertGreater(computed, 40)
        self.assertNotEqual(rounded, original)
        self.assertEqual(visit(self.folder("gemma3"), *r8, "--isa", "scalar"), (1, rounded))
        self.assertEqual(visit(), (1, original))
        self.fails("serve", str(folder), "--mmproj-type", "Q4_0", says="use R8 or auto")

    def test_the_log_suggests_faster_types(self):
        folder = self.folder("qwen3_vl")
        for flags, advice in ((["--fast"], "--mmproj-type R8"), (["-ctk", "q8_0", "-ctv", "q8_0"], "--kv-type r8")):
            with Server(folder, *flags, *SMALL) as server:
                self.assertIn(advice, server.log_text())

    def test_text_has_the_same_bits_and_blocks_with_and_without_the_encoder(self):
        folder, answers = self.folder("gemma3"), []
        for flags in (["--no-mmproj"], []):
            with Server(folder, *flags, *SMALL, "--max-batch-tokens", "32", "--kv-disk", self.work / "kv") as server:
                answers.append(self.ask(server, ["abcdefghij" * 7]))
                server.terminate()
                server.process.wait()
        self.assertEqual(answers[1][0]["prompt_tokens_details"]["cached_tokens"], answers[1][0]["prompt_tokens"] - 1)
        self.assertEqual(answers[0][1], answers[1][1])

    def test_the_limit_reduces_a_picture(self):
        with Server(self.folder("qwen3_vl"), "--image-max-tokens", "6", *SMALL) as server:
            self.ask(server, [[90, 60]])
            self.assertEqual(server.metrics()[ENCODED], 6)

    def test_a_model_that_cannot_have_its_encoder_starts_without_it(self):
        folder = self.folder("gemma3")
        with Server(folder, "--kv-type", "int4", *SMALL) as server:
            self.assert_blind(server, "int4")
        # So little KV memory holds the windows for small steps, but not for a whole image.
        flags = ("--ctx", "1024", "--max-batch", "1", "--max-batch-tokens", "1")
        advice = self.fails("serve", str(folder), *flags, "--port", "0", "--no-mmproj", "--kv-memory", "1K", says="--kv-memory")
        needed = advice.partition("at least ")[2].split()[0]
        with Server(folder, *flags, "--kv-memory", needed) as server:
            self.assert_blind(server, "--kv-memory")
        (folder / "preprocessor_config.json").unlink()
        with Server(folder, *SMALL) as server:
            self.assert_blind(server, "has no preprocessor_config.json")

    def test_a_wrong_encoder_is_refused_and_a_right_one_is_shown(self):
        _, model, mmproj = self.files("qwen3_vl")
        self.fails("serve", str(self.folder("gemma3")), "--port", "0", "-mm", str(mmproj), says="does not belong to the model")
        self.fails("serve", str(model), "--port", "0", "--mmproj", str(model), says="is no mmproj file")
        self.fails("serve", str(mmproj), "--port", "0", says="give it as --mmproj")
        images = json.loads(self.works("inspect", str(model), "--mmproj", str(mmproj), "--json").stdout)["images"]
        self.assertEqual((images["encoder"], images["layer_count"], images["max_tokens"]), ("qwen3vl_merger", 2, 2048))

    def test_an_encoder_beside_its_model_is_used_and_is_no_model(self):
        def listed(server):
            return {entry["id"]: entry["architecture"]["input_modalities"] for entry in server.request("GET", "/v1/models")[2]["data"]}

        _, model, mmproj = self.files("smolvlm")
        with Server(mmproj, model, *SMALL) as server:
            self.assert_like_transformers(server, "smolvlm")
            self.assertEqual(listed(server), {"smolvlm": ["text", "image"]})
        other = self.work / "other.gguf"
        other.write_bytes(model.read_bytes())
        with Server(other, mmproj, model, *SMALL) as server:
            self.assertEqual(listed(server), {"other": ["text"], "smolvlm": ["text", "image"]})
        mmproj.rename(self.work / "mmproj-F16.gguf")
        with Server(model, *SMALL) as server:
            self.assert_blind(server, "mmproj-F16.gguf .* --mmproj")

    def test_a_repositorys_encoder_is_fetched_unless_it_is_left_out(self):
        folder, model, mmproj = self.files("smolvlm")
        hub = Hub()
        self.addCleanup(hub.close)
        hub.repos = {("o/folder", "main"): {path.name: path.read_bytes() for path in folder.iterdir()},
                     ("o/gguf", "main"): {"m-F16.gguf": model.read_bytes(), "mmproj-F32.gguf": b"unused",
                                          "mmproj-m-f16.gguf": mmproj.read_bytes()}}
        env = {name: value for name, value in clean_environment().items() if not name.startswith(("HF_", "HUGGING", "XDG_CACHE"))}
        env |= {"HOME": str(self.work), "HF_ENDPOINT": hub.url("/"), "no_proxy": "*"}
        Server("o/gguf", "--no-mmproj", *SMALL, env=env).kill()
        self.assertEqual(hub.sent, ["m-F16.gguf"])
        hub.meddle = lambda handler, file: "mmproj" in file and (handler.head(404, Content_Length=0) or True)
        with Server("o/gguf", *SMALL, env=env) as server:
            self.assert_blind(server, "cannot be fetched")
        hub.meddle = lambda handler, file: False
        for offline in ("0", "1"):
            with Server("o/gguf", *SMALL, env=env | {"HF_HUB_OFFLINE": offline}) as server:
                self.assert_like_transformers(server, "smolvlm")
        self.assertEqual(hub.sent, ["m-F16.gguf", "mmproj-m-f16.gguf"])
        hub.repos["o/named", "main"] = hub.repos["o/gguf", "main"]
        for arguments, offline in ((["hf:o/named/m-F16.gguf"], "0"), (["m-F16.gguf"], "1")):
            with Server(*arguments, *SMALL, env=env | {"HF_HUB_OFFLINE": offline, "KVASIR_MODELS_DIR": str(self.work / "kept")}) as server:
                self.assert_like_transformers(server, "smolvlm")
        with Server("o/folder", *SMALL, env=env) as server:  # In Q8_0.
            self.assert_like_transformers(server, "smolvlm", max_error=0.3, step_count=1)
            self.assertGreater(server.metrics()[ENCODED], 0)


if __name__ == "__main__":
    unittest.main()
