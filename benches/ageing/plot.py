"""Draws resident memory over time as SVG, with a panel for each workload and size."""

from typing import NamedTuple

from compare.plot import FASTER, GRID, MUTED, SLOWER, line, text

LEFT, TOP, WIDTH, HEIGHT, GAP = 50, 90, 330, 130, 62
COLOURS = (FASTER, SLOWER, MUTED)
MB = 10**6


class Panel(NamedTuple):
    title: str
    # For each server: seconds and bytes.
    curves: dict[str, list[tuple[float, int]]]


def draw(panel: Panel, left: int, top: int) -> list[str]:
    seconds, most = (max(point[axis] for curve in panel.curves.values() for point in curve) for axis in (0, 1))
    parts = [text(left, top - 8, panel.title), text(left + WIDTH, top + HEIGHT + 15, f"{seconds:.0f} s", "end", 11, MUTED)]
    for share in (0, 0.5, 1):
        y = top + HEIGHT * (1 - share)
        parts += [line(left, y, left + WIDTH, y, GRID), text(left - 6, y + 4, f"{most * share / MB:.0f}", "end", 11, MUTED)]
    for curve, colour in zip(panel.curves.values(), COLOURS, strict=True):
        points = " ".join(f"{left + WIDTH * at / seconds:.0f},{top + HEIGHT * (1 - it / most):.0f}" for at, it in curve)
        parts.append(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>')
    return parts


def plot(columns: list[list[Panel]]) -> str:
    width, height = LEFT + max(2, len(columns)) * (WIDTH + GAP), TOP + len(columns[0]) * (HEIGHT + GAP) - 30
    title = "Resident memory in MB, without that of the empty server"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" '
        'font-family="Helvetica, Arial, sans-serif">',
        f"<title>{title}</title>",
        f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
        text(12, 26, title, size=16),
    ]
    for at, (name, colour) in enumerate(zip(columns[0][0].curves, COLOURS, strict=True)):
        parts += [line(12 + 130 * at, 46, 36 + 130 * at, 46, colour, 2), text(42 + 130 * at, 50, name)]
    for across, column in enumerate(columns):
        for down, panel in enumerate(column):
            parts += draw(panel, LEFT + across * (WIDTH + GAP), TOP + down * (HEIGHT + GAP))
    return "\n".join([*parts, "</svg>", ""])
