#!/usr/bin/env python3
"""Prints the table of docs/SPEED.md: which models fit which machine, by the memory plans of `kvasir inspect`.

usage: model_fit.py KVASIR

The models are sparse files with the released shapes, so nothing is downloaded. Their types are mixed as in Q4_K_M, or
as in the own files of gpt-oss and Inkling.
"""

import json
import pathlib
import subprocess
import sys
import tempfile
from typing import Any

import shapes

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tests" / "e2e"))
from support.models import released_files
import gguf_file

MACHINES_GIB = (8, 16, 32, 64)
SYSTEM_GIB = 2  # Left to Linux and other programs.
LONG_CONTEXT = 128000
# A name of shapes.py, or a row of tests/golden/released.json with the whole model's number of layers.
MODELS: dict[str, str | tuple[str, int]] = {
    "SmolLM3 3B": ("SmolLM3-3B", 36), "Qwen3.5 4B": "qwen3.5-4b-whole", "Llama 3.1 8B": ("Llama-3.1-8B-Instruct", 32),
    "gpt-oss 20B": "gpt-oss-20b-whole", "Devstral Small 24B": ("Devstral-Small-2507", 40),
    "Gemma 4 26B-A4B": "gemma-4-26b-a4b-whole", "Qwen3.6 27B": ("Qwen3.6-27B", 64), "Inkling 2 Mini": "inkling-2-mini-whole",
    "Qwen3.5 35B-A3B": "qwen3.5-35b-a3b-whole", "Qwen3-Next 80B-A3B": ("Qwen3-Next-80B-A3B", 48)}


def quantized(role: str, shape: list[int], layer: int) -> shapes.Tensor:
    kind = shapes.Q4_K
    if len(shape) == 1 or shape[-1] % kind.block_values or "gate_inp" in role:
        kind = shapes.FLOAT
    elif role == "output.weight" or (layer % 2 and role.startswith(("attn_v", "attn_qkv", "ffn_down"))):
        kind = shapes.Q6_K
    return shapes.Tensor(kind, tuple(reversed(shape)))


def released(name: str, layer_count: int) -> shapes.Model:
    """The row has only the first period of layers, which the whole model repeats."""
    row = json.loads(released_files.TABLE.read_text())[name]
    architecture = row["converted"]["general.architecture"]
    settings = {key.partition(".")[2]: value for key, value in row["converted"].items() if key.startswith(f"{architecture}.")}
    period = settings.pop("block_count")
    if "attention.recurrent_layers" in settings:
        settings["attention.recurrent_layers"] *= layer_count // period
    tensors = dict(released_files.shapes(row["gguf_tensors"]))
    model = shapes.Model(architecture, settings, [{} for _ in range(layer_count)], vocabulary=tensors["token_embd.weight"][0])
    for key, shape in tensors.items():
        if key == "output.weight":
            model.others[key] = quantized(key, shape, 0)
        elif key.startswith("blk."):
            _, first, role = key.split(".", 2)
            for layer in range(int(first), layer_count, period):
                model.layers[layer][role] = quantized(role, shape, layer)
    return model


def write(model: shapes.Model, path: pathlib.Path) -> None:
    model.others.pop("rope_freqs.weight", None)  # Its zeros would be refused.
    header, tensors = shapes.outline(model)
    released_files.write_sparse(path, header, sum(one.size() + -one.size() % gguf_file.ALIGNMENT for one in tensors.values()))


def inspect(kvasir: str, path: pathlib.Path, available_bytes: int) -> Any:
    # The exit code says whether the model fits this machine, which does not matter here.
    done = subprocess.run([kvasir, "inspect", path, "--json", "--available-memory", str(available_bytes)], capture_output=True, text=True)
    report = json.loads(done.stdout or "{}")
    if not report.get("memory_plan"):
        sys.exit(done.stderr)
    return report


def cell(report: Any, available_bytes: int) -> str:
    """An estimate of the context: the KV memory, less four states and two windows, divided by a token's bytes."""
    plan, config = report["memory_plan"], report["config"]
    if plan["total_bytes"] > available_bytes:
        return "no"
    window_bytes = report["window_kv_bytes_per_token"]["f16"]
    fixed_bytes = 4 * report["state_bytes"] + 2 * window_bytes * max(layer.get("window") or 0 for layer in config["layers"])
    tokens = min((plan["kv_bytes"] - fixed_bytes) // (report["kv_bytes_per_token"]["f16"] - window_bytes), config["context_length"])
    return ("128k+" if tokens >= LONG_CONTEXT else f"{tokens // 1000}k") + (", SSD" if plan["disk_bytes"] else "")


def main() -> None:
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    print(f"| model | file, GB | {' | '.join(f'{size} GB' for size in MACHINES_GIB)} |\n{'|---' * (2 + len(MACHINES_GIB))}|")
    rooms = [(size - SYSTEM_GIB) << 30 for size in MACHINES_GIB]
    with tempfile.TemporaryDirectory() as folder:
        path = pathlib.Path(folder, "model.gguf")
        for name, source in MODELS.items():
            write(shapes.SHAPES[source]() if isinstance(source, str) else released(*source), path)
            cells = [cell(inspect(sys.argv[1], path, room), room) for room in rooms]
            print(f"| {name} | {path.stat().st_size / 1e9:.0f} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
