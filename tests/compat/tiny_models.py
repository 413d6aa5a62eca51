"""Tiny models with random weights that are the same on every machine. Needs no packages.

The shapes of the architectures are those of tests/golden/architectures.json, and the families those of
tests/golden/families.
"""

import functools
import hashlib
import json
import math
import os
import pathlib
import struct

from harness import HERE, cli, encoder_folders, family_folder, gguf, gguf_file, hybrid_model, image_folder, vector_folders

VOCABULARY = 48
F32, F16, BF16, Q8_0, MXFP4, NVFP4 = 0, 1, 30, 8, 39, 40
# By GGUF type: name, values and bytes of a block, offsets of its f16 scales, and the typical size of a value in scales.
BLOCKS = {2: ("q4_0", 32, 18, [0], 5), 3: ("q4_1", 32, 20, [0, 2], 9), 6: ("q5_0", 32, 22, [0], 9),
          7: ("q5_1", 32, 24, [0, 2], 18), Q8_0: ("q8_0", 32, 34, [0], 74), 10: ("q2_k", 256, 84, [80, 82], 14),
          11: ("q3_k", 256, 110, [108], 43), 12: ("q4_k", 256, 144, [0, 2], 300), 13: ("q5_k", 256, 176, [0, 2], 600),
          14: ("q6_k", 256, 210, [208], 1365), 20: ("iq4_nl", 32, 18, [0], 68), 23: ("iq4_xs", 256, 136, [0], 1250),
          MXFP4: ("mxfp4", 32, 17, [], 6), NVFP4: ("nvfp4", 64, 36, [], 3), 41: ("q1_0", 128, 18, [0], 1),
          42: ("q2_0", 64, 18, [0], 1)}
FORMATS = {F16: "f16", BF16: "bf16", **{kind: block[0] for kind, block in BLOCKS.items()}}


def random_bytes(seed, count):
    return hashlib.shake_128(seed.encode()).digest(count)


def tokens(seed, count):
    """Ids of ordinary tokens."""
    return [3 + byte % (VOCABULARY - 3) for byte in random_bytes(seed, count)]


@functools.cache
def byte_tables(kind, scale, middle):
    """For each byte of a float, its value in 256 steps."""
    steps = [middle + scale * (byte - 127.5) / 127.5 for byte in range(256)]
    return list(map(bytes, zip(*(struct.pack("<e" if kind == F16 else "<f", step)[2 if kind == BF16 else 0:] for step in steps))))


def floats(seed, count, kind, scale, middle):
    """Uniform in middle +- scale."""
    tables, random = byte_tables(kind, scale, middle), random_bytes(seed, count)
    data = bytearray(len(tables) * count)
    for at, table in enumerate(tables):
        data[at::len(tables)] = random.translate(table)
    return bytes(data)


def blocks(seed, count, kind, halves):
    """Random codes. `halves` are the bits of the f16 scales of every block."""
    _, values, size, offsets, _ = BLOCKS[kind]
    data = bytearray(random_bytes(seed, count // values * size))
    fixed = {MXFP4: {0: 122}, NVFP4: {0: 13, 1: 16, 2: 5, 3: 19}}.get(kind, {})  # Their scales have one byte.
    for offset, half in zip(offsets, halves, strict=False):
        fixed.update({offset: half & 255, offset + 1: half >> 8})
    for offset, byte in fixed.items():
        data[offset::size] = bytes([byte]) * (count // values)
    return bytes(data)


def tensor_bytes(seed, dims, kind, first, middle=0.0):
    if kind in BLOCKS:
        return blocks(seed, math.prod(dims), kind, first)
    if isinstance(first, list):
        return struct.pack(f"<{len(first)}f", *first)
    return floats(seed, math.prod(dims), kind, first, middle)


def field(key, value):
    kinds = {int: gguf_file.U32, float: gguf_file.F32, str: gguf_file.STRING, bool: gguf_file.BOOL}
    return gguf_file.field(key, kinds[type(value[0] if isinstance(value, list) else value)], value)


def file_bytes(shape):
    fields = [field(*pair) for pair in [("general.architecture", shape["arch"]), *shape["keys"],
                                        ("tokenizer.ggml.model", "llama"), ("tokenizer.ggml.unknown_token_id", 0),
                                        ("tokenizer.ggml.bos_token_id", 1), ("tokenizer.ggml.eos_token_id", 2)]]
    fields += [gguf_file.field("tokenizer.ggml.tokens", gguf_file.STRING, [f"t{i}" for i in range(VOCABULARY)]),
               gguf_file.field("tokenizer.ggml.scores", gguf_file.F32, [-i for i in range(VOCABULARY)]),
               gguf_file.field("tokenizer.ggml.token_type", gguf_file.I32, [2, 3, 3] + [1] * (VOCABULARY - 3))]
    tensors = {}
    for pattern, dims, kind, *values in shape["tensors"]:
        for layer in range(shape["layers"] if "*" in pattern else 1):
            name = pattern.replace("*", str(layer))
            tensors[name] = dims, kind, tensor_bytes(f"{shape['name']}/{name}", dims, kind, *values)
    return gguf_file.file_bytes(fields, tensors)


def reshaped(shape, name, kind, sizes, keys):
    """`shape` with matrices of another format, other `sizes` of dimensions ({old: new}) and other keys."""
    tensors = []
    for pattern, old_dims, *rest in shape["tensors"]:
        dims = [sizes.get(size, size) for size in old_dims]
        if len(dims) == 2:
            scale = 1.5 / math.sqrt(dims[0]) / (BLOCKS[kind][4] if kind in BLOCKS else 1)
            rest = [kind, struct.unpack("<2H", struct.pack("<2e", scale, -4 * scale)) if kind in BLOCKS else scale]
        tensors.append([pattern, dims, *rest])
    keys = dict(shape["keys"]) | {f"{shape['arch']}.{key}": value for key, value in keys.items()}
    return {**shape, "name": name, "keys": list(keys.items()), "tensors": tensors,
            "layers": keys[shape["arch"] + ".block_count"]}


@functools.cache
def shapes():
    """{name: shape}: every architecture, and Llama in every format of weights."""
    golden = json.loads((HERE.parent / "golden" / "architectures.json").read_text())
    found = {shape["name"]: shape for shape in golden["variants"]}
    for kind, name in FORMATS.items():
        found[f"weights_{name}"] = reshaped(found["llama_tied"], f"weights_{name}", kind, {64: 256, 96: 256, 32: 128},
                                            {"block_count": 1, "embedding_length": 256, "feed_forward_length": 256})
    return found


def slow_shape():
    """Much arithmetic and little KV, so that early releases prefer loading. One layer has a window, the other has none."""
    return reshaped(shapes()["gemma3_period"], "slow", Q8_0, {96: 65536},
                    {"block_count": 2, "feed_forward_length": 65536, "attention.sliding_window_pattern": 2,
                     "attention.sliding_window": 24})


def two_group_shape():
    """Little KV, in a layer with a window and in one without."""
    return reshaped(shapes()["gemma3_period"], "two_groups", Q8_0, {},
                    {"block_count": 2, "attention.sliding_window_pattern": 2, "attention.sliding_window": 24})


def write(shape):
    """Returns the path of the model file."""
    path = os.path.join(cli.HOME.name, shape["name"] + ".gguf")
    if not os.path.exists(path):
        with open(path, "wb") as file:
            file.write(file_bytes(shape))
    return path


def family(name):
    return json.loads((family_folder.GOLDEN / f"{name}.json").read_text())


@functools.cache
def family_path(name):
    """Returns the path of the family's hub folder."""
    return str(family_folder.write_folder(family(name), pathlib.Path(cli.HOME.name, name)))


@functools.cache
def hybrid_path(architecture):
    """Returns the path of a model whose recurrent states are smaller than those of the families."""
    path = os.path.join(cli.HOME.name, f"hybrid_{architecture}.gguf")
    hybrid_model.write(path, architecture)
    return path


@functools.cache
def vision_path(name: str) -> str:
    """Returns the path of the hub folder of a family in tests/golden/images."""
    return str(image_folder.write_folder(image_folder.load(name), pathlib.Path(cli.HOME.name, f"vision_{name}")))


@functools.cache
def encoder_path(name: str) -> str:
    """Returns the path of the hub folder of a text encoder in tests/golden/encoders.json."""
    weights = encoder_folders.weights(json.loads(encoder_folders.GOLDEN.read_text())[name]["shapes"])
    return vector_folders.write(encoder_folders.MODELS[name] | {"model.safetensors": weights}, pathlib.Path(cli.HOME.name, f"encoder_{name}"))


@functools.cache
def mtp_path(name: str) -> str:
    """Returns the path of the family's hub folder with the MTP head of tests/golden/heads."""
    head = json.loads((family_folder.GOLDEN.parent / "heads" / f"{name}.json").read_text())
    head["tensors"] += family(name)["tensors"]
    return str(family_folder.write_folder(head, pathlib.Path(cli.HOME.name, f"mtp_{name}")))


@functools.cache
def chat_path(ffn_width: int = 64) -> str:
    """Returns the path of a model that reads bytes, answers in letters without an end, and has very small KV blocks."""
    marks = ["<|end|>", "<|fim_prefix|>", "<|fim_suffix|>", "<|fim_middle|>"]
    vocabulary, width = gguf.ALPHABET + marks, 64
    template = "{% for m in messages %}{{ m.role[0] ~ m.content }}{% endfor %}:"
    keys = {"general.architecture": "llama", "llama.context_length": 65536, "llama.embedding_length": width,
            "llama.feed_forward_length": ffn_width, "llama.block_count": 1, "llama.attention.head_count": 2,
            "llama.attention.head_count_kv": 1, "llama.attention.layer_norm_rms_epsilon": 1e-5,
            "tokenizer.ggml.model": "gpt2", "tokenizer.ggml.pre": "gpt-2", "tokenizer.ggml.tokens": vocabulary,
            "tokenizer.ggml.eos_token_id": 256, "tokenizer.chat_template": template}
    fields = [*map(field, keys, keys.values()), gguf_file.field("tokenizer.ggml.merges", gguf_file.STRING, []),
              gguf_file.field("tokenizer.ggml.token_type", gguf_file.I32, [1] * 256 + [3] * len(marks))]
    head = (bytes(4 * width * ord("a")) + floats("output", 26 * width, F32, 1, 0)).ljust(4 * width * len(vocabulary), b"\0")
    tensors = {"output.weight": ([width, len(vocabulary)], F32, head)}
    for name in ("output", "blk.0.attn", "blk.0.ffn"):
        tensors[f"{name}_norm.weight"] = [width], F32, floats(name, width, F32, 0, 1)
    for name, dims in {"token_embd": [width, len(vocabulary)], "blk.0.attn_q": [width, width], "blk.0.attn_k": [width, 32],
                       "blk.0.attn_v": [width, 32], "blk.0.attn_output": [width, width], "blk.0.ffn_up": [width, ffn_width],
                       "blk.0.ffn_gate": [width, ffn_width], "blk.0.ffn_down": [ffn_width, width]}.items():
        scale = struct.unpack("<H", struct.pack("<e", 0.02 / math.sqrt(dims[0])))
        tensors[f"{name}.weight"] = dims, Q8_0, blocks(name, math.prod(dims), Q8_0, scale)
    path = pathlib.Path(cli.HOME.name, f"chat_{ffn_width}.gguf")
    path.write_bytes(gguf_file.file_bytes(fields, tensors))
    return str(path)
