#!/usr/bin/env python3
"""Writes tests/golden/adapters.json and classifier-adapters.json, which tests/e2e/adapters_test.py reads.

Each case is a random adapter over a tiny model of the other tests. It has the settings and the names of tensors as PEFT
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
from support.models import adapter_folder, encoder_folders, family_folder, vector_folders

POSITIONS = [3, 19]
TOKENS = list(range(40, 4, -2))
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
    "dora": dict(family="llama", target_modules="all-linear", use_dora=True),
    "dora_with_biases": dict(family="qwen2", target_modules=["q_proj", "v_proj"], use_dora=True, use_rslora=True, bias="lora_only"),
    "dora_embedding": dict(family="gemma4", target_modules=["embed_tokens", "lm_head"], use_dora=True),
    "dora_transposed": dict(family="deepseek_v3", target_modules=["kv_b_proj"], use_dora=True),
    "lora_bias": dict(family="qwen2", target_modules=["q_proj", "v_proj"], lora_bias=True, bias="lora_only"),
    "tokens": dict(family="llama", target_modules=["v_proj"], trainable_token_indices={"embed_tokens": TOKENS, "lm_head": [1, 9]}),
    "tied_tokens": dict(family="gemma4", target_modules=["v_proj"], trainable_token_indices=TOKENS),
    "other_tied_tokens": dict(family="qwen3", target_modules=["v_proj"], trainable_token_indices={"embed_tokens": TOKENS, "lm_head": [1]}),
    "tokens_and_adapted_head": dict(family="qwen3", target_modules=["lm_head"], trainable_token_indices=TOKENS),
    "grown_tokens": dict(family="qwen3", vocab=67, target_modules=["v_proj"], trainable_token_indices={"embed_tokens": [66, 64, 65]}),
}
# A base with its own classifier gets another number of labels. Without a task, PEFT records the model's class.
CLASSIFIERS: dict[str, dict[str, Any]] = {
    "bert": dict(base="bert", labels=3, task_type="SEQ_CLS", target_modules=["query", "value"], use_dora=True),
    "no_task": dict(base="bert", labels=2, target_modules=["value"], modules_to_save=["classifier", "pooler"]),
    "distilbert": dict(base="distilbert", labels=4, task_type="SEQ_CLS", target_modules=["q_lin", "v_lin"]),
    "roberta": dict(base="roberta", labels=2, task_type="SEQ_CLS", target_modules="all-linear"),
    "modernbert": dict(base="modernbert", labels=1, task_type="SEQ_CLS", target_modules=["Wqkv"], modules_to_save=["head"]),
    "other_labels": dict(base="mpnet classifier", labels=5, task_type="SEQ_CLS", target_modules=["q", "v"]),
    "decoder": dict(base="decoder", labels=1, task_type="SEQ_CLS", target_modules=["v_proj"]),
}


def saved_form(model: Any, work: pathlib.Path, settings: dict[str, Any]) -> dict[str, Any]:
    """The settings, names and shapes with which PEFT saves an adapter of the model."""
    model = peft.get_peft_model(model, peft.LoraConfig(r=4, lora_alpha=10, **settings))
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
    return {"same": same, "tensors": [[name, " ".join(places), list(shape)] for (name, shape), places in groups.items()],
            "config": json.loads((work / "saved" / "adapter_config.json").read_text()) | {"base_model_name_or_path": None}}


def describe(work: pathlib.Path, family: str, vocab: int = 0, **settings: Any) -> dict[str, Any]:
    golden = adapter_folder.family(family)
    base = family_folder.write_folder(golden, work / "base")

    def load() -> Any:
        model = getattr(transformers, golden["config"]["architectures"][0]).from_pretrained(
            base, dtype=torch.float32, attn_implementation="eager", experts_implementation="eager")
        if vocab:
            model.resize_token_embeddings(vocab, mean_resizing=False)
        return model

    case = {"family": family, **saved_form(load(), work, settings | {"task_type": "CAUSAL_LM"}),
            "tokens": [vocab - 1] * bool(vocab) + golden["tokens"][:20], "positions": POSITIONS}
    model = peft.PeftModel.from_pretrained(load(), adapter_folder.write_adapter(case, work / "adapter", base))
    logits = model(torch.tensor([case["tokens"]]), use_cache=False).logits[0, POSITIONS]
    return case | {"logits": logits.double().round(decimals=4).tolist()}


def describe_classifier(work: pathlib.Path, base: str, labels: int, **settings: Any) -> dict[str, Any]:
    folder = adapter_folder.write_classifier_base(base, work / "base")

    def load() -> Any:
        return transformers.AutoModelForSequenceClassification.from_pretrained(
            folder, dtype=torch.float32, attn_implementation="eager", num_labels=labels, ignore_mismatched_sizes=True)

    case = {"base": base, **saved_form(load(), work, settings)}
    model = peft.PeftModel.from_pretrained(load(), adapter_folder.write_adapter(case, work / "adapter", folder))
    texts = encoder_folders.TEXTS
    if base == "decoder":
        pairs = (vector_folders.PAIR.format(instruction=vector_folders.INSTRUCTION, query=encoder_folders.QUERY, document=text) for text in texts)
        texts = [vector_folders.PREFIX + pair + vector_folders.SUFFIX for pair in pairs]
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    logits = torch.cat([model(input_ids=torch.tensor([tokenizer(text)["input_ids"]])).logits for text in texts])
    return case | {"logits": logits.double().round(decimals=6).tolist()}


def main() -> None:
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    transformers.logging.disable_progress_bar()
    kinds: list[tuple[pathlib.Path, dict[str, dict[str, Any]], Any]] = [
        (adapter_folder.GOLDEN, CASES, describe), (adapter_folder.CLASSIFIERS, CLASSIFIERS, describe_classifier)]
    for path, cases, describe_case in kinds:
        lines = []
        for name, settings in cases.items():
            with tempfile.TemporaryDirectory() as work:
                lines.append(f'"{name}":{json.dumps(describe_case(pathlib.Path(work), **settings), separators=(",", ":"))}')
        path.write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
