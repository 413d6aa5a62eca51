#!/usr/bin/env python3
"""Completes the rows of tests/golden/released.json, which tests/e2e/released_test.py reads.

A row begins with values of a released model. `source` says where each part was found; a part that was not found is absent.
  config, generation_config, tokenizer_config   without the parts for images, sound and quantization, and with fewer layers
  steps, tokens                                 the steps of tokenizer.json; some special tokens by their ids
  logged, token_types                           the keys of a published GGUF file; its tokens that are not control tokens
  pre, warns, gguf_warns                        the pre-tokenizer that `steps` amount to; the settings that get a warning
  templates                                     the SHA-256 of each chat template that was tried (docs/dev/TESTING.md), by repository
This program adds what Transformers makes of them (`tensors`, `constants`, `expected`), and what llama.cpp's converter writes
(`converted`, `gguf_tensors`).

usage: record_released.py llama.cpp/convert_hf_to_gguf.py [NAME...]
needs the packages torch and transformers 5, and those of the converter; nothing is downloaded
"""
import argparse
import contextlib
import copy
import io
import json
import logging
import pathlib
import re
import runpy
import sys
import tempfile
from typing import Any
from unittest import mock

import gguf_file
import torch
import transformers
from hub_families import WITHOUT_CONVERTER
from make_hub_families import with_published_layer_types
from transformers.core_model_loading import revert_weight_conversion

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
from support.models import released_files
from support.models.released_files import Row

SAMPLING = ("temperature", "top_k", "top_p", "min_p", "repetition_penalty")
OTHER_SENSES = re.compile("vis(ion|ual)|audio|projector")


def grouped(shapes: dict[str, list[int]]) -> list[list[Any]]:
    """The form that released_files.shapes reads."""
    groups: dict[tuple[str, tuple[int, ...]], list[list[int]]] = {}
    for name, shape in shapes.items():
        numbers = [int(number) for number in re.findall(r"\.(\d+)\.", name)]
        groups.setdefault((re.sub(r"\.\d+\.", ".*.", name), tuple(shape)), []).append(numbers)
    table = []
    for (name, sizes), places in groups.items():
        columns = [sorted(set(column)) for column in zip(*places)]
        table.append([name, list(sizes), *(len(c) if c == list(range(len(c))) else c for c in columns)])
    return table


def build(row: Row) -> Any:
    settings = copy.deepcopy(row["config"])
    kind = settings.pop("model_type")
    kind = {"kimi_k2": "deepseek_v3", "ministral3": "mistral3" if "text_config" in settings else kind}.get(kind, kind)
    config = transformers.AutoConfig.for_model(kind, **settings)
    maker = transformers.AutoModelForImageTextToText if "text_config" in settings else transformers.AutoModelForCausalLM
    with torch.device("meta"):
        return maker.from_config(config)


def tensors_of(model: Any) -> list[list[Any]]:
    state = {name: tensor for name, tensor in model.state_dict().items()
             if not OTHER_SENSES.search(name) and name not in model.all_tied_weights_keys and tensor.is_floating_point()}
    shapes = {name: list(tensor.shape) for name, tensor in revert_weight_conversion(model, state).items()}
    if model.config.model_type == "qwen3_vl_moe":  # Its released folders have the experts transposed.
        shapes |= {name: [shape[0], shape[2], shape[1]] for name, shape in shapes.items() if ".experts." in name}
    return grouped(shapes)


def constants_of(model: Any) -> Row:
    """The tensors of integers, such as the multipliers of hashes."""
    for module in model.modules():
        if any(not buffer.is_floating_point() for buffer in module.buffers(recurse=False)):
            model._init_weights(module.to_empty(device="cpu", recurse=False))
    return {name: tensor.tolist() for name, tensor in model.state_dict().items() if not tensor.is_floating_point()}


def rope_of(model: Any) -> Row | None:
    """For the layers with full attention: the dimensions, the magnitude, and the frequency of the slowest pair."""
    for name, module in model.named_modules():
        if name.endswith("rotary_emb") and not OTHER_SENSES.search(name):
            rope = type(module)(module.config)
            prefix = "full_attention_" if hasattr(rope, "full_attention_inv_freq") else ""
            frequencies, magnitude = getattr(rope, prefix + "inv_freq"), getattr(rope, prefix + "attention_scaling")
            if module.config.rope_parameters.get("rope_type") == "longrope":  # A late position chooses the long factors.
                rope(torch.zeros(1), torch.tensor([[module.config.max_position_embeddings - 1]]))
                frequencies = rope.inv_freq
            return {"dim": 2 * len(frequencies), "magnitude": float(magnitude), "slowest": float(frequencies[-1])}
    return None


def expected_of(row: Row, model: Any, folder: pathlib.Path) -> Row:
    generation = (transformers.GenerationConfig.from_pretrained(folder) if "generation_config" in row
                  else transformers.GenerationConfig.from_model_config(model.config))
    ends = generation.eos_token_id if "eos_token_id" in json.dumps(row) else None  # Not the default of a class.
    ends = set(ends if isinstance(ends, list) else [] if ends is None else [ends])
    expected: Row = {"rope": rope_of(model)}
    if "tokenizer_config" in row:
        tokenizer = transformers.PreTrainedTokenizerFast.from_pretrained(folder)
        ends.add(tokenizer.eos_token_id)
        if "steps" in row:
            expected["first"] = next(iter(tokenizer("")["input_ids"]), None)
    sampling = {name: getattr(generation, name) for name in SAMPLING if getattr(generation, name) is not None}
    return expected | {"ends": sorted(ends), "sampling": {"temperature": 0} if generation.do_sample is False else sampling}


def convert(converter: Row, row: Row, folder: pathlib.Path) -> Row:
    """Runs the converter up to the header, without its step for the vocabulary, which insists on the real one."""
    writers = []

    def stop(writer: Any, **_: Any) -> None:
        writers.append(writer)
        raise SystemExit

    model_class = converter["get_model_class"](row["config"]["architectures"][0])
    llama = converter["get_model_class"]("LlamaForCausalLM")  # Mistral's class hands its work to this one.
    arguments = ["convert", str(folder), "--outtype", "bf16"] + ["--no-mtp"] * model_class.supports_mtp_export
    with mock.patch.object(model_class, "set_vocab"), mock.patch.object(llama, "set_vocab"), \
            mock.patch("gguf.GGUFWriter.write_header_to_file", stop), mock.patch.object(sys, "argv", arguments), \
            with_published_layer_types(converter, folder), contextlib.redirect_stderr(io.StringIO()), contextlib.suppress(SystemExit):
        converter["main"]()
    keys = {key: float(entry.value) if entry.type == gguf_file.F32 else entry.value
            for key, entry in writers[0].kv_data[0].items() if not key.startswith("general.") or key == "general.architecture"}
    shapes = {name: [int(size) for size in info.shape] for name, info in writers[0].tensors[0].items()}
    # For Gemma, the converter has cut the embedding to the size of the stand-in vocabulary.
    shapes["token_embd.weight"] = next(shape for name, shape, *_ in row["tensors"]
                                       if name.endswith(("embed_tokens.weight", "embeddings.weight", "embedding.weight")))
    return {"converted": keys, "gguf_tensors": grouped(shapes)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("converter", type=pathlib.Path)
    parser.add_argument("names", nargs="*")
    options = parser.parse_args()
    torch.set_num_threads(1)
    logging.disable(logging.WARNING)
    sys.path.insert(0, str(options.converter.resolve().parent))
    converter = runpy.run_path(str(options.converter))
    table = json.loads(released_files.TABLE.read_text())
    for name in options.names or table:
        row = table[name]
        with tempfile.TemporaryDirectory() as work:
            folder, model = pathlib.Path(work), build(row)
            row["tensors"] = tensors_of(model)
            if constants := constants_of(model):
                row["constants"] = constants
            released_files.write_settings(row, folder)
            released_files.write_weights(row, folder)
            row["expected"] = expected_of(row, model, folder)
            if row["config"]["model_type"] not in WITHOUT_CONVERTER:
                row |= convert(converter, row, folder)
        rows = [f'"{key}":{json.dumps(value, separators=(",", ":"), ensure_ascii=False)}' for key, value in table.items()]
        released_files.TABLE.write_text("{" + ",\n".join(rows) + "}\n")


if __name__ == "__main__":
    main()
