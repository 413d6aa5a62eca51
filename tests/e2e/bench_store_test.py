"""kvasir bench store without an address measures the disk."""

import json
import os
import tempfile
import unittest

from cli_harness import ProgramTest


class BenchStoreTest(ProgramTest):
    def test_the_disk_is_measured_and_left_as_it_was(self):
        with tempfile.TemporaryDirectory() as folder:
            done = self.works("bench", "store", "--dir", folder, "--block", "16K", "--size", "8M", "-r", "1", "--json")
            self.assertEqual(os.listdir(folder), [])
        report = json.loads(done.stdout)
        self.assertLessEqual({"write", "load"}, set(report))


if __name__ == "__main__":
    unittest.main()
