"""tools/jobs.py, on imitated machines."""

import os
import pathlib
import sys
import tempfile
import unittest
from unittest import mock

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "tools"))
import jobs  # noqa: E402

GIB = 1 << 30


class JobsTest(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch.dict(os.environ, clear=True))

    def machine(self, cpus, gib, cgroup="0::/", files=None):
        """The system itself takes half a GiB."""
        root = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        texts = {"proc/meminfo": f"MemTotal:  {gib << 20} kB\nMemFree:  9 kB\nMemAvailable:  {(gib << 20) - (1 << 19)} kB",
                 "proc/self/cgroup": cgroup, **{f"sys/fs/cgroup/{name}": text for name, text in (files or {}).items()}}
        for name, text in texts.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(f"{text}\n")
        with mock.patch("os.sched_getaffinity", return_value=range(cpus)), mock.patch("os.cpu_count", return_value=cpus):
            return jobs.this_machine(root)

    def test_compilers_are_limited_by_cpus_and_memory(self):
        sizes = [(16, 8), (2, 4), (16, 64), (4, 1)]
        self.assertEqual([jobs.compilers(self.machine(*size)) for size in sizes], [4, 2, 16, 1])

    def test_the_tightest_cgroup_counts_without_its_page_cache(self):
        second = {"job/step/memory.max": "max", "job/step/cpu.max": "max 100000", "job/cpu.max": "250000 100000",
                  "job/memory.max": 5 * GIB, "job/memory.stat": f"anon {GIB}\nfile {4 * GIB}\nanon_thp 7"}
        self.assertEqual(self.machine(64, 256, "0::/job/step", second)[:2], (3, 4 * GIB))
        first = {"memory/memory.limit_in_bytes": 5 * GIB, "memory/memory.stat": f"rss 7\ntotal_rss {GIB}",
                 "cpu,cpuacct/cpu.cfs_quota_us": -1, "cpu,cpuacct/cpu.cfs_period_us": 100000}
        self.assertEqual(self.machine(64, 256, "4:memory:/docker/a\n3:cpu,cpuacct:/docker/a", first)[:2], (64, 4 * GIB))

    def test_tests_and_builds_fit_together(self):
        for cpus, gib, builds in ((cpus, gib, builds) for cpus in (2, 16) for gib in range(4, 40, 4) for builds in (1, 4)):
            machine = self.machine(cpus, gib)
            plan = jobs.queue_jobs(machine, builds)
            running = plan.compilers * (1 if plan.builds_take_turns else builds)
            self.assertLess(plan.tests * jobs.TEST_BYTES + running * machine.compiler_bytes, gib * GIB)
        self.assertEqual(jobs.queue_jobs(self.machine(2, 24), 4), (2, 2, False))

    def test_the_variable_decides(self):
        os.environ["CMAKE_BUILD_PARALLEL_LEVEL"] = "7"
        self.assertEqual((jobs.compilers(self.machine(2, 4)), jobs.queue_jobs(self.machine(64, 256), 1).compilers), (7, 7))
        os.environ["CMAKE_BUILD_PARALLEL_LEVEL"] = "many"
        self.assertRaisesRegex(ValueError, "must be a number", jobs.compilers, self.machine(2, 4))


if __name__ == "__main__":
    unittest.main()
