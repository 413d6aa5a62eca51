"""Tiny vision models of several families, and a looped one for text, for together.py."""

import json
import re

from support.models import adapter_folder, family_folder, image_folder
import hybrid_model

FAMILIES = {"dense": "qwen3_vl", "window": "gemma3", "recurrent": "qwen3_5", "gemma4": "gemma4", "sparse": "qwen4_exp"}
# The invocations of each model's adapters. One moves with every turn, and one may stay before images.
ADAPTERS = {"plain": "", "chat": "assistant\n", "word": "world"}
TEMPLATE = """{%- set ns = namespace(question=0) -%}
{%- for m in messages %}{% if m.role == 'user' %}{% set ns.question = loop.index0 %}{% endif %}{% endfor -%}
{%- for t in tools or [] %}{{ 'tool ' ~ t.function.name ~ '\\n' }}{% endfor -%}
{%- for m in messages %}{{ '<s>' ~ m.role ~ '\\n' }}
{%- if m.reasoning_content and loop.index0 > ns.question %}{{ '<think>' ~ m.reasoning_content ~ '</think>' }}{% endif %}
{%- if m.content is string %}{{ m.content }}{% else %}{% for p in m.content or [] %}
{%- if p.type == 'image' %}PICTURE{% else %}{{ p.text }}{% endif %}{% endfor %}{% endif %}
{%- for c in m.tool_calls or [] %}
{{- '<tool_call>\\n{"name": "' ~ c.function.name ~ '", "arguments": ' ~ (c.function.arguments | tojson) ~ '}\\n</tool_call>' }}
{%- endfor %}{{ '</s>\\n' }}{% endfor -%}
{%- if add_generation_prompt %}{{ '<s>assistant\\n' }}{% if enable_thinking %}<think>{% endif %}{% endif -%}"""


def write_models(folder):
    """A byte is a token. The recurrent model has a draft head, and Gemma 4 has an assistant."""
    shown = [*range(33, 127), *range(161, 173), *range(174, 256)]
    hidden = [b for b in range(256) if b not in shown]
    letters = [chr(b) if b in shown else chr(256 + hidden.index(b)) for b in range(256)]
    folder.mkdir(parents=True, exist_ok=True)
    hybrid_model.write(str(folder / "looped"), "inkling2_loop", TEMPLATE)
    for kind, text in ADAPTERS.items():
        adapter_folder.write_gguf_adapter(folder / f"looped-{kind}", folder / "looped", ["attn_q", "attn_output"], text.encode())
    for name, source in [*FAMILIES.items(), ("assistant", "gemma4")]:
        family = image_folder.load(source)
        if name in ("recurrent", "assistant"):
            head = json.loads((family_folder.GOLDEN.parent / "heads" / f"{source}.json").read_text())
            family["tensors"] = head["tensors"] + (family["tensors"] if name == "recurrent" else [])
            family["config"]["text_config"]["mtp_num_hidden_layers"] = 1
            if name == "assistant":
                family["config"] = head["config"]
        special = ["<pad>", "<s>", "</s>", *family["special"]]
        tokens = [*special, "<think>", "</think>", "ĊĊ", *letters]
        family["config"]["text_config"] |= {"vocab_size": len(tokens), "max_position_embeddings": 65536}
        for entry in family["tensors"]:
            if entry[0].endswith("embed_tokens.weight"):
                entry[2][0], entry[-1] = len(tokens), entry[-1] - 1
        tensors = family_folder.tensors_of(family)
        for key, (shape, data) in tensors.items():
            if key.endswith("embed_tokens.weight"):  # Bytes beyond ASCII become rare.
                tensors[key] = shape, data[:-256 * shape[1]] + bytes(256 * shape[1])
        marker = re.search(r"'image' %}(.*?){% else", family["files"]["chat_template.jinja"])[1]
        tokenizer = {"added_tokens": [{"id": i, "content": text, "special": text in special} for i, text in enumerate(tokens[:len(special) + 2])],
                     "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": False},
                     "model": {"type": "BPE", "vocab": {text: i for i, text in enumerate(tokens)}, "merges": ["Ċ Ċ"]}}
        files = {"config.json": family["config"], "tokenizer.json": tokenizer, "chat_template.jinja": TEMPLATE.replace("PICTURE", marker)}
        (folder / name).mkdir(parents=True, exist_ok=True)
        for file, content in (family["files"] | files).items():
            (folder / name / file).write_text(content if isinstance(content, str) else json.dumps(content))
        (folder / name / "model.safetensors").write_bytes(family_folder.safetensors(tensors))
        for kind, text in ADAPTERS.items() if name in FAMILIES else ():
            invocation = [tokens.index(letters[byte]) for byte in text.encode()]
            adapter_folder.write_random_adapter(folder / f"{name}-{kind}", folder / name, alora_invocation_tokens=invocation)
