"""Writes a GGUF file with the shape of a released model and random weights. Kvasir and llama.cpp both load it."""
import dataclasses
import pathlib
import random
import struct
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools"))
import gguf_file
from gguf_file import F32, I32, STRING, U32


@dataclasses.dataclass(frozen=True)
class Shape:
    layers: int
    width: int
    heads: int
    kv_heads: int
    ffn: int
    tokens: int = 128256


SHAPES = {"Llama 3.1 8B": Shape(32, 4096, 32, 8, 14336), "Llama 3.2 1B": Shape(16, 2048, 32, 8, 8192)}


@dataclasses.dataclass(frozen=True)
class Format:
    number: int
    block_values: int
    block_bytes: int
    scales: tuple[tuple[int, float], ...]  # Offsets in a block, and halves that give weights a deviation near 0.02.

    def pool(self) -> bytes:
        """Random blocks. Their number is prime, so that rows hardly repeat."""
        blocks = bytearray(random.Random(self.number).randbytes(200_003 * self.block_bytes).replace(b"\x80", b"\x7f"))
        for offset, scale in self.scales:
            for i, byte in enumerate(struct.pack("<e", scale)):
                blocks[offset + i::self.block_bytes] = bytes([byte]) * (len(blocks) // self.block_bytes)
        return bytes(blocks)


Q8_0 = Format(8, 32, 34, ((0, 3e-4),))
Q4_K = Format(12, 256, 144, ((0, 1.2e-4), (2, 9e-4)))
Q6_K = Format(14, 256, 210, ((208, 1.5e-5),))
MIXES = {"Q8_0": (Q8_0, Q8_0), "Q4_K_M": (Q4_K, Q6_K)}  # For most matrices, and for those that get more bits.


def metadata(shape: Shape) -> list[bytes]:
    sizes = {"block_count": shape.layers, "embedding_length": shape.width, "feed_forward_length": shape.ffn,
             "context_length": 131072, "attention.head_count": shape.heads, "attention.head_count_kv": shape.kv_heads}
    special = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
    words = [f"\u2581w{i}" for i in range(shape.tokens - len(special))]
    return [gguf_file.field("general.architecture", STRING, "llama"),
            *(gguf_file.field(f"llama.{key}", U32, size) for key, size in sizes.items()),
            gguf_file.field("llama.attention.layer_norm_rms_epsilon", F32, 1e-5),
            gguf_file.field("llama.rope.freq_base", F32, 5e5),
            gguf_file.field("tokenizer.ggml.model", STRING, "llama"),
            gguf_file.field("tokenizer.ggml.tokens", STRING, special + words),
            gguf_file.field("tokenizer.ggml.scores", F32, [0.0] * shape.tokens),
            gguf_file.field("tokenizer.ggml.token_type", I32, [2, 3, 3] + [6] * 256 + [1] * len(words)),
            gguf_file.field("tokenizer.ggml.bos_token_id", U32, 1),
            gguf_file.field("tokenizer.ggml.eos_token_id", U32, 2)]


def matrices(shape: Shape, mix: str) -> list[tuple[str, int, int, Format]]:
    """The name, columns, rows and format of each."""
    usual, better = MIXES[mix]
    width, kv_width = shape.width, shape.width // shape.heads * shape.kv_heads
    found = [("token_embd", width, shape.tokens, usual), ("output", width, shape.tokens, better)]
    for i in range(shape.layers):
        eighth = shape.layers // 8
        varying = better if i < eighth or i >= 7 * eighth or (i - eighth) % 3 == 2 else usual
        found += [(f"blk.{i}.attn_q", width, width, usual), (f"blk.{i}.attn_k", width, kv_width, usual),
                  (f"blk.{i}.attn_v", width, kv_width, varying), (f"blk.{i}.attn_output", width, width, usual),
                  (f"blk.{i}.ffn_gate", width, shape.ffn, usual), (f"blk.{i}.ffn_up", width, shape.ffn, usual),
                  (f"blk.{i}.ffn_down", shape.ffn, width, varying)]
    return found


def write(shape: Shape, mix: str, path: pathlib.Path) -> None:
    norms = ["output_norm", *(f"blk.{i}.{part}_norm" for i in range(shape.layers) for part in ("attn", "ffn"))]
    ones = struct.pack("<f", 1) * shape.width
    sized = [(name, [columns, rows], kind, columns * rows // kind.block_values * kind.block_bytes)
             for name, columns, rows, kind in matrices(shape, mix)]
    listed = [(f"{name}.weight", [shape.width], 0, len(ones)) for name in norms]
    listed += [(f"{name}.weight", dims, kind.number, size) for name, dims, kind, size in sized]
    pools = {kind: memoryview(kind.pool()) for kind in MIXES[mix]}
    with path.open("wb") as file:
        file.write(gguf_file.header(metadata(shape), listed))
        file.write(ones * len(norms))
        for index, (_, _, kind, size) in enumerate(sized):
            start, left = index * 101 * kind.block_bytes, size
            while left > 0:
                left -= file.write(pools[kind][start:start + left])
                start = 0
            file.write(bytes(-size % gguf_file.ALIGNMENT))
