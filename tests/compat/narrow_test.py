"""Files in IQ1 and IQ2 keep their logits and names of blocks, unless an earlier release rounded their weights."""

import pathlib
import tempfile
import unittest

from arithmetic_test import observe_file
from harness import gguf_file, narrow_files, records

ROWS = 20_480  # In Q6_K, the embedding has two leaves of the digest, and a block that lies in both.
# The types, and the bits of one block's scale. Q6_K holds an eighth of it, so 0x401 became 0x400.
FILES = {"exact": (["IQ1_S", "IQ1_M"], 0x400), "rounded": (["IQ1_S", "IQ1_M"], 0x401), "iq2": (["IQ1_S", "IQ2_XS"], 0x400)}


def observe_narrow(name):
    kinds, scale = FILES[name]
    with tempfile.TemporaryDirectory() as work:
        keys, tensors = narrow_files.narrow_llama(pathlib.Path(work), kinds, ROWS)
        dims, kind, data = tensors["blk.0.attn_k.weight"]
        tensors["blk.0.attn_k.weight"] = dims, kind, scale.to_bytes(2, "little") + data[2:]
        path = pathlib.Path(work) / "narrow.gguf"
        path.write_bytes(gguf_file.file_bytes(keys, tensors))
        return observe_file(str(path), ["--ctx", "256"], 30, 1)


def observe():
    return {name: observe_narrow(name) for name in FILES}


class NarrowTest(unittest.TestCase):
    def test_exact_weights_keep_logits_names_and_kv(self):
        self.assertEqual(observe_narrow("exact"), records("narrow")["e3e544f"]["exact"])

    def test_corrected_weights_get_other_names(self):
        for name in ("rounded", "iq2"):
            self.assertNotEqual(observe_narrow(name)["root"], records("narrow")["e3e544f"][name]["root"], name)


if __name__ == "__main__":
    unittest.main()
