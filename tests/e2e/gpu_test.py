"""The server with its model on a GPU, simulated on the processor: the CPU's answers, and KV that both can use."""

import ctypes
import json
import tempfile
import threading
import unittest

from cli_harness import SMOLLM2, kvasir, need, slim_model, wait_until
from server_harness import Server

PROMPT = "The crew of the ship counted birds every day. On Monday they saw 12 birds, on Tuesday 30, and on "


def ask(server, prompt):
    """(what must never change, tokens by origin)"""
    reply = server.complete(prompt, max_tokens=6, logprobs=2, kvasir=True)
    return reply["choices"][0], reply["kvasir"]["cached_tokens"]


def has_driver():
    try:
        return ctypes.CDLL("libcuda.so.1") is not None
    except OSError:
        return False


class GpuTest(unittest.TestCase):
    def setUp(self):
        need(SMOLLM2)

    def test_cpu_and_gpu_use_the_kv_of_each_other(self):
        self.exchange_kv()

    def test_they_do_so_with_fast(self):
        self.exchange_kv("--fast")

    def exchange_kv(self, *flags):
        with tempfile.TemporaryDirectory() as folder:
            first = {}
            for device, other in (("simulated", "cpu"), ("cpu", "simulated")):
                prompt = f"{device}: {PROMPT}"
                with Server(slim_model(), "--kv-disk", folder, "--device", device, *flags) as server:
                    first[device], cached = ask(server, prompt)
                    self.assertEqual(cached["disk"], 0)
                    server.terminate()
                    server.process.wait(30)
                with Server(slim_model(), "--kv-disk", folder, "--device", other, *flags) as server:
                    wait_until(lambda: server.post("/v1/kv/find", {"prompt": prompt})["cached_tokens"]["disk"] >= 16,
                               "the saved KV")
                    again, cached = ask(server, prompt)
                    self.assertEqual(again, first[device])
                    self.assertGreaterEqual(cached["disk"], 16)

    def test_requests_at_once_get_the_cpus_answers(self):
        prompts = [PROMPT + day for day in ("Wednesday", "Thursday", "Friday")]
        answers = {}
        for device in ("cpu", "simulated"):
            with Server(slim_model(), "--kv-disk", "off", "--device", device) as server:
                def fetch(prompt):
                    answers[device, prompt] = ask(server, prompt)[0]
                threads = [threading.Thread(target=fetch, args=(prompt,)) for prompt in prompts]
                for thread in threads:
                    thread.start()
                for thread in threads:
                    thread.join()
        for prompt in prompts:
            self.assertEqual(answers["simulated", prompt], answers["cpu", prompt])

    def test_bench_kernels_prints_json(self):
        result = kvasir("bench", "kernels", "--device", "simulated", "--memory", "1M", "--shape", "256x256",
                        "--rows", "1", "-r", "1", "--json")
        report = json.loads(result.stdout)
        self.assertEqual(report["device"], "the simulated GPU")
        self.assertIn("Q4_0", [kernel["format"] for kernel in report["kernels"]])

    @unittest.skipIf(has_driver(), "there is a driver")
    def test_a_missing_driver_is_named_with_the_remedy(self):
        result = kvasir("run", SMOLLM2, "-p", "hello", "--device", "gpu")
        self.assertEqual(result.returncode, 1)
        self.assertIn("libcuda.so.1", result.stderr.decode())
        self.assertIn("--device cpu", result.stderr.decode())


if __name__ == "__main__":
    unittest.main()
