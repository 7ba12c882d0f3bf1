"""Turns the rounds of all sizes into the growth of each ceiling."""

from dataclasses import dataclass
from statistics import median

from scaling.clusters import CONTROL
from scaling.loads import LOADS
from scaling.measure import Rounds, Usage, medians


@dataclass
class Results:
    """The rounds by number of nodes, in ascending order."""

    by_size: dict[int, Rounds]

    @property
    def sizes(self) -> list[int]:
        return list(self.by_size)

    def has(self, cluster: str, load: str) -> bool:
        return (cluster, load) in self.by_size[self.sizes[0]]

    def usage(self, cluster: str, load: str, size: int) -> Usage:
        return medians(self.by_size[size][cluster, load])

    def drift(self, size: int) -> float:
        """How much slower the machine was than at the first size. The control's total cost per request should not change."""
        return median(
            sum(self.usage(CONTROL, load.name, size).cpu_s) / sum(self.usage(CONTROL, load.name, self.sizes[0]).cpu_s)
            for load in LOADS
            if load.is_cluster_client
        )

    def growth(self, cluster: str, load: str) -> dict[int, float]:
        """The ceiling at each size as a multiple of the first, corrected for drift."""
        first = self.usage(cluster, load, self.sizes[0]).ceiling
        return {size: self.drift(size) * self.usage(cluster, load, size).ceiling / first for size in self.sizes}
