#!/usr/bin/env python3
"""How well a library follows a chat, with 20 of XQuAD's articles and with all documents of FOLDER. No token is computed.

    bench/library/chats.py MODEL XQUAD FOLDER

FOLDER is from make_documents.py.
"""

import pathlib
import random
import re
import shutil
import tempfile

import xquad
from choice import report
from served import LIBRARY, Served, chat_of, parser_of

SMALL_DOCUMENT_COUNT = 20
CHAT_COUNT = 300
GREETINGS = ("Hi", "Hello!", "Good morning", "Hey there, how are you?", "Hi, I'm Anna from accounting.", "Guten Tag")
VAGUE = ("Tell me more.", "Why is that?", "Can you explain it in simpler words?", "What else should I know?",
         "Are you sure?", "Give me an example.", "And what happened after that?", "Summarize it in one sentence.",
         "Could you give me more details?", "What are the most important points?", "How many people were involved?",
         "Explain the second part again, in simple terms.")
# These have words that some document is about.
VAGUE_WITH_NOUNS = ("Are there any exceptions?", "How does that work in practice?", "What does that cost?", "Is there a deadline?",
                    "Translate that into German.", "Put it in a table.", "Who is responsible for that?", "What were the consequences?",
                    "Where did you read that?", "Does that apply to me?", "Any limits?", "That is wrong.", "What is the source?",
                    "Who do I contact?", "Interesting, keep going", "What was the reason?", "How much time does it take?",
                    "And in which year?", "Write it as an email to my manager.", "Is it still true?", "What are the risks?",
                    "What is the difference?", "Quote the relevant passage.")


def letters(text: str) -> str:
    """Converters change the spaces and signs."""
    return re.sub(r"[\W_]", "", text.lower())


def try_chats(server: Served, articles: list[xquad.Article], questions: list[xquad.Question]) -> None:
    def is_right(question: xquad.Question, *earlier: str) -> bool:
        return pathlib.PurePath(server.choice(*earlier, question.text) or "").stem == articles[question.article].title

    def is_in_prompt(question: xquad.Question, earlier: str) -> bool:
        prompt = server.call("/apply-template", {"model": LIBRARY, "messages": chat_of(earlier, question.text)})["prompt"]
        return articles[question.article].title in prompt and letters(question.answer) in letters(prompt)

    draw = random.Random(1)
    firsts = draw.sample(questions, CHAT_COUNT)
    report("  a first question gets its article", (is_right(one) for one in firsts))
    report("  also after a greeting", (is_right(one, draw.choice(GREETINGS)) for one in firsts))
    pairs = [(one.text, draw.choice([other for other in questions if other.article != one.article])) for one in firsts]
    report("  a new subject moves", (is_right(second, first) for first, second in pairs))
    report("  its answer is in the prompt", (is_in_prompt(second, first) for first, second in pairs))
    for name, follow_ups in (("a vague follow-up stays", VAGUE), ("also one with nouns", VAGUE_WITH_NOUNS)):
        report(f"  {name}", (server.choice(one.text, draw.choice(follow_ups)) == server.choice(one.text) for one in firsts))


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("folder", type=pathlib.Path)
    options = parser.parse_args()
    articles, questions = xquad.read(options.xquad)
    with tempfile.TemporaryDirectory() as small:
        for article in articles[:SMALL_DOCUMENT_COUNT]:
            shutil.copy(next(path for path in (options.folder / "articles").iterdir() if path.stem == article.title), small)
        for folder, article_count in ((pathlib.Path(small), SMALL_DOCUMENT_COUNT), (options.folder, len(articles))):
            # Without a prefix cache, nothing is prefilled.
            with Served(options, folder, "--kv-disk", "off", "--kv-strategy", "dynamic") as server:
                server.wait_for_scan()
                print(f"{len(server.documents())} documents")
                try_chats(server, articles, [one for one in questions if one.article < article_count])


if __name__ == "__main__":
    main()
