"""Begun answers, budgets, stop strings and formats, with each form in which models write their thoughts."""

import itertools
import json
import os
import re
import subprocess
import tempfile
import unittest

from cli_harness import BINARY, Terminal, clean_environment, kvasir
from server_harness import Server
from support.models import thinking_model
from support.models.thinking_model import ANSWER, FORMS, THOUGHTS, THOUGHT_TOKENS, token_of

QUESTION = {"role": "user", "content": "What are four and five?"}
CONTINUE = {"continue_final_message": True}
SMALL = ["-t", "1", "--kv-disk", "off"]
SCHEMA = {"type": "object", "properties": {"city": {"enum": ["Oslo"]}, "north": {"const": True}}, "required": ["city", "north"],
          "additionalProperties": False}
CITY = {"city": "Oslo", "north": True}
TOOLS = [{"type": "function", "function": {"name": "visit", "parameters": SCHEMA}}]
FOLDER = tempfile.TemporaryDirectory()
unittest.addModuleCleanup(FOLDER.cleanup)


def model_of(name):
    path = os.path.join(FOLDER.name, f"{name}.gguf")
    if not os.path.exists(path):
        thinking_model.write(path, FORMS[name])
    return path


def first_thoughts(count):
    return "".join(itertools.islice(itertools.cycle(THOUGHT_TOKENS), count)).strip()


def begun(content, **more):
    return [QUESTION, {"role": "assistant", "content": content, **more}]


class Case(unittest.TestCase):
    FORM = "tags"

    @classmethod
    def setUpClass(cls):
        cls.form = FORMS[cls.FORM]
        cls.endless = {"logit_bias": {str(token_of(cls.form.closing[0])): -100}}
        cls.server = cls.enterClassContext(Server(model_of(cls.FORM), *SMALL, "--kv-memory", "16M", "--speculate", "off"))

    def ask(self, messages=(QUESTION,), server=None, **fields):
        """The thoughts and the text of an answer, which a stream must give too."""
        server, fields = server or self.server, {"messages": messages, "temperature": 0, "max_tokens": 200, **fields}
        whole = server.post("/v1/chat/completions", fields)["choices"][0]["message"]
        lines = server.post("/v1/chat/completions", {**fields, "stream": True}).split("\n")
        deltas = [json.loads(line[6:])["choices"][0]["delta"] for line in lines if line.startswith("data: {")]
        parts = tuple(whole.get(key) or "" for key in ("reasoning_content", "content"))
        self.assertEqual(parts, tuple("".join(delta.get(key) or "" for delta in deltas) for key in ("reasoning_content", "content")))
        return parts

    def calls(self, messages=(QUESTION,), **fields):
        message = self.server.chat(messages, tools=TOOLS, max_tokens=300, **fields)["choices"][0]["message"]
        return [(call["function"]["name"], json.loads(call["function"]["arguments"])) for call in message.get("tool_calls") or []]

    def prompt(self, messages, **fields):
        return self.server.post("/apply-template", {"messages": messages, **fields})["prompt"]


class EachForm:
    def test_the_terminal_has_the_servers_answer_and_next_prompt(self):
        model = [model_of(self.FORM), *SMALL, "--temp", "0"]
        parts = json.loads(kvasir("run", *model, "--json", QUESTION["content"]).stdout)
        self.assertEqual((parts["reasoning_content"], parts["content"]), self.ask())
        piped = kvasir("run", *model, QUESTION["content"]).stdout.decode()
        self.assertEqual(piped, (parts["text"] if "</think>" in self.form.closing else ANSWER) + "\n")
        saved = os.path.join(FOLDER.name, f"{self.FORM}.json")
        log = kvasir("chat", *model, stdin=f"{QUESTION['content']}\n/save {saved}\n{QUESTION['content']}\n").stderr.decode()
        with open(saved) as file:
            history = json.load(file)
        self.assertEqual(history, begun(ANSWER, reasoning_content=THOUGHTS))
        self.assertEqual(int(re.findall(r"(\d+) prompt tokens", log)[1]), self.server.chat([*history, QUESTION])["usage"]["prompt_tokens"])

    def test_a_terminal_dims_the_thoughts(self):
        terminal = Terminal("run", model_of(self.FORM), *SMALL, QUESTION["content"])
        self.addCleanup(terminal.close)
        shown = terminal.read_until(ANSWER).replace("\r", "")
        self.assertEqual("".join(re.findall(r"\x1b\[2m(.*?)\x1b\[0m", shown, re.S)), THOUGHTS + "\n\n")

    def test_a_budget_ends_the_thoughts_and_an_answer_follows(self):
        for budget in (0, 1, 4, 12):
            self.assertEqual(self.ask(thinking_budget=budget, enable_thinking=True, **self.endless), (first_thoughts(budget), ANSWER))
        self.assertEqual(self.ask(thinking_budget=50), (THOUGHTS, ANSWER))
        self.assertEqual(self.ask(**self.endless)[1], "")

    def test_each_choice_has_the_whole_budget(self):
        for more in ({}, {"logprobs": True}):
            reply = self.server.chat([QUESTION], n=3, temperature=0.5, thinking_budget=7, max_tokens=99, **self.endless, **more)
            self.assertEqual([(c["message"]["reasoning_content"], c["message"]["content"]) for c in reply["choices"]],
                             [(first_thoughts(7), ANSWER)] * 3)

    def test_a_budget_goes_with_formats_and_tools(self):
        budget = {"thinking_budget": 7, **self.endless}
        self.assertEqual(self.ask(guided_choice=["No.", ANSWER], **budget), (first_thoughts(7), ANSWER))
        thoughts, text = self.ask(guided_json=SCHEMA, **budget)
        self.assertEqual((thoughts, json.loads(text)), (first_thoughts(7), CITY))
        self.assertEqual(self.ask(tools=TOOLS, **budget), (first_thoughts(7), ANSWER))
        self.assertEqual(self.calls(tool_choice="required", **budget), [("visit", CITY)])

    def test_stop_strings_end_only_the_answer(self):
        self.assertEqual(self.ask(stop=["Check:", "\n", "<", "[", "t", "fits.The"]), (THOUGHTS, ANSWER))
        self.assertEqual(self.ask(stop=["i"]), (THOUGHTS, "The sum "))

    def test_formats_hold_only_for_the_answer(self):
        for fields in ({"guided_choice": ["No.", ANSWER]}, {"guided_regex": r"[A-Za-z ]+\."}, {"grammar": 'root ::= "The" [a-z ]* "."'}):
            self.assertEqual(self.ask(**fields), (THOUGHTS, ANSWER))
        self.assertEqual(self.ask(guided_choice=[" No."]), (THOUGHTS, " No."))

    def test_the_prompt_ends_with_any_begun_text(self):
        head = self.prompt(begun("Well"), **CONTINUE).removesuffix("Well")
        for text in ("|", ">", "over", " a ", "```json\n", "\n", "Use <think>", "<|over|>"):
            self.assertEqual(self.prompt(begun(text), **CONTINUE), head + text)
        self.assertEqual(self.prompt(begun(""), **CONTINUE), self.prompt([QUESTION]))
        self.assertEqual(self.ask(begun("Well, "), **CONTINUE), ("", ANSWER))

    def test_begun_thoughts_are_continued(self):
        opening = "".join(self.form.opening) or "<think>"
        for messages in (begun(opening + "Let me see;"), begun("", reasoning_content="Let me see;")):
            self.assertEqual(self.ask(messages, **CONTINUE), (THOUGHTS, ANSWER))
            self.assertEqual(self.ask(messages, stop="Check", guided_choice=[ANSWER], **CONTINUE), (THOUGHTS, ANSWER))
            self.assertEqual(self.ask(messages, thinking_budget=2, **CONTINUE), (first_thoughts(2), ANSWER))

    def test_an_answer_is_continued_behind_its_thoughts(self):
        marked = ("".join(self.form.opening) or "<think>") + "Easy." + "".join(self.form.closing)
        self.assertEqual(self.ask(begun(marked), **CONTINUE), ("", ANSWER))
        self.assertTrue(self.prompt(begun(marked + "So "), **CONTINUE).endswith(marked + "So "))
        for messages in (begun(marked + "So "), begun("So ", reasoning_content="Easy.")):
            self.assertIn("Easy.", self.prompt(messages, **CONTINUE))
            self.assertEqual(self.ask(messages, stop="is", thinking_budget=1, **CONTINUE), ("", "The sum "))

    def test_a_format_holds_for_the_begun_answer_too(self):
        for text, thoughts in itertools.product(['{"city": "Os', '{\n  "north": true,', json.dumps(CITY)], ["", "Easy."]):
            rest = self.ask(begun(text, reasoning_content=thoughts), guided_json=SCHEMA, **CONTINUE)
            self.assertEqual((rest[0], json.loads(text + rest[1])), ("", CITY))
        self.assertEqual(self.ask(begun("Ma"), guided_choice=["Yes", "Maybe"], **CONTINUE), ("", "ybe"))
        self.assertEqual(self.ask(begun("12", reasoning_content="Easy."), guided_regex="[0-9]{2}-x", **CONTINUE), ("", "-x"))


class OpenedByTheTemplateTest(EachForm, Case):
    FORM = "opened by the template"

    def test_begun_text_may_close_the_thoughts(self):
        self.assertEqual(self.prompt(begun("Easy.</think>So"), **CONTINUE), self.prompt([QUESTION]) + "Easy.</think>So")

    def test_begun_text_is_no_thought_although_the_template_opens_them_before_it(self):
        path = os.path.join(FOLDER.name, "always_open.gguf")
        thinking_model.write(path, self.form._replace(past="<|reply|><think>{{ m.content }}{# </think> #}"))
        with Server(path, *SMALL, "--kv-memory", "16M") as server:
            self.assertEqual(self.ask(begun("Well, "), server=server, **CONTINUE), ("", ANSWER))


class ControlTokensTest(EachForm, Case):
    FORM = "control tokens"

    def test_only_the_markers_of_begun_thoughts_become_control_tokens(self):
        def count(text):
            return self.server.chat(begun(text), max_tokens=1, **CONTINUE)["usage"]["prompt_tokens"]
        text = "<|over|>[THINK][/THINK]"
        self.assertEqual(count("[THINK]a[/THINK]" + text), count("a") + 2 + len(text))


class NamedChannelTest(EachForm, Case):
    FORM = "a named channel"


class MessagesTest(EachForm, Case):
    FORM = "messages"


class TagsTest(EachForm, Case):
    def test_think_is_ollamas_switch(self):
        plain, high, off = (json.loads(kvasir("run", model_of("tags"), "Hi", *SMALL, "--json", *more).stdout)
                            for more in ([], ["--think", "high"], ["--think=false"]))
        self.assertEqual((high["prompt_tokens"], high["reasoning_content"], off["reasoning_content"]), (plain["prompt_tokens"], THOUGHTS, ""))

    def test_the_closing_marker_has_the_templates_line_break(self):
        reply = self.server.chat([QUESTION], thinking_budget=1, return_token_ids=True, max_tokens=4)
        self.assertEqual(reply["choices"][0]["token_ids"], [token_of(text) for text in ("<think>", "First ", "\n", "</think>")])

    def test_thoughts_do_not_open_again_after_their_budget(self):
        eager = {"logit_bias": {str(token_of("<think>")): 100}}
        self.assertEqual(self.ask(thinking_budget=2, **eager)[1], ANSWER)
        self.assertEqual(self.ask(thinking_budget=2, min_tokens=7, temperature=0.5, **eager)[1], ANSWER)

    def test_a_budget_cuts_no_character(self):
        self.assertEqual(self.ask(begun("<think>#"), thinking_budget=3, **CONTINUE), ("éé", ANSWER))

    def test_every_protocol_reads_every_name_of_the_budget(self):
        names = ["reasoning_budget_tokens", "thinking_budget_tokens", "reasoning_budget", "thinking_token_budget", "thinking_budget"]
        for fields in [{"thinking": {"type": "enabled", "budget_tokens": 2}}, {"reasoning": {"max_tokens": 2}}, *({n: 2} for n in names)]:
            with self.subTest(fields=fields):
                self.assertEqual(self.ask(**fields), (first_thoughts(2), ANSWER))
                blocks = self.server.post("/v1/messages", {"messages": [QUESTION], "max_tokens": 99, **fields})["content"]
                self.assertEqual([block[block["type"]] for block in blocks], [first_thoughts(2), ANSWER])
                items = self.server.post("/v1/responses", {"input": [QUESTION], **fields})["output"]
                self.assertEqual([item["content"][0]["text"] for item in items], [first_thoughts(2), ANSWER])
        self.assertRaisesRegex(AssertionError, "^400: .*thinking_budget", self.ask, thinking_budget="much")

    def test_every_protocol_continues(self):
        for mark in ("prefix", "partial"):
            self.assertEqual(self.ask(begun("Well, ", **{mark: True})), ("", ANSWER))
            self.assertEqual(self.ask(begun("Well, ", **{mark: False})), (THOUGHTS, ANSWER))
        thinking = [{"type": "thinking", "thinking": "Let me see;", "signature": ""}]
        blocks = self.server.post("/v1/messages", {"messages": begun(thinking), "max_tokens": 99})["content"]
        self.assertEqual([block[block["type"]] for block in blocks], [THOUGHTS, ANSWER])
        self.assertTrue(self.prompt(begun(thinking, prefix=True)).endswith("<|reply|><think>\nLet me see;"))
        items = self.server.post("/v1/responses", {"input": begun("Well, "), **CONTINUE})["output"]
        self.assertEqual([item["content"][0]["text"] for item in items], [ANSWER])

    def test_a_begun_call_is_reported_whole(self):
        text = '<tool_call>\n{"name": "visit", "arguments": {"city": "Os'
        self.assertEqual(self.calls(begun(text), tool_choice="required", **CONTINUE), [("visit", CITY)])

    def test_a_begun_text_outside_the_format_is_not_refused(self):
        self.assertEqual(self.ask(begun("Answer: "), guided_choice=["No."], **CONTINUE), ("", "No."))
        text = '{"city": "Rome", "north": tr'
        self.assertEqual(json.loads(text + self.ask(begun(text), guided_json=SCHEMA, logit_bias={str(ord("}")): 5}, **CONTINUE)[1]),
                         {**CITY, "city": "Rome"})
        self.assertEqual(self.server.metrics()['kvasir_api_adjusted_requests_total{kind="begun_outside_format"}'], 4)

    def test_a_stop_string_or_a_grammar_may_spell_the_closing_marker(self):
        self.assertEqual(self.ask(stop=["Check:", "</think>"]), (THOUGHTS, ""))
        self.assertEqual(self.ask(grammar='root ::= "<think>" [^<]* "</think>" "No."'), ("", f"<think>{THOUGHTS}</think>No."))

    def test_guesses_and_preemption_change_no_token(self):
        def tokens(server):
            bias = {**self.endless["logit_bias"], str(ord(";")): 40}  # Half of the rounds end with ';', so the choices differ.
            reply = server.chat([QUESTION], n=4, temperature=1, thinking_budget=403, return_token_ids=True, logit_bias=bias)
            self.assertEqual([(c["token_ids"].index(token_of("</think>")), c["message"]["content"]) for c in reply["choices"]],
                             [(405, ANSWER)] * 4)
            return [choice["token_ids"] for choice in reply["choices"]]
        with Server(model_of(self.FORM), *SMALL, "--kv-memory", "256K", "--speculate", "ngram") as server:
            self.assertEqual(tokens(server), tokens(self.server))
            metrics = server.metrics()
        self.assertGreater(metrics["kvasir_engine_preemptions_total"], 0)
        self.assertGreater(metrics["kvasir_engine_accepted_draft_tokens_total"], 0)

    def test_a_requests_own_values_win_over_the_servers(self):
        options = ["--kv-memory", "16M", "--chat-template-kwargs", '{"enable_thinking": false}', "--reasoning-budget", "2"]
        with Server(model_of(self.FORM), *SMALL, *options) as server:
            self.assertEqual(self.ask(server=server), ("", ANSWER))
            for on in ({"chat_template_kwargs": {"enable_thinking": True}}, {"reasoning_effort": "low"}):
                self.assertEqual(self.ask(server=server, **on), (first_thoughts(2), ANSWER))
            self.assertEqual(self.ask(server=server, reasoning={"max_tokens": 3}), (first_thoughts(3), ANSWER))
            self.assertEqual(self.ask(server=server, enable_thinking=True, thinking_budget=-1), (THOUGHTS, ANSWER))

    def test_the_terminal_has_the_same_options(self):
        def run(command, *options):
            return subprocess.run([BINARY, command, model_of(self.FORM), "-t", "1", *options], input="Sum?\n", capture_output=True,
                                  text=True, env=clean_environment(), timeout=120, check=False)
        for command in ("run", "chat"):
            self.assertIn(f"<think>First add \n</think>\n\n{ANSWER}\n", run(command, "--reasoning-budget", "2", "--stop", "add").stdout)
        for off in (["--reasoning-budget", "0"], ["--reasoning", "off"], ["--default-chat-template-kwargs", '{"enable_thinking": false}']):
            self.assertEqual(run("run", *off).stdout.strip(), ANSWER)
        self.assertIn(THOUGHTS, run("run", "--reasoning-budget", "-1", "--chat-template-kwargs", "{}").stdout)
        wrong = run("run", "--chat-template-kwargs", "enable_thinking=false")
        self.assertEqual(wrong.returncode, 2)
        self.assertRegex(wrong.stderr, "--chat-template-kwargs.*is not valid JSON.*give an object")


if __name__ == "__main__":
    unittest.main()
