#!/usr/bin/env python3
"""Checks the documentation and the text of the repository against the tree.

Fails on: a path named in a page at the root or under docs/, or a page of docs/ named in any other file, that does
not exist; a relative link that leads to no file or to no heading; a note to do something later that names no owner in
parentheses; an absolute path of somebody's machine in any text file; a row of figures in the README that the
benchmarks lack; a page that another file names without its folder, or with a "Heading" in front, and that is not
there; users' pages that are more or longer than the manual may have; too many words in docs/dev.

A path is recognised between backticks, by its first folder. `NAME`, `*` and `<...>` stand for anything.
build/ and files that `./dev` makes are not checked.
"""

import glob
import os
import re
import subprocess
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
TOPS = ("src", "app", "tests", "bench", "docs", "tools", "cmake", ".ci")
SKIPPED = (".gguf", ".png", ".bin")
# Spelled so that this file does not contain what it looks for.
MACHINE_PATH = re.compile(r"(?<![\w./$}~-])/" + r"(?:root|home|work)/\w")
# As in `see "Clearing" in BUCKET.md`. Only pages have names in capitals.
BARE_PAGE = re.compile(r'(?:"([^"]+)" in |(?<![\w/.-]))([A-Z][A-Z_]+\.md)\b(?:#([\w-]+))?')
USERS_PAGE = re.compile(r"(?:README|CHANGELOG|SECURITY|docs/(?!dev/).*)\.md")
MAX_USERS_PAGES = 36
MAX_USERS_WORDS = 51_500
MAX_DEV_WORDS = 47_000
UNOWNED = re.compile(r"\b(?:TO" + r"DO|FIX" + r"ME|XX" + r"X)\b(?!\([\w.-]+\))")


def tracked_files():
    """Every file that belongs to the repository, added or not."""
    done = subprocess.run(["git", "-C", ROOT, "ls-files", "--cached", "--others", "--exclude-standard"],
                          capture_output=True, text=True)
    if done.returncode == 0:
        return [name for name in done.stdout.splitlines() if os.path.isfile(os.path.join(ROOT, name))]
    found = sorted(glob.glob("*.md", root_dir=ROOT))
    for top in TOPS:
        for folder, _, names in os.walk(os.path.join(ROOT, top)):
            found += [os.path.relpath(os.path.join(folder, name), ROOT) for name in names]
    return found


def exists(path):
    """Whether `path` names something here, from the root or from src/."""
    pattern = re.sub(r"<[^>]*>|\{[^}]*\}|(?<![A-Z])(?:NAME|PRESET|MODULE)(?![A-Z])", "*", path.rstrip("/"))
    return any(glob.glob(os.path.join(ROOT, base, pattern)) for base in ("", "src"))


def anchor_of(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def anchors(page: str) -> set[str]:
    """The anchors that GitHub gives to the headings of a page."""
    with open(page, encoding="utf-8") as file:
        text = re.sub(r"(?ms)^ *```.*?^ *```", "", file.read())
    found: set[str] = set()
    for heading in re.findall(r"(?m)^#+ +(.*\S)", text):
        name = anchor_of(heading)
        found.add(next(a for a in (name, *(f"{name}-{n}" for n in range(1, len(found) + 1))) if a not in found))
    return found


def leads_somewhere(path: str, anchor: str) -> bool:
    """Whether the file exists and, if it is a page and `anchor` is not empty, has that heading."""
    full = os.path.join(ROOT, path)
    return os.path.exists(full) and (not anchor or not path.endswith(".md") or anchor in anchors(full))


def check_page(path, text, modules, problems):
    for number, line in enumerate(text.splitlines(), 1):
        for word in re.findall(r"`([^`\s]+)`", line) + re.findall(r"`\./([^`\s]+)[^`]*`", line):
            word = re.sub(r":\d+$", "", word).removeprefix("./")
            if "/" in word and word.split("/")[0] in TOPS + tuple(modules) and not exists(word):
                problems.append(f"{path}:{number}: {word} does not exist")
    check_links(path, text, problems)


def check_links(path: str, text: str, problems: list[str]) -> None:
    for number, line in enumerate(text.splitlines(), 1):
        for target in re.findall(r"\]\(([^)\s]+)[^)]*\)", line):
            if "://" in target or target.startswith("mailto:"):
                continue
            file, _, anchor = target.partition("#")
            if not leads_somewhere(os.path.join(os.path.dirname(path), file) if file else path, anchor):
                problems.append(f"{path}:{number}: the link to {target} leads nowhere")


def check_text(path, text, problems):
    for number, line in enumerate(text.splitlines(), 1):
        for match in UNOWNED.finditer(line):
            problems.append(f"{path}:{number}: {match.group(0)} without an owner")
        if MACHINE_PATH.search(line):
            problems.append(f"{path}:{number}: absolute path of one machine")
        if not path.endswith(".md"):
            # "repository, docs/x.md" names a page of another project, as a source. So does a URL.
            for named in re.finditer(r"(?<!repository, )(?<!\w/)\b(docs/[\w/-]+\.md)\b(?:#([\w-]+))?", line):
                if not leads_somewhere(named[1], named[2] or ""):
                    problems.append(f"{path}:{number}: {named[0]} does not exist")


def check_bare_names(path: str, text: str, pages: list[str], problems: list[str]) -> None:
    for number, line in enumerate(text.splitlines(), 1):
        for named in BARE_PAGE.finditer(line):
            heading, name, anchor = named.groups("")
            if not any(os.path.basename(page) == name and leads_somewhere(page, anchor or anchor_of(heading)) for page in pages):
                problems.append(f"{path}:{number}: {named[0]} does not exist")


def count_words(pages: list[str]) -> int:
    """Counts as `wc -w` does."""
    words = 0
    for page in pages:
        with open(os.path.join(ROOT, page), "rb") as file:
            words += len(file.read().split())
    return words


def check_size(pages: list[str], problems: list[str]) -> None:
    """Keeps the manuals from growing unnoticed."""
    users_pages = [page for page in pages if USERS_PAGE.fullmatch(page)]
    dev_pages = [page for page in pages if page.startswith("docs/dev/")]
    for manual, count, limit, unit in (
        ("the users' manual", len(users_pages), MAX_USERS_PAGES, "pages"),
        ("the users' manual", count_words(users_pages), MAX_USERS_WORDS, "words"),
        ("docs/dev", count_words(dev_pages), MAX_DEV_WORDS, "words"),
    ):
        if count > limit:
            problems.append(f"docs: {manual} has {count:,} {unit}, but may have {limit:,}; say each thing once")


def check_figures(readme: str, problems: list[str]) -> None:
    """The README only repeats figures: neighbouring cells with numbers must be neighbours in the benchmarks too,
    and a time in seconds must begin a cell there. Quoted output is exempt."""
    readme = re.sub(r"(?s)```text\n.*?```", lambda block: "\n" * block[0].count("\n"), readme)
    benchmarks = ""
    if os.path.exists(path := os.path.join(ROOT, "docs", "BENCHMARKS.md")):
        with open(path, encoding="utf-8") as file:
            benchmarks = file.read()
    for number, line in enumerate(readme.splitlines(), 1):
        figures = re.search(r"(\| [\d.,]+ )+\|", line)
        if figures and figures[0] not in benchmarks:
            problems.append(f"README.md:{number}: the benchmarks have no row with {figures[0]}")
        for seconds in re.findall(r"(\d[\d.,]*) s\b", line):
            if f"| {seconds} " not in benchmarks:
                problems.append(f"README.md:{number}: the benchmarks have no cell with {seconds} seconds")


def main():
    problems = []
    modules = [m for m in sorted(os.listdir(os.path.join(ROOT, "src")))
               if os.path.isdir(os.path.join(ROOT, "src", m))]
    files = tracked_files()
    pages = [path for path in files if path.endswith(".md")]
    check_size(pages, problems)
    for path in files:
        if path.endswith(SKIPPED) or path == "LICENSE" or "/corpus/" in path or re.search(r"/golden/.*\.json$", path):
            continue
        with open(os.path.join(ROOT, path), "rb") as file:
            try:
                text = file.read().decode("utf-8")
            except UnicodeDecodeError:
                continue
        if path.endswith(".md") and ("/" not in path or path.startswith("docs/")):
            check_page(path, text, modules, problems)
        elif path.endswith(".md"):
            check_links(path, text, problems)
        elif path != "tools/check_docs.py":  # It names the pages that it looks for.
            check_bare_names(path, text, pages, problems)
        if path == "README.md":
            check_figures(text, problems)
        check_text(path, text, problems)
    for problem in problems:
        print(problem)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
