"""A tiny model that thinks THOUGHTS and then says ANSWER, in each form that models have for their thoughts.

It knows only which token follows which. If a bias forbids the closing marker, it thinks for ever. After ';' it takes up its
thoughts, after '#' it repeats 'é' byte by byte, and after any other byte it answers.
"""

import collections

from scripted_model import ALPHABET, CONTROL, F32, I32, NORMAL, STRING, U32, field, spelled, write_file

WIDTH = 64
THOUGHT_TOKENS, ANSWER_TOKENS = ["First ", "add ", "both.\n", "Check: ", "it fits."], ["The sum ", "is nine."]
THOUGHTS, ANSWER = "".join(THOUGHT_TOKENS), "".join(ANSWER_TOKENS)
CONTROLS = ["<|from|>", "<|reply|>", "<|over|>", "[THINK]", "[/THINK]", "<|channel>", "<channel|>", "<|mind|>", "<|more|>", "<|say|>",
            "<|work|>"]
TAGS = ["<think>", "</think>"]
USER_DEFINED = 4

TURNS = """{%- for tool in tools or [] %}{{ 'tool ' ~ tool | tojson ~ '\\n' }}{% endfor -%}
{%- for m in messages %}<|from|>{{ m.role }}{% if m.role != 'assistant' %}{{ '\\n' ~ m.content }}{% else %}PAST{% endif %}<|over|>{% endfor -%}
{%- if add_generation_prompt %}<|from|>assistantNEW{% endif -%}"""
# As Qwen3's template does, it splits the content and tidies both parts.
TIDY = """<|reply|>{% set parts = m.content.split('</think>') %}
{{- '<think>\\n' ~ (m.reasoning_content or (parts[0].replace('<think>', '') if parts | length > 1 else '')) | trim ~ '\\n</think>\\n\\n' }}
{{- parts[-1] | trim }}"""
CHANNELS = """{% if m.reasoning_content %}<|mind|>{{ m.reasoning_content }}<|more|><|from|>assistant{% endif %}
{%- for call in m.tool_calls or [] %} for={{ call.function.name }}<|work|>{{ call.function.arguments | tojson }}
{%- else %}<|say|>{{ m.content }}{% endfor %}"""

# `past` and `new` complete the template. The model writes `opening` behind the prompt's last token `start`, and `closing` behind its thoughts.
Form = collections.namedtuple("Form", "past new start opening closing")
FORMS = {
    "tags": Form(TIDY, "<|reply|>{{ '<think></think>\\n' if enable_thinking is false }}", "<|reply|>", ["<think>"], ["</think>", "\n\n"]),
    "opened by the template": Form("<|reply|>{{ m.content.split('</think>')[-1] }}", "<|reply|><think>", "<think>", [], ["</think>", "\n\n"]),
    "control tokens": Form("<|reply|>{{ m.content | trim }}{# [/THINK] #}", "<|reply|>", "<|reply|>", ["[THINK]"], ["[/THINK]"]),
    "a named channel": Form("<|reply|>{{ m.content.split('<channel|>')[-1] }}", "<|reply|>", "<|reply|>", ["<|channel>", "thought\n"],
                            ["<channel|>"]),
    "messages": Form(CHANNELS, "", "t", ["<|mind|>"], ["<|more|>", "<|from|>", "assistant", "<|say|>"]),
}
WORDS = [*THOUGHT_TOKENS, *ANSWER_TOKENS, "\n\n", "thought\n", "assistant"]
TOKENS = [*ALPHABET, *CONTROLS, *TAGS, *map(spelled, WORDS)]


def token_of(text):
    return text if isinstance(text, int) else TOKENS.index(spelled(text))


def write(path, form):
    chain = [form.start, *form.opening, *THOUGHT_TOKENS, *form.closing, *ANSWER_TOKENS, "<|over|>"]
    steps = [(a, b, 10.0) for a, b in [*zip(chain, chain[1:]), (";", THOUGHT_TOKENS[0]), ("#", 0xC3), (0xC3, 0xA9), (0xA9, 0xC3)]]
    steps.append((THOUGHT_TOKENS[-1], THOUGHT_TOKENS[0], 5.0))
    places = {token: 1 + i for i, token in enumerate(dict.fromkeys(token_of(before) for before, _, _ in steps))}
    embeddings = [[float(i == places.get(token, 0)) for i in range(WIDTH)] for token in range(len(TOKENS))]
    head = [[0.0] * WIDTH for _ in TOKENS]
    head[token_of(ANSWER_TOKENS[0])][0] = 10.0
    for before, after, weight in steps:
        head[token_of(after)][places[token_of(before)]] = weight
    kinds = [NORMAL] * 256 + [CONTROL] * len(CONTROLS) + [USER_DEFINED] * len(TAGS) + [NORMAL] * len(WORDS)
    sizes = {"context_length": 1024, "embedding_length": WIDTH, "block_count": 1, "feed_forward_length": WIDTH,
             "attention.head_count": 1, "attention.head_count_kv": 1}
    fields = [field("general.architecture", STRING, "llama"), *(field(f"llama.{key}", U32, size) for key, size in sizes.items()),
              field("llama.attention.layer_norm_rms_epsilon", F32, 1e-5), field("tokenizer.ggml.model", STRING, "gpt2"),
              field("tokenizer.ggml.pre", STRING, "gpt-2"), field("tokenizer.ggml.tokens", STRING, TOKENS),
              field("tokenizer.ggml.token_type", I32, kinds), field("tokenizer.ggml.merges", STRING, []),
              field("tokenizer.ggml.eos_token_id", U32, token_of("<|over|>")),
              field("tokenizer.chat_template", STRING, TURNS.replace("PAST", form.past).replace("NEW", form.new))]
    tensors = [("token_embd.weight", (len(TOKENS), WIDTH), embeddings), ("output.weight", (len(TOKENS), WIDTH), head)]
    tensors += [(f"{name}_norm.weight", (WIDTH,), [[1.0] * WIDTH]) for name in ("output", "blk.0.attn", "blk.0.ffn")]
    tensors += [(f"blk.0.{name}.weight", (WIDTH, WIDTH), [[0.0] * WIDTH * WIDTH])
                for name in "attn_q attn_k attn_v attn_output ffn_gate ffn_up ffn_down".split()]
    write_file(path, fields, tensors)
