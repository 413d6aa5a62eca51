"""An n-gram table stays in the model's files. Block names follow its content, and no answer comes from a changed one."""

import contextlib
import json
import math
import os
import shutil
import struct
import unittest

import family_folder
from memory_test import MemoryCase
from server_harness import Server

TABLE = "model.language_model.layers.2.ple.ple_embedding.ngram_embedding"
PROMPT = list(range(3, 43))
ROWS, COLUMNS = 1 << 21, 32


class NgramTableTest(MemoryCase):
    def large(self):
        """The weights' file of a folder whose table is in FP8, and thus converted. The table is the file's last 64 MiB."""
        tensors = family_folder.tensors_of(json.loads((family_folder.GOLDEN / "qwen4_exp.json").read_text()))
        tensors = {name: tensor for name, tensor in tensors.items() if not name.startswith(TABLE)}
        tensors[f"{TABLE}.weight_scale"] = [1], struct.pack("<f", 0.01)
        tensors[f"{TABLE}.shard_0.weight"] = [ROWS, COLUMNS], bytes(range(64)) * (ROWS * COLUMNS // 64)
        types = {name: {1: "F8_E4M3", 2: "BF16", 4: "F32", 8: "I64"}[len(data) // math.prod(shape)]
                 for name, (shape, data) in tensors.items()}
        path = self.tiny("qwen4_exp") / "model.safetensors"
        path.write_bytes(family_folder.safetensors(tensors, types))
        return path

    def serve(self, model, *args):
        return Server(model, "--kv-disk", "off", "--models-dir", self.work, *args)

    def names(self, model, *args):
        with self.serve(model, *args) as server:
            server.complete(PROMPT, max_tokens=1)
            return {block["hash"] for block in server.request("GET", "/v1/kv")[2]["data"]}

    def test_the_table_is_hashed_once_and_again_after_any_change(self):
        path = self.large()
        names = self.names(path.parent, "--threads", 1)
        self.assertTrue(names)
        note, = self.work.glob("repacked/*")
        os.utime(note, (0, 0))
        self.assertEqual(self.names(path.parent), names)
        self.assertEqual(note.stat().st_mtime, 0)
        note.write_bytes(bytes(8) + note.read_bytes()[8:])
        self.assertEqual(self.names(path.parent, "--threads", 3), names)
        # A converted row has 34 bytes, so rows do not end where the hashed pieces of 4 MiB do.
        for row in ((8 << 20) // 34 - 1, (8 << 20) // 34, ROWS - 1):
            overwrite(path, (row - ROWS) * COLUMNS)
            before, names = names, self.names(path.parent)
            self.assertFalse(before & names, row)

    def test_the_table_needs_no_memory_beside_mapped_experts(self):
        model = self.large().parent
        command = ("logits", model, "--tokens", ",".join(map(str, PROMPT)), "--top", "8")
        mapped = [self.under(self.machine(100, total_kib=16 << 10), *command) for _ in range(2)]
        self.assertIn("experts are mapped", mapped[0].stderr)
        self.assertEqual({each.stdout for each in mapped}, {self.under([], *command).stdout})
        self.assertIn("they would take", self.under(self.machine(100, total_kib=2000), *command, code=1).stderr)

    def test_the_file_may_be_replaced_but_not_overwritten(self):
        path = self.tiny("qwen4_exp") / "model.safetensors"
        original = shutil.copy(path, self.work)
        with self.serve(path.parent) as server:
            path.chmod(0o600)
            os.replace(shutil.copy(original, self.work / "new"), path)
            overwrite(path, -2)
            server.complete(PROMPT, max_tokens=1)
        for damage in (lambda: os.truncate(path, 0), lambda: overwrite(path, -2), lambda: overwrite(path.rename(self.work / "old"), -2)):
            shutil.copy(original, path)
            with self.serve(path.parent) as server:
                damage()
                with contextlib.suppress(OSError):
                    self.fail(server.complete(PROMPT, max_tokens=1))
                self.assertEqual(server.process.wait(), 1)
                self.assertIn("replace model files by renaming", server.log_text())


def overwrite(path, offset_from_end):
    """Changes one byte and keeps the file's date, as `cp -p` can."""
    dates = path.stat()
    with path.open("r+b") as file:
        file.seek(offset_from_end, os.SEEK_END)
        file.write(b"\x50")
    os.utime(path, ns=(dates.st_atime_ns, dates.st_mtime_ns))


if __name__ == "__main__":
    unittest.main()
