"""Speculative decoding works from the stores of earlier releases.

These have the KV of an MTP head beside the model's. A draft model's KV is not stored, so it is computed again.
"""

import itertools
import unittest

import tiny_models
from harness import Server, entries, packed, unpacked, wait_until
from stores import blocks_in, disk_store, left_by, stop

PROMPT = tiny_models.tokens("drafts", 20)
STORED_TOKENS = 16
KV_TYPES = {"glm4_moe": "int8", "deepseek_v3": "f16", "draft model": "f16"}


def serve(name, options):
    chat = tiny_models.chat_path()
    model = [chat, "--draft", chat] if name == "draft model" else [tiny_models.mtp_path(name)]
    # With `ngram`, drafting does not depend on measured times.
    return Server(*model, "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type", KV_TYPES[name],
                  "--speculate", "ngram", *options)


def ask(server, **fields):
    """The answer, which ends within the second block, and the number of cached tokens."""
    reply = server.complete(PROMPT, max_tokens=8, ignore_eos=True, logprobs=0, **fields)
    return reply["choices"][0]["logprobs"]["token_logprobs"], reply["usage"]["prompt_tokens_details"]["cached_tokens"]


def observe_model(name):
    with disk_store({}) as (options, read), serve(name, options) as server:
        return {"answer": ask(server)[0], "store": packed(blocks_in(left_by(server, read)))}


def observe():
    return {name: observe_model(name) for name in KV_TYPES}


class DraftsTest(unittest.TestCase):
    def test_drafting_after_a_hit_lacks_no_kv(self):
        for name in KV_TYPES:
            for record in entries("drafts", name):
                with self.subTest(name), disk_store(unpacked(record["store"])) as (options, _), serve(name, options) as server:
                    self.assertEqual(ask(server), (record["answer"], STORED_TOKENS))
                    # A head drafts only once the store has answered, and a request does not wait for that.
                    seeds = itertools.count()
                    wait_until(lambda: ask(server, temperature=2, seed=next(seeds))
                               and server.metrics()["kvasir_draft_guesses_total"], "draft tokens")
                    self.assertEqual(server.metrics()["kvasir_draft_incomplete_guesses_total"], 0)

    def test_a_recorded_name_still_stands_for_the_same_bytes(self):
        """Answers cannot show this: a head that misreads its KV only has fewer tokens accepted."""
        for name in KV_TYPES:
            with self.subTest(name), disk_store({}) as (options, read), serve(name, options) as server:
                ask(server)
                stop(server)
                for record in entries("drafts", name):
                    self.assertTrue(unpacked(record["store"]).items() <= read().items())


if __name__ == "__main__":
    unittest.main()
