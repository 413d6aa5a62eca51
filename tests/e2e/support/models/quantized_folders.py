"""The tiny models of family_folder.py with random matrices in FP8 or FP4, stored as released folders store them.

tools/make_quantized_logits.py has Transformers compute their logits.
"""
import hashlib
import json
import math
import pathlib
import re
import struct
from typing import Any, NamedTuple

from support.models import family_folder

LOGITS = family_folder.GOLDEN.parent / "quantized-folders.json"
Stored = dict[str, tuple[str, list[int], bytes]]  # Type, shape and data.


class Form(NamedTuple):
    settings: dict[str, Any]  # quantization_config
    block: tuple[int, int] | None = None  # None: one scale for a matrix.
    scale_type: str = "F32"
    scale_ending: str = "weight_scale_inv"
    activation_ending: str = ""
    dtype: str = "bfloat16"


def blocks(rows: int, cols: int, scale_type: str = "F32", dtype: str = "bfloat16", **more: Any) -> Form:
    settings = {"quant_method": "fp8", "fmt": "e4m3", "activation_scheme": "dynamic", "weight_block_size": [rows, cols]}
    return Form(settings | more, (rows, cols), scale_type, dtype=dtype)


BY_ROW = {"weights": {"type": "float", "num_bits": 8, "strategy": "channel", "symmetric": True}, "targets": ["Linear"]}
FORMS = {  # By family.
    "deepseek_v3": blocks(48, 80),  # No size is a multiple of these.
    "qwen3_moe": blocks(32, 32, "BF16", modules_to_not_convert=["lm_head", "model.layers.1.self_attn.k_proj"]),
    "qwen3_5": blocks(16, 32, dtype="float32", modules_to_not_convert=["in_proj_a", "in_proj_b"]),
    "minimax_m2": blocks(32, 64, "F8_E8M0", scale_fmt="ue8m0"),
    "ministral3": Form({"quant_method": "fp8", "activation_scheme": "static", "weight_block_size": None},
                       scale_type="BF16", activation_ending="activation_scale"),
    "llama": Form({"quant_method": "compressed-tensors", "format": "float-quantized", "config_groups": {"group_0": BY_ROW}},
                  (1, 1 << 30), "BF16", "weight_scale", "input_scale"),
    "gpt_oss": Form({"quant_method": "mxfp4", "modules_to_not_convert": ["model.layers.*.self_attn", "lm_head"]}),
    "inkling2_loop": Form({"quant_method": "modelopt", "quant_algo": "NVFP4"}, dtype="float32"),
}


def random_bytes(name: str, shape: list[int]) -> bytes:
    return hashlib.shake_128(name.encode()).digest(math.prod(shape))


def in_fp8(name: str, shape: list[int], form: Form) -> Stored:
    """All codes but NaN. Their root mean square is about 100, and the scales bring it near 1 / sqrt(columns)."""
    module = name.removesuffix("weight")
    grid = [-(-size // block) for size, block in zip(shape, form.block, strict=True)] if form.block else []
    scales = [(0.5 + byte / 255) / 100 / math.sqrt(shape[1]) for byte in random_bytes(module, grid)]
    packed = {"F32": lambda scale: struct.pack("<f", scale), "BF16": lambda scale: struct.pack("<f", scale)[2:],
              "F8_E8M0": lambda scale: bytes([127 + round(math.log2(scale))])}[form.scale_type]
    stored = {name: ("F8_E4M3", shape, random_bytes(name, shape).replace(b"\x7f", b"\x01").replace(b"\xff", b"\x81")),
              module + form.scale_ending: (form.scale_type, grid, b"".join(map(packed, scales)))}
    if form.activation_ending:
        stored[module + form.activation_ending] = "F32", [], struct.pack("<f", 0.3)
    return stored


def in_mxfp4(name: str, shape: list[int]) -> Stored:
    experts, cols, rows = shape
    grid, least = [experts, rows, cols // 32], 122 if "gate_up" in name else 117
    return {name + "_blocks": ("U8", [*grid, 16], random_bytes(name, [*grid, 16])),
            name + "_scales": ("U8", grid, bytes(least + byte % 3 for byte in random_bytes(name + "_scales", grid)))}


def in_nvfp4_or_mxfp8(name: str, shape: list[int]) -> Stored:
    """Inkling's experts. Its last layers are in MXFP8."""
    experts, rows, cols = shape
    if re.search(r"layers\.[56]\.", name):
        grid = [experts, rows, cols // 32]
        return {name: ("F8_E4M3", shape, random_bytes(name, shape).replace(b"\x7f", b"\x01").replace(b"\xff", b"\x81")),
                name + "_scale": ("U8", grid, bytes(116 + byte % 3 for byte in random_bytes(name + "_scale", grid)))}
    pairs, grid = [experts, rows, cols // 2], [experts, rows, cols // 16]
    top = 1 / 32 if "w2_" in name else 1 / 2  # With larger results, the tiny model amplifies any rounding.
    largest = [top * (0.5 + byte / 255) for byte in random_bytes(name + "_amax", [experts])]
    return {name: ("U8", pairs, random_bytes(name, pairs)),
            name + "_scale": ("F8_E4M3", grid, bytes(126 - byte % 24 for byte in random_bytes(name + "_scale", grid))),
            name + "_amax": ("F32", [experts], struct.pack(f"<{experts}f", *largest)),
            name + "_outer_scale_denominator": ("F32", [1], struct.pack("<f", 6 * 448))}


def tensors_of(family: dict[str, Any], form: Form) -> Stored:
    stored: Stored = {}
    for name, (shape, data) in family_folder.tensors_of(family).items():
        if form.settings["quant_method"] == "mxfp4":
            own = in_mxfp4(name, shape) if re.search(r"experts\.\w+_proj$", name) else {}
        elif form.settings["quant_method"] == "modelopt":
            own = in_nvfp4_or_mxfp8(name, shape) if ".experts." in name else {}
        else:
            is_kept = any(module in name for module in form.settings.get("modules_to_not_convert", []))
            is_linear = len(shape) == 2 and re.search(r"layers\..*(_proj\w*|\.w\d)\.weight$", name)
            own = in_fp8(name, shape, form) if is_linear and not is_kept else {}
        stored |= own or {name: ("BF16", shape, data)}
    return stored


def safetensors(stored: Stored) -> bytes:
    return family_folder.safetensors({name: (shape, data) for name, (_, shape, data) in stored.items()},
                                     {name: kind for name, (kind, _, _) in stored.items()})


def write_folder(name: str, folder: pathlib.Path) -> dict[str, Any]:
    """Returns the family."""
    family: dict[str, Any] = json.loads((family_folder.GOLDEN / f"{name}.json").read_text())
    form = FORMS[name]
    family["config"] |= {"quantization_config": form.settings, "dtype": form.dtype}
    family_folder.write_folder(family, folder)
    (folder / "model.safetensors").write_bytes(safetensors(tensors_of(family, form)))
    return family
