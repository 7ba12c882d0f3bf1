"""Judges the measurements, and writes them as Markdown."""

from collections.abc import Sequence
from dataclasses import dataclass

from dimensions import Dimension
from harness import machine
from measure import FACTOR, Cost, Method


@dataclass(frozen=True)
class Result:
    """All families in one dimension on one engine."""

    dimension: Dimension
    engine: str
    costs: list[Cost]
    idle_cores: list[float]

    def avoidable(self) -> list[Cost]:
        """The costs that have no reason to grow."""
        return [cost for cost in self.costs if self.dimension.name not in cost.family.needs]

    def flagged(self, method: Method) -> list[Cost]:
        return [cost for cost in self.avoidable() if cost.ratio > method.threshold]


def table(heads: list[str], rows: list[list[object]]) -> str:
    lines: list[Sequence[object]] = [heads, ["---"] * len(heads), *rows]
    return "\n".join("| " + " | ".join(map(str, line)) + " |" for line in lines)


def summary_row(result: Result) -> list[object]:
    worst = max(result.avoidable(), key=lambda cost: cost.ratio, default=None)
    return [
        result.dimension.name,
        f"{result.dimension.size:,}",
        result.engine,
        f"{worst.ratio:.1f} ({worst.family.name})" if worst else "",
        ", ".join(f"{cost.ratio:.1f} ({cost.family.name})" for cost in result.costs if cost not in result.avoidable()),
        ", ".join(f"{cores:.1%}" for cores in result.idle_cores),
    ]


def markdown(results: list[Result], failures: list[str], method: Method) -> str:
    flagged: list[list[object]] = [
        [
            it.dimension.name,
            it.engine,
            cost.family.name,
            f"{cost.small_us:.1f}",
            f"{cost.large_us:.1f}",
            f"{cost.ratio:.1f}",
        ]
        for it in results
        for cost in it.flagged(method)
    ]
    families = dict.fromkeys(cost.family.name for result in results for cost in result.costs)
    sending = f"pipelines of {method.pipeline} rounds of a family's commands" if method.pipeline else "no pipeline"
    parts = [
        "# Growth of cost",
        "Made by `make bench-growth`. {date}, {cores} cores of {cpu}, Linux {kernel}.".format(**machine()),
        f"A standalone server's CPU time per request, less its idle use, with N and {FACTOR} N of one thing. One client, {sending};\n"
        f"the least of {method.rounds} alternating samples of {method.seconds:g} s. Families: {', '.join(families)}.",
        f"## Costs that grow more than {method.threshold:g} times without need",
        table(["dimension", "engine", "family", "µs at N", f"µs at {FACTOR} N", "ratio"], flagged)
        if flagged
        else "None.",
        "## All dimensions",
        table(
            ["dimension", "N", "engine", "greatest ratio", "ratios where the work grows", "idle, of a core"],
            [summary_row(result) for result in results],
        ),
    ]
    if failures:
        parts += ["## Not measured", "\n".join(f"- {failure}" for failure in failures)]
    return "\n\n".join(parts)
