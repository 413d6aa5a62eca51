"""The table and the chart of a comparison."""

import html
import math
import statistics

Results = dict[str, dict[str, list[float]]]  # Each round's tokens a second or TTFT, by case and engine.

CLIENTS = (1, 2, 4, 8, 16, 32)
THROUGHPUT, TTFT = "output tokens/s", "TTFT in seconds"
COLOURS = ("#0f8a5f", "#d9730d", "#3b6fd4", "#8a4fbf")

# The cases' names are keys of --json files, which later runs extend, so they are reworded only for display.
LABELS = {": prompt of": ": prefill", ": prompt behind": ": prefill, depth", ": answer behind": ": decode, depth",
          ": 1 answer": ": decode", ": 4 answers": ": decode, batch 4", ": 8 answers": ": decode, batch 8",
          ": 16 answers": ": decode, 16 clients"}


def clients_case(model: str, figure: str, count: int) -> str:
    return f"{model}: {figure} at concurrency {count}"


def label(case: str) -> str:
    for key, shown in LABELS.items():
        case = case.replace(key, shown)
    return case


def ratios(speeds: dict[str, list[float]], engine: str) -> list[float]:
    return [ours / theirs for ours, theirs in zip(speeds["Kvasir"], speeds[engine])]


def best_peer(case: str, speeds: dict[str, list[float]]) -> str | None:
    peers = [engine for engine in speeds if not engine.startswith("Kvasir")]
    return (min if TTFT in case else max)(peers, key=lambda peer: statistics.median(speeds[peer]), default=None)


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} [{min(values):.{digits}f}, {max(values):.{digits}f}]"


def table(results: Results) -> str:
    """One table for each run of cases with the same engines."""
    lines: list[str] = []
    engines: list[str] = []
    for case, speeds in results.items():
        if list(speeds) != engines:
            engines = list(speeds)
            lines += ["", f"| tokens/s | {' | '.join(engines)} | Kvasir / best peer |", "|---" * (len(engines) + 2) + "|"]
        peer = best_peer(case, speeds)
        cells = [f"{statistics.median(speeds[engine]):.1f}" for engine in engines]
        lines.append(f"| {label(case)} | {' | '.join(cells)} | {spread(ratios(speeds, peer), 2) if peer else ''} |")
    return "\n".join(lines[1:])


def curves(title: str, points: list[dict[str, list[float]]], left: int, bottom: int) -> list[str]:
    """A line for each engine through its medians, one for each of CLIENTS."""
    medians = {engine: [statistics.median(point[engine]) for point in points] for engine in points[0]}
    tick = math.ceil(max(map(max, medians.values())) / 4)
    parts = [f'<text x="{left}" y="{bottom - 176}" font-weight="600">{html.escape(title)}</text>',
             f'<text x="{left + 150}" y="{bottom + 34}" text-anchor="middle">clients</text>']
    parts += [f'<path d="M{left} {bottom - 40 * i}h300" stroke="#e3e7ec"/>'
              f'<text x="{left - 8}" y="{bottom - 40 * i + 4}" text-anchor="end">{tick * i}</text>' for i in range(5)]
    parts += [f'<text x="{left + 60 * i}" y="{bottom + 18}" text-anchor="middle">{count}</text>' for i, count in enumerate(CLIENTS)]
    for number, (engine, values) in enumerate(medians.items()):
        colour = COLOURS[number % len(COLOURS)]
        line = " ".join(f"{left + 60 * i},{bottom - 40 * value / tick:.0f}" for i, value in enumerate(values))
        parts.append(f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>'
                     f'<text x="{left + 4}" y="{bottom - 145 + 16 * number}" fill="{colour}">{html.escape(engine)}</text>')
    return parts


def chart(results: Results) -> str:
    """SVG: a bar for the median ratio to the best peer of each case, and a line from the lowest to the highest. Curves follow."""
    first = clients_case("", TTFT, CLIENTS[0])
    swept = [case.removesuffix(first) for case in results if case.endswith(first)]
    rows = [(case, peer, ratios(speeds, peer)) for case, speeds in results.items()
            if THROUGHPUT not in case and TTFT not in case and (peer := best_peer(case, speeds))]
    top = math.ceil(max((max(values) for _, _, values in rows), default=1))
    left, unit, step = 300, 340 / top, 22
    bottom = 36 + step * len(rows)
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="800" height="{bottom + 26 + 250 * len(swept)}" font-family="sans-serif" '
             'font-size="13" fill="#1c2430"><rect width="100%" height="100%" fill="#fff"/>',
             f'<text x="{left}" y="20" font-weight="600">Throughput of Kvasir relative to the best peer</text>']
    for tick in range(top + 1):
        x = left + tick * unit
        parts.append(f'<path d="M{x:.0f} 32V{bottom}" stroke="{"#66707e" if tick == 1 else "#e3e7ec"}"/>'
                     f'<text x="{x:.0f}" y="{bottom + 16}" text-anchor="middle">{tick}</text>')
    for number, (case, peer, values) in enumerate(rows):
        y, median = 36 + step * number, statistics.median(values)
        parts.append(f'<text x="{left - 8}" y="{y + 12}" text-anchor="end">{html.escape(label(case))}</text>'
                     f'<rect x="{left}" y="{y}" width="{median * unit:.0f}" height="15" '
                     f'fill="{"#0f8a5f" if median >= 1 else "#d9730d"}" fill-opacity="0.7"/>'
                     f'<path d="M{left + min(values) * unit:.0f} {y + 7.5}H{left + max(values) * unit:.0f}" stroke="#1c2430"/>'
                     f'<text x="{left + max(values) * unit + 6:.0f}" y="{y + 12}">{median:.2f} × {html.escape(peer)}</text>')
    for number, model in enumerate(swept):
        for x, figure in ((60, THROUGHPUT), (450, TTFT)):
            points = [results[clients_case(model, figure, count)] for count in CLIENTS]
            parts += curves(f"{model}: {figure}", points, x, bottom + 230 + 250 * number)
    return "\n".join([*parts, "</svg>\n"])
