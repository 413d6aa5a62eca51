"""`./dev verify` chooses a prompt that fits the machine's memory. tests/verify runs the whole command, with Transformers."""

import pathlib
import sys
import tempfile
import types
import unittest

from cli_harness import ROOT

sys.path.append(f"{ROOT}/tools/verify")
import needs
from outcome import NOT_JUDGED, Stop

GB = 10**9
# The sizes of Granite 4.0 H 350M, whose state is as large as the KV of 5,536 tokens.
FILES = types.SimpleNamespace(text_config=lambda: {"num_attention_heads": 12}, missing={})
REPORT = {"parameter_count": 340_000_000, "config": {"context_length": 32768}, "state_bytes": 5536 * 4096,
          "kv_bytes_per_token": {"f16": 4096}, "window_kv_bytes_per_token": {"f16": 0}}


class NeedsTest(unittest.TestCase):
    def plan(self, free_bytes):
        plan = needs.estimate(FILES, REPORT, free_bytes)
        plan.temporary_bytes = 0  # This machine's disk does not matter.
        needs.check_room(plan, free_bytes, pathlib.Path(tempfile.gettempdir()))
        return plan

    def test_the_prompt_passes_a_checkpoint_if_the_memory_allows(self):
        plan = self.plan(16 * GB)
        self.assertEqual((plan.tokens, plan.reach), (5664, ", past the checkpoint interval of 5,536"))

    def test_the_memory_that_the_manual_names_is_enough_for_a_shorter_prompt(self):
        for free_bytes in (7 * GB, 3 * GB + 4.2 * REPORT["parameter_count"]):
            plan = self.plan(free_bytes)
            self.assertEqual((plan.tokens, plan.reach), (2048, ", short of the checkpoint interval of 5,536"))

    def test_too_little_memory_for_the_usual_prompt_gives_no_verdict(self):
        with self.assertRaises(Stop) as raised:
            self.plan(3 * GB)
        self.assertEqual(raised.exception.code, NOT_JUDGED)


if __name__ == "__main__":
    unittest.main()
