#!/usr/bin/env python3
"""Writes a tiny GGUF model that answers with given texts, so that tests of the API need no clever model.

The model knows only which token follows which. Each answer is cut into tokens that occur nowhere else, and the chat
template ends the prompt with a control token that begins the right answer.

usage: scripted_model.py MODEL.gguf ANSWERS.json [TEMPLATE_TEXT]

ANSWERS.json is an object. The first key that the last message contains chooses the answer; the key "" fits every message.
A key "tool: x" is for a message with the role "tool" that contains x. An answer may be a list of texts and control tokens,
such as [{"control": "[TOOL_CALLS]"}, "[...]"]. TEMPLATE_TEXT becomes a comment in the chat template; the server
recognises the family of the model from it, for example by "<tool_call>". Needs no packages.
"""
import array
import json
import random
import sys

from gguf_file import F32, I32, STRING, U32, field, file_bytes

WIDTH = 256
CONTEXT = 65536
NORMAL, CONTROL = 1, 3
TEMPLATE = """{#- FAMILY -#}
{%- for tool in tools or [] %}{{ 'tool ' ~ (tool | tojson) ~ '\\n' }}{% endfor -%}
{%- for m in messages %}{{ m.role ~ ': ' ~ m.content ~ '\\n' }}
{%- for call in m.tool_calls or [] %}{{ 'call ' ~ (call.function | tojson) ~ '\\n' }}{% endfor %}
{%- endfor -%}
{%- if add_generation_prompt %}{% set last = messages[-1] %}CHOICES{% endif -%}"""


def byte_alphabet():
    """How GPT-2's vocabularies spell each byte."""
    plain = [*range(33, 127), *range(161, 173), *range(174, 256)]
    others = iter(range(256, 512))
    return [chr(b) if b in plain else chr(next(others)) for b in range(256)]


ALPHABET = byte_alphabet()


def spelled(text):
    return "".join(ALPHABET[b] for b in text.encode())


def cut(text, used):
    """`text` in pieces of about four characters that are not in `used`; adds them to it."""
    pieces = []
    while text:
        size = 4
        while text[:size] in used and size < len(text):
            size += 1
        if len(text) - size < 8:
            size = len(text)
        while text[:size] in used or size == 1:  # The end of another answer, too: a longer piece differs.
            if not pieces:
                raise ValueError(f"two answers are the same, or too short: {text!r}")
            used.remove(pieces[-1])
            text = pieces.pop() + text
            size = len(text)
        used.add(text[:size])
        pieces.append(text[:size])
        text = text[size:]
    return pieces


class Script:
    """The vocabulary, and which token follows which."""

    def __init__(self, answers):
        self.tokens, self.kinds, self.next = list(ALPHABET), [NORMAL] * 256, {}
        self.end = self.add("<|end|>", CONTROL)
        used, choices = set(), []
        for number, (key, parts) in enumerate(answers.items()):
            last = self.add(f"<|answer {number}|>", CONTROL)
            choices.append((key, self.tokens[last]))
            for part in [parts] if isinstance(parts, str) else parts:
                if isinstance(part, dict):
                    pieces = [self.add(part["control"], CONTROL)]
                else:
                    pieces = [self.add(spelled(piece), NORMAL) for piece in cut(part, used)]
                for token in pieces:
                    self.next[last] = last = token
            self.next[last] = self.end
        self.choices = "".join(self.choice(*choice) for choice in choices)

    def add(self, text, kind):
        if text in self.tokens:
            raise ValueError(f"{text} may occur only once")
        self.tokens.append(text)
        self.kinds.append(kind)
        return len(self.tokens) - 1

    @staticmethod
    def choice(key, token):
        role, text = ("tool", key[6:]) if key.startswith("tool: ") else ("user", key)
        return (f"{{%- if not done and (last.role == 'tool') == {role == 'tool'} and {json.dumps(text)} in last.content -%}}"
                f"{{%- set done = true -%}}{token}{{%- endif -%}}")

    def matrices(self):
        """Embeddings, and the head that finds the next token: its row is the embedding of the token before."""
        source = random.Random(1)
        embeddings = [[source.choice((-1.0, 1.0)) for _ in range(WIDTH)] for _ in self.tokens]
        head = [[0.0] * WIDTH for _ in self.tokens]
        for token, following in self.next.items():
            head[following] = [a + 0.4 * b for a, b in zip(head[following], embeddings[token])]
        return embeddings, head


def write(path, answers, template_text="", more_fields=()):
    """Writes the model. `answers` and `template_text` are described above, `more_fields` are results of field()."""
    script = Script(answers)
    template = TEMPLATE.replace("FAMILY", template_text).replace("CHOICES", "{%- set done = false -%}" + script.choices)
    fields = [
        field("general.architecture", STRING, "llama"), field("general.name", STRING, "scripted"),
        field("llama.context_length", U32, CONTEXT), field("llama.embedding_length", U32, WIDTH),
        field("llama.block_count", U32, 1), field("llama.feed_forward_length", U32, 32),
        field("llama.attention.head_count", U32, 4), field("llama.attention.head_count_kv", U32, 1),
        field("llama.attention.layer_norm_rms_epsilon", F32, 1e-5), field("llama.rope.dimension_count", U32, 64),
        field("tokenizer.ggml.model", STRING, "gpt2"), field("tokenizer.ggml.pre", STRING, "gpt-2"),
        field("tokenizer.ggml.tokens", STRING, script.tokens), field("tokenizer.ggml.token_type", I32, script.kinds),
        field("tokenizer.ggml.merges", STRING, []), field("tokenizer.ggml.eos_token_id", U32, script.end),
        field("tokenizer.chat_template", STRING, template), *more_fields]
    embeddings, head = script.matrices()
    vocabulary = len(script.tokens)
    ones = [[1.0] * WIDTH]
    zeros = {"attn_q": (WIDTH, WIDTH), "attn_k": (64, WIDTH), "attn_v": (64, WIDTH), "attn_output": (WIDTH, WIDTH),
             "ffn_gate": (32, WIDTH), "ffn_up": (32, WIDTH), "ffn_down": (WIDTH, 32)}
    tensors = [("token_embd.weight", (vocabulary, WIDTH), embeddings), ("output.weight", (vocabulary, WIDTH), head),
               ("output_norm.weight", (WIDTH,), ones), ("blk.0.attn_norm.weight", (WIDTH,), ones),
               ("blk.0.ffn_norm.weight", (WIDTH,), ones)]
    tensors += [(f"blk.0.{name}.weight", shape, [[0.0] * (shape[0] * shape[1])]) for name, shape in zeros.items()]
    write_file(path, fields, tensors)


def write_file(path, fields, tensors):
    """Writes a GGUF file. A tensor is its name, its shape with the rows first, and rows of floats."""
    with open(path, "wb") as file:
        file.write(file_bytes(fields, {name: (shape[::-1], 0, b"".join(array.array("f", row).tobytes() for row in rows))
                                       for name, shape, rows in tensors}))


def main():
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    with open(sys.argv[2], encoding="utf-8") as file:
        write(sys.argv[1], json.load(file), *sys.argv[3:])


if __name__ == "__main__":
    main()
