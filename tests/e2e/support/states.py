"""Chats with a model that has recurrent layers."""

import random


def text(seed, tokens):
    return "".join(random.Random(seed).choices("abcdefghijklmnopqrstuvwxyz  ", k=tokens))


def message(role, content):
    return {"role": role, "content": content}


def cached(reply):
    return reply["usage"]["prompt_tokens_details"]["cached_tokens"]
