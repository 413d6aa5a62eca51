#!/usr/bin/env python3
"""Writes tests/golden/adapters.json, which tests/e2e/adapters_test.py reads.

Each case is a random adapter over a model of tests/golden/families. It has the settings and the names of tensors as PEFT
saves them, and the logits of PEFT's unmerged model in float32.

needs the packages torch, transformers 5 and peft; nothing is downloaded
"""
import json
import pathlib
import re
import sys
import tempfile
from typing import Any

import peft
import safetensors.torch
import torch
import transformers

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
import adapter_folder
import family_folder

POSITIONS = [3, 19]
CASES: dict[str, dict[str, Any]] = {
    "llama": dict(family="llama", target_modules="all-linear"),
    "qwen3_5": dict(family="qwen3_5", target_modules="all-linear"),
    "gemma4": dict(family="gemma4_e", target_modules="all-linear"),
    "fused_matrices": dict(family="phi3", target_modules="all-linear"),
    "transposed_matrix": dict(family="deepseek_v3", target_modules=["kv_b_proj"]),
    "patterns": dict(family="llama", target_modules=["q_proj", "v_proj", "up_proj"], use_rslora=True, rank_pattern={"v_proj": 7},
                     alpha_pattern={"proj": 99, "^layers.*": 99, r"layers\.[01]\..*v_proj$": 3, "^model.layers.1.*": 14}),
    "biases": dict(family="qwen2", target_modules=["q_proj"], bias="all", modules_to_save=["norm"]),
    "tied_embedding": dict(family="gemma4", target_modules=["embed_tokens"]),
    "tied_head": dict(family="qwen3", target_modules=["lm_head"]),
    "saved_embedding": dict(family="qwen3", target_modules=["v_proj"], modules_to_save=["embed_tokens"]),
    "saved_head": dict(family="qwen3_5", target_modules=["v_proj"], modules_to_save=["lm_head"]),
    "kept_tied": dict(family="qwen3", target_modules=["embed_tokens"], ensure_weight_tying=True),
    "saved_and_kept_tied": dict(family="qwen3", target_modules=["v_proj"], modules_to_save=["embed_tokens"], ensure_weight_tying=True),
    "grown_and_saved": dict(family="qwen3", vocab=67, target_modules=["v_proj"], modules_to_save=["embed_tokens", "lm_head"]),
    "grown_and_adapted": dict(family="qwen3", vocab=67, target_modules=["embed_tokens"]),
}


def describe(work: pathlib.Path, family: str, vocab: int = 0, **settings: Any) -> dict[str, Any]:
    golden = adapter_folder.family(family)
    base = family_folder.write_folder(golden, work / "base")

    def load() -> Any:
        model = getattr(transformers, golden["config"]["architectures"][0]).from_pretrained(
            base, dtype=torch.float32, attn_implementation="eager", experts_implementation="eager")
        if vocab:
            model.resize_token_embeddings(vocab, mean_resizing=False)
        return model

    model = peft.get_peft_model(load(), peft.LoraConfig(r=4, lora_alpha=10, task_type="CAUSAL_LM", **settings))
    for parameter in model.parameters():  # Now only tied tensors are equal.
        parameter.normal_()
    model.save_pretrained(work / "saved")
    saved = safetensors.torch.load_file(work / "saved" / "adapter_model.safetensors")
    groups: dict[tuple[str, Any], list[str]] = {}
    first: dict[tuple[float, float], str] = {}
    same = {}
    for name, tensor in saved.items():
        groups.setdefault((re.sub(r"\.\d+\.", ".*.", name), tensor.shape), []).append(".".join(re.findall(r"\.(\d+)\.", name)))
        if (source := first.setdefault((float(tensor.min()), float(tensor.max())), name)) != name:
            same[name] = source, saved[source].shape != tensor.shape
    case: dict[str, Any] = {
        "family": family, "same": same, "tensors": [[name, " ".join(places), list(shape)] for (name, shape), places in groups.items()],
        "config": json.loads((work / "saved" / "adapter_config.json").read_text()) | {"base_model_name_or_path": None},
        "tokens": [vocab - 1] * bool(vocab) + golden["tokens"][:20], "positions": POSITIONS}
    model = peft.PeftModel.from_pretrained(load(), adapter_folder.write_adapter(case, work / "adapter", base))
    logits = model(torch.tensor([case["tokens"]]), use_cache=False).logits[0, POSITIONS]
    return case | {"logits": logits.double().round(decimals=4).tolist()}


def main() -> None:
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    transformers.logging.disable_progress_bar()
    lines = []
    for name, settings in CASES.items():
        with tempfile.TemporaryDirectory() as work:
            lines.append(f'"{name}":{json.dumps(describe(pathlib.Path(work), **settings), separators=(",", ":"))}')
    adapter_folder.GOLDEN.write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
