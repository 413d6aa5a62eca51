"""Models by name: OWNER/REPO[:TYPE], `list` and `rm`, against an imitated hub. huggingface_hub judges the cache."""

import glob
import hashlib
import json
import math
import os
import pathlib
import random
import resource
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import unittest

from cli_harness import BINARY, ProgramTest, Terminal, clean_environment, kvasir
from server_harness import Server as ModelServer
from support.hub_mock import Hub, tiny_folder
from support.launcher import Service
from support.models import encoder_folders


def gguf(seed):
    return b"GGUF" + random.Random(seed).randbytes(50_000)


def write_sparse_folder(folder, size):
    """A Llama with about `size` bytes of zeros as its weights, which take no room on the disk."""
    width, inner = 4096, 65536
    layer = {"input_layernorm": [width], "post_attention_layernorm": [width], "mlp.down_proj": [width, inner],
             "mlp.gate_proj": [inner, width], "mlp.up_proj": [inner, width],
             **{f"self_attn.{name}_proj": [width, width] for name in "qkvo"}}
    count = max(1, round(size / (6 * width * inner)))
    shapes = {"embed_tokens": [256, width], "norm": [width],
              **{f"layers.{at}.{name}": shape for at in range(count) for name, shape in layer.items()}}
    header, end = {}, 0
    for name, shape in shapes.items():
        start, end = end, end + 2 * math.prod(shape)
        header[f"model.{name}.weight"] = {"dtype": "BF16", "shape": shape, "data_offsets": [start, end]}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    files = tiny_folder(hidden_size=width, intermediate_size=inner, num_hidden_layers=count, num_attention_heads=32,
                        num_key_value_heads=32) | {"model.safetensors": struct.pack("<Q", len(text)) + text}
    os.makedirs(folder, exist_ok=True)
    for name in ("config.json", "tokenizer.json", "model.safetensors"):
        with open(os.path.join(folder, name), "wb") as file:
            file.write(files[name])
    os.truncate(os.path.join(folder, "model.safetensors"), 8 + len(text) + end)


class NamesTest(ProgramTest):
    def setUp(self):
        self.home = self.enterContext(tempfile.TemporaryDirectory())
        self.hub = Hub()
        self.addCleanup(self.hub.close)
        self.hub.repos = {("o/folder", "main"): tiny_folder(), ("o/gguf", "main"): {
            "m-Q4_K_M.gguf": gguf(1), "m.q8_0.gguf": gguf(2), "mmproj-F16.gguf": gguf(3), "m-F16.gguf": gguf(4),
            "XL/m-UD-Q4_K_XL-00001-of-00002.gguf": gguf(5), "XL/m-UD-Q4_K_XL-00002-of-00002.gguf": gguf(6)}}
        self.env = {name: value for name, value in clean_environment().items()
                    if not name.startswith(("HF_", "HUGGING", "XDG_CACHE"))}
        self.env |= {"HOME": self.home, "HF_ENDPOINT": self.hub.url("/"), "no_proxy": "*",
                     "HF_HUB_DISABLE_TELEMETRY": "1", "HF_HUB_DISABLE_XET": "1"}
        self.cache = os.path.join(self.home, ".cache", "huggingface", "hub")

    def pull(self, name, *options, **variables):
        return self.works("pull", name, *options, env=self.env | variables).stdout.decode().strip()

    def content(self, name, **variables):
        with open(self.pull(name, **variables), "rb") as file:
            return file.read()

    def refused(self, name, says, code=2, **variables):
        self.fails("pull", name, "--quiet", "--retries", "0", env=self.env | variables, says=says, code=code)

    def listed(self):
        return [model["name"] for model in json.loads(self.works("list", "--json", env=self.env).stdout)["models"]]

    def python(self, expression, **variables):
        return subprocess.run([sys.executable, "-c", f"from huggingface_hub import *; print({expression})"], text=True,
                              env=self.env | variables, stdout=subprocess.PIPE, check=True).stdout.strip()

    def logits(self, model):
        return self.works("logits", model, "--tokens", "5,9,77", env=self.env)

    def test_a_type_chooses_the_file(self):
        self.assertEqual([self.content(name) for name in ("o/gguf", "hf:o/gguf:Q8_0", "o/gguf:f16", "o/gguf:Q4_K_XL")],
                         [gguf(1), gguf(2), gguf(4), gguf(5)])
        self.assertEqual((len(self.hub.sent), self.hub.sent[1]), (6, "mmproj-F16.gguf"))
        self.assertIn("o/gguf:MMPROJ", self.listed())
        self.refused("o/gguf:Q5_K_M", ["Q5_K_M", "UD-Q4_K_XL (", "Q8_0 ("])

    def test_the_best_file_is_chosen_and_never_a_draft_or_an_encoder(self):
        # The first file of each repository is the right one. The numbers are sizes.
        for at, (kind, files) in enumerate([
                ("", {"m-Q8_0": 8, "m-Q5_K_M": 5, "m-F16": 16}),
                ("", {"gemma-3-4b-it-q4_0": 4, "mmproj-model-f16-4B": 1}),
                ("", {"m-IQ4_XS": 4, "m-Q6_K": 6, "m-BF16": 16, "m-UD-IQ2_M": 2}),
                ("", {"m-Q3_K_M": 3, "m-TQ1_0": 1, "m-Q2_K": 2}),
                ("", {"gpt-oss-20b-mxfp4": 9, "eagle3-gpt-oss-20b-Q8_0": 1}),
                ("", {"m-Q6_K": 6, "MTP/m-MTP-Q8_0": 1, "m-assistant-Q4_K_M": 1, "m-vision-f16": 2}),
                ("", {"m-MTP-Q4_K_M": 5, "m-Q8_0": 8}),
                ("", {"m-DRAFT-0.5B-Q4_K_M": 1}),
                ("", {"model": 1}),
                *((kind, {f"m-{small}": 8, "m-dspark-bf16": 7, "m-dspark-Q4_1": 5, "m-F16": 54, "m-Q2_0": 7, "m-PQ2_0": 7})
                  for kind in ("", ":Q2_0") for small in ("Q2_g64", "Q2_0_g64")),
                ("", {"m-Q1_0": 1, "m-F16": 16, "draft/m-Q8_0": 20}),
                ("", {"m-F16": 16, "m-TQ2_0": 2, "m-PQ2_0": 2}),
                ("", {"Beagle-Q8_0": 8, "m-F16": 16}),
                (":Q8_0", {"m-Q8_0": 8, "dflash-m-Q8_0": 8, "mtp-m-Q8_0": 8, "m-draft-Q8_0": 8})]):
            self.hub.repos[f"o/r{at}", "main"] = {f"{name}.gguf": gguf(name) * size for name, size in files.items()}
            self.assertEqual(os.path.basename(self.pull(f"o/r{at}{kind}")), f"{next(iter(files))}.gguf")
        self.hub.repos["o/r", "main"] = {"m-Q4_K_M.gguf": gguf(1), "dflash-m-Q8_0.gguf": gguf(2)}
        self.refused("o/r:Q8_0", "no file has the type Q8_0")
        self.hub.repos["o/r", "main"] |= {"m-Q8_0.gguf.part1of2": gguf(1), "m-Q8_0.gguf.part2of2": b"rest"}
        self.refused("o/r:Q8_0", ["m-Q8_0.gguf", "join"])

    def test_a_draft_that_was_downloaded_as_the_default_does_not_stay_it(self):
        files = self.hub.repos["o/m-DSpark", "main"] = {"m-dspark-bf16.gguf": gguf(1)}
        self.assertEqual(self.content("o/m-DSpark"), gguf(1))
        os.rename(f"{self.cache}/models--o--m-DSpark", f"{self.cache}/models--o--m")
        self.hub.repos["o/m", "main"] = files | {"m-Q2_g64.gguf": gguf(2)}
        self.assertEqual(self.content("o/m"), gguf(2))

    def test_inspect_needs_no_weights_and_shows_what_a_download_gives(self):
        def report(name, **more):  # The rest of the plan follows the memory that is free at that moment.
            shown = json.loads(self.works("inspect", name, "--json", **more).stdout)
            return shown | {"memory_plan": shown["memory_plan"]["weight_bytes"]}

        names = ("o/folder", "o/folder:BF16", "o/folder:Q4_0")
        before = [report(name, env=self.env) for name in names]
        self.assertEqual([name for name in self.hub.sent if not name.endswith(".json")], [])
        self.assertEqual(glob.glob(f"{self.home}/.cache/kvasir/**/*.gguf", recursive=True), [])
        self.assertEqual(before, [report(self.pull(name)) for name in names])

    def test_messages_name_the_model_as_it_was_typed(self):
        for _ in range(2):  # The second time, the model is in the cache.
            result = kvasir("run", "o/folder", "Hi", "--ctx", "9000", env=self.env)
            self.assertRegex(result.stderr.decode(), r"kvasir: o/folder: a context of 9000")

    def test_a_model_that_cannot_fit_is_refused_with_a_type_that_would(self):
        with open("/proc/meminfo", encoding="ascii") as file:
            memory = sum(int(line.split()[1]) << 10 for line in file if line.startswith(("MemTotal", "SwapTotal")))
        folder = os.path.join(self.home, "huge")
        write_sparse_folder(folder, memory * 3 // 2)
        for command in (["run", folder, "Hi"], ["serve", folder, "--port", "0"], ["chat", folder],
                        ["run", folder + ":F16", "Hi"]):
            self.fails(*command, env=self.env, code=1, says=[command[1] + ": its weights need", "has only", "would take"])
        self.assertEqual(glob.glob(f"{self.home}/.cache/kvasir/**/*.gguf", recursive=True), [])
        result = kvasir("inspect", folder, env=self.env)
        self.assertEqual(result.returncode, 1)
        self.assertRegex(result.stdout.decode(), r"usable: model +no: its weights need")
        write_sparse_folder(folder, 2 << 30)
        result = subprocess.run([BINARY, "serve", folder, "--port", "0"], capture_output=True, env=self.env, check=False,
                                preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_AS, (3 << 30, 3 << 30)))
        self.assertEqual((result.returncode, result.stdout), (1, b""))
        self.assertRegex(result.stderr.decode(), r"`ulimit -v` leaves only .* would take")
        self.assertEqual(result.stderr.count(b"`ulimit"), 1)

    def test_an_expired_token_does_not_stop_a_public_download(self):
        self.hub.meddle = lambda handler, _: "Authorization" in handler.headers and (
            handler.head(401, Content_Length=0, X_Error_Message="Invalid credentials in Authorization header") or True)
        self.assertEqual(self.content("o/gguf", HF_TOKEN="expired"), gguf(1))
        self.refused("o/private", "rejects your token", HF_TOKEN="expired")

    def test_a_terminal_hears_of_the_chosen_type_only_once_and_a_pipe_always(self):
        for is_first in (True, False):
            terminal = Terminal("pull", "o/folder", env=self.env)
            self.addCleanup(terminal.close)
            self.assertEqual("using Q8_0" in terminal.read_until(r"\.gguf\r\n"), is_first)
            self.assertEqual(terminal.wait(), 0)
        self.assertIn(b"using Q8_0", self.logits("o/folder").stderr)

    def test_safetensors_are_quantized_once_unless_the_original_is_named(self):
        first = self.logits("o/folder")
        self.assertIn(b"o/folder:BF16 keeps the original", first.stderr)
        self.assertNotIn("other.bin", self.hub.sent)
        self.hub.sent.clear()
        second = self.logits("o/folder:q8_0")
        self.assertEqual((second.stdout, second.stderr, self.hub.sent), (first.stdout, b"", []))
        os.truncate(self.pull("o/folder"), 9000)
        self.assertEqual(self.logits("o/folder").stdout, first.stdout)
        folder = self.pull("o/folder:BF16")
        self.assertEqual(self.logits(folder).stdout, self.logits("o/folder:BF16").stdout)
        self.assertNotEqual(self.logits(folder).stdout, first.stdout)
        self.assertEqual(self.logits(folder + ":Q8_0").stdout, first.stdout)
        out = os.path.join(self.home, "out.gguf")
        self.works("quantize", "o/folder", out, "Q4_0", env=self.env)
        with open(out, "rb") as file:
            self.assertEqual(file.read(), self.content("o/folder:Q4_0"))
        self.refused("o/folder:Q9", ["Q9", "Q4_K_M"])

    def test_a_changed_folder_is_quantized_again(self):
        folder, results = os.path.join(self.home, "my.model"), []
        os.mkdir(folder)
        for seed in (1, 2):
            for name, data in tiny_folder(seed).items():
                with open(os.path.join(folder, name), "wb") as file:
                    file.write(data)
            results.append(self.logits(folder + ":Q8_0").stdout)
        self.assertNotEqual(*results)
        self.assertEqual(self.hub.seen, [])
        for typed, name in ((folder + "/", "my.model"), (folder + ":Q8_0", "my.model"), ("o/folder", "o/folder")):
            with ModelServer(typed, env=self.env) as server:
                self.assertEqual(server.request("GET", "/v1/models")[2]["data"][0]["id"], name)

    def test_the_files_that_say_how_to_pool_are_downloaded(self):
        pooling = {"modules.json": b"[]", "1_Pooling/config.json": b"{}", "config_sentence_transformers.json": b'{"prompts": {}}'}
        self.hub.repos["o/folder", "main"] |= pooling
        self.pull("o/folder:BF16")
        self.assertLessEqual(set(pooling), set(self.hub.sent))

    def test_an_encoder_gets_eight_bits_or_more(self):
        self.hub.about = {"gguf": {"architecture": "bert"}}
        self.hub.repos["o/r", "main"] = {"m-Q4_K_M.gguf": gguf(1), "m-Q6_K.gguf": gguf(2), "m-F16.gguf": gguf(4)}
        self.assertEqual([self.content(name) for name in ("o/gguf", "o/r", "o/r:Q4_K_M")], [gguf(2), gguf(4), gguf(1)])
        weights = encoder_folders.weights(json.loads(encoder_folders.GOLDEN.read_text())["distilbert"]["shapes"])
        files = encoder_folders.MODELS["distilbert"] | {"model.safetensors": weights, "m-Q4_K_M.gguf": gguf(1)}
        self.hub.repos["o/e", "main"] = {name: data if isinstance(data, bytes) else json.dumps(data).encode()
                                         for name, data in files.items()}
        self.assertRegex(self.pull("o/e"), r"/R8-\w+\.gguf$")
        self.assertIn("2_Dense/model.safetensors", self.hub.sent)

    def test_an_unsupported_model_is_refused_before_its_weights(self):
        self.hub.repos["o/folder", "main"] = tiny_folder(model_type="albert")
        self.refused("o/folder", ["o/folder", "bert"])
        self.assertEqual(self.hub.sent, ["config.json"])

    def test_pickled_weights_are_refused_with_a_way_to_convert_them(self):
        self.hub.repos["o/folder", "main"] = {"config.json": tiny_folder()["config.json"], "pytorch_model.bin": b"x"}
        self.refused("o/folder", ["pytorch_model.bin", "SentenceTransformer(MODEL).save(FOLDER)"])
        self.assertNotIn("pytorch_model.bin", self.hub.sent)

    def test_paths_never_reach_the_network(self):
        for path in ("o/gguf.gguf", "o/x.GGUF", "./o/gguf", "o/gguf/x", "o/", "o/model.safetensors"):
            self.fails("inspect", path, env=self.env, says=path)
        os.makedirs(os.path.join(self.home, "o", "gguf"))
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.home)
        self.fails("inspect", "o/gguf", env=self.env, says="config.json")
        self.assertEqual(self.hub.seen, [])

    def test_the_cache_is_shared_in_both_directions(self):
        del self.hub.repos["o/gguf", "main"]["mmproj-F16.gguf"]
        ours = self.pull("o/gguf")
        self.assertEqual(self.python("hf_hub_download('o/gguf', 'm-Q4_K_M.gguf')", HF_HUB_OFFLINE="1"), ours)
        theirs = self.python("hf_hub_download('o/gguf', 'm.q8_0.gguf')")
        self.assertEqual([self.pull("o/gguf:Q8_0"), self.pull("o/gguf:Q8_0", HF_HUB_OFFLINE="1")], [theirs] * 2)
        self.assertEqual(self.hub.sent, ["m-Q4_K_M.gguf", "m.q8_0.gguf"])
        self.assertEqual(self.listed(), ["o/gguf:Q4_K_M"])
        self.works("rm", "o/gguf", env=self.env)
        self.assertEqual((os.path.lexists(ours), os.path.exists(theirs)), (False, True))
        self.assertEqual(self.python("[(r.nb_files, c.warnings) for c in [scan_cache_dir()] for r in c.repos]"),
                         "[(1, [])]")
        for variable, below in (("HF_HOME", "hub"), ("HF_HUB_CACHE", ""), ("XDG_CACHE_HOME", "huggingface/hub")):
            place = os.path.join(self.home, variable)
            self.assertTrue(self.pull("o/gguf", **{variable: place}).startswith(os.path.join(place, below, "models--")))

    def test_revisions_and_a_hub_that_cannot_be_asked(self):
        self.refused("o/gguf", "HF_HUB_OFFLINE", HF_HUB_OFFLINE="1")
        self.assertEqual(self.hub.seen, [])
        commit = self.pull("o/gguf").split("/")[-2]
        self.hub.repos["o/gguf", "refs/pr/1"] = self.hub.repos["o/gguf", "main"]
        self.hub.repos["o/gguf", "main"] = {"m-Q4_K_M.gguf": gguf(7)}
        self.assertEqual(self.content("o/gguf", HF_HUB_OFFLINE="true"), gguf(1))
        self.assertEqual([self.content(name) for name in ("o/gguf", "o/gguf@refs/pr/1", f"o/gguf@{commit}:Q4_K_M",
                                                          "hf:o/gguf@refs/pr/1/m-F16.gguf")],
                         [gguf(7), gguf(1), gguf(1), gguf(4)])
        self.refused("o/gguf@nothing", "no such revision")
        self.hub.meddle = lambda handler, _: handler.head(503, Content_Length=0) or True
        self.assertIn(b"using the version in the cache", self.works("pull", "o/gguf", env=self.env).stderr)
        self.assertEqual(self.content("o/gguf"), gguf(7))

    def test_a_download_keeps_its_type_whatever_is_pulled_later(self):
        self.hub.repos["o/r", "main"] = {"m-Q6_K.gguf": b"six", "m-F16.gguf": b"old half"}
        self.assertEqual([self.content(name) for name in ("o/r", "o/r:F16")], [b"six", b"old half"])
        self.hub.repos["o/r", "main"] = {"m-Q6_K.gguf": b"six", "m-F16.gguf": b"new half", "m-Q4_K_M.gguf": b"four"}
        self.hub.repos["o/r", "dev"] = {"m-Q8_0.gguf": b"eight"}
        self.assertEqual([self.content(name) for name in ("o/r:Q4_K_M", "o/r@dev", "o/r")], [b"four", b"eight", b"six"])
        self.assertEqual([self.content(name, HF_HUB_OFFLINE="1") for name in ("o/r", "o/r:F16")], [b"six", b"old half"])
        for name in ("o/r:Q8_0", "o/r@dev:F16"):  # Each is only in the other branch.
            self.refused(name, "HF_HUB_OFFLINE", HF_HUB_OFFLINE="1")
        shutil.rmtree(f"{self.cache}/models--o--r/kvasir")  # As huggingface_hub would have left the cache.
        self.assertEqual(self.content("o/r:F16", HF_HUB_OFFLINE="1"), b"old half")

    def test_changed_settings_leave_one_quantized_copy(self):
        folder = pathlib.Path(self.home, "mine")
        folder.mkdir()
        rope = {"rope_type": "llama3", "factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0,
                "original_max_position_embeddings": 64}  # It becomes a tensor.
        for files, quantizes in ((tiny_folder(), True), ({"generation_config.json": b'{"temperature": 0.3}'}, False),
                                 ({"config.json": tiny_folder(rope_theta=50.0)["config.json"]}, True), ({}, False),
                                 (tiny_folder(), False), ({"config.json": tiny_folder(rope_scaling=rope)["config.json"]}, True)):
            for name, data in files.items():
                (folder / name).write_bytes(data)
            result = self.logits(f"{folder}:Q8_0")
            self.works("quantize", str(folder), f"{folder}.gguf", "Q8_0", "--force")
            self.assertEqual((result.stdout, b"quantizing" in result.stderr), (self.logits(f"{folder}.gguf").stdout, quantizes))
            self.assertEqual(self.listed(), ["mine:Q8_0", "mine:Q8_0:REPACKED"])
        first = self.pull("o/folder")
        self.hub.repos["o/folder", "main"] = tiny_folder(max_position_embeddings=256)
        self.assertEqual((self.pull("o/folder"), self.listed()), (first, ["mine:Q8_0", "mine:Q8_0:REPACKED", "o/folder", "o/folder:Q8_0"]))
        (copy,) = glob.glob(f"{self.home}/.cache/kvasir/models/quantized/mine/*.gguf")
        with ModelServer(copy, "--sleep-idle-seconds", 60, env=self.env) as server:  # It has yet to open that file.
            (folder / "config.json").write_bytes(tiny_folder()["config.json"])
            self.logits(f"{folder}:Q8_0")
            self.assertEqual(server.complete([5, 9], max_tokens=1)["usage"]["prompt_tokens"], 2)

    def test_a_file_that_is_refused_whole_comes_in_ranges(self):
        def only_ranges(handler, file):
            if file and (not handler.piece or int(handler.piece[2]) - int(handler.piece[1]) >= 4 << 20):
                return handler.head(400, Content_Length=0) or True
            return False
        large = gguf(1) * 200
        self.hub.repos["o/r", "main"], self.hub.meddle = {"m.gguf": large}, only_ranges
        for name in ("o/r", "hf:o/r/m.gguf"):
            self.assertTrue(self.content(name) == large)
        self.assertEqual(self.hub.http.peeks, [4 << 20, 4 << 20, len(large) - (8 << 20)] * 2)
        self.hub.meddle = lambda handler, file: file and (handler.head(400, Content_Length=0) or True)
        self.refused("o/gguf", "HTTP 400")

    def test_all_offers_the_cache_and_later_downloads(self):
        def text(server, name):
            return server.complete([5, 9, 77], model=name, max_tokens=1, logprobs=3)["choices"][0]["logprobs"]

        def offered(server):
            return [(model["id"], model["max_model_len"]) for model in server.request("GET", "/v1/models")[2]["data"]]

        self.hub.repos["o/r", "main"] = {f"m-{kind}.gguf": self.content(f"o/folder:{kind}") for kind in ("Q8_0", "Q4_0")}
        self.hub.repos["o/bert", "main"] = tiny_folder(model_type="albert")
        self.works("rm", "o/folder", env=self.env)
        self.pull("o/r:Q4_0")
        with ModelServer("--all", "--threads", 1, "--kv-disk", "off", env=self.env) as server:
            first = text(server, "any name")
            self.pull("o/r:Q8_0")
            self.assertNotEqual(text(server, "o/r:Q8_0"), first)
            self.assertEqual(text(server, "o/r"), first)
            self.pull("o/folder:BF16")
            self.python("hf_hub_download('o/bert', 'config.json')")
            for record in glob.glob(f"{self.cache}/models--o--folder/blobs/*.origin"):
                os.remove(record)  # Now it is another program's download.
            self.hub.seen.clear()
            self.assertEqual(offered(server), [("o/r:Q4_0", 512), ("o/r:Q8_0", 512), ("o/folder:BF16", 512)])
            self.assertNotEqual(text(server, "o/folder"), first)
        self.assertEqual((self.hub.seen, self.listed()), ([], ["o/r:Q4_0", "o/r:Q8_0"]))

    def test_a_mirror_may_list_only_branches(self):
        self.hub.meddle = lambda handler, _: "/tree/" in handler.path and "/tree/main" not in handler.path and (
            handler.head(404, Content_Length=0) or True)
        self.assertEqual(self.content("o/gguf"), gguf(1))

    def test_a_download_continues_and_is_checked(self):
        self.hub.meddle = lambda handler, file: file and (handler.serve(gguf(9)) or True)
        self.refused("o/gguf", "SHA-256", code=1)
        self.refused("o/folder", "SHA-1", code=1)
        self.assertEqual(glob.glob(f"{self.cache}/*/blobs/*"), [])
        etag = f'"{hashlib.sha256(gguf(1)).hexdigest()}"'
        self.hub.meddle = lambda handler, file: file and (handler.serve(gguf(1), etag, cut=9000) or True)
        self.refused("o/gguf", "9000 of 50004 bytes are kept", code=1)
        self.assertIn(b"(unfinished)", self.works("list", env=self.env).stdout)
        self.hub.meddle = lambda handler, file: False
        self.assertEqual(pathlib.Path(self.pull("o/gguf", "--no-mmproj")).read_bytes(), gguf(1))
        self.assertEqual(self.hub.seen[-1][1]["Range"], "bytes=9000-")

    def test_a_download_continues_after_a_commit_that_changes_another_file(self):
        self.hub.meddle = lambda handler, file: file and (handler.serve(gguf(1), etag=None, cut=9000) or True)
        self.refused("o/gguf", "9000 of 50004 bytes are kept", code=1)
        self.hub.repos["o/gguf", "main"]["README.md"] = b"New"
        self.hub.meddle = lambda handler, file: False
        self.hub.seen.clear()
        self.assertEqual(pathlib.Path(self.pull("o/gguf", "--no-mmproj")).read_bytes(), gguf(1))
        self.assertEqual([fields.get("Range") for path, fields in self.hub.seen if "/resolve/" in path], ["bytes=9000-"])

    def limit(self, remaining, seconds, is_limited=lambda file: True):
        self.hub.meddle = lambda handler, file: is_limited(file) and (
            handler.head(429, Content_Length=0, RateLimit=f'"api";r={remaining};t={seconds}') or True)

    def test_the_wait_for_a_limit_is_announced_and_ends_with_ctrl_c(self):
        for args, is_limited in ((["pull", "o/gguf"], lambda file: True), (["pull", "o/gguf"], bool),
                                 (["run", "o/folder", "Hi"], lambda file: True), (["inspect", "o/folder"], bool),
                                 (["serve", "hf:o/gguf/m-F16.gguf", "--port", "0"], bool)):
            self.limit(0, 299, is_limited)
            with self.subTest(args=args), Service([BINARY, *args], env=self.env) as command:
                command.wait_for(lambda: "HF_TOKEN; trying again in 299.0 s" in command.log_text(), "the line")
                self.assertEqual(command.kill(signal.SIGINT), 130)

    def test_a_limit_that_is_not_used_up_is_not_waited_for(self):
        self.limit(2990, 200, lambda file: len(self.hub.seen) == 1)
        self.assertIn(b"trying again in 0.5 s", self.works("pull", "o/gguf", env=self.env).stderr)

    def test_a_cached_model_waits_for_no_limit(self):
        wanted = self.logits("o/folder").stdout
        self.hub.repos["o/folder", "main"] = tiny_folder(seed=2)
        for is_limited in (lambda file: True, bool):  # All requests, or those for the new commit's files.
            self.limit(0, 299, is_limited)
            result = self.logits("o/folder")
            self.assertEqual(result.stdout, wanted)
            self.assertNotIn(b"trying again", result.stderr)

    def test_refusals_are_explained(self):
        self.refused("o/typo", ["o/typo", "no such repository", "check its name"])
        for status, fields, says in ((401, {"X_Error_Code": "GatedRepo"}, ["gated", "HF_TOKEN"]),
                                     (429, {"RateLimit": '"api";r=0;t=300'}, ["rate limit", "300 s"]),
                                     (402, {"X_Error_Message": "Egress limit reached"}, "Egress limit reached"),
                                     (401, {"X_Error_Message": "Invalid credentials in header"}, "rejects your token")):
            self.hub.meddle = lambda handler, _, s=status, f=fields: handler.head(s, Content_Length=0, **f) or True
            self.refused("o/gguf", says, code=1 if status == 429 else 2)
        self.hub.meddle = lambda handler, _: handler.serve(b"<html>Log in</html>") or True
        self.refused("o/gguf", "HF_ENDPOINT")

    def test_the_saved_token_is_sent_unless_a_variable_has_one(self):
        os.makedirs(os.path.dirname(self.cache))
        with open(os.path.join(os.path.dirname(self.cache), "token"), "w", encoding="utf-8") as file:
            file.write("saved\r\n")
        for variables, token in (({}, "saved"), ({"HF_TOKEN": "set"}, "set")):
            self.hub.seen.clear()
            self.pull("o/gguf", **variables)
            self.assertEqual({fields["Authorization"] for _, fields in self.hub.seen}, {f"Bearer {token}"})

    def test_names_from_the_hub_stay_in_its_folder(self):
        self.hub.repos["o/gguf", "main"] = {name: gguf(1) for name in ("../../../m-Q4_K_M.gguf", "/m-Q4_K_M.gguf")}
        self.refused("o/gguf", "neither")
        self.hub.repos["o/folder", "main"]["model.safetensors.index.json"] = b'{"weight_map": {"a": "../x"}}'
        self.refused("o/folder", "../x")

    def test_earlier_downloads_are_found_listed_and_removed(self):
        earlier = self.pull("hf:o/gguf/m-Q4_K_M.gguf")
        self.assertEqual(earlier, os.path.join(self.home, ".cache/kvasir/models/m-Q4_K_M.gguf"))
        self.assertEqual(self.pull("o/gguf", XDG_CACHE_HOME=os.path.join(self.home, "new")), earlier)
        self.assertEqual(len(self.hub.sent), 1)
        self.pull("o/folder")
        self.assertEqual(self.listed(), ["m-Q4_K_M.gguf", "o/folder", "o/folder:Q8_0"])
        self.works("rm", "o/folder:q8_0", env=self.env)
        self.assertEqual(self.listed(), ["m-Q4_K_M.gguf", "o/folder"])
        for name in self.listed():
            self.works("rm", name, env=self.env)
        self.assertEqual([name for _, _, names in os.walk(self.home) for name in names], [])
        self.fails("rm", "o/folder", env=self.env, says="kvasir list")

    def test_two_sources_may_have_the_same_file_name(self):
        models = [self.content(f"o/folder:{kind}") for kind in ("Q8_0", "Q4_0")]
        self.hub.repos |= {(f"o/{at}", "main"): {"model.gguf": data} for at, data in enumerate(models)}
        self.hub.sent.clear()
        for _ in range(2):
            self.assertEqual([self.logits(f"hf:o/{at}/model.gguf").stdout for at in (0, 1)],
                             [self.logits(f"o/folder:{kind}").stdout for kind in ("Q8_0", "Q4_0")])
        self.assertEqual(len(self.hub.sent), 2)
        self.assertEqual(self.logits("model.gguf").stdout, self.logits("o/folder").stdout)


if __name__ == "__main__":
    unittest.main()
