"""Draws a comparison as SVG: each command's ratio and interval, with a panel for each pipeline depth."""

import math
from html import escape

from compare.comparisons import Row

LABELS, PANEL, GAP, LINE, TOP = 110, 300, 70, 20, 84
INK, MUTED, GRID, FASTER, SLOWER = "#202124", "#5f6368", "#e3e5e8", "#1a66d0", "#c5500a"
# The axis is logarithmic, and ends at a ratio of 16 either way. A triangle marks a ratio beyond that.
DOUBLINGS_MAX = 4


def text(x: float, y: float, words: str, anchor: str = "start", size: int = 12, colour: str = INK) -> str:
    place = f'x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"'
    return f'<text {place} font-size="{size}" fill="{colour}">{escape(words)}</text>'


def line(x1: float, y1: float, x2: float, y2: float, colour: str, width: int = 1) -> str:
    ends = f'x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}"'
    return f'<line {ends} stroke="{colour}" stroke-width="{width}"/>'


def document(title: str, legend: str, width: int, height: int, parts: list[str]) -> str:
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" '
        'font-family="Helvetica, Arial, sans-serif">',
        f"<title>{escape(title)}</title>",
        f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
        text(12, 26, f"kvorum: {title}", size=16),
        text(12, 46, legend, colour=MUTED),
    ]
    return "\n".join([*head, *parts, "</svg>", ""])


def panel(left: int, rows: list[Row], commands: list[str], lowest: int, highest: int) -> list[str]:
    """`lowest` and `highest` are the ends of the axis, as powers of two."""

    def x_of(ratio: float) -> float:
        return left + PANEL * (min(max(math.log2(ratio), lowest), highest) - lowest) / (highest - lowest)

    bottom, pipeline = TOP + LINE * len(commands), rows[0].pipeline
    parts = [text(left + PANEL / 2, TOP - 10, "no pipeline" if pipeline == 1 else f"pipeline of {pipeline}", "middle")]
    for tick in (2.0**power for power in range(lowest, highest + 1)):
        parts.append(line(x_of(tick), TOP, x_of(tick), bottom, MUTED if tick == 1 else GRID))
        parts.append(
            text(x_of(tick), bottom + 16, f"{tick:g}" if tick >= 1 else f"1/{1 / tick:g}", "middle", 11, MUTED)
        )
    for row in rows:
        x, y = x_of(row.rate.value), TOP + LINE * (commands.index(row.command) + 0.5)
        colour = FASTER if row.rate.value >= 1 else SLOWER
        parts.append(line(x_of(row.rate.low), y, x_of(row.rate.high), y, colour, 2))
        if lowest <= math.log2(row.rate.value) <= highest:
            parts.append(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="4" fill="{colour}"/>')
        else:
            tip = x + (8 if row.rate.value > 1 else -8)
            parts.append(f'<polygon points="{x:.1f},{y - 5} {x:.1f},{y + 5} {tip:.1f},{y}" fill="{colour}"/>')
        parts.append(text(left + PANEL + 48, y + 4, f"{row.rate.value:.2f}", "end", 12, colour))
    return parts


def plot(title: str, rows: list[Row]) -> str:
    commands = list(dict.fromkeys(row.command for row in rows))
    pipelines = sorted({row.pipeline for row in rows})
    lowest = max(-DOUBLINGS_MAX, min(-1, math.floor(math.log2(min(row.rate.low for row in rows)))))
    highest = min(DOUBLINGS_MAX, max(1, math.ceil(math.log2(max(row.rate.high for row in rows)))))
    width, height = LABELS + max(2, len(pipelines)) * (PANEL + GAP), TOP + LINE * len(commands) + 30
    title = title.replace("`", "")
    legend = (
        "Ratio of requests per second: above 1, kvorum is faster. "
        f"Dots are medians, and lines {rows[0].rate.confidence:.0%} confidence intervals."
    )
    parts = [text(LABELS - 14, TOP + LINE * (at + 0.5) + 4, command, "end") for at, command in enumerate(commands)]
    for at, pipeline in enumerate(pipelines):
        of_panel = [row for row in rows if row.pipeline == pipeline]
        parts += panel(LABELS + at * (PANEL + GAP), of_panel, commands, lowest, highest)
    return document(title, legend, width, height, parts)
