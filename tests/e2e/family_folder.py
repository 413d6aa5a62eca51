"""Builds the tiny random models of tests/golden/families, as hub folders and as GGUF files, without packages.

A family's file has its config.json, and for each tensor a shape and a range. The values follow from the tensor's name.
They are exact in BF16 and in F16. tools/make_hub_families.py writes these files and uses this module too.
"""
import hashlib
import json
import math
import pathlib
import string
import struct
from collections.abc import Iterator
from typing import Any

GOLDEN = pathlib.Path(__file__).resolve().parents[1] / "golden" / "families"
VOCAB = 64
FORMATS = "BbHhIif?..Qqd"  # By GGUF's number of the type.
STRING, ARRAY = 8, 9
Tensors = dict[str, tuple[list[int], bytes]]


def bfloat16(name: str, shape: list[int], low: int, high: int, exponent: int) -> bytes:
    """Values n * 2^exponent, with n spread evenly from `low` to `high`."""
    levels = [struct.pack("<f", math.ldexp(low + i * (high - low + 1) // 256, exponent)) for i in range(256)]
    random = hashlib.shake_128(name.encode()).digest(math.prod(shape))
    data = bytearray(2 * len(random))
    for i in (0, 1):
        data[i::2] = random.translate(bytes(level[2 + i] for level in levels))
    return bytes(data)


def tensors_of(family: dict[str, Any]) -> Tensors:
    """An entry of the table holds for each number that it lists in the place of the stars."""
    tensors = {}
    for pattern, places, shape, *values in family["tensors"]:
        for place in places.split() or [""]:
            name = pattern.replace("*", "{}").format(*place.split("."))
            tensors[name] = shape, bfloat16(name, shape, *values)
    return tensors


def safetensors(tensors: Tensors, types: dict[str, str] | None = None) -> bytes:
    header, end = {}, 0
    for name, (shape, data) in tensors.items():
        header[name] = {"dtype": types[name] if types else "BF16", "shape": shape, "data_offsets": [end, end + len(data)]}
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


def read_gguf(path: pathlib.Path) -> tuple[dict[str, list[Any]], dict[str, tuple[list[int], int, bytes]]]:
    """Keys as [type, value], where an array's value is [type, elements]. Tensors in F32 or F16 as (dims, type, data)."""
    with path.open("rb") as file:
        def value(kind: int) -> Any:
            if kind == STRING:
                return file.read(value(10)).decode()
            if kind == ARRAY:
                inner = value(4)
                return [inner, [value(inner) for _ in range(value(10))]]
            return struct.unpack("<" + FORMATS[kind], file.read(struct.calcsize("<" + FORMATS[kind])))[0]

        file.seek(8)
        tensor_count, key_count = value(10), value(10)
        keys = {}
        for _ in range(key_count):
            key, kind = value(STRING), value(4)
            keys[key] = [kind, value(kind)]
        places = [(value(STRING), [value(10) for _ in range(value(4))], value(4), value(10)) for _ in range(tensor_count)]
        file.read(-file.tell() % 32)
        data = file.read()
    return keys, {name: (dims, kind, data[at:at + math.prod(dims) * (2 if kind else 4)]) for name, dims, kind, at in places}


def gguf(keys: dict[str, list[Any]], tensors: dict[str, tuple[list[int], int, bytes]]) -> bytes:
    def packed(kind: int, value: Any) -> bytes:
        if kind == STRING:
            return packed(10, len(value.encode())) + value.encode()
        if kind == ARRAY:
            return packed(4, value[0]) + packed(10, len(value[1])) + b"".join(packed(value[0], v) for v in value[1])
        return struct.pack("<" + FORMATS[kind], value)

    header, body = b"GGUF" + struct.pack("<IQQ", 3, len(tensors), len(keys)), bytearray()
    for key, (kind, value) in keys.items():
        header += packed(STRING, key) + packed(4, kind) + packed(kind, value)
    for name, (dims, kind, data) in tensors.items():
        header += packed(STRING, name) + struct.pack(f"<I{len(dims)}QIQ", len(dims), *dims, kind, len(body))
        body += data + bytes(-len(data) % 32)
    return header + bytes(-len(header) % 32) + body


def fingerprints(tensors: dict[str, tuple[list[int], int, bytes]]) -> Iterator[tuple[str, Any]]:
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
