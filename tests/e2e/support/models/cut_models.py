"""Cuts real models down to ones that are cheap to run. They keep the tokenizer, the template and a layer's size of KV."""

import fcntl
import functools
import hashlib
import os
import pathlib

import gguf_file

FOLDER = pathlib.Path(__file__).resolve().parents[4] / "build" / "test-models"
LAYERS, WIDTH = 6, 64
FEED_FORWARD = 256  # One block of a K-quant.


def drop_layers(keys, tensors):
    keys[f"{keys['general.architecture'][1]}.block_count"][1] = LAYERS
    for name in list(tensors):
        if name.startswith("blk.") and int(name.split(".")[1]) >= LAYERS:
            del tensors[name]


def corner(tensor, columns, rows=None):
    """The first columns of the first rows. `columns` is a whole number of the format's blocks."""
    dims, kind, data = tensor
    all_columns, all_rows = (*dims, 1)[:2]
    row_bytes, rows = len(data) // all_rows, rows or all_rows
    kept_bytes = row_bytes * columns // all_columns
    kept = b"".join(data[row * row_bytes:row * row_bytes + kept_bytes] for row in range(rows))
    return [columns, rows][:len(dims)], kind, kept


def drop_layers_and_channels(keys, tensors):
    """It leaves one query head for each KV head."""
    drop_layers(keys, tensors)
    architecture = keys["general.architecture"][1]
    heads, head_channels = keys[f"{architecture}.attention.head_count_kv"][1], tensors["blk.0.attn_k.weight"][0][1]
    sizes = {"embedding_length": WIDTH, "feed_forward_length": FEED_FORWARD, "attention.head_count": heads,
             "attention.key_length": head_channels // heads, "attention.value_length": head_channels // heads}
    keys.update({f"{architecture}.{name}": [gguf_file.U32, size] for name, size in sizes.items()})
    shapes = {"attn_q": (WIDTH, head_channels), "attn_output": (head_channels, WIDTH), "ffn_gate": (WIDTH, FEED_FORWARD),
              "ffn_up": (WIDTH, FEED_FORWARD), "ffn_down": (FEED_FORWARD, WIDTH)}
    for name, tensor in tensors.items():
        part = name.split(".")[-2]
        if part not in ("attn_q_norm", "attn_k_norm"):
            tensors[name] = corner(tensor, *shapes.get(part, (WIDTH,)))


@functools.cache
def path_of(name, source, cut):
    """The file `source` after cut(keys, tensors). All scripts share it, so none may change it.

    Its folder is named after all that its bytes depend on.
    """
    recipe = b"".join(pathlib.Path(file).read_bytes() for file in (__file__, gguf_file.__file__))
    stat = os.stat(source)
    digest = hashlib.sha256(recipe + f"{cut.__name__} {source} {stat.st_size} {stat.st_mtime_ns}".encode()).hexdigest()
    path = FOLDER / digest[:16] / f"{name}.gguf"
    path.parent.mkdir(parents=True, exist_ok=True)
    with open(path.with_suffix(".lock"), "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            keys, tensors = gguf_file.read(source)
            cut(keys, tensors)
            unfinished = path.with_suffix(".part")
            unfinished.write_bytes(gguf_file.file_bytes(keys, tensors))
            unfinished.rename(path)
    return str(path)
