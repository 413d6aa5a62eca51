#!/usr/bin/env python3
"""Writes a tiny random GGUF model with recurrent layers, for tests of states that need a real runner.

Its tokens are the 256 bytes and the two marks of ChatML, and a greedy answer never ends by itself. Some heads remember
a long text, so a wrong state changes the logits. The weights are the same on every machine. Needs no packages.

usage: hybrid_model.py MODEL.gguf qwen35|lfm2|granitehybrid|qwen4exp|inkling2_loop
"""
import functools
import math
import random
import sys
from typing import Any

from gguf_file import F32, I32, STRING, U32, field
from scripted_model import ALPHABET, CONTROL, NORMAL, write_file

# The delta rule, short convolutions, Mamba-2, n-grams, and a loop of layers that keep both KV and states.
ARCHITECTURES = ("qwen35", "lfm2", "granitehybrid", "qwen4exp", "inkling2_loop")
WIDTH, HEADS, HEAD_DIM, KEY_DIM, TAPS = 64, 2, 32, 32, 4
ATTENDS = (False, True, False)
MARKS = ["<|im_start|>", "<|im_end|>"]
TEMPLATE = ("{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
            "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}")

Shapes = dict[str, tuple[int, ...]]


def recurrent_shapes(architecture: str, heads: int, size: int) -> Shapes:
    if architecture == "lfm2":
        return {"shortconv.in_proj.weight": (3 * WIDTH, WIDTH), "shortconv.conv.weight": (WIDTH, TAPS),
                "shortconv.out_proj.weight": (WIDTH, WIDTH)}
    inner, channels = heads * size, (heads + 2) * size
    shapes: Shapes = {"ssm_conv1d.weight": (channels, TAPS), "ssm_dt.bias": (heads,), "ssm_out.weight": (WIDTH, inner)}
    if architecture == "qwen35":
        return shapes | {"attn_qkv.weight": (channels, WIDTH), "attn_gate.weight": (inner, WIDTH), "ssm_a": (heads,),
                         "ssm_alpha.weight": (heads, WIDTH), "ssm_beta.weight": (heads, WIDTH),
                         "ssm_norm.weight": (size,)}
    return shapes | {"ssm_in.weight": (inner + channels + heads, WIDTH), "ssm_a": (heads, 1), "ssm_d": (heads, 1),
                     "ssm_norm.weight": (inner,)}


def layer_shapes(architecture: str, attends: bool, heads: int, size: int) -> Shapes:
    second_norm = "post_attention_norm" if architecture == "qwen35" else "ffn_norm"
    shapes: Shapes = {"attn_norm.weight": (WIDTH,), f"{second_norm}.weight": (WIDTH,)}
    shapes |= {f"ffn_{name}.weight": (WIDTH, WIDTH) for name in ("gate", "up", "down")}
    if not attends:
        return shapes | recurrent_shapes(architecture, heads, size)
    shapes |= {f"attn_{name}.weight": (WIDTH, WIDTH) for name in ("q", "k", "v", "output")}
    if architecture != "granitehybrid":
        shapes |= {"attn_q_norm.weight": (HEAD_DIM,), "attn_k_norm.weight": (HEAD_DIM,)}
    if architecture == "qwen35":
        shapes["attn_q.weight"] = (2 * WIDTH, WIDTH)  # With the gate.
    return shapes


@functools.cache
def values_of(name: str, shape: tuple[int, ...]) -> list[float]:
    count = math.prod(shape)
    if name.endswith("ssm_a"):
        return [-0.001, -0.3] * (count // 2)
    if "norm" in name:
        return [1.0] * count
    source, scale = random.Random(name), math.sqrt(12 / shape[-1])
    values = [(source.random() - 0.5) * scale for _ in range(count)]
    if name == "output.weight":  # Only printable ASCII has logits other than 0, so answers are text.
        return [3 * value if 32 <= i // WIDTH < 127 else 0.0 for i, value in enumerate(values)]
    return values


def write(path: str, architecture: str, template: str = TEMPLATE, large_states: bool = False, more_keys: dict[str, Any] | None = None) -> None:
    """With `large_states`, a state is as large as the KV of about 2,000 tokens, as in released models."""
    if architecture == "inkling2_loop":
        write_inkling(path, template, 1024 if large_states else 48)
        return
    heads, head_size = (4, 128) if large_states else (HEADS, KEY_DIM)
    sizes: dict[str, Any] = {
        "block_count": len(ATTENDS),
        "attention.head_count": HEADS, "attention.head_count_kv": [HEADS * attends for attends in ATTENDS], **(more_keys or {})}
    if architecture == "lfm2":
        sizes["shortconv.l_cache"] = TAPS
    else:
        sizes |= {"ssm.conv_kernel": TAPS, "ssm.state_size": head_size, "ssm.group_count": 1,
                  "ssm.inner_size": heads * head_size, "ssm.time_step_rank": heads}
    if architecture.startswith("qwen"):
        sizes |= {"attention.head_count_kv": HEADS, "full_attention_interval": 2}
    if architecture == "qwen4exp":
        write_qwen4(path, template, sizes, [layer_shapes("qwen35", each, heads, head_size) for each in ATTENDS])
        return
    write_layers(path, architecture, template, sizes, [layer_shapes(architecture, each, heads, head_size) for each in ATTENDS])


def write_qwen4(path: str, template: str, sizes: dict[str, Any], layers: list[Shapes]) -> None:
    """Gives the layers of Qwen3.5 two streams, attention to 16 groups of tokens, and an n-gram table."""
    def mixer(name: str) -> Shapes:
        return {f"{name}_norm.weight": (2 * WIDTH,), f"{name}_down.weight": (32, 2 * WIDTH), f"{name}_up.weight": (2 * WIDTH, 32)}

    for layer in layers:
        del layer["attn_norm.weight"], layer["post_attention_norm.weight"]
        for name in ("hc_attn", "hc_ffn"):
            layer.update(mixer(name) | {f"{name}_inject.weight": (2, 2 * WIDTH)})
    layers[1] |= {"indexer.q_proj.weight": (2 * HEAD_DIM, WIDTH), "indexer.k_proj.weight": (HEAD_DIM, WIDTH),
                  "indexer.q_norm.weight": (HEAD_DIM,), "indexer.k_norm.weight": (HEAD_DIM,)}
    layers[0] |= {f"ple_norm_{name}.weight": (2 * WIDTH,) for name in ("key", "query", "conv")}
    layers[0] |= {"ple_key.weight": (2 * WIDTH, 64), "ple_value.weight": (WIDTH, 64), "ple_conv1d.weight": (2 * WIDTH, TAPS)}
    write_layers(path, "qwen4exp", template, sizes | {
        "hyper_connection.count": 2, "hyper_connection.low_rank": 32, "attention.compress_ratios": [0, 4, 0],
        "attention.indexer.head_count": 2, "attention.indexer.key_length": HEAD_DIM, "attention.indexer.top_k": 64,
        "ple.layers": [0], "ple.ngram_size": 3, "ple.heads_per_ngram": 1, "ple.conv_kernel": TAPS, "ple.eos_token_id": 257,
        "ple.layer_multipliers": [3**19, 5**13, 7**11], "ple.head_offsets": [0, 101], "ple.head_vocab_sizes": [101, 103],
        "embedding_length_per_layer_input": 32}, layers, mixer("output_hc") | {"per_layer_token_embd.weight": (204, 32)})


def write_inkling(path: str, template: str, window: int) -> None:
    """Two layers with a window, and one without between them. The last two run twice."""
    def layer(index: int) -> Shapes:
        shapes: Shapes = {f"attn_{name}": (WIDTH, WIDTH) for name in ("q", "k", "v", "gate", "output")}
        shapes |= {f"{name}_conv": (WIDTH, TAPS) for name in ("attn_k", "attn_v", "attn_post", "ffn_post")}
        shapes |= {"attn_rel": (HEADS * 16, WIDTH), "attn_rel_bias": (window, 16), "attn_rel_clip": (HEADS, 16),
                   "attn_q_clip": (HEADS, HEAD_DIM), "attn_sink_proj": (HEADS, WIDTH), "ffn_res_query": (WIDTH,), "ffn_norm": (WIDTH,),
                   "ffn_gate_inp": (4, WIDTH), "ffn_gate_up_exps": (4 * 64, WIDTH), "ffn_down_exps": (4 * WIDTH, 32)}
        if index == 1:
            shapes |= {f"attn_{name}_inp_norm": (WIDTH,) for name in "qkv"}
            shapes |= {f"attn_{name}_conv_proj": (HEADS * TAPS, WIDTH) for name in "kv"}
        else:
            shapes["attn_norm"] = (WIDTH,)
        if index > 0:
            shapes |= {"attn_res_query": (3 if index == 1 else 1, WIDTH), "loop_msg_query": (4, WIDTH)}
            shapes |= {f"loop_{reader}_ctrl_{name}": (32, 2 * WIDTH) if name == "down" else (WIDTH, 32)
                       for reader in ("q", "k", "v", "ffn") for name in ("down", "gain", "forget")}
        return {f"{name}.weight": shape for name, shape in shapes.items()} | {"exp_probs_b.bias": (4,)}

    write_layers(path, "inkling2_loop", template, {
        "block_count": 3, "attention.head_count": HEADS, "attention.sliding_window": window, "attention.sliding_window_pattern": 2,
        "attention.relative_length": 16, "attention.relative_extent": window, "attention.qk_clip": 4.0, "attention.relative_clip": 1.0,
        "attention.log_scale_floor": 100, "attention.log_scale_alpha": 0.5, "shortconv.l_cache": TAPS, "attn_res.block_size": 1,
        "activation.situ_beta": 4.0, "activation.situ_linear_beta": 25.0, "final_logit_softcapping": 30.0, "expert_count": 4,
        "expert_used_count": 2, "expert_feed_forward_length": 32, "expert_weights_scale": 2.0, "loop.start": 1, "loop.end": 3,
        "loop.count": 2, "loop.gate_rank": 32,
    }, [layer(i) for i in range(3)], {f"{name}.weight": (WIDTH,) for name in ("token_embd_norm", "output_norm", "output_res_query")})


def write_layers(path: str, architecture: str, template: str, sizes: dict[str, Any], layers: list[Shapes],
                 instead_of_last_norm: Shapes | None = None) -> None:
    tokens = ALPHABET + MARKS
    sizes = {"context_length": 65536, "embedding_length": WIDTH, "feed_forward_length": WIDTH} | sizes
    fields = [field(f"{architecture}.{key}", F32 if isinstance(size, float) else U32, size) for key, size in sizes.items()] + [
        field(f"{architecture}.attention.layer_norm_rms_epsilon", F32, 1e-5),
        field("general.architecture", STRING, architecture), field("general.name", STRING, "hybrid"),
        field("tokenizer.ggml.model", STRING, "gpt2"), field("tokenizer.ggml.pre", STRING, "gpt-2"),
        field("tokenizer.ggml.tokens", STRING, tokens), field("tokenizer.ggml.merges", STRING, []),
        field("tokenizer.ggml.token_type", I32, [NORMAL] * len(ALPHABET) + [CONTROL] * len(MARKS)),
        field("tokenizer.ggml.eos_token_id", U32, len(tokens) - 1), field("tokenizer.chat_template", STRING, template)]
    last_norm = "token_embd_norm" if architecture == "lfm2" else "output_norm"
    shapes: Shapes = {"token_embd.weight": (len(tokens), WIDTH), "output.weight": (len(tokens), WIDTH)}
    shapes |= instead_of_last_norm or {f"{last_norm}.weight": (WIDTH,)}
    for layer, of_layer in enumerate(layers):
        shapes |= {f"blk.{layer}.{name}": shape for name, shape in of_layer.items()}
    write_file(path, fields, [(name, shape, [values_of(name, shape)]) for name, shape in shapes.items()])


def write_dense(path: str, layer_count: int = 1) -> None:
    """A Qwen3 instead, with only the attention layer of the hybrids."""
    sizes = {"block_count": layer_count, "attention.head_count": HEADS, "attention.head_count_kv": HEADS}
    write_layers(path, "qwen3", TEMPLATE, sizes, [layer_shapes("qwen3", True, HEADS, KEY_DIM)] * layer_count)


def write_windows(path: str) -> None:
    """A Gemma 3 instead: five layers with a window of 256 tokens and one without, each with one head of 64."""
    sizes = {"block_count": 6, "attention.head_count": 1, "attention.head_count_kv": 1, "attention.sliding_window": 256}
    layer: Shapes = {f"{name}_norm.weight": (WIDTH,) for name in ("attn", "attn_q", "attn_k", "post_attention", "ffn", "post_ffw")}
    layer |= {f"{name}.weight": (WIDTH, WIDTH)
              for name in ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down")}
    write_layers(path, "gemma3", TEMPLATE, sizes, [layer] * 6)


def main() -> None:
    if len(sys.argv) != 3 or sys.argv[2] not in ARCHITECTURES:
        sys.exit(__doc__)
    write(sys.argv[1], sys.argv[2])


if __name__ == "__main__":
    main()
