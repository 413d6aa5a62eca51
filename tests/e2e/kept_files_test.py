"""What Kvasir keeps on the disk: repacked weights by default, `list`, `rm`, and the names of both."""

import json
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import tempfile
import unittest

from cli_harness import BINARY, ProgramTest, clean_environment
from server_harness import Server
from support.file_damage import flip_a_bit
from support.hub_mock import Hub, tiny_folder

PROMPT = list(range(3, 103))


class KeptFilesCase(ProgramTest):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.hub = Hub()
        self.addCleanup(self.hub.close)
        self.hub.repos = {("o/tiny", "main"): tiny_folder(), ("o/tiny", "v2"): tiny_folder(2), ("o/other", "main"): tiny_folder(3)}
        self.env = {name: value for name, value in clean_environment().items()
                    if not name.startswith(("HF_", "HUGGING", "XDG_CACHE", "KVASIR_KV_DISK"))}
        self.env |= {"HOME": str(self.home), "HF_ENDPOINT": self.hub.url("/"), "no_proxy": "*", "KVASIR_THREADS": "1"}
        self.models = self.home / ".cache/kvasir/models"
        self.folder = self.home / "work" / "support"
        self.folder.mkdir(parents=True)
        for name, content in tiny_folder().items():
            (self.folder / name).write_bytes(content)

    def run_text(self, *args, **variables):
        return self.works(*map(str, args), env=self.env | variables).stdout.decode()

    def logits(self, model, *options, **variables):
        return self.run_text("logits", model, "--tokens", "5,9,17", *options, **variables)

    def listed(self, member="models"):
        return {entry["name"]: entry["bytes"] for entry in json.loads(self.run_text("list", "--json"))[member]}

    def repacked(self):
        return list(self.models.glob("repacked/*.weights"))


class RepackedTest(KeptFilesCase):
    def test_a_models_folder_runs_in_a_new_home_without_the_hubs_cache(self):
        expected, new = self.logits("o/tiny:Q8_0"), self.home / "new"
        self.models = shutil.copytree(self.models, new / ".cache/kvasir/models")
        self.env["HOME"] = str(new)
        self.assertEqual([self.logits("o/tiny:Q8_0", HF_HUB_OFFLINE="1"), self.logits("o/tiny")], [expected] * 2)
        self.assertEqual((sorted(self.listed()), len(self.repacked())), (["o/tiny:Q8_0", "o/tiny:Q8_0:REPACKED"], 1))

    def test_only_a_quantized_copy_is_repacked_unasked_and_only_once(self):
        expected = self.logits("o/tiny", "--cache-weights", "off")
        own = shutil.copy(self.run_text("pull", "o/tiny").strip(), self.home / "own.gguf")
        self.assertEqual([self.logits(own), self.repacked()], [expected, []])
        self.assertEqual(self.logits("o/tiny"), expected)
        (kept,) = self.repacked()
        written = kept.stat().st_ctime_ns
        self.assertEqual([self.logits("o/tiny"), kept.stat().st_ctime_ns], [expected, written])
        self.assertEqual(self.listed()["o/tiny:Q8_0:REPACKED"], kept.stat().st_size)
        self.run_text("rm", "o/tiny:Q8_0")
        self.assertEqual([path for path in self.models.rglob("*") if path.is_file()], [])

    def test_starts_at_once_and_damaged_files_give_the_same_logits(self):
        expected = self.logits("o/tiny", "--cache-weights", "off")
        starts = [subprocess.Popen([BINARY, "logits", "o/tiny", "--tokens", "5,9,17"], env=self.env, text=True,
                                   stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) for _ in range(3)]
        self.assertEqual([start.communicate()[0] for start in starts], [expected] * 3)
        for pattern in ("repacked/*", "quantized/*/*.settings", "quantized/*/*.checked"):
            (file,) = self.models.glob(pattern)
            for damage in (lambda path: flip_a_bit(path, 30), lambda path: os.truncate(path, 9), os.remove):
                damage(file)
                self.assertEqual(self.logits("o/tiny"), expected)
                self.assertGreater(file.stat().st_size, 9)

    def test_a_file_that_cannot_be_written_is_left_out(self):
        expected = self.logits("o/tiny", "--cache-weights", "off")
        for handler, code in ((signal.SIG_DFL, -signal.SIGXFSZ), (signal.SIG_IGN, 0)):
            def limit_files(handler=handler):
                signal.signal(signal.SIGXFSZ, handler)
                resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))
                resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            result = subprocess.run([BINARY, "logits", "o/tiny", "--tokens", "5,9,17"], env=self.env, text=True,
                                    preexec_fn=limit_files, capture_output=True, check=False)
            self.assertEqual([result.returncode, result.stdout, self.repacked()], [code, "" if code else expected, []])
        shutil.rmtree(self.models / "repacked")
        (self.models / "repacked").touch()
        self.assertEqual(self.logits("o/tiny"), expected)

    def test_it_needs_five_times_its_size_free(self):
        self.logits("o/tiny")
        size = self.repacked()[0].stat().st_size
        if subprocess.run(["unshare", "-rm", "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("this system has no user namespaces")
        for copies, count in ((4, 0), (6, 1)):
            script = f'mount -t tmpfs -o size={copies * size} none "$1" && "$2" logits o/tiny --tokens 5 >&2 && ls "$1"'
            result = subprocess.run(["unshare", "-rm", "sh", "-c", script, "sh", self.models / "repacked", BINARY],
                                    env=self.env, capture_output=True, check=True)
            self.assertEqual(len(result.stdout.split()), count)

    def test_a_server_outlasts_the_removal_of_its_files(self):
        with Server("o/tiny", "--kv-disk", "off", env=self.env) as server:
            first = server.complete(PROMPT, max_tokens=4, temperature=0, logprobs=2)["choices"]
            self.run_text("rm", "o/tiny")
            self.assertEqual(server.complete(PROMPT, max_tokens=4, temperature=0, logprobs=2)["choices"], first)

    def test_saved_settings_follow_the_folder(self):
        for text in ("A", "B"):
            (self.folder / "chat_template.jinja").write_text(text)
            for _ in range(2):
                shown = self.works("template", f"{self.folder}:Q8_0", "--messages", "-", env=self.env, stdin='[{"role": "user", "content": "x"}]')
                self.assertEqual(shown.stdout.strip(), text.encode())

    def test_it_goes_with_a_copy_that_is_replaced(self):
        file = self.home / "m.gguf"
        for kind in ("Q8_0", "F16"):
            self.run_text("quantize", self.folder, file, kind, "--force")
            self.logits(f"{file}:R8")
            self.assertEqual(len(self.repacked()), 1)


class RemovingTest(KeptFilesCase):
    def ask(self, server, **fields):
        reply = server.complete(PROMPT, max_tokens=4, temperature=0, logprobs=2, **fields)
        return reply["choices"], reply["usage"]["prompt_tokens_details"]["cached_tokens"]

    def serve_once(self, model, *options, **variables):
        with Server(model, *options, env=self.env | variables) as server:
            answer = self.ask(server)
            server.terminate()
            server.process.wait(120)
        return answer

    def test_a_copy_starts_without_its_original_with_the_same_bits_and_kv(self):
        pinned = self.logits("o/tiny@v2")
        self.logits("o/tiny")
        # A later commit changes a setting, which the tensors of the copy do not show.
        self.hub.repos["o/tiny", "main"] = tiny_folder(rms_norm_eps=0.1)
        expected, _ = self.serve_once("o/tiny")
        self.assertRegex(self.run_text("list"), r"o/tiny:BF16 .*\(original\)")
        self.run_text("rm", "o/tiny:bf16")
        self.assertEqual(list(self.home.rglob("*.safetensors")), list(self.folder.glob("*.safetensors")))
        self.hub.seen.clear()
        for name, offline in (("o/tiny:Q8_0", "1"), ("o/tiny", "0")):
            answer, cached = self.serve_once(name, HF_HUB_OFFLINE=offline)
            self.assertEqual(answer, expected)
            self.assertGreaterEqual(cached, 96)
        self.assertEqual(self.logits("o/tiny@v2"), pinned)
        with Server("--all", env=self.env) as server:
            self.assertEqual(self.ask(server, model="o/tiny:Q8_0")[0], expected)
        self.assertEqual(self.hub.seen, [])

    def test_a_lone_copy_has_the_settings_of_its_revision(self):
        def template(name):
            return self.works("template", name, "--messages", "-", env=self.env, stdin='[{"role": "user", "content": "x"}]').stdout.strip()

        for revision, text in (("main", b"old"), ("main", b"new"), ("v2", b"tagged")):
            self.hub.repos["o/tiny", revision] = tiny_folder() | {"chat_template.jinja": text}
            self.assertEqual(template(f"o/tiny@{revision}:Q8_0"), text)
        self.assertEqual(len(list(self.models.glob("quantized/*/*.gguf"))), 1)
        self.run_text("rm", "o/tiny:ORIGINAL")
        self.hub.seen.clear()
        self.assertEqual([template("o/tiny:Q8_0"), self.hub.seen], [b"new", []])
        self.assertEqual(template("o/tiny@v2:Q8_0"), b"tagged")

    def test_lone_copies_of_an_earlier_release_keep_their_revisions(self):
        expected = {name: self.logits(name) for name in ("o/tiny", "o/tiny@v2")}
        for note in [*self.models.glob("quantized/*/*.revisions"), *self.models.glob("quantized/*/*.settings")]:
            note.unlink()
        self.run_text("rm", "o/tiny:ORIGINAL")
        self.assertEqual({name: self.logits(name, HF_HUB_OFFLINE="1") for name in expected}, expected)

    def test_only_what_is_named_goes(self):
        self.run_text("pull", "o/tiny")
        self.fails("rm", "o/tiny:Q8_0:ORIGINAL", env=self.env, says="kvasir list")
        self.run_text("quantize", self.folder, self.home / "m.gguf", "Q8_0")
        self.hub.repos["o/tiny", "v2"] = {"m-BF16.gguf": (self.home / "m.gguf").read_bytes()}
        self.run_text("pull", "o/tiny@v2:BF16")
        self.run_text("rm", "o/tiny:BF16")
        self.assertEqual(list(self.listed()), ["o/tiny", "o/tiny:Q8_0"])

    def test_an_existing_path_names_only_its_own_kv(self):
        other = shutil.copytree(self.folder, self.home / "support")
        self.serve_once(self.folder)
        for place, kept in ((other.parent, [str(self.folder)]), (self.models.parent, [])):
            subprocess.run([BINARY, "rm", "--kv", "support"], cwd=place, env=self.env, capture_output=True, check=False)
            self.assertEqual(list(self.listed("kv")), kept)

    def test_kv_is_listed_and_removed_by_model_beside_a_server(self):
        self.serve_once("o/other")
        key = self.home / "key"
        key.write_text("ab" * 32)
        self.serve_once("o/other", "--store-key", key)
        self.serve_once("o/tiny")
        kv = self.listed("kv")
        self.assertEqual(list(kv), ["o/other:Q8_0", "o/tiny:Q8_0", "unknown"])
        blocks = self.home.glob(".cache/kvasir/kv/" + "[0-9a-f]" * 64 + "/*")
        self.assertEqual(sum(kv.values()), sum(block.stat().st_size for block in blocks))
        self.assertEqual(json.loads(self.run_text("list", "--json"))["total_bytes"], sum([*kv.values(), *self.listed().values()]))
        (self.home / "chat.jinja").write_text("{{ messages[0].content }}")
        with Server("o/tiny", "--chat-template", self.home / "chat.jinja", env=self.env) as server:
            status, _, stored = server.request("POST", "/v1/responses", {"input": "a", "max_output_tokens": 1})
            self.assertEqual(status, 200)
            self.assertIn("of its KV remain; `kvasir rm --kv o/other:Q8_0`", self.run_text("rm", "o/other"))
            self.run_text("rm", "--kv", "o/tiny", "unknown")
            self.assertEqual(self.ask(server)[1], 0)
            self.assertEqual(server.request("GET", f"/v1/responses/{stored['id']}")[0], 200)
        self.assertIn("o/tiny:Q8_0", self.listed())
        self.assertNotIn("unknown", self.listed("kv"))
        self.assertEqual(self.listed("kv")["o/other:Q8_0"], kv["o/other:Q8_0"])

    def test_several_names_go_together_or_not_at_all(self):
        for name in ("o/tiny", "o/other"):
            self.run_text("pull", name)
        self.fails("rm", "o/tiny", "o/othr", env=self.env, says="did you mean o/other")
        self.assertEqual(len(self.listed()), 4)
        self.run_text("rm", "o/tiny", "o/other:original", "o/tiny:Q8_0")
        self.assertEqual(list(self.listed()), ["o/other:Q8_0"])


class NamingTest(KeptFilesCase):
    def test_every_listed_name_works_from_another_folder(self):
        self.run_text("quantize", self.folder, self.home / "m.gguf", "Q8_0")
        expected = {"support:Q4_0": self.logits(f"{self.folder}:Q4_0"), "m.gguf:R8": self.logits(f"{self.home}/m.gguf:R8"),
                    "o/other:BF16": self.logits("o/other:BF16")}
        names = [line.split()[0] for line in self.run_text("list").splitlines()[:-1]]
        self.assertEqual(len(names), 5)
        for name in names:
            self.assertEqual(self.logits(name), expected[name.removesuffix(":REPACKED")])
        for typed, meant in (("support", "support:Q4_0"), ("other", "o/other"), ("o/otherr", "o/other")):
            self.fails("logits", typed, "--tokens", "5", env=self.env, says=f"did you mean {meant}?")

    def test_a_404_lists_the_served_names(self):
        for models, names in (((f"{self.folder}:Q8_0", "o/tiny"), "support, o/tiny"), ((self.folder, "--strict-model"), "support")):
            with Server(*models, env=self.env) as server:
                status, _, reply = server.request("POST", "/v1/completions", {"model": "support:Q8_0", "prompt": "a"})
                self.assertEqual(status, 404)
                self.assertIn(names, reply["error"]["message"].partition(";")[2])

    def test_a_duplicate_name_is_refused_before_any_work(self):
        self.fails("serve", "o/tiny", f"{self.folder}:Q8_0", str(self.folder), env=self.env, says="two models are called support")
        self.assertEqual([self.hub.seen, self.listed()], [[], {}])
        self.assertNotIn("two models", self.fails("serve", "/missing/a:Q8_0", "/missing/b:Q8_0", env=self.env))

    def test_a_context_in_k(self):
        for name, content in tiny_folder(max_position_embeddings=16384).items():
            (self.folder / name).write_bytes(content)
        with Server(self.folder, "--ctx", "8k", env=self.env) as server:
            self.assertEqual(server.request("GET", "/v1/models")[2]["data"][0]["max_model_len"], 8192)
        self.fails("run", str(self.folder), "--ctx", "4194304k", env=self.env, says="--ctx")


if __name__ == "__main__":
    unittest.main()
