"""Long prompts that share no prefix, and waiting until a store has their KV."""

from cli_harness import wait_until


def story(number, sentences=60):
    """A prompt of some 15 tokens a sentence, which shares nothing with those of other numbers."""
    return f"Story {number}. " + " ".join(
        f"On day {i} the crew of ship {number} saw {(i * 7 + number) % 50} birds." for i in range(sentences))


def ask(server, prompt, **fields):
    """(what must never change, tokens by origin)"""
    reply = server.complete(prompt, max_tokens=8, logprobs=2, kvasir=True, **fields)
    return reply["choices"][0], reply["kvasir"]["cached_tokens"]


def whole(server, prompt, store):
    """Whether the store has all full blocks of the prompt."""
    found = server.post("/v1/kv/find", {"prompt": prompt})
    return found["cached_tokens"][store] == found["prompt_tokens"] // 16 * 16


def wait_saved(server, store, *prompts):
    """A reply comes before its KV is saved, and a search omits a store that answers late."""
    wait_until(lambda: all(whole(server, prompt, store) for prompt in prompts), f"the prompts in the {store} store")
