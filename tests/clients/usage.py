"""Samples the resources that each node's process uses, finds those that keep growing, and plots them."""

import os
import statistics
import time
from contextlib import suppress
from typing import NamedTuple

from compare.plot import GRID, MUTED, document, line, text

COLOURS = ("#1a66d0", "#c5500a", "#188038", "#9334e6", "#80868b", "#12b5cb")
LEFT, TOP, WIDTH, HEIGHT, GAP = 60, 90, 900, 130, 50
# A resource keeps growing if its level rises by this factor, and by its own slack.
GROWTH_MAX = 1.15


class Resource(NamedTuple):
    name: str
    measure: object
    slack: int


def entries(node, folder):
    return len(os.listdir(f"/proc/{node.process.pid}/{folder}"))


RESOURCES = (
    # Mapped files are left out, because the kernel reclaims them.
    Resource("anonymous memory, MiB", lambda node: node.resident_bytes("RssAnon") / 2**20, 8),
    Resource("disk, MiB", lambda node: node.disk_bytes() / 2**20, 32),
    Resource("threads", lambda node: entries(node, "task"), 3),
    Resource("file descriptors", lambda node: entries(node, "fd"), 8),
)


class Sample(NamedTuple):
    minute: float
    node: int
    values: tuple
    # Whether the cluster has its first size and no fault. Only such samples are compared.
    is_calm: bool


class Usage:
    def __init__(self, nodes):
        self.nodes, self.samples, self.is_calm, self.began = nodes, [], True, time.monotonic()

    def minute(self):
        return (time.monotonic() - self.began) / 60

    def sample(self):
        for number, node in enumerate(self.nodes):
            # The process may end meanwhile.
            with suppress(OSError):
                if node.alive:
                    self.samples.append(Sample(self.minute(), number, tuple(it.measure(node) for it in RESOURCES), self.is_calm))

    def levels(self, node):
        """Yields each resource with its medians in the second and the last third of the calm samples. The first third warms up."""
        calm = [it.values for it in self.samples if it.node == node and it.is_calm]
        third = len(calm) // 3
        for at, resource in enumerate(RESOURCES):
            yield resource, *(statistics.median(it[at] for it in part) for part in (calm[third : 2 * third], calm[2 * third :]))

    def check(self, nodes):
        growing = []
        for node in nodes:
            name, levels = self.nodes[node].directory.name, list(self.levels(node))
            print(f"  {name}: " + "; ".join(f"{it.name} {before:.0f} -> {after:.0f}" for it, before, after in levels))
            growing += [f"{it.name} of {name}" for it, before, after in levels if after > GROWTH_MAX * before + it.slack]
        assert not growing, f"still growing: {'; '.join(growing)}"

    def panel(self, at, minutes):
        top = TOP + at * (HEIGHT + GAP)
        highest = max(it.values[at] for it in self.samples)
        parts = [text(LEFT, top - 8, RESOURCES[at].name)]
        for share in (0, 0.5, 1):
            y = top + HEIGHT * (1 - share)
            parts += [line(LEFT, y, LEFT + WIDTH, y, GRID), text(LEFT - 6, y + 4, f"{share * highest:.0f}", "end", 11, MUTED)]
        for minute in range(0, int(minutes) + 1, max(1, int(minutes) // 6)):
            parts.append(text(LEFT + WIDTH * minute / minutes, top + HEIGHT + 16, f"{minute} min", "middle", 11, MUTED))
        for node, colour in enumerate(COLOURS):
            # Dots, because a line would bridge the time in which a node is down.
            own = (it for it in self.samples if it.node == node)
            dots = (f"M{LEFT + WIDTH * it.minute / minutes:.0f} {top + HEIGHT * (1 - it.values[at] / highest):.0f}h0" for it in own)
            parts.append(f'<path d="{"".join(dots)}" stroke="{colour}" stroke-width="2.5" stroke-linecap="round"/>')
        return parts

    def plot(self, legend):
        parts = [text(LEFT + 70 * at, 64, node.directory.name, colour=COLOURS[at]) for at, node in enumerate(self.nodes)]
        parts += [part for at in range(len(RESOURCES)) for part in self.panel(at, self.samples[-1].minute)]
        return document("resources of each node", legend, 2 * LEFT + WIDTH, TOP + len(RESOURCES) * (HEIGHT + GAP), parts)
