#!/usr/bin/env python3
"""How many of 150 questions get a right answer from a library, and how many from ordinary RAG over the same documents.

    bench/library/right_answers.py MODEL XQUAD FOLDER --kv-disk DIR

FOLDER is from make_documents.py. An answer is right if it contains XQuAD's, apart from case, articles and punctuation.
"""

import concurrent.futures
import pathlib
import random
import re
from typing import Any

import retrieval
import xquad
from served import LIBRARY, Served, chat_of, parser_of

QUESTION_COUNT = 150


def plain(text: str) -> str:
    return " ".join(word for word in re.findall(r"\w+", text.lower()) if word not in ("a", "an", "the"))


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--kv-disk", required=True, metavar="DIR")
    options = parser.parse_args()
    articles, all_questions = xquad.read(options.xquad)
    questions = random.Random(1).sample(all_questions, QUESTION_COUNT)
    texts = [f"{question.text} Answer in a few words." for question in questions]
    with Served(options, options.folder, "--kv-disk", options.kv_disk) as server:
        server.wait_for_scan()

        def answer(name: str, model: str, chats: list[list[dict[str, str]]]) -> list[Any]:
            with concurrent.futures.ThreadPoolExecutor(8) as pool:
                replies = list(pool.map(lambda chat: server.ask("", model, messages=chat, max_tokens=32), chats))
            right = sum(f" {plain(question.answer)} " in f" {plain(reply['choices'][0]['message']['content'])} "
                        for question, reply in zip(questions, replies, strict=True))
            print(f"{name}: {right} of {len(chats)} are right", flush=True)
            return replies

        replies = answer("the library", LIBRARY, [chat_of(text) for text in texts])
        chosen = sum(pathlib.PurePath(reply["model"]).stem == articles[question.article].title
                     for question, reply in zip(questions, replies, strict=True))
        print(f"{chosen} of them got their own article", flush=True)
        answer("RAG", options.model, retrieval.chats_for(options.kvasir, retrieval.passages_of(server), texts))


if __name__ == "__main__":
    main()
