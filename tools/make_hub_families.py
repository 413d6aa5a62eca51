#!/usr/bin/env python3
"""Writes tests/golden/families/NAME.json for the entries of hub_families.py. tests/e2e/families_test.py reads them.

A file describes a tiny random model as a hub folder. It holds the logits that Transformers computes in float32, and
the keys and hashes of the GGUF file that llama.cpp's converter makes of that folder.

usage: make_hub_families.py llama.cpp/convert_hf_to_gguf.py [NAME...]
needs the packages torch and transformers 5, and those of the converter; nothing is downloaded
"""
import argparse
import contextlib
import copy
import io
import json
import logging
import math
import pathlib
import re
import runpy
import sys
import tempfile
from typing import Any
from unittest import mock

import gguf_file
import safetensors.torch
import torch
import transformers
from hub_families import FAMILIES, WITHOUT_CONVERTER, Settings

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import family_folder

TOKENS = 80  # Five KV blocks, and more than one step of `kvasir logits`.
POSITIONS = [0, 17, 40, 63, 79]
MIN_EFFECT = 0.02  # Of a mistake on a logit: twenty times the error that the test allows the reference pass.
MIN_ROUTER_GAP = 0.01  # Between the last chosen expert and the next, in standard deviations.


def build(spec: Settings, changes: Settings) -> Any:
    settings = copy.deepcopy(spec["settings"] | changes | {"vocab_size": family_folder.VOCAB})
    if "hidden_size_per_layer_input" in settings:
        settings["vocab_size_per_layer_input"] = family_folder.VOCAB
    config, maker = transformers.AutoConfig.for_model(spec["type"], **settings), transformers.AutoModelForCausalLM
    if spec["outer"]:
        outer_type, outer = copy.deepcopy(spec["outer"])
        config = transformers.AutoConfig.for_model(outer_type, text_config=config.to_dict(), **outer,
                                                   tie_word_embeddings=settings["tie_word_embeddings"])
        maker = transformers.AutoModelForImageTextToText
    return maker.from_config(config, attn_implementation="eager", experts_implementation="eager").float().eval()


def mean_and_deviation(name: str, initial: torch.Tensor, spec: Settings) -> tuple[float, float]:
    """Values that keep activations near 1, attention uneven, and recurrent memory long."""
    for endings, values in ((("A_log",), (-1.75, 1.3)), (("dt_bias",), (-1.0, 1.0)), (("sinks",), (3.0, 1.0)),
                            (("e_score_correction_bias", "expert_bias"), (0.0, 0.15)), (("layer_scalar",), (0.65, 0.1)),
                            (("l2_clip.scale",), (1.0, 0.3)), (("_queries",), (0.0, 1.0)), (("static_w",), (0.0, 0.5)),
                            (("gain_weight", "forget_weight"), (0.0, 0.06))):
        if name.endswith(endings):
            return values
    if name.endswith("bias"):
        return 0.0, 1.0 if "router" in name or "experts" in name else 0.3
    if initial.dim() == 1:
        if spec["type"] == "gemma4_text" and "q_norm" in name:  # Gemma 4 does not scale its scores.
            return len(initial) ** -0.5, 0.3 * len(initial) ** -0.5
        neutral = 0.0 if "norm" in name and not initial.any() else 1.0  # Some norms add 1 to their weights.
        # Without both signs in the last norm, a tied head would only repeat the last token.
        return (neutral, 0.3) if "layers" in name else (neutral - 1.0, 1.0)
    if "hyper_connection" in name:  # Their products are divided by the number of streams.
        return 0.0, 3 * initial.shape[-1] ** -0.5
    if "embed" in name or "lm_head" in name:
        return 0.0, 0.35
    if spec["type"] == "gpt_oss" and "experts" in name:  # Stored transposed; must reach the clamp at 7.
        return 0.0, initial.shape[-2] ** -0.5 * (3.5 if "gate_up" in name else 0.1)
    return 0.0, initial.shape[-1] ** -0.5


def describe_tensors(path: pathlib.Path, spec: Settings) -> list[list[Any]]:
    groups: dict[tuple[Any, ...], list[str]] = {}
    constants = []
    for name, initial in safetensors.torch.load_file(path).items():
        if not initial.is_floating_point():
            constants.append([name, "", list(initial.shape), initial.tolist()])
            continue
        mean, deviation = mean_and_deviation(name, initial, spec)
        if spec["type"] == "qwen3_vl_moe_text" and "experts" in name:  # As in the released folders.
            initial = initial.transpose(1, 2)
        ends = [mean + sign * math.sqrt(3) * deviation for sign in (-1, 1)]
        exponent = math.ceil(math.log2(max(map(abs, ends)) / 255))
        key = (re.sub(r"\.\d+\.", ".*.", name), tuple(initial.shape), *(int(end / 2**exponent) for end in ends), exponent)
        groups.setdefault(key, []).append(".".join(re.findall(r"\.(\d+)\.", name)))
    return [[name, " ".join(places), list(shape), *values] for (name, shape, *values), places in groups.items()] + constants


class CloseCalls(torch.overrides.TorchFunctionMode):
    """Finds the positions at which rounding could make a router choose other experts."""

    def __init__(self) -> None:
        super().__init__()
        self.found = torch.zeros(TOKENS, dtype=torch.bool)

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = function(*args, **(kwargs or {}))
        if function in (torch.topk, torch.Tensor.topk) and args[0].numel() == TOKENS * args[0].shape[-1]:
            scores, count = args[0].reshape(TOKENS, -1).sort(descending=True).values, result[0].shape[-1]
            if count < scores.shape[1]:
                self.found |= scores[:, count - 1] - scores[:, count] < MIN_ROUTER_GAP * scores[scores.isfinite()].std()
        return result


def logits_of(model: Any, tokens: torch.Tensor) -> torch.Tensor:
    return model(tokens[None], use_cache=False).logits[0, POSITIONS]


def choose_tokens(model: Any) -> torch.Tensor:
    tokens = torch.randint(3, family_folder.VOCAB, (TOKENS,))
    for _ in range(300):
        with CloseCalls() as close:
            logits_of(model, tokens)
        if not close.found.any():
            return tokens
        tokens[close.found] = torch.randint(3, family_folder.VOCAB, (int(close.found.sum()),))
    sys.exit("found no tokens for which all routers decide clearly")


def with_published_layer_types(converter: Settings, folder: pathlib.Path) -> Any:
    """Transformers renames Qwen4's layers on reading, and the converter would then take none of them for sparse."""
    text = (folder / "config.json").read_text().replace("indexed_attention", "full_attention")
    if "indexer_compress_ratio" not in text:
        return contextlib.nullcontext()
    return mock.patch.object(converter["ModelBase"], "load_hparams", lambda *_, **__: json.loads(text))


def convert(converter: Settings, folder: pathlib.Path, architecture: str, with_mtp: bool = False) -> Settings:
    """Runs the converter without its step for the vocabulary, which insists on each family's real one."""
    model_class, out = converter["get_model_class"](architecture), folder / "converted.gguf"
    arguments = ["convert", str(folder), "--outfile", str(out), "--outtype", "f16"]
    arguments += ["--no-mtp"] * (model_class.supports_mtp_export and not with_mtp)  # Transformers creates no layers for drafts.
    # Mistral's class hands its work to one of these two.
    llama, deepseek = map(converter["get_model_class"], ("LlamaForCausalLM", "DeepseekV2ForCausalLM"))
    model_class._SHARED_INPUT_MERGES = ()  # Newer converters fuse matrices that `kvasir quantize` keeps apart.
    with mock.patch.object(model_class, "set_vocab"), mock.patch.object(llama, "set_vocab"), \
            mock.patch.object(deepseek, "set_vocab"), mock.patch.object(sys, "argv", arguments), \
            with_published_layer_types(converter, folder), contextlib.redirect_stderr(io.StringIO()):
        converter["main"]()
    keys, tensors = gguf_file.read(out)
    own = {key: value for key, value in keys.items() if key == "general.architecture" or not key.startswith("general.")}
    return {"gguf_keys": own, "gguf_tensors": dict(family_folder.fingerprints(tensors))}


def describe(name: str, converter: Settings, work: pathlib.Path) -> Settings:
    spec, empty = FAMILIES[name], build(FAMILIES[name], {})
    empty.save_pretrained(work / "empty")
    config = json.loads((work / "empty" / "config.json").read_text())
    config = {key: value for key, value in (config | spec["published"]).items()
              if value is not None or key not in spec["published"]}
    family = {"config": config, "tensors": describe_tensors(work / "empty" / "model.safetensors", spec)}
    folder = family_folder.write_folder(family, work / "model")
    model = type(empty).from_pretrained(folder, dtype=torch.float32, attn_implementation="eager",
                                        experts_implementation="eager")
    torch.manual_seed(1)
    tokens = choose_tokens(model)
    logits = logits_of(model, tokens)
    for key, value in spec["mistakes"].items():
        other = build(spec, {key: value})
        other.load_state_dict(model.state_dict())
        if (logits_of(other, tokens) - logits).abs().max() < MIN_EFFECT:
            sys.exit(f"{name}: another {key} hardly changes the logits")
    converted = {} if name in WITHOUT_CONVERTER else convert(converter, folder, config["architectures"][0])
    return family | converted | {
        "tokens": tokens.tolist(), "positions": POSITIONS, "logits": logits.double().round(decimals=4).tolist()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("converter", type=pathlib.Path)
    parser.add_argument("names", nargs="*")
    options = parser.parse_args()
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    transformers.logging.disable_progress_bar()
    logging.disable(logging.WARNING)
    sys.path.insert(0, str(options.converter.resolve().parent))
    converter = runpy.run_path(str(options.converter))
    for name in options.names or FAMILIES:
        with tempfile.TemporaryDirectory() as work:
            family = describe(name, converter, pathlib.Path(work))
        lines = [f'"{key}":{json.dumps(value, separators=(",", ":"))}' for key, value in family.items()]
        (family_folder.GOLDEN / f"{name}.json").write_text("{" + ",\n".join(lines) + "}\n")


if __name__ == "__main__":
    main()
