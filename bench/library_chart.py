#!/usr/bin/env python3
"""Draws docs/library.svg from the first table of docs/BENCHMARKS.md#a-library."""

import pathlib

from svg_chart import CACHED_COLOUR, COLD_COLOUR, Bar, bar_chart

DOCS = pathlib.Path(__file__).resolve().parents[1] / "docs"
TITLE = "Time to first token, and right answers: SmolLM3 3B on two Zen 3 cores"
# The heading of a column, and the label and the colour of its bar.
COLUMNS = (("the library", "Kvasir's library", CACHED_COLOUR),
           ("RAG", "RAG on Kvasir", COLD_COLOUR))


def main() -> None:
    section = (DOCS / "BENCHMARKS.md").read_text(encoding="utf-8").split("### A library\n")[1]
    headings, *rows = (line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| "))
    times = next(row for row in rows if row[0] == "TTFT, seconds")
    right = next(row for row in rows if row[0] == "right answers, of 150")
    bars = []
    for heading, label, colour in COLUMNS:
        column = headings.index(heading)
        median = times[column].split()[0]
        bars.append(Bar(label, float(median), f"{median} s; {right[column]} of 150 right", colour))
    (DOCS / "library.svg").write_text(bar_chart(TITLE, bars), encoding="utf-8")


if __name__ == "__main__":
    main()
