#!/usr/bin/env python3
"""Writes the library of the benchmarks: 300 documents, a third each as text, PDF and Word. It needs pandoc and groff.

    bench/library/make_documents.py XQUAD /usr/share/man FOLDER

They are XQuAD's 48 English articles in `articles`, and short pages of Linux's manual in `manual`.
"""

import argparse
import gzip
import pathlib
import subprocess
from collections.abc import Iterator

import xquad

DOCUMENT_COUNT = 300
PAGE_CHARACTERS = range(900, 2800)  # All documents then have about 150,000 tokens.


def filtered(data: bytes, *command: str) -> bytes:
    return subprocess.run(command, input=data, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, check=True).stdout


def manual_pages(folder: pathlib.Path) -> Iterator[tuple[str, str]]:
    for path in sorted(folder.glob("man[1-8]/*.gz")):
        source = gzip.decompress(path.read_bytes())
        if path.is_symlink() or not PAGE_CHARACTERS.start <= len(source) < 2 * PAGE_CHARACTERS.stop:
            continue
        text = filtered(source, "pandoc", "--from=man", "--to=plain", "--wrap=none").decode()
        if len(text) in PAGE_CHARACTERS:
            yield f"manual/{path.stem}", text


def saved_as(extension: str, text: str) -> bytes:
    if extension == "txt":
        return text.encode()
    reader = ("pandoc", "--from=commonmark-raw_html")
    if extension == "docx":
        return filtered(text.encode(), *reader, "--to=docx", "--output=-")
    return filtered(filtered(text.encode(), *reader, "--to=ms", "--standalone"), "groff", "-ms", "-Kutf8", "-Tpdf")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("xquad", "manual", "folder"):
        parser.add_argument(name, type=pathlib.Path)
    options = parser.parse_args()
    texts = [(f"articles/{article.title}", article.text) for article in xquad.read(options.xquad)[0]]
    pages = manual_pages(options.manual)
    texts += [next(pages) for _ in range(DOCUMENT_COUNT - len(texts))]
    for place, (name, text) in enumerate(texts):
        extension = ("txt", "pdf", "docx")[place % 3]
        path = options.folder / f"{name}.{extension}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(saved_as(extension, text))


if __name__ == "__main__":
    main()
