#!/usr/bin/env python3
"""Writes tests/golden/families.json: small random models, and the logits that Transformers computes with them.

A case describes one model twice: by the keys of a GGUF file, and by the configuration of Transformers that the
converter makes those keys from. Weights come from make_tiny_models.py, so the C++ tests can build the file
without torch. Transformers also computes each case with each of its `mistakes`, and this program fails if one
hardly changes the logits: then the golden values would not show that mistake in Kvasir either.

usage: make_family_models.py tests/golden/families.json
needs the packages numpy, gguf, torch and transformers 5; nothing is downloaded
"""
import argparse
import copy
import dataclasses
import json
import pathlib
import sys
import types
from collections.abc import Iterator
from typing import Any

import torch
import transformers
from make_tiny_models import CONTEXT, VOCAB, Variant

Settings = dict[str, Any]
POSITIONS = [0, 7, 8, 21, 39]
MIN_EFFECT = 0.05  # A hundred times the error that the tests allow the reference pass.
MODULES = {"token_embd": "embed_tokens", "output_norm": "norm", "attn_norm": "input_layernorm",
           "ffn_norm": "post_attention_layernorm", "attn_q": "self_attn.q_proj", "attn_k": "self_attn.k_proj",
           "attn_v": "self_attn.v_proj", "attn_output": "self_attn.o_proj", "attn_q_norm": "self_attn.q_norm",
           "attn_k_norm": "self_attn.k_norm", "ffn_gate": "mlp.gate_proj", "ffn_up": "mlp.up_proj",
           "ffn_down": "mlp.down_proj"}


@dataclasses.dataclass
class Case:
    variant: Variant
    model_type: str
    settings: Settings = dataclasses.field(default_factory=dict)
    mistakes: list[Settings] = dataclasses.field(default_factory=list)
    layers: list[Settings] = dataclasses.field(default_factory=list)  # Settings that differ from layer to layer.
    interleaved: bool = True  # The converter reorders the rows of Wq and Wk, so that neighbours turn together.


class TextPart(torch.nn.Module):
    """The text part of a model for images, for which Transformers has no class with a head."""

    def __init__(self, config: Any) -> None:
        super().__init__()
        self.model = transformers.AutoModel.from_config(config)
        self.lm_head = torch.nn.Linear(config.hidden_size, config.vocab_size, bias=False)

    def forward(self, tokens: torch.Tensor, use_cache: bool) -> Any:
        return types.SimpleNamespace(logits=self.lm_head(self.model(tokens, use_cache=use_cache).last_hidden_state))


def rope(kind: str = "default", **more: Any) -> Settings:
    return {"rope_parameters": {"rope_type": kind, "rope_theta": 10000.0} | more}


def uneven_cases() -> Iterator[Case]:
    """A Llama whose file has lists of sizes."""
    sizes = [(4, 2, 96), (2, 1, 32), (8, 2, 160)]
    variant = Variant("llama_uneven", "llama", layers=len(sizes), head_dim=16)
    variant.tensors = [tensor for tensor in variant.tensors if "*" not in tensor[0]]
    for i, (heads, kv_heads, d_ffn) in enumerate(sizes):
        own = Variant("", "llama", heads=heads, kv_heads=kv_heads, d_ffn=d_ffn, head_dim=16)
        variant.tensors += [[name.replace("*", str(i)), *rest] for name, *rest in own.tensors if "*" in name]
    keys = ("llama.attention.head_count", "llama.attention.head_count_kv", "llama.feed_forward_length")
    lists = dict(zip(keys, map(list, zip(*sizes))))
    variant.keys = [[key, lists.get(key, value)] for key, value in variant.keys]
    names = ("num_attention_heads", "num_key_value_heads", "intermediate_size")
    yield Case(variant, "llama", layers=[dict(zip(names, size)) for size in sizes])


def granite_cases() -> Iterator[Case]:
    scales = {"embedding_multiplier": 3.0, "attention_multiplier": 0.125, "residual_multiplier": 0.625,
              "logits_scaling": 1.5}
    variant = Variant("granite_scales", "granite", layers=3)
    for key, value in zip(("embedding_scale", "attention.scale", "residual_scale", "logit_scale"), scales.values()):
        variant.add(key, value)
    variant.add("expert_count", 0).add("rope.scaling.finetuned", True)
    yield Case(variant, "granite", scales, [{name: 1.25 * value} for name, value in scales.items()])


def smollm3_cases() -> Iterator[Case]:
    """With YaRN, as for long contexts: layers without RoPE lack its magnitude too."""
    variant = Variant("smollm3_yarn", "smollm3", layers=5).add("rope.scaling.type", "yarn")
    variant.add("rope.scaling.factor", 4.0).add("rope.scaling.original_context_length", 256)
    yield Case(variant, "smollm3", rope("yarn", factor=4.0, original_max_position_embeddings=256),
               [rope(), {"no_rope_layers": [1] * 5}, {"no_rope_layer_interval": 5}])


def mistral3_cases() -> Iterator[Case]:
    def yarn(multiplier: float, beta: float) -> Settings:
        return rope("yarn", factor=128.0, original_max_position_embeddings=8, mscale=1.0, mscale_all_dim=multiplier,
                    llama_4_scaling_beta=beta)

    for name, multiplier, window in (("mistral3_growth", 1.0, None), ("mistral3_half_window", 0.5, 12)):
        variant = Variant(name, "mistral3", head_dim=32, tied=window is None).add("rope.scaling.type", "yarn")
        variant.add("rope.scaling.factor", 128.0).add("rope.scaling.original_context_length", 8)
        variant.add("rope.scaling.yarn_log_multiplier", multiplier).add("attention.temperature_scale", 0.25)
        if window:
            variant.add("attention.sliding_window", window)
        yield Case(variant, "ministral3", yarn(multiplier, 0.25) | {"sliding_window": window},
                   [yarn(0.75, 0.25), yarn(multiplier, 0.2), {"sliding_window": 13}])


def qwen3vl_cases() -> Iterator[Case]:
    variant = Variant("qwen3vl_text", "qwen3vl", head_dim=32)
    variant.norm("blk.*.attn_q_norm.weight", 32, 1.5)
    variant.norm("blk.*.attn_k_norm.weight", 32, 1.5)
    variant.add("rope.dimension_sections", [6, 5, 5, 0]).add("n_deepstack_layers", 2)
    sections: Settings = {"mrope_section": [6, 5, 5], "mrope_interleaved": True}
    yield Case(variant, "qwen3_vl_text", rope(**sections), [rope(rope_theta=5000.0, **sections)], interleaved=False)


FAMILIES = [
    uneven_cases,
    granite_cases,
    smollm3_cases,
    mistral3_cases,
    qwen3vl_cases,
]


def build(case: Case, mistake: Settings) -> Any:
    """The model of Transformers in float64, without its weights."""
    variant = case.variant
    settings = rope() | {
        "vocab_size": VOCAB, "hidden_size": variant.d_model, "intermediate_size": variant.d_ffn,
        "num_hidden_layers": variant.layers, "num_attention_heads": variant.heads, "head_dim": variant.head_dim,
        "num_key_value_heads": variant.kv_heads, "max_position_embeddings": CONTEXT, "rms_norm_eps": 1e-5,
        "tie_word_embeddings": False, "bos_token_id": 1, "eos_token_id": 2, "pad_token_id": None,
    } | case.settings | mistake

    def config(own: Settings) -> Any:
        return transformers.AutoConfig.for_model(case.model_type, attn_implementation="eager",
                                                 **copy.deepcopy(settings | own))

    text = config({})
    if type(text) in transformers.MODEL_FOR_CAUSAL_LM_MAPPING:
        model = transformers.AutoModelForCausalLM.from_config(text)
    else:
        model = TextPart(text)
    for i, own in enumerate(case.layers):
        model.model.layers[i] = type(model.model.layers[i])(config(own), i)
    return model.double().eval()


def weights_of(case: Case) -> dict[str, torch.Tensor]:
    """The variant's tensors under the names and in the order of Transformers."""
    weights = {}
    for tensor in case.variant.expanded():
        *place, name, kind = tensor[0].split(".")
        values = torch.tensor(case.variant.data_of(tensor)).double()
        if case.interleaved and name in ("attn_q", "attn_k"):
            pairs = values.reshape(-1, case.variant.head_dim // 2, 2, *values.shape[1:])
            values = pairs.transpose(1, 2).reshape(values.shape)
        prefix = f"model.layers.{place[1]}." if place else "model."
        weights["lm_head.weight" if name == "output" else f"{prefix}{MODULES[name]}.{kind}"] = values
    return {"lm_head.weight": weights["model.embed_tokens.weight"]} | weights


def logits_of(case: Case, mistake: Settings) -> torch.Tensor:
    model = build(case, mistake)
    model.load_state_dict(weights_of(case))
    return model(torch.tensor([case.variant.token_ids()]), use_cache=False).logits[0, POSITIONS]


def describe(case: Case) -> Settings:
    variant, logits = case.variant, logits_of(case, {})
    for mistake in case.mistakes:
        change = float((logits_of(case, mistake) - logits).abs().max())
        if change < MIN_EFFECT:
            sys.exit(f"{variant.name}: with {mistake} logits change by {change:.2g} only")
    return {"name": variant.name, "arch": variant.arch, "layers": variant.layers, "run_context": 0,
            "keys": variant.keys, "tensors": variant.tensors, "checksum": f"{variant.checksum():016x}",
            "tokens": variant.token_ids(), "positions": POSITIONS,
            "logits": [[round(value, 5) for value in row] for row in logits.tolist()]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("golden", type=pathlib.Path)
    options = parser.parse_args()
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    entries = [json.dumps(describe(case), separators=(",", ":")) for cases in FAMILIES for case in cases()]
    lines = ",\n".join(entries)
    options.golden.write_text(
        f'{{"transformers":"{transformers.__version__}","vocab":{VOCAB},"variants":[\n{lines}\n]}}\n')


if __name__ == "__main__":
    main()
