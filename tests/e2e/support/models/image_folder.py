"""Builds the tiny random models of tests/golden/images, which can see, and their pictures. Needs no packages.

A file is like those of family_folder.py. It also has the settings for pictures, and says how each tensor of the mmproj
file from llama.cpp's converter follows from a tensor of the folder. tools/make_image_families.py writes these files.
"""
import base64
import hashlib
import itertools
import json
import pathlib
import string
import struct
import zlib
from typing import Any

from support.models import family_folder

GOLDEN = family_folder.GOLDEN.parent / "images"
Family = dict[str, Any]


def load(name: str) -> Family:
    return dict(json.loads((GOLDEN / f"{name}.json").read_text()))


def picture(width: int, height: int) -> bytes:
    """A PNG of coloured squares under noise."""
    noise = hashlib.shake_128(f"{width} {height}".encode()).digest(3 * width * height)
    lines = [b"\0" + bytes(noise[(y // 7 * width + x // 9) * 3 + c] // 2 + noise[(y * width + x) * 3 + c] // 2
                           for x in range(width) for c in range(3)) for y in range(height)]
    chunks = [b"IHDR" + struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0), b"IDAT" + zlib.compress(b"".join(lines)), b"IEND"]
    return b"\x89PNG\r\n\x1a\n" + b"".join(struct.pack(">I", len(c) - 4) + c + struct.pack(">I", zlib.crc32(c)) for c in chunks)


def messages(parts: list[Any]) -> list[dict[str, Any]]:
    """A part is a text, or the size of a picture."""
    def url(size: list[int]) -> str:
        return "data:image/png;base64," + base64.b64encode(picture(*size)).decode()
    return [{"role": "user", "content": [{"type": "text", "text": part} if isinstance(part, str) else
                                         {"type": "image_url", "image_url": {"url": url(part)}} for part in parts]}]


def vocabulary(special: list[str]) -> list[str]:
    first = ["<pad>", "<s>", "</s>", *special, "Ċ", "ĊĊ"]
    return [*first, *string.ascii_letters, *string.digits][:family_folder.VOCAB]


def write_folder(family: Family, folder: pathlib.Path) -> pathlib.Path:
    family_folder.write_folder(family, folder)
    vocab = {text: i for i, text in enumerate(vocabulary(family["special"]))}
    flags = dict.fromkeys(["single_word", "lstrip", "rstrip", "normalized"], False)
    tokenizer = {"added_tokens": [{"id": i, "content": text, "special": True, **flags}
                                  for text, i in list(vocab.items())[:3 + len(family["special"])]],
                 "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": False},
                 "model": {"type": "BPE", "vocab": vocab, "merges": ["Ċ Ċ"]}}
    for name, content in (family["files"] | {"tokenizer.json": tokenizer}).items():
        (folder / name).write_text(content if isinstance(content, str) else json.dumps(content))
    return folder


def reordered(values: list[float], order: list[Any]) -> list[float]:
    """`order`: what is added to each value, the index of the first, and the size and the stride of each axis."""
    addend, first, *axes = order
    return [values[first + sum(at)] + addend
            for at in itertools.product(*(range(0, size * stride, stride) for size, stride in axes))]


def floats(bfloat16: bytes) -> list[float]:
    wide = bytearray(2 * len(bfloat16))
    wide[2::4], wide[3::4] = bfloat16[0::2], bfloat16[1::2]
    return [value for value, in struct.iter_unpack("<f", wide)]


def packed(values: list[float], kind: int) -> bytes:
    return struct.pack(f"<{len(values)}{'fe'[kind]}", *values)


def mmproj(family: Family) -> bytes:
    sources, tensors = family_folder.tensors_of(family), {}
    for name, dims, kind, source, order in family["mmproj_tensors"]:
        for layer in range(family["mmproj_keys"]["clip.vision.block_count"][1]) if "*" in name else [0]:
            values = floats(sources[source.replace("*", str(layer))][1])
            values = reordered(values, order) if order else values
            tensors[name.replace("*", str(layer))] = dims, kind, packed(values, kind)
    return family_folder.gguf(family["mmproj_keys"], tensors)
