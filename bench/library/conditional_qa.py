#!/usr/bin/env python3
"""Writes a library from ConditionalQA (Sun et al. 2022): pages of gov.uk, about which people ask for their own case.

    bench/library/conditional_qa.py CONDITIONAL_QA FOLDER

It takes the questions whose one answer is a short span of the text, and their pages, if those are short too.
"""

import argparse
import json
import pathlib
import re
from typing import Any

from xquad import Article, Question

MAX_PAGE_CHARACTERS = 5000
MAX_ANSWER_WORDS = 5


def has_short_answer(asked: dict[str, Any]) -> bool:
    answers = [answer for answer, _conditions in asked["answers"]]
    return len(answers) == 1 and answers[0] not in ("yes", "no") and len(answers[0].split()) <= MAX_ANSWER_WORDS


def read(folder: pathlib.Path) -> tuple[list[Article], list[Question]]:
    """Each article's text is HTML. Each question begins with its asker's situation."""
    def entries(name: str) -> list[dict[str, Any]]:
        return list(json.loads((folder / "v1_0" / f"{name}.json").read_text(encoding="utf-8")))

    pages = {page["url"]: "\n".join(page["contents"]) for page in entries("documents")}
    chosen = [asked for asked in entries("train") + entries("dev")
              if has_short_answer(asked) and len(pages[asked["url"]]) < MAX_PAGE_CHARACTERS]
    urls = sorted({asked["url"] for asked in chosen})
    return ([Article(url.rsplit("/", 1)[1], pages[url]) for url in urls],
            [Question(f"{asked['scenario']} {asked['question']}", asked["answers"][0][0], urls.index(asked["url"]))
             for asked in chosen])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=pathlib.Path, help="of haitian-sun/ConditionalQA")
    parser.add_argument("folder", type=pathlib.Path)
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    for article in read(options.checkout)[0]:
        # The set has lost the lists and tables around these elements.
        text = re.sub(r"(?:<li>.*</li>\n?)+", r"<ul>\g<0></ul>", re.sub(r"<(/?)tr>", r"<\1p>", article.text))
        (options.folder / f"{article.title}.html").write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
