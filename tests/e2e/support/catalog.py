"""A folder of models that are trained again."""

import functools
import json
import os
import pathlib
import subprocess
import tempfile
import time

from cli_harness import BINARY, HOME, ProgramTest, clean_environment, kvasir
from server_harness import Server
from support.hub_mock import Hub, tiny_folder

TOKENS = [5, 9, 17]
LOGITS = ("--tokens", "5,9,17", "--threads", "1", "--ctx", "64")
SMALL = ("--threads", 1, "--kv-memory", "4M")
BROKEN, GRANITE = 100, 101  # The seeds of weights that compute NaN, and of another architecture.
FIRST, SECOND = (f"model-0000{number}-of-00002.safetensors" for number in (1, 2))


@functools.cache
def files_of(seed):
    files = tiny_folder(seed, **({"model_type": "granite"} if seed == GRANITE else {}))
    if seed == BROKEN:  # model.norm is the first tensor there.
        start = 8 + int.from_bytes(files[SECOND][:8], "little")
        files[SECOND] = files[SECOND][:start] + b"\xff\x7f" + files[SECOND][start + 2:]
    return files


def train(folder, seed):
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files_of(seed).items():
        (folder / name).write_bytes(content)
    # The shards of one save get one date, however slow this machine is.
    now = time.time_ns()
    for name in files_of(seed):
        os.utime(folder / name, ns=(now, now))


@functools.cache
def judge_file(seed, kind="Q8_0"):
    folder = pathlib.Path(tempfile.mkdtemp(dir=HOME.name))
    train(folder, seed)
    assert kvasir("quantize", str(folder), f"{folder}.gguf", kind, "--threads", "1").returncode == 0
    return pathlib.Path(f"{folder}.gguf")


@functools.cache
def logits_of(seed, kind="Q8_0"):
    return kvasir("logits", str(judge_file(seed, kind)), *LOGITS).stdout.decode()


def answer(server, model=None):
    return server.complete(TOKENS, model=model, max_tokens=1, logprobs=3)["choices"][0]["logprobs"]


@functools.cache
def answer_of(seed):
    with Server(judge_file(seed), *SMALL) as server:
        return answer(server)


class CatalogCase(ProgramTest):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.models, self.store = self.home / "cache/kvasir/models", self.home / "ollama"
        self.env = clean_environment(HOME=str(self.home), XDG_CACHE_HOME=f"{self.home}/cache", HF_HOME=f"{self.home}/hf",
                                     OLLAMA_MODELS=str(self.store), HF_HUB_OFFLINE="1")
        self.a, self.b = self.home / "a/final", self.home / "b/final"

    def use_hub(self, repos):
        hub = Hub()
        self.addCleanup(hub.close)
        hub.repos = repos
        self.env |= {"HF_ENDPOINT": hub.url("/"), "no_proxy": "*", "HF_HUB_OFFLINE": "0"}
        return hub

    def call(self, *words):
        return subprocess.run([BINARY, *map(str, words)], env=self.env, cwd=self.home, capture_output=True, text=True, check=False)

    def output(self, *words):
        done = self.call(*words)
        self.assertEqual(done.returncode, 0, f"{words}: {done.stderr}")
        return done.stdout

    def runs(self, name, seed, kind="Q8_0"):
        """Returns the log."""
        done = self.call("logits", name, *LOGITS)
        self.assertEqual((done.returncode, done.stdout), (0, logits_of(seed, kind)), f"{name}: {done.stderr}")
        return done.stderr

    def listed(self, member="models"):
        entries = json.loads(self.output("list", "--json"))[member]
        named = {entry["name"]: entry for entry in entries}
        self.assertEqual(len(named), len(entries))
        return named

    def marks(self):
        return {name: entry["marks"] for name, entry in self.listed().items() if "REPACKED" not in name}

    def copies(self):
        return list(self.models.glob("quantized/*/*.gguf"))
