"""kvasir trace: a server's log as a trace, judged by the tokens of the prompts."""

import json
import os
import random
import sys
import tempfile
import unittest

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from cli_harness import ProgramTest, kvasir, slim_model  # noqa: E402
from server_harness import Server  # noqa: E402

BLOCK = 512


class TraceTest(ProgramTest):
    def trace(self, log):
        with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
            file.write(log)
            file.flush()
            return self.works("trace", file.name).stdout.decode()

    def test_equal_ids_mean_equal_prompts(self):
        tokens = random.Random(3).choices(range(1000, 9000), k=600)
        # (prompt, who may share its KV, answers)
        requests = [(tokens, "", 1), (tokens[:BLOCK] + [5, 6], "", 1), (tokens[:BLOCK], "", 1), (tokens, "", 2),
                    (tokens[1:30], "", 1), (tokens[:30], "", 1), (tokens[:30], "other", 1), (tokens[:30], "nobody", 1),
                    (tokens[:30], "nobody else", 1)]
        with Server(slim_model(), "--kv-memory", "128M", "--log-trace") as server:
            server.complete("xylophone event=trace", max_tokens=1, user='{"event":"trace",')
            for prompt, owner, answers in requests:
                server.complete(prompt, max_tokens=3, ignore_eos=True, n=answers, no_store="nobody" in owner,
                                **({"cache_salt": owner} if owner == "other" else {}))
            server.request("POST", "/v1/completions", {"prompt": []})
            server.terminate()
            server.process.wait(120)
            log = server.log_text()
        ids = {}
        wanted = []
        for prompt, owner, answers in [((), "", 1)] + requests:
            ends = range(BLOCK, len(prompt) + BLOCK, BLOCK) or [0]
            hashes = [ids.setdefault((owner, tuple(prompt[:end])), len(ids)) for end in ends]
            wanted += [(len(prompt), 3, hashes)] * answers
        output = self.trace(log)
        entries = [json.loads(line) for line in output.splitlines()]
        self.assertEqual([(e["input_length"], e["output_length"], e["hash_ids"]) for e in entries[1:]], wanted[1:])
        times = [e["timestamp"] for e in entries]
        self.assertEqual((times[0], times), (0, sorted(times)))
        self.assertLess(times[0], times[-1])
        self.assertNotIn("xylophone", log)
        self.assertEqual({key for entry in entries for key in entry},
                         {"timestamp", "input_length", "output_length", "hash_ids"})
        # Lines of a system's log have something in front, and other commands read the trace.
        self.assertEqual(self.trace("".join(f"Dec 23 host kvasir[7]: {line}\n" for line in log.splitlines())), output)
        replay = json.loads(self.works("bench", "evict", "--trace", "-", "--json", stdin=output).stdout)
        self.assertEqual((replay["requests"], replay["blocks"]), (len(entries), len(ids)))

    def test_a_log_without_a_trace_says_what_to_do(self):
        with tempfile.NamedTemporaryFile() as file:
            result = kvasir("trace", file.name)
            self.assertEqual((result.returncode, result.stdout), (2, b""))
            self.assertIn(f"{file.name}: no request for a trace in it; start the server with --log-trace",
                          result.stderr.decode())


if __name__ == "__main__":
    unittest.main()
