"""The program for aarch64, on an emulated processor, computes the bits of the one for x86, and they exchange KV.

KVASIR_TEST_ARM_PRESET names the build: `arm`, which is the default, or `arm_conda`.
"""

import contextlib
import json
import os
import pathlib
import shlex
import sys
import tempfile
import unittest
from unittest import mock

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / "tests" / "compat"), str(ROOT / "tests" / "e2e")]
import cli_harness  # noqa: E402
import server_harness  # noqa: E402
from support.models import family_folder  # noqa: E402
import tiny_models  # noqa: E402
from harness import block_files  # noqa: E402

WORK = pathlib.Path(cli_harness.HOME.name)
PRESET = os.environ.get("KVASIR_TEST_ARM_PRESET", "arm")
X86, ARM = cli_harness.BINARY, str(WORK / "arm")
RATE_TOKENS = 40  # A prompt from which a server learns its speed: StepCost::kRateRows or more.


def setUpModule():
    command = shlex.join([str(ROOT / "tools" / "on_arm.sh"), str(ROOT / "build" / PRESET / "kvasir")])
    pathlib.Path(ARM).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    pathlib.Path(ARM).chmod(0o700)


def run(program, *args, **environment):
    with mock.patch.object(cli_harness, "BINARY", program):
        return cli_harness.kvasir(*map(str, args), env=cli_harness.clean_environment(**environment), timeout=600)


def family(name):
    """The folder of a tiny model."""
    if not (WORK / name).exists():
        family_folder.write_folder(json.loads((family_folder.GOLDEN / f"{name}.json").read_text()), WORK / name)
    return WORK / name


class LogitsTest(unittest.TestCase):
    def logits(self, program, model, *options, count=40, **environment):
        ids = ",".join(map(str, tiny_models.tokens("arm", count)))
        done = run(program, "logits", model, "--tokens", ids, "--positions", "all", "--top", 48, "--threads", 1,
                   *options, **environment)
        self.assertEqual(done.returncode, 0, done.stderr.decode())
        rows = [(row["ids"], row["logits"]) for row in json.loads(done.stdout)["positions"]]
        self.assertGreater(len({logits[0] for _, logits in rows}), count // 2, "the logits hardly differ")
        return rows

    def check(self, model, *options, **more):
        self.assertEqual(self.logits(ARM, model, *options, **more), self.logits(X86, model, *options, **more))

    def test_every_family(self):
        for path in sorted(family_folder.GOLDEN.glob("*.json")):
            with self.subTest(path.stem):
                self.check(family(path.stem))

    def test_every_format_of_weights(self):
        for name in tiny_models.FORMATS.values():
            with self.subTest(name):
                self.check(tiny_models.write(tiny_models.shapes()[f"weights_{name}"]), count=13)

    def test_quantized_kv(self):
        for kv_type in ("int8", "int4", "r8"):
            with self.subTest(kv_type):
                self.check(family("gpt_oss"), "--kv-type", kv_type)

    def test_a_real_model(self):
        cli_harness.need(cli_harness.SMOLLM2)
        self.check(cli_harness.SMOLLM2, "--ctx", 256, count=9)

    def test_older_processors_get_the_instructions_that_they_have(self):
        model = tiny_models.write(tiny_models.shapes()["weights_q4_k"])
        for cpu, lacks in (("neoverse-n1", "i8mm"), ("cortex-a72", "neon")):
            with self.subTest(cpu):
                self.check(model, count=13, QEMU_CPU=cpu)
                refused = run(ARM, "logits", model, "--tokens", 1, "--isa", lacks, QEMU_CPU=cpu)
                self.assertIn(f"'{lacks}' is not supported by this CPU", refused.stderr.decode())

    def test_quantizing_writes_the_same_file(self):
        for program, name in ((ARM, "arm.gguf"), (X86, "x86.gguf")):
            done = run(program, "quantize", family("qwen3_5_moe"), WORK / name, "Q4_0", "--threads", 1)
            self.assertEqual(done.returncode, 0, done.stderr.decode())
        self.assertEqual((WORK / "arm.gguf").read_bytes(), (WORK / "x86.gguf").read_bytes())


class ExchangeTest(unittest.TestCase):
    @contextlib.contextmanager
    def serve(self, program, model, disk, *options):
        with mock.patch.object(server_harness, "BINARY", program), server_harness.Server(
                model, "--threads", 1, "--ctx", 512, "--kv-memory", "64M", "--kv-disk", disk, "--speculate", "off",
                *options) as server:
            yield server

    def ask(self, server, prompt):
        """Drawn tokens with their log-probabilities, and the server's report on its cache."""
        reply = server.complete(prompt, max_tokens=6, ignore_eos=True, logprobs=0, return_token_ids=True, kvasir=True,
                                temperature=1)
        choice = reply["choices"][0]
        return (choice["token_ids"], choice["logprobs"]["token_logprobs"]), reply["kvasir"]

    def check(self, model, *options, stored=320, tail=2):
        prompt = tiny_models.tokens("exchange", stored + 3)
        with tempfile.TemporaryDirectory() as folder:
            disks, answers = {X86: f"{folder}/x86", ARM: f"{folder}/arm"}, {}
            for program, disk in disks.items():
                with self.serve(program, model, disk, *options) as server:
                    answers[program], _ = self.ask(server, prompt)
                    server.terminate()
                    server.process.wait()
            self.assertEqual(answers[ARM], answers[X86])
            files = {program: block_files(disk) for program, disk in disks.items()}
            common = files[X86].keys() & files[ARM].keys()  # What is saved besides depends on speeds.
            self.assertTrue(common)
            self.assertEqual([name for name in common if files[X86][name] != files[ARM][name]], [])
            # Scalar code gives the same bits, and is so slow that loading pays on x86 too.
            for reader, writer, isa in ((ARM, X86, ()), (X86, ARM, ("--isa", "scalar"))):
                self.check_loads((reader, model, disks[writer], *options, *isa), prompt, stored, tail, answers[writer])

    def wait_for_disk(self, server, prompt, stored):
        cli_harness.wait_until(lambda: server.post("/v1/kv/find", {"prompt": prompt})["cached_tokens"]["disk"] == stored,
                               "the saved KV", limit_s=30)

    def check_loads(self, command, prompt, stored, tail, expected):
        with self.serve(*command) as server:
            # A server waits for its disk as long as it expects computing to take. Before it has measured a prompt, it
            # assumes a fast processor, and would give a tiny model only some milliseconds.
            server.complete(tiny_models.tokens("other", RATE_TOKENS), max_tokens=1)
            self.wait_for_disk(server, prompt, stored)
            answer, report = self.ask(server, prompt)
        self.assertEqual(report["cached_tokens"]["disk"], stored + tail, report)
        self.assertEqual(answer, expected)

    def test_a_real_model(self):
        self.check(cli_harness.small_model(), stored=64)

    def test_windows_with_quantized_kv(self):
        self.check(family("gemma3"), "--kv-type", "k=int8,v=int4")

    def test_latent_attention_and_experts(self):
        self.check(family("deepseek_v3"))

    def test_states_of_the_delta_rule(self):
        self.check(family("qwen3_5"), tail=0)

    def test_states_of_mamba(self):
        self.check(family("granite_hybrid"), tail=0)

    def test_states_of_convolutions(self):
        self.check(family("lfm2"), tail=0)


if __name__ == "__main__":
    unittest.main()
