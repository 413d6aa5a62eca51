"""Each field for sampling and formats works in each protocol, and a field without an effect is named."""
import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, kvasir, wait_until
from server_harness import Router, Stream
from support.byte_model import (CHAT, COMPLETIONS, MESSAGES, PATHS, QWEN, RESPONSES, TEXT, WORK, body_of, ignored_in,
                                model, serve, text_in)
from support.models import family_folder
from gguf_file import BOOL
from scripted_model import F32, I32, U32, field

TOOL = {"name": "f", "input_schema": {"type": "object"}}


def tearDownModule():
    WORK.cleanup()


def answer(server, path=COMPLETIONS, asked=TEXT, **fields):
    return text_in(path, server.post(path, body_of(path, asked, **fields)))


# Each changes the answer that the fields before it give.
SAMPLERS = [{"typical_p": 0.5}, {"top_n_sigma": 0.1}, {"xtc_probability": 1}, {"xtc_probability": 1, "xtc_threshold": 0.02},
            {"repeat_penalty": 1.5}, {"repeat_penalty": 1.5, "repeat_last_n": 4}, {"logit_bias": {"101": 9}},
            {"logit_bias": [[102, 9.0]]}, {"temperature": 0}, {"temperature": 0, "dry_multiplier": 0.8},
            *({"temperature": 0, "dry_multiplier": 0.8, **more} for more in (
                {"dry_base": 9}, {"dry_allowed_length": 6}, {"dry_penalty_last_n": 7},
                {"dry_sequence_breakers": list("abcdefghijklm")}))]


class FieldsTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.model = model()
        cls.server = cls.enterClassContext(serve(cls.model, "--speculate", "off"))

    def everywhere(self, **fields):
        """The answer, which all protocols must give without ignoring a field."""
        replies = {path: self.server.post(path, body_of(path, kvasir=True, **fields)) for path in PATHS}
        self.assertEqual({path: ignored_in(reply) for path, reply in replies.items()}, dict.fromkeys(PATHS, []))
        texts = {text_in(path, reply) for path, reply in replies.items()}
        self.assertEqual(len(texts), 1, (fields, texts))
        return texts.pop()

    def test_each_sampler_has_an_effect_and_the_same_in_all_protocols(self):
        texts = [self.everywhere(**fields) for fields in [{}, *SAMPLERS]]
        self.assertEqual(len(set(texts)), len(texts), texts)

    def test_every_seed_of_run_gives_the_same_answer_in_all_protocols(self):
        as_in_the_api = "-n 60 --temp 0.8 --top-k 40 --top-p 0.95 --min-p 0.05 --threads 1 --kv-disk off".split()
        for seed in (2**63, 2**64 - 12345, 2**64 - 1):
            ran = kvasir("run", self.model, "-p", TEXT, "--seed", str(seed), "--json", *as_in_the_api)
            self.assertEqual(self.everywhere(seed=seed), json.loads(ran.stdout)["text"])
        self.assertEqual(self.everywhere(seed=-12345), self.everywhere(seed=2**64 - 12345))
        choices = self.server.post(COMPLETIONS, body_of(COMPLETIONS, seed=2**64 - 1, n=2))["choices"]
        self.assertEqual([choice["text"] for choice in choices], [answer(self.server, seed=seed) for seed in (2**64 - 1, 0)])

    def test_guesses_change_no_answer(self):
        text, guessed = "abcabcabc" + answer(self.server, temperature=0), 0
        with serve(self.model, "--speculate", "ngram") as guessing:
            for fields in [*SAMPLERS, {"temperature": 0, "min_tokens": 30, "stop_token_ids": [ord(text[-1])]}]:
                reply = guessing.post(COMPLETIONS, body_of(COMPLETIONS, text, kvasir=True, **fields))
                self.assertEqual(text_in(COMPLETIONS, reply), answer(self.server, asked=text, **fields), fields)
                guessed += reply["kvasir"]["draft_tokens"]["accepted"]
        self.assertGreater(guessed, 0)

    def test_other_names_mean_the_same(self):
        whole = self.everywhere()
        self.assertEqual(self.everywhere(repeat_penalty=1.5), self.everywhere(repetition_penalty=1.5))
        for name in ("n_predict", "max_tokens", "max_completion_tokens", "max_output_tokens"):
            self.assertEqual(self.everywhere(**{name: 5}), whole[:5])
        self.assertEqual(self.everywhere(n_predict=-1), whole)
        self.assertEqual(len(answer(self.server, max_tokens=None, n_predict=9999)), 256 - len(TEXT))
        last = max(set(whole), key=whole.index)
        for fields in ({"stop": [last]}, {"stop_sequences": [last]}, {"stop_token_ids": [ord(last)]},
                       {"stop_token_ids": [ord(last)], "ignore_eos": True}):
            self.assertEqual(self.everywhere(**fields), whole.partition(last)[0])
        self.assertGreaterEqual(len(self.everywhere(stop_token_ids=[ord(whole[0])], min_tokens=9)), 9)

    def test_a_list_of_biases_takes_ids_texts_and_false(self):
        first, second = list(dict.fromkeys(self.everywhere()))[:2]
        banned = self.everywhere(logit_bias={str(ord(first)): -100, str(ord(second)): -100})
        self.assertFalse({first, second} & set(banned))
        self.assertEqual(self.everywhere(logit_bias=[[ord(first), False], [second, -1000]]), banned)
        self.assertEqual(self.everywhere(logit_bias=[[first + second, False]]), banned)
        self.assertEqual(self.everywhere(logit_bias=[["e", 4], [101, 5]]), self.everywhere(logit_bias={"101": 9}))

    def test_each_format_works_in_all_protocols(self):
        schema = {"const": "No."}
        form = {"type": "json_schema", "schema": schema}
        for fields in ({"guided_choice": ['"No."']}, {"grammar": r'root ::= "\"No.\""'}, {"json_schema": schema},
                       {"structured_outputs": {"regex": r'"No\."'}}, {"text": {"format": form}}, {"output_format": form},
                       {"output_config": {"format": form}},
                       {"response_format": {"type": "json_schema", "json_schema": {"name": "n", "schema": schema}}}):
            self.assertEqual(self.everywhere(**fields).strip(), '"No."')

    def test_truncation_keeps_the_end_of_the_prompt(self):
        self.assertEqual(self.everywhere(truncate_prompt_tokens=8), answer(self.server, asked=TEXT[-8:]))
        self.assertEqual(self.everywhere(truncate_prompt_tokens=99), self.everywhere())
        long = TEXT * 2000
        for path in PATHS:
            self.assertEqual(answer(self.server, path, long, truncate_prompt_tokens=-1), answer(self.server, asked=long[60 - 256:]))

    def test_truncation_side_chooses_the_end_that_is_cut(self):
        self.assertEqual(self.everywhere(truncate_prompt_tokens=8, truncation_side="right"), answer(self.server, asked=TEXT[:8]))
        self.assertEqual(self.everywhere(truncate_prompt_tokens=8, truncation_side="left"), answer(self.server, asked=TEXT[-8:]))
        self.assertEqual(self.everywhere(truncation_side="right"), self.everywhere())
        status, _, reply = self.server.request("POST", COMPLETIONS, body_of(COMPLETIONS, truncate_prompt_tokens=8, truncation_side="end"))
        self.assertEqual((status, reply["error"]["param"]), (400, "truncation_side"))

    def test_control_tokens_are_shown_on_request(self):
        fields = {"logit_bias": [[260, 99]], "max_tokens": 2, "skip_special_tokens": False}
        self.assertEqual(self.everywhere(**fields), QWEN[3] * 2)
        self.assertEqual(answer(self.server, **fields | {"skip_special_tokens": True}), "")
        self.assertEqual(self.everywhere(**fields, guided_choice=["a"]), "a")

    def test_the_last_format_of_a_history_holds_also_in_a_stored_one(self):
        def update(value):
            form = {"type": "text"} if value is None else {"type": "json_schema", "name": "n", "schema": {"const": value}}
            return {"type": "configuration_update", "text": {"format": form}}

        question = {"role": "user", "content": TEXT}
        first = self.server.post(RESPONSES, body_of(RESPONSES, [update(1), question, update(2)], text=update(3)["text"]))
        self.assertEqual(text_in(RESPONSES, first).strip(), "2")
        self.assertEqual(answer(self.server, RESPONSES, previous_response_id=first["id"]).strip(), "2")
        self.assertTrue(answer(self.server, RESPONSES, [update(1), update(None), question], text=update(3)["text"]).isalpha())
        status, _, reply = self.server.request("POST", RESPONSES, {"input": [question, {**update(1), "text": {"format": {"type": "xml"}}}]})
        self.assertEqual(status, 400)
        self.assertIn("configuration_update", reply["error"]["message"])

    def test_a_wrong_value_is_refused_in_every_protocol(self):
        for name, value in [("dry_sequence_breakers", ["a" * 99]), ("xtc_threshold", "x"), ("top_n_sigma", []), ("repeat_last_n", -7),
                            ("dry_allowed_length", 0.5), ("output_format", 5), ("typical_p", 7), ("logit_bias", [[97, 9], [999, 1]]),
                            ("logit_bias", {"a": 1}), ("stop_token_ids", [*range(97, 123), -1]), ("guided_regex", "("),
                            ("n_predict", "many"), ("dry_multiplier", -1), ("truncate_prompt_tokens", -5), ("kvasir", 1), ("stop_token_ids", "")]:
            for path in PATHS:
                with self.subTest(path=path, name=name, value=value):
                    status, _, reply = self.server.request("POST", path, body_of(path, **{name: value}))
                    self.assertEqual(status, 400)
                    self.assertIn(name, reply["error"].get("param") or reply["error"]["message"])

    def test_a_zero_that_stands_for_no_value_is_ignored_and_named(self):
        plain = self.everywhere()
        for name in ("dry_base", "typical_p", "repeat_penalty", "n_predict", "truncate_prompt_tokens"):
            for path in PATHS:
                with self.subTest(path=path, name=name):
                    reply = self.server.post(path, body_of(path, **{name: 0}), {"X-Kvasir-Explain": "1"})
                    self.assertEqual((text_in(path, reply), ignored_in(reply)), (plain, [name]))
        self.assertEqual(self.everywhere(dry_sequence_breakers='["a"]'), plain)

    def test_a_field_that_conflicts_with_the_protocols_own_is_ignored_and_named(self):
        own = {"output_config": {"format": {"type": "json_schema", "schema": {"const": 1}}}}
        server = self.enterContext(serve(model(context=1024)))
        for fields, name in [({**own, "guided_choice": ["a"]}, "guided_choice"),
                             ({"tools": [TOOL], "tool_choice": {"type": "any"}, "max_tokens": 9, "guided_choice": ["a"]}, "guided_choice"),
                             ({"repetition_penalty": 1.2, "repeat_penalty": 1.1}, "repeat_penalty")]:
            reply = server.post(MESSAGES, body_of(MESSAGES, kvasir=True, **fields))
            self.assertEqual(ignored_in(reply), [name])
            without = server.post(MESSAGES, body_of(MESSAGES, **{**fields, name: None}))
            self.assertEqual(reply["usage"]["output_tokens"], without["usage"]["output_tokens"])

    def test_unknown_fields_are_named_in_each_reply_and_once_in_the_log(self):
        odd = 'line\nbreak="x'
        fields = {"kvasir": True, "never_seen": 0, odd: 1, "absent": None, "reasoning": {"effort": "low", "shade": "blue"}}
        names = ["never_seen", odd, "reasoning.shade"]
        for path in PATHS:
            self.assertEqual(ignored_in(self.server.post(path, body_of(path, **fields))),
                             ["never_seen", odd, "reasoning"] if path == COMPLETIONS else names)
            with Stream(self.server, path, body_of(path, **fields)) as stream:
                self.assertEqual(stream.open(), 200)
                explained = [event for event in (e.get("response", e) for e in stream.events() if e != "[DONE]") if "kvasir" in event]
            self.assertEqual(ignored_in(explained[-1])[:2], names[:2])
        self.assertEqual(ignored_in(self.server.post("/v1/embeddings", {"input": TEXT, "kvasir": True, odd: 1})), [odd])
        self.server.log_of(self.server.request("POST", CHAT, body_of(CHAT, **fields))[1]["X-Request-Id"])
        lines = [line for line in self.server.log_lines() if "never_seen" in line]
        self.assertEqual(len(lines), 1)
        self.assertIn("ignored_fields=" + json.dumps(",".join(names)), lines[0])

    def test_the_names_that_a_server_remembers_are_bounded(self):
        with serve(self.model) as server:
            for round_ in range(20):
                fields = {f"{round_}_{i}_" + "é" * 500: 1 for i in range(300)}
                _, headers, reply = server.request("POST", CHAT, body_of(CHAT, max_tokens=1, kvasir=True, **fields))
                self.assertEqual(len(ignored_in(reply)), 256)
                self.assertLess(max(map(len, ignored_in(reply))), 65)
                self.assertEqual("ignored_fields" in server.log_of(headers["X-Request-Id"]), round_ < 16)

    def test_options_of_the_server_are_defaults(self):
        fields = {"typical_p": 0.9, "top_n_sigma": 0.7, "xtc_probability": 0.5, "xtc_threshold": 0.05, "repeat_penalty": 1.2,
                  "repeat_last_n": 8, "dry_multiplier": 2, "dry_base": 3, "dry_allowed_length": 1, "dry_penalty_last_n": -1}
        options = [word for name, value in fields.items() for word in ("--" + name.replace("_", "-"), value)]
        with serve(self.model, *options, "--dry-sequence-breaker", "\\n", "-n", 40) as server:
            wanted = answer(self.server, asked="a\nb a\n", dry_sequence_breakers=["\n"], **fields)
            self.assertEqual(answer(server, asked="a\nb a\n"), wanted)
            self.assertEqual(answer(server, CHAT, "a\nb a\n", max_tokens=None), wanted[:40])
            self.assertEqual(len(answer(server, asked="a" * 250, max_tokens=None)), 6)
            off = {"typical_p": 1, "top_n_sigma": -1, "xtc_probability": 0, "repeat_penalty": 1, "dry_multiplier": 0}
            self.assertEqual(answer(server, **off), answer(self.server))


class InfillTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.server = cls.enterClassContext(serve(model()))

    def prompt_of(self, server, **fields):
        reply = server.post(COMPLETIONS, body_of(COMPLETIONS, return_token_ids=True, **fields))
        return reply["choices"][0]["prompt_token_ids"]

    def test_suffix_uses_the_marks_of_each_family_and_texts_stay_text(self):
        keys = [field(f"tokenizer.ggml.fim_{name}_token_id", U32, 257 + i) for i, name in enumerate(("pre", "suf", "mid"))]
        a, b = ord("a"), ord("b")
        for marks, more, wanted in [(QWEN, [], [257, a, 258, b, 259]), (["<1>", "<2>", "<3>"], keys, [257, a, 258, b, 259]),
                                    (["<｜fim▁begin｜>", "<｜fim▁hole｜>", "<｜fim▁end｜>"], [], [257, a, 258, b, 259]),
                                    (["[PREFIX]", "[SUFFIX]"], [], [258, b, 257, a])]:
            with self.subTest(marks), serve(model(*more, marks=marks)) as server:
                self.assertEqual(self.prompt_of(server, prompt="a", suffix="b"), wanted)
        self.assertEqual(self.prompt_of(self.server, prompt="", suffix=QWEN[2]), [257, 258, *QWEN[2].encode(), 259])
        self.assertEqual(self.prompt_of(self.server, prompt=[a], suffix=""), [a])

    def test_a_model_without_marks_says_so(self):
        with serve(model(marks=[])) as server:
            for path, body in ((COMPLETIONS, {"prompt": "a", "suffix": "b"}), ("/infill", {"input_prefix": "a"})):
                status, _, reply = server.request("POST", path, body)
                self.assertEqual(status, 400)
                self.assertIn("no fill-in-the-middle", reply["error"]["message"])

    def test_infill_answers_as_the_marked_prompt_also_streamed_and_through_a_router(self):
        body = {"input_prefix": "area = ", "input_suffix": "\nprint(area)", "prompt": "pi", "n_predict": 60, "seed": 3,
                "input_extra": [{"filename": "a.py", "text": "pi = 3\n"}], "t_max_prompt_ms": 4}
        marked = ("<|repo_name|>myproject\n<|file_sep|>a.py\npi = 3\n<|file_sep|>filename\n"
                  "<|fim_prefix|>area = <|fim_suffix|>\nprint(area)<|fim_middle|>pi")
        reply = self.server.post("/infill", body)
        self.assertEqual(reply["content"], answer(self.server, asked=marked))
        self.assertEqual((reply["stop_type"], reply["tokens_predicted"], reply["truncated"], ignored_in(reply)),
                         ("limit", 60, False, ["t_max_prompt_ms"]))
        with Router(self.server.url) as router:
            wait_until(lambda: router.request("GET", "/ready")[0] == 200, "the router")
            with Stream(router, "/infill", body) as stream:
                self.assertEqual(stream.open(), 200)
                events = list(stream.events())
        self.assertEqual("".join(event["content"] for event in events), reply["content"])
        self.assertEqual([event["stop"] for event in events], [False] * 60 + [True])
        self.assertEqual(events[-1]["tokens_cached"], reply["tokens_evaluated"] - 1)

    def test_the_default_requests_of_editors_work(self):
        reply = self.server.post("/infill", {"input_prefix": "a", "input_suffix": "", "n_predict": 3, "n_cmpl": 3, "id_slot": 0})
        self.assertEqual((reply["tokens_predicted"], reply["generation_settings"]["n_ctx"]), (3, 256))
        self.assertEqual(self.server.chat(TEXT, n_predict=0)["usage"]["completion_tokens"], 1)

    def test_infill_ends_at_a_mark_and_drops_the_oldest_files_that_do_not_fit(self):
        reply = self.server.post("/infill", {"input_prefix": "a", "input_suffix": "", "logit_bias": [[261, 99]]})
        self.assertEqual((reply["content"], reply["stop_type"]), ("", "eos"))
        files = [{"filename": "f", "text": letter * 80} for letter in "abc"]
        cut, two = (self.server.post("/infill", {"input_prefix": "a", "input_extra": extra, "n_predict": 20, "seed": 1})
                    for extra in (files, files[1:]))
        self.assertEqual((cut["content"], cut["truncated"], two["truncated"]), (two["content"], True, False))
        warm = self.server.post("/infill", {"input_prefix": "", "input_suffix": "", "input_extra": files[:1], "n_predict": 0})
        self.assertEqual((warm["content"], warm["tokens_predicted"]), ("", 0))
        for body in ({}, {"input_prefix": 1}, {"input_prefix": "", "input_extra": [{"filename": "f"}]}, {"input_prefix": "a" * 300}):
            self.assertEqual(self.server.request("POST", "/infill", body)[0], 400, body)


class RecommendedTest(ProgramTest):
    def test_a_chat_may_leave_out_bos(self):
        with serve(model(field("tokenizer.ggml.bos_token_id", U32, 257), field("tokenizer.ggml.add_bos_token", BOOL, True))) as server:
            prompts = [server.chat("a", max_tokens=1, return_token_ids=True, add_special_tokens=adds)["prompt_token_ids"]
                       for adds in (None, True, False)]
            self.assertEqual(prompts, [[257, 97], [257, 97], [97]])

    def test_a_model_that_recommends_its_sampling_gets_no_min_p(self):
        with serve(model(field("general.sampling.temp", F32, 1.5))) as server:
            self.assertEqual(answer(server), answer(server, temperature=1.5, min_p=0))
            self.assertNotEqual(answer(server), answer(server, temperature=1.5, min_p=0.05))

    def test_suppressed_tokens_are_never_chosen(self):
        with serve(model()) as server:
            ids = sorted({ord(letter) for letter in answer(server, temperature=0)[:4]})
            wanted = [answer(server, temperature=t, top_k=3, logit_bias=[[i, False] for i in ids]) for t in (0, 1)]
        path = model(field("tokenizer.ggml.suppress_tokens", I32, [*ids, -1, 99999]))
        with serve(path) as server:
            self.assertEqual([answer(server, temperature=t, top_k=3) for t in (0, 1)], wanted)
        run = self.works("run", path, "--raw", "--json", "-n", "60", "--kv-memory", "16M", "-p", TEXT)
        self.assertEqual(json.loads(run.stdout)["text"], wanted[0])

    def folder(self, **generation):
        family = json.loads((family_folder.GOLDEN / "llama.json").read_text())
        folder = family_folder.write_folder(family, pathlib.Path(tempfile.mkdtemp(dir=WORK.name)) / "llama")
        (folder / "generation_config.json").write_text(json.dumps(generation))
        return str(folder)

    def test_a_folder_can_suppress_tokens_and_ask_for_greedy_answers(self):
        def tokens(server, **fields):
            body = {"prompt": [3, 4, 5], "max_tokens": 12, "ignore_eos": True, "return_token_ids": True, **fields}
            return server.post(COMPLETIONS, body)["choices"][0]["token_ids"]

        with serve(self.folder()) as server:
            first = tokens(server, temperature=0)[0]
            wanted = tokens(server, temperature=0, logit_bias=[[first, False]])
        with serve(self.folder(do_sample=False, temperature=1.9, suppress_tokens=[first])) as server:
            self.assertEqual([tokens(server, seed=seed) for seed in range(3)], [wanted] * 3)
            self.assertNotIn("generation_config.json", server.log_text())

    def test_settings_that_are_not_applied_are_named_in_a_warning(self):
        folder = self.folder(begin_suppress_tokens=[4], no_repeat_ngram_size=3, suppress_tokens="x", num_beams=1, bad_words_ids=[])
        for path, named, unnamed in [(folder, ["begin_suppress_tokens", "no_repeat_ngram_size", "'suppress_tokens"], ["beams", "bad"]),
                                     (model(field("general.sampling.mirostat", I32, 2)), ["mirostat"], [])]:
            with serve(path) as server:
                warnings = "".join(line for line in server.log_lines() if "warning" in line).replace('"', "'")
            self.assertEqual([name for name in named + unnamed if name in warnings], named)


if __name__ == "__main__":
    unittest.main()
