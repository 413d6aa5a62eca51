"""Computes what Kvasir is compared with. It is a process of its own, so that its memory is free when Kvasir starts.

usage: transformers_side.py FOLDER TOKENS OUT.json
"""

import contextlib
import datetime
import json
import pathlib
import re
import sys
from typing import Any
from unittest import mock

import jinja2
import samples
import torch
import transformers

TOP = 64  # The most probable tokens of each position are compared.
POSITION_COUNT = 128  # So many are spread over the prompt, and so many more end it.
OTHER_SENSES = re.compile("vis(ion|ual)|audio|projector")  # Tensors that a text does not use.


def with_parts(message: dict[str, Any]) -> dict[str, Any]:
    return {**message, "content": [{"type": "text", "text": message["content"]}]}


def with_fixed_date() -> contextlib.AbstractContextManager[Any]:
    clock = mock.Mock(now=lambda: datetime.datetime.fromisoformat(samples.DATE))
    return mock.patch("transformers.utils.chat_template_utils.datetime", clock)


def render(tokenizer: Any, chat: samples.Chat, words: list[str]) -> tuple[str, str]:
    """The prompt, or else why there is none: the template rejects the chat, or drops one of the words."""
    problem = ""
    # The templates of some vision models read only lists of parts.
    for messages in (chat["messages"], list(map(with_parts, chat["messages"]))):
        try:
            with with_fixed_date():
                prompt: str = tokenizer.apply_chat_template(messages, tools=chat.get("tools"), add_generation_prompt=True,
                                                            tokenize=False)
        except (jinja2.TemplateError, TypeError) as error:
            problem = problem or f"the template fails in Transformers: {error}"
            continue
        if all(word in prompt or json.dumps(word)[1:-1] in prompt for word in words):
            return prompt, ""
        problem = problem or f"the template leaves out {'tools' if 'tools' in chat else 'messages'}"
    return "", problem


def first_rendered(renderer: Any, tokenizer: Any, chats: list[tuple[str, samples.Chat, list[str]]]) -> dict[str, Any]:
    problem = "the model has no chat template"
    for description, chat, words in chats if renderer.chat_template else []:
        prompt, problem = render(renderer, chat, words)
        if prompt:
            return {"description": description, "chat": chat, "prompt": prompt,
                    "tokens": tokenizer.encode(prompt, add_special_tokens=False)}
    return {"problem": problem}


def load_auto_tokenizer(folder: pathlib.Path) -> Any:
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder, trust_remote_code=False)
    # A vision model's processor prefers this file. Loading the processor itself would need torchvision.
    if (template := folder / "chat_template.json").exists():
        tokenizer.chat_template = json.loads(template.read_bytes())["chat_template"]
    return tokenizer


def load_model(folder: pathlib.Path) -> Any:
    config = transformers.AutoConfig.from_pretrained(folder, trust_remote_code=False)
    if hasattr(config, "transformers_weights"):  # It overrides use_safetensors, and could name a pickle.
        sys.exit("config.json has transformers_weights, which is not supported")
    has_vision = type(config) in transformers.MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING
    maker = transformers.AutoModelForImageTextToText if has_vision else transformers.AutoModelForCausalLM
    # Eager attention applies every setting, such as Gemma 2's soft cap. Naming the implementations also keeps config.json
    # from choosing kernels on the hub.
    model, loading = maker.from_pretrained(
        folder, dtype=torch.float32, trust_remote_code=False, use_safetensors=True, output_loading_info=True,
        attn_implementation="eager", experts_implementation="eager")
    if missing := sorted(name for name in loading["missing_keys"] if not OTHER_SENSES.search(name)):
        sys.exit(f"Transformers would fill {len(missing)} tensors with random values, such as {missing[0]}")
    return model.eval()


def logprobs(model: Any, tokens: list[int], positions: list[int]) -> torch.Tensor:
    with torch.inference_mode():
        logits = model(input_ids=torch.tensor([tokens]), use_cache=True, logits_to_keep=torch.tensor(positions)).logits[0]
    if len(logits) != len(positions):  # Some classes ignore logits_to_keep.
        logits = logits[positions]
    return logits.double().log_softmax(-1)


def with_f16_kv() -> contextlib.AbstractContextManager[Any]:
    """Makes Transformers round its keys and values as Kvasir's cache does."""
    update = transformers.Cache.update

    def rounding(cache: Any, keys: torch.Tensor, values: torch.Tensor, *more: Any, **options: Any) -> Any:
        return update(cache, keys.half().float(), values.half().float(), *more, **options)

    return mock.patch.object(transformers.Cache, "update", rounding)


def scores(model: Any, tokens: list[int]) -> list[dict[str, Any]]:
    spread = range(0, len(tokens), max(1, len(tokens) // POSITION_COUNT))
    positions = sorted({*spread, *range(len(tokens))[-POSITION_COUNT:]})
    exact = logprobs(model, tokens, positions)
    if exact.isnan().any():
        sys.exit("Transformers computes NaN, so the weights are probably damaged")
    best = exact.topk(min(TOP, exact.shape[-1]))
    with with_f16_kv():
        rounded = logprobs(model, tokens, positions).gather(-1, best.indices)
    # If a key overflows f16, the model cannot run in Kvasir, and must get no wider tolerance.
    rounded = rounded if rounded.isfinite().all() else best.values
    return [{"position": position, "ids": best.indices[row].tolist(), "logprobs": best.values[row].tolist(),
             "with_f16_kv": rounded[row].tolist()} for row, position in enumerate(positions)]


def main() -> None:
    folder, token_count, out = pathlib.Path(sys.argv[1]), int(sys.argv[2]), pathlib.Path(sys.argv[3])
    transformers.logging.disable_progress_bar()
    # AutoTokenizer rebuilds a tokenizer from its class, and so drops steps of tokenizer.json, such as SmolLM2's rule for
    # digits. The file is what the model was trained with, so it judges the tokens.
    tokenizer, auto = transformers.PreTrainedTokenizerFast.from_pretrained(folder), load_auto_tokenizer(folder)
    texts = {name: tokenizer.encode(text) for name, text in samples.TEXTS.items()}
    plain_chat = first_rendered(auto, tokenizer, samples.PLAIN_CHATS)
    if auto.chat_template and "problem" in plain_chat:
        sys.exit(plain_chat["problem"])
    tokens = tokenizer.encode(samples.long_text())[:token_count]
    out.write_text(json.dumps({
        "version": transformers.__version__,
        "texts": texts,
        "auto_differs": sum(auto.encode(text) != texts[name] for name, text in samples.TEXTS.items()),
        "plain_chat": plain_chat,
        "tool_chat": first_rendered(auto, tokenizer, samples.TOOL_CHATS),
        "tokens": tokens,
        "scores": scores(load_model(folder), tokens)}))


if __name__ == "__main__":
    main()
