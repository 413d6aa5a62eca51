"""`kvasir bench serve --scenario agent` on a real server: agents keep their cache in every protocol."""

import concurrent.futures
import json
import os
import tempfile
import unittest

from cli_harness import SMOLLM2, ProgramTest, kvasir, need, small_model, wait_until
from server_harness import Server
from support.ports import free_port

SIZES = ("--prefix-tokens", 200, "--tail-tokens", 60, "--output-tokens", 4, "--ignore-eos", "--warmup", 0)


def play(server, *options):
    result = kvasir("bench", "serve", "--url", server.url, "--scenario", "agent", "--json", "-",
                    *map(str, (*SIZES, *options)), timeout=600)
    if result.returncode != 0:
        raise AssertionError(result.stderr.decode())
    return json.loads(result.stdout)["servers"][0]


class AgentTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        need(SMOLLM2)

    def test_all_protocols_reach_the_ideal(self):
        with Server(small_model(), "--kv-memory", "256M", "--kv-disk", "off", "--log-json", "--log-prompts") as server:
            for seed, endpoint in enumerate(("chat", "messages", "responses")):
                with self.subTest(endpoint):
                    server.post("/v1/kv/clear", {})
                    report = play(server, "--endpoint", endpoint, "--seed", seed, "-n", 12)
                    self.assertEqual((report["succeeded"], report["output_tokens"]), (12, 48))
                    self.assertGreaterEqual(report["ideal_percent"], 97)
                    # The prompts in the server's log give the same ideal.
                    wait_until(lambda count=12 * (seed + 1): server.log_text().count('"prompt":') >= count, "the log")
                    lines = [json.loads(line) for line in server.log_text().splitlines() if '"prompt":' in line]
                    prompts = [server.post("/tokenize", {"content": line["prompt"]})["tokens"] for line in lines[-12:]]
                    self.assertEqual([sample["prompt_tokens"] for sample in report["samples"]], list(map(len, prompts)))
                    self.assertEqual([sample["ideal_tokens"] or 0 for sample in report["samples"]],
                                     [max((len(os.path.commonprefix([prompt, other])) for other in prompts[:i]), default=0)
                                      for i, prompt in enumerate(prompts)])

    def test_agents_outlast_a_restart(self):
        with tempfile.TemporaryDirectory() as folder, concurrent.futures.ThreadPoolExecutor() as pool:
            options = ("--kv-memory", "8M", "--kv-disk", folder)
            with Server(small_model(), *options, port=free_port()) as first:
                playing = pool.submit(play, first, "-n", 14, "--turns", 7)
                first.wait_for_metric("kvasir_api_request_seconds_count", lambda n: n >= 4, timeout=300)
                first.terminate()
                first.process.wait()
            with Server(small_model(), *options, port=first.port):
                report = playing.result()
        self.assertEqual((report["succeeded"], report["failed"]), (14, 0))
        self.assertGreater(report["retries"], 0)
        self.assertGreater(report["ideal_tokens"], 0)

    def test_completions_have_no_tools(self):
        self.fails("bench", "serve", "--url", "http://127.0.0.1:9", "--scenario", "agent", "--endpoint", "completions",
                   says="use --endpoint chat, messages or responses")


if __name__ == "__main__":
    unittest.main()
