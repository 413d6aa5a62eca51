"""A few set-ups of together.py."""

import unittest

import together


class TogetherTest(unittest.TestCase):
    def test_answers_under_faults_are_those_of_a_plain_server(self):
        for seed, shape, store, kv in (("1", "router", "nodes", "f16"), ("2", "models", "disk", "f16"), ("3", "nested", "redis", "int4")):
            with self.subTest(shape):
                self.assertFalse(together.main(["--seeds", seed, "--set", f"shape={shape}", f"store={store}", "strategy=paged",
                                                "model=recurrent", f"kv={kv}", "conversations=8", "rounds=1"]))

    def test_windows_and_tails_on_nodes_survive_handovers(self):
        self.assertFalse(together.main(["--seeds", "6", "--set", "shape=router", "store=nodes", "strategy=paged", "model=window",
                                        "kv=r8", "wait=2000", "conversations=4", "rounds=1"]))

    def test_looped_layers_survive_handovers_and_wrong_drafts(self):
        self.assertFalse(together.main(["--seeds", "4", "--set", "shape=router", "store=nodes", "strategy=paged", "model=looped",
                                        "draft=model", "conversations=6", "rounds=1"]))

    def test_r8_kv_and_weights_survive_handovers_and_wrong_drafts(self):
        self.assertFalse(together.main(["--seeds", "5", "--set", "shape=router", "store=nodes", "strategy=paged", "model=recurrent",
                                        "kv=r8", "weights=R8", "draft=model", "conversations=6", "rounds=1"]))

    def test_sparse_attention_and_ngrams_survive_handovers_and_wrong_drafts(self):
        self.assertFalse(together.main(["--seeds", "4", "--set", "shape=router", "store=nodes", "strategy=paged", "model=sparse",
                                        "draft=model", "conversations=6", "rounds=1"]))

    def test_adapters_survive_handovers_preemption_and_wrong_drafts(self):
        for seed, shape, model, kv in ("7", "router", "recurrent", "int4"), ("8", "nested", "window", "f16"):
            with self.subTest(shape):
                self.assertFalse(together.main(["--seeds", seed, "--set", "adapters=yes", f"shape={shape}", f"model={model}", f"kv={kv}",
                                                "store=nodes", "strategy=paged", "memory=tight", "draft=model", "conversations=8", "rounds=1"]))


if __name__ == "__main__":
    unittest.main()
