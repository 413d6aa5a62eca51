"""Kvasir on a cluster: imitated locks and quotas, the limits of a job, a silent hub, and the guide for Slurm."""

import json
import os
import pathlib
import random
import re
import signal
import socket
import subprocess
import threading
import unittest

from cli_harness import BINARY, ROOT, clean_environment, wait_until
from server_harness import Server
from support.file_server import Server as FileServer
from support.hub_mock import Hub, tiny_folder
from support.memory_limits import LimitedServer, MemoryCase, after
from support.models import adapter_folder
from support.pasted_pages import section_of

LOGITS = ["--tokens", "5,9", "--threads", "1"]
PLENTY = 1 << 40
FILE_SYSTEM = f"{ROOT}/build/release/tests/libcluster_file_system.so"  # Build that target first.


class ClusterCase(MemoryCase):
    def setUp(self):
        super().setUp()
        self.hub = Hub()
        self.addCleanup(self.hub.close)
        self.hub.repos = {("o/m", "main"): tiny_folder()}
        self.move_to("home")

    def move_to(self, name, **imitated):
        self.home = self.work / name
        self.home.mkdir()
        self.env = clean_environment(**dict.fromkeys(("HOME", "XDG_CACHE_HOME", "HF_HOME"), str(self.home)), HF_ENDPOINT=self.hub.url("/"), no_proxy="*")
        if imitated:
            self.env |= imitated | {"LD_PRELOAD": FILE_SYSTEM}

    def model(self, seed=1, **settings):
        folder = self.work / "model"
        folder.mkdir(exist_ok=True)
        for name, content in tiny_folder(seed, **settings).items():
            (folder / name).write_bytes(content)
        return folder

    def files(self, pattern):
        return list(self.home.rglob(pattern))


class LaptopTest(ClusterCase):
    def test_on_wsl2_the_disk_cache_grows_only_to_16_gib(self):
        wsl = "6.6.87.2-microsoft-standard-WSL2"
        for kernel, size, held_gib, gib in ((wsl, "", 0, 16), (wsl, "", 20, 20), (wsl, ",50G", 0, 50), ("6.1.0", "", 0, 256)):
            self.move_to(str(gib), KVASIR_TEST_KERNEL=kernel)
            (root := self.home / "kv" / ("1" * 64)).mkdir(parents=True)
            for number in range(held_gib):
                with open(root / f"{number:064}", "w") as file:
                    file.truncate(1 << 30)
            with Server(self.model(), "--kv-disk", f"{root.parent}{size}", env=self.env) as server:
                server.complete([5] * 40, max_tokens=0)
                self.assertEqual(round(server.metrics()['kvasir_store_limit_bytes{store="disk"}'] / 2**30), gib)

    def test_kv_that_is_saved_after_a_sleep_has_the_new_date(self):
        self.move_to("laptop", KVASIR_TEST_SLEPT=str(slept := self.work / "slept"))
        with Server(self.model(), "--kv-disk", self.home / "kv", env=self.env) as server:
            slept.write_bytes(bytes(48))
            server.complete([5] * 40, max_tokens=0)
            ages = {round((path.stat().st_mtime - slept.stat().st_mtime) / 86400) for path in self.files(f"{'?' * 64}/{'?' * 64}")}
            self.assertEqual(ages, {2})


class LocksTest(ClusterCase):
    def begin(self, *args):
        process = self.enterContext(subprocess.Popen([BINARY, *args], env=self.env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True))
        self.addCleanup(process.kill)
        return process

    def at_once(self, count, *args):
        """What all have logged. They must succeed with equal output."""
        processes = [self.begin(*args) for _ in range(count)]
        outputs, logs = zip(*(process.communicate(timeout=300) for process in processes), strict=True)
        self.assertEqual([process.returncode for process in processes], [0] * count, logs)
        self.assertEqual(len(set(outputs)), 1)
        return "".join(logs)

    def mounted_as(self, kind, options):
        device, file = self.work.stat().st_dev, self.work / f"mounts-{kind}"
        file.write_text(f"2 1 {os.major(device)}:{os.minor(device)} / / rw - {kind} server {options}\n")
        return str(file)

    def test_twelve_first_starts_download_and_quantize_once(self):
        for locks in ("nfs", "local", "none"):
            with self.subTest(locks):
                self.move_to(locks, KVASIR_TEST_LOCKS=locks)
                self.hub.sent.clear()
                self.assertEqual(self.at_once(12, "logits", "o/m:Q8_0", *LOGITS).count("quantizing to"), 1)
                self.assertCountEqual(self.hub.sent, set(self.hub.sent))
                self.assertEqual([len(self.files(f"*.{kind}")) for kind in ("gguf", "part", "lock", "writer")], [1, 0, 0, 0])

    def test_starts_share_a_url_and_outlast_a_killed_download(self):
        self.move_to("none", KVASIR_TEST_LOCKS="none")
        self.works("quantize", str(self.model()), f"{self.work}/m.gguf", "Q8_0")
        body, killed = (self.work / "m.gguf").read_bytes(), threading.Event()
        self.addCleanup(killed.set)
        source = FileServer(lambda handler, number: killed.wait() if number == 0 else handler.serve(body))
        self.addCleanup(source.close)
        first = self.begin("logits", source.url(), *LOGITS)
        wait_until(lambda: source.seen, "the download")
        first.kill()
        self.at_once(3, "logits", source.url(), *LOGITS)
        self.assertCountEqual([path.name for path in self.files("*model.gguf*")], ["model.gguf", "model.gguf.origin"])
        self.assertEqual(len(source.seen), 2)

    def retrain(self, seed):
        return self.works("logits", f"{self.model(seed)}:Q8_0", *LOGITS, env=self.env).stderr.decode()

    def test_a_replaced_copy_stays_if_locks_prove_nothing(self):
        for at, imitated in enumerate([{"KVASIR_TEST_LOCKS": "none"}, {"KVASIR_TEST_LOCKS": "local"}, {"KVASIR_TEST_MOUNTS": self.mounted_as("lustre", "rw,localflock")}]):
            self.move_to(str(at), **imitated)
            self.retrain(1)
            self.assertIn("delete it when no server uses it", self.retrain(2))
            self.assertEqual(len(self.files("*.gguf")), 2)

    def test_a_replaced_copy_on_nfs_goes_after_its_last_server(self):
        self.move_to("nfs", KVASIR_TEST_LOCKS="nfs", KVASIR_TEST_MOUNTS=self.mounted_as("nfs4", "rw,local_lock=none"))
        with Server(f"{self.model(1)}:Q8_0", "--threads", 1, env=self.env):
            self.retrain(2)
            self.assertEqual(len(self.files("*.gguf")), 2)
        self.files("*.gguf")[0].with_suffix(".gguf.sources.0a.part").touch()
        self.retrain(3)
        self.assertEqual((len(self.files("*.gguf")), self.files("*.part")), (1, []))

    def test_a_resumed_quantizer_uses_its_successors_copy(self):
        self.move_to("none", KVASIR_TEST_LOCKS="none", KVASIR_TEST_SUSPEND="1")
        words = ["logits", f"{self.model()}:Q8_0", *LOGITS]
        first = self.begin(*words)
        os.waitpid(first.pid, os.WUNTRACED)
        del self.env["KVASIR_TEST_SUSPEND"]
        os.utime(self.files("*.writer")[0], (0, 0), follow_symlinks=False)
        logits = self.works(*words, env=self.env).stdout.decode()
        inode = self.files("*.gguf")[0].stat().st_ino
        first.send_signal(signal.SIGCONT)
        self.assertEqual(first.communicate(timeout=300)[0], logits)
        self.assertEqual([copy.stat().st_ino for copy in self.files("*.gguf")], [inode])

    def test_with_local_locks_a_server_warns_and_a_batch_waits_for_another_machine(self):
        self.move_to("lustre", KVASIR_TEST_MOUNTS=self.mounted_as("lustre", "rw,localflock"))
        rows, results, lease = (self.work / name for name in ("in", "out", ".out.writer"))
        rows.write_text(json.dumps({"custom_id": "1", "method": "POST", "url": "/v1/completions", "body": {"prompt": "a", "max_tokens": 1}}))
        lease.symlink_to("another-boot view 7 100 0a")
        with Server(self.model(), "--threads", 1, "--kv-disk", self.home, env=self.env) as server:
            self.assertIn("give --responses a local folder", server.log_text())
            job = self.begin("batch", "--url", server.url, "-i", rows, "-o", results)
            self.assertTrue(any("may still write to it" in line for line in job.stderr))
            self.assertEqual(results.read_text(), "")
            lease.unlink()
            self.assertEqual(job.wait(300), 0)


class QuotaTest(ClusterCase):
    def serve(self, name, **quota):
        self.move_to(name, KVASIR_TEST_QUOTA=str(self.work / name))
        self.set_quota(**quota)
        self.random = random.Random(1)
        (self.model() / "chat_template.jinja").write_text("{{ messages[-1].content }}")
        self.start()

    def start(self, *options):
        self.server = self.enterContext(Server(self.work / "model", "--threads", 1, "--kv-disk", self.home, "--speculate", "off", *options, env=self.env))

    def respond(self):
        return "/v1/responses/" + self.server.post("/v1/responses", {"input": "a", "max_output_tokens": 16})["id"]

    def set_quota(self, size=PLENTY, files=PLENTY):
        (self.work / "new").write_text(f"{size} {files}")
        (self.work / "new").rename(self.home / "quota")

    def send(self, blocks, **fields):
        prompt = self.random.choices(range(1, 256), k=16 * blocks + 1)
        self.server.complete(prompt, max_tokens=1, **fields)
        return prompt

    def save(self, blocks, **fields):
        body = {"prompt": self.send(blocks, **fields), **fields}

        def is_saved():
            self.server.complete(**body, max_tokens=1)  # This offers dropped blocks again.
            return self.server.post("/v1/kv/find", body)["cached_tokens"]["disk"] >= 16 * blocks
        wait_until(is_saved, "the blocks on the disk")

    def block_count(self):
        return sum(re.fullmatch("[0-9a-f]{64}", name) is not None for _, _, names in os.walk(self.home) for name in names)

    def test_old_kv_makes_room_and_nothing_else_does(self):
        for name, quota in (("bytes", {"size": 100 * 8192}), ("files", {"files": 100})):
            self.serve(name, **quota)
            mark = self.home / f"clear-{'0' * 16}-{'0' * 64}"
            mark.touch()
            for _ in range(12):
                self.save(16)
            self.assertIn(self.block_count(), range(60, 101))
            self.assertEqual(self.server.log_text().count("quota is full"), 1)
            self.assertTrue(mark.exists())

    def test_a_new_salt_gets_its_folder_at_a_full_quota(self):
        self.serve("files")
        for _ in range(5):
            self.save(24)
        self.set_quota(files=len(self.files("*")) + 1)
        self.save(2, cache_salt="new")

    def test_the_cache_pauses_and_stays_if_other_files_fill_the_quota(self):
        self.serve("full")
        for _ in range(4):
            self.save(24)
        self.set_quota(size=0)
        wait_until(lambda: self.send(2) and "KV is not saved" in self.server.log_text(), "the pause")
        for _ in range(30):
            self.send(2)
        self.assertGreater(self.block_count(), 60)
        self.set_quota()
        self.save(2)

    def test_further_starts_do_not_evict_in_vain_again(self):
        self.serve("full")
        for _ in range(4):
            self.save(24)
        self.set_quota(size=0)
        for _ in range(6):
            wait_until(lambda: self.send(2) and "KV is not saved" in self.server.log_text(), "the pause")
            self.server.kill()
            self.start()
        self.assertGreater(self.block_count(), 68)  # Midnight allows a second attempt.

    def test_a_response_and_the_mark_of_a_clear_take_the_room_of_kv(self):
        self.serve("full")
        for _ in range(4):
            self.save(24, cache_salt="other")
        self.set_quota(size=self.block_count() * 8192)
        self.assertEqual(self.server.request("GET", self.respond())[0], 200)
        self.server.kill()
        self.set_quota()
        with socket.socket() as down:
            down.bind(("127.0.0.1", 0))
            self.start("--kv-remote", f"node://127.0.0.1:{down.getsockname()[1]}")
            self.save(2, cache_salt="other")
            self.set_quota(files=len(self.files("*")) + 1)
            self.server.request("POST", "/v1/kv/clear", {"cache_salt": "mine"})
            wait_until(lambda: list(self.home.glob("clear-*-*")), "the mark")
        self.assertGreater(self.block_count(), 30)

    def test_a_response_that_is_cleared_above_the_quota_stays_away(self):
        self.serve("full")
        response = self.respond()
        self.set_quota(size=0)
        self.assertIn("quota is full", str(self.server.request("POST", "/v1/kv/clear", {})))
        for size in (0, PLENTY):
            self.server.kill()
            self.set_quota(size=size)
            self.start()
            self.assertEqual(self.server.request("GET", response)[0], 404)
        wait_until(lambda: not list(self.home.glob("eras*")), "the notes to go")
        self.assertEqual(self.server.request("GET", response)[0], 404)


class LimitsTest(ClusterCase):
    def test_the_plan_fits_the_data_limit_and_errors_name_it(self):
        model, limit = self.model(max_position_embeddings=1 << 20), after("ulimit -d 500000")
        with LimitedServer(limit, model, "--threads", 1, "--kv-disk", self.home) as server:
            self.assertLess(int(server.wait_for_output(r"of (\d+) MiB available")[1]), 488)
            server.complete([5, 9], max_tokens=1)
        self.assertIn("`ulimit -d`", self.under(limit, "run", model, "a", "--raw", "--kv-memory", "600M", code=2).stderr)

    def test_a_body_that_the_data_limit_has_no_room_for_is_refused(self):
        model = self.model(max_position_embeddings=1 << 18)
        with LimitedServer(after("ulimit -d 400000"), model, "--threads", 1, "--kv-disk", self.home) as server:
            for count in (400_000, 1_900_000):
                status, _, reply = server.request("POST", "/v1/completions", {"prompt": "a", "x": [{}] * count})
                self.assertEqual(status, 413)
                self.assertIn("`ulimit -d`", reply["error"]["message"])
            server.post("/tokenize", {"content": "a" * 100_000})

    def test_a_large_stack_limit_takes_no_addresses(self):
        with LimitedServer(after("ulimit -s 1000000; ulimit -v 2000000"), self.model(), "--threads", 2, "--kv-disk", self.home) as server:
            self.assertEqual(server.complete([5, 9], max_tokens=1)["usage"]["prompt_tokens"], 2)

    def test_the_deepest_inputs_fit_under_a_small_stack_limit(self):
        model, limit = self.model(), after("ulimit -s 128")
        (model / "chat_template.jinja").write_text(
            "{% macro down(n) %}{{ (down(n - 1) if n else 'a') | trim | trim | trim | trim }}{% endmacro %}"
            "{{ down(depth | default(0)) }}{{ messages[-1].content }}")
        self.under(limit, "run", model, "hi", "--chat-template-kwargs", '{"depth": 95}', "-n", "1", "--threads", "1")
        schema = {"type": "string", "pattern": "(" * 63 + "a" + ")" * 63}
        for _ in range(60):
            schema = {"type": "array", "items": schema}
        with LimitedServer(limit, model, "--threads", 1) as server:
            def status(depth, schema):
                form = {"type": "json_schema", "json_schema": {"name": "deep", "schema": schema}}
                body = {"messages": [{"role": "user", "content": "hi"}], "chat_template_kwargs": {"depth": depth},
                        "max_tokens": 2, "response_format": form}
                return server.request("POST", "/v1/chat/completions", body)[0]
            self.assertEqual([status(1000, schema), status(95, {"items": schema}), status(95, schema)], [400, 400, 200])


class OfflineTest(ClusterCase):
    def test_a_start_asks_a_silent_hub_once(self):
        base, adapter = self.tiny("llama"), self.work / "adapter"
        adapter_folder.write_random_adapter(adapter, base)
        for name, folder in (("o/base", base), ("o/a", adapter), ("o/b", adapter)):
            self.hub.repos[name, "main"] = {file.name: file.read_bytes() for file in folder.iterdir()}
        words = ["o/base", "--threads", 1, "--lora-modules", "a=o/a", "b=o/b"]
        Server(*words, env=self.env).kill()
        with socket.create_server(("127.0.0.1", 0)) as silent:
            Server(*words, env=self.env | {"HF_ENDPOINT": f"http://127.0.0.1:{silent.getsockname()[1]}"}).kill()
            silent.setblocking(False)
            silent.accept()[0].close()
            self.assertRaises(BlockingIOError, silent.accept)

    def test_the_guides_job_runs_offline_and_without_locks(self):
        self.move_to("scratch", KVASIR_TEST_LOCKS="none")
        guide = section_of(pathlib.Path(ROOT, "docs/cli/BATCH.md").read_text(), "Under Slurm").replace("ibm-granite/granite-4.0-350m", "o/m")
        download, job = re.findall(r"```sh\n(.*?)```", guide, re.S)[:2]
        (self.work / "kvasir").symlink_to(os.path.abspath(BINARY))
        row = {"custom_id": "1", "method": "POST", "url": "/v1/completions", "body": {"prompt": "a" * 40, "max_tokens": 1}}
        (self.work / "requests.jsonl").write_text(json.dumps(row) + "\n")
        env = self.env | {"SCRATCH": str(self.home), "SLURM_JOB_ID": "7", "KVASIR_THREADS": "1", "PATH": f"{self.work}:{os.environ['PATH']}"}
        for script in (download, job):
            self.hub.seen.clear()
            done = subprocess.run(["bash", "-ec", script], cwd=self.work, env=env, capture_output=True, timeout=300, check=False)
            self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(self.hub.seen, [])
        self.assertEqual(json.loads((self.work / "results.jsonl").read_text())["response"]["status_code"], 200)
        self.assertTrue(list(self.home.glob(f"kvasir/kv/{'?' * 64}/{'?' * 64}")))


if __name__ == "__main__":
    unittest.main()
