"""Which model a name means, while folders are retrained, moved, deleted and damaged.

The judge of all weights is a file that `kvasir quantize` has written outside the catalog. KVASIR_TEST_SEED repeats
one seed of the random test, and KVASIR_TEST_SEEDS tries so many.
"""

import ctypes
import dataclasses
import functools
import json
import os
import pathlib
import random
import re
import shutil
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import BINARY, gguf_file, wait_until
from server_harness import Router, Server
from support.catalog import (BROKEN, FIRST, GRANITE, LOGITS, SECOND, SMALL, TOKENS, CatalogCase, answer, answer_of,
                             files_of, judge_file, logits_of, train)
from support.hub_mock import tiny_folder
from support.models import encoder_folders, vector_folders
from support.ollama_store import add_model
from support.route_harness import children_of
import scripted_model


def damage(path, offset=-9000):
    dates = os.stat(path)
    with open(path, "r+b") as file:
        file.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        file.write(bytes(64))

    def restore_dates():  # The clock of files is coarse, and may not have moved since the file was written.
        os.utime(path, ns=(dates.st_atime_ns, dates.st_mtime_ns))
        return os.stat(path).st_ctime_ns != dates.st_ctime_ns

    wait_until(restore_dates, "a new ctime")


@dataclasses.dataclass
class Copy:
    """What one folder has of one seed in one type."""

    folder: pathlib.Path
    kind: str
    seed: int
    date: int
    state: str = "new"
    save: tuple = ()  # Which writing of these weights has last led to it.
    is_kept: bool = False
    earlier: frozenset = frozenset()


class Rules:
    """The rules of docs/dev/RETRAINING.md. `weights` has the seed of each folder, and `since` the date of its first copy in a type."""

    def __init__(self):
        self.weights, self.since, self.copies, self.damaged, self.clock = {}, {}, [], set(), 0

    def of(self, folder, kind=None):
        """The oldest first."""
        return sorted((copy for copy in self.copies if copy.folder == folder and kind in (None, copy.kind)), key=lambda copy: copy.date)

    def find(self, folder, kind, seed):
        return next((copy for copy in self.of(folder, kind) if copy.seed == seed), None)

    def drop(self, copies):
        self.copies = [copy for copy in self.copies if copy not in copies]
        self.since = {key: date for key, date in self.since.items() if self.of(*key)}

    def convert(self, folder, kind):
        self.clock += 1000
        seed, before = self.weights[folder], self.of(folder, kind)
        self.since.setdefault((folder, kind), self.clock)
        self.damaged.discard((seed, kind))
        copy = self.find(folder, kind, seed)
        if copy is None:
            self.copies.append(copy := Copy(folder, kind, seed, self.clock))
        if before and before[-1] is not copy:
            if copy in before or seed in before[-1].earlier:  # These weights have returned.
                copy.is_kept = True
                before[-1].is_kept |= before[-1].state == "ran"
            copy.earlier = before[-1].earlier | {before[-1].seed}
        save = (folder, (folder / FIRST).stat().st_mtime_ns)
        if before[-1:] != [copy] or copy.save != save:
            copy.date, copy.save = self.clock, save
        return copy

    def moved_from(self, seed):
        gone = {copy.folder for copy in self.copies} - set(self.weights)
        return sorted(folder for folder in gone if self.of(folder)[-1].seed == seed)

    def move(self, old, folder, seed):
        stays = any(copy.is_kept and copy.seed == seed for copy in self.of(old))
        for copy in self.of(old):
            if not self.find(folder, copy.kind, copy.seed):
                self.copies.append(Copy(folder, copy.kind, copy.seed, copy.date, copy.state, copy.save))
            self.find(folder, copy.kind, copy.seed).is_kept |= copy.is_kept and not stays
            self.since[folder, copy.kind] = min(self.since.get((folder, copy.kind), self.clock), self.since[old, copy.kind] - 1)
        self.drop([] if stays else self.of(old))

    def run(self, folder, kind):
        """Returns the seed that runs."""
        has_source = folder in self.weights
        copy = self.convert(folder, kind) if has_source else max(self.of(folder, kind), key=lambda one: (one.state != "failed", one.date))
        if (copy.seed, kind) in self.damaged:
            return copy.seed
        is_first = all(one.state != "ran" for one in self.of(folder) if one.seed == copy.seed)
        copy.state = "failed" if copy.seed == BROKEN else "ran"
        copy.is_kept |= not has_source
        if not has_source or copy.seed == BROKEN:
            return copy.seed
        for old in self.moved_from(copy.seed) if is_first else []:
            self.move(old, folder, copy.seed)
        previous = [one for one in self.of(folder, kind) if one is not copy]
        for one in previous:
            one.is_kept |= GRANITE in (one.seed, copy.seed) and one.state != "failed" and (one.seed, kind) not in self.damaged
        self.drop([one for one in previous if not one.is_kept])
        return copy.seed


class RandomTest(CatalogCase):
    STEPS = 70

    def start(self, folder, kind):
        seed = self.rules.run(folder, kind)
        refusal = "final:.*damaged.*source" if (seed, kind) in self.rules.damaged else "not numbers" if seed == BROKEN else ""

        def check(name):
            if refusal:
                self.assertRegex(self.call("logits", name, *LOGITS).stderr, refusal)
            else:
                self.runs(name, seed, kind)
        return check

    def remove(self, folder, kind):
        self.rules.drop(self.rules.of(folder, kind))
        return functools.partial(self.output, "rm")

    def start_together(self, rng, folder, other, kind):
        rules = self.rules
        if any(rules.moved_from(seed) for seed in rules.weights.values()):
            return  # The faster process would decide what has moved.
        first = self.start(folder, kind)
        if rules.of(other, kind) and rng.random() < 0.5:
            second = self.remove(other, kind)
        else:
            other = other if other in rules.weights and rules.of(other, kind) else folder
            second = self.start(other, kind)
        with ThreadPoolExecutor(2) as pool:
            for job in [pool.submit(first, f"{folder}:{kind}"), pool.submit(second, f"{other}:{kind}")]:
                job.result()

    def change(self, rng):
        rules, weights = self.rules, self.rules.weights
        folder, other = rng.sample([self.home / name / "final" for name in "abc"], 2)
        kind = rng.choice(["Q8_0", "Q8_0", "Q4_0"])
        name = f"{folder.relative_to(self.home) if rng.random() < 0.5 else folder}:{kind}"
        action = rng.choice(["train", "retrain", "retrain", "start", "inspect", "half", "together", "move", "move", "delete", "damage", "rm"])
        if action in ("train", "retrain", "inspect"):
            weights[folder] = rng.choice([*range(5), BROKEN, GRANITE])
            train(folder, weights[folder])
        if action in ("start", "retrain") and (folder in weights or rules.of(folder, kind)):
            self.start(folder, kind)(name)
        elif action == "inspect":
            before = set(self.models.rglob("*"))
            self.output("inspect", name)
            self.assertLessEqual(before, set(self.models.rglob("*")))
            rules.convert(folder, kind)
        elif action == "half" and folder in weights:
            self.start(folder, kind)(name)
            shard, weights[folder] = rng.choice([FIRST, SECOND]), (weights[folder] + 1) % 5
            (folder / shard).write_bytes(files_of(weights[folder])[shard])
            self.assertIn("is half written", self.call("logits", rng.choice([name, folder]), *LOGITS).stderr)
            train(folder, weights[folder])
        elif action == "together" and folder in weights:
            self.start_together(rng, folder, other, kind)
        elif action == "move" and folder in weights and other not in weights:
            other.parent.mkdir(exist_ok=True)
            folder.rename(other)
            weights[other] = weights.pop(folder)
            if rng.random() < 0.7:
                self.start(other, kind)(f"{other}:{kind}")
        elif action == "delete" and folder in weights:
            shutil.rmtree(folder)
            del weights[folder]
        elif action == "damage" and len(rules.of(folder, kind)) == 1:
            damage(self.entries[folder, kind]["place"], rng.choice([8, -9000]))
            rules.damaged.add((rules.of(folder, kind)[0].seed, kind))
        elif action == "rm" and rules.of(folder, kind):
            if any(one != folder for one, own in rules.since if own == kind):
                self.assertIn(f"{folder}:{kind}", self.call("rm", f"final:{kind}").stderr)
            self.remove(folder, kind)(name)

    def check_files(self):
        rules = self.rules
        files = {(copy.seed, copy.kind) for copy in rules.copies}
        rules.damaged &= files
        listed = self.listed().values()
        self.versions = [((pathlib.Path(entry["source"]), entry["type"]), entry) for entry in listed if "REPACKED" not in entry["name"]]
        self.assertCountEqual([key for key, _ in self.versions], [(copy.folder, copy.kind) for copy in rules.copies])
        self.entries = {key: entry for key, entry in self.versions if "superseded" not in entry["marks"]}
        self.assertEqual(set(self.entries), set(rules.since))
        places = {entry["place"] for _, entry in self.versions}
        self.assertEqual(len(places), len(files))
        self.assertEqual({str(path).partition(".gguf")[0] + ".gguf" for path in self.models.glob("quantized/*/*")}, places)
        owners = {entry["name"] + ":REPACKED" for _, entry in self.versions}
        repacked = {entry["place"] for entry in listed if entry["name"] in owners}
        self.assertEqual({str(path.with_suffix(".weights")) for path in self.models.glob("repacked/*")}, repacked)
        for key, entry in self.entries.items():
            self.assertEqual("source gone" in entry["marks"], key[0] not in rules.weights)

    def check_names(self):
        for key, entry in self.entries.items():
            if key in self.rules.since:  # Otherwise it has just moved.
                self.start(*key)(entry["name"])
        for kind in sorted({kind for _, kind in self.rules.since}):
            ages = {folder: date for (folder, own), date in self.rules.since.items() if own == kind}
            first = [folder for folder, date in ages.items() if date == min(ages.values())]
            if len(first) == 1:
                self.start(first[0], kind)(f"final:{kind}")

    def check_versions(self):
        """The copies that remain have the right weights."""
        expected = [((copy.folder, copy.kind), "" if copy.seed == BROKEN or (copy.seed, copy.kind) in self.rules.damaged
                     else logits_of(copy.seed, copy.kind)) for copy in self.rules.copies]
        self.assertCountEqual([(key, self.call("logits", entry["name"], *LOGITS).stdout) for key, entry in self.versions], expected)

    def test_every_name_runs_its_weights_and_only_live_files_remain(self):
        only = os.environ.get("KVASIR_TEST_SEED")
        for seed in [int(only)] if only else range(int(os.environ.get("KVASIR_TEST_SEEDS", "1"))):
            with self.subTest(seed=seed):
                self.setUp()
                self.rules, self.entries = Rules(), {}
                rng = random.Random(seed)
                for step in range(1, self.STEPS + 1):
                    self.change(rng)
                    self.check_files()
                    if step % 10 == 0:
                        self.check_names()
                        self.check_files()
                self.check_versions()


class KeepingTest(CatalogCase):
    def setUp(self):
        super().setUp()
        self.name = f"{self.a}:Q8_0"
        self.retrain(0)
        (self.first,) = self.copies()
        self.first_name = "final:" + self.first.stem.replace("-", ":")

    def retrain(self, seed):
        train(self.a, seed)
        return self.runs(self.name, seed)

    def test_the_previous_copy_goes_only_after_finite_logits_and_the_log_says_so(self):
        train(self.a, BROKEN)
        self.assertIn("not numbers", self.call("logits", self.name, *LOGITS).stderr)
        self.assertEqual(self.marks(), {"final:Q8_0": ["computes NaN"], self.first_name: ["superseded"]})
        previous = self.copies()
        train(self.a, 1)
        self.output("inspect", self.name)
        self.assertEqual(len(self.copies()), 3)
        self.assertCountEqual(re.findall(r"deleted (\S+)", self.runs(self.name, 1)), map(str, previous))
        self.assertEqual(self.marks(), {"final:Q8_0": []})

    def test_an_encoder_too_must_compute_numbers_before_it_replaces_a_copy(self):
        good = encoder_folders.weights(json.loads(encoder_folders.GOLDEN.read_text())["bert"]["shapes"])
        folder = self.home / "embeds"
        vector_folders.write(encoder_folders.MODELS["bert"] | {"model.safetensors": good}, folder)
        end = 8 + int.from_bytes(good[:8], "little")
        start = end + next(tensor for name, tensor in json.loads(good[8:end]).items() if name.endswith("LayerNorm.bias"))["data_offsets"][0]
        for value, count in ((b"\0", 1), (b"\xff", 2), (b"\x3c", 1)):
            (folder / "model.safetensors").write_bytes(good[:start] + 4 * value + good[start + 4:])
            with Server(f"{folder}:Q8_0", "--sleep-idle-seconds", 3600, "--threads", 1, env=self.env) as server:
                server.post("/v1/embeddings", {"input": "a"})
            self.assertEqual(len(list(self.models.glob("quantized/embeds/*.gguf"))), count)

    def test_a_copy_that_has_run_without_its_source_stays_with_its_settings(self):
        (self.a / "config.json").write_bytes(tiny_folder(rms_norm_eps=0.1)["config.json"])
        expected = self.output("logits", self.name, *LOGITS)
        shutil.rmtree(self.a)
        self.output("logits", self.first, *LOGITS)
        self.retrain(1)
        self.retrain(2)
        self.assertEqual(self.marks(), {"final:Q8_0": [], self.first_name: ["superseded", "kept"]})
        self.assertEqual(self.output("logits", self.first_name, *LOGITS), expected)
        self.output("rm", self.first_name)
        self.assertEqual(self.marks(), {"final:Q8_0": []})

    def test_a_copy_whose_source_went_while_it_was_served_stays(self):
        for seed, words in enumerate((["--all"], [self.name])):
            before = self.copies()
            with Server(*words, *SMALL, env=self.env) as server:
                self.assertEqual(answer(server, "final:Q8_0" if seed == 0 else None), answer_of(seed))
                shutil.rmtree(self.a)
                server.process.terminate()
                self.assertEqual(server.process.wait(), 0)
            self.retrain(seed + 1)
            self.assertLess(set(before), set(self.copies()))

    def test_shards_whose_dates_are_far_apart_replace_no_copy(self):
        train(self.a, 1)
        for shard, date in (FIRST, 1000), (SECOND, 5000):
            os.utime(self.a / shard, (date, date))
        self.assertIn("may be of two saves", self.runs(self.name, 1))
        self.assertTrue(self.first.exists())
        self.retrain(1)
        self.assertFalse(self.first.exists())

    def test_only_two_previous_copies_stay_because_of_dates(self):
        made = list(self.copies())
        for seed in range(1, 5):
            train(self.a, seed)
            for shard, date in (FIRST, 1000), (SECOND, 5000):
                os.utime(self.a / shard, (date + seed * 10000,) * 2)
            self.runs(self.name, seed)
            made += set(self.copies()) - set(made)
            self.assertEqual(set(self.copies()), set(made[-3:]))

    def test_inspect_deletes_nothing_when_its_conversion_fails(self):
        for name in "Q4_0-1.gguf.sources", "R8-3.gguf.0a.part":
            self.first.with_name(name).touch()
            os.utime(self.first.with_name(name), (1000, 1000))
        train(self.a, 1)
        before = set(self.models.rglob("*"))
        done = subprocess.run(["prlimit", "--fsize=4096", BINARY, "inspect", self.name], env=self.env, capture_output=True, text=True,
                              restore_signals=False, check=False)
        self.assertRegex(done.stderr, "quantizing to(?s:.*)too large")
        self.assertEqual(set(self.models.rglob("*")), before)

    def test_a_copy_of_another_architecture_stays(self):
        self.assertIn("another architecture", self.retrain(GRANITE))
        self.runs(self.first_name, 0)

    def test_a_copy_that_only_release_0_7_0_has_used_stays(self):
        note = pathlib.Path(f"{self.first}.sources")
        note.write_text(note.read_text().replace("@ran", ""))
        self.retrain(1)
        self.runs(self.first_name, 0)

    def test_models_that_take_turns_at_one_path_both_keep_their_copies(self):
        self.assertEqual(["quantizing" in self.retrain(seed) for seed in (1, 0, 1, 0)], [True, True, False, False])

    def test_a_moved_folder_keeps_its_name_in_all_types(self):
        self.runs(f"{self.a}:Q4_0", 0, "Q4_0")
        self.a.parent.rename(self.b.parent)
        self.assertIn(f"has moved to {self.b}", self.runs(f"{self.b}:Q8_0", 0))
        train(self.b, 1)
        for kind in ("Q8_0", "Q4_0"):
            self.runs(f"final:{kind}", 1, kind)
        for old_path in self.name, "a/final:Q8_0":  # A sleeping server knows only these.
            self.runs(old_path, 1)
        self.assertEqual(self.marks(), {"final:Q4_0": [], "final:Q8_0": []})

    def test_a_move_that_cannot_be_recorded_runs_with_a_warning(self):
        (self.models / ".moved").write_text("A file is in the folder's place.")
        self.a.parent.rename(self.b.parent)
        self.assertIn(f"the move of {self.a} to {self.b} could not be recorded", self.runs(f"{self.b}:Q8_0", 0))

    def test_the_old_name_of_a_renamed_folder_follows_it_until_its_path_has_weights_again(self):
        self.runs(f"{self.a}:Q4_0", 0, "Q4_0")
        folder = self.a
        for seed, name in enumerate(("a/best", "best", "last")):
            folder = folder.rename(self.home / name)
            self.runs(f"{folder}:Q8_0", seed)
            train(folder, seed + 1)
            self.assertIn(f"has moved to {folder}", self.runs("final:Q8_0", seed + 1))
        self.runs(f"{self.a}:Q4_0", 3, "Q4_0")
        self.assertEqual(self.marks()["final:Q8_0"], [f"moved to {folder}"])
        with Server("--all", *SMALL, env=self.env) as server:
            self.assertEqual([answer(server, f"{name}:Q8_0") for name in ("final", "best", "last")], [answer_of(3)] * 3)
        self.retrain(4)
        shutil.rmtree(self.a)
        self.runs("final:Q8_0", 4)
        self.runs("final:Q4_0", 0, "Q4_0")
        self.output("rm", "final", "best", "last")
        self.assertEqual([path for path in self.models.rglob("*") if path.is_file()], [])

    def test_a_deleted_checkpoint_does_not_follow_its_copy(self):
        def is_later():  # The clock of files is coarse.
            train(self.home / "best", 0)
            return (self.home / "best" / FIRST).stat().st_ctime_ns > start

        start = time.time_ns()
        wait_until(is_later, "a copy with a later date")
        shutil.rmtree(self.a)
        self.runs("best:Q8_0", 0)
        train(self.home / "best", 1)
        self.runs("final:Q8_0", 0)

    def test_a_save_that_begins_with_its_last_shard_replaces_no_copy(self):
        train(self.a, 1)
        (self.a / SECOND).write_bytes(files_of(2)[SECOND])
        for name, date in (FIRST, 1000), ("model.safetensors.index.json", 1000), (SECOND, 1005):
            os.utime(self.a / name, (date, date))
        self.fails("logits", self.name, *LOGITS, env=self.env, says="half written")
        self.assertEqual(self.copies(), [self.first])
        self.retrain(2)

    def test_a_preallocated_shard_is_refused_and_replaces_no_copy_even_if_it_is_touched(self):
        train(self.a, 1)
        size = len(files_of(1)[SECOND])
        for length in size // 2, size:
            os.truncate(self.a / SECOND, length)
        for _ in range(2):
            self.fails("logits", self.name, *LOGITS, env=self.env, says=f"{SECOND} has zeros")
        for shard in FIRST, SECOND:
            os.utime(self.a / shard, (1000, 1000))
        self.assertIn("now has blank rows", self.call("logits", self.name, *LOGITS).stderr)
        self.assertTrue(self.first.exists())

    def test_a_shard_that_is_written_unchanged_keeps_the_last_whole_copy(self):
        def save(seed, shards):
            for shard in shards:
                (self.a / shard).write_bytes(files_of(seed)[shard])
            for shard in {*shards, SECOND}:
                os.utime(self.a / shard, (1000 + seed, 1000 + seed + 0.5 * (FIRST not in shards)))
            return self.output("logits", self.name, *LOGITS), len(self.copies())

        self.assertEqual(save(1, [FIRST])[1], 2)  # The folder was copied in the middle of a save.
        self.assertEqual(save(1, [SECOND]), (logits_of(1), 1))
        (whole,) = self.copies()
        self.assertEqual([save(seed, [FIRST])[1] for seed in (2, 3, 4)], [2, 2, 2])  # Its layers may be frozen.
        self.assertIn(f"have changed since {whole} was made, so it stays", self.call("logits", self.name, *LOGITS).stderr)
        self.assertEqual(save(5, [FIRST, SECOND]), (logits_of(5), 1))

    def test_a_save_with_a_cut_template_replaces_no_copy(self):
        for seed, (template, count) in enumerate((("whole", 1), ("{% for", 2), ("whole", 1)), 1):
            (self.a / "chat_template.jinja").write_text(template)
            self.retrain(seed)
            self.assertEqual(len(self.copies()), count)

    def test_a_folder_with_its_own_template_outlasts_a_twin_of_its_weights(self):
        (self.a / "chat_template.jinja").write_text("my own")
        self.runs(self.name, 0)
        shutil.rmtree(self.a)
        train(self.b, 0)
        self.runs(f"{self.b}:Q8_0", 0)
        self.assertIn("my own", self.output("inspect", self.name, "--json"))

    def test_no_command_reads_the_weights_of_a_half_written_folder(self):
        (self.a / SECOND).write_bytes(files_of(1)[SECOND])
        for words in (("logits", self.a, *LOGITS), ("logits", f"{self.a}:Q4_0", *LOGITS), ("quantize", self.a, self.home / "out.gguf", "Q8_0"),
                      ("run", judge_file(0), "--raw", "-p", "x", "--draft", self.a)):
            self.fails(*map(str, words), env=self.env, says=["half written", FIRST, SECOND, "touch"])
        self.assertEqual(self.copies(), [self.first])


class NamesTest(CatalogCase):
    def test_the_bare_name_stays_with_the_newest_copy_of_its_first_source(self):
        for folder, seed in ((self.a, 0), (self.b, 1), (self.a, 2), (self.a, 3)):
            train(folder, seed)
            self.runs(f"{folder}:Q8_0", seed)
        shutil.rmtree(self.a)
        self.assertRegex(self.runs("final:Q8_0", 3), f"final:Q8_0 means {self.a}:Q8_0(?s:.*)last copy")
        self.assertEqual(self.marks(), {f"{self.a}:Q8_0": ["source gone"], f"{self.b}:Q8_0": []})
        self.fails("run", str(self.a), "Hi", env=self.env, says=f"did you mean {self.a}:Q8_0?")
        self.fails("rm", "final", env=self.env, says=[f"{self.a}:Q8_0", f"{self.b}:Q8_0"])
        self.output("rm", "b/final:q8_0")
        self.assertEqual(list(self.listed()), ["final:Q8_0", "final:Q8_0:REPACKED"])
        self.runs("final:Q8_0", 3)

    def test_folders_that_share_a_copy_keep_their_own_settings(self):
        for folder in (self.a, self.b):
            train(folder, 0)
        (self.b / "config.json").write_bytes(tiny_folder(rms_norm_eps=0.1)["config.json"])
        expected = {name: self.output("logits", name, *LOGITS) for name in (f"{self.a}:Q8_0", f"{self.b}:Q8_0")}
        self.assertEqual((len(set(expected.values())), list(self.marks().values())), (2, [["shared"]] * 2))
        for folder in (self.a, self.b):
            shutil.rmtree(folder)
            self.assertEqual({name: self.output("logits", name, *LOGITS) for name in expected}, expected)
        self.assertIn("stays for another source", self.output("rm", f"{self.a}:Q8_0"))
        self.assertEqual(self.output("logits", "final:Q8_0", *LOGITS), expected[f"{self.b}:Q8_0"])
        self.output("rm", "final")
        self.assertEqual([path for path in self.models.rglob("*") if path.is_file()], [])

    def test_files_of_one_name_and_their_kv_are_kept_apart(self):
        self.env["KVASIR_KV_DISK"] = str(self.home / "kv")
        files = [self.home / name / "m.gguf" for name in "ab"]
        for seed, file in enumerate(files):
            file.parent.mkdir()
            shutil.copy(judge_file(seed), file)
            self.output("run", f"{file}:R8", "--raw", "-p", "x" * 40, "-n", 1, "--threads", 1)
        self.assertEqual(list(self.marks()), [f"{file}:R8" for file in files])
        self.output("rm", "--kv", "a/m.gguf:R8")
        self.assertEqual(list(self.listed("kv")), [f"{files[1]}:R8"])
        self.fails("rm", "m.gguf:R8", env=self.env, says=str(files[1]))

    def test_each_commit_keeps_its_copy_under_a_name_of_its_own(self):
        hub = self.use_hub({("o/tiny", "main"): files_of(0), ("o/tiny", "v2"): files_of(1)})
        self.runs("o/tiny", 0)
        self.runs("o/tiny@v2", 1)
        commit = next(self.home.glob("hf/hub/*/refs/main")).read_text()
        hub.repos["o/tiny", "main"] = files_of(2)
        self.runs("o/tiny", 2)
        self.assertEqual(self.marks(), {"o/tiny": ["original", "can be deleted"], "o/tiny:Q8_0": [],
                                        "o/tiny@v2:Q8_0": ["other revision"], f"o/tiny@{commit}:Q8_0": ["other revision"]})
        self.assertEqual(self.listed()["o/tiny:Q8_0:REPACKED"]["marks"], ["can be deleted"])
        self.fails("rm", "tiny", env=self.env, says="did you mean o/tiny?")
        self.output("rm", "o/tiny:BF16", "o/tiny:Q8_0:REPACKED")
        hub.seen.clear()
        for name, seed in (("o/tiny", 2), ("o/tiny@v2:Q8_0", 1), (f"o/tiny@{commit}:Q8_0", 0)):
            self.assertNotIn("quantizing", self.runs(name, seed))
        self.assertEqual(hub.seen, [])
        damage(self.listed()["o/tiny:Q8_0"]["place"])
        self.fails("logits", "o/tiny", *LOGITS, env=self.env | {"HF_HUB_OFFLINE": "1"}, code=1, says=["o/tiny:Q8_0", "damaged"])
        self.assertIn("made again", self.runs("o/tiny", 2))
        self.output("rm", "o/tiny:Q8_0")
        self.assertEqual(set(self.marks()), {"o/tiny", "o/tiny@v2:Q8_0", f"o/tiny@{commit}:Q8_0"})
        self.output("rm", "o/tiny")
        self.assertEqual(self.listed(), {})

    def test_ollamas_models_are_listed_and_run_but_never_removed(self):
        (self.home / "chat.jinja").write_text("{% for m in messages %}{{ m.content }}{% endfor %}")
        weights = judge_file(0).read_bytes()
        add_model(self.store, "mario:latest", model=weights, system=b"It's me.", params=b'{"num_predict": 3, "seed": 7}')
        add_model(self.store, "hf.co/me/repo:Q8_0", model=weights)
        add_model(self.store, "tuned:1b", model=weights, adapter=b"a")
        before = {path: path.stat().st_ctime_ns for path in self.store.rglob("*")}
        self.assertEqual(set(self.listed("ollama")), {"mario:latest", "hf.co/me/repo:Q8_0", "tuned:1b"})
        self.assertRegex(self.output("list"), r"tuned:1b .*\(Ollama\).*ADAPTER(?s:.*)total +0 ")
        for name in ("mario", "Mario:latest", "hf.co/me/repo:Q8_0"):
            self.runs(name, 0)
        self.assertIn("llama", self.output("inspect", "mario"))
        options = ("--chat-template", "chat.jinja", "--threads", 1)
        reply = json.loads(self.output("run", "mario", "Hi", "--json", "--ignore-eos", *options))
        self.assertEqual((reply["prompt_tokens"], len(reply["tokens"]), reply["seed"]), (len("It's me.Hi"), 3, 7))
        chat = subprocess.run([BINARY, "chat", "mario", *map(str, options)], input=b"/save saved.json\nHi\n/save saved.json\n",
                              env=self.env, cwd=self.home, capture_output=True, check=True)
        self.assertIn("It's me.", (self.home / "saved.json").read_text(), chat.stderr)
        self.fails("run", "tuned:1b", "Hi", env=self.env, says="ADAPTER")
        self.fails("rm", "mario", env=self.env, says="`ollama rm mario:latest`")
        self.assertEqual({path: path.stat().st_ctime_ns for path in self.store.rglob("*")}, before)


class DamageTest(CatalogCase):
    def setUp(self):
        super().setUp()
        train(self.a, 0)
        self.runs(f"{self.a}:Q8_0", 0)
        (self.copy,) = self.copies()

    def test_a_damaged_copy_is_made_again_and_its_repacked_file_stays(self):
        (repacked,) = self.models.glob("repacked/*.weights")
        written = repacked.stat().st_ctime_ns
        damage(self.copy)
        self.fails("logits", str(self.copy), *LOGITS, env=self.env, code=1, says=["damaged", str(self.a)])
        self.assertIn("is damaged", self.runs("final:Q8_0", 0))
        self.assertEqual(repacked.stat().st_ctime_ns, written)
        self.copy.chmod(0o600)
        self.assertNotIn("quantizing", self.runs("final:Q8_0", 0))

    def test_a_copy_without_a_checksum_is_judged_by_the_digest_of_its_first_load(self):
        for is_damaged in (False, True):
            os.remove(f"{self.copy}.checksum")  # As release 0.6.0 left it.
            damage(self.copy) if is_damaged else self.copy.touch()
            self.assertEqual("quantizing" in self.runs("final:Q8_0", 0), is_damaged)

    def test_damage_that_changes_no_date_fails_one_start_and_is_repaired_by_the_next(self):
        damage(self.copy)
        # Only a disk can do that, so the notes get the file's new dates instead.
        dates, checksum, checked = self.copy.stat(), pathlib.Path(f"{self.copy}.checksum"), pathlib.Path(f"{self.copy}.checked")
        modified, changed = ("{}.{}".format(*divmod(time, 10**9)) for time in (dates.st_mtime_ns, dates.st_ctime_ns))
        checksum.write_text("\n".join([*checksum.read_text().splitlines()[:2], f"{dates.st_size} {changed}\n"]))
        digest, formats = checked.read_bytes()[:32], {0: "F32", 8: "Q8_0", 30: "BF16"}
        tensors = "".join(f"{name} {formats[kind]}\n" for name, (_, kind, _) in gguf_file.read(self.copy)[1].items())
        text = f"{digest.hex()}{dates.st_ino} {dates.st_size} {modified} {changed}\n{tensors}".encode()
        xxh3 = ctypes.CDLL("libxxhash.so.0").XXH3_64bits_withSeed
        xxh3.restype = ctypes.c_uint64
        checked.write_bytes(digest + xxh3(text, ctypes.c_size_t(len(text)), ctypes.c_uint64(1)).to_bytes(8, "little"))
        self.fails("logits", "final:Q8_0", *LOGITS, "--cache-weights", "off", env=self.env, code=1, says="the disk has damaged")
        self.assertIn("made again", self.runs("final:Q8_0", 0))

    def test_the_copy_of_a_file_is_checked_with_its_settings(self):
        file = shutil.copy(judge_file(0), self.home / "m.gguf")
        expected = self.output("logits", f"{file}:R8", *LOGITS)
        (copy,) = self.models.glob("quantized/m.gguf/*.gguf")
        data = bytearray(copy.read_bytes())
        data[data.index(b"layer_norm_rms_epsilon") + len("layer_norm_rms_epsilon") + 7] = 0x3e
        copy.write_bytes(data)
        self.assertEqual(self.output("logits", "m.gguf:R8", *LOGITS), expected)


class ServingTest(CatalogCase):
    def serve(self, *options):
        return self.enterContext(Server("--all", *SMALL, *options, env=self.env))

    def offered(self, server):
        return [model["id"] for model in server.request("GET", "/v1/models")[2]["data"]]

    def test_the_names_of_one_model_share_its_process(self):
        self.use_hub({("o/tiny", "main"): files_of(0)})
        self.output("pull", "o/tiny")
        for name in ("one:latest", "two:latest"):
            add_model(self.store, name, model=judge_file(1).read_bytes())
        server = self.serve("--ollama")
        self.assertEqual(self.offered(server), ["o/tiny", "one:latest", "two:latest"])
        self.assertEqual([answer(server, name) for name in ("o/tiny:Q8_0", "o/tiny", "TWO", "one")], [answer_of(0)] * 2 + [answer_of(1)] * 2)
        self.assertEqual(set(children_of(server)), {"o/tiny", "one:latest"})
        self.assertEqual(server.request("GET", "/v1/models/o/tiny:Q8_0")[0], 200)
        server.post("/api/show", {"model": "o/tiny:Q8_0"})
        with Router(server.url) as router:
            self.assertEqual(answer(router, "o/tiny:Q8_0"), answer_of(0))
        add_model(self.store, "one:latest", model=judge_file(2).read_bytes())
        wait_until(lambda: answer(server, "one") == answer_of(2), "the new version")
        self.assertEqual(answer(server, "two"), answer_of(1))

    def test_a_new_version_replaces_a_loaded_model_once_it_is_whole(self):
        for folder, seed in ((self.a, 0), (self.b, 1)):
            train(folder, seed)
            self.runs(f"{folder}:Q8_0", seed)
        file = pathlib.Path(shutil.copy(judge_file(0), self.models / "plain.gguf"))
        server = self.serve()
        names = ("final:Q8_0", f"{self.a}:Q8_0", "plain")
        self.assertEqual(self.offered(server), ["final:Q8_0", f"{self.b}:Q8_0", "plain"])
        self.assertIn(f"final:Q8_0 means the model from {self.a}", server.log_text())

        def answers():
            self.offered(server)  # It searches.
            return [answer(server, name) for name in names]

        self.assertEqual(answers(), [answer_of(0)] * 3)
        processes = children_of(server)
        shutil.rmtree(self.a)
        file.unlink()
        self.assertEqual(answers(), [answer_of(0)] * 3)
        self.a.mkdir()
        for name, content in files_of(2).items():
            (self.a / name).write_bytes(content[:-99] if name.endswith(".safetensors") else content)
        file.write_bytes(judge_file(2).read_bytes()[:-99])
        self.assertEqual((answers(), children_of(server)), ([answer_of(0)] * 3, processes))
        train(self.a, 2)
        shutil.copy(judge_file(2), file)
        wait_until(lambda: server.log_text().count("because it has a new version") == 2, "both to stop without a request")
        self.assertEqual(answers(), [answer_of(2)] * 3)
        self.assertEqual(len(self.copies()), 2)

    def test_the_path_of_a_removed_model_never_leads_to_its_namesake(self):
        for folder, seed in ((self.a, 0), (self.b, 1)):
            train(folder, seed)
            self.runs(f"{folder}:Q8_0", seed)
        server = self.serve()
        self.assertEqual([answer(server, f"{folder}:Q8_0") for folder in (self.a, self.b)], [answer_of(0), answer_of(1)])
        self.output("rm", f"{self.a}:Q8_0")
        self.assertEqual(server.request("POST", "/v1/completions", {"model": f"{self.a}:Q8_0", "prompt": TOKENS})[0], 404)
        wait_until(lambda: self.offered(server) == ["final:Q8_0"], "one process for the other model")
        self.assertEqual([answer(server, name) for name in ("final:Q8_0", f"{self.b}:Q8_0")], [answer_of(1)] * 2)

    def test_the_last_copy_answers_while_its_source_is_mixed_or_broken(self):
        def wake():
            server.post("/api/generate", {"model": "final:Q8_0", "keep_alive": 0})
            wait_until(lambda: server.metrics()['kvasir_model_memory_bytes{model="final:Q8_0"}'] == 0, "the unloading")
            return answer(server, "final:Q8_0")

        train(self.a, 0)
        self.runs(f"{self.a}:Q8_0", 0)
        server = self.serve()
        self.assertEqual(answer(server, "final:Q8_0"), answer_of(0))
        shard = min(name for name in files_of(1) if name.endswith(".safetensors"))
        (self.a / shard).write_bytes(files_of(1)[shard])
        self.assertEqual(wake(), answer_of(0))
        train(self.a, 1)
        config = json.loads(files_of(1)["config.json"])
        (self.a / "config.json").write_text(json.dumps(config | {"num_hidden_layers": config["num_hidden_layers"] + 1}))
        wait_until(lambda: "final:Q8_0 keeps its loaded version" in server.log_text(), "a look at the new files")
        self.assertEqual(wake(), answer_of(0))
        self.assertIn("using the copy of the previous weights", server.log_text())
        train(self.a, 1)
        self.assertEqual(wake(), answer_of(1))

    def test_a_model_wakes_with_its_last_good_copy(self):
        def wake():
            server.post("/api/generate", {"model": name, "keep_alive": 0})
            wait_until(lambda: server.metrics()[f'kvasir_model_memory_bytes{{model="{name}"}}'] == 0, "the unloading")
            return answer(server, name)

        for is_named in (False, True):
            self.setUp()
            train(self.a, 0)
            self.runs(f"{self.a}:Q8_0", 0)
            name, words = ("final", (f"{self.a}/../final:q8_0", "--sleep-idle-seconds", 3600)) if is_named else ("final:Q8_0", ("--all",))
            with Server(*words, *SMALL, env=self.env) as server:
                (self.a / FIRST).write_bytes(files_of(1)[FIRST])
                self.assertEqual(wake(), answer_of(0))
                train(self.a, BROKEN)
                self.assertEqual([wake(), wake()], [answer_of(0)] * 2)
                self.assertRegex(server.log_text(), "not numbers.*previous weights(?s:.*)compute NaN.*previous weights")
                train(self.a, 1)
                self.assertEqual((wake(), len(self.copies())), (answer_of(1), 1))

    def test_a_clear_reaches_the_copy_that_answers_for_broken_weights(self):
        def is_cached():
            usage = server.complete(TOKENS * 20, model="final", max_tokens=1)["usage"]
            server.post("/api/generate", {"model": "final", "keep_alive": 0})
            wait_until(lambda: server.metrics()['kvasir_model_memory_bytes{model="final"}'] == 0, "the unloading")
            return usage["prompt_tokens_details"]["cached_tokens"] > 0

        train(self.a, 0)
        disk = "--kv-disk", self.home / "kv", "--store-wait-ms", 20000
        with Server(f"{self.a}:Q8_0", "--sleep-idle-seconds", 3600, *disk, *SMALL, env=self.env) as server:
            self.assertEqual([is_cached(), is_cached()], [False, True])
            # Two broken versions that have never run come before the good one.
            train(self.a, BROKEN)
            self.output("inspect", f"{self.a}:Q8_0")
            (self.a / FIRST).write_bytes(files_of(1)[FIRST])
            (self.a / SECOND).touch()
            server.post("/v1/kv/clear", {"model": "final"})
            self.assertEqual([is_cached(), is_cached()], [False, True])

    def test_a_link_to_a_broken_checkpoint_answers_with_its_last_good_target(self):
        def point_at(name, seed):
            train(self.home / name, seed)
            link.unlink(missing_ok=True)
            link.symlink_to(name)

        def wake():
            result = answer(server, "latest")
            usage = server.complete(TOKENS[::-1] * 20, model="latest", max_tokens=1)["usage"]
            server.post("/api/generate", {"model": "latest", "keep_alive": 0})
            wait_until(lambda: server.metrics()['kvasir_model_memory_bytes{model="latest"}'] == 0, "the unloading")
            return result, usage["prompt_tokens_details"]["cached_tokens"] > 0

        link = self.home / "latest"
        point_at("step-1", 0)
        server = self.serve(f"{link}:q8_0", "--kv-disk", self.home / "kv", "--store-wait-ms", 20000)
        self.assertEqual(wake(), (answer_of(0), False))
        point_at("step-2", BROKEN)
        self.assertEqual(wake(), (answer_of(0), True))
        server.post("/v1/kv/clear", {"model": "latest"})
        self.assertEqual(wake(), (answer_of(0), False))
        point_at("step-2", 1)
        self.assertEqual(wake(), (answer_of(1), False))
        self.assertEqual(answer(server, "step-1:Q8_0"), answer_of(0))
        point_at("step-3", 2)
        (link / SECOND).unlink()
        shutil.rmtree(self.home / "step-2")
        self.assertEqual(wake(), (answer_of(1), True))

    def test_a_path_through_a_link_shares_its_targets_process_only_until_the_link_moves(self):
        for seed, run in enumerate(("one", "two")):
            train(self.home / run / "best", seed)
        link, target = self.home / "latest", f"{self.home}/one/best:Q8_0"
        link.symlink_to("one")
        server = self.serve(f"{link}/best:Q8_0")
        self.assertEqual([answer(server, name) for name in ("best", target)], [answer_of(0)] * 2)
        [shared] = server.request("GET", "/api/ps")[2]["models"]
        link.unlink()
        link.symlink_to("two")
        server.post("/api/generate", {"model": shared["name"], "keep_alive": 0})
        wait_until(lambda: server.metrics()['kvasir_model_memory_bytes{model="best"}'] == 0, "the unloading")
        self.assertEqual([answer(server, name) for name in (target, "best")], [answer_of(0), answer_of(1)])

    def test_a_clear_by_a_name_that_has_become_an_alias_covers_its_former_model(self):
        self.models.mkdir(parents=True)
        for name in "one", "two":
            scripted_model.write(str(self.models / f"{name}.gguf"), {"": name})
        link = self.models / "latest.gguf"
        link.symlink_to("one.gguf")
        server = self.serve("--kv-disk", self.home / "kv")
        path = "/v1/responses/" + server.post("/v1/responses", {"model": "latest", "input": "Hi"})["id"]
        server.post("/api/generate", {"model": "latest", "keep_alive": 0})
        wait_until(lambda: server.metrics()['kvasir_model_memory_bytes{model="latest"}'] == 0, "the unloading")
        link.unlink()
        link.symlink_to("two.gguf")
        server.request("GET", "/v1/models")  # It searches the folder again.
        self.assertEqual(server.request("GET", path)[0], 200)
        places = server.post("/v1/kv/clear", {"model": "latest"})["not_reached"]
        self.assertIn("latest", [place.get("server") for place in places])
        self.assertEqual(server.request("GET", path)[0], 404)

    def test_a_server_outlasts_the_replacement_of_its_copy(self):
        train(self.a, 0)
        with Server(f"{self.a}:Q8_0", *SMALL, env=self.env) as server:
            train(self.a, 1)
            self.runs(f"{self.a}:Q8_0", 1)
            self.assertEqual((len(self.copies()), len(list(self.models.glob("repacked/*")))), (1, 1))
            self.assertEqual(answer(server), answer_of(0))


if __name__ == "__main__":
    unittest.main()
