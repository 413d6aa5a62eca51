"""A tiny Llama whose matrices are random blocks of IQ1 and IQ2."""
import itertools
import json
import pathlib
import struct

from cli_harness import kvasir
from support.models import family_folder
from support.models.quantized_folders import random_bytes

NARROW = {"IQ2_XXS": (16, 66), "IQ2_XS": (17, 74), "IQ2_S": (22, 82), "IQ1_S": (19, 50), "IQ1_M": (29, 56)}
WIDTH = 256


def narrow_blocks(name: str, kind: str, count: int) -> bytes:
    """Their scales are random in the last byte, and begin at 2^-9 or 2^-6."""
    size = NARROW[kind][1]
    data = bytearray(random_bytes(name, [count, size]))
    if kind == "IQ1_M":  # The top nibbles of its last two words.
        for at, nibble in ((53, 4), (55, 2)):
            data[at::size] = bytes(byte & 15 | nibble << 4 for byte in data[at::size])
    else:
        data[1::size] = (b"\x24" if kind == "IQ1_S" else b"\x18") * count
    return bytes(data)


def narrow_llama(work: pathlib.Path, kinds: list[str], embedding_rows: int = family_folder.VOCAB):
    """The keys and tensors of a file whose matrices have `kinds` in turns."""
    family = json.loads((family_folder.GOLDEN / "llama.json").read_text())
    kvasir("quantize", str(family_folder.write_folder(family, work / "plain")), str(work / "plain.gguf"), "F16").check_returncode()
    keys, tensors = family_folder.read_gguf(work / "plain.gguf")
    sizes = {"embedding_length": WIDTH, "feed_forward_length": WIDTH, "attention.head_count": 8, "attention.head_count_kv": 8}
    turns = itertools.cycle(kinds)
    for name, (dims, _, _) in sorted(tensors.items()):
        if len(dims) == 2:
            rows, kind = WIDTH if name.startswith("blk.") else embedding_rows, next(turns)
            tensors[name] = [WIDTH, rows], NARROW[kind][0], narrow_blocks(name, kind, rows)
        elif "norm" in name:
            tensors[name] = [WIDTH], 0, struct.pack("<f", 0.5) * WIDTH
    return keys | {f"llama.{key}": [4, value] for key, value in sizes.items()}, tensors
