#!/usr/bin/env python3
"""Writes tests/golden/heads/NAME.json: a random draft head for some of the tiny models in tests/golden/families.

A file holds the head's tensors, and its logits for three guesses in a row from several positions, as Transformers computes
them in float32: with MtpLayer, or with Gemma4AssistantForCausalLM. It also has the keys and hashes of the GGUF file that
llama.cpp's converter writes. tests/e2e/draft_heads_test.py reads them.

usage: make_draft_heads.py llama.cpp/convert_hf_to_gguf.py [NAME...]
needs the packages of make_hub_families.py; nothing is downloaded
"""
import argparse
import copy
import json
import logging
import pathlib
import runpy
import sys
import tempfile
from collections.abc import Callable
from typing import Any
from unittest import mock

import make_hub_families
import torch
import transformers
from hub_families import FAMILIES, FULL, SWA, Settings
from make_hub_families import family_folder
from transformers.modeling_layers import MtpLayer

NAMES = ["qwen3_5", "qwen3_5_moe", "glm4_moe", "glm4_moe_lite", "deepseek_v3", "gemma4", "gemma4_e"]
POSITIONS = [1, 35, 47, 64, 77]  # Guesses that cross the border of a block, and that begin at one.
GUESSES = 3
NORM = [61, 194, -7]  # Ranges of values, as in family_folder.bfloat16.
NORM_LESS_ONE = [-133, 133, -8]
LAST_NORM = [-221, 221, -7]
MATRIX = [-221, 221, -11]
OWN_NAMES = ["enorm", "hnorm", "eh_proj", "shared_head.norm"]
QWEN_NAMES = ["pre_fc_norm_embedding", "pre_fc_norm_hidden", "fc", "norm"]
Logits = Callable[[int], list[torch.Tensor]]


def load(family: Settings, folder: pathlib.Path, maker: Any = None) -> Any:
    maker = maker or getattr(transformers, family["config"]["architectures"][0])
    return maker.from_pretrained(family_folder.write_folder(family, folder), dtype=torch.float32,
                                 attn_implementation="eager", experts_implementation="eager")


def mtp_tensors(family: Settings) -> tuple[list[list[Any]], list[str]]:
    """The tensors of the model's last layer once more, and those of an MTP layer. Also returns the names of the latter."""
    text = family["config"].get("text_config", family["config"])
    count, width, is_qwen = text["num_hidden_layers"], text["hidden_size"], "qwen" in text["model_type"]
    prefix = "mtp.layers.0." if is_qwen else f"model.layers.{count}."
    table = []
    for pattern, places, *rest in family["tensors"]:
        own = [place.partition(".")[2] for place in places.split() if place.split(".")[0] == str(count - 1)]
        if own and ".layers.*." in pattern:
            table.append([prefix + pattern.partition(".layers.*.")[2], " ".join(own).strip(), *rest])
    names = [f"mtp.{name}.weight" for name in QWEN_NAMES] if is_qwen else [f"{prefix}{name}.weight" for name in OWN_NAMES]
    norm = [[width], *(NORM_LESS_ONE if is_qwen else NORM)]
    rows = [norm, norm, [[width, 2 * width], *MATRIX], [[width], *LAST_NORM]]
    return table + [[name, "", *row] for name, row in zip(names, rows)], names


def mtp_judge(family: Settings, table: list[list[Any]], names: list[str], work: pathlib.Path) -> Logits:
    model = load(family, work / "model")
    decoder = model.get_decoder()
    # Transformers loads the head's layer if it takes the place of the model's last one.
    values = family_folder.tensors_of({"tensors": table})
    last = next(name for name in family_folder.tensors_of(family) if name.endswith(f".{len(decoder.layers) - 1}.input_layernorm.weight"))
    moved = {last.removesuffix("input_layernorm.weight") + name.partition("layers.")[2].partition(".")[2]: tensor
             for name, tensor in values.items() if name not in names}
    with mock.patch.object(family_folder, "tensors_of", return_value=family_folder.tensors_of(family) | moved):
        block = load(family, work / "moved").get_decoder().layers[-1]
    layer = MtpLayer(decoder.config, lambda *_: block, type(block.input_layernorm), 0)
    for module, name in zip((layer.enorm, layer.hnorm, layer.eh_proj, layer.post_norm), names):
        module.weight.copy_(torch.frombuffer(bytearray(values[name][1]), dtype=torch.bfloat16).view_as(module.weight))
    tokens = torch.tensor([family["tokens"]])
    states = decoder(tokens, use_cache=False).last_hidden_state

    def logits(position: int) -> list[torch.Tensor]:
        before, rows = torch.cat([torch.zeros_like(states[:, :1]), states[:, :position]], 1), []
        for count in range(position + 1, position + 1 + GUESSES):
            embedded, places = decoder.embed_tokens(tokens[:, :count]), torch.arange(count)[None]
            turns = decoder.rotary_emb(embedded, places.expand(3, 1, -1) if "qwen" in decoder.config.model_type else places)
            own = layer(embedded, before, turns, torch.full((1, 1, count, count), -torch.inf).triu(1), places, None)[:, -1:]
            before = torch.cat([before, own], 1)
            rows.append(model.lm_head(own)[0, 0])
        return rows
    return logits


def assistant_of(name: str, family: Settings, work: pathlib.Path) -> Settings:
    """It is narrower than its model, and has fewer query heads."""
    changes = dict(hidden_size=64, num_hidden_layers=2, layer_types=[SWA, FULL], num_attention_heads=2, num_kv_shared_layers=2,
                   hidden_size_per_layer_input=0, vocab_size_per_layer_input=0, use_double_wide_mlp=False,
                   final_logit_softcapping=None, vocab_size=family_folder.VOCAB)
    text = transformers.AutoConfig.for_model("gemma4_text", **FAMILIES[name]["settings"] | changes)
    config = transformers.Gemma4AssistantConfig(text_config=text, backbone_hidden_size=family["config"]["hidden_size"])
    transformers.Gemma4AssistantForCausalLM(config).save_pretrained(work / "empty")
    return {"config": json.loads((work / "empty" / "config.json").read_text()),
            "tensors": make_hub_families.describe_tensors(work / "empty" / "model.safetensors", FAMILIES[name])}


def assistant_judge(family: Settings, head: Settings, work: pathlib.Path) -> Logits:
    model, assistant = load(family, work / "model"), load(head, work / "assistant")
    tokens = torch.tensor([family["tokens"]])

    def logits(position: int) -> list[torch.Tensor]:
        read = model(tokens[:, :position], use_cache=False, output_hidden_states=True, return_shared_kv_states=True)
        kv, state, rows = dict(read.shared_kv_states), read.hidden_states[-1][:, -1:], []
        kv[SWA] = tuple(part[:, :, -model.config.sliding_window:] for part in kv[SWA])  # As its cache keeps them.
        for token in tokens[0, position:position + GUESSES]:
            joined = torch.cat([model.get_input_embeddings()(token[None, None]), state], -1)
            guessed = assistant(inputs_embeds=joined, position_ids=torch.tensor([[position]]), shared_kv_states=kv)
            state = guessed.last_hidden_state
            rows.append(guessed.logits[0, 0])
        return rows
    return logits


def describe(name: str, converter: Settings, work: pathlib.Path) -> Settings:
    family = json.loads((family_folder.GOLDEN / f"{name}.json").read_text())
    if name.startswith("gemma4"):
        whole = head = assistant_of(name, family, work)
        logits = assistant_judge(family, head, work)
    else:
        table, names = mtp_tensors(family)
        logits = mtp_judge(family, table, names, work)
        config = copy.deepcopy(family["config"])
        config.get("text_config", config)["mtp_num_hidden_layers" if "qwen" in name else "num_nextn_predict_layers"] = 1
        head = {"config": config, "tensors": table}
        whole = {"config": config, "tensors": family["tensors"] + table}
    folder = family_folder.write_folder(whole, work / "whole")
    converted = make_hub_families.convert(converter, folder, whole["config"]["architectures"][0], with_mtp=True)
    rows = [row.double().round(decimals=3).tolist() for position in POSITIONS for row in logits(position)]
    return head | converted | {"positions": POSITIONS, "logits": rows}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("converter", type=pathlib.Path)
    parser.add_argument("names", nargs="*", default=NAMES)
    options = parser.parse_args()
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    transformers.logging.disable_progress_bar()
    logging.disable(logging.WARNING)
    sys.path.insert(0, str(options.converter.resolve().parent))
    converter = runpy.run_path(str(options.converter))
    for name in options.names:
        with tempfile.TemporaryDirectory() as work:
            head = describe(name, converter, pathlib.Path(work))
        lines = [f'"{key}":{json.dumps(value, separators=(",", ":"))}' for key, value in head.items()]
        (family_folder.GOLDEN.parent / "heads" / f"{name}.json").write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
