"""--cache-weights never changes an answer, whatever happens to the kept file or to the model."""

import os
import pathlib
import resource
import shutil
import signal
import subprocess
import tempfile
import unittest

from cli_harness import BINARY, kvasir, slim_model
from support.file_damage import flip_a_bit


class CacheWeightsTest(unittest.TestCase):
    def setUp(self):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.model = shutil.copy(slim_model(), folder / "model.gguf")
        self.cache = folder / "new" / "weights"
        self.command = ["logits", str(self.model), "--tokens", "504,6376,314", "--top", "8"]

    def logits(self, *options):
        result = kvasir(*self.command, *options)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def cached_logits(self, *options):
        return self.logits("--cache-weights", str(self.cache), *options)

    def test_the_second_start_uses_the_file_on_either_device(self):
        expected = self.logits()
        self.assertEqual(self.cached_logits("--device", "simulated"), expected)
        (kept,) = self.cache.iterdir()
        self.assertEqual(kept.stat().st_mode & 0o077, 0)
        written = kept.stat().st_mtime_ns
        for device in ("cpu", "simulated"):
            self.assertEqual(self.cached_logits("--device", device), expected)
        self.assertEqual(kept.stat().st_mtime_ns, written)

    def test_a_damaged_file_is_replaced(self):
        expected = self.cached_logits()
        (kept,) = self.cache.iterdir()
        good = kept.read_bytes()
        for damage, place in ((flip_a_bit, len(good) // 2), (flip_a_bit, len(good) - 20), (os.truncate, 4096), (os.truncate, 7)):
            damage(kept, place)
            self.assertEqual(self.cached_logits(), expected)
            self.assertTrue(kept.read_bytes() == good, place)

    def test_a_changed_model_with_the_old_size_and_date_is_noticed(self):
        before, stat = self.cached_logits(), self.model.stat()
        flip_a_bit(self.model, stat.st_size - 1)  # The sign of a weight of the last norm.
        os.utime(self.model, ns=(stat.st_atime_ns, stat.st_mtime_ns))
        after = self.cached_logits()
        self.assertNotEqual(after, before)
        self.assertEqual(after, self.logits())
        self.assertEqual(len(list(self.cache.iterdir())), 1)

    def test_no_room_for_the_file_is_only_a_warning(self):
        def limit_files():
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
        result = subprocess.run([BINARY, *self.command, "--cache-weights", self.cache], preexec_fn=limit_files,
                                capture_output=True, check=True)
        self.assertEqual(result.stdout, self.logits())
        self.assertIn(b"going on without it", result.stderr)
        self.assertEqual(list(self.cache.iterdir()), [])

    def test_a_folder_that_cannot_be_created_is_an_error(self):
        result = kvasir(*self.command, "--cache-weights", str(self.model))
        self.assertEqual(result.returncode, 2)
        self.assertIn(b"--cache-weights: cannot create the folder", result.stderr)


if __name__ == "__main__":
    unittest.main()
