"""Servers with adapters that each request chooses."""

import json

from server_harness import Server
from support import family_logits
from support.models import adapter_folder, family_folder
from support.models.adapter_folder import write_random_adapter

CASES = json.loads(adapter_folder.GOLDEN.read_text())
LLAMA = CASES["llama"]
CALL = [5, 5, 6]
TEXT = list(range(10, 60)) * 2
PROMPT = TEXT[:70] + CALL + TEXT[:30]
TEMPLATE = "{% for m in messages %}<s>{{ m.content }}</s>{% endfor %}{% if add_generation_prompt %}<s>ccd{% endif %}"  # Ends in CALL.


class AdapterTest(family_logits.FamilyTest):
    def setUp(self):
        super().setUp()
        self.base = self.base_of("llama")
        (self.base / "chat_template.jinja").write_text(TEMPLATE)
        self.plain = write_random_adapter(self.work / "plain", self.base)
        self.called = write_random_adapter(self.work / "called", self.base, alora_invocation_tokens=CALL)
        self.modules = "--lora-modules", f"plain={self.plain}", f"called={self.called}"

    def base_of(self, family):
        folder = self.work / family
        return folder if folder.exists() else family_folder.write_folder(adapter_folder.family(family), folder)

    def logits(self, model, family, *options):
        return super().logits(model, family, "--models-dir", str(self.work / "models"), "--threads", "1", *map(str, options))

    def serve(self, *options):
        return Server(self.base, "--threads", 1, "--kv-memory", "16M", *options)


def answer(server, model, prompt=PROMPT, **fields):
    """What must have the same bits, and the cache report."""
    reply = server.complete(prompt, model=model, kvasir=True, **{"max_tokens": 6, "logprobs": 2, "ignore_eos": True} | fields)
    return reply["choices"], reply["kvasir"]
