"""Draft heads: their logits against Transformers, and that they change no answer, no block's name and no start.

tools/make_draft_heads.py has computed the expected logits.
"""
import itertools
import json
import pathlib
import struct
import unittest

from cli_harness import clean_environment, wait_until
from server_harness import Server
from support import family_logits
from support.draft_heads import ASSISTED, MTP, PROMPT, HeadTest, imitating
from support.hub_mock import Hub
from support.models import family_folder
import gguf_file

MAX_ERROR = 0.05  # Of a logit, with KV in F16. The logits spread by about 4.
COMMON = "--threads", "2", "--kv-memory", "16M", "--ctx", "512"


class LogitsTest(HeadTest):
    def with_mtp_layer(self, family, head):
        """The converter's file. Kvasir converts the layer as one more of the model, and hashes show that nothing differs."""
        config = json.loads(json.dumps(family["config"]))
        text = config.get("text_config", config)
        count = text["num_hidden_layers"]
        text["num_hidden_layers"] += 1
        if "layer_types" in text:
            text["layer_types"].append("full_attention")
        own, layer = head["tensors"][-4:], head["tensors"][:-4]
        prefix = next(name for name, *_ in family["tensors"] if ".layers.*." in name).partition("*")[0]
        layer = family_folder.tensors_of({"tensors": layer})
        folder = pathlib.Path(self.folder({"config": config}, family_folder.tensors_of(family) | {
            f"{prefix}{count}.{name.partition('layers.')[2].partition('.')[2]}": tensor for name, tensor in layer.items()}))
        path = folder.with_suffix(".gguf")
        self.works("quantize", str(folder), str(path), "F16", "--threads", "1")
        keys, tensors = gguf_file.read(path)
        for name, (shape, data) in zip(["enorm", "hnorm", "eh_proj", "shared_head_norm"],
                                       family_folder.tensors_of({"tensors": own}).values()):
            values = [struct.unpack("<f", b"\0\0" + data[i:i + 2])[0] for i in range(0, len(data), 2)]
            is_matrix, adds_one = len(shape) == 2, len(shape) == 1 and "qwen" in text["model_type"]
            data = struct.pack(f"<{len(values)}{'e' if is_matrix else 'f'}", *(value + adds_one for value in values))
            tensors[f"blk.{count}.nextn.{name}.weight"] = type(tensors["output_norm.weight"][0])(shape[::-1]), int(is_matrix), data
        hashes = {kind: found for kind, found in family_folder.fingerprints(tensors) if isinstance(found, str)}
        self.assertEqual(hashes, {kind: found for kind, found in head["gguf_tensors"].items() if isinstance(found, str)})
        vocabulary = {key: value for key, value in keys.items() if key.startswith("tokenizer.")}
        path.write_bytes(gguf_file.file_bytes(vocabulary | head["gguf_keys"], tensors))
        return [path]

    def test_three_guesses_in_a_row_agree_with_transformers_before_and_after_a_hit(self):
        for name in MTP + ASSISTED:
            with self.subTest(name=name):
                family, head, folders = self.files(name)
                found, cached = self.guesses(folders, family, head["positions"])
                self.assertLess(self.error(found, head), MAX_ERROR)
                self.assertGreaterEqual(cached, 48)
                self.assertEqual(self.guesses(folders, family, head["positions"][-1:]), (found[-3:], 0))
                if name == "deepseek_v3":  # The converter drops its MTP layer.
                    continue
                files = self.with_mtp_layer(family, head) if name in MTP else [
                    folders[0], "--draft", self.converted(pathlib.Path(folders[2]), head)]
                self.assertLess(self.error(self.guesses(files, family, head["positions"])[0], head), MAX_ERROR)

    def test_a_quantized_folder_has_its_head_too(self):
        family, head, (folder,) = self.files("qwen3_5")
        found, _ = self.guesses([f"{folder}:Q8_0", "--models-dir", self.work / "kept"], family, head["positions"])
        self.assertLess(family_logits.divergence(head["logits"], found), 0.05)

    def test_quantizing_keeps_the_head_and_leaves_the_models_file_as_it_was(self):
        for name in "qwen3_5_moe", "deepseek_v3":
            family, head, (folder,) = self.files(name)
            half, small, kept = self.work / "half.gguf", self.work / "small.gguf", self.work / f"kept-{name}"
            self.works("quantize", folder, str(half), "F16", "--force")
            self.assertLess(self.error(self.guesses([half], family, head["positions"])[0], head), MAX_ERROR)
            self.works("quantize", folder, str(small), "Q8_0", "--force")
            self.assertEqual(self.guesses([small], family, head["positions"]),
                             self.guesses([f"{folder}:Q8_0", "--models-dir", kept], family, head["positions"]))
            self.assertTrue(small.read_bytes() == next(kept.rglob("*.gguf")).read_bytes())
        foreign = self.work / "mtp-small.gguf"
        foreign.write_text("another program's")
        self.assertIn(b"MTP head is left out", self.works("quantize", str(half), str(small), "Q4_0", "--force").stderr)
        self.assertEqual(foreign.read_text(), "another program's")

    def test_a_repositorys_head_is_fetched_unless_speculation_is_off(self):
        family, head, (folder, _, assistant) = self.files("gemma4")
        model, draft = (pathlib.Path(self.converted(pathlib.Path(path), golden)).read_bytes()
                        for path, golden in ((folder, family), (assistant, head)))
        hub = Hub()
        self.addCleanup(hub.close)
        hub.repos = {("o/r", "main"): {"X-Q4_K_M.gguf": model, "mtp-X.gguf": draft}, ("o/head", "main"): {"mtp-Y.gguf": draft}}
        env = clean_environment(HF_HUB_CACHE=str(self.work / "hub"), HF_ENDPOINT=hub.url("/"), no_proxy="*")
        for options, offline, count in ((["--speculate", "off"], "0", 1), ([], "0", 2), ([], "1", 2), (["--draft", "o/r"], "0", 2),
                                        (["--draft", "o/head"], "0", 3), (["--draft", "o/head"], "1", 3)):
            with self.subTest(options), Server("o/r", *COMMON, *options, env=env | {"HF_HUB_OFFLINE": offline}) as server:
                self.assertEqual(hub.sent, ["X-Q4_K_M.gguf", "mtp-X.gguf", "mtp-Y.gguf"][:count])
                server.terminate()
                server.process.wait()
                self.assertEqual("MTP head" in server.output(), count > 1)


class AnswersTest(HeadTest):
    def test_answers_are_the_same_with_every_type_of_kv(self):
        for name, kv_type in ("qwen3_5", "int4"), ("glm4_moe", "int8"), ("deepseek_v3", "f16"), ("gemma4_e", "int4"):
            with self.subTest(name=name):
                arguments = self.files(name, imitates=True)[2]
                plain, _ = self.answer(arguments[:1], "--kv-type", kv_type, "--speculate", "off")
                guessed, _ = self.answer(arguments, "--kv-type", kv_type, "--speculate", "ngram")
                self.assertEqual(guessed["tokens"], plain["tokens"])
                self.assertGreater(guessed["draft_tokens"], guessed["accepted_draft_tokens"] + 30)
                if name in MTP:
                    self.assertGreater(guessed["accepted_draft_tokens"], 4)

    def test_a_default_head_never_prevents_a_start(self):
        def without_norm(tensors):
            return tensors[:-1]
        def too_large(tensors):
            return [[*entry[:-1], 120] for entry in tensors]
        plain, _ = self.answer(self.files("glm4_moe")[2], "--speculate", "off")
        for change, options, says in ((without_norm, [], "'output_norm.weight' of shape [128] is missing"),
                                      (list, ["--kv-memory", "400K"], "would shorten the context"), (too_large, [], None)):
            with self.subTest(says=says):
                answer, log = self.answer(self.files("glm4_moe", change)[2], "--speculate", "ngram", *options)
                self.assertEqual(answer["tokens"], plain["tokens"])
                self.assertEqual("draft head is left out" in log, says is not None)
                self.assertIn(says or "", log)

    def test_an_assistant_needs_its_own_model(self):
        assistant = self.files("gemma4")[2][2]
        self.fails("run", assistant, "hello", says=["give it to its model with --draft"])
        for name, says in ("llama", "is an assistant of Gemma 4"), ("gemma4_e", "this model's own assistant"):
            self.fails("run", self.folder(family_logits.golden_family(name)), "hello", "--draft", assistant, says=[says])


class ServerTest(HeadTest):
    def ask(self, server, prompt, **fields):
        """(the reply, the head's guesses: all, the right ones, and those for which it lacked blocks)"""
        before = server.metrics()
        reply = server.complete(prompt, **{"max_tokens": 90, "ignore_eos": True, "temperature": 2} | fields)
        after = server.metrics()
        names = [f"kvasir_draft_{kind}guesses_total" for kind in ("", "right_", "incomplete_")]
        return reply, [after.get(name, 0) - before.get(name, 0) for name in names]

    def ask_until(self, server, wanted):
        """The head guesses only once the store has answered, and an answer does not wait for that."""
        seeds = itertools.count(2)
        wait_until(lambda: wanted(*self.ask(server, PROMPT[:165] + [4], seed=next(seeds))[1]), "the head's guesses")

    def fill_store(self, model, *options):
        with Server(model, *COMMON, *options) as server:
            self.ask(server, PROMPT[:150], max_tokens=1)
            server.terminate()
            self.assertEqual(server.process.wait(), 0)

    def test_guesses_are_the_same_after_a_hit_and_after_a_restart(self):
        for name in "qwen3_5", "glm4_moe":
            (model,) = self.files(name, imitates=True)[2]
            disk = "--speculate", "ngram", "--kv-disk", self.work / f"{name}.kv", "--store-wait-ms", "60000"
            with self.subTest(name=name):
                with Server(model, *COMMON, "--speculate", "ngram", "--kv-disk", "off") as server:
                    cold, guesses = self.ask(server, PROMPT)
                    self.assertGreater(guesses[1], 10)
                    server.post("/v1/kv/clear", {})
                    self.ask(server, PROMPT, max_tokens=1)
                    hit, found = self.ask(server, PROMPT)
                    self.assertEqual((hit["choices"], found), (cold["choices"], guesses))
                    self.assertEqual(hit["usage"]["prompt_tokens_details"]["cached_tokens"], 160)
                self.fill_store(model, *disk)
                with Server(model, *COMMON, *disk) as server:
                    first, _ = self.ask(server, PROMPT[:165], max_tokens=1)
                    self.assertEqual(first["usage"]["prompt_tokens_details"]["cached_tokens"], 144)
                    self.ask_until(server, lambda made, right, incomplete: made and not incomplete)
                    restarted, found = self.ask(server, PROMPT)
                    self.assertEqual((restarted["choices"], found), (cold["choices"], guesses))

    def test_a_store_of_a_model_without_the_head_serves_one_with_it(self):
        family, head, (model,) = self.files("glm4_moe", imitates=True)
        without = {name: tensor for name, tensor in imitating(family, head).items() if not name.startswith("model.layers.3.")}
        disk = "--kv-disk", self.work / "kv", "--store-wait-ms", "60000"
        self.fill_store(self.folder(family, without), *disk)
        with Server(model, *COMMON, *disk, "--speculate", "ngram") as server:
            self.assertEqual(self.ask(server, PROMPT)[0]["usage"]["prompt_tokens_details"]["cached_tokens"], 144)
            self.ask_until(server, lambda made, right, incomplete: right > 10 and incomplete == made)

    def test_the_model_and_its_head_use_all_of_the_kv_memory(self):
        (model,) = self.files("glm4_moe")[2]
        with Server(model, *COMMON, "--kv-type", "int8", "--max-batch", "1", "--kv-disk", "off") as server:
            own, heads = (server.metrics()[f'kvasir_{name}_bytes{{state="total"}}'] for name in ("kv", "draft_kv"))
            self.assertAlmostEqual((own + heads) / 2 ** 24, 1, delta=0.02)

    def test_choices_and_short_memory_leave_the_head_level_with_the_model(self):
        for name, memory in ("deepseek_v3", "700K"), ("gemma4", "350K"):
            arguments = self.files(name, imitates=True)[2]
            common = "--threads", "2", "--kv-memory", memory, "--ctx", "256", "--kv-disk", "off", "--max-batch-tokens", "32"
            with self.subTest(name=name):
                with Server(arguments[0], *common, "--speculate", "off") as server:
                    plain, _ = self.ask(server, PROMPT[:37], n=8, max_tokens=200)
                with Server(*arguments, *common, "--speculate", "ngram") as server:
                    reply, guesses = self.ask(server, PROMPT[:37], n=8, max_tokens=200)
                    self.assertEqual(reply["choices"], plain["choices"])
                    self.assertGreater(guesses[1], 200 if name in MTP else 0)
                    self.assertEqual(guesses[2], 0)
                    self.assertGreater(server.metrics()["kvasir_engine_preemptions_total"], 0)


class BenchTest(HeadTest):
    def test_bench_model_reports_what_guessing_costs(self):
        result = self.works("bench", "model", *self.files("gemma4")[2], "--guessing", "-p", "32", "-r", "1", "--json")
        report = json.loads(result.stdout)
        self.assertEqual([step["rows"] for step in report["steps"]], [1, 2, 4, 8, 16])
        self.assertGreater(report["head"]["with_check"], report["head"]["three_guesses"])


if __name__ == "__main__":
    unittest.main()
