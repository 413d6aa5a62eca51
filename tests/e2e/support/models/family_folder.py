"""Builds the tiny random models of tests/golden/families, as hub folders and as GGUF files, without packages.

A family's file has its config.json, and for each tensor a shape and a range. The values follow from the tensor's name.
They are exact in BF16 and in F16. tools/make_hub_families.py writes these files and uses this module too.
"""
import functools
import hashlib
import json
import math
import pathlib
import string
import struct
from collections.abc import Iterator
from typing import Any

import gguf_file

read_gguf, gguf, STRING, ARRAY = gguf_file.read, gguf_file.file_bytes, gguf_file.STRING, gguf_file.ARRAY
GOLDEN = pathlib.Path(__file__).resolve().parents[3] / "golden" / "families"
VOCAB = 64
Tensors = dict[str, tuple[list[int], bytes]]


@functools.cache
def level_tables(low: int, high: int, exponent: int) -> list[bytes]:
    """The lower and the upper byte of 256 values in BF16."""
    levels = struct.pack("<256f", *(math.ldexp(low + i * (high - low + 1) // 256, exponent) for i in range(256)))
    return [levels[2::4], levels[3::4]]


def bfloat16(name: str, shape: list[int], low: int, high: int, exponent: int) -> bytes:
    """Values n * 2^exponent, with n spread evenly from `low` to `high`."""
    random = hashlib.shake_128(name.encode()).digest(math.prod(shape))
    data = bytearray(2 * len(random))
    for i, table in enumerate(level_tables(low, high, exponent)):
        data[i::2] = random.translate(table)
    return bytes(data)


def tensors_of(family: dict[str, Any]) -> Tensors:
    """An entry of the table holds for each number that it lists in the place of the stars. Integers are listed in place of a range."""
    tensors = {}
    for pattern, places, shape, *values in family["tensors"]:
        for place in places.split() or [""]:
            name = pattern.replace("*", "{}").format(*place.split("."))
            tensors[name] = shape, struct.pack(f"<{shape[0]}q", *values[0]) if len(values) == 1 else bfloat16(name, shape, *values)
    return tensors


def safetensors(tensors: Tensors, types: dict[str, str] | None = None) -> bytes:
    header, end = {}, 0
    for name, (shape, data) in tensors.items():
        kind = types[name] if types else "I64" if data and len(data) == 8 * math.prod(shape) else "BF16"
        header[name] = {"dtype": kind, "shape": shape, "data_offsets": [end, end + len(data)]}
        end += len(data)
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    return struct.pack("<Q", len(text)) + text + b"".join(data for _, data in tensors.values())


def tokenizer() -> dict[str, Any]:
    letters = (string.ascii_letters + string.digits)[:VOCAB - 4]
    vocab = {text: i for i, text in enumerate(["<pad>", "<s>", "</s>", *letters, "ab"])}
    added = [{"id": i, "content": text, "special": True} for text, i in list(vocab.items())[:3]]
    return {"added_tokens": added, "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": False},
            "model": {"type": "BPE", "vocab": vocab, "merges": ["a b"]}}


def write_folder(family: dict[str, Any], folder: pathlib.Path) -> pathlib.Path:
    folder.mkdir()
    (folder / "config.json").write_text(json.dumps(family["config"]))
    (folder / "tokenizer.json").write_text(json.dumps(tokenizer()))
    (folder / "model.safetensors").write_bytes(safetensors(tensors_of(family)))
    return folder


def fingerprints(tensors: gguf_file.Tensors) -> Iterator[tuple[str, Any]]:
    """A hash for each kind of tensor, over all layers. Values that need exp or pow are listed, since they may be rounded otherwise."""
    kinds: dict[str, list[str]] = {}
    for name in sorted(tensors):
        kinds.setdefault(name.split(".", 2)[2] if name.startswith("blk.") else name, []).append(name)
    for kind, names in kinds.items():
        data = b"".join(tensors[name][2] for name in names)
        if kind in ("ssm_a", "rope_freqs.weight"):
            yield kind, [float(f"{value:.7g}") for value, in struct.iter_unpack("<f", data)]
        else:
            yield kind, hashlib.sha256(repr([(name, *tensors[name][:2]) for name in names]).encode() + data).hexdigest()[:12]
