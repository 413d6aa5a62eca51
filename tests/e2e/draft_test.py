"""--draft: the same answers and block names with a draft model, and clear errors where it does not fit."""

import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, slim_model
from server_harness import Server
from support.models import family_folder

PROMPT = ",".join(str(3 + i * i % 59) for i in range(40))
SAMPLING = ("--temperature", "0.9", "--seed", "5", "--repeat-penalty", "1.1")
# A draft gets no control tokens, and "a" would merge with "b".
PLAIN_TEXT = {"logit_bias": dict.fromkeys("0123", -100), "max_tokens": 90, "logprobs": 1}
TEXTS = ["".join(chr(99 + i * i * step % 23) for i in range(20 + 9 * step)) for step in range(1, 11)]


class DraftTest(ProgramTest):
    def setUp(self):
        work = tempfile.TemporaryDirectory()
        self.addCleanup(work.cleanup)
        self.work = pathlib.Path(work.name)

    def folder(self, name, **config):
        """A tiny random model of a family. All of them have one vocabulary."""
        family = json.loads((family_folder.GOLDEN / f"{name}.json").read_text())
        family["config"].get("text_config", family["config"]).update(config)
        place = pathlib.Path(tempfile.mkdtemp(dir=self.work))
        return str(family_folder.write_folder(family, place / name))

    def answer(self, model, *options):
        result = self.works("run", model, "--prompt-tokens", PROMPT, "-n", "70", "--ignore-eos", "--json",
                            "--threads", "2", *SAMPLING, *options)
        return json.loads(result.stdout)

    def test_a_model_guesses_its_own_greedy_answer(self):
        # Sliding windows, recurrent layers and staged keys each limit what a guess may write.
        for name, kv_type in ("llama", "f16"), ("llama", "int4"), ("gemma3", "int8"), ("gemma3", "r8"), ("qwen3_5", "f16"):
            model = self.folder(name)
            with self.subTest(name=name, kv_type=kv_type), Server(model, "--kv-type", kv_type, "--speculate", "off") as plain, \
                    Server(model, "--kv-type", kv_type, "--speculate", "ngram", "--draft", model) as server:
                self.assertEqual(server.complete(TEXTS[:4], **PLAIN_TEXT)["choices"], plain.complete(TEXTS[:4], **PLAIN_TEXT)["choices"])
                self.assertGreater(server.metrics()["kvasir_draft_right_guesses_total"], 50)

    def test_wrong_guesses_change_nothing(self):
        for name, draft_name in ("llama", "qwen3_5"), ("qwen3_5", "gemma3"), ("gemma3", "deepseek_v3"):
            with self.subTest(name=name, draft=draft_name):
                model = self.folder(name)
                plain = self.answer(model, "--kv-type", "int4", "--speculate", "off")
                drafted = self.answer(model, "--kv-type", "int4", "--speculate", "ngram",
                                      "--draft", self.folder(draft_name))
                self.assertEqual(drafted["tokens"], plain["tokens"])
                self.assertGreater(drafted["draft_tokens"], drafted["accepted_draft_tokens"] + 50)

    def with_swapped_tokens(self, model):
        """A copy that computes the same texts, but has the ids of x and y the other way round."""
        family = json.loads((family_folder.GOLDEN / f"{pathlib.Path(model).name}.json").read_text())
        copy = pathlib.Path(self.folder(pathlib.Path(model).name))
        tokenizer = family_folder.tokenizer()
        vocab = tokenizer["model"]["vocab"]
        vocab["x"], vocab["y"] = vocab["y"], vocab["x"]
        (copy / "tokenizer.json").write_text(json.dumps(tokenizer))
        tensors = family_folder.tensors_of(family)
        for name, (shape, data) in tensors.items():
            if name.endswith(("embed_tokens.weight", "lm_head.weight")):
                row, at = 2 * shape[1], 2 * shape[1] * vocab["y"]
                tensors[name] = shape, data[:at] + data[at + row:at + 2 * row] + data[at:at + row] + data[at + 2 * row:]
        (copy / "model.safetensors").write_bytes(family_folder.safetensors(tensors))
        return str(copy)

    def test_a_copy_with_other_token_ids_guesses_right_in_windows(self):
        for name in "llama", "gemma3", "qwen3_5":
            model = self.folder(name)
            with self.subTest(name), Server(model, "--speculate", "off") as plain, \
                    Server(model, "--speculate", "ngram", "--draft", self.with_swapped_tokens(model), "--max-batch", 10) as server:
                server.wait_for_output("in 8 windows of 512 tokens")
                self.assertEqual(server.complete(TEXTS, **PLAIN_TEXT)["choices"], plain.complete(TEXTS, **PLAIN_TEXT)["choices"])
                metrics = server.metrics()
                self.assertGreater(metrics["kvasir_draft_right_guesses_total"], max(100, metrics["kvasir_draft_guesses_total"] / 2))
                server.wait_for_metric('kvasir_draft_kv_bytes{state="reserved"}', lambda size: size == 0)

    def test_a_draft_with_a_shorter_context_follows_a_longer_answer(self):
        for name in "qwen3", "qwen3_5":
            with self.subTest(name):
                model, short = self.folder("llama"), self.folder(name, max_position_embeddings=64)
                drafted = self.answer(model, "--speculate", "ngram", "--draft", short)
                self.assertEqual(drafted["tokens"], self.answer(model, "--speculate", "off")["tokens"])
                self.assertGreater(drafted["draft_tokens"], 70)

    def test_the_spellings_of_llama_server(self):
        model = self.folder("llama")
        for option in "-md", "--model-draft":
            self.assertGreater(self.answer(model, "--speculate", "ngram", option, model)["draft_tokens"], 70)

    def test_a_server_gives_the_same_replies_and_hits_and_keeps_all_its_kv_memory(self):
        model = slim_model()
        prompt = "The committee met on Tuesday to review the proposal for the new harbour bridge. " * 3
        schema = {"type": "object", "properties": {"name": {"type": "string"}}, "required": ["name"]}
        bodies = [{"logprobs": 2},
                  {"logprobs": 1, "temperature": 0.8, "n": 2, "presence_penalty": 0.5},
                  {"temperature": 0.8, "response_format": {"type": "json_schema",
                                                           "json_schema": {"name": "x", "schema": schema}}}]

        def ask(server):
            replies = [server.complete(prompt, max_tokens=48, **body) for body in bodies]
            blocks = server.request("GET", "/v1/kv")[2]["data"]
            return ([(r["choices"], r["usage"], r["system_fingerprint"]) for r in replies],
                    sorted(block["hash"] for block in blocks))

        common = "--kv-memory", "16M", "--ctx", "1024", "--kv-disk", "off", "--threads", "2"
        with Server(model, *common, "--speculate", "off") as server:
            plain = ask(server)
            self.assertNotIn("kvasir_draft_guesses_total", server.metrics())
        with Server(model, *common, "--speculate", "ngram", "--draft", model) as server:
            self.assertEqual(ask(server), plain)
            metrics = server.metrics()
            self.assertGreater(metrics["kvasir_draft_right_guesses_total"], 10)
            for part in "draft", "model", "grammar", "sampling", "serial":
                self.assertGreater(metrics[f'kvasir_engine_step_seconds_total{{part="{part}"}}'], 0)
            self.assertTrue(15 << 20 < metrics['kvasir_kv_bytes{state="total"}'] <= 16 << 20)
            server.wait_for_metric('kvasir_draft_kv_bytes{state="reserved"}', lambda size: size == 0)

    def test_a_draft_that_does_not_fit_is_refused(self):
        model = self.folder("llama")
        run = "run", model, "--prompt-tokens", "3,4,5", "-n", "4"
        self.fails(*run, "--draft", model, "--speculate", "off", says="--draft does not go with --speculate off")
        self.fails(*run, "--draft", str(self.work / "absent.gguf"), says=("--draft", "absent.gguf"))

        self.fails(*run, "--draft", self.folder("qwen3", max_position_embeddings=32), says=("--draft", "has a context of 32 tokens"))


if __name__ == "__main__":
    unittest.main()
