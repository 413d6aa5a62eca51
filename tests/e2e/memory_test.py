"""The memory plan holds under each kind of limit, and experts that do not fit are mapped from a file."""

import json
import os
import pathlib
import re
import signal
import tempfile
import unittest

from cli_harness import SMOLLM2, need, process_file, wait_until
from support.file_damage import flip_a_bit
from support.memory_limits import LimitedServer, MemoryCase, after


class PlanTest(MemoryCase):
    def test_run_fits_a_small_address_space(self):
        need(SMOLLM2)
        for disk in ("off", self.work / "kv"):
            result = self.under(after("ulimit -v 450000"), "run", SMOLLM2, "Hi", "-n", "2", "--threads", "2", "--kv-disk", disk)
            self.assertNotIn("warning", result.stderr)

    def test_a_parent_keeps_the_limits_of_a_single_server(self):
        need(SMOLLM2)
        limits = after("ulimit -v 921600 && ulimit -Sn 256 && ulimit -Hn 700")
        with LimitedServer(limits, SMOLLM2, self.tiny("llama"), "--threads", 2, "--max-connections", 206) as server:
            self.assertEqual(server.complete("1, 2,", max_tokens=1)["usage"]["completion_tokens"], 1)
            self.assertRegex(process_file(server.process.pid, "limits"), r"Max open files +700 ")
            self.assertRegex(server.log_text(), r"memory plan of SmolLM2.*, requests \d")

    def test_inspect_shows_the_plan_that_the_server_stays_within(self):
        model, machine = self.tiny("gemma4_moe"), self.machine(128 << 10)
        plan = re.search(r"memory plan +(.* of 128 MiB available: .*)", self.under(machine, "inspect", model).stdout)[1]
        total = json.loads(self.under(machine, "inspect", model, "--json").stdout)["memory_plan"]["total_bytes"]
        self.assertLessEqual(total, 128 << 20)
        with LimitedServer(machine, model, "--kv-disk", self.work / "kv") as server:
            self.assertEqual(server.wait_for_output("memory plan: (.*)\n")[1], plan)
            for token in range(3, 40):
                server.complete([token] * 1000, max_tokens=1)
            self.assertLess(server.memory_bytes(), total)

    def test_a_size_that_cannot_fit_starts_with_a_warning(self):
        result = self.under(self.machine(100 << 10), "run", self.tiny("llama"), "ab", "--raw", "-n", "1", "--kv-memory", "200M")
        self.assertRegex(result.stderr, "warning: the memory may run out.*KV cache 200 MiB")

    def test_a_huge_limit_for_requests_warns_and_takes_no_kv_memory(self):
        model, sizes = self.tiny("llama"), set()
        for flags in ([], ["--request-memory", "900G"], ["--max-body", "100G"]):
            with LimitedServer(self.machine(8 << 20, 8 << 20), model, "--max-batch", 512, *flags) as server:
                sizes.add(int(server.wait_for_output(r"KV cache (\d+) MiB")[1]))
                self.assertEqual("the memory may run out" in server.log_text(), bool(flags))
        self.assertEqual(len(sizes), 1)
        self.assertGreater(sizes.pop(), 256)


class ReadingsTest(MemoryCase):
    def available(self, files):
        """The plan's MiB on a machine of 8 GiB, where /proc and /sys have only these further files."""
        root = pathlib.Path(tempfile.mkdtemp(dir=self.work))
        for name, text in {"proc/meminfo": "MemTotal: 8388608 kB\nMemAvailable: 4194304 kB\n", "sys/empty": "", **files}.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        prefix = self.machine(0) + after(f"mount --bind {root}/sys /sys && mount --bind {root}/proc /proc")
        return int(re.search(r"of (\d+) MiB available", self.under(prefix, "inspect", self.tiny("llama")).stdout)[1])

    def test_the_arc_of_zfs_is_available(self):
        self.assertEqual(self.available({"proc/spl/kstat/zfs/arcstats": f"name type data\nc_min 4 {1 << 30}\nsize 4 {3 << 30}\n"}), 6144)

    def test_a_hidden_parent_group_limits_the_plan(self):
        self.assertEqual(self.available({"sys/fs/cgroup/memory/memory.stat": f"hierarchical_memory_limit {1 << 30}\n"}), 1024)

    def test_only_the_bound_node_counts(self):
        nodes = {f"sys/devices/system/node/node{i}/meminfo": f"Node {i} MemTotal: 4194304 kB\nNode {i} MemFree: {gib << 20} kB\n"
                 for i, gib in enumerate((3, 1))}
        self.assertEqual(self.available(nodes | {"proc/self/numa_maps": "400000 bind:1 anon=1\n"}), 1024)

    def test_a_stated_size_replaces_the_readings_also_for_children(self):
        model, full, stated = self.tiny("qwen3_moe"), self.machine(100), ("--available-memory", "500M")
        self.assertIn("of 500 MiB available", self.under([], "inspect", model, *stated).stdout)
        for models, mib in (([model], 500), ([model, self.tiny("llama")], 450)):
            with LimitedServer(full, *models, *stated, "--models-dir", self.work) as server:
                server.complete([5, 9], model="qwen3_moe", max_tokens=1)
                plan = wait_until(lambda: re.search(r"of (\d+) MiB available: weights [^,]*, KV cache ([\d.]+) MiB",
                                                    server.output() + server.log_text()), "the plan")
                self.assertEqual(int(plan[1]), mib)
                (limit,) = (value for name, value in server.metrics().items() if name.startswith("kvasir_kv_limit_bytes"))
                self.assertAlmostEqual(limit / (1 << 20), float(plan[2]), delta=1)

    def test_a_stated_size_is_refused_for_one_model(self):
        settings = self.work / "config.ini"
        settings.write_text("[model a]\navailable-memory = 1G\n")
        self.assertIn("same for all models", self.under([], "serve", "a", "b", "--config", settings, code=2).stderr)

    def test_a_wrong_stated_size_is_reported(self):
        command = ("logits", self.tiny("llama"), "--tokens", "5", "--available-memory")
        self.assertIn("2G is more than the 1024 MiB", self.under(self.machine(100), *command, "2G").stderr)
        for size in ("0", "much", "24", "24000"):
            self.assertIn("--available-memory", self.under([], *command, size, code=2).stderr)

    def test_host_memory_is_a_quarter_of_a_stated_size(self):
        with LimitedServer([], self.tiny("llama"), "--device", "simulated", "--available-memory", "400M") as server:
            server.wait_for_output("KV is kept in 100 MiB of this machine's memory")

    def test_an_integrated_gpu_takes_at_most_half_of_the_available_memory_for_kv(self):
        with LimitedServer(self.machine(300 << 10), self.tiny("llama"), "--device", "simulated", "--max-batch", 256) as server:
            self.assertIn(server.metrics()["kvasir_kv_limit_bytes"] // (1 << 20), range(100, 150))


class MappedExpertsTest(MemoryCase):
    def logits(self, model, prefix, code=0):
        return self.under(prefix, "logits", model, "--tokens", ",".join(map(str, range(64))), "--top", "8", code=code)

    def kept(self):
        return list(self.work.glob("repacked/*"))

    def test_logits_are_the_same_and_the_file_is_written_once(self):
        for family in ("qwen3_5_moe", "gemma4_moe", "gpt_oss", "deepseek_v3"):
            model = self.tiny(family)
            expected = self.logits(model, []).stdout
            self.assertEqual(self.kept(), [])
            for says in ("is written now and needs", "takes"):
                result = self.logits(model, self.machine(100))
                self.assertRegex(result.stderr, rf"experts are mapped from .*, which {says} [\d.]+ .iB of disk space")
                self.assertEqual(result.stdout, expected)
            self.assertIn(f"{family}:REPACKED", self.under([], "list").stdout)
            self.under([], "rm", family)

    def test_removing_a_model_removes_its_repacked_file(self):
        self.logits(f"{self.tiny('qwen3_moe')}:Q8_0", self.machine(100))
        self.assertEqual(len(self.kept()), 1)
        self.under([], "rm", "qwen3_moe:Q8_0")
        self.assertEqual(self.kept(), [])

    def test_only_the_weights_that_every_token_reads_must_fit(self):
        model = self.tiny("qwen3_moe")  # 0.6 MiB, and 1.1 MiB of experts.
        self.logits(model, self.machine(100, total_kib=1200))
        self.assertIn("even without the experts", self.logits(model, self.machine(100, total_kib=500), code=1).stderr)

    def test_damage_is_repaired_or_reported(self):
        model, machine = self.tiny("qwen3_moe"), self.machine(100)
        expected = self.logits(model, machine).stdout
        (kept,) = self.kept()
        good = kept.read_bytes()
        expert = len(good) // 2
        for damage, place in ((flip_a_bit, 0), (flip_a_bit, expert), (flip_a_bit, len(good) - 50), (os.truncate, expert)):
            for keeps_date in (False, True):  # As a failing disk does.
                date = kept.stat().st_mtime_ns
                damage(kept, place)
                if keeps_date:
                    os.utime(kept, ns=(date, date))
                if keeps_date and (damage, place) == (flip_a_bit, expert):
                    result = self.logits(model, machine, code=1)
                    self.assertIn("are damaged; start again", result.stderr)
                    self.assertEqual(result.stdout, "")
                self.assertEqual(self.logits(model, machine).stdout, expected)
                self.assertTrue(kept.read_bytes() == good, place)

    def test_damage_under_a_running_server_gives_no_answer(self):
        model = self.tiny("qwen3_moe")
        for damage in (flip_a_bit, os.truncate):
            with LimitedServer(self.machine(100), model, "--models-dir", self.work) as server:
                server.complete(list(range(64)), max_tokens=1)
                (kept,) = self.kept()
                damage(kept, kept.stat().st_size // 2)
                self.assertRaises(ConnectionError, server.complete, list(range(1, 64)), max_tokens=1)
                self.assertEqual(server.process.wait(120), 1)
                self.assertIn("are damaged", server.log_text())

    def test_a_full_disk_is_an_error_unless_the_weights_barely_fit(self):
        model = self.tiny("qwen3_moe")
        (self.work / "repacked").mkdir()
        small_disk = after(f"mount -t tmpfs -o size=64k none {self.work}/repacked")
        result = self.logits(model, self.machine(100) + small_disk, code=1)
        self.assertRegex(result.stderr, r"needs [\d.]+ MiB, but the disk has only 64 KiB free; .*--cache-weights")
        result = self.logits(model, self.machine(4000) + small_disk)
        self.assertIn("barely fits", result.stderr)
        self.assertEqual(result.stdout, self.logits(model, []).stdout)

    def test_a_repack_that_is_killed_leaves_no_file_to_use(self):
        model, machine = self.tiny("qwen3_moe"), self.machine(100)
        expected = self.logits(model, machine).stdout
        (kept,) = self.kept()
        all_but_the_end = ["prlimit", "--core=0", f"--fsize={kept.stat().st_size - 1}"]
        kept.unlink()
        self.logits(model, machine + all_but_the_end, code=-signal.SIGXFSZ)
        self.assertFalse(kept.exists())
        self.assertEqual(self.logits(model, machine).stdout, expected)


if __name__ == "__main__":
    unittest.main()
