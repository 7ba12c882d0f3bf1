"""Draws the growth of the loads that have a target as SVG, with a panel for each kind of client."""

import math
from typing import NamedTuple

from compare.plot import FASTER, GRID, INK, MUTED, SLOWER, document, line, text

from scaling.clusters import CONTROL, KVORUM
from scaling.growth import Results
from scaling.loads import LOADS

LEFT, TOP, WIDTH, HEIGHT, LABELS, LABEL_HEIGHT = 40, 84, 250, 260, 205, 14


class Curve(NamedTuple):
    label: str
    growth: dict[int, float]
    colour: str
    is_measured: bool = True


def curves(results: Results, is_cluster_client: bool) -> list[Curve]:
    found = [Curve("ideal", {size: size / results.sizes[0] for size in results.sizes}, INK, is_measured=False)]
    for load in (each for each in LOADS if each.target and each.is_cluster_client == is_cluster_client):
        growth = results.growth(KVORUM, load.name)
        found.append(Curve(load.title, growth, FASTER if growth[results.sizes[-1]] >= 1 else SLOWER))
        if is_cluster_client:
            found.append(Curve(f"{load.title}, {CONTROL}", results.growth(CONTROL, load.name), MUTED))
    return found


def panel(left: int, title: str, shown: list[Curve], sizes: list[int], highest: int) -> list[str]:
    def x_of(size: int) -> float:
        return left + WIDTH * (size - sizes[0]) / (sizes[-1] - sizes[0])

    def y_of(growth: float) -> float:
        return TOP + HEIGHT * (1 - growth / highest)

    parts, right = [text(left + WIDTH / 2, TOP - 10, title, "middle")], left + WIDTH
    for tick in range(highest + 1):
        parts.append(line(left, y_of(tick), right, y_of(tick), MUTED if tick == 1 else GRID))
        parts.append(text(left - 8, y_of(tick) + 4, str(tick), "end", 11, MUTED))
    parts += [text(x_of(size), TOP + HEIGHT + 16, f"{size} nodes", "middle", 11, MUTED) for size in sizes]
    label_y = 0.0
    for curve in sorted(shown, key=lambda each: -each.growth[sizes[-1]]):
        points, last = [(x_of(size), y_of(growth)) for size, growth in curve.growth.items()], curve.growth[sizes[-1]]
        path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
        style = 'stroke-width="2"' if curve.is_measured else 'stroke-dasharray="5 4"'
        parts.append(f'<polyline points="{path}" fill="none" stroke="{curve.colour}" {style}/>')
        parts += [f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" fill="{curve.colour}"/>' for x, y in points if curve.is_measured]
        # Labels of lines that end close together move down.
        label_y = max(y_of(last), label_y + LABEL_HEIGHT)
        parts.append(line(right + 5, y_of(last), right + 16, label_y, GRID))
        parts.append(text(right + 18, label_y + 4, f"{last:.2f} {curve.label}", colour=curve.colour))
    return parts


def plot(results: Results) -> str:
    panels = {"cluster client": curves(results, True), "plain client": curves(results, False)}
    highest = math.ceil(max(growth for shown in panels.values() for curve in shown for growth in curve.growth.values()))
    parts = []
    for at, (title, shown) in enumerate(panels.items()):
        parts += panel(LEFT + at * (WIDTH + LABELS), title, shown, results.sizes, highest)
    legend = f"As a multiple of {results.sizes[0]} nodes. Projected from the busiest node's CPU time per request, on one machine."
    return document("throughput and the number of nodes", legend, LEFT + 2 * (WIDTH + LABELS), TOP + HEIGHT + 40, parts)
