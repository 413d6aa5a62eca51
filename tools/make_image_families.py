#!/usr/bin/env python3
"""Writes tests/golden/images/NAME.json, which tests/e2e/image_families_test.py reads.

A file describes a tiny random model that can see. It holds the log-probabilities that Transformers computes for prompts with
pictures, and the mmproj file that llama.cpp's converter makes of the folder.

usage: make_image_families.py llama.cpp/convert_hf_to_gguf.py [NAME...]
needs what make_hub_families.py needs, and the packages pillow and torchvision
"""
import contextlib
import importlib
import io
import json
import logging
import math
import pathlib
import re
import runpy
import string
import sys
import tempfile
from typing import Any
from unittest import mock

import gguf_file
import hub_families as text
import make_hub_families as texts
import torch
import transformers
from hub_families import FULL, LINEAR, SWA, Settings
from PIL import Image, ImageOps

image_folder = importlib.import_module("support.models.image_folder")  # make_hub_families has put it on the path.
family_folder = image_folder.family_folder
PROMPTS = [["ab", [61, 45], "cd"], ["e", [150, 19], [22, 37], "fgh"]]
STEPS, TOP = 3, 12
MIN_LEAD = 0.05  # Of each greedy token, so that rounding cannot change the answer.
MIN_EFFECT = 0.1  # Of mirroring the pictures: five times the error that the test allows.
FAMILIES: dict[str, Settings] = {}


def family(name: str, outer: str, base: str, changes: Settings, vision: Settings, *, marker: str,
           tokens: dict[str, str], processor: Settings, images: Settings, **config: Any) -> None:
    """`base`: a family of hub_families.py. `tokens`: the special ones, each with its keys in the tokenizer and in the config."""
    FAMILIES[name] = dict(base=base, outer=outer, changes=changes, vision=vision, marker=marker, tokens=tokens,
                          processor=processor, images=images, config=config)


SIZES: Settings = dict(hidden_size=96, intermediate_size=48, num_hidden_layers=2, num_attention_heads=4, patch_size=4)
COLOURS: Settings = dict(image_mean=[0.4, 0.5, 0.6], image_std=[0.5, 0.4, 0.3])
family("smolvlm", "idefics3", "llama", text.PLAIN_ROPE, SIZES | dict(image_size=18), marker="<image>", scale_factor=2,
       tokens={"<image>": "image_token_id", "<fake_token_around_image>": "", "<global-img>": "", "<end_of_utterance>": ""} |
       {f"<row_{i}_col_{j}>": "" for i in (1, 2, 3) for j in (1, 2, 3)},
       processor=dict(processor_class="Idefics3Processor", image_seq_len=4),
       images=dict(COLOURS, image_processor_type="Idefics3ImageProcessor", resample=1, size=dict(longest_edge=54),
                   max_image_size=dict(longest_edge=18)))
QWEN_SIZES: Settings = dict(hidden_size=96, intermediate_size=48, depth=2, num_heads=4, patch_size=4, out_hidden_size=128,
                            num_position_embeddings=25)
QWEN: Settings = dict(
    marker="<|vision_start|><|image_pad|><|vision_end|>", processor=dict(processor_class="Qwen3VLProcessor"),
    tokens={"<|vision_start|>": "vision_start_token_id", "<|vision_end|>": "vision_end_token_id",
            "<|image_pad|>": "image_token_id", "<|video_pad|>": "video_token_id"},
    images=dict(COLOURS, image_processor_type="Qwen2VLImageProcessor", patch_size=4, temporal_patch_size=2, merge_size=2,
                size=dict(shortest_edge=64 * 64, longest_edge=16384 * 64)))
family("qwen3_vl", "qwen3_vl", "qwen3_vl", {}, QWEN_SIZES | dict(deepstack_visual_indexes=[0]), **QWEN)
family("qwen3_5", "qwen3_5", "qwen3_5", dict(layer_types=[LINEAR, FULL] * 2, full_attention_interval=2),
       QWEN_SIZES | dict(deepstack_visual_indexes=[]), **QWEN)
family("qwen4_exp", "qwen4_exp", "qwen4_exp", dict(eos_token_id=2, indexer_budget=48),
       QWEN_SIZES | dict(deepstack_visual_indexes=[]), **QWEN)
family("gemma3", "gemma3", "gemma3", dict(num_hidden_layers=7), SIZES | dict(image_size=48, vision_use_head=False),
       marker="<start_of_image>", mm_tokens_per_image=36,
       tokens={"<start_of_image>": "boi_token boi_token_index", "<end_of_image>": "eoi_token eoi_token_index",
               "<image_soft_token>": "image_token image_token_index"},
       processor=dict(processor_class="Gemma3Processor", image_seq_length=36),
       images=dict(COLOURS, image_processor_type="Gemma3ImageProcessor", resample=2, size=dict(height=48, width=48),
                   image_seq_length=36))


def gemma4(kind: str) -> Settings:
    return dict(
        marker="<|image|>",
        tokens={"<|image>": "boi_token boi_token_id", "<image|>": "eoi_token eoi_token_id", "<|video|>": "video_token_id",
                "<|image|>": "image_token image_token_id", "<|audio|>": "audio_token audio_token_id",
                "<|audio>": "boa_token", "<audio|>": "eoa_token"},
        processor=dict(processor_class=f"{kind}Processor", video_processor=dict(video_processor_type=f"{kind}VideoProcessor"),
                       feature_extractor=dict(feature_extractor_type=f"{kind}AudioFeatureExtractor")),
        images=dict(image_processor_type=f"{kind}ImageProcessor", image_mean=[0.0] * 3, image_std=[1.0] * 3, resample=3,
                    do_normalize=False, patch_size=4, pooling_kernel_size=3, max_soft_tokens=70))


GEMMA4_SIZES: Settings = SIZES | dict(num_key_value_heads=4, head_dim=24, position_embedding_size=210)
GEMMA4_LARGE: Settings = dict(num_hidden_layers=4, layer_types=[SWA, FULL] * 2, use_bidirectional_attention="vision")
family("gemma4", "gemma4", "gemma4", GEMMA4_LARGE, GEMMA4_SIZES | dict(standardize=True), **gemma4("Gemma4"))
family("gemma4_e", "gemma4", "gemma4_e", dict(pad_token_id=0), GEMMA4_SIZES | dict(use_clipped_linears=True), **gemma4("Gemma4"))
family("gemma4_unified", "gemma4_unified", "gemma4", GEMMA4_LARGE, audio_config=dict(audio_embed_dim=32),
       vision=dict(patch_size=4, mm_embed_dim=128, output_proj_dims=128, mm_posemb_size=70), **gemma4("Gemma4Unified"))
# With fewer layers, the converter does not know the name linear_2.
family("ministral3", "mistral3", "ministral3", {},
       SIZES | dict(model_type="pixtral", image_size=56, hidden_act="silu", num_hidden_layers=3),
       marker="[IMG]", tokens={"[IMG]": "image_token_index", "[IMG_BREAK]": "", "[IMG_END]": ""},
       processor=dict(processor_class="PixtralProcessor", patch_size=4, spatial_merge_size=2),
       images=dict(COLOURS, image_processor_type="PixtralImageProcessor", resample=3, patch_size=4, size=dict(longest_edge=56)))


def mean_and_deviation(name: str, initial: torch.Tensor, spec: Settings, of_text: Any = texts.mean_and_deviation) -> Any:
    if re.search("language_model|text_model|lm_head", name):
        return of_text(name, initial, spec)
    if name.endswith(("_min", "_max")):
        return 1.5 if name.endswith("_max") else -1.5, 0.2
    if name.endswith("bias") or re.search("pos(ition)?_emb", name) or "soft_emb_norm" in name:
        return 0.0, 0.4
    if initial.dim() == 1:
        scale = 2 * len(initial) ** -0.5 if "q_norm" in name else 1.0  # Gemma 4 does not scale its scores.
        return scale, 0.3 * scale
    gain = 4.0 if re.search("embedding_projection|input_projection", name) else 1.5 if re.search("[qk]_proj|qkv", name) else 1.0
    return 0.0, gain * initial[0].numel() ** -0.5


def describe_folder(spec: Settings, work: pathlib.Path) -> tuple[Settings, Any]:
    ids = {token: i for i, token in enumerate(image_folder.vocabulary(list(spec["tokens"])))}
    keys = [(key, token) for token, names in spec["tokens"].items() for key in names.split()]
    outer = spec["config"] | {key: ids[token] for key, token in keys if not key.endswith("_token")}
    base = text.FAMILIES[spec["base"]] | {"outer": (spec["outer"], outer | dict(vision_config=spec["vision"], pad_token_id=0))}
    empty = texts.build(base | ({"type": "gemma4_unified_text"} if spec["outer"] == "gemma4_unified" else {}), spec["changes"])
    empty.save_pretrained(work)
    with mock.patch.object(texts, "mean_and_deviation", mean_and_deviation):
        tensors = texts.describe_tensors(work / "model.safetensors", base)
    for entry in tensors if spec["outer"] == "gemma3" else []:  # As in the released folders.
        entry[0] = entry[0].replace("vision_tower.", "vision_tower.vision_model.")
    named = {key: token for key, token in keys if key.endswith("_token")}
    files = {"tokenizer_config.json": dict(named, tokenizer_class="PreTrainedTokenizerFast", pad_token="<pad>", bos_token="<s>",
                                           eos_token="</s>"),
             "chat_template.jinja": "<s>{% for m in messages %}{% if m.content is string %}{{ m.content }}{% else %}"
                                    "{% for p in m.content %}{% if p.type == 'image' %}" + spec["marker"] +
                                    "{% else %}{{ p.text }}{% endif %}{% endfor %}{% endif %}</s>{% endfor %}"}
    if spec["outer"].startswith(("gemma4", "mistral3")):
        files["processor_config.json"] = spec["processor"] | dict(image_processor=spec["images"])
    else:
        files |= {"processor_config.json": spec["processor"], "preprocessor_config.json": spec["images"]}
    return {"config": json.loads((work / "config.json").read_text()), "special": list(spec["tokens"]), "files": files,
            "tensors": tensors}, type(empty)


def answer(model: Any, processor: Any, parts: list[Any], change: Any = lambda picture: picture) -> tuple[int, torch.Tensor]:
    """The length of the prompt, and the best log-probabilities of each greedy step."""
    content = [dict(type="text", text=part) if isinstance(part, str) else dict(type="image") for part in parts]
    pictures = [change(Image.open(io.BytesIO(image_folder.picture(*part)))) for part in parts if not isinstance(part, str)]
    prompt = processor.apply_chat_template([dict(role="user", content=content)], tokenize=False)
    inputs = dict(processor(text=[prompt], images=[pictures], add_special_tokens=False, return_tensors="pt"))
    length, steps = inputs["input_ids"].shape[1], []
    for _ in range(STEPS):
        best = model(**inputs, use_cache=False).logits[0, -1].double().log_softmax(-1).topk(TOP)
        steps.append(best.values)
        token = best.indices[None, :1]
        if token == model.config.image_token_id:
            return length, torch.zeros(STEPS, TOP)  # Transformers would look for one more row.
        for key in set(inputs) & {"input_ids", "attention_mask", "token_type_ids", "mm_token_type_ids"}:
            inputs[key] = torch.cat([inputs[key], token if key == "input_ids" else token * 0 + (key == "attention_mask")], 1)
    return length, torch.stack(steps)


def case(model: Any, processor: Any, parts: list[Any]) -> Settings:
    for letter in string.ascii_lowercase:
        longer = [*parts[:-1], parts[-1] + letter]
        length, steps = answer(model, processor, longer)
        effect = (answer(model, processor, longer, ImageOps.mirror)[1] - steps).abs().max()
        if (steps[:, 0] - steps[:, 1]).min() > MIN_LEAD and effect > MIN_EFFECT:
            return {"parts": longer, "prompt_tokens": length, "steps": steps.round(decimals=4).tolist()}
    sys.exit("found no prompt with a clear answer that depends on the pictures")


def orders_of(shape: list[int]) -> list[list[Any]]:
    """The ways in which the converter may change a tensor, as image_folder.reordered takes them."""
    count, last = math.prod(shape), shape[-1]
    orders: list[list[Any]] = [[], [1, 0, [count, 1]], [0, 0, [count // last, last], [3, 1], [last // 3, 3]]]
    if len(shape) == 5:
        orders += [[0, frame * last**2, [shape[0] * 3, 2 * last**2], [last**2, 1]] for frame in (0, 1)]
    if len(shape) == 3:
        orders.append([0, 0, [shape[1], last], [shape[0], shape[1] * last], [last, 1]])
    if shape == [96, 96]:
        orders.append([0, 0, [4, 24 * last], [12, last], [2, 12 * last], [last, 1]])
    return orders


def describe_mmproj(converter: Settings, folder: pathlib.Path, family: Settings) -> Settings:
    out = folder / "mmproj.gguf"
    with mock.patch.object(sys, "argv", ["convert", str(folder), "--outfile", str(out), "--outtype", "f16", "--mmproj"]), \
            contextlib.redirect_stderr(io.StringIO()):
        converter["main"]()
    keys, tensors = gguf_file.read(out)
    origins: dict[bytes, list[Any]] = {}
    for name, (shape, data) in family_folder.tensors_of(family).items():
        values = image_folder.floats(data)
        for order in [] if re.search("language_model|text_model", name) else orders_of(shape or [1]):
            changed = image_folder.reordered(values, order) if order else values
            for kind in (0, 1):
                origins.setdefault(image_folder.packed(changed, kind), []).append((name, order))
    listed = []
    for name, (dims, kind, data) in tensors.items():
        if re.match(r"v\.blk\.[1-9]", name):
            continue
        # Single numbers may be equal by chance.
        role = re.sub(r"attn_out", "o", name).split(".")[-2].split("_")[-1] + "_proj." + name.split(".")[-1]
        source, order = max(origins[data], key=lambda origin: (origin[0].endswith(role), ".0." in origin[0], not origin[1]))
        if name.startswith("v.blk.0."):
            name, source = name.replace(".0.", ".*."), source.replace(".0.", ".*.")
        listed.append([name, dims, kind, source, order])
    own = {key: value for key, value in keys.items() if key == "general.architecture" or not key.startswith("general.")}
    found = {"mmproj_keys": own, "mmproj_tensors": listed}
    out.write_bytes(image_folder.mmproj(family | found))
    if gguf_file.read(out) != (own, tensors):
        sys.exit("the description does not give the converter's file")
    return found


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    transformers.logging.disable_progress_bar()
    logging.disable(logging.WARNING)
    sys.path.insert(0, str(pathlib.Path(sys.argv[1]).resolve().parent))
    converter = runpy.run_path(sys.argv[1])
    # Transformers 5.27 makes all layers of this model bidirectional, unlike its other sizes and its own function for masks.
    unified: Any = importlib.import_module("transformers.models.gemma4_unified.modeling_gemma4_unified")
    plain = unified.create_masks_for_generate
    unified.create_masks_for_generate = lambda **given: (
        unified.create_masks_for_vision_model if "block_sequence_ids" in given else plain)(**given)
    for name in sys.argv[2:] or FAMILIES:
        with tempfile.TemporaryDirectory() as work:
            found, model_class = describe_folder(FAMILIES[name], pathlib.Path(work) / "empty")
            folder = image_folder.write_folder(found, pathlib.Path(work) / "model")
            model = model_class.from_pretrained(folder, dtype=torch.float32)
            processor = transformers.AutoProcessor.from_pretrained(folder)
            processor.image_processor = transformers.AutoImageProcessor.from_pretrained(folder, backend="pil")
            found["cases"] = [case(model, processor, parts) for parts in PROMPTS]
            found |= describe_mmproj(converter, folder, found)
        lines = [f'"{key}":{json.dumps(value, separators=(",", ":"))}' for key, value in found.items()]
        image_folder.GOLDEN.mkdir(exist_ok=True)
        (image_folder.GOLDEN / f"{name}.json").write_text("{" + ",\n".join(lines) + "}\n")
        print(name, flush=True)


if __name__ == "__main__":
    main()
