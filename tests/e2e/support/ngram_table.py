"""A model with a large n-gram table."""

import json
import math
import struct

from support.models import family_folder

TABLE = "model.language_model.layers.2.ple.ple_embedding.ngram_embedding"
ROWS, COLUMNS = 1 << 21, 32


def large_table(case):
    """The weights' file of a folder whose table is in FP8, and thus converted. The table is the file's last 64 MiB."""
    tensors = family_folder.tensors_of(json.loads((family_folder.GOLDEN / "qwen4_exp.json").read_text()))
    tensors = {name: tensor for name, tensor in tensors.items() if not name.startswith(TABLE)}
    tensors[f"{TABLE}.weight_scale"] = [1], struct.pack("<f", 0.01)
    tensors[f"{TABLE}.shard_0.weight"] = [ROWS, COLUMNS], bytes(range(64)) * (ROWS * COLUMNS // 64)
    types = {name: {1: "F8_E4M3", 2: "BF16", 4: "F32", 8: "I64"}[len(data) // math.prod(shape)]
             for name, (shape, data) in tensors.items()}
    path = case.tiny("qwen4_exp") / "model.safetensors"
    path.write_bytes(family_folder.safetensors(tensors, types))
    return path
