#!/usr/bin/env python3
"""Writes the expected outputs of the chat template tests with Python's jinja2.

The environment is the one of Hugging Face tokenizers' apply_chat_template: immutable sandbox,
trim_blocks, lstrip_blocks, loop controls, tojson as json.dumps, raise_exception, strftime_now and
generation blocks. As in Kvasir, a namespace's lists may change. Needs the package jinja2 (3.1). Run it after adding a template, a conversation
or an expression under src/text/testdata:

    python3 tools/template_oracle.py            # rewrites the expected outputs
    python3 tools/template_oracle.py --check    # fails when a committed file differs
    python3 tools/template_oracle.py --templates DIR    # writes DIR/NAME.json for each DIR/NAME.jinja, and DIR/rendered.json

Files, all under src/text/testdata:
    template_expressions.json   [[template, expected or null for an error], ...]
    template_context.json       the variables those templates see
    conversations.json          [{name, messages, tools, variables, add_generation_prompt}, ...]
    templates/NAME.jinja        a template of our own
    templates/NAME.json         {conversation: expected, {"raises": message} when the template
                                itself refuses with raise_exception, or null for another error}
    answers.json                {tools, answers: [{name, thoughts, content, calls}, ...]}
    forms/NAME.jinja            a template of our own with one form of calls
    forms/rendered.json         [{template, name, prompt, text, thoughts, content, calls}, ...]: each answer as the
                                text that a model would write, with the parts that the template shows
"""
import argparse
import copy
import datetime
import functools
import itertools
import json
import os
import pathlib
import re
import sys

import jinja2
import jinja2.ext
import jinja2.nodes
import jinja2.sandbox
import jinja2.utils

TESTDATA = pathlib.Path(__file__).resolve().parent.parent / "src" / "text" / "testdata"
NOW = datetime.datetime(2026, 1, 2, 3, 4, 5)
BOS, EOS = "<s>", "</s>"


class Refusal(jinja2.exceptions.TemplateError):
    """What raise_exception raises."""


class Generation(jinja2.ext.Extension):
    """{% generation %} marks what the assistant wrote; it prints its body."""

    tags = {"generation"}

    def parse(self, parser):
        line = next(parser.stream).lineno
        body = parser.parse_statements(["name:endgeneration"], drop_needle=True)
        call = self.call_method("_body")
        return jinja2.nodes.CallBlock(call, [], [], body).set_lineno(line)

    def _body(self, caller):
        return caller()


class Sandbox(jinja2.sandbox.ImmutableSandboxedEnvironment):
    """Also allows ns.member.append() and ns.member.pop() of a list in a namespace."""

    member = None

    def getattr(self, obj, attribute):
        if obj is self.member and isinstance(obj, list) and attribute in ("append", "pop"):
            return getattr(obj, attribute)
        value = super().getattr(obj, attribute)
        self.member = value if isinstance(obj, jinja2.utils.Namespace) else None
        return value


def environment():
    env = Sandbox(
        trim_blocks=True, lstrip_blocks=True, extensions=[Generation, jinja2.ext.loopcontrols])

    def tojson(value, ensure_ascii=False, indent=None, separators=None, sort_keys=False):
        return json.dumps(value, ensure_ascii=ensure_ascii, indent=indent, separators=separators,
                          sort_keys=sort_keys)

    def raise_exception(message):
        raise Refusal(message)

    env.filters["tojson"] = tojson
    env.globals["raise_exception"] = raise_exception
    env.globals["strftime_now"] = NOW.strftime
    return env


@functools.lru_cache(maxsize=1)
def compiled(source):
    return environment().from_string(source)


def render(source, variables):
    """The output, {"raises": message}, or None when jinja2 reports an error."""
    try:
        text = compiled(source).render(**variables)
        text.encode("utf-8")  # A lone surrogate is no text.
        return text
    except Refusal as refusal:
        return {"raises": str(refusal.message)}
    except Exception:  # Any failure of a template is one to us, too.
        return None


def expressions():
    path = TESTDATA / "template_expressions.json"
    context = dict(messages=[], tools=None, documents=None, add_generation_prompt=True,
                   bos_token=BOS, eos_token=EOS)
    context.update(json.loads((TESTDATA / "template_context.json").read_text()))
    cases = json.loads(path.read_text())
    # Each sees a fresh copy: some of jinja2's filters change a list in place.
    lines = [json.dumps([case[0], render(case[0], copy.deepcopy(context))], ensure_ascii=False)
             for case in cases]
    return path, "[\n" + ",\n".join(lines) + "\n]\n"


def conversations(folder):
    cases = json.loads((TESTDATA / "conversations.json").read_text())
    for path in sorted(folder.glob("*.jinja")):
        expected = {}
        for case in cases:
            variables = {"documents": None, **case.get("variables", {})}
            variables.update(messages=case["messages"], tools=case.get("tools"),
                             add_generation_prompt=case.get("add_generation_prompt", True),
                             bos_token=BOS, eos_token=EOS)
            expected[case["name"]] = render(path.read_text(), copy.deepcopy(variables))
        yield path.with_suffix(".json"), json.dumps(expected, ensure_ascii=False, indent=0) + "\n"


def rendered_turn(source, tools, answer):
    """The prompt of a question, and the conversation with `answer` behind it. None if no call can be rendered."""
    question = {"role": "user", "content": "Will it rain?"}
    calls = answer.get("calls", [])
    more = {"functions": "[]", "datetime": ""} if "+ functions" in source else {}  # FireFunction's way to get the tools.
    for given, content, dump in itertools.product((tools, None), ("", None), (copy.deepcopy, json.dumps)):
        message = {"role": "assistant", "content": answer.get("content", content)}
        if "thoughts" in answer:
            message.update(dict.fromkeys(("reasoning_content", "reasoning", "thinking"), answer["thoughts"]))
        if calls:
            message["tool_calls"] = [{"id": f"abcdefgh{i}", "type": "function", "function": {"name": name, "arguments": dump(arguments)}}
                                     for i, (name, arguments) in enumerate(calls)]
        prompt, whole = (render(source, dict(messages=messages, tools=given, add_generation_prompt=len(messages) == 1,
                                             bos_token=BOS, eos_token=EOS, **more)) for messages in ([question], [question, message]))
        if isinstance(prompt, str) and isinstance(whole, str):
            prompt, whole = (text.partition(question["content"])[2] for text in (prompt, whole))
            if all(name in whole for name, _ in calls):
                return prompt, whole
    return None


def shared_start(a, b):
    """The length of what both texts begin with, without a part of a tag."""
    return len(re.sub(r"<[^<>]*$", "", os.path.commonprefix([a, b])))


def written_answer(source, tools, answer):
    """`answer` with the text that a model writes for it. None if the template does not show it."""
    turn, plain = rendered_turn(source, tools, answer), rendered_turn(source, tools, {"content": "Perhaps"})
    if not turn or not plain:
        return None
    prompt, whole = turn
    begin = shared_start(prompt, whole)
    if "Action:" in prompt[begin:]:  # Command R+ repeats its instructions wherever the conversation ends.
        begin = len(plain[1].partition("Perhaps")[0])
        whole = whole[:whole.rindex("<|START_OF_TURN_TOKEN|>")]
    text = whole[begin:]
    shown = {key: value for key, value in answer.items() if key in ("name", "calls") or value in text}
    if "content" in shown and "calls" in shown:
        # Some templates show this text as thoughts, behind the calls or as a turn of its own.
        before, _, behind = text.partition(shown["content"])
        if shown["calls"][0][0] not in behind or "analysis" in before or "Assistant" in behind:
            return None
    elif "calls" not in shown:
        if "content" not in shown or (whole[:begin].rstrip().endswith("<think>") and "</think>" not in text):
            return None
        # The tag that ends the turn ends the generation too, and is no part of the text.
        before, content, behind = text.partition(shown["content"])
        text = before + content + re.split(r"</s>|<(?!\|sep\|)[^<>]*(?:end|eo[st]|over|return|turn|sep|/assistant)[^<>]*>|<\|close\|>message|\[e~\[", behind, flags=re.I)[0]
    # The prompt may open thoughts that a past answer lacks, or open them in other words.
    fits = text.startswith(shown["thoughts"]) and "<" not in prompt[begin:] if "thoughts" in shown else "content" not in shown
    return {**shown, "prompt": prompt if fits else whole[:begin], "text": text}


def answers(folder):
    cases = json.loads((TESTDATA / "answers.json").read_text())
    lines = []
    for path in sorted(folder.glob("*.jinja")):
        source, markers = path.read_text(), ""
        for answer in cases["answers"]:
            answer = json.loads(json.dumps(answer).replace("MARKERS", json.dumps(markers)[1:-1]))
            written = written_answer(source, cases["tools"], answer)
            if written:
                markers = markers or " a ".join(["", *re.findall(r"<[^<>]*>|\[[A-Z_]+\]|[]})']", written["text"]), ""])
                lines.append(json.dumps({"template": path.stem, **written}, ensure_ascii=False))
    return folder / "rendered.json", "[\n" + ",\n".join(lines) + "\n]\n"


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--check", action="store_true", help="write nothing; fail on differences")
    parser.add_argument("--templates", type=pathlib.Path, metavar="DIR",
                        help="write the expected outputs of the templates in this folder, and nothing else")
    arguments = parser.parse_args()
    if arguments.templates:
        files = list(conversations(arguments.templates))
        if not files:
            sys.exit(f"{arguments.templates} has no file NAME.jinja")
        files.append(answers(arguments.templates))
    else:
        files = [expressions(), *conversations(TESTDATA / "templates"), answers(TESTDATA / "forms")]
    stale = []
    for path, text in files:
        if arguments.check:
            if not path.exists() or path.read_text() != text:
                stale.append(path.name)
        else:
            path.write_text(text)
    if stale:
        sys.exit("differs from jinja2: " + ", ".join(stale))


if __name__ == "__main__":
    main()
