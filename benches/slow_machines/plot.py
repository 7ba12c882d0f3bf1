"""Draws throughput against offered load as SVG, with a panel for each system."""

from compare.plot import FASTER, GRID, MUTED, SLOWER, line, text
from slow_machines.scenarios import CORES, Point

LEFT, TOP, WIDTH, HEIGHT, GAP = 64, 90, 260, 200, 84


def panel(name: str, curve: list[Point], left: int) -> list[str]:
    most_offered, most_served = curve[-1].offered_per_s, 1.15 * max(1.0, *(point.served_per_s for point in curve))
    bottom = TOP + HEIGHT
    parts = [text(left, TOP - 12, name), text(left + WIDTH / 2, bottom + 34, "offered per second", "middle", 11, MUTED)]
    for share in (0, 0.5, 1):
        y = bottom - HEIGHT * share
        parts += [
            line(left, y, left + WIDTH, y, GRID),
            text(left - 6, y + 4, f"{most_served * share:,.0f}", "end", 11, MUTED),
            text(left + WIDTH * share, bottom + 16, f"{most_offered * share:,.0f}", "middle", 11, MUTED),
        ]
    places = [(left + WIDTH * it.offered_per_s / most_offered, bottom - HEIGHT * it.served_per_s / most_served) for it in curve]
    points = " ".join(f"{x:.1f},{y:.1f}" for x, y in [(left, bottom), *places])
    parts.append(f'<polyline points="{points}" fill="none" stroke="{FASTER}" stroke-width="2"/>')
    for (x, y), point in zip(places, curve, strict=True):
        parts.append(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="4" fill="{SLOWER if point.errors else FASTER}"/>')
        if point.errors:
            parts.append(text(x, y - 9, f"{point.errors:,}", "middle", 11, SLOWER))
    return parts


def plot(curves: dict[str, list[Point]]) -> str:
    width, height = LEFT + max(2, len(curves)) * (WIDTH + GAP), TOP + HEIGHT + 50
    title = f"Successful requests per second, with {CORES:g} of a core for each node"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" '
        'font-family="Helvetica, Arial, sans-serif">',
        f"<title>{title}</title>",
        f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
        text(12, 26, title, size=16),
        text(12, 46, "Each panel has its own scale. An orange number counts errors.", colour=MUTED),
    ]
    for at, (name, curve) in enumerate(curves.items()):
        parts += panel(name, curve, LEFT + at * (WIDTH + GAP))
    return "\n".join([*parts, "</svg>", ""])
