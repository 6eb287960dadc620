"""Markdown tables and SVG plots for report.py."""

import math
from html import escape
from typing import NamedTuple

OWN = "Quoring"
COLORS = ["#0072b2", "#d55e00", "#009e73", "#777777"]
WIDTH = 720

Figures = dict[str, float]


class Row(NamedTuple):
    label: str
    figures: Figures
    higher_is_better: bool = False
    # The label in README, if the row is shown there too.
    headline: str = ""

    def ratio(self) -> float:
        """Above 1, Quoring beats the best other server."""
        own = self.figures[OWN]
        others = [figure for name, figure in self.figures.items() if name != OWN]
        return own / max(others) if self.higher_is_better else min(others) / own


def number(figure: float) -> str:
    """Three significant digits."""
    rounded = float(f"{figure:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:#.3g}"


def table(heading: str, rows: list[Row], ratios: bool = True) -> str:
    names = list(rows[0].figures)
    lines = [[heading, *names] + ["ratio"] * ratios, ["---"] + ["---:"] * (len(names) + ratios)]
    for row in rows:
        lines.append([row.label, *(number(row.figures[name]) for name in names)])
        if ratios:
            lines[-1].append(number(row.ratio()))
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def text(x: float, y: float, words: str, anchor: str = "middle", color: str = "#222") -> str:
    place = f'x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"'
    return f'<text {place} fill="{color}">{escape(words)}</text>'


def line(points: list[tuple[float, float]], color: str, width: int = 1) -> str:
    path = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="{width}"/>'


def svg(title: str, height: int, parts: list[str]) -> str:
    size = f'width="{WIDTH}" height="{height}"'
    font = 'font-family="sans-serif" font-size="13"'
    root = f'<svg xmlns="http://www.w3.org/2000/svg" {size} {font}>'
    background = f'<rect {size} fill="#fff"/>'
    return "\n".join([root, background, text(WIDTH / 2, 20, title), *parts, "</svg>\n"])


def ratio_plot(title: str, rows: list[Row]) -> str:
    """A bar for each row, on a logarithmic scale around 1."""
    middle, height = 460, 50 + 20 * len(rows)
    scale = 200 / max(1, *(abs(math.log(row.ratio())) for row in rows))
    parts = [line([(middle, 34), (middle, height - 10)], "#222")]
    for index, row in enumerate(rows):
        x, y, loses = middle + scale * math.log(row.ratio()), 46 + 20 * index, row.ratio() < 1
        parts.append(text(10, y + 4, row.label, "start"))
        parts.append(line([(middle, y), (x, y)], COLORS[loses], 13))
        parts.append(text(x + (-24 if loses else 24), y + 4, number(row.ratio())))
    return svg(title, height, parts)


def line_plot(title: str, rows: list[Row]) -> str:
    """A line for each server over evenly spaced rows, on a logarithmic scale."""
    exponents = [math.log10(figure) for row in rows for figure in row.figures.values()]
    low, high = math.floor(min(exponents)), math.floor(max(exponents)) + 1
    xs = [70 + 430 * index / (len(rows) - 1) for index in range(len(rows))]

    def y(figure: float) -> float:
        return 280 - 240 * (math.log10(figure) - low) / (high - low)

    parts = [text(x, 302, row.label) for x, row in zip(xs, rows, strict=True)]
    for tick in (10.0**exponent for exponent in range(low, high + 1)):
        parts.append(line([(xs[0], y(tick)), (xs[-1], y(tick))], "#ddd"))
        parts.append(text(60, y(tick) + 4, f"{tick:g}", "end"))
    for index, name in enumerate(rows[0].figures):
        points = [(x, y(row.figures[name])) for x, row in zip(xs, rows, strict=True)]
        parts.append(line(points, COLORS[index], 2))
        parts.append(text(520, 50 + 20 * index, name, "start", COLORS[index]))
    return svg(title, 320, parts)
