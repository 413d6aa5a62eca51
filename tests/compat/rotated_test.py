"""KV in r8 and files in R8 keep their logits, names and bytes, and the blocks and files of earlier releases are used.

The record of a file has its header. Its weights are made again and compared.
"""

import pathlib
import tempfile
import unittest

import tiny_models
from arithmetic_test import observe_file
from families_test import run
from harness import digest, entries, gguf_file, packed, unpacked, wait_until
from stored_test import KIND_TOKENS, PROMPT, ask, serve_family, tokens_in_stores
from stores import blocks_in, disk_store

FAMILIES = ("llama", "qwen3_5", "gemma4_e", "gpt_oss")  # Full attention, states, shared windows, and experts with sinks.
R8_KV = ["--ctx", "256", "--kv-type", "r8"]
TOKENS = 70
STORED_PROMPT = PROMPT[:KIND_TOKENS + 1]


def quantized(name, path):
    """Writes the family in R8. Returns the file's header and its weights."""
    run("quantize", tiny_models.family_path(name), str(path), "R8", "--threads", "1")
    weights = b"".join(gguf_file.padded(data) for _, _, data in gguf_file.read(path)[1].values())
    assert path.read_bytes().endswith(weights)
    return path.read_bytes().removesuffix(weights), weights


def observe_family(name):
    with tempfile.TemporaryDirectory() as work:
        header, weights = quantized(name, path := pathlib.Path(work, "r8.gguf"))
        return {"file": packed({"header": header}), "weights": digest(weights), "results": observe_file(str(path), R8_KV, TOKENS, None)}


def observe_blocks():
    with disk_store({}) as (options, read), serve_family("llama", "--kv-type", "r8", *options) as server:
        answer = ask(server, STORED_PROMPT)[0]
        wait_until(lambda: tokens_in_stores(server, STORED_PROMPT) == KIND_TOKENS, "saved KV")
        return {"answer": answer, "blocks": packed(blocks_in(read()))}


def observe():
    return {"blocks": observe_blocks(), **{name: observe_family(name) for name in FAMILIES}}


class RotatedTest(unittest.TestCase):
    maxDiff = None

    def test_recorded_files_give_the_same_logits_names_and_kv(self):
        for name in FAMILIES:
            for record in entries("rotated", name):
                with self.subTest(name), tempfile.TemporaryDirectory() as work:
                    weights = quantized(name, path := pathlib.Path(work, "r8.gguf"))[1]
                    self.assertEqual(digest(weights), record["weights"], "quantizing gives other weights")
                    path.write_bytes(unpacked(record["file"])["header"] + weights)
                    self.assertEqual(observe_file(str(path), R8_KV, TOKENS, len(record["results"]["blocks"])), record["results"])

    def test_recorded_blocks_are_loaded(self):
        for record in entries("rotated", "blocks"):
            with disk_store(unpacked(record["blocks"])) as (options, _), serve_family("llama", "--kv-type", "r8", *options) as server:
                wait_until(lambda: tokens_in_stores(server, STORED_PROMPT) == KIND_TOKENS, "the recorded KV")
                self.assertEqual(ask(server, STORED_PROMPT), (record["answer"], KIND_TOKENS))


if __name__ == "__main__":
    unittest.main()
