"""--device auto, the hint of an unused GPU, and a GPU that is lost. The simulated one poses as NVIDIA's (src/gpu/driver.h)."""

import json
import unittest

from cli_harness import clean_environment
from server_harness import Server
from support.family_logits import FamilyTest, golden_family
from support.models import family_folder

GPU = "the simulated GPU"
OPTIONS = ("--threads", "1", "--max-batch", "2", "--max-batch-tokens", "32", "--kv-disk", "off", "--kv-host-memory", "off")
PROMPT = list(range(3, 40))


class ChoiceTest(FamilyTest):
    def setUp(self):
        super().setUp()
        self.card = self.work / "card"
        self.card.write_text("4096")
        self.env = clean_environment(KVASIR_TEST_GPU=str(self.card))

    def model(self, name, **config):
        family = golden_family(name)
        family["config"] |= config
        return str(family_folder.write_folder(family, self.work / name))

    def choice(self, model, *options):
        """(the device, the answer). The log, ps and inspect must agree on the device and the reason."""
        with Server(model, *OPTIONS, "--device", "auto", *options, env=self.env) as server:
            (line,) = [line.partition("--device auto: ")[2] for line in server.log_text().splitlines() if "--device auto" in line]
            self.assertIn(f"\ndevice: {line}\n", self.works("ps", "--url", server.url).stdout.decode())
            return line, server.complete(PROMPT, max_tokens=2, ignore_eos=True, logprobs=2)["choices"]

    def inspected(self, model):
        return json.loads(self.works("inspect", model, "--device", "auto", "--json", env=self.env).stdout)["device"]

    def test_auto_takes_the_gpu_only_if_the_model_fits_with_the_cpus_context(self):
        model = self.model("llama", max_position_embeddings=32768)
        on_gpu, answer = self.choice(model)
        self.assertEqual(on_gpu, f"{GPU}, because the model runs on it, and fits with its context")
        self.assertEqual(self.inspected(model), on_gpu)
        for mib, reason in ((1, "has 1 MiB free, and this model needs"), (1030, "and the CPU for 32768")):
            self.card.write_text(str(mib))
            line, same = self.choice(model)
            self.assertRegex(line, f"^CPU, because .*{reason}")
            self.assertNotIn("--device", line)
            self.assertEqual(same, answer)
            self.assertRegex(self.inspected(model), "^CPU, because ")
        self.assertTrue(self.choice(model, "--ctx", "256")[0].startswith(GPU))

    def test_auto_names_what_a_gpu_cannot_compute(self):
        self.assertRegex(self.choice(self.model("deepseek_v3"))[0], "^CPU, because .*latent")

    def test_gpu_never_falls_back(self):
        self.card.write_text("1")
        self.fails("serve", self.model("llama"), "--port", "0", "--device", "gpu", env=self.env, code=1, says="has 1 MiB free")

    def test_auto_takes_the_cpu_if_the_gpu_fails_its_check(self):
        self.card.unlink()
        self.assertRegex(self.choice(self.model("llama"))[0], f"^CPU, because .*failed on {GPU}")

    def test_only_a_start_without_a_device_hears_of_a_usable_gpu(self):
        llama = self.model("llama")
        for arguments, hints in (([llama], 1), ([llama, "--device", "cpu"], 0), ([self.model("deepseek_v3")], 0)):
            log = self.works("run", *arguments, "--prompt-tokens", "3", "-n", "1", env=self.env).stderr.decode()
            self.assertEqual(log.count(f"{GPU} is not used; with --device auto"), hints)

    def test_a_lost_gpu_ends_requests_and_the_server_and_saves_nothing_new(self):
        model, disk = self.model("llama"), ("--kv-disk", self.work / "kv")
        with Server(model, *OPTIONS[:6], *disk, "--device", "gpu", env=self.env) as server:
            self.card.unlink()
            with self.assertRaisesRegex(AssertionError, "^503: .*The GPU .* has failed"):
                server.complete(PROMPT, max_tokens=2)
            self.assertEqual(server.process.wait(), 1)
            self.assertIn(f"failed on {GPU}", server.log_text())
        with Server(model, *OPTIONS[:6], *disk) as server:
            self.assertEqual(server.complete(PROMPT, max_tokens=1)["usage"]["prompt_tokens_details"]["cached_tokens"], 0)


if __name__ == "__main__":
    unittest.main()
