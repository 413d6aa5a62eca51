"""KV in the memory around a GPU: what the GPU's memory had no room for comes back from there."""

import unittest

from cli_harness import slim_model
from server_harness import Server

PROMPT, OTHER = list(range(1000, 1033)), list(range(2000, 2033))


def ask(server, prompt):
    reply = server.complete(prompt, max_tokens=2, logprobs=2, kvasir=True)
    return reply["choices"][0], reply["kvasir"]["cached_tokens"]


class KvHostTest(unittest.TestCase):
    def test_an_evicted_prompt_comes_back_from_host_memory(self):
        # The GPU has room for 4 blocks of 16 tokens.
        with Server(slim_model(), "--device", "simulated", "--kv-memory", "288K", "--max-batch", 1, "--kv-disk", "off",
                    "--kv-host-memory", "16M") as server:
            first, cached = ask(server, PROMPT)
            self.assertEqual(cached, {"memory": 0, "host": 0, "disk": 0, "remote": 0})
            stored = 'kvasir_store_stored_blocks_total{store="host"}'
            self.assertEqual(server.wait_for_metric(stored, lambda value: value >= 2), 2)
            ask(server, OTHER)
            found = server.post("/v1/kv/find", {"prompt": PROMPT})["cached_tokens"]
            self.assertLess(found["memory"], 32)
            self.assertEqual(found["host"], 32)
            again, cached = ask(server, PROMPT)
            self.assertEqual(again, first)
            self.assertEqual(cached, {"memory": found["memory"], "host": 32 - found["memory"], "disk": 0, "remote": 0})


if __name__ == "__main__":
    unittest.main()
