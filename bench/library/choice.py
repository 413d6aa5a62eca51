#!/usr/bin/env python3
"""How often a library of XQuAD's 48 articles chooses the right one. The model only counts tokens, so a small one will do.

    bench/library/choice.py MODEL XQUAD

The files are named by numbers, so that no title helps. In English, it also tries those
questions of whose longer words the article has less than half.
"""

import pathlib
import re
import tempfile
from collections.abc import Iterable

import xquad
from served import Served, parser_of

LANGUAGES = ("en", "zh", "de", "ru", "ar", "th")


def report(what: str, outcomes: Iterable[bool]) -> None:
    results = list(outcomes)
    print(f"{what}: {100 * sum(results) / len(results):.1f} % of {len(results)}", flush=True)


def shared_words(question: str, article: str) -> float:
    words = set(re.findall(r"\w{4,}", question.lower())) - {"what", "when", "where", "which", "were", "does"}
    return len(words & set(re.findall(r"\w+", article.lower()))) / max(1, len(words))


def try_english(server: Served, folder: pathlib.Path) -> None:
    articles, questions = xquad.read(folder)
    report("few shared words", (server.choice(one.text) == f"{one.article}.txt" for one in questions
                                if shared_words(one.text, articles[one.article].text) < 0.5))
    report("German questions", (server.choice(one.text) == f"{one.article}.txt" for one in xquad.read(folder, "de")[1]))


def main() -> None:
    options = parser_of(__doc__).parse_args()
    for language in LANGUAGES:
        articles, questions = xquad.read(options.xquad, language)
        with tempfile.TemporaryDirectory() as folder:
            for place, article in enumerate(articles):
                pathlib.Path(folder, f"{place}.txt").write_text(article.text, encoding="utf-8")
            # Without a prefix cache, nothing is prefilled.
            with Served(options, pathlib.Path(folder), "--kv-disk", "off", "--kv-strategy", "dynamic") as server:
                server.wait_for_scan()
                report(language, (server.choice(one.text) == f"{one.article}.txt" for one in questions))
                if language == "en":
                    try_english(server, options.xquad)


if __name__ == "__main__":
    main()
