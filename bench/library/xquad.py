"""Reads XQuAD (Artetxe et al. 2019, CC BY-SA 4.0): 48 articles of Wikipedia with questions, in several languages."""

import json
import pathlib
from typing import NamedTuple


class Question(NamedTuple):
    text: str
    answer: str
    article: int  # Its place among the articles, which is the same in every language.


class Article(NamedTuple):
    title: str
    text: str


def read(folder: pathlib.Path, language: str = "en") -> tuple[list[Article], list[Question]]:
    entries = json.loads((folder / f"xquad.{language}.json").read_text(encoding="utf-8"))["data"]
    articles = [Article(entry["title"], "\n\n".join(paragraph["context"] for paragraph in entry["paragraphs"]))
                for entry in entries]
    questions = [Question(asked["question"], asked["answers"][0]["text"], place)
                 for place, entry in enumerate(entries) for paragraph in entry["paragraphs"] for asked in paragraph["qas"]]
    return articles, questions
