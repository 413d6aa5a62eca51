"""Threads, weights and KV of a server in an emulated machine with two NUMA nodes. It says nothing about speed."""

import dataclasses
import json
import os
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

sys.path.extend(str(Path(__file__).resolve().parents[2] / folder) for folder in ("tools", "bench/peers"))
import shapes
from guest_machine import Guest, output

NODE_CPUS = ["0-1", "2-3"]


def models():
    """One layer of Qwen3.5 4B, two of 35B-A3B with ten experts, and a narrow one."""
    def layer(has_experts, sizes, settings):
        model = shapes.qwen35(has_experts)
        tensors = {name: dataclasses.replace(tensor, dims=tuple(sizes.get(size, size) for size in tensor.dims))
                   if len(tensor.dims) > 1 or not has_experts else tensor for name, tensor in model.layers[3].items()}
        return dataclasses.replace(model, layers=[tensors] * (2 if has_experts else 1), vocabulary=2048,
                                   settings=model.settings | settings | {"full_attention_interval": 1})

    return {"dense": layer(False, {}, {}), "experts": layer(True, {256: 10}, {"expert_count": 10}),
            "small": layer(False, {2560: 256}, {"embedding_length": 256})}


class TwoNodesTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        with tempfile.TemporaryDirectory() as folder:
            guest = Guest(folder, Path(__file__).with_name("guest.sh"))
            guest.copy_with_libraries("/usr/bin/numactl", "opt/numactl")
            build = Path(os.environ["KVASIR_BINARY"]).parent
            output("ninja", "-C", build, "watch_pages", "forbid_policies")
            for name in ("libwatch_pages.so", "forbid_policies"):
                guest.copy(build / "tests/numa" / name, f"opt/{name}")
            for name, model in models().items():
                with mock.patch.dict(shapes.SHAPES, {name: lambda model=model: model}):
                    shapes.write(name, guest.root / f"{name}.gguf")
            options = ["-accel", "tcg,thread=single", "-smp", "4,sockets=2,cores=2"]
            for node, cpus in enumerate(NODE_CPUS):
                options += ["-object", f"memory-backend-ram,id=m{node},size=1G",
                            "-numa", f"node,nodeid={node},cpus={cpus},memdev=m{node}"]
            cls.facts = guest.run(*options)

    def weights(self, run, phase="decode"):
        return max(map(json.loads, self.facts[f"{run}.{phase}"].split()), key=lambda buffer: buffer["read"])

    def local_share(self, run, phase="decode"):
        weights = self.weights(run, phase)
        self.assertGreater(weights["read"], 0.7 * weights["pages"])
        print(f"{run}, {phase}: {weights['local']} of {weights['read']} pages were read from their own node")
        return weights["local"] / weights["read"]

    def bound_threads(self, run, allowed="0-3"):
        return sorted(cpus for cpus in self.facts[f"{run}.cpus"].split() if cpus != allowed)

    def test_nine_tenths_of_the_weights_lie_on_their_readers_node(self):
        for run in ("dense", "experts"):
            for phase in ("decode", "prefill"):
                with self.subTest(run=run, phase=phase):
                    self.assertGreaterEqual(self.local_share(run, phase), 0.9)

    def test_cached_weights_are_placed_too(self):
        self.assertGreaterEqual(self.local_share("cached"), 0.9)

    def test_large_slices_keep_huge_pages(self):
        self.assertGreater(int(self.facts["dense.huge_kib"]) / 4, 0.4 * self.weights("dense")["pages"])

    def test_only_workers_are_bound_and_the_kv_is_interleaved(self):
        self.assertIn("2 on node 0, 2 on node 1", self.facts["auto.log"])
        self.assertEqual(self.bound_threads("auto"), ["0-1", "2-3", "2-3"])  # The engine's thread is idle.
        self.assertIn("anon=", self.facts["auto.interleaved"])

    def test_workers_that_wait_but_keep_their_cores_all_stay(self):
        self.assertEqual(self.facts["experts.workers"], "4 4")

    def test_a_shrinking_pool_keeps_its_placement_and_its_answers(self):
        expected = json.loads(self.facts["shrinking.decode_answer"])["choices"]
        for count in (6, 2):
            with self.subTest(count=count):
                self.assertEqual(int(self.facts[f"shrinking.shrunk_{count}_workers"]), count)
                self.assertGreaterEqual(self.local_share("shrinking", f"shrunk_{count}"), 0.9)
                self.assertEqual(json.loads(self.facts[f"shrinking.shrunk_{count}_answer"])["choices"], expected)

    def test_off_places_nothing(self):
        self.assertEqual((self.bound_threads("off"), self.facts["off.interleaved"]), ([], ""))

    def test_the_count_notices_weights_that_are_not_placed(self):
        self.assertLess(self.local_share("interleave"), 0.9)

    def test_placement_changes_no_answer(self):
        def answer(run):
            return json.loads(self.facts[f"{run}.decode_answer"])["choices"]

        for run in ("auto", "cached", "forbidden", "uneven", "isolate", "one_node", "membind", "interleave", "cpuset"):
            self.assertEqual(answer(run), answer("off"), run)

    def test_a_container_that_forbids_policies_still_gets_local_weights(self):
        self.assertGreaterEqual(self.local_share("forbidden"), 0.9)
        self.assertIn("CAP_SYS_NICE", self.facts["forbidden.log"])
        self.assertNotIn("not permitted", self.facts["forbidden.log"])
        self.assertNotIn("CAP_SYS_NICE", self.facts["auto.log"])

    def test_a_node_with_fewer_allowed_cores_gets_fewer_weights(self):
        self.assertEqual(self.bound_threads("uneven", "0-2"), ["0-1", "2"])
        self.assertGreaterEqual(self.local_share("uneven"), 0.9)
        first, second = self.weights("uneven")["on_node"]
        self.assertAlmostEqual(first / (first + second), 2 / 3, delta=0.05)

    def test_one_node_can_be_chosen(self):
        for run in ("isolate", "one_node"):
            self.assertEqual((self.facts[f"{run}.workers"], self.local_share(run)), ("2 2", 1), run)
        self.assertEqual(self.bound_threads("one_node", "2-3"), [])
        self.assertNotIn("NUMA", self.facts["one_node.log"])

    def test_the_memory_policy_of_numactl_or_a_cpuset_wins(self):
        for run in ("membind", "interleave", "cpuset"):
            self.assertIn("NUMA: no placement", self.facts[f"{run}.log"])
            self.assertEqual(self.bound_threads(run), [], run)
            self.assertEqual(self.weights(run)["on_node"][0] > 0, run == "interleave", run)


if __name__ == "__main__":
    unittest.main()
