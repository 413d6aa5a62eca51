"""Builds stand-ins for the models in tests/golden/released.json, as hub folders and as GGUF files, without packages.

The settings and shapes are the released ones. The tensors are holes in sparse files, and of the vocabulary only the
special tokens are real. tools/record_released.py describes the table, and uses this module too.
"""
import itertools
import json
import math
import pathlib
import struct
from collections.abc import Iterator
from typing import Any

from support.models.family_folder import GOLDEN, gguf_file

TABLE = GOLDEN.parent / "released.json"
Row = dict[str, Any]
NORMAL, CONTROL, USER_DEFINED, UNUSED, BYTE = 1, 3, 4, 5, 6
F32, BF16 = 0, 30  # Formats of tensors.


def shapes(table: list[list[Any]]) -> Iterator[tuple[str, list[int]]]:
    """An entry has a name, a shape, and for each star in the name a list of numbers or their count."""
    for name, shape, *places in table:
        for numbers in itertools.product(*(range(p) if isinstance(p, int) else p for p in places)):
            yield name.replace("*", "{}").format(*numbers), shape


def pieces(row: Row, by_characters: bool) -> dict[str, int]:
    """Ordinary tokens, with the first ids that no special token has."""
    texts = ["a", "b", "ab"] + (["\u2581"] + [f"<0x{byte:02X}>" for byte in range(256)]) * by_characters
    return dict(zip(texts, (i for i in itertools.count(3) if str(i) not in row.get("tokens", {}))))


def write_settings(row: Row, folder: pathlib.Path) -> None:
    steps = row.get("steps", {"pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": True}})
    special = {text: int(i) for i, text in row.get("tokens", {}).items()}
    flags = dict.fromkeys(["single_word", "lstrip", "rstrip", "normalized"], False)
    by_characters = "ByteLevel" not in json.dumps(steps.get("pre_tokenizer"))
    tokenizer = steps | {
        "added_tokens": [{"id": i, "content": text, "special": True} | flags for text, i in special.items()],
        "model": {"type": "BPE", "vocab": pieces(row, by_characters) | special, "merges": ["a b"],
                  "byte_fallback": by_characters} | steps.get("model", {})}
    (folder / "tokenizer.json").write_text(json.dumps(tokenizer))
    for name in ("config", "generation_config", "tokenizer_config"):
        if name in row:
            (folder / f"{name}.json").write_text(json.dumps(row[name]))


def write_sparse(path: pathlib.Path, header: bytes, data_bytes: int) -> pathlib.Path:
    with path.open("wb") as file:
        file.write(header)
        file.truncate(len(header) + data_bytes)
    return path


def write_weights(row: Row, folder: pathlib.Path) -> None:
    entries, end, constants = {}, 0, b""
    for name, values in row.get("constants", {}).items():
        constants += struct.pack(f"<{len(values)}q", *values)
        entries[name] = {"dtype": "I64", "shape": [len(values)], "data_offsets": [end, len(constants)]}
        end = len(constants)
    for name, shape in shapes(row["tensors"]):
        entries[name] = {"dtype": "BF16", "shape": shape, "data_offsets": [end, end + 2 * math.prod(shape)]}
        end += 2 * math.prod(shape)
    text = json.dumps(entries).encode()
    text += b" " * (-len(text) % 8)
    write_sparse(folder / "model.safetensors", struct.pack("<Q", len(text)) + text + constants, end - len(constants))


def field(key: str, value: Any) -> bytes:
    """Bytes are a type and a value as a file has them. As in converted files, the integers of a list are signed."""
    if isinstance(value, bytes):
        return gguf_file.string(key) + value
    is_list = isinstance(value, list)
    if is_list and isinstance(value[0], int) and max(value) >= 1 << 31:
        return gguf_file.field(key, gguf_file.U64, value)
    kinds = {bool: gguf_file.BOOL, int: gguf_file.I32 if is_list else gguf_file.U32, float: gguf_file.F32, str: gguf_file.STRING}
    return gguf_file.field(key, kinds[type(value[0] if is_list else value)], value)


def array(kind: int, count: int, elements: bytes) -> bytes:
    return struct.pack("<IIQ", gguf_file.ARRAY, kind, count) + elements


def vocabulary(row: Row) -> Row:
    """The arrays that a log shows only in part. Most tokens are empty."""
    keys = row["logged"]
    count = keys.get("tokenizer.ggml.tokens", dict(shapes(row["gguf_tensors"]))["token_embd.weight"][0])
    special = {int(i): text for i, text in row["tokens"].items()}
    ordinary = {i: text for text, i in pieces(row, keys["tokenizer.ggml.model"] != "gpt2").items()}
    texts, kinds = [bytes(8)] * count, [UNUSED] * count
    for i, text in (ordinary | special).items():
        texts[i] = gguf_file.string(text)
        kinds[i] = row.get("token_types", {}).get(text, CONTROL if i in special else BYTE if len(text) == 6 else NORMAL)
    arrays = {"tokenizer.ggml.tokens": array(gguf_file.STRING, count, b"".join(texts)),
              "tokenizer.ggml.token_type": array(gguf_file.I32, count, struct.pack(f"<{count}i", *kinds)),
              "tokenizer.ggml.merges": ["a b"]}
    if "tokenizer.ggml.scores" in keys:
        kind = {"i32": gguf_file.I32, "f32": gguf_file.F32}[keys["tokenizer.ggml.scores"]]
        arrays["tokenizer.ggml.scores"] = array(kind, count, bytes(4 * count))
    return arrays


def write_part(path: pathlib.Path, keys: Row, tensors: list[tuple[str, list[int]]]) -> pathlib.Path:
    listed, ones = [], b""
    for name, shape in sorted(tensors, key=lambda tensor: not tensor[0].startswith("rope_")):
        is_matrix = len(shape) > 1 and shape[-1] % 32 == 0 and "norm" not in name and not name.endswith(
            ("bias", "_clip.weight", "_query.weight"))
        listed.append((name, shape[::-1], BF16 if is_matrix else F32, math.prod(shape) * (2 if is_matrix else 4)))
        if name.startswith("rope_"):  # Divisors must not be 0.
            ones += gguf_file.padded(struct.pack("<f", 1) * shape[0])
    header = gguf_file.header([field(*entry) for entry in keys.items()], listed)
    return write_sparse(path, header + ones, sum(size + -size % gguf_file.ALIGNMENT for *_, size in listed) - len(ones))


def write_gguf(row: Row, folder: pathlib.Path) -> pathlib.Path:
    """A file that was published in parts has its metadata in the first one, and here all tensors in a second one."""
    keys, tensors = row["converted"], list(shapes(row["gguf_tensors"]))
    if "logged" in row:
        arrays = {key: value for key, value in keys.items() if isinstance(value, list)}
        keys = arrays | row["logged"] | vocabulary(row)
    if "split.count" not in keys:
        return write_part(folder / "model.gguf", keys, tensors)
    first, second, count = (struct.pack("<IH", gguf_file.U16, number) for number in range(3))
    split = {"split.count": count, "split.tensors.count": struct.pack("<Ii", gguf_file.I32, len(tensors))}
    write_part(folder / "model-00002-of-00002.gguf", split | {"split.no": second}, tensors)
    return write_part(folder / "model-00001-of-00002.gguf", keys | split | {"split.no": first}, [])
