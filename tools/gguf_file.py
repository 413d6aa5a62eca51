"""Writes and reads GGUF files for tests and tools. Needs no packages."""
import math
import pathlib
import struct
from collections.abc import Iterable, Sequence
from typing import Any

U16, U32, I32, F32, BOOL, STRING, ARRAY, U64 = 2, 4, 5, 6, 7, 8, 9, 10  # Types of metadata.
FORMATS = "BbHhIif?..Qqd"  # For `struct`, by type.
ALIGNMENT = 32
Keys = dict[str, list[Any]]  # A key's type and value. The value of an array is [type, elements].
Tensors = dict[str, tuple[Sequence[int], int, bytes]]  # Dimensions with the columns first, format, bytes.


def string(text: str) -> bytes:
    return value(U64, len(text.encode())) + text.encode()


def value(kind: int, content: Any) -> bytes:
    if kind == STRING:
        return string(content)
    if kind == ARRAY:
        inner, elements = content
        return value(U32, inner) + value(U64, len(elements)) + b"".join(value(inner, one) for one in elements)
    return struct.pack("<" + FORMATS[kind], content)


def field(key: str, kind: int, content: Any) -> bytes:
    """One entry of the metadata. A list becomes an array of `kind`."""
    if isinstance(content, list) and kind != ARRAY:
        kind, content = ARRAY, [kind, content]
    return string(key) + value(U32, kind) + value(kind, content)


def start(fields: Sequence[bytes], tensor_count: int, version: int = 3) -> bytes:
    """All that comes before the list of tensors."""
    return b"GGUF" + struct.pack("<IQQ", version, tensor_count, len(fields)) + b"".join(fields)


def header(fields: Sequence[bytes], tensors: Iterable[tuple[str, Sequence[int], int, int]]) -> bytes:
    """All that comes before the weights. A tensor is its name, dimensions, format and number of bytes."""
    entries, offset = [], 0
    for name, dims, kind, size in tensors:
        entries.append(string(name) + struct.pack(f"<I{len(dims)}QIQ", len(dims), *dims, kind, offset))
        offset += size + -size % ALIGNMENT
    return padded(start(fields, len(entries)) + b"".join(entries))


def padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % ALIGNMENT)


def file_bytes(fields: Keys | Sequence[bytes], tensors: Tensors) -> bytes:
    if isinstance(fields, dict):
        fields = [field(key, *content) for key, content in fields.items()]
    listed = [(name, dims, kind, len(data)) for name, (dims, kind, data) in tensors.items()]
    return b"".join([header(fields, listed), *(padded(data) for _, _, data in tensors.values())])


def read(path: str | pathlib.Path) -> tuple[Keys, Tensors]:
    """The bytes of a tensor in another format than F32 or F16 include the padding after it."""
    with open(path, "rb") as file:
        def take(kind: int) -> Any:
            if kind == STRING:
                return file.read(take(U64)).decode()
            if kind == ARRAY:
                inner = take(U32)
                return [inner, [take(inner) for _ in range(take(U64))]]
            return struct.unpack("<" + FORMATS[kind], file.read(struct.calcsize("<" + FORMATS[kind])))[0]

        file.seek(8)
        tensor_count, key_count = take(U64), take(U64)
        keys = {}
        for _ in range(key_count):
            key, kind = take(STRING), take(U32)
            keys[key] = [kind, take(kind)]
        listed = [(take(STRING), [take(U64) for _ in range(take(U32))], take(U32), take(U64)) for _ in range(tensor_count)]
        file.read(-file.tell() % ALIGNMENT)
        data = file.read()
    offsets = sorted(offset for *_, offset in listed)
    ends = dict(zip(offsets, [*offsets[1:], len(data)]))
    ends |= {offset: offset + math.prod(dims) * (4, 2)[kind] for _, dims, kind, offset in listed if kind < 2}
    return keys, {name: (dims, kind, data[offset:ends[offset]]) for name, dims, kind, offset in listed}
