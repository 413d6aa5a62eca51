"""Every family of models gives the CPU's bits on the simulated GPU, or is refused by name."""

import json
import pathlib
import unittest
from typing import Any

from cli_harness import repeat, wait_until
from server_harness import Server
from support.draft_heads import HeadTest
from support.family_logits import FamilyTest, golden_family
from support.models import family_folder, image_folder

# What the refusal must name.
REFUSED = {"deepseek_v3": "latent", "glm4_moe_lite": "latent", "mistral4": "latent", "inkling2_loop": "depth mixer",
           "qwen4": "stream mixer", "qwen4_exp": "stream mixer"}
# CI restarts only these, which have all kinds of KV and states between them.
RESTARTED_IN_CI = ("qwen3_5_moe", "granite_hybrid", "lfm3", "gemma4_e")
SMALL = ("--threads", "1", "--kv-memory", "16M", "--ctx", "256", "--max-batch", "2")


class Families(FamilyTest):
    def folder(self, family: dict[str, Any]) -> pathlib.Path:
        return family_folder.write_folder(family, self.work / "model")

    def check_logits(self, name: str) -> None:
        family = golden_family(name)
        model = self.folder(family)
        if name in REFUSED:
            self.fails("logits", str(model), "--tokens", "1", "--device", "simulated", says=[REFUSED[name], "--device cpu"])
            return
        self.assertEqual(self.logits(model, family, "--device", "simulated"), self.logits(model, family))

    def check_restarts(self, name: str) -> None:
        """With --fast, each device continues from the KV and the state that the other one has saved."""
        family = golden_family(name)
        options = (self.folder(family), "--fast", "--models-dir", self.work / "kept", *SMALL)
        turns, answers = [family["tokens"][:end] for end in (33, 52, 70)], []
        with Server(*options, "--kv-strategy", "dynamic") as cold:
            answers = [cold.complete(turn, max_tokens=2, ignore_eos=True, logprobs=3)["choices"] for turn in turns]
        for number, device in enumerate(("cpu", "simulated", "cpu")):
            known = (0, 32, 48)[number]
            with Server(*options, "--kv-disk", self.work / "kv", "--device", device) as server:
                turn = turns[number]
                wait_until(lambda t=turn, k=known: server.post("/v1/kv/find", {"prompt": t})["cached_tokens"]["disk"] >= k,
                           "the saved KV")
                reply = server.complete(turn, max_tokens=2, ignore_eos=True, logprobs=3)
                self.assertEqual(reply["choices"], answers[number])
                self.assertGreaterEqual(reply["usage"]["prompt_tokens_details"]["cached_tokens"], known)
                server.terminate()
                self.assertEqual(server.process.wait(), 0)


def add_tests(name: str) -> None:
    setattr(Families, f"test_{name}_is_equal_or_refused", lambda self: self.check_logits(name))
    if name not in REFUSED:
        def restarts(self: Families) -> None:
            self.check_restarts(name)
        setattr(Families, f"test_{name}_restarts_on_the_other_device", restarts if name in RESTARTED_IN_CI else repeat(restarts))


for golden in sorted(family_folder.GOLDEN.glob("*.json")):
    add_tests(golden.stem)


class Images(FamilyTest):
    def test_every_family_answers_about_a_picture_as_on_the_cpu(self) -> None:
        for name in sorted(path.stem for path in image_folder.GOLDEN.glob("*.json")):
            family = image_folder.load(name)
            folder, messages = image_folder.write_folder(family, self.work / name), image_folder.messages(family["cases"][0]["parts"])
            if name.startswith("qwen4"):
                continue
            answers = []
            for device in ("cpu", "simulated"):
                with Server(folder, "--threads", "1", "--kv-memory", "32M", "--max-batch", "2", "--kv-disk", "off",
                            "--device", device) as server:
                    answers.append(server.chat(messages, max_tokens=2, ignore_eos=True, logprobs=True, top_logprobs=5)["choices"])
                    self.assertGreater(server.metrics()["kvasir_image_encoded_tokens_total"], 0)
            self.assertEqual(answers[1], answers[0], name)


class Drafts(HeadTest):
    def test_heads_guess_with_the_cpus_bits(self) -> None:
        for name in ("qwen3_5_moe", "glm4_moe", "gemma4_e"):
            family, head, arguments = self.files(name)
            positions = head["positions"][-2:]
            self.assertEqual(self.guesses([*arguments, "--device", "simulated"], family, positions),
                             self.guesses(arguments, family, positions), name)

    def test_guesses_of_a_head_and_of_a_draft_model_change_no_answer(self) -> None:
        (with_head,), dense = self.files("qwen3_5", imitates=True)[2], self.folder(golden_family("llama"))
        for model, draft in ((with_head, []), (dense, ["--draft", dense])):
            run = ("run", model, "--prompt-tokens", "3,4,7,12,19", "-n", "12", "--ignore-eos", "--json", "--temperature", "0")
            plain = json.loads(self.works(*run, "--speculate", "off").stdout)
            guessed = json.loads(self.works(*run, *draft, "--speculate", "ngram", "--device", "simulated").stdout)
            self.assertEqual(guessed["tokens"], plain["tokens"])
            self.assertGreater(guessed["draft_tokens"], 0)


if __name__ == "__main__":
    unittest.main()
