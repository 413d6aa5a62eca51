"""A mixture of experts in little memory: low-bit weights stay compact and prefill steps grow, but no bit changes."""
import collections
import itertools
import json
import math
import random
import struct
import unittest

from server_harness import Server
from support.memory_limits import MemoryCase
from support.models import family_folder
from support.models.narrow_files import NARROW, WIDTH, narrow_blocks

IQ3 = {"IQ3_XXS": (18, 98), "IQ3_S": (21, 110)}
F32, F16 = 0, 1
SMALL = ("--threads", "2", "--ctx", "2048", "--kv-memory", "8M")


def low_bit_matrix(name, kind, blocks):
    if kind in NARROW:
        return NARROW[kind][0], narrow_blocks(name, kind, blocks)
    number, size = IQ3[kind]
    data = bytearray(random.Random(name).randbytes(blocks * size))
    data[1::size] = b"\x10" * blocks  # Scales of about 2^-11.
    return number, bytes(data)


class FittingExperts(MemoryCase):
    def write(self, experts, used, matrix):
        """A Qwen3 MoE whose widths are one block. matrix(name, blocks) returns a type and its bytes."""
        path = self.work / "model.gguf"
        self.works("quantize", str(self.tiny("qwen3_moe")), str(path), "F16")
        keys, tensors = family_folder.read_gguf(path)
        for name, (dims, _, _) in sorted(tensors.items()):
            if name.endswith(("attn_norm.weight", "ffn_norm.weight", "output_norm.weight")):
                tensors[name] = [WIDTH], F32, struct.pack("<f", 0.5) * WIDTH
            elif name.endswith("gate_inp.weight"):
                tensors[name] = [WIDTH, experts], F16, family_folder.bfloat16(name, [experts, WIDTH], -100, 100, -8)
            elif len(dims) > 1:
                rows = [WIDTH, experts] if "exps" in name else [WIDTH if "attn_output" in name else dims[1]]
                tensors[name] = [WIDTH, *rows], *matrix(name, math.prod(rows))
        sizes = {"embedding_length": WIDTH, "expert_feed_forward_length": WIDTH, "expert_count": experts,
                 "expert_used_count": used, "context_length": 2048}
        path.write_bytes(family_folder.gguf(keys | {f"qwen3moe.{key}": [4, size] for key, size in sizes.items()}, tensors))
        return path

    def plan(self, path, memory):
        return json.loads(self.works("inspect", str(path), "--json", "--available-memory", memory).stdout)["memory_plan"]

    def serve(self, path, memory, *options):
        return Server(path, *SMALL, "--max-batch", 1, "--available-memory", memory, "--models-dir", self.work, *options)

    def test_compact_weights_give_the_same_answer_from_the_kv_of_wide_ones(self):
        kinds = itertools.cycle([*NARROW, *IQ3])
        path = self.write(4, 2, lambda name, blocks: low_bit_matrix(name, next(kinds), blocks))
        wide, compact = self.plan(path, "8G"), self.plan(path, "1M")
        self.assertEqual(wide["compact_saving_bytes"], 0)
        self.assertEqual(compact["disk_bytes"], wide["weight_bytes"] - compact["compact_saving_bytes"])
        self.assertLess(compact["disk_bytes"], 1.15 * path.stat().st_size)
        self.assertIn(b"stay compact", self.works("inspect", str(path), "--available-memory", "1M").stdout)
        kept = ("--kv-disk", self.work / "kv", "--store-wait-ms", 20000, "--cache-weights", self.work / "weights")
        answers = []
        # The last server finds the repacked file of the one before it, which has the other layout.
        for memory, cached in (("8G", 0), ("1M", 64), ("8G", 64)):
            with self.serve(path, memory, *kept) as server:
                answer = server.complete([*range(3, 36)] * 2, max_tokens=4, temperature=0, logprobs=3, ignore_eos=True)
                self.assertEqual(answer["usage"]["prompt_tokens_details"]["cached_tokens"] // 16 * 16, cached)
                self.assertEqual("stay compact" in server.log_text(), memory == "1M")
                self.assertNotIn(":R8", server.log_text())
                answers.append(answer["choices"])
                server.terminate()  # It saves what is left before it ends.
                server.process.wait()
        self.assertEqual(answers, [answers[0]] * 3)

    def test_inspect_lists_compact_weights_as_they_are_in_the_file(self):
        kinds, written = itertools.cycle([*NARROW, *IQ3]), collections.Counter()

        def matrix(name, blocks):
            number, data = low_bit_matrix(name, kind := next(kinds), blocks)
            written[kind] += len(data)
            return number, data

        path = self.write(4, 2, matrix)
        wide, compact = (json.loads(self.works("inspect", str(path), "--json", "--available-memory", memory).stdout) for memory in ("8G", "1M"))
        sizes = {kind: total["bytes"] for kind, total in compact["tensor_types"].items()}
        self.assertEqual({kind: size for kind, size in sizes.items() if kind not in ("F32", "F16")}, written)
        self.assertEqual((compact["tensor_bytes"], compact["parameter_count"]), (sum(sizes.values()), wide["parameter_count"]))
        self.assertEqual(set(wide["tensor_types"]["IQ_WIDE"]["widened_from"]), set(NARROW))
        self.assertNotIn(b"widened", self.works("inspect", str(path), "--available-memory", "1M").stdout)

    def test_experts_on_the_disk_get_long_steps_unless_the_user_limits_them(self):
        path = self.write(64, 4, lambda _, blocks: (F16, bytes(blocks * WIDTH * 2)))
        plan = self.plan(path, "8G")
        for options, steps in (([], 1), (["--max-batch-tokens", 512], 2)):
            with self.serve(path, plan["working_bytes"] + plan["weight_bytes"] * 3 // 4, "--kv-disk", "off", *options) as server:
                self.assertIn("experts are mapped", server.log_text())
                self.assertEqual(server.log_text().count("with :R8"), 1)
                before = server.metrics()["kvasir_engine_steps_total"]
                server.complete([5] * 600, max_tokens=1)
                after = server.wait_for_metric("kvasir_engine_steps_total", lambda count, least=before + steps: count >= least)
                self.assertEqual(after - before, steps)


if __name__ == "__main__":
    unittest.main()
