#!/usr/bin/env python3
"""Writes tests/golden/quantized-folders.json: Transformers' logits for the folders of tests/e2e/support/models/quantized_folders.py.

Transformers dequantizes the weights to the folder's dtype, and then computes in float32.

needs the packages torch, accelerate and transformers 5; nothing is downloaded
"""
import json
import pathlib
import sys
import tempfile

import safetensors.torch
import torch
import transformers
from transformers.integrations.finegrained_fp8 import _dequantize_fp8_weight

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import quantized_folders

# Without a GPU, from_pretrained takes no ragged blocks, and compressed-tensors is another package.
DEQUANTIZED_FIRST = ("deepseek_v3", "llama")


def dequantize(folder: pathlib.Path, form: quantized_folders.Form) -> None:
    tensors = safetensors.torch.load_file(folder / "model.safetensors")
    plain = {}
    for name, tensor in tensors.items():
        if tensor.dtype == torch.float8_e4m3fn and form.block:
            scales = tensors[name.removesuffix("weight") + form.scale_ending]
            block = [min(sizes) for sizes in zip(form.block, tensor.shape, strict=True)]
            plain[name] = _dequantize_fp8_weight(tensor, scales, block, torch.float32).to(getattr(torch, form.dtype))
        elif "_scale" not in name:
            plain[name] = tensor.clone()
    safetensors.torch.save_file(plain, folder / "model.safetensors")
    config = json.loads((folder / "config.json").read_text())
    del config["quantization_config"]
    (folder / "config.json").write_text(json.dumps(config))


def logits_of(name: str, folder: pathlib.Path) -> list[list[float]]:
    family = quantized_folders.write_folder(name, folder)
    if name in DEQUANTIZED_FIRST:
        dequantize(folder, quantized_folders.FORMS[name])
    maker = getattr(transformers, family["config"]["architectures"][0])
    options = {"quantization_config": transformers.Mxfp4Config(dequantize=True)} if name == "gpt_oss" else {}
    model, loading = maker.from_pretrained(
        folder, dtype=quantized_folders.FORMS[name].dtype, attn_implementation="eager", experts_implementation="eager",
        output_loading_info=True, **options)
    if loading["missing_keys"]:
        sys.exit(f"{name}: Transformers did not find {loading['missing_keys']}")
    logits = torch.nn.Module.float(model)(torch.tensor([family["tokens"]]), use_cache=False).logits
    rows: list[list[float]] = logits[0, family["positions"][-2:]].double().round(decimals=4).tolist()
    return rows


def main() -> None:
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    transformers.logging.disable_progress_bar()
    lines = []
    for name in quantized_folders.FORMS:
        with tempfile.TemporaryDirectory() as work:
            lines.append(f'"{name}":{json.dumps(logits_of(name, pathlib.Path(work) / name), separators=(",", ":"))}')
    quantized_folders.LOGITS.write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
