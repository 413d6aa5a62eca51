"""The benchmarks' chart writer."""

import html
from typing import NamedTuple

INK, MUTED, GRID = "#1c2430", "#66707e", "#e3e7ec"
COLD_COLOUR, CACHED_COLOUR = "#8b95a3", "#0f8a5f"
CAPTION_PIXELS = 8  # For each character.


class Chart:
    """An SVG picture; str() gives its text. Keywords such as font_weight become attributes such as font-weight."""

    def __init__(self, width: int, height: int, font_size: int = 13) -> None:
        self.parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
                      f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="{font_size}" fill="{INK}">']
        self.add("rect", width="100%", height="100%", fill="#fff")

    def __str__(self) -> str:
        return "\n".join([*self.parts, "</svg>\n"])

    def add(self, tag: str, markup: str = "", **attributes: object) -> None:
        shown = (f' {name.replace("_", "-")}="{round(value, 1) if isinstance(value, float) else value}"'
                 for name, value in attributes.items())
        self.parts.append(f"<{tag}{''.join(shown)}" + (f">{markup}</{tag}>" if markup else "/>"))

    def text(self, x: float, y: float, *pieces: str | tuple[str, str], **style: object) -> None:
        """A piece is a text, or a text and its colour."""
        markup = (html.escape(piece) if isinstance(piece, str) else
                  f'<tspan fill="{piece[1]}">{html.escape(piece[0])}</tspan>' for piece in pieces)
        self.add("text", " ".join(markup), x=x, y=y, **style)

    def rect(self, x: float, y: float, width: float, height: float, colour: str, **style: object) -> None:
        self.add("rect", "", x=x, y=y, width=width, height=height, fill=colour, **style)

    def line(self, points: list[tuple[float, float]], colour: str = GRID, **style: object) -> None:
        self.add("polyline", "", points=" ".join(f"{x:.1f},{y:.1f}" for x, y in points), fill="none", stroke=colour, **style)


class Bar(NamedTuple):
    label: str
    value: float
    caption: str  # The value as it is shown, with its unit.
    colour: str


def bar_chart(title: str, bars: list[Bar]) -> str:
    """SVG: horizontal bars on a linear axis."""
    svg = Chart(700, 48 + 28 * len(bars))
    svg.text(12, 24, title, font_size=15, font_weight=600)
    longest = max(bar.value for bar in bars)
    most_pixels = 510 - CAPTION_PIXELS * max(len(bar.caption) for bar in bars)
    for number, bar in enumerate(bars):
        y, width = 56 + 28 * number, max(1, round(most_pixels * bar.value / longest))
        svg.text(12, y, bar.label, font_size=14)
        svg.rect(170, y - 14, width, 18, bar.colour)
        svg.text(178 + width, y, bar.caption, font_size=14)
    return str(svg)
