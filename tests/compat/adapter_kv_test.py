"""The KV that releases since 0.7.0 saved for adapters per request is loaded whole, and goes with a clear of the base."""

import functools
import pathlib
import unittest

import tiny_models
from harness import Server, adapter_folder, cli, entries, packed, unpacked, wait_until
from stores import blocks_in, disk_store, left_by

INVOCATION = [5, 5, 6]
PROMPT = tiny_models.tokens("adapted", 18) + INVOCATION + [7] * 14  # An activated adapter begins within the second block.
CHOICES = {"base": {}, "plain": {"model": "plain"}, "activated": {"model": "activated"}, "scaled": {"lora": [{"id": 0, "scale": 0.5}]}}
FORMS = ("peft", "gguf")


@functools.cache
def files(form):
    """The base, a plain adapter and an activated one."""
    home = pathlib.Path(cli.HOME.name)
    if form == "peft":
        base = pathlib.Path(tiny_models.family_path("llama"))
        return (base, adapter_folder.write_random_adapter(home / "plain", base),
                adapter_folder.write_random_adapter(home / "activated", base, alora_invocation_tokens=INVOCATION))
    base, kinds = pathlib.Path(tiny_models.write(tiny_models.two_group_shape())), ["attn_k", "attn_v", "ffn_up"]
    return (base, adapter_folder.write_gguf_adapter(home / "plain.gguf", base, kinds),
            adapter_folder.write_gguf_adapter(home / "activated.gguf", base, kinds, INVOCATION))


def serve(form, *options, adapters=True):
    base, plain, activated = files(form)
    modules = ["--lora-modules", f"plain={plain}", f"activated={activated}"] if adapters else []
    return Server(base, "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type", "k=int8,v=int4", *options, *modules)


def ask(server, choice):
    """The answer, and the number of cached tokens."""
    reply = server.complete(PROMPT, max_tokens=2, ignore_eos=True, logprobs=0, **CHOICES[choice])
    return reply["choices"][0]["logprobs"]["token_logprobs"], reply["usage"]["prompt_tokens_details"]["cached_tokens"]


def observe_form(form):
    with disk_store({}) as (options, read), serve(form, *options) as server:
        answers = {choice: ask(server, choice)[0] for choice in CHOICES}
        assert len(set(map(tuple, answers.values()))) == len(CHOICES)
        return {"answers": answers, "files": packed({name: data for name, data in left_by(server, read).items() if not name.startswith("responses")})}


def observe():
    return {form: observe_form(form) for form in FORMS}


class AdapterKvTest(unittest.TestCase):
    def cases(self):
        return [(form, record) for form in FORMS for record in entries("adapter_kv", form)]

    def test_each_adapter_finds_its_own_kv(self):
        for form, record in self.cases():
            with self.subTest(form), disk_store(unpacked(record["files"])) as (options, _), serve(form, *options) as server:
                for choice, answer in record["answers"].items():
                    self.assertEqual(ask(server, choice), (answer, len(PROMPT) - 1), choice)

    def test_answers_keep_their_bits_without_the_saved_kv(self):
        for form, record in self.cases():
            with self.subTest(form), serve(form) as server:
                self.assertEqual({choice: ask(server, choice)[0] for choice in record["answers"]}, record["answers"])

    def test_a_server_without_the_adapters_clears_their_kv(self):
        for form, record in self.cases():
            with self.subTest(form), disk_store(unpacked(record["files"])) as (options, read), serve(form, *options, adapters=False) as server:
                self.assertGreater(len(blocks_in(read())), len(CHOICES))
                server.post("/v1/kv/clear", {})
                wait_until(lambda: not blocks_in(read()), "the erasure")


if __name__ == "__main__":
    unittest.main()
