"""Writes a GGUF file with the shape of a released model and random weights. Kvasir and llama.cpp both load it."""
import dataclasses
import math
import pathlib
import random
import struct
import sys

from model_shapes import Llama, Role, Value

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools"))
import gguf_file
from gguf_file import F32, I32, STRING, U32

POOL_BLOCKS = 200_003  # A prime, so that rows hardly repeat.


@dataclasses.dataclass(frozen=True)
class Format:
    number: int
    block_values: int
    block_bytes: int
    scales: tuple[tuple[int, bytes], ...]  # Offsets in a block, and scales that give weights a deviation near 0.02.

    def pool(self) -> bytes:
        """Random blocks."""
        blocks = bytearray(random.Random(self.number).randbytes(POOL_BLOCKS * self.block_bytes).replace(b"\x80", b"\x7f"))
        for offset, scale in self.scales:
            for i, byte in enumerate(scale):
                blocks[offset + i::self.block_bytes] = bytes([byte]) * (len(blocks) // self.block_bytes)
        return bytes(blocks)


def half(value: float) -> bytes:
    return struct.pack("<e", value)


Q8_0 = Format(8, 32, 34, ((0, half(3e-4)),))
Q4_K = Format(12, 256, 144, ((0, half(1.2e-4)), (2, half(9e-4))))
Q6_K = Format(14, 256, 210, ((208, half(1.5e-5)),))
MXFP4 = Format(39, 32, 17, ((0, b"\x78"),))
MIXES = {"Q8_0": {Role.USUAL: Q8_0, Role.BETTER: Q8_0, Role.EXPERTS: Q8_0}, "Q4_K_M": {Role.USUAL: Q4_K, Role.BETTER: Q6_K},
         "MXFP4": {Role.USUAL: Q8_0, Role.BETTER: Q8_0, Role.EXPERTS: MXFP4}}
FLOATS = Format(0, 1, 4, ())
CHAT_TEMPLATE = "{% for message in messages %}{{ message.content }} {% endfor %}"


def floats(role: Role) -> bytes:
    rng = random.Random(0)
    values = [rng.gauss(0, 0.02) if role == Role.SMALL else 1 if role == Role.ONES else -0.1 for _ in range(POOL_BLOCKS)]
    return struct.pack(f"<{POOL_BLOCKS}f", *values)


def field(key: str, value: Value) -> bytes:
    return gguf_file.field(key, {int: U32, float: F32, str: STRING, list: I32}[type(value)], value)


def metadata(shape: Llama) -> list[bytes]:
    special = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
    words = [f"\u2581w{i}" for i in range(shape.tokens - len(special))]
    return [field("general.architecture", shape.architecture),
            *(field(f"{shape.architecture}.{key}", value) for key, value in shape.keys().items()),
            field("tokenizer.ggml.model", "llama"),
            gguf_file.field("tokenizer.ggml.tokens", STRING, special + words),
            gguf_file.field("tokenizer.ggml.scores", F32, [0.0] * shape.tokens),
            field("tokenizer.ggml.token_type", [2, 3, 3] + [6] * 256 + [1] * len(words)),
            field("tokenizer.ggml.bos_token_id", 1), field("tokenizer.ggml.eos_token_id", 2),
            field("tokenizer.chat_template", CHAT_TEMPLATE)]


def write(shape: Llama, mix: str, path: pathlib.Path) -> None:
    tensors = shape.tensors()
    formats = {role: MIXES[mix].get(role, FLOATS) for _, role in tensors.values()}
    pools = {role: memoryview(floats(role) if kind == FLOATS else kind.pool()) for role, kind in formats.items()}
    sizes = [math.prod(dims) // formats[role].block_values * formats[role].block_bytes for dims, role in tensors.values()]
    with path.open("wb") as file:
        file.write(gguf_file.header(metadata(shape), [(name, dims, formats[role].number, size)
                                                      for (name, (dims, role)), size in zip(tensors.items(), sizes)]))
        for index, ((_, role), size) in enumerate(zip(tensors.values(), sizes)):
            start, left = index * 101 * formats[role].block_bytes, size
            while left > 0:
                left -= file.write(pools[role][start:start + left])
                start = 0
            file.write(bytes(-size % gguf_file.ALIGNMENT))
