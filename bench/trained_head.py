#!/usr/bin/env python3
"""Shows that an MTP head's draft tokens are accepted, and that a fault in its wiring is noticed.

It trains a tiny Qwen3.5 and its MTP layer on a made-up language, and lets Kvasir decode with them. Words share their six
letters, so a head can only draft with the model's hidden state. Then it plants a fault: the halves of the head's input are
exchanged. The outputs must stay the same, and the acceptance rate must fall.

usage: trained_head.py [--seconds 60]
needs the packages torch and transformers 5; nothing is downloaded
"""
import argparse
import json
import pathlib
import random
import sys
import tempfile
import time
from typing import Any

import safetensors.torch
import torch
import transformers
from transformers.modeling_layers import MtpLayer

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "e2e"))
import family_folder
from server_harness import Server

WIDTH, LENGTH, BATCH, DEPTH = 64, 48, 16, 2
SPACE, LETTERS = 3, range(4, 10)
QWEN_NAMES = {"mtp_block": "layers.0", "eh_proj": "fc", "enorm": "pre_fc_norm_embedding", "hnorm": "pre_fc_norm_hidden",
              "post_norm": "norm"}
RANDOM = random.Random(1)
WORDS = [RANDOM.choices(LETTERS, k=RANDOM.randint(6, 10)) for _ in range(16)]


def text(length: int) -> list[int]:
    tokens: list[int] = []
    while len(tokens) < length:
        tokens += [SPACE, *RANDOM.choice(WORDS)]
    return tokens[:length]


def train(seconds: float) -> tuple[Any, Any]:
    config = transformers.AutoConfig.for_model(
        "qwen3_5_text", vocab_size=family_folder.VOCAB, hidden_size=WIDTH, intermediate_size=2 * WIDTH, num_hidden_layers=2,
        layer_types=["linear_attention", "full_attention"], num_attention_heads=2, num_key_value_heads=1, head_dim=32,
        linear_key_head_dim=16, linear_value_head_dim=16, linear_num_key_heads=2, linear_num_value_heads=2,
        max_position_embeddings=256, tie_word_embeddings=False, bos_token_id=1, eos_token_id=2)
    model = transformers.AutoModelForCausalLM.from_config(config)
    decoder = model.model
    head = MtpLayer(model.config, type(decoder.layers[1]), type(decoder.norm), 1)
    optimizer = torch.optim.AdamW([*model.parameters(), *head.parameters()], lr=4e-3)
    places, mask = torch.arange(LENGTH)[None], torch.full((1, 1, LENGTH, LENGTH), -torch.inf).triu(1)
    end, steps, losses = time.process_time() + seconds, 0, []
    while time.process_time() < end:
        batch = torch.tensor([text(LENGTH + 1) for _ in range(BATCH)])
        embedded = decoder.embed_tokens(batch[:, :-1])
        turns = decoder.rotary_emb(embedded, places.expand(3, 1, -1))
        states = [decoder(batch[:, :-1], use_cache=False).last_hidden_state]
        for _ in range(DEPTH):  # Further guesses begin with the head's own hidden state.
            states.append(head(embedded, torch.nn.functional.pad(states[-1], (0, 0, 1, -1)), turns, mask, places, None))
        losses = [torch.nn.functional.cross_entropy(model.lm_head(state).flatten(0, 1), batch[:, 1:].flatten()) for state in states]
        optimizer.zero_grad()
        torch.stack(losses).sum().backward()
        optimizer.step()
        steps += 1
    print(f"{steps} steps; losses of the model and of the MTP head:", *(f"{loss.item():.2f}" for loss in losses))
    return model, head


def write(model: Any, head: Any, folder: pathlib.Path) -> str:
    folder.mkdir()
    (folder / "config.json").write_text(model.config.to_json_string())
    (folder / "tokenizer.json").write_text(json.dumps(family_folder.tokenizer()))
    tensors = dict(model.state_dict())
    for name, tensor in head.state_dict().items():
        module, _, rest = name.partition(".")
        tensors[f"mtp.{QWEN_NAMES[module]}.{rest}"] = tensor
    safetensors.torch.save_file(tensors, folder / "model.safetensors")
    return str(folder)


def measure(name: str, folder: str, prompts: list[list[int]], speculate: str) -> tuple[list[str], float]:
    """The answers, and the head's right guesses for each step of the model."""
    with Server(folder, "--speculate", speculate, "--kv-disk", "off", "--threads", "1") as server:
        answers = [server.complete(prompt, max_tokens=28, temperature=0.8, ignore_eos=True)["choices"][0]["text"]
                   for prompt in prompts]
        metrics = server.metrics()
    steps, right = metrics["kvasir_engine_steps_total"], metrics.get("kvasir_draft_right_guesses_total", 0)
    print(f"{name:<14}{steps:6.0f} steps, {right:4.0f} draft tokens accepted, {28 * len(prompts) / steps:.2f} tokens per step")
    return answers, right / steps


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60, help="CPU time for training")
    options = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(1)
    model, head = train(options.seconds)
    prompts = [text(20) for _ in range(30)]
    with tempfile.TemporaryDirectory() as work:
        folder = write(model, head, pathlib.Path(work) / "right")
        head.eh_proj.weight.data = head.eh_proj.weight.data.roll(WIDTH, 1)
        plain, _ = measure("no drafting", folder, prompts, "off")
        answers, right = measure("MTP head", folder, prompts, "ngram")
        same, wrong = measure("planted fault", write(model, head, pathlib.Path(work) / "wrong"), prompts, "ngram")
    if not plain == answers == same:
        sys.exit("the outputs differ")
    if right < 1 or wrong > right / 4:
        sys.exit("the acceptance rate is low, or the fault made no difference")
    print("the outputs are the same, and the fault is noticed")


if __name__ == "__main__":
    main()
