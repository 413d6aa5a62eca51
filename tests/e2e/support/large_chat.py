"""A chat model that is large enough for the default draft, as the files of a repository."""

import functools
import json
import math
import struct

from support import hub_mock

DRAFT = "HuggingFaceTB/SmolLM2-135M-Instruct"
CHATS = {"tokenizer_config.json": json.dumps({"chat_template": "{{ messages[0].content }}"}).encode()}


class Weights(bytes):
    def __repr__(self):  # The hub derives each commit from this.
        return f"{len(self)} bytes"


@functools.cache
def large_folder():
    """A chat model with 615 MiB of zeros."""
    width, inner, layers = 2048, 7776, 5
    shapes = {"embed_tokens": [256, width], "norm": [width]}
    for layer in range(layers):
        own = {"input_layernorm": [width], "post_attention_layernorm": [width], "mlp.down_proj": [width, inner]}
        own |= {f"self_attn.{name}_proj": [width, width] for name in "qkvo"}
        own |= {f"mlp.{name}_proj": [inner, width] for name in ("gate", "up")}
        shapes |= {f"layers.{layer}.{name}": shape for name, shape in own.items()}
    header, end = {}, 0
    for name, shape in shapes.items():
        header[f"model.{name}.weight"] = {"dtype": "BF16", "shape": shape, "data_offsets": [end, end := end + 2 * math.prod(shape)]}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    small = hub_mock.tiny_folder(hidden_size=width, intermediate_size=inner, num_hidden_layers=layers, num_attention_heads=16,
                                 num_key_value_heads=16, max_position_embeddings=32768)
    weights = Weights((struct.pack("<Q", len(text)) + text).ljust(8 + len(text) + end, b"\0"))
    return {name: small[name] for name in ("config.json", "tokenizer.json")} | CHATS | {"model.safetensors": weights}
