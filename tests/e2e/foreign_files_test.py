"""GGUF files in other programs' variants are refused with advice, and metadata that Kvasir does not read is named."""

import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, gguf_file
from support.models.narrow_files import narrow_llama


class ForeignFilesTest(ProgramTest):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.keys, self.tensors = narrow_llama(self.work, ["IQ1_S"])

    def write(self, keys=None, kind=42, group=64):
        """A file whose matrices have two bits for each value, and a scale for each group."""
        matrices = {name: (dims, kind, bytes(dims[0] * dims[1] // group * (2 + group // 4)))
                    for name, (dims, _, _) in self.tensors.items() if len(dims) == 2}
        (self.work / "m.gguf").write_bytes(gguf_file.file_bytes(self.keys | (keys or {}), self.tensors | matrices))
        return str(self.work / "m.gguf")

    def test_rotated_weights_are_refused_in_any_layout(self):
        for kind, group in ((42, 64), (42, 128), (142, 128)):
            path = self.write({"prism.hadamard.block_size": [gguf_file.U32, 128]}, kind, group)
            for command, *rest in (["inspect"], ["logits", "--tokens", "1"], ["quantize", path + ".out", "F16"]):
                self.fails(command, path, *rest, says=["prism.hadamard.block_size", "Bonsai 2"])

    def test_groups_of_128_are_told_from_an_incomplete_download(self):
        for kind in (42, 142):
            self.fails("inspect", self.write(kind=kind, group=128), says=["groups of 128", "Q2_g64.gguf"])
        path = pathlib.Path(self.write())
        path.write_bytes(path.read_bytes()[:-9000])
        self.fails("inspect", str(path), says="is the download complete?")

    def test_unread_keys_of_any_prefix_are_named_but_notes_are_not(self):
        notes = dict.fromkeys(["general.author", "quantize.imatrix.file", "acme.quantized_by"], [gguf_file.STRING, "a"])
        self.assertEqual(self.works("logits", self.write(notes | {"acme.off": [gguf_file.U32, 0]}), "--tokens", "1").stderr, b"")
        path = self.write(notes | dict.fromkeys(["acme.rotation", "twist"], [gguf_file.U32, 1]))
        for command in (["inspect", path], ["logits", path, "--tokens", "1"]):
            self.assertIn(b"has 'acme.rotation', 'twist', which Kvasir ignores", self.works(*command).stderr)

    def test_pieces_of_a_file_must_be_joined(self):
        data = pathlib.Path(self.write()).read_bytes()
        for endings in ([".part1of2", ".part2of2"], ["-split-a", "-split-b"], [".001", ".002"], [".part-aa", ".part-ab"]):
            folder = pathlib.Path(tempfile.mkdtemp(dir=self.work))
            for ending, piece in zip(endings, (data[:90000], data[90000:]), strict=True):
                (folder / f"m.gguf{ending}").write_bytes(piece)
            for name in (*(f"m.gguf{ending}" for ending in endings), "m.gguf", ""):
                self.fails("run", str(folder / name), "a", says=["join", f"> {folder}/m.gguf`"])
        (folder / "m.gguf.part-aa").write_bytes(data)
        self.works("inspect", str(folder / "m.gguf.part-aa"))
        (folder / "m.gguf.part").write_bytes(data[:90000])
        self.fails("inspect", str(folder / "m.gguf.part"), says="is the download complete?")


if __name__ == "__main__":
    unittest.main()
