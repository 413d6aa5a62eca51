#!/usr/bin/env python3
"""How many questions get a right answer from a library, and how many from ordinary RAG over the same documents.

    bench/library/right_answers.py MODEL XQUAD FOLDER --kv-disk DIR
    bench/library/right_answers.py MODEL CONDITIONAL_QA FOLDER --kv-disk DIR --conditional

FOLDER is from make_documents.py or conditional_qa.py. An answer is right if it contains the set's own, apart from case,
articles and punctuation.
"""

import concurrent.futures
import json
import pathlib
import random
import re
from typing import Any

import conditional_qa
import retrieval
import xquad
from served import LIBRARY, Served, chat_of, parser_of

XQUAD_QUESTION_COUNT, CONDITIONAL_QUESTION_COUNT = 150, 100


def plain(text: str) -> str:
    return " ".join(word for word in re.findall(r"\w+", text.lower()) if word not in ("a", "an", "the"))


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--kv-disk", required=True, metavar="DIR")
    parser.add_argument("--conditional", action="store_true", help="the checkout is ConditionalQA's")
    parser.add_argument("--only", choices=("library", "RAG"))
    parser.add_argument("--replies", type=pathlib.Path, metavar="FILE", help="gets a line of JSON for each reply")
    options = parser.parse_args()
    articles, all_questions = (conditional_qa if options.conditional else xquad).read(options.xquad)
    count = CONDITIONAL_QUESTION_COUNT if options.conditional else XQUAD_QUESTION_COUNT
    questions = random.Random(1).sample(all_questions, count)
    texts = [f"{question.text} Answer in a few words." for question in questions]
    with Served(options, options.folder, "--kv-disk", options.kv_disk) as server:
        server.wait_for_scan()

        def answer(name: str, model: str, chats: list[list[dict[str, str]]]) -> list[Any]:
            with concurrent.futures.ThreadPoolExecutor(8) as pool:
                replies = list(pool.map(lambda chat: server.ask("", model, messages=chat, max_tokens=32), chats))
            right = [f" {plain(question.answer)} " in f" {plain(reply['choices'][0]['message']['content'])} "
                     for question, reply in zip(questions, replies, strict=True)]
            print(f"{name}: {sum(right)} of {len(chats)} are right", flush=True)
            if options.replies is not None:
                with options.replies.open("a", encoding="utf-8") as file:
                    for question, is_right, reply in zip(questions, right, replies, strict=True):
                        print(json.dumps({"by": name, **question._asdict(), "is_right": is_right, "reply": reply}), file=file)
            return replies

        if options.only != "RAG":
            replies = answer("the library", LIBRARY, [chat_of(text) for text in texts])
            chosen = sum(pathlib.PurePath(reply["model"]).stem == articles[question.article].title
                         for question, reply in zip(questions, replies, strict=True))
            print(f"{chosen} of them got their own article", flush=True)
        if options.only != "library":
            answer("RAG", options.model, retrieval.chats_for(options.kvasir, retrieval.passages_of(server), texts))


if __name__ == "__main__":
    main()
