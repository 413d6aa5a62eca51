"""A random model with one prompt in all protocols, and requests for it."""

import os
import random
import tempfile

from server_harness import Server
from scripted_model import ALPHABET, F32, I32, STRING, U32, field, write_file

CHAT, COMPLETIONS, RESPONSES, MESSAGES = "/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages"
PATHS = (CHAT, COMPLETIONS, RESPONSES, MESSAGES)
TEXT = "Where is the harbour?"
QWEN = ["<|fim_prefix|>", "<|fim_suffix|>", "<|fim_middle|>", "<|repo_name|>", "<|file_sep|>"]
WORK = tempfile.TemporaryDirectory()


def model(*more, marks=QWEN, context=256):
    """A random model whose tokens are bytes and `marks`. It answers with small letters, and never ends by itself.

    Its chat template writes only the texts of the messages, so all protocols have the same prompt."""
    width, tokens = 64, [*ALPHABET, "<|end|>", *marks]
    source = random.Random(1)

    def matrix(rows, scale=0.15):
        return [[source.gauss(0, scale) for _ in range(width)] for _ in range(rows)]

    embeddings, letters, layer = matrix(256), matrix(26, 0.25), matrix(7 * width)
    embeddings += matrix(len(tokens) - 256)
    head = [[0.0] * width] * len(tokens)
    head[97:123] = [[2.0, *row[1:]] for row in letters]
    for row in embeddings:
        row[0] = 2.0
    tensors = [("token_embd.weight", (len(tokens), width), embeddings), ("output.weight", (len(tokens), width), head)]
    gains = [[1.5] + [4.0] * (width - 1)]
    tensors += [("output_norm.weight", (width,), gains)]
    tensors += [(f"blk.0.{name}_norm.weight", (width,), [[0.0] + [2.0] * (width - 1)]) for name in ("attn", "ffn")]
    for i, name in enumerate("attn_q attn_k attn_v attn_output ffn_gate ffn_up ffn_down".split()):
        tensors.append((f"blk.0.{name}.weight", (width, width), [[0.0] * width, *layer[i * width + 1:(i + 1) * width]]))
    sizes = {"context_length": context, "embedding_length": width, "feed_forward_length": width, "block_count": 1,
             "attention.head_count": 1}
    fields = [field("general.architecture", STRING, "llama"), *(field(f"llama.{key}", U32, n) for key, n in sizes.items()),
              field("llama.attention.layer_norm_rms_epsilon", F32, 1e-5), field("tokenizer.ggml.model", STRING, "gpt2"),
              field("tokenizer.ggml.pre", STRING, "gpt-2"), field("tokenizer.ggml.tokens", STRING, tokens),
              field("tokenizer.ggml.token_type", I32, [1] * 256 + [3] * (len(tokens) - 256)),
              field("tokenizer.ggml.merges", STRING, []), field("tokenizer.ggml.eos_token_id", U32, 256),
              field("tokenizer.chat_template", STRING, "{% for m in messages %}{{ m.content }}{% endfor %}"), *more]
    path = os.path.join(tempfile.mkdtemp(dir=WORK.name), "random.gguf")
    write_file(path, fields, tensors)
    return path


def serve(path, *options):
    return Server(path, "--threads", 1, "--kv-memory", "16M", "--kv-disk", "off", *options)


def body_of(path, asked=TEXT, **fields):
    prompt = {COMPLETIONS: {"prompt": asked}, RESPONSES: {"input": asked}}.get(path, {"messages": [{"role": "user", "content": asked}]})
    return {**prompt, "max_output_tokens" if path == RESPONSES else "max_tokens": 60, "seed": 3, **fields}


def text_in(path, reply):
    if path == RESPONSES:
        return reply["output"][-1]["content"][0]["text"]
    if path == MESSAGES:
        return reply["content"][0]["text"]
    return reply["choices"][0]["text"] if path == COMPLETIONS else reply["choices"][0]["message"]["content"]


def ignored_in(reply):
    return [each["field"] for each in reply["kvasir"].get("ignored_fields", [])]
