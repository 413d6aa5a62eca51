"""Typed questions, judged by Transformers' recorded answers, by the `openai` package and by the logits of written-out prompts."""
import json
import math
import pathlib
import string
import tempfile
import unittest

from support.models import decision_folders as made, family_folder, image_folder
import openai
from cli_harness import ProgramTest, slim_gemma, slim_model
from server_harness import Router, Server, words
from support.models import vector_folders
from support.models.decision_folders import HEADER, MODELS, QUESTIONS, STATES, TURNS

GOLDEN = json.loads(made.GOLDEN.read_text())
DECISIONS, SYSTEM_ONE = "/v1/decisions", "/v1/systemone"
PREDICATE = {"type": "predicate", "instructions": "Is the customer angry?"}
CHOICE = {"q": {"type": "choice", "instructions": "Which?", "criteria": {"x": None, "y": None}}}
CHOICE_TEXT = "Which?\nA. x\nB. y\nAnswer with the letter of the option that fits best (A to B) only."
EIGHT = {str(i): {"type": "noul", "instructions": f"{i}?"} for i in range(8)}
LONG = words("w", 150)


def choice(*values):
    return {"type": "choice", "instructions": "Which?", "choices": [{"value": value} for value in values]}


def ask(server, state, questions=QUESTIONS, key=None, **fields):
    return server.post(SYSTEM_ONE, {"state": state, "questions": questions, **fields}, key and {"X-Api-Key": key})


def cached(reply):
    return reply["usage"]["input_tokens_details"]["cached_tokens"]


def computed(reply):
    return reply["usage"]["input_tokens"] - cached(reply)


class DecisionsTest(ProgramTest):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def folder(self, files):
        return vector_folders.write(files, pathlib.Path(tempfile.mkdtemp(dir=self.work)))

    def gguf(self, files):
        self.works("quantize", self.folder(files), str(self.work / "model.gguf"), "F16")
        return self.work / "model.gguf"

    def serve(self, model, *args, memory="32M"):
        path = self.folder(model) if isinstance(model, dict) else model
        return self.enterContext(Server(path, *args, "--kv-memory", memory, "--kv-disk", "off", "--threads", "1"))

    def assert_refused(self, server, says, **body):
        status, _, reply = server.request("POST", SYSTEM_ONE if "state" in body else DECISIONS, body)
        self.assertEqual(status, 400, reply)
        self.assertIn(says, reply["error"]["message"])

    def assert_near(self, got, wanted, delta=0.002):
        if isinstance(wanted, dict):
            self.assertEqual(got.keys(), wanted.keys())
            for key in wanted:  # Scores and confidences add up the errors of several probabilities.
                self.assert_near(got[key], wanted[key], 0.005 if key in ("score", "confidence") else delta)
        else:
            self.assertAlmostEqual(got, wanted, delta=delta)


class AnswersTest(DecisionsTest):
    def assert_reads(self, server, reply, prompt, labels=("A", "B")):
        """The reply to CHOICE has the odds of the labels after `prompt`."""
        tokens, *ends = (server.post("/tokenize", {"content": text})["tokens"] for text in (prompt, *labels))
        self.assertEqual(reply["usage"]["input_tokens"], len(tokens))
        a, b = (server.complete(tokens + end, echo=True, logprobs=0, max_tokens=0)["choices"][0]["logprobs"]["token_logprobs"][-1] for end in ends)
        self.assertAlmostEqual(reply["answers"]["q"]["probabilities"]["x"], 1 / (1 + math.exp(b - a)), delta=1e-4)

    def test_answers_are_those_of_transformers(self):
        for name, model in (*MODELS.items(), ("settings", self.gguf(MODELS["settings"]))):
            server = self.serve(model)
            for state, wanted in zip(STATES, GOLDEN[name], strict=True):
                with self.subTest(name=name, state=state):
                    self.assert_near(ask(server, state)["answers"], wanted)

    def test_the_openai_package_gets_the_same_answers(self):
        server = self.serve(MODELS["llama"])
        client = self.enterContext(openai.OpenAI(base_url=server.url + "/v1", api_key="none", _strict_response_validation=True))
        model, wanted = client.models.list().data[0].id, GOLDEN["llama"][0]
        reply = client.decisions.create(model=model, input=STATES[0], questions=[
            PREDICATE,
            {"type": "choice", "name": "team", "instructions": [{"type": "input_text", "text": "Which team?"}],
             "choices": [{"value": "billing", "description": "Payments"}, {"value": "shipping"}, {"value": "other"}]},
            {"type": "score", "instructions": "How urgent?",
             "levels": [{"label": "low"}, {"label": "high", "description": "today"}, {"label": "now"}, {"label": "past"}]},
            choice(True, "true"), choice("true", '"true"'),
            PREDICATE | {"instructions": [{"type": "input_json", "data": {"a": 1}}]}, PREDICATE | {"instructions": '{"a": 1}'}])
        angry, team, urgency, typed, spelled, of_json, of_text = reply.answers
        self.assertEqual((angry.name, team.name, team.choice, urgency.probabilities[1].label), (None, "team", wanted["team"]["choice"], "high"))
        self.assert_near(angry.probability, wanted["angry"]["noul"])
        self.assert_near(urgency.score, wanted["urgency"]["score"], 0.005)
        for answer, name in ((team, "team"), (urgency, "urgency")):
            self.assert_near({str(each.value): each.probability for each in answer.probabilities}, wanted[name]["probabilities"])
        self.assertEqual([each.value for each in typed.probabilities], [True, "true"])
        self.assertEqual((typed.confidence, of_json), (spelled.confidence, of_text))
        self.assertEqual((reply.model, reply.usage.total_tokens), (model, reply.usage.input_tokens))

    def test_a_label_has_a_space_where_the_template_writes_one(self):
        for header in ("assistant:", "assistant: "):
            server = self.serve(made.model("llama", "{% for m in messages %}{{ m.role }}: {{ m.content }}\n{% endfor %}"
                                                    f"{{{{ '{header}' if add_generation_prompt }}}}"))
            self.assert_reads(server, ask(server, "a", CHOICE), f"user: a\n\n{CHOICE_TEXT}\nassistant:", (" A", " B"))
            self.assert_refused(server, "label 'C' is not one token", input="a", questions=[choice("x", "y", "z")])

    def test_reasoning_that_a_template_always_opens_is_closed(self):
        turns = TURNS.replace("m.content", "m.content.split('</think>')[-1]")
        server = self.serve(made.model("llama", turns + "{{ '<|im_start|>assistant\n<think>\n' if add_generation_prompt }}"))
        self.assert_near(ask(server, STATES[0])["answers"], GOLDEN["llama"][0])

    def test_a_model_with_channels_answers_in_the_final_one(self):
        thoughts = "{% if m.thinking %}<|channel|>analysis<|message|>{{ m.thinking }}<|end|><|start|>assistant{% endif %}"
        server = self.serve(made.model("llama", "{% for m in messages %}<|start|>{{ m.role }}" + thoughts +
                                       "{{ ' to=' ~ m.tool_calls[0].function.name if m.tool_calls else ' to=user<|channel|>final' if m.role == 'assistant' }}"
                                       "<|message|>{{ m.content }}<|end|>{% endfor %}"
                                       "{{ '<|start|>assistant' if add_generation_prompt }}"))
        self.assert_reads(server, ask(server, "a", CHOICE),
                          f"<|start|>user<|message|>a\n\n{CHOICE_TEXT}<|end|><|start|>assistant to=user<|channel|>final<|message|>")

    def test_a_question_follows_messages_as_a_message_without_reasoning(self):
        server = self.serve(MODELS["llama"])
        messages = [{"role": "system", "content": "a"}, {"role": "user", "content": "b"}, {"role": "assistant", "content": "c"}]
        prompt = server.post("/apply-template", {"messages": [*messages, {"role": "user", "content": CHOICE_TEXT}],
                                                 "chat_template_kwargs": {"enable_thinking": False}})["prompt"]
        for state in (messages, {"messages": messages}):
            self.assert_reads(server, ask(server, state, CHOICE, chat_template_kwargs={"enable_thinking": True}), prompt)

    def test_a_state_that_a_chat_would_not_show_whole_is_json(self):
        server = self.serve(MODELS["llama"])
        hello, call = {"role": "assistant", "content": "Hello"}, {"function": {"name": "f", "arguments": "{}"}}
        for last in (hello | {"rating": "good"}, hello | {"resolved": False}, hello | {"name": "Ann"}, hello | {"role": "model"},
                     {"role": "user", "content": "a", "reasoning": "b"}, hello | {"tool_calls": [call | {"status": "failed"}]},
                     hello | {"tool_calls": ["f"]}, *(hello | {"content": content} for content in (
                         {"subject": "Invoice"}, 7, ["a", "b"], [{"type": "order", "id": 7}], [{"type": "text", "text": "a", "mood": "b"}]))):
            messages = [{"role": "user", "content": "Hi"}, last]
            for state in (messages, {"messages": messages}):
                with self.subTest(state=state):
                    self.assertEqual(ask(server, state, CHOICE)["answers"], ask(server, json.dumps(state), CHOICE)["answers"])
        dumped = hello | {"refusal": None, "annotations": [], "audio": None, "parsed": None}  # As the openai package writes it.
        self.assertEqual(*(ask(server, [{"role": "user", "content": "Hi"}, last], CHOICE)["answers"] for last in (hello, dumped)))

    def test_what_a_template_may_drop_follows_the_chat(self):
        server = self.serve(MODELS["llama"])
        user, hello = {"role": "user", "content": "Hi"}, {"role": "assistant", "content": "Hello"}
        for last, name in ((hello, "reasoning"), ({"role": "tool", "content": "7"}, "tool_call_id")):
            worded = {"q": CHOICE["q"] | {"instructions": json.dumps({f"messages[1].{name}": "good"}) + "\n\nWhich?"}}
            self.assertEqual(ask(server, [user, last | {name: "good"}], CHOICE)["answers"], ask(server, [user, last], worded)["answers"])
        worded = PREDICATE | {"instructions": '{"input[0].name": "Ann"}\n\n' + PREDICATE["instructions"]}
        self.assertEqual(*(server.post(DECISIONS, {"input": [message], "questions": [question]})["answers"]
                           for message, question in ((user | {"name": "Ann"}, PREDICATE), (user, worded))))

    def test_further_members_follow_messages_with_images(self):
        server = self.serve(image_folder.write_folder(image_folder.load("qwen3_5"), self.work / "sees"))
        [message] = image_folder.messages([[64, 64], "abc"])
        reply = ask(server, [message | {"rating": "good"}], CHOICE, kvasir=True)
        worded = {"q": CHOICE["q"] | {"instructions": '{"messages[0].rating": "good"}\n\nWhich?'}}
        self.assertEqual((reply["answers"], reply["kvasir"]["image_tokens"]["encoded"]), (ask(server, [message], worded)["answers"], 64))

    def test_labels_after_z_are_those_of_a_written_out_prompt(self):
        server = self.serve(slim_model())
        options = [str(i) for i in range(255)]
        answer = ask(server, "a", {"q": CHOICE["q"] | {"criteria": dict.fromkeys(options)}})["answers"]["q"]
        self.assertEqual(list(answer["probabilities"]), options)
        self.assertAlmostEqual(sum(answer["probabilities"].values()), 1)
        server = self.serve(MODELS["llama"])  # It has no token of two capitals.
        labels, options = string.ascii_uppercase + "abcd", options[:30]
        p = ask(server, "a", {"q": CHOICE["q"] | {"criteria": dict.fromkeys(options)}})["answers"]["q"]["probabilities"]
        lines = "".join(f"{label}. {option}\n" for label, option in zip(labels, options, strict=True))
        text = f"a\n\nWhich?\n{lines}Answer with the label of the option that fits best (A to d) only."
        a, d = (server.chat(text, max_tokens=1, logprobs=True, logit_bias=[[label, 100]], chat_template_kwargs={"enable_thinking": False})
                ["choices"][0]["logprobs"]["content"][0]["logprob"] for label in "Ad")
        self.assertAlmostEqual(math.log(p["29"] / p["0"]), d - a, delta=1e-3)

    def test_a_prompt_has_the_tokens_of_its_whole_text(self):
        (self.work / "template").write_text("{% for m in messages %}{{ m.content }}\n{% endfor %}")
        for model in (slim_model(), slim_gemma()):
            server = self.serve(model, "--chat-template", self.work / "template")
            for end, start in (("", "\n"), ("It ends.", " "), ("a" + "\n" * 301, "\n\n"), ("=" * 333, "~"), ("—" * 99 + " ", "~question")):
                count = ask(server, end, {"q": CHOICE["q"] | {"instructions": start + "Which?"}})["usage"]["input_tokens"]
                usage = server.chat(f"{end}\n\n{start}{CHOICE_TEXT}", max_tokens=1)["usage"]
                self.assertEqual((usage["prompt_tokens"], usage["prompt_tokens_details"]["cached_tokens"]), (count, count - 1))

    def test_an_image_is_seen_as_in_a_chat_and_encoded_once(self):
        server = self.serve(image_folder.write_folder(image_folder.load("qwen3_5"), self.work / "sees"))
        messages = image_folder.messages([[64, 64], f"abc\n\n{CHOICE_TEXT}"])
        url = messages[0]["content"][0]["image_url"]["url"]
        reply = ask(server, "abc", CHOICE | {"team": QUESTIONS["team"]}, images=[url], kvasir=True)
        chats = (server.chat(messages, max_tokens=1, logprobs=True, logit_bias=[[label, 100]]) for label in "AB")
        a, b = (each["choices"][0]["logprobs"]["content"][0]["logprob"] for each in chats)
        self.assertAlmostEqual(reply["answers"]["q"]["probabilities"]["x"], 1 / (1 + math.exp(b - a)), delta=1e-4)
        self.assertEqual(reply["kvasir"]["image_tokens"]["encoded"], 64)
        damaged = [{"role": "user", "content": [{"type": "input_image", "image_url": url[:102]}]}]
        self.assert_refused(server, "image", input=damaged, questions=[choice("x", "y")])


class CacheTest(DecisionsTest):
    def assert_computed_once(self, server):
        before = server.metrics()["kvasir_engine_computed_tokens_total"]
        reply = ask(server, LONG, EIGHT)
        shared = len(server.post("/tokenize", {"content": f"<|im_start|>user\n{LONG}\n\n0"})["tokens"]) - 1
        self.assertLessEqual(computed(reply), reply["usage"]["input_tokens"] - 7 * (shared - 16))
        self.assertEqual(server.metrics()["kvasir_engine_computed_tokens_total"] - before, computed(reply))
        return reply["answers"]

    def test_the_input_is_computed_once_and_no_bit_depends_on_that(self):
        for name in ("llama", "qwen3_5", "gemma2"):
            with self.subTest(name):
                server, restarted = self.serve(MODELS[name]), self.serve(MODELS[name], "--max-batch-tokens", "48")
                cold = self.assert_computed_once(server)
                self.assertEqual(ask(server, LONG, EIGHT)["answers"], cold)
                for key in "75":
                    alone = ask(restarted, LONG, {key: EIGHT[key]})
                    self.assertEqual(alone["answers"][key], cold[key])
                self.assertGreater(cached(alone), len(LONG) - 16)

    def test_the_input_is_computed_once_in_a_cache_full_of_chats(self):
        for name in ("qwen3_5", "gemma2"):
            with self.subTest(name):
                server = self.serve(MODELS[name], "--ctx", "1024", "--read-ahead", "off", memory="4M")
                for i in range(60):
                    server.chat(words(f"{i}c", 20), max_tokens=1)
                self.assert_computed_once(server)

    def test_a_question_about_a_conversation_hits_its_cache(self):
        server = self.serve(made.model("qwen3_5", "{{ 'quick' if enable_thinking is false else 'slow' }}" + TURNS + HEADER))
        function, user = {"name": "f", "parameters": {"type": "object"}}, {"role": "user", "content": LONG}
        call = {"name": "f", "arguments": "{}"}
        messages = [user, {"role": "assistant", "tool_calls": [{"id": "c", "type": "function", "function": call}]},
                    {"role": "tool", "tool_call_id": "c", "content": "7"}]
        items = [user, {"type": "function_call", "call_id": "c", **call}, {"type": "function_call_output", "call_id": "c", "output": "7"}]
        tools, answer = [{"type": "function", "function": function}], {"role": "assistant", "content": "Seven"}
        for salt, (path, body) in enumerate((
                (SYSTEM_ONE, {"state": [*messages, answer], "tools": tools, "questions": CHOICE}),
                (DECISIONS, {"input": [*messages, answer], "tools": tools, "questions": [PREDICATE]}),
                (DECISIONS, {"input": [*items, answer], "tools": [{"type": "function", **function}], "questions": [PREDICATE]}))):
            count = server.chat(messages, tools=tools, max_tokens=1, cache_salt=str(salt))["usage"]["prompt_tokens"]
            self.assertGreater(cached(server.post(path, body | {"cache_salt": str(salt)})), count - 32)

    def test_keys_and_salts_keep_inputs_apart_and_limits_apply(self):
        (self.work / "keys").write_text('"first"\n"second"\n"poor" tokens-per-minute=1\n')
        keys = ("--api-key-file", self.work / "keys")
        for door in (self.serve(MODELS["llama"], *keys), self.enterContext(Router(self.serve(MODELS["llama"]).url, *keys))):
            for key, fields, hits in (("first", {}, False), ("first", {}, True), ("second", {}, False), ("poor", {}, False),
                                      ("first", {"cache_salt": "s"}, False), ("first", {"no_store": True}, False)):
                self.assertEqual(cached(ask(door, LONG, CHOICE, key, **fields)) > 0, hits)
            for key, status in (("wrong", 401), ("poor", 429)):
                self.assertEqual(door.request("POST", DECISIONS, {"input": "a", "questions": [PREDICATE]}, {"X-Api-Key": key})[0], status)

    def test_equal_inputs_meet_on_one_server(self):
        router = self.enterContext(Router(*(self.serve(MODELS["llama"]).url for _ in range(3)), "--policy", "longest-prefix"))
        hits = [cached(ask(router, state + LONG, {key: EIGHT[key]})) > len(LONG) - 16 for key in "012" for state in "ab"]
        self.assertEqual(hits, [False] * 2 + [True] * 4)

    def test_each_of_several_models_answers(self):
        names = ("llama", "settings")
        server = self.serve(*(vector_folders.write(MODELS[name], self.work / name) for name in names))
        for name in (*names, None):
            self.assert_near(ask(server, STATES[0], model=name)["answers"], GOLDEN[name or "llama"][0])


class LimitsTest(DecisionsTest):
    def test_400_questions_pass_a_short_queue_in_order(self):
        server = self.serve(MODELS["settings"], "--max-queue", "2")
        questions = [PREDICATE | {"name": str(i), "instructions": str(i % 3)} for i in range(399)] + [choice(*map(str, range(38)))]
        *answers, wide = server.post(DECISIONS, {"input": "a", "questions": questions})["answers"]
        self.assertEqual(answers, [answers[i % 3] | {"name": str(i)} for i in range(399)])
        self.assertEqual((len({each["probability"] for each in answers}), len(wide["probabilities"])), (3, 38))

    def test_wrong_requests_are_explained(self):
        server = self.serve(MODELS["llama"])
        image = image_folder.messages([[8, 8]])
        for questions, says in (([], "1 to 400"), ([PREDICATE] * 401, "1 to 400"), ({}, "array"), ([7], "questions[0].type must be predicate"),
                                ([choice("a")], "2 to 62 choices"), ([choice(*map(str, range(63)))], "2 to 62 choices"),
                                ([choice("a", "a")], "choices[1].value is not unique"), ([choice("a", 1)], "a string or a boolean"),
                                ([PREDICATE | {"type": "score"}], "2 to 26 levels"), ([PREDICATE | {"name": 1}], "questions[0].name"),
                                ([PREDICATE | {"instructions": " "}], "no words"),
                                ([{"type": "predicate"}], "instructions"), ([PREDICATE | {"instructions": "a" * 4096}], "4096"),
                                ([PREDICATE | {"instructions": image[0]["content"]}], "images belong in 'input'")):
            self.assert_refused(server, says, input="a", questions=questions)
        for given, says in ((None, "input is missing"), (7, "'input' must be"), ([], "at least one"), (image, "no vision encoder"),
                            ("a" * 4096, "4096"), ("a" * 200_000, "at most 335 questions")):
            self.assert_refused(server, says, input=given, questions=[PREDICATE] * 400)
        for question, says in (({"type": "predicate"}, "questions.q.type must be noul"), ({"type": "choice"}, "criteria is missing"),
                               ({"type": "score", "criteria": {}}, "an array"), ({"type": "noul", "criteria": {"yes": "a"}}, '"true"'),
                               ({"type": "noul"}, "q.instructions is missing"), ({"type": "noul", "question": "Spam?"}, "'question'"),
                               ({"type": "noul", "instructions": {}}, "no words"),
                               ({"type": "choice", "prompt": "Which?", "criteria": {"a": None}}, "'prompt'")):
            self.assert_refused(server, says, state="a", questions={"q": question})
        for field in ("stream", "assets", "previous_response_id", "images"):
            self.assert_refused(server, field, state="a", questions=CHOICE, **{field: True})

    def test_models_that_need_more_are_refused_by_name_and_still_chat(self):
        marked = self.gguf(MODELS["llama"])
        keys, tensors = family_folder.read_gguf(marked)
        marked.write_bytes(family_folder.gguf(keys | {"llama.decision.type": (family_folder.STRING, "kev")}, tensors))
        settings = (({"adapter": "lora"}, "adapter"), ({"chat_template": "a"}, "chat_template"), ({"temperature": {"noul": 0}}, "above 0"),
                    ({"labels": {"noul": ["y", "nein"]}}, "nein"), ({"noul_options": ["false", "true"]}, "noul_options"), (b"{", "decision.json"))
        for model, says in ((marked, "kev"), *((MODELS["llama"] | {"decision.json": content}, says) for content, says in settings),
                            *((MODELS["llama"] | {name: data}, name) for name, data in (("decision_template.jinja", b"a"), ("head.pt", b"\xff\0")))):
            server = self.serve(model)
            self.assert_refused(server, says, state="a", questions=CHOICE)
            self.assertEqual(server.chat("a", max_tokens=1)["usage"]["completion_tokens"], 1)


if __name__ == "__main__":
    unittest.main()
