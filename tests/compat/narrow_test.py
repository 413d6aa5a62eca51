"""Files in IQ1 and IQ2, and folders in FP8 and FP4, keep their logits and names of blocks, unless a release rounded them."""

import pathlib
import tempfile
import unittest

from arithmetic_test import observe_file
from harness import entries, gguf_file, narrow_files, quantized_folders, records

ROWS = 20_480  # In Q6_K, the embedding has two leaves of the digest, and a block that lies in both.
# The types, and the bits of one block's scale. Q6_K holds an eighth of it, so 0x401 became 0x400.
FILES = {"exact": (["IQ1_S", "IQ1_M"], 0x400), "rounded": (["IQ1_S", "IQ1_M"], 0x401), "iq2": (["IQ1_S", "IQ2_XS"], 0x400),
         "other iq2": (["IQ2_XXS", "IQ2_S"], 0x400)}
FOLDERS = ("deepseek_v3", "gpt_oss", "inkling2_loop")  # FP8, MXFP4, and NVFP4 with MXFP8.


def observe_narrow(name):
    kinds, scale = FILES[name]
    with tempfile.TemporaryDirectory() as work:
        keys, tensors = narrow_files.narrow_llama(pathlib.Path(work), kinds, ROWS)
        dims, kind, data = tensors["blk.0.attn_k.weight"]
        tensors["blk.0.attn_k.weight"] = dims, kind, scale.to_bytes(2, "little") + data[2:]
        path = pathlib.Path(work) / "narrow.gguf"
        path.write_bytes(gguf_file.file_bytes(keys, tensors))
        return observe_file(str(path), ["--ctx", "256"], 30, 1)


def observe_folder(name, block_count=None):
    with tempfile.TemporaryDirectory() as work:
        quantized_folders.write_folder(name, pathlib.Path(work, name))
        return observe_file(f"{work}/{name}", ["--ctx", "256"], 30, block_count)


def observe():
    return {name: observe_narrow(name) for name in FILES} | {name: observe_folder(name) for name in FOLDERS}


class NarrowTest(unittest.TestCase):
    def test_exact_weights_keep_logits_names_and_kv(self):
        self.assertEqual(observe_narrow("exact"), records("narrow")["e3e544f"]["exact"])

    def test_corrected_weights_keep_the_other_names_that_they_got(self):
        rounded_roots = [record["root"] for record in records("narrow")["e3e544f"].values()]
        for name in ("rounded", "iq2", "other iq2"):
            seen = observe_narrow(name)
            self.assertNotIn(seen["root"], rounded_roots, name)
            self.assertEqual(seen, records("narrow")["f92707a"][name], name)

    def test_folders_keep_logits_names_and_kv(self):
        for name in FOLDERS:
            for record in entries("narrow", name):
                self.assertEqual(observe_folder(name, len(record["blocks"])), record, name)


if __name__ == "__main__":
    unittest.main()
