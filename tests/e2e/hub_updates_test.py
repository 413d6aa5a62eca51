"""New commits at an imitated hub: which version runs, what `list` and `rm` do with the others, and what `inspect` downloads."""

import functools
import hashlib
import json
import math
import pathlib
import re
import resource
import shutil
import signal
import struct
import subprocess
import tempfile
import unittest
from unittest import mock

from cli_harness import BINARY, HOME, kvasir, wait_until
from server_harness import Server
from support.catalog import BROKEN, FIRST, LOGITS, SECOND, SMALL, TOKENS, CatalogCase, answer, answer_of, files_of, judge_file, logits_of
from support.memory_limits import PRIVATE_MOUNTS, after
from support.models import adapter_folder, family_folder

REPO, FILE = "o/tiny", "tiny-Q8_0.gguf"
TEMPLATE = "{% for m in messages %}{{ m.content | trim }}{% endfor %}"


def folder(seed, template=TEMPLATE):
    return files_of(seed) | {"tokenizer_config.json": json.dumps({"chat_template": template} if template else {}).encode()}


@functools.cache
def gguf(seed, template=TEMPLATE):
    place = pathlib.Path(tempfile.mkdtemp(dir=HOME.name))
    for name, content in folder(seed, template).items():
        (place / name).write_bytes(content)
    assert kvasir("quantize", str(place), f"{place}.gguf", "Q8_0", "--threads", "1").returncode == 0
    return pathlib.Path(f"{place}.gguf").read_bytes()


def bad_commits():
    """(a good commit, a bad one with other weights, words of the reason)"""
    unknown_filter = TEMPLATE.replace("trim", "of_next_year")
    for data, reason in ((gguf(1).replace(b"gpt-2", b"gpt-9"), "gpt-9"), (gguf(1)[:-1000], FILE),
                         (gguf(1, unknown_filter), "of_next_year"), (gguf(1, None), "no chat template"),
                         (gguf(1, TEMPLATE.replace("content", "text")), "leaves out the user's message")):
        yield {FILE: gguf(0)}, {FILE: data}, reason
    yield folder(0), folder(1, unknown_filter), "of_next_year"
    # These two share the copy of the good commit.
    yield folder(0), folder(0, unknown_filter), "of_next_year"
    yield folder(0), folder(0) | {"generation_config.json": b"{"}, "generation_config.json"


class HubCase(CatalogCase):
    def setUp(self):
        super().setUp()
        self.hub = self.use_hub({})

    def publish(self, files, branch="main"):
        """Returns the commit, which stays at the hub."""
        commit = hashlib.sha1(repr(files).encode()).hexdigest()
        self.hub.repos |= {(REPO, branch): files, (REPO, commit): files}
        self.hub.sent.clear()
        return commit

    def runs_offline(self, name, seed):
        self.env["HF_HUB_OFFLINE"] = "1"
        log = self.runs(name, seed)
        self.env["HF_HUB_OFFLINE"] = "0"
        return log

    def chats(self):
        self.output("run", REPO, "Hi", "-n", 1, *SMALL)

    def tidy(self):
        for name, marks in self.marks().items():
            if "other revision" in marks:
                self.output("rm", name)

    def sent_weights(self):
        return [name for name in self.hub.sent if not name.endswith(".json")]

    def interrupt_pull(self, *options):
        def cut(handler, file):
            if handler.piece or not file.endswith((".gguf", ".safetensors")):
                return False
            return handler.serve(self.hub.repos[REPO, "main"][file], cut=900) or True
        self.hub.meddle = cut
        self.call("pull", REPO, "--retries", 0, *options)
        self.hub.meddle = lambda handler, file: False
        self.assertTrue(list(self.home.glob("hf/hub/*/blobs/*.part")))


class BadCommitTest(HubCase):
    def test_a_bad_commit_is_passed_over_without_its_weights_and_a_later_good_one_is_taken(self):
        for good, bad, reason in bad_commits():
            with self.subTest(reason):
                self.setUp()
                self.publish(good)
                self.runs(REPO, 0)
                commit = self.publish(bad)
                self.assertRegex(self.runs(REPO, 0), f"using the version in the cache: commit {commit} is passed over: .*{reason}")
                self.assertEqual(self.sent_weights(), [])
                self.chats()
                self.runs_offline(REPO, 0)
                self.publish({FILE: gguf(2)} if FILE in good else folder(2))
                self.assertNotIn("passed over", self.runs(REPO, 2) + self.runs_offline(REPO, 2))

    def test_a_bad_commit_that_the_cache_has_as_the_branchs_is_passed_over_too(self):
        for good, bad, reason in bad_commits():
            with self.subTest(reason):
                self.setUp()
                self.publish(good)
                self.runs(REPO, 0)
                commit = self.publish(bad)
                self.output("pull", REPO, "--force")  # Like release 0.10.0, it takes any commit.
                self.assertEqual(next(self.home.glob("hf/hub/*/refs/main")).read_text(), commit)
                self.assertEqual(self.marks()[f"{REPO}:Q8_0"], [])
                self.assertRegex(self.runs_offline(REPO, 0), f"commit {commit} is passed over: .*{reason}")
                self.assertEqual(self.runs(REPO, 0).count("passed over"), 1)
                self.chats()

    def test_removing_all_that_can_go_leaves_the_fallback(self):
        for good, bad, reason in bad_commits():
            with self.subTest(reason):
                self.setUp()
                self.publish(good)
                self.output("pull", REPO)
                self.publish(bad)
                self.output("pull", REPO, "--force")
                self.tidy()
                if FILE not in good:
                    self.output("rm", f"{REPO}:ORIGINAL")
                self.assertEqual(list(self.marks()), [f"{REPO}:Q8_0"])
                self.assertNotIn("quantizing", self.runs_offline(REPO, 0))
                self.chats()

    def test_all_offers_the_fallback(self):
        self.publish({FILE: gguf(0)})
        self.output("pull", REPO)
        self.publish({FILE: gguf(1)[:-1000]})
        self.output("pull", REPO, "--force")
        with Server("--all", *SMALL, env=self.env) as server:
            self.assertEqual(answer(server, REPO), answer_of(0))

    def test_a_commit_that_the_user_names_is_never_replaced(self):
        self.publish({FILE: gguf(0)})
        self.runs(REPO, 0)
        cut, without_template = self.publish({FILE: gguf(1)[:-1000]}), self.publish({FILE: gguf(1, None)})
        self.assertNotEqual(self.call("logits", f"{REPO}@{cut}", *LOGITS).returncode, 0)
        self.runs(f"{REPO}@{without_template}", 1)
        self.runs_offline(f"{REPO}@{without_template}", 1)
        self.runs(REPO, 0)

    def test_a_model_that_never_had_a_template_is_updated(self):
        for seed in (0, 1):
            self.publish({FILE: gguf(seed, None)})
            self.assertNotIn("passed over", self.runs(REPO, seed) + self.runs_offline(REPO, seed))

    def test_a_good_commit_follows_a_first_one_that_was_bad(self):
        self.publish(folder(0) | {"generation_config.json": b"{"})
        self.output("pull", f"{REPO}:BF16")
        self.publish(folder(1))
        self.runs(REPO, 1)

    def test_a_version_whose_headers_cannot_be_had_alone_is_downloaded_once(self):
        self.publish({FILE: gguf(0)})
        self.runs(REPO, 0)
        commit = self.publish({FILE: gguf(1)[:-1000]})
        self.hub.meddle = lambda handler, _: handler.piece and (handler.head(400, Content_Length=0) or True)
        for _ in range(2):
            self.assertIn(commit, self.runs(REPO, 0))
        self.assertEqual(self.hub.sent, [FILE])
        self.assertEqual(self.marks(), {f"{REPO}:Q8_0": [], f"{REPO}@{commit}:Q8_0": ["other revision"]})

    def test_weights_that_cannot_be_quantized_are_passed_over(self):
        self.publish(folder(0))
        self.runs(REPO, 0)
        commit = self.publish(folder(1) | {FIRST: folder(1)[FIRST][:-2] + b"\xff\x7f"})
        self.assertRegex(self.runs(REPO, 0), f"commit {commit} is passed over: .*not numbers")
        self.assertNotIn("quantizing", self.runs_offline(REPO, 0))
        self.assertEqual(self.marks()[f"{REPO}:Q8_0"], [])

    def test_weights_that_compute_nan_fail_no_start(self):
        for good, bad in (({FILE: gguf(0)}, {FILE: gguf(BROKEN)}), (folder(0), folder(BROKEN))):
            self.setUp()
            self.publish(good)
            self.runs(REPO, 0)
            commit = self.publish(bad)
            for _ in range(2):  # The first start finds out, and the second one remembers.
                self.assertRegex(self.runs(REPO, 0), f"commit {commit} is passed over: .*not numbers")
            self.tidy()
            self.assertNotIn("quantizing", self.runs_offline(REPO, 0))

    def test_another_build_still_knows_that_weights_compute_nan(self):
        self.publish({FILE: gguf(0)})
        self.runs(REPO, 0)
        self.publish({FILE: gguf(BROKEN)})
        self.assertIn("not numbers", self.runs(REPO, 0))
        with mock.patch("support.catalog.BINARY", shutil.copy(BINARY, self.home)):  # The copy has another date.
            self.tidy()
            self.runs_offline(REPO, 0)

    def test_another_branchs_commit_does_not_replace_a_main_that_cannot_chat(self):
        self.publish({FILE: gguf(0, None)})
        self.runs(REPO, 0)
        commit = self.publish({FILE: gguf(1)}, branch="instruct")
        self.runs(f"{REPO}@{commit}", 1)
        self.assertNotIn("passed over", self.runs(REPO, 0) + self.runs_offline(REPO, 0))
        self.tidy()
        self.runs_offline(REPO, 0)

    def test_a_version_stands_in_although_another_program_has_moved_the_branch(self):
        self.publish({FILE: gguf(0)})
        self.runs(REPO, 0)
        self.publish({FILE: gguf(1)[:-1000]})
        self.output("pull", REPO, "--force")
        next(self.home.glob("hf/hub/*/kvasir/main.commits")).unlink()  # huggingface_hub keeps no earlier commits of a branch.
        self.assertEqual(self.marks()[f"{REPO}:Q8_0"], [])
        self.runs_offline(REPO, 0)


class FailedUpdateTest(HubCase):
    """A model that has run still runs, whatever becomes of its update. A good commit is not held against the next start."""

    SHORT = {"config.json": json.dumps(json.loads(folder(1)["config.json"]) | {"max_position_embeddings": 32}).encode()}
    COPY_BYTES = 45_000  # More than a shard, and less than their copy.

    def hindered(self, *words, prefix=(), file_bytes=resource.RLIM_INFINITY):
        """Runs a command that can write no file above `file_bytes`, as on a full disk."""
        def limit():
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (file_bytes, file_bytes))
        return subprocess.run([*prefix, BINARY, *map(str, words)], env=self.env, capture_output=True, text=True, check=False,
                              preexec_fn=limit)

    def keeps_running(self, name, wanted, says, *options, **hindrance):
        for self.env["HF_HUB_OFFLINE"] in "01":
            done = self.hindered("logits", name, *LOGITS, *options, **hindrance)
            self.assertEqual((done.returncode, done.stdout), (0, wanted), done.stderr)
            if self.env["HF_HUB_OFFLINE"] == "0":
                self.assertRegex(done.stderr, f"using the version in the cache: .*{says}")
        self.env["HF_HUB_OFFLINE"] = "0"

    def in_namespace(self, command):
        prefix = [*PRIVATE_MOUNTS, *after(command)]
        if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("needs mount namespaces")
        return prefix

    def ran_before(self, old, new, name=REPO):
        """Returns the logits of the old version."""
        self.publish(old)
        logits = self.output("logits", name, *LOGITS)
        self.publish(new)
        return logits

    def test_no_room_for_the_download_or_for_the_copy(self):
        for file_bytes in (0, 10_000, self.COPY_BYTES):
            with self.subTest(file_bytes):
                self.setUp()
                self.ran_before(folder(0), folder(1))
                self.keeps_running(REPO, logits_of(0), "next start tries it again: .*too large", file_bytes=file_bytes)
                self.assertEqual(self.marks()[f"{REPO}:Q8_0"], [])
                self.runs(REPO, 1)

    def test_no_room_for_two_updates_in_a_row_or_for_a_file_in_r8(self):
        old = self.ran_before(folder(0), folder(1))
        self.keeps_running(REPO, old, "too large", file_bytes=self.COPY_BYTES)
        self.publish(folder(2))
        self.keeps_running(REPO, old, "too large", file_bytes=self.COPY_BYTES)
        self.setUp()
        old = self.ran_before({FILE: gguf(0)}, {FILE: gguf(1)}, f"{REPO}:R8")
        self.output("pull", f"{REPO}:Q8_0")  # Another type moves the branch.
        self.keeps_running(f"{REPO}:R8", old, "too large", file_bytes=self.COPY_BYTES)

    def test_the_earlier_copy_keeps_its_name_when_the_original_is_removed_to_make_room(self):
        self.keeps_running(REPO, self.ran_before(folder(0), folder(1)), "too large", file_bytes=self.COPY_BYTES)
        self.output("rm", f"{REPO}:ORIGINAL")
        self.runs_offline(REPO, 0)

    def test_a_named_commit_and_force_get_the_error(self):
        self.ran_before(folder(0), folder(1))
        for words in (["logits", f"{REPO}@{self.publish(folder(1))}", *LOGITS], ["pull", REPO, "--force"]):
            done = self.hindered(*words, file_bytes=self.COPY_BYTES)
            self.assertEqual((done.returncode, done.stdout), (1, ""))
            self.assertIn("too large", done.stderr)

    def test_read_only_folders(self):
        for place in ("hf", "cache"):
            with self.subTest(place):
                self.setUp()
                self.ran_before(folder(0), folder(1))
                prefix = self.in_namespace(f"mount --bind -o ro {self.home / place} {self.home / place}")
                self.keeps_running(REPO, logits_of(0), "Read-only", prefix=prefix)
                self.runs(REPO, 1)

    def test_a_version_that_is_too_large_for_the_memory(self):
        shapes = {"model.embed_tokens.weight": [1 << 17, 64]}
        for shard in (FIRST, SECOND):
            header = folder(1)[shard][8:8 + int.from_bytes(folder(1)[shard][:8], "little")]
            shapes = {name: entry["shape"] for name, entry in json.loads(header).items()} | shapes
        weights = family_folder.safetensors({name: (shape, bytes(2 * math.prod(shape))) for name, shape in shapes.items()})
        config = json.dumps(json.loads(folder(1)["config.json"]) | {"vocab_size": 1 << 17}).encode()
        name = f"{REPO}:BF16"
        old = self.ran_before(folder(0), folder(1) | {"model.safetensors": weights, "config.json": config}, name)
        (self.home / "meminfo").write_text("MemTotal: 12000 kB\nMemAvailable: 12000 kB\n")
        prefix = self.in_namespace(f"mount --bind {self.home}/meminfo /proc/meminfo")
        self.keeps_running(name, old, "memory", prefix=prefix)
        self.assertNotEqual(self.output("logits", name, *LOGITS), old)

    def test_a_version_that_the_options_do_not_fit(self):
        self.ran_before(folder(0), folder(1) | self.SHORT)
        self.keeps_running(REPO, logits_of(0), "a context of 64")
        self.output("run", REPO, "Hi", "-n", 1, "--ctx", 64, *SMALL)
        with Server(REPO, "--ctx", 64, *SMALL, env=self.env) as server:
            self.assertEqual(answer(server), answer_of(0))
        refused = self.call("logits", REPO, "--tokens", "5", "--ctx", "9000")
        self.assertEqual((refused.returncode, refused.stdout), (2, ""))
        self.assertIn("a context of 9000 tokens is more than the model's 32", refused.stderr)
        self.assertEqual(self.output("logits", REPO, *LOGITS[:-1], 32), logits_of(1))

    def test_a_server_says_once_that_it_listens_and_a_draft_falls_back_too(self):
        self.ran_before(folder(0), folder(BROKEN))
        with Server(REPO, *SMALL, env=self.env) as server:
            self.assertEqual((answer(server), server.output().count("listening on")), (answer_of(0), 1))
        self.publish({**folder(BROKEN), "generation_config.json": b"{}"})
        with Server(judge_file(1), "--draft", REPO, *SMALL, env=self.env) as server:
            self.assertEqual(answer(server), answer_of(1))
            self.assertIn("not numbers", server.log_text())

    def test_a_clear_reaches_the_version_that_stands_in_for_a_sleeping_model(self):
        def is_cached():
            usage = server.complete(TOKENS * 20, model=REPO, max_tokens=1)["usage"]
            server.post("/api/generate", {"model": REPO, "keep_alive": 0})
            wait_until(lambda: server.metrics()[f'kvasir_model_memory_bytes{{model="{REPO}"}}'] == 0, "the unloading")
            return usage["prompt_tokens_details"]["cached_tokens"] > 0

        self.ran_before(folder(0), folder(1) | self.SHORT)
        disk = "--kv-disk", self.home / "kv", "--store-wait-ms", 20000
        with Server(REPO, "--sleep-idle-seconds", 3600, "--ctx", 64, *disk, *SMALL, env=self.env) as server:
            self.assertEqual([is_cached(), is_cached()], [False, True])
            self.assertEqual(server.post("/v1/kv/clear", {"model": REPO})["not_reached"], [])
            self.assertFalse(is_cached())

    def test_errors_of_the_hub(self):
        self.ran_before(folder(0), folder(1))
        for status in (401, 403, 404, 429, 500, 503):
            for is_refused in (lambda file: True, lambda file: file.endswith(".safetensors")):
                self.hub.meddle = lambda handler, file, s=status, f=is_refused: f(file) and (handler.head(s, Content_Length=0) or True)
                self.assertNotIn("trying again", self.runs(REPO, 0))
        self.hub.meddle = lambda handler, file: file == FIRST and (handler.serve(folder(2)[FIRST]) or True)
        self.assertIn("SHA-256", self.runs(REPO, 0))
        self.hub.meddle = lambda handler, file: False
        self.runs(REPO, 1)

    def test_commits_without_a_usable_model(self):
        config = json.loads(folder(1)["config.json"])
        self.ran_before(folder(0), folder(1))
        for files in ({"README.md": b"moved"}, {name: data for name, data in folder(1).items() if name != FIRST},
                      folder(1) | {"config.json": b"{"}, folder(1) | {"tokenizer.json": b"[]"},
                      *(folder(1) | {"config.json": json.dumps(config | change).encode()}
                        for change in ({"model_type": "of_next_year"}, {"hidden_size": 32}))):
            self.publish(files)
            self.assertIn("passed over", self.runs(REPO, 0))
            self.runs_offline(REPO, 0)

    def test_an_update_does_not_cost_a_model_its_encoder(self):
        self.publish({FILE: gguf(0), "mmproj-F16.gguf": b"eye"})
        old = self.output("pull", REPO)
        self.publish({FILE: gguf(1), "mmproj-F16.gguf": b"new eye"})
        self.hub.meddle = lambda handler, file: "mmproj" in file and (handler.head(503, Content_Length=0) or True)
        self.assertEqual(self.output("pull", REPO, "--retries", 0), old)
        self.hub.meddle = lambda handler, file: False
        self.assertNotEqual(self.output("pull", REPO), old)

    def test_a_merged_adapter_outlasts_an_update_of_itself_or_of_its_base(self):
        def publish(repo, place):
            self.hub.repos[repo, "main"] = {file.name: file.read_bytes() for file in place.iterdir()}

        case = json.loads(adapter_folder.GOLDEN.read_text())["llama"]
        base = family_folder.write_folder(adapter_folder.family(case["family"]), self.home / "base")
        publish("o/base", base)
        publish("o/tuned", adapter_folder.write_adapter(case, self.home / "tuned", "o/base"))
        old = self.output("logits", "o/tuned", *LOGITS)
        weights = (base / "model.safetensors").read_bytes()
        (base / "model.safetensors").write_bytes(weights[:-2] + b"\x80\x3f")
        publish("o/base", base)
        self.output("pull", "o/base:F32")
        for name, *options in (["o/tuned"], ["o/base", "--lora", "o/tuned"]):
            self.keeps_running(name, old, "too large", *options, file_bytes=self.COPY_BYTES)
        publish("o/tuned", adapter_folder.write_adapter(case, self.home / "tuned", "o/gone"))
        self.keeps_running("o/tuned", old, "o/gone")

    def test_pull_retries_an_update_and_a_start_does_not(self):
        def fail_once(is_it):
            def meddle(handler, file):
                if not is_it(handler, file):
                    return False
                self.hub.meddle = lambda handler, file: False
                return handler.head(503, Content_Length=0) or True
            self.hub.meddle = meddle

        def is_download(handler, file):
            return file == FILE and not handler.piece

        self.ran_before({FILE: gguf(0)}, {FILE: gguf(1)})
        fail_once(is_download)
        self.assertNotIn("passed over", self.runs(REPO, 0))
        for seed, is_it, options in ((1, is_download, ()), (2, is_download, ("--retries", 3)),
                                     (0, lambda handler, file: not file, ("--retries", 3))):
            self.publish({FILE: gguf(seed)})
            fail_once(is_it)
            self.assertEqual(pathlib.Path(self.output("pull", REPO, *options).strip()).read_bytes(), gguf(seed))


class OlderVersionsTest(HubCase):
    def test_each_older_file_has_a_name_that_runs_and_removes_it(self):
        commits = []
        for seed in (0, 1, 2):
            commits.append(self.publish({FILE: gguf(seed)}))
            self.runs(REPO, seed)
        older = [f"{REPO}@{commit}:Q8_0" for commit in commits[:2]]
        self.assertEqual(self.marks(), {f"{REPO}:Q8_0": []} | {name: ["other revision"] for name in older})
        self.assertEqual({entry["bytes"] for entry in self.listed().values()}, {len(gguf(0))})
        self.runs_offline(older[0], 0)
        self.fails("rm", f"{REPO}@{commits[2]}", env=self.env, says="kvasir list")
        self.output("rm", f"{REPO}@{commits[0]}")
        self.assertEqual(set(self.marks()), {f"{REPO}:Q8_0", older[1]})
        self.runs_offline(older[1], 1)
        self.runs_offline(REPO, 2)
        self.output("rm", f"{REPO}:Q8_0")
        self.assertEqual(list(self.home.glob("hf/hub/*")), [])

    def test_a_file_of_an_earlier_commit_is_not_marked_while_its_name_runs_it(self):
        self.publish({FILE: gguf(0), "tiny-F16.gguf": gguf(1)})
        self.output("pull", f"{REPO}:Q8_0")
        self.publish({FILE: gguf(2), "tiny-F16.gguf": gguf(1)})
        self.output("pull", f"{REPO}:F16")
        self.assertEqual(self.marks(), {f"{REPO}:Q8_0": [], f"{REPO}:F16": []})

    def test_any_commit_that_has_an_older_file_names_it(self):
        for files in ({FILE: gguf(0)}, {FILE: gguf(0), "README.md": b"new"}):
            commit = self.publish(files)
            self.output("pull", REPO)
        self.publish({FILE: gguf(1)})
        self.output("pull", REPO)
        self.output("rm", f"{REPO}@{commit}:Q8_0")
        self.assertEqual(self.marks(), {f"{REPO}:Q8_0": []})

    def test_the_file_of_another_branch_is_named_after_it(self):
        self.publish({FILE: gguf(1)}, "dev")
        self.output("pull", f"{REPO}@dev")
        self.assertEqual(self.marks(), {f"{REPO}:Q8_0": []})
        self.publish({FILE: gguf(0)})
        self.output("pull", REPO)
        self.assertEqual(self.marks(), {f"{REPO}:Q8_0": [], f"{REPO}@dev:Q8_0": ["other revision"]})

    def test_parts_and_companions_that_a_new_commit_shares_stay(self):
        first, second = (f"tiny-Q8_0-0000{number}-of-00002.gguf" for number in (1, 2))
        files = {first: b"one", second: b"two", "mmproj-F16.gguf": b"eye", "mtp-tiny.gguf": b"head"}
        commit = self.publish(files)
        self.output("pull", REPO)
        self.publish(files | {second: b"new two", "mmproj-F16.gguf": b"new eye"})
        place = pathlib.Path(self.output("pull", REPO).strip()).parent
        self.assertEqual({name: entry["bytes"] for name, entry in self.listed().items() if entry["marks"]},
                         {f"{REPO}@{commit}:Q8_0": 3, f"{REPO}@{commit}:MMPROJ": 3})
        self.tidy()
        self.assertEqual([(place / name).read_bytes() for name in files], [b"one", b"new two", b"new eye", b"head"])

    def test_an_obsolete_partial_download_is_listed_apart(self):
        for version, kind in ((lambda seed: {FILE: gguf(seed)}, "Q8_0"), (folder, "ORIGINAL")):
            self.setUp()
            self.publish(version(0))
            self.runs(REPO, 0)
            before, commit = self.marks(), self.publish(version(1))
            self.interrupt_pull()
            self.assertEqual(self.marks(), before | {f"{REPO}@{commit}:{kind}": ["unfinished", "other revision"]})
            self.tidy()
            self.assertEqual((self.marks(), list(self.home.glob("hf/hub/*/blobs/*.part*"))), (before, []))
            self.runs_offline(REPO, 0)

    def test_an_interrupted_repetition_of_a_download_leaves_the_model_finished(self):
        self.publish({FILE: gguf(0)})
        self.output("pull", REPO)
        self.interrupt_pull("--force")
        self.assertEqual(self.marks(), {f"{REPO}:Q8_0": []})

    def test_rm_kv_says_that_a_servers_memory_stays(self):
        self.publish({FILE: gguf(0)})
        self.output("pull", REPO)
        self.assertRegex(self.output("rm", "--kv", REPO), "running server keeps the KV in its memory.*/v1/kv/clear")


class InspectTest(HubCase):
    def test_the_context_that_fits_is_the_one_that_a_server_offers(self):
        config = json.loads(folder(0)["config.json"]) | {"max_position_embeddings": 1 << 20}
        self.publish(folder(0) | {"config.json": json.dumps(config).encode()})
        options = [("--available-memory", size) for size in ("200M", "300M")]
        reports = [json.loads(self.output("inspect", REPO, "--json", *option)) for option in options]
        contexts = [report["context_tokens"] for report in reports]
        self.assertEqual([report["fits"] for report in reports], [True, True])
        self.assertTrue(0 < contexts[0] < contexts[1] < 1 << 20, contexts)
        self.assertRegex(self.output("inspect", REPO, *options[0]), f"\nfits +yes, with a context of {contexts[0]:,} tokens\n")
        for option, context in zip(options, contexts):
            with Server(REPO, *option, "--kv-disk", "auto", env=self.env) as server:  # The default, which tests turn off.
                self.assertEqual(server.request("GET", "/v1/models")[2]["data"][0]["max_model_len"], context)

    def test_a_model_that_does_not_fit_the_stated_memory_is_still_usable(self):
        self.publish({FILE: gguf(0)})
        words = ("inspect", REPO, "--available-memory", "1M")
        self.assertRegex(self.output(*words), r"\nfits +no: it needs at least \d+ MiB, but only .* are available\n\nusable: model +yes")
        report = json.loads(self.output(*words, "--json"))
        self.assertEqual((report["fits"], report["context_tokens"], report["support"]["runnable"]), (False, None, True))

    def test_the_memory_that_it_asks_for_is_enough(self):
        self.publish({FILE: gguf(0)})
        needed = re.search(r"it needs at least (\d+) MiB", self.output("inspect", REPO, "--available-memory", "1M"))[1]
        self.assertRegex(self.output("inspect", REPO, "--available-memory", f"{needed}M"), r"\nfits +yes")

    def test_it_shows_the_version_that_would_run_and_downloads_none(self):
        newer = TEMPLATE + "{# new #}"
        for version in (lambda *words: {FILE: gguf(*words)}, folder):
            self.setUp()
            self.publish(version(0))
            self.runs(REPO, 0)
            for template, shown in ((newer, newer), ("{{ 1 | of_next_year }}", TEMPLATE)):
                self.publish(version(1, template))
                self.assertEqual(json.loads(self.output("inspect", REPO, "--json"))["chat_template"], shown)
                self.assertEqual(self.sent_weights(), [])
            self.runs_offline(REPO, 0)

    def test_a_failure_downloads_no_weights(self):
        self.publish({FILE: gguf(0)})
        self.hub.meddle = lambda handler, _: handler.piece and (handler.head(403, Content_Length=0) or True)
        for name in (REPO, f"hf:{REPO}/{FILE}", self.hub.url(f"/{REPO}/resolve/main/{FILE}?key=1")):
            self.assertNotEqual(self.call("inspect", name).returncode, 0)
        self.assertEqual(self.hub.sent, [])

    def test_a_file_that_is_too_large_for_ulimit_is_refused_at_once(self):
        def huge(handler, file):
            if not handler.piece:
                return False
            count = int(handler.piece[2]) + 1
            handler.head(206, Content_Length=count, Content_Range=f"bytes 0-{count - 1}/{1 << 36}")
            return handler.wfile.write(struct.pack(f"{count}s", gguf(0)))
        self.publish({FILE: gguf(0)})
        self.hub.meddle = huge
        for words in (["inspect", REPO], ["serve", REPO, "--port", "0"]):
            done = subprocess.run([BINARY, *words], env=self.env, capture_output=True, text=True, check=False,
                                  preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_AS, (2 << 30, 2 << 30)))
            self.assertEqual((done.returncode, self.hub.sent), (1, []))
            self.assertRegex(done.stderr, f"{REPO}: .*memory.*ulimit -v")

    def test_a_cached_model_needs_no_temporary_folder(self):
        self.publish({FILE: gguf(0)})
        self.env["TMPDIR"] = str(self.home / "missing")
        self.fails("inspect", REPO, env=self.env, code=1, says="TMPDIR")
        self.runs(REPO, 0)
        self.output("inspect", REPO)

    def test_list_calls_its_downloads_no_original(self):
        self.publish(folder(0))
        self.output("inspect", REPO)
        self.assertEqual(self.marks(), {REPO: ["settings only"]})
        self.output("pull", f"{REPO}:BF16")
        self.assertEqual(self.marks(), {REPO: ["original"]})


if __name__ == "__main__":
    unittest.main()
