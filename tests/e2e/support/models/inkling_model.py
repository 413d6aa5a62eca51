"""A tiny model that answers in the form of Inkling 2. The last character of the prompt's last message chooses the answer.

Every message begins with the same token, so the model must know more than its last one. A short convolution, as in LFM2, gives it four.
"""

import hashlib
import json
import os
import pathlib

from cli_harness import ROOT
from support.models.released_files import TABLE
from hybrid_model import layer_shapes
from scripted_model import ALPHABET, CONTROL, F32, I32, NORMAL, STRING, U32, field, spelled, write_file

RELEASED = json.loads(TABLE.read_text())["Inkling-2-Mini"]
CONTROLS = list(RELEASED["tokens"].values())
BEGIN, END, EOS = "<|message_model|>", "<|end_message|>", "<|content_model_end_sampling|>"
THINK, TEXT, CALL = "<|content_thinking|>", "<|content_text|>", "<|content_invoke_tool_json|>"
# The messages of each answer. Each string is one token.
ANSWERS = {
    "?": [[THINK, "Add ", "both."], [TEXT, "It is ", "nine."]],
    "!": [[THINK, "Look it up."], [TEXT, "One moment."], ["visit", CALL, '{"name":"visit","args":', '{"by":"ship","city":"Oslo"}}'],
          ["rest", CALL, '{"name":"rest","args":{}}']],
    ":": [[THINK, "In JSON."], [TEXT, '{"city":"Rome"}']],
    ";": [["vis", "it", CALL, '{"name": "visit", "args": {"city": "Rome"} }'], [CALL, '{"name":"rest", "args":{}}']],
    ",": [["re", "st", CALL, '{"args": {"city": "Rome"}, "name": "visit"}'], [CALL, '{"args":{},"id":1,"name":"rest"}']],
}
WORDS = sorted({word for answer in ANSWERS.values() for message in answer for word in message} - set(CONTROLS))
TOKENS = [*ALPHABET, *CONTROLS, *map(spelled, WORDS)]
TAPS, PLACES = 4, 40
WIDTH = TAPS * PLACES
# What the published template does, added to the one of the unit tests.
HABITS = """{%- for m in messages if m.name and m.tool_calls %}{{ raise_exception('only tools have names') }}{% endfor -%}
{%- set levels = {'none': 0, 'low': 0.2, 'high': 0.9} -%}
<|message_system|><|content_text|>Thinking effort level: {{ levels[reasoning_effort or 'high'] }}<|end_message|>"""


def template():
    """The published template if KVASIR_TEST_TEMPLATES has it, and otherwise one of our own."""
    folder = os.environ.get("KVASIR_TEST_TEMPLATES")
    for path in pathlib.Path(folder).glob("*.jinja") if folder else []:
        if hashlib.sha256(path.read_bytes()).hexdigest() in RELEASED["templates"].values():
            return path.read_text()
    return HABITS + pathlib.Path(ROOT, "src/text/testdata/forms/messages.jinja").read_text()


def token_of(text):
    return TOKENS.index(spelled(text))


def rows(count, ones):
    """`ones(row)` are the columns that are not 0."""
    return [[float(column in ones(row)) for column in range(WIDTH)] for row in range(count)]


def write(path):
    """Part i of the stream names the token i places back. It votes for each token that follows it at that distance in an answer."""
    places, head = {}, [[0.0] * WIDTH for _ in TOKENS]
    for key, answer in ANSWERS.items():
        chain = list(map(token_of, [key, END, *(word for message in answer for word in (BEGIN, *message, END)), EOS]))
        for at in range(2, len(chain)):
            for back, token in enumerate(chain[at - 1::-1][:TAPS]):
                head[chain[at]][back * PLACES + places.setdefault(token, 1 + len(places))] = 2.0 ** (TAPS - back)
    tensors = {f"blk.{layer}.{name}": rows(WIDTH, lambda _: ()) if len(shape) == 2 else [[WIDTH**-0.5] * WIDTH]
               for layer in (0, 1) for name, shape in layer_shapes("lfm2", layer == 1, 0, 0).items()}
    tensors |= {
        "token_embd.weight": rows(len(TOKENS), lambda token: [places.get(token, 0)]),
        "blk.0.shortconv.in_proj.weight": rows(2 * WIDTH, lambda _: range(PLACES)) + rows(WIDTH, lambda row: [row % PLACES]),
        "blk.0.shortconv.conv.weight": [[float(0 < row // PLACES == TAPS - 1 - tap) for tap in range(TAPS)] for row in range(WIDTH)],
        "blk.0.shortconv.out_proj.weight": rows(WIDTH, lambda row: [row]),
        "token_embd_norm.weight": [[1.0] * WIDTH], "output.weight": head}
    sizes = {"context_length": 4096, "embedding_length": WIDTH, "block_count": 2, "feed_forward_length": WIDTH,
             "attention.head_count": 1, "attention.head_count_kv": [0, 1], "shortconv.l_cache": TAPS}
    fields = [field("general.architecture", STRING, "lfm2"), *(field(f"lfm2.{key}", U32, size) for key, size in sizes.items()),
              field("lfm2.attention.layer_norm_rms_epsilon", F32, 1e-6), field("tokenizer.ggml.model", STRING, "gpt2"),
              field("tokenizer.ggml.pre", STRING, "inkling2"), field("tokenizer.ggml.tokens", STRING, TOKENS),
              field("tokenizer.ggml.token_type", I32, [CONTROL if token in CONTROLS else NORMAL for token in TOKENS]),
              field("tokenizer.ggml.merges", STRING, []), field("tokenizer.ggml.eos_token_id", U32, token_of(EOS)),
              field("tokenizer.chat_template", STRING, template())]
    write_file(path, fields, [(name, (len(m), len(m[0])) if len(m) > 1 else (WIDTH,), m) for name, m in tensors.items()])
