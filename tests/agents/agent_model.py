"""A tiny hybrid model that reasons, and then gives the answer that a logit bias chooses.

It has SmolLM2's vocabulary, because agents estimate token counts from the length of a text. Like the templates of
released reasoning models, its template drops the reasoning before the user's last message.
"""

import functools
import math

import gguf_file
import hybrid_model
from cli_harness import SMOLLM2, need
from hybrid_model import HEADS, KEY_DIM, TAPS, WIDTH
from scripted_model import F32, NORMAL, STRING, U32, spelled, write_file

PIECES = 4  # The tokens of each answer.
USER_DEFINED = 4
TAGS = ["<think>", "</think>"]
REASONING = "The next step follows from the last result.\n"
TEMPLATE = r"""
{%- set asked = namespace(at=0) %}
{%- for m in messages %}{% if m.role == 'user' %}{% set asked.at = loop.index %}{% endif %}{% endfor %}
{%- for tool in tools or [] %}{{ 'tool ' ~ tool | tojson ~ '\n' }}{% endfor %}
{%- for m in messages %}
  {%- if m.role == 'system' and not loop.first %}{{ raise_exception('Only the first message may have the role system.') }}{% endif %}
  {{- '<|im_start|>' ~ m.role ~ '\n' }}
  {%- if m.role == 'assistant' and loop.index > asked.at %}
    {{- '<think>\n' ~ (m.reasoning_content or '') | trim ~ '\n</think>\n\n' }}
  {%- endif %}
  {{- m.content or '' }}
  {%- for call in m.tool_calls or [] %}{{ '<tool_call>\n' ~ call.function | tojson ~ '\n</tool_call>' }}{% endfor %}
  {{- '<|im_end|>\n' }}
{%- endfor %}
{%- if add_generation_prompt %}{{ '<|im_start|>assistant\n<think>\n' }}{% endif %}"""


def write(path, answers):
    """Writes the model. Returns the logit bias for each key of `answers`."""
    need(SMOLLM2)
    keys = {key: value for key, value in gguf_file.read(SMOLLM2)[0].items() if key.startswith("tokenizer.ggml.")}
    tokens, kinds = keys["tokenizer.ggml.tokens"][1][1], keys["tokenizer.ggml.token_type"][1][1]
    places = {tokens.index("<|im_end|>"): 3 + PIECES}  # In a reply, from 1. All other tokens have place 0.

    @functools.cache
    def add(text, place):
        places[len(tokens)] = place
        tokens.append(spelled(text))
        kinds.append(USER_DEFINED if text in TAGS else NORMAL)
        return len(tokens) - 1

    for place, text in enumerate([TAGS[0], REASONING, TAGS[1]]):
        add(text, place)
    biases = {name: {add(text[len(text) * i // PIECES:len(text) * (i + 1) // PIECES], 3 + i): 50 for i in range(PIECES)}
              for name, text in answers.items()}

    # All layers add zero. A token's embedding is its place, and the head favours the tokens of the next place.
    unit = {place: [20.0 * (i == place) for i in range(WIDTH)] for place in range(-1, WIDTH)}
    tensors = [(f"{name}.weight", (len(tokens), WIDTH), [unit[places.get(token, 0) - back] for token in range(len(tokens))])
               for name, back in (("token_embd", 0), ("output", 1))]
    shapes = {"output_norm.weight": (WIDTH,)}
    for layer, attends in enumerate((False, True)):
        shapes |= {f"blk.{layer}.{name}": shape for name, shape in hybrid_model.layer_shapes("qwen35", attends, HEADS, KEY_DIM).items()}
    tensors += [(name, shape, [[float("norm" in name)] * math.prod(shape)]) for name, shape in shapes.items()]
    sizes = {"context_length": 262144, "embedding_length": WIDTH, "feed_forward_length": WIDTH, "block_count": 2,
             "attention.head_count": HEADS, "attention.head_count_kv": HEADS, "full_attention_interval": 2, "ssm.conv_kernel": TAPS,
             "ssm.state_size": KEY_DIM, "ssm.group_count": 1, "ssm.inner_size": HEADS * KEY_DIM, "ssm.time_step_rank": HEADS}
    keys |= {f"qwen35.{key}": [U32, size] for key, size in sizes.items()}
    keys |= {"general.architecture": [STRING, "qwen35"], "qwen35.attention.layer_norm_rms_epsilon": [F32, 1e-5],
             "tokenizer.chat_template": [STRING, TEMPLATE]}
    write_file(path, keys, tensors)
    return biases
