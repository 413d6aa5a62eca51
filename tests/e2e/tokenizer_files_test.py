"""Tokenizers in the forms in which they are published: ranked tokens, own expressions, and GGUF files with flaws."""
import base64
import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest
from support.models import family_folder, released_files
from support.models.released_files import BYTE, CONTROL, NORMAL, USER_DEFINED

RANKED = [base64.b64encode(token).decode() for token in (b"a", b"b", b"c", b" ", b"bc", b"ab", b" ab", b"cab", b"cc")]
TOOLS = [{"type": "function", "function": {"name": "f", "description": "é", "parameters": {}}}]
CHAT = [{"role": "system", "content": "S"}, {"role": "user", "content": "U1"}, {"role": "assistant", "content": "A "},
        {"role": "user", "content": "U2"}, {"role": "user", "content": "U3"},
        {"role": "assistant", "content": None, "tool_calls": [
            {"id": f"abcdefgh{i}", "type": "function", "function": {"name": "f", "arguments": '{"a": 1}'}} for i in (1, 2)]},
        *({"role": "tool", "tool_call_id": f"abcdefgh{i}", "content": "R"} for i in (1, 2))]
OFFER = f"[AVAILABLE_TOOLS]{json.dumps(TOOLS, ensure_ascii=False)}[/AVAILABLE_TOOLS]"
SYSTEM, FIRST = "<s>[SYSTEM_PROMPT]S[/SYSTEM_PROMPT]", "[INST]U1[/INST]A</s>"
LIST = ('[TOOL_CALLS][{"name": "f", "arguments": {"a": 1}, "id": "abcdefgh1"}, '
        '{"name": "f", "arguments": {"a": 1}, "id": "abcdefgh2"}]</s>')


def twice(text):
    return text.replace("#", "abcdefgh1") + text.replace("#", "abcdefgh2")


# What mistral-common 1.13 makes of CHAT and TOOLS.
PROMPTS = {
    "v3": f"<s>{FIRST}{OFFER}[INST]S\n\nU2\n\nU3[/INST]{LIST}"
          + twice('[TOOL_RESULTS]{"content": "R", "call_id": "#"}[/TOOL_RESULTS]'),
    "v7": f"{SYSTEM}{FIRST}{OFFER}[INST]U2\n\nU3[/INST]{LIST}" + twice("[TOOL_RESULTS]#[TOOL_CONTENT]R[/TOOL_RESULTS]"),
    "v11": f"{SYSTEM}{FIRST}{OFFER}[INST]U2\n\nU3[/INST]" + twice('[TOOL_CALLS]f[CALL_ID]#[ARGS]{"a": 1}') + "</s>"
           + twice("[TOOL_RESULTS]#[TOOL_CONTENT]R[/TOOL_RESULTS]"),
    "v13": f"{SYSTEM}{OFFER}{FIRST}[INST]U2\n\nU3[/INST]" + twice('[TOOL_CALLS]f[ARGS]{"a": 1}') + "</s>"
           + twice("[TOOL_RESULTS]R[/TOOL_RESULTS]")}


class TokenizerFiles(ProgramTest):
    def setUp(self):
        work = tempfile.TemporaryDirectory()
        self.addCleanup(work.cleanup)
        self.work = pathlib.Path(work.name)

    def folder(self, family):
        folder = family_folder.write_folder(json.loads((family_folder.GOLDEN / f"{family}.json").read_text()), self.work / "m")
        (folder / "tokenizer.json").unlink()
        return folder

    def write_tekken(self, folder, version="v3", ranked=RANKED):
        config = {"pattern": r" ?\p{L}+|\s", "default_vocab_size": 38, "default_num_special_tokens": 30, "version": version}
        vocab = [{"rank": rank, "token_bytes": token} for rank, token in enumerate(ranked)]
        (folder / "tekken.json").write_text(json.dumps({"config": config, "vocab": vocab}))

    def gguf(self, architecture, model, tokens, **keys):
        keys |= {"model": model, "tokens": list(tokens), "token_type": list(tokens.values())}
        keys = {"general.architecture": architecture} | {f"tokenizer.ggml.{key}": value for key, value in keys.items()}
        return released_files.write_part(self.work / "vocabulary.gguf", keys, [])

    def tokens(self, model, text, *options):
        return json.loads(self.works("tokenize", str(model), *options, stdin=text.encode()).stdout)

    def ends(self, model):
        return json.loads(self.works("inspect", "--json", str(model)).stdout)["tokenizer"]["end_ids"]

    def test_tekken_merges_by_rank_and_has_no_tokens_beyond_its_size(self):
        folder = self.folder("mistral")
        self.write_tekken(folder)
        self.assertEqual(self.tokens(folder, "abc ab[INST]cc", "--special"), [1, 30, 34, 36, 3, 32, 32])
        self.write_tekken(folder, ranked=[RANKED[0], "?"])
        self.fails("tokenize", str(folder), says=["tekken.json", "token 1", "base64"])

    def test_the_version_of_tekken_decides_the_form_of_a_chat(self):
        folder = self.folder("mistral")
        (self.work / "tools.json").write_text(json.dumps(TOOLS))
        for version, prompt in PROMPTS.items():
            self.write_tekken(folder, version)
            result = self.works("template", str(folder), "--messages", "-", "--tools", str(self.work / "tools.json"),
                                stdin=json.dumps(CHAT))
            self.assertEqual(result.stdout.decode(), prompt, version)

    def test_kimis_special_tokens_come_from_the_tokenizer_config(self):
        folder = self.folder("deepseek_v3")
        (folder / "tiktoken.model").write_text("".join(f"{token} {rank}\n" for rank, token in enumerate(RANKED)))
        added = {"20": {"content": "<|im_end|>", "special": True}, "21": {"content": "<think>", "special": False}}
        (folder / "tokenizer_config.json").write_text(json.dumps({"added_tokens_decoder": added}))
        self.assertEqual(self.tokens(folder, "abc ab<think>cc<|im_end|>", "--special"), [0, 4, 6, 21, 8, 20])

    def test_a_models_own_expression_cuts_its_text_also_after_quantizing(self):
        folder, tokenizer = self.folder("llama"), family_folder.tokenizer()
        split = {"type": "Split", "pattern": {"Regex": "(?i:[X-Z])a|[a-w]+"}, "behavior": "Isolated"}
        steps = [split, tokenizer["pre_tokenizer"] | {"use_regex": False}]
        (folder / "tokenizer.json").write_text(json.dumps(tokenizer | {"pre_tokenizer": {"type": "Sequence", "pretokenizers": steps}}))
        self.works("quantize", str(folder), str(self.work / "m.gguf"), "F16", "--threads", "1")
        for model in (folder, self.work / "m.gguf"):
            self.assertEqual(self.tokens(model, "abxab"), [tokenizer["model"]["vocab"][t] for t in ("ab", "x", "a", "b")])

    def test_scores_may_be_integers_and_merges_may_name_added_tokens(self):
        tokens = {"a": NORMAL, "b": NORMAL, "ab": NORMAL, "abb": USER_DEFINED}
        model = self.gguf("lfm2", "gpt2", tokens, pre="lfm2", merges=["a b", "ab b"], scores=[0] * 4)
        self.assertEqual(self.tokens(model, "ababb"), [2, 3])

    def test_glm_takes_whole_words_first_and_minicpm_cuts_digits(self):
        tokens = dict.fromkeys(["a", "b", "c", "ab", "bc", "abc", "1", "11"], NORMAL)
        self.assertEqual(self.tokens(self.gguf("glm4moe", "gpt2", tokens, pre="glm4", merges=["a b", "a bc"]), "abc"), [5])
        self.assertEqual(self.tokens(self.gguf("llama", "gpt2", tokens, pre="minicpm5", merges=["1 1"]), "1111"), [7, 6, 6])

    def test_end_tokens_count_whatever_their_type(self):
        for kind in (NORMAL, CONTROL, USER_DEFINED):
            tokens = {"a": NORMAL, "<eos>": kind, "<|tool_response>": kind, "[e~[": kind, "</s>": NORMAL, "<x>": CONTROL}
            self.assertEqual(self.ends(self.gguf("llama", "gpt2", tokens, pre="gpt-2", eos_token_ids=[5])), [1, 2, 3, 5])
            tokens = {"a": NORMAL} | dict.fromkeys(["<|end|>", "<|channel|>", "<|return|>", "<|call|>"], kind)
            self.assertEqual(self.ends(self.gguf("gpt-oss", "gpt2", tokens, pre="gpt-4o")), [3, 4])

    def test_phi3_drops_white_space_after_markers_and_gemma4_always_has_a_first_token(self):
        tokens = {"<s>": CONTROL, "<|user|>": CONTROL, "<|endoftext|>": CONTROL, "\u2581": NORMAL, "a": NORMAL, "\u2581a": NORMAL}
        tokens |= {f"<0x{byte:02X}>": BYTE for byte in range(256)}
        model = self.gguf("phi3", "llama", tokens, scores=[0.0] * len(tokens), bos_token_id=0)
        self.assertEqual(self.tokens(model, "<|user|>\n a<|endoftext|> a", "--special"), [0, 1, 5, 2, 3, 5])
        model = self.gguf("gemma4", "gemma4", tokens, merges=["\u2581 a"], bos_token_id=0, add_bos_token=False)
        self.assertEqual(self.tokens(model, "a"), [0, 4])


if __name__ == "__main__":
    unittest.main()
