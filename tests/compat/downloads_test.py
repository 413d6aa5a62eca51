"""The grades and the partial downloads that releases since 0.11.0 leave in a home folder still count.

A grade names its files by their paths and dates, which a record cannot keep. So a record has a placeholder for each hash.
"""

import contextlib
import hashlib
import math
import os
import pathlib
import struct
import tempfile
import unittest

from copies_test import TOKENS, Home, folder_files, path_hash
from harness import cli, entries
from support.hub_mock import Hub  # harness has put tests/e2e on the path.

FILE = "m-Q8_0.gguf"
KEPT_BYTES = 5000
# A start that probes the weights again passes over a bad commit too. These words tell that it has read the grade instead.
REASON, RECORDED_REASON = "not numbers", "not numbers, as recorded"


@contextlib.contextmanager
def home_with_hub():
    with contextlib.closing(Hub()) as hub, tempfile.TemporaryDirectory() as folder:
        yield Home(folder, HF_ENDPOINT=hub.url("/"), no_proxy="*"), hub


def gguf_bytes():
    with tempfile.TemporaryDirectory() as folder:
        home = Home(folder)
        home.write("model", folder_files("file"))
        home.run("quantize", "HOME/model", f"HOME/{FILE}", "Q8_0")
        return (home.path / FILE).read_bytes()


def versions_in(home):
    """Yields (the path of a version's grade, the stamp of its files' dates, a placeholder for the grade's name)."""
    for snapshot in home.path.glob(".cache/huggingface/hub/*/snapshots/*"):
        files = sorted(snapshot.iterdir())
        targets = "".join(f"{file.name} {file.resolve()}\n" for file in files)
        dates = "".join("{} {}.{}\n".format(stat.st_size, *divmod(stat.st_ctime_ns, 10**9)) for stat in map(os.stat, files))
        yield snapshot.parents[1] / "kvasir-checks" / path_hash(targets.encode()), path_hash(dates.encode()), snapshot.name


def observe_grades():
    """Each repository gets a new commit whose headers are good, but which computes NaN."""
    file, folder = gguf_bytes(), folder_files("folder")
    versions = {"o/file": ({FILE: file}, FILE, struct.pack("<f", 1), struct.pack("<f", math.nan)),
                "o/folder:BF16": (folder, "model.safetensors", b"\x80\x3f", b"\xc0\x7f")}
    with home_with_hub() as (home, hub):
        logits = {}
        for name, (files, weights, one, nan) in versions.items():
            branch = name.partition(":")[0], "main"
            hub.repos[branch] = files
            logits[name] = home.logits(name)
            hub.repos[branch] = files | {weights: files[weights].replace(one * 64, nan * 64)}
            done = cli.kvasir("logits", name, "--tokens", str(TOKENS[0]), env=home.environment)
            assert REASON.encode() in done.stderr, done.stderr
        for grade, stamp, placeholder in list(versions_in(home)):
            if grade.exists():
                grade.with_name(placeholder).write_text(grade.read_text().replace(stamp, "STAMP"))
                grade.unlink()
        return {"logits": logits, **home.record()}


def restore_grades(home):
    for grade, stamp, placeholder in versions_in(home):
        if (recorded := grade.with_name(placeholder)).exists():
            grade.write_text(recorded.read_text().replace("STAMP", stamp).replace(REASON, RECORDED_REASON))
            recorded.unlink()


def pulls(hub, file):
    """The commands that download the file with its checksum: by its repository, and by its URL."""
    return ("pull", "o/file"), ("pull", hub.url(f"/o/file/resolve/main/{FILE}"), "--sha256", hashlib.sha256(file).hexdigest())


def observe_parts():
    """The server sends no validator, so only the checksum allows resuming."""
    file = gguf_bytes()

    def break_off(handler, path):
        if path == FILE and handler.command == "GET" and not handler.piece:
            handler.serve(file, etag=None, cut=KEPT_BYTES)
            return True
        return False

    with home_with_hub() as (home, hub):
        hub.repos["o/file", "main"], hub.meddle = {FILE: file}, break_off
        for command in pulls(hub, file):
            cli.kvasir(*command, "--retries", "0", env=home.environment)
        assert [path.stat().st_size for path in home.path.rglob("*.part")] == [KEPT_BYTES] * 2
        return home.record()


def observe():
    return {"grades": observe_grades(), "parts": observe_parts()}


class DownloadsTest(unittest.TestCase):
    def restored(self, record):
        home = Home(self.enterContext(tempfile.TemporaryDirectory()), HF_HUB_OFFLINE="1")
        home.restore(record)
        return home

    def log_of_start(self, home, name):
        done = cli.kvasir("logits", name, "--tokens", str(TOKENS[0]), env=home.environment)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stderr.decode()

    def test_a_commit_that_has_computed_nan_is_not_tried_again(self):
        for record in entries("downloads", "grades"):
            home = self.restored(record)
            restore_grades(home)
            for name in record["logits"]:
                self.assertIn(RECORDED_REASON, self.log_of_start(home, name))
            self.assertEqual({name: home.logits(name) for name in record["logits"]}, record["logits"])

    def test_without_its_grade_such_a_commit_is_probed_again(self):
        for record in entries("downloads", "grades"):
            home = self.restored(record)  # Under the placeholder's name, a grade is not found.
            for name in record["logits"]:
                self.assertIn(f"{REASON} (after token", self.log_of_start(home, name))

    def test_a_part_resumes_by_its_checksum_from_another_server_and_commit(self):
        file = gguf_bytes()
        for record in entries("downloads", "parts"):
            with home_with_hub() as (home, hub):
                home.restore(record)
                hub.repos["o/file", "main"] = {FILE: file, "README.md": b"A later commit."}
                for command in pulls(hub, file):
                    hub.seen.clear()
                    printed = home.run(*command)
                    self.assertEqual(pathlib.Path(printed.decode().strip()).read_bytes(), file)
                    self.assertEqual([fields["Range"] for _, fields in hub.seen if "Range" in fields], [f"bytes={KEPT_BYTES}-"])
                self.assertEqual(hub.sent, [FILE] * 2)


if __name__ == "__main__":
    unittest.main()
