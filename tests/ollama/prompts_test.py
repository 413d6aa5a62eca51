"""The real Ollama judges Kvasir's prompts under Go templates: those that Ollama ships, and random ones.

The model's file has no Jinja template, so the Go template always applies. KVASIR_TEST_SEED and KVASIR_TEST_SEEDS choose the
random Modelfiles. The real Ollama gets only the names of its models, and never a pull or a push.
"""

import hashlib
import json
import os
import pathlib
import random
import shutil
import struct
import sys
import tempfile
import unittest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from support.ollama_store import logged_prompt, serve_store, without_jinja  # noqa: E402

import random_templates  # noqa: E402
import scripted_model  # noqa: E402
from real_ollama import RealOllama  # noqa: E402

SEEDS = ([int(os.environ["KVASIR_TEST_SEED"])] if "KVASIR_TEST_SEED" in os.environ
         else range(int(os.environ.get("KVASIR_TEST_SEEDS", 60))))
CONTEXT = 16384
PARAMETERS = {"num_ctx": CONTEXT, "num_predict": 1, "num_thread": 1, "temperature": 0}


def shipped_templates():
    """The folder `template` of Ollama's repository, by file name. Its program embeds these files.

    Go lists embedded files in a table, with the address and size of each name and content, and a hash.
    """
    program = pathlib.Path(shutil.which("ollama")).read_bytes()
    (headers,), (count,) = struct.unpack_from("<Q", program, 32), struct.unpack_from("<H", program, 56)
    segments = [struct.unpack_from("<IIQQQQ", program, headers + 56 * i) for i in range(count)]
    segments = [(offset, address, size) for kind, _, offset, address, _, size in segments if kind == 1]

    def read(place, length):
        return b"".join(program[offset + place - address:offset + place - address + length]
                        for offset, address, size in segments if 0 <= place - address < size)

    known = b"chatml.gotmpl"
    at = program.index(known)
    place = next(address + at - offset for offset, address, size in segments if 0 <= at - offset < size)
    entry, templates = program.index(struct.pack("<QQ", place, len(known))), {}
    for step in (-48, 48):
        for at in range(entry, entry + 200 * step, step):
            name_at, name_size, text_at, text_size = struct.unpack_from("<QQQQ", program, at)
            name = read(name_at, min(name_size, 99))
            if not name.endswith((b".gotmpl", b".json")):
                break
            if name.endswith(b".gotmpl"):
                templates[name.decode().removesuffix(".gotmpl")] = read(text_at, text_size).decode()
    return templates


class PromptsTest(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.real = self.enterContext(RealOllama(folder))
        scripted_model.write(folder / "model.gguf", {"": "Good morning."})
        weights = without_jinja((folder / "model.gguf").read_bytes())
        self.digest = "sha256:" + hashlib.sha256(weights).hexdigest()
        self.assertEqual(self.real.post("/api/blobs/" + self.digest, weights)[0], 201)
        self.cases = []

    def create(self, name, template, source):
        """Adds a model, perhaps with SYSTEM and MESSAGE."""
        body = {"model": name, "files": {"model.gguf": self.digest}, "template": template, "parameters": PARAMETERS, "stream": False}
        if source.random() < 0.5:
            body["system"] = source.choice(random_templates.WORDS)
        if source.random() < 0.4:
            body["messages"] = random_templates.messages(source)[:-1]
        status, reply = self.real.post("/api/create", json.dumps(body).encode())
        self.assertEqual(status, 200, (reply, template))
        self.assertIn(name, self.real.names())

    def add_case(self, template, path, body):
        status, reply = self.real.post(path, json.dumps(body | {"stream": False, "_debug_render_only": True}).encode())
        self.assertEqual(status, 200, (reply, template, body))
        self.cases.append((template, path, body, json.loads(reply)["_debug_info"]["rendered_template"]))

    def add_plain_cases(self, name, template, source):
        for _ in range(4):
            self.add_case(template, "/api/chat", {"model": name, "messages": random_templates.messages(source)})
        for more in ({}, {"system": "Be brief."}, {"template": random_templates.template_of_turns(source)}):
            self.add_case(template, "/api/generate", {"model": name, "prompt": source.choice(random_templates.WORDS), **more})

    def add_tool_cases(self, name, template, source, **kinds):
        for calls in (False, True, True):
            think = source.choice([{}, {"think": False}, {"think": True}, {"think": "low"}]) if kinds.get("thinking") else {}
            messages = random_templates.messages(source, calls=calls, **kinds)
            self.add_case(template, "/api/chat", {"model": name, "messages": messages, "tools": random_templates.tools(source), **think})

    def serve(self):
        return serve_store(self.real.store, "--ctx", CONTEXT, "--models-max", 2, "--log-json", "--log-prompts")

    def compare(self):
        with self.serve() as server:
            for template, path, body, wanted in self.cases:
                with self.subTest(template=template, body=body):
                    reply, prompt = logged_prompt(server, path, body)
                    self.assertEqual(prompt, wanted, reply)
        print(f"{len(self.cases)} prompts ", end="", file=sys.stderr)

    def test_the_templates_that_ollama_ships(self):
        templates = shipped_templates()
        self.assertGreaterEqual(len(templates), 20)
        for name, template in sorted(templates.items()):
            source, name = random.Random(name), name + ":latest"
            self.create(name, template, source)
            self.add_plain_cases(name, template, source)
            if ".Tools" in template:
                self.add_tool_cases(name, template, source)
            # Kvasir continues a final answer, so its prompt ends there.
            begun = [*random_templates.messages(source), {"role": "assistant", "content": "It begins"}]
            self.add_case(template, "/api/chat", {"model": name, "messages": begun})
            *case, prompt = self.cases.pop()
            self.cases.append((*case, "".join(prompt.partition("It begins")[:2])))
        self.compare()

    def test_random_modelfiles(self):
        for seed in SEEDS:
            source, name = random.Random(seed), f"random:{seed}"
            template = (random_templates.template_of_messages if seed % 3 else random_templates.template_of_turns)(source)
            self.create(name, template, source)
            self.add_plain_cases(name, template, source)
            if seed % 3:
                roles = ("system", "user", "assistant", "control")
                self.add_tool_cases(name, template, source, roles=roles, thinking=True)
        self.compare()

    def test_a_suffix_gives_the_tokens_of_ollamas_prompt(self):
        template = "{{ if .Suffix }}<|end|>{{ .Suffix }} <{{ .System }}> {{ .Prompt }} and a block of text{{ else }}{{ .Prompt }}{{ end }}"
        self.create("fills:latest", template, random.Random(1))
        for more in ({}, {"template": "{{ .Prompt }} [{{ .Suffix }}]{{ .Response }} and a block of text"}):
            self.add_case(template, "/api/generate", {"model": "fills:latest", "prompt": "def f(", "suffix": "): pass", **more})
        with self.serve() as server:
            for _, path, body, wanted in self.cases:
                own, raw = (server.post(path, each | {"stream": False, "kvasir": True})
                            for each in (body, {"model": body["model"], "prompt": wanted, "raw": True}))
                self.assertEqual(*((each["prompt_eval_count"], each["kvasir"]["last_block"]) for each in (own, raw)))


if __name__ == "__main__":
    unittest.main()
