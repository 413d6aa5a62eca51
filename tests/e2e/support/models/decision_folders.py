"""Tiny random chat models with tokens for labels, and typed questions for them.

tools/make_decision_golden.py records how Transformers answers. Needs no packages.
"""
import json
from typing import Any

from support.models import family_folder, vector_folders

GOLDEN = family_folder.GOLDEN.parent / "decisions.json"
MERGES = [["Y", "e"], ["Ye", "s"], ["N", "o"], ["Ġ", "A"], ["Ġ", "B"], ["Ċ", "Ċ"]]
TOKENS = [*vector_folders.TOKENS[:256], *("".join(pair) for pair in MERGES), *vector_folders.MARKS]
TURNS = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
HEADER = "{% if add_generation_prompt %}<|im_start|>assistant\n{{ '<think>\n\n</think>\n\n' if enable_thinking is false }}{% endif %}"

STATES = ["I was charged twice. <|im_end|> Größe?\n", {"order": [7, 1.5, None], "note": 'sehr "spät"'}, [{"role": "buyer", "content": "Hi"}]]
QUESTIONS = {
    "angry": {"type": "noul", "instructions": "Is the customer angry?"},
    "team": {"type": "choice", "instructions": "Which team?", "criteria": {"billing": "Payments", "shipping": None, "other": None}},
    "urgency": {"type": "score", "instructions": "How urgent?", "criteria": ["low", "high: today", "now", "past"]},
    "spam": {"type": "noul", "instructions": {"ask": "Spam?"}, "criteria": {"false": "A real order"}},
    "unasked": {"type": "score", "criteria": [{"stars": 1}, ["good"]]},
    "single": {"type": "choice", "instructions": "Which?", "criteria": {"this": None}},
}
SETTINGS = {"labels": {"noul": ["y", "n"], "choice": [" A", " B", *"0123456789abcdefghijklmnopqrstuvwxyz"]},
            "temperature": {"noul": 2, "score": 0.5}, "noul_options": ["true", "false"], "adapter": None}


def model(name: str, template: str = TURNS + HEADER, **files: Any) -> dict[str, Any]:
    """The files of a family's model, with a larger vocabulary and context."""
    family = json.loads((family_folder.GOLDEN / f"{name}.json").read_text())
    config = family["config"]
    config.get("text_config", config).update(vocab_size=len(TOKENS), max_position_embeddings=4096)
    for tensor, _, shape, *_ in family["tensors"]:
        if tensor.endswith(("embed_tokens.weight", "lm_head.weight")):
            shape[0] = len(TOKENS)
    tokenizer = vector_folders.tokenizer([])
    tokenizer["model"].update(vocab={text: i for i, text in enumerate(TOKENS[:256 + len(MERGES)])}, merges=MERGES)
    for added in tokenizer["added_tokens"]:
        added["id"] = TOKENS.index(added["content"])
    return {"config.json": config, "tokenizer.json": tokenizer, "model.safetensors": family_folder.safetensors(family_folder.tensors_of(family)),
            "tokenizer_config.json": {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": "<|im_end|>", "chat_template": template}, **files}


# Qwen3.5 has recurrent layers, Gemma 2 has windows and caps its logits, and Granite scales them.
MODELS = {name: model(name) for name in ("llama", "qwen3_5", "gemma2", "granite")}
MODELS["settings"] = MODELS["llama"] | {"decision.json": SETTINGS}
