"""The median of paired ratios, with a confidence interval that assumes no distribution."""

from collections.abc import Callable, Sequence
from math import comb
from statistics import median
from typing import NamedTuple

CONFIDENCE = 0.95
# The difference that a benchmark should be able to tell.
RESOLUTION = 0.05


class Estimate(NamedTuple):
    """A figure, and an interval that holds its true value with the probability `confidence`."""

    value: float
    low: float
    high: float
    confidence: float

    @property
    def is_precise(self) -> bool:
        """Whether a true value that differs by RESOLUTION is ruled out."""
        is_narrow = self.low >= self.value * (1 - RESOLUTION) and self.high <= self.value * (1 + RESOLUTION)
        return is_narrow and self.confidence >= CONFIDENCE

    def excludes(self, limit: float) -> bool:
        """Whether noise cannot explain on which side of the limit the figure is."""
        return self.confidence >= CONFIDENCE and not self.low <= limit <= self.high


def coverage(count: int, dropped: int) -> float:
    """The probability that the true median is within the samples left after dropping so many at each end."""
    return 1 - 2 * sum(comb(count, below) for below in range(dropped + 1)) / 2**count


def estimate(samples: Sequence[float]) -> Estimate:
    """The sign test's interval. Fewer than six samples cannot reach CONFIDENCE, and give their whole range."""
    ordered, dropped = sorted(samples), 0
    while coverage(len(ordered), dropped + 1) >= CONFIDENCE:
        dropped += 1
    return Estimate(median(ordered), ordered[dropped], ordered[-1 - dropped], coverage(len(ordered), dropped))


def ratio(ours: Sequence[float], theirs: Sequence[float]) -> Estimate:
    """Divides within each round, so that a drift of the machine's speed cancels out."""
    return estimate([one / other for one, other in zip(ours, theirs, strict=True)])


def combine(how: Callable[[Sequence[float]], float], estimates: Sequence[Estimate]) -> Estimate:
    """The lowest, median or highest of several figures. Its bounds are the same function of theirs, so approximate."""
    values, lows, highs, confidences = zip(*estimates, strict=True)
    return Estimate(how(values), how(lows), how(highs), min(confidences))
