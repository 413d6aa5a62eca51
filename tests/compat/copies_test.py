"""The models that releases since 0.6.0 downloaded, quantized and repacked are found, listed and removed, and never made again.

A record has a whole home folder, with HOME in place of its path. All matrices of a model repeat a few rows, so it packs well.
"""

import ctypes
import json
import os
import pathlib
import re
import shutil
import tempfile
import unittest

from harness import Server, cli, digest, entries, family_folder, packed, unpacked

TOKENS = [5, 9, 17, 6]
# The names at their first use, and those that only work once the copy exists.
FIRST_NAMES = ("o/tiny", "o/tiny@v2", "o/tiny:Q4_0", "o/gone@v2", "o/gone", "o/files:R8", "HOME/work/support:Q4_0",
               "HOME/work/lost:Q8_0", "HOME/work/m.gguf:R8")
KEPT_NAMES = ("support:Q4_0", "lost:Q8_0", "m.gguf:R8", "o/gone:Q8_0")
NOTES_WITH_PATHS = ".sources"
# Folders with one name, in the order of their first use. The first two share a copy, but not their settings.
NAMESAKES = {"work/b/tuned": ("one", 1e-5), "work/c/tuned": ("one", 0.1), "work/a/tuned": ("two", 1e-5)}


def folder_files(seed, **settings):
    """A Llama with one layer."""
    rows = family_folder.bfloat16(seed, [3, 64], -127, 127, -9)
    matrices = ["embed_tokens", *(f"layers.0.self_attn.{name}_proj" for name in "qkvo"),
                *(f"layers.0.mlp.{name}_proj" for name in ("gate", "up", "down"))]
    tensors = {f"model.{name}.weight": ([64, 64], (rows * 22)[:2 * 64 * 64]) for name in matrices}
    for name in ("norm", "layers.0.input_layernorm", "layers.0.post_attention_layernorm"):
        tensors[f"model.{name}.weight"] = [64], b"\x80\x3f" * 64
    config = {"model_type": "llama", "hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2,
              "vocab_size": 64, "rms_norm_eps": 1e-5, "max_position_embeddings": 256, "tie_word_embeddings": True,
              "torch_dtype": "bfloat16", "bos_token_id": 1, "eos_token_id": 2, **settings}
    return {"config.json": json.dumps(config).encode(), "tokenizer.json": json.dumps(family_folder.tokenizer()).encode(),
            "model.safetensors": family_folder.safetensors(tensors)}


def path_hash(path):
    """A repacked file and a further path's settings have this in their names."""
    xxh3 = ctypes.CDLL("libxxhash.so.0").XXH3_64bits
    xxh3.restype = ctypes.c_uint64
    return f"{xxh3(bytes(path), ctypes.c_size_t(len(bytes(path)))):016x}"


class Home:
    def __init__(self, folder, **variables):
        self.path = pathlib.Path(folder).resolve()
        self.environment = cli.clean_environment(HOME=str(self.path), XDG_CACHE_HOME=f"{self.path}/.cache", KVASIR_THREADS="1", **variables)

    def run(self, *words):
        done = cli.kvasir(*(word.replace("HOME", str(self.path)) for word in words), env=self.environment)
        assert done.returncode == 0, f"{words}: {done.stderr.decode()}"
        return done.stdout

    def logits(self, name):
        [row] = json.loads(self.run("logits", name, "--tokens", ",".join(map(str, TOKENS)), "--top", "8"))["positions"]
        return digest(json.dumps([row["ids"], row["logits"]]).encode())

    def listed(self):
        """Without revisions, since 0.6.0 shows the copies of several commits under one name."""
        return sorted(re.sub("@[^:]*", "", model["name"]) for model in json.loads(self.run("list", "--json"))["models"])

    def write(self, folder, files):
        (self.path / folder).mkdir(parents=True)
        for name, data in files.items():
            (self.path / folder / name).write_bytes(data)

    def serve_all(self):
        return Server("--all", "--kv-memory", "16M", env=self.environment)

    def files(self, folder=""):
        return {str(path.relative_to(self.path)): path for path in sorted((self.path / folder).rglob("*")) if path.is_file()}

    def versions_of_weights(self):
        return {name: (path.stat().st_ino, path.stat().st_mtime_ns) for name, path in self.files().items() if path.suffix in (".gguf", ".weights")}

    def record(self):
        """In the name of a file, <PATH> stands for the hash of its source's path."""
        paths = self.files()
        sources = {path_hash(self.path / name): f"<{name}>" for name in (*paths, *NAMESAKES)}
        files = {re.sub(r"(?<=-)\w{16}(?=\.(weights|digest)$)|(?<=\.)\w{16}(?=\.settings$)", lambda found: sources[found[0]], name):
                 path.read_bytes().replace(bytes(self.path), b"HOME") if name.endswith(NOTES_WITH_PATHS) else path.read_bytes()
                 for name, path in paths.items() if not path.is_symlink()}
        assert not any(bytes(self.path) in data for data in files.values())
        return {"files": packed(files), "links": {name: os.readlink(path) for name, path in paths.items() if path.is_symlink()}}

    def restore(self, record):
        for name, data in unpacked(record["files"]).items():
            path = self.path / re.sub(r"<(.*)>", lambda found: path_hash(self.path / found[1]), name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data.replace(b"HOME", bytes(self.path)) if name.endswith(NOTES_WITH_PATHS) else data)
        for name, target in record["links"].items():
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            (self.path / name).symlink_to(target)


def answer_of(server, model):
    return server.complete(TOKENS, model=model, max_tokens=1, ignore_eos=True, logprobs=0)["choices"][0]["logprobs"]["token_logprobs"]


def fill(home, hub):
    """Returns the logits of each name."""
    for name in ("support", "lost"):
        home.write(f"work/{name}", folder_files(name))
    home.run("quantize", "HOME/work/support", "HOME/work/m.gguf", "F16")
    home.run("quantize", "HOME/work/lost", "HOME/m-Q8_0.gguf", "Q8_0")
    hub.repos = {("o/tiny", "main"): folder_files("tiny"), ("o/tiny", "v2"): folder_files("tiny 2"), ("o/gone", "main"): folder_files("gone"),
                 ("o/gone", "v2"): folder_files("gone 2"), ("o/files", "main"): {"m-Q8_0.gguf": (home.path / "m-Q8_0.gguf").read_bytes()}}
    (home.path / "m-Q8_0.gguf").unlink()
    home.logits("o/gone")
    # Only the file of settings will have this change, since the copy is older and the original goes.
    hub.repos["o/gone", "main"] = folder_files("gone", rms_norm_eps=0.1)
    logits = {name: home.logits(name) for name in FIRST_NAMES}
    assert len(set(logits.values())) == len(logits)
    home.run("rm", "o/gone:BF16")
    shutil.rmtree(home.path / "work" / "lost")
    del logits["HOME/work/lost:Q8_0"]
    return logits | {name: home.logits(name) for name in KEPT_NAMES}


def observe_namesakes():
    with tempfile.TemporaryDirectory() as folder:
        home, logits = Home(folder, HF_HUB_OFFLINE="1"), {}
        for path, (seed, epsilon) in NAMESAKES.items():
            home.write(path, folder_files(seed, rms_norm_eps=epsilon))
            logits[f"HOME/{path}:Q4_0"] = home.logits(f"HOME/{path}:Q4_0")
        assert len(set(logits.values())) == len(logits)
        shutil.rmtree(home.path / "work")
        with home.serve_all() as server:
            answers = {model["id"]: answer_of(server, model["id"]) for model in server.request("GET", "/v1/models")[2]["data"]}
        return {"logits": logits, "answers": {name.replace(str(home.path), "HOME"): answer for name, answer in answers.items()}, **home.record()}


def observe():
    from support.hub_mock import Hub  # noqa: PLC0415

    hub = Hub()
    with tempfile.TemporaryDirectory() as folder:
        logits = fill(Home(folder, HF_ENDPOINT=hub.url("/"), no_proxy="*"), hub)
        hub.close()
        home = Home(folder, HF_HUB_OFFLINE="1")
        with home.serve_all() as server:
            answers = {model["id"]: answer_of(server, model["id"]) for model in server.request("GET", "/v1/models")[2]["data"]}
        return {"home": {"logits": logits, "answers": answers, "listed": home.listed(), **home.record()}, "namesakes": observe_namesakes()}


class CopiesTest(unittest.TestCase):
    maxDiff = None

    def homes(self, key="home"):
        for record in entries("copies", key):
            home = Home(self.enterContext(tempfile.TemporaryDirectory()), HF_HUB_OFFLINE="1")
            home.restore(record)
            yield home, record

    def test_each_name_runs_its_recorded_files(self):
        for home, record in self.homes():
            versions = home.versions_of_weights()
            self.assertEqual({name: home.logits(name) for name in record["logits"]}, record["logits"])
            self.assertEqual(home.versions_of_weights(), versions, "a file was made again or removed")
            self.assertEqual(home.listed(), record["listed"])

    def test_a_server_of_all_models_knows_the_recorded_names(self):
        for home, record in self.homes():
            versions = home.versions_of_weights()
            with home.serve_all() as server:
                self.assertEqual({name: answer_of(server, name) for name in record["answers"]}, record["answers"])
            self.assertEqual(home.versions_of_weights(), versions, "a file was made again or removed")

    def test_paths_with_one_name_keep_their_own_settings_and_served_names(self):
        for home, record in self.homes("namesakes"):
            self.assertEqual({name: home.logits(name) for name in record["logits"]}, record["logits"])
            with home.serve_all() as server:
                self.assertEqual({name: answer_of(server, name.replace("HOME", str(home.path))) for name in record["answers"]}, record["answers"])

    def test_a_recorded_checksum_reveals_damage(self):
        for home, record in self.homes("namesakes"):
            for path in home.files().values():
                if path.suffix == ".gguf":
                    path.write_bytes(path.read_bytes()[:-64] + b"\x01" * 64)
                elif path.suffix in (".checked", ".weights"):  # Their digests would reveal it too.
                    path.unlink()
            for name in record["logits"]:
                with self.assertRaisesRegex(AssertionError, "damaged"):
                    home.logits(name)

    def test_rm_removes_what_is_listed_with_all_side_files(self):
        for home, record in self.homes():
            left, own = record["listed"], home.files("work")
            self.assertEqual(home.listed(), left)
            for model in sorted({name.partition(":")[0] for name in left}):
                home.run("rm", model)
                left = [name for name in left if name.partition(":")[0] != model]
                self.assertEqual(home.listed(), left, model)
            self.assertEqual(home.files(), own)


if __name__ == "__main__":
    unittest.main()
