#!/usr/bin/env python3
"""Decode speed on new text, for running servers with one model. It shows what a draft model gains.

    bench/draft_bench.py URL URL... [--cases new,japanese] [--tokens 120] [--rounds 24]

Each round gives the same requests to all servers in turn, and another one goes first each time. The speed is that of
the streams from their first token to their end. Every second prompt is sampled, and half of them ask for no reasoning.

    new       prompts of six kinds: chat, writing, maths, code, a given source, and other languages
    long      the same behind a system prompt of --characters, by default about 8,000 tokens
    two       two at a time
    many      16 at a time
    short     answers of 10 tokens
    japanese  Japanese questions
    edit      a function is to be written again, with a change
    json      answers that follow a schema
    random    answers at a temperature of 2, which no draft can guess
    documents questions about eight documents of 500 to 8,000 tokens, which are made of the articles in --xquad
    readers   the same, with a question about each document at a time

Each server reads the documents before it is timed. It also guesses from its earlier answers, so let a second run with
the same servers or disk cache skip the used questions with --first-round. A round of readers uses eight.

Printed for each server: the medians of its speed and TTFT, and of its speed over the first server's in the same
round, with their quartiles; and how many answers differ from the first server's.
"""

import argparse
import concurrent.futures
import json
import pathlib
import random
import re
import statistics
import sys
import time
from typing import Any, NamedTuple

from http_client import open_reply

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "library"))
import xquad  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[1]
SCRIPTS = ROOT / "tools"
DOCUMENT_CHARACTERS = [2_200, 2_800, 3_600, 4_600, 6_800, 9_000, 18_000, 36_500]
DOCUMENT_CASES = ("documents", "readers")
STREAMS = {"two": 2, "many": 16}
STREAMING = {"stream": True, "stream_options": {"include_usage": True}}
SOURCE = ("The ferry to Holm leaves at 7:40 and 16:15 on weekdays, and only at noon on Sundays. Bicycles travel free, but cars "
          "must be booked two days ahead. In winter, crossings are cancelled when the wind exceeds force eight, and "
          "passengers then get their fare back or a night at the harbour inn.\n\n")
KINDS = [
    ["My sourdough never rises much. What could be wrong?", "How do I choose between renting and buying a flat?",
     "Why do cats knead blankets?", "I have three days in Lisbon. What should I see?"],
    ["Write a letter to a neighbour about a fallen fence.", "Tell a story about a lighthouse keeper who loses her voice.",
     "Write a product description for a folding kayak.", "Write a short speech for a colleague's retirement."],
    ["A tank fills in 6 hours and drains in 9. How long does it take with both taps open?", "Solve 3x^2 - 14x + 8 = 0.",
     "What is the chance of at least one six in four throws of a die?", "Prove that the sum of two odd numbers is even."],
    ["Write a Python function that merges overlapping intervals.", "Write an SQL query for each customer's latest order.",
     "Write a Rust function that counts the words of a file.", "Write a shell script that renames photos by their date."],
    [SOURCE + task for task in ("Summarize this for a tourist.", "What happens in a storm, and why might that be?",
                                "Turn this into questions and answers.", "Rewrite this in a friendly tone.")],
    ["Erkläre, wie eine Wärmepumpe funktioniert.", "Quels sont les avantages du train de nuit ?",
     "¿Cómo se prepara una buena tortilla de patatas?", "Spiega perché le foglie cambiano colore in autunno."],
]
PROMPTS = [kind[index] for index in range(4) for kind in KINDS]
JAPANESE = ["日本の四季について説明してください。", "おいしい味噌汁の作り方を教えてください。", "京都で一日過ごすなら、どこへ行くべきですか。",
            "地震に備えて何を準備すればよいですか。"]
EDITS = ["Add a comment to each step.", "Give the variables longer names.", "Add a check of the arguments."]
SUBJECTS = ["a novel", "a hiking trail", "a soup", "a laptop", "a city", "a board game", "a bird", "a museum"]
SCHEMA = {"type": "object", "additionalProperties": False, "required": ["title", "year", "tags", "summary", "strengths"],
          "properties": {"title": {"type": "string"}, "year": {"type": "integer"}, "summary": {"type": "string"},
                         "tags": {"type": "array", "items": {"type": "string"}},
                         "strengths": {"type": "array", "items": {"type": "object", "required": ["aspect", "reason"],
                                       "properties": {"aspect": {"type": "string"}, "reason": {"type": "string"}}}}}}


class Answer(NamedTuple):
    text: str
    speed: float
    ttft: float


class Document(NamedTuple):
    text: str
    questions: list[str]


def read_documents(folder: pathlib.Path, count: int = len(DOCUMENT_CHARACTERS)) -> list[Document]:
    """Each document begins with the next unused article. It gets the questions whose answers it contains."""
    articles, questions = xquad.read(folder)
    documents, end = [], 0
    for characters in DOCUMENT_CHARACTERS[:count]:
        begin, text = end, ""
        while len(text) < characters:
            text += articles[end].text + "\n\n"
            end += 1
        text = text[:characters]
        asked = [one.text for one in questions if begin <= one.article < end and one.answer in text]
        documents.append(Document(text, random.Random(0).sample(asked, len(asked))))
    return documents


def question_body(documents: list[Document], number: int, tokens: int) -> dict[str, Any]:
    series, place = divmod(number, len(documents))
    text, questions = documents[place]
    if series >= len(questions):
        raise SystemExit(f"document {place + 1} has only {len(questions)} questions; ask for fewer or earlier rounds")
    messages = [{"role": "system", "content": text}, {"role": "user", "content": questions[series]}]
    return {"messages": messages, "max_tokens": tokens, "seed": number, "temperature": 0.6 * ((number + series) % 2),
            "top_p": 0.95, "chat_template_kwargs": {"enable_thinking": False}, **STREAMING}


def edit_requests() -> list[str]:
    functions = [match[0] for path in sorted(SCRIPTS.glob("*.py"))
                 for match in re.finditer(r"^def .*\n(?:    .*\n){8,14}\n", path.read_text(), re.M)]
    return [f"```python\n{code}```\n{EDITS[place % len(EDITS)]} Reply with the whole function."
            for place, code in enumerate(functions)]


def prompts_of(case: str) -> list[str]:
    if case == "edit":
        return edit_requests()
    if case == "json":
        return [f"Describe {subject} that you like, as JSON." for subject in SUBJECTS]
    return JAPANESE if case == "japanese" else PROMPTS


def body_of(case: str, number: int, tokens: int, long_characters: int = 0) -> dict[str, Any]:
    prompts = prompts_of(case)
    messages = [{"role": "user", "content": prompts[number % len(prompts)]}]
    if case == "long":
        pages = "".join(path.read_text() for path in sorted((ROOT / "docs" / "api").glob("*.md")))
        messages.insert(0, {"role": "system", "content": pages[:long_characters]})
    series = number // len(KINDS)
    reasons = series % 4 < 2 and case not in ("japanese", "long", "edit", "json")
    salt = f"{case} {number // len(prompts)}"  # Otherwise a server would guess from its earlier answer to the same prompt.
    structured = {"response_format": {"type": "json_schema", "json_schema": {"name": "x", "schema": SCHEMA}}} if case == "json" else {}
    return {**structured, "messages": messages, "cache_salt": salt, "max_tokens": 10 if case == "short" else tokens, "seed": number,
            "temperature": 2 if case == "random" else 0.6 * ((number + series) % 2), "top_p": 1 if case == "random" else 0.95,
            "chat_template_kwargs": {"enable_thinking": reasons}, **STREAMING}


def ask(url: str, body: dict[str, Any]) -> Answer:
    start, times, text, tokens = time.monotonic(), [], "", 0
    with open_reply(url, "POST", "/v1/chat/completions", body) as reply:
        if reply.status != 200:
            raise SystemExit(f"{url} answered {reply.status}: {reply.read()[:300]!r}")
        for event in (json.loads(line[6:]) for line in reply if line.startswith(b"data: {")):
            tokens = (event.get("usage") or {}).get("completion_tokens", tokens)
            delta = event["choices"][0]["delta"] if event["choices"] else {}
            if piece := (delta.get("reasoning_content") or "") + (delta.get("content") or ""):
                text += piece
                times.append(time.monotonic())
    return Answer(text, (tokens - 1) / (time.monotonic() - times[0]), times[0] - start)


def run_round(url: str, bodies: list[dict[str, Any]]) -> Answer:
    """The streams of a round as one."""
    with concurrent.futures.ThreadPoolExecutor(len(bodies)) as pool:
        answers = list(pool.map(lambda body: ask(url, body), bodies))
    return Answer("".join(one.text for one in answers), sum(one.speed for one in answers), max(one.ttft for one in answers))


def report(case: str, urls: list[str], answers: dict[str, list[Answer]]) -> None:
    for url in urls:
        pairs = list(zip(answers[url], answers[urls[0]], strict=True))
        low, ratio, high = statistics.quantiles([own.speed / first.speed for own, first in pairs], method="inclusive")
        print(f"{case:10}{url:24}{statistics.median(one.speed for one in answers[url]):6.1f} tokens/s, "
              f"{ratio:.2f} [{low:.2f}, {high:.2f}] times; TTFT {statistics.median(one.ttft for one in answers[url]):.2f} s; "
              f"{sum(own.text != first.text for own, first in pairs)} of {len(pairs)} differ", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("urls", nargs="+")
    parser.add_argument("--cases", default="new")
    parser.add_argument("--tokens", type=int, default=120)
    parser.add_argument("--rounds", type=int, default=len(PROMPTS))
    parser.add_argument("--characters", type=int, default=36_000)
    parser.add_argument("--first-round", type=int, default=0)
    parser.add_argument("--xquad", type=pathlib.Path, help="the folder with xquad.en.json")
    parser.add_argument("--documents", type=int, default=len(DOCUMENT_CHARACTERS), help="take only so many short ones")
    options = parser.parse_args()
    urls: list[str] = options.urls
    cases: list[str] = options.cases.split(",")
    if options.xquad is None and set(cases) & set(DOCUMENT_CASES):
        parser.error("the cases about documents need --xquad")
    if set(DOCUMENT_CASES) <= set(cases):
        parser.error("documents and readers have the same questions; run them apart, with different --first-round")
    documents = read_documents(options.xquad, options.documents) if options.xquad else []
    for url in urls:
        ask(url, body_of("new", 0, 24) | {"messages": [{"role": "user", "content": "Describe a meadow."}]})
        for document in documents:
            ask(url, question_body([document._replace(questions=["What is this text about?"])], 0, 8))
    for case in cases:
        answers: dict[str, list[Answer]] = {url: [] for url in urls}
        streams = len(documents) if case == "readers" else STREAMS.get(case, 1)
        for number in range(options.first_round, options.first_round + options.rounds):
            bodies = [question_body(documents, request, options.tokens) if case in DOCUMENT_CASES
                      else body_of(case, request, options.tokens, options.characters)
                      for request in range(number * streams, (number + 1) * streams)]
            first = number % len(urls)
            for url in urls[first:] + urls[:first]:
                answers[url].append(run_round(url, bodies))
        report(case, urls, answers)


if __name__ == "__main__":
    main()
