"""`./dev verify` passes tiny hybrid and windowed models, and fails when Kvasir gets a folder that differs from Transformers'."""

import http.server
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from cli_harness import BINARY, ROOT  # noqa: E402
from plain_environment import USERS_ENVIRONMENT  # noqa: E402
from scripted_model import ALPHABET  # noqa: E402
from support.models import family_folder  # noqa: E402

CHECKS = ["tokens", "chat prompt", "tool prompt", "cached", "restarted", "logprobs"]
MARKS = ["<|im_start|>", "<|im_end|>"]
MERGES = ["l l", "3 4", "Ġ Ġ"]
VOCAB = 288
TEMPLATE = """\
{%- if tools %}<|im_start|>system
Tools: {{ tools | tojson }}<|im_end|>
{% endif %}
{%- for message in messages %}<|im_start|>{{ message.role }}
{{ message.content }}
{%- for call in message.tool_calls or [] %}<tool_call>{{ call.function | tojson }}</tool_call>{% endfor %}<|im_end|>
{% endfor %}
{%- if add_generation_prompt %}<|im_start|>assistant
{% endif %}"""
# Runs Kvasir on another folder than the one that it is given.
SWAPPER = """#!{python}
import os, sys
os.execv({binary!r}, [{binary!r}, *(word.replace({right!r}, {wrong!r}) for word in sys.argv[1:])])
"""


def write_model(name, folder, key_bias_exponent=0):
    """A family's tiny random model, with a token for each byte, and a chat template."""
    family = json.loads((family_folder.GOLDEN / f"{name}.json").read_text())
    config = family["config"].get("text_config", family["config"])
    config |= {"vocab_size": VOCAB, "bos_token_id": 256, "eos_token_id": 257, "pad_token_id": 257}
    for tensor in family["tensors"]:
        pattern, _, shape, *_ = tensor
        if pattern.endswith("k_proj.bias"):
            tensor[-1] += key_bias_exponent
        if re.search(r"embed_tokens|lm_head", pattern):
            shape[0] = VOCAB
    family_folder.write_folder(family, folder)
    texts = [*ALPHABET, *MARKS, *(merge.replace(" ", "") for merge in MERGES)]
    (folder / "tokenizer.json").write_text(json.dumps({
        "added_tokens": [{"id": texts.index(mark), "content": mark, "special": True, "normalized": False,
                          "single_word": False, "lstrip": False, "rstrip": False} for mark in MARKS],
        "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": True},
        "model": {"type": "BPE", "vocab": {text: i for i, text in enumerate(texts)}, "merges": MERGES}}))
    (folder / "tokenizer_config.json").write_text(json.dumps({"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": MARKS[1]}))
    (folder / "chat_template.jinja").write_text(TEMPLATE)
    return folder


def replace(path, old, new):
    text = path.read_text()
    assert old in text, (path, old)
    path.write_text(text.replace(old, new))


class NoModels(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_error(404)

    def log_message(self, *_):
        pass


class VerdictsTest(unittest.TestCase):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def verify(self, model, code, program=BINARY, **variables):
        """Returns the report."""
        done = subprocess.run([f"{ROOT}/dev", "verify", model, "--kvasir", program], env=USERS_ENVIRONMENT | variables,
                              capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        self.assertNotIn("Traceback", done.stderr)
        return done.stdout

    def checks_in(self, state, report):
        return re.findall(rf"^(\S.*?)  +{state}  ", report, re.M)

    def failures_with(self, file, old, new):
        """The checks that fail if Kvasir's copy of the model has this change."""
        right = write_model("lfm2", self.work / "right")
        wrong = shutil.copytree(right, self.work / "wrong")
        replace(wrong / file, old, new)
        program = self.work / "kvasir"
        program.write_text(SWAPPER.format(python=sys.executable, binary=str(BINARY), right=str(right), wrong=str(wrong)))
        program.chmod(0o755)
        return self.checks_in("FAILED", self.verify(right, 1, program))

    def test_right_models_pass_beyond_their_checkpoints_and_windows(self):
        for name, landmark in (("qwen3_5", "checkpoint"), ("granite_hybrid", "checkpoint"), ("lfm2", "checkpoint"),
                               ("gemma3", "sliding window")):
            with self.subTest(name):
                # The user's own settings must not reach Kvasir.
                report = self.verify(write_model(name, self.work / name), 0, KVASIR_KV_TYPE="int4", KVASIR_API_KEY="key")
                self.assertEqual(self.checks_in("ok", report), CHECKS)
                self.assertEqual(self.checks_in("info", report), ["Q8_0", "--fast"])
                self.assertIn(f"past the {landmark}", report)
                self.assertIn("its call and the result", report)
                self.assertRegex(report, r"\nverdict +passed\n$")

    def test_rounding_very_large_keys_is_no_failure(self):
        report = self.verify(write_model("qwen2", self.work / "model", key_bias_exponent=8), 0)
        mean = float(re.search(r"differ by (\S+) nats", report)[1])
        self.assertGreater(mean, 0.005)  # The limit of other models.

    def test_a_template_that_transformers_cannot_render_gives_no_verdict(self):
        folder = write_model("lfm2", self.work / "model")
        replace(folder / "chat_template.jinja", "{{ message.content }}", "{{ raise_exception('no chats') }}")
        self.assertIn("no chats", self.verify(folder, 4))

    def test_another_rope_base_fails(self):
        self.assertEqual(self.failures_with("config.json", '"rope_theta": 5000.0', '"rope_theta": 6000.0'), ["logprobs"])

    def test_another_template_fails(self):
        self.assertEqual(self.failures_with("chat_template.jinja", "assistant\n", "assistant \n"), ["chat prompt", "tool prompt"])

    def test_another_form_of_calls_fails(self):
        self.assertEqual(self.failures_with("chat_template.jinja", "<tool_call>", "<tool_call>\n"), ["tool prompt"])

    def test_another_tokenizer_fails(self):
        self.assertEqual(self.failures_with("tokenizer.json", '"3 4", ', ""), ["tokens"])

    def test_a_model_that_kvasir_refuses_fails(self):
        folder = write_model("lfm2", self.work / "model")
        replace(folder / "config.json", '"model_type": "lfm2"', '"model_type": "unheard_of"')
        self.assertRegex(self.verify(folder, 1), "FAILED .*unheard_of")

    def test_a_kvasir_that_is_killed_gives_no_verdict(self):
        program = self.work / "kvasir"
        program.write_text(f'#!/bin/sh\n[ "$1" = serve ] && kill -KILL $$\nexec "{BINARY}" "$@"\n')
        program.chmod(0o755)
        self.assertIn("lack of memory", self.verify(write_model("lfm2", self.work / "model"), 4, program))

    def test_the_code_of_a_repository_does_not_run(self):
        folder, trace = write_model("lfm2", self.work / "model"), self.work / "has_run"
        (folder / "own.py").write_text(f"open({str(trace)!r}, 'w')\n")
        replace(folder / "config.json", '"model_type"', '"auto_map": {"AutoConfig": "own.A", "AutoModelForCausalLM": "own.B"}, "model_type"')
        replace(folder / "tokenizer_config.json", '"eos_token"', '"auto_map": {"AutoTokenizer": ["own.C", "own.C"]}, "eos_token"')
        self.verify(folder, 0)
        self.assertFalse(trace.exists())

    def test_a_model_that_cannot_be_fetched_has_its_own_exit_code(self):
        hub = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), NoModels))
        threading.Thread(target=hub.serve_forever, daemon=True).start()
        self.addCleanup(hub.shutdown)
        report = self.verify("owner/model", 3, HF_ENDPOINT=f"http://127.0.0.1:{hub.server_port}", HF_HOME=str(self.work))
        self.assertIn("cannot fetch owner/model", report)

    def test_other_things_are_refused_with_advice(self):
        (self.work / "model.gguf").touch()
        self.assertIn("name the original model", self.verify(self.work / "model.gguf", 2))
        self.assertIn("Give no :TYPE", self.verify("owner/model:Q8_0", 2))
        self.assertEqual(os.listdir(self.work), ["model.gguf"])


if __name__ == "__main__":
    unittest.main()
