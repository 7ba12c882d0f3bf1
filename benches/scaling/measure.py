"""Measures what a request costs each node, beyond the node's work when idle."""

import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

from compare.contenders import Contender, cpu_seconds
from compare.workload import Failed
from harness import Disconnected, ReplyError

from scaling.clusters import CONTROL, REPLICAS
from scaling.loads import Clients, Load

# The field of INFO or CLUSTER INFO, and on how many nodes one event is counted.
COUNTERS = {
    "log entries": ("raft_log_appends", REPLICAS),
    "bus messages": ("cluster_stats_messages_sent", 1),
    "conflicts": ("cross_shard_conflicts", 1),
}
IDLE_S, REST_S, WARM_UP_WAVES = 3, 0.05, 2


class Usage(NamedTuple):
    """The CPU seconds of each node, and each of COUNTERS for the cluster."""

    cpu_s: list[float]
    counts: list[float]

    @property
    def ceiling(self) -> float:
        """For the usage of one request: the requests per second at which the busiest node fills a core."""
        if max(self.cpu_s) <= 0:
            raise Failed("a load took less CPU time than the idle cluster")
        return 1 / max(self.cpu_s)


# The usage per request in each round, by the names of the cluster and of the load.
Rounds = dict[tuple[str, str], list[Usage]]


class Period(NamedTuple):
    usage: Usage
    requests: int
    cpu_period_s: float
    # Longer than the period of the CPU times, which must exclude the reading of the counters.
    count_period_s: float


def medians(rounds: Sequence[Usage]) -> Usage:
    """Node by node: the busiest node of each round would include that round's noise."""
    cpu_s, counts = ([median(column) for column in zip(*rows, strict=True)] for rows in zip(*rounds, strict=True))
    return Usage(cpu_s, counts)


def read_counters(cluster: Contender) -> tuple[list[float], float]:
    """The totals, and the mean time at which the nodes were asked. The control has none."""
    totals, begun = [0.0] * len(COUNTERS), time.monotonic()
    for node in [] if cluster.name == CONTROL else cluster.servers:
        with node.client() as client:
            text = (client.call("INFO", "stats", "raft") + client.call("CLUSTER", "INFO")).decode()
        fields = dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
        for at, (field, copies) in enumerate(COUNTERS.values()):
            totals[at] += int(fields[field]) / copies
    return totals, (begun + time.monotonic()) / 2


def observe(cluster: Contender, step: Callable[[], int], seconds: float) -> Period:
    """Repeats a step, which returns its number of requests, until the time is over."""
    counts, counted_at = read_counters(cluster)
    cpu_s, begun = list(map(cpu_seconds, cluster.servers)), time.monotonic()
    requests = step()
    while time.monotonic() < begun + seconds:
        requests += step()
    cpu_s = [cpu_seconds(node) - before for node, before in zip(cluster.servers, cpu_s, strict=True)]
    cpu_period_s = time.monotonic() - begun
    later_counts, recounted_at = read_counters(cluster)
    counts = [now - before for now, before in zip(later_counts, counts, strict=True)]
    return Period(Usage(cpu_s, counts), requests, cpu_period_s, recounted_at - counted_at)


def rest() -> int:
    time.sleep(REST_S)
    return 0


def per_request(cluster: Contender, load: Load, idle: Period, seconds: float) -> Usage:
    with ExitStack() as stack:
        clients = Clients(stack, cluster, load)
        for _ in range(WARM_UP_WAVES):
            clients.send_wave()
        busy = observe(cluster, clients.send_wave, seconds)
    rest()

    def beyond_idle(used: list[float], when_idle: list[float], share: float) -> list[float]:
        return [(total - share * base) / busy.requests for total, base in zip(used, when_idle, strict=True)]

    return Usage(
        beyond_idle(busy.usage.cpu_s, idle.usage.cpu_s, busy.cpu_period_s / idle.cpu_period_s),
        beyond_idle(busy.usage.counts, idle.usage.counts, busy.count_period_s / idle.count_period_s),
    )


def measure(clusters: list[Contender], loads: Sequence[Load], rounds: int, seconds: float) -> Rounds:
    """Loads and clusters take turns, so that a disturbance spoils one round of each instead of all rounds of one."""
    time.sleep(IDLE_S)
    idle = {cluster.name: observe(cluster, rest, IDLE_S) for cluster in clusters}
    found: Rounds = defaultdict(list)
    for number in range(rounds):
        for load in loads:
            for cluster in reversed(clusters) if number % 2 else clusters:
                if load.is_cluster_client or cluster.name != CONTROL:
                    try:
                        found[cluster.name, load.name].append(per_request(cluster, load, idle[cluster.name], seconds))
                    except (Failed, ReplyError, Disconnected, OSError) as error:
                        raise Failed(f"{cluster.name}, {len(cluster.servers)} nodes, {load.name}: {error}") from error
    return dict(found)
