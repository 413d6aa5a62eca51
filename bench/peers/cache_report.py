"""The table and the picture of cache.py."""

import pathlib
import statistics
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from svg_chart import CACHED_COLOUR, COLD_COLOUR, Bar, bar_chart

Figures = dict[str, dict[str, float]]  # "seconds" and "computed" of each row of a case, in one round.
Runs = dict[str, dict[str, list[Figures]]]  # The rounds, by case and engine.

OURS = ("Kvasir", "Kvasir --fast")
BARS = ("cold", "again", "after a restart", "on a second server", "on a busy server")


def rows(runs: Runs, figure: str) -> dict[str, dict[str, list[float]]]:
    """Each round's figure, by row and engine."""
    found: dict[str, dict[str, list[float]]] = {}
    for by_engine in runs.values():
        for engine in names(runs):
            for figures in by_engine.get(engine, []):
                for row, values in figures.items():
                    found.setdefault(row, {}).setdefault(engine, []).append(values[figure])
    return found


def names(runs: Runs) -> list[str]:
    measured = {name for by_engine in runs.values() for name, rounds in by_engine.items() if rounds}
    return sorted(measured, key=lambda name: (name not in OURS, name))


def shown(value: float, figure: str) -> str:
    digits = 0 if figure == "computed" or value >= 10 else 1 if value >= 1 else 2
    return f"{value:,.{digits}f}"


def cell(values: list[float], figure: str) -> str:
    if not values:
        return "not run"
    median, low, high = (shown(value, figure) for value in (statistics.median(values), min(values), max(values)))
    return median if low == high else f"{median} [{low}, {high}]"


def table(runs: Runs) -> str:
    lines, engines = [], names(runs)
    for figure, title in (("seconds", "seconds"), ("computed", "prompt tokens computed")):
        lines += ["", f"| {title} | {' | '.join(engines)} |", "|---" * (len(engines) + 1) + "|"]
        lines += [f"| {row} | {' | '.join(cell(values.get(engine, []), figure) for engine in engines)} |"
                  for row, values in rows(runs, figure).items()]
    return "\n".join(lines[1:])


def chart(runs: Runs, title: str) -> str:
    """SVG: the first engine's median TTFTs on a linear axis."""
    engine = names({"prompt": runs["prompt"]})[0]
    seconds_of = {row.rpartition(", ")[2]: values.get(engine, []) for row, values in rows(runs, "seconds").items()}
    medians = {bar: statistics.median(seconds_of[bar]) for bar in BARS if seconds_of.get(bar)}
    return bar_chart(title, [Bar(row, seconds, f"{shown(seconds, 'seconds')} s", CACHED_COLOUR if number else COLD_COLOUR)
                             for number, (row, seconds) in enumerate(medians.items())])
