"""What the parts of the benchmark share: a cluster, loads on it, and the report."""

import binascii
import contextlib
import itertools
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from harness import Client, Cluster, ReplyError, info, raft_shards, target_dir

NODES, SHARDS, CLIENTS = 3, 8, 50
VALUE = "x" * 64
LOAD = target_dir() / "release/examples/load"
# How much longer than its measurement a load may run.
GRACE_S = 60
# The counters of INFO that tell which way requests took.
EVENTS = ("validated", "direct", "locked", "commits", "conflicts")

Command = Sequence[object]
Request = Sequence[Command]


class Failed(Exception):
    """A load got an error reply, or did not end."""


class Figures(NamedTuple):
    """What one load measured, or the medians of several rounds."""

    rate: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    # Each of EVENTS, per 100 requests.
    events: tuple[float, ...]


@dataclass
class Report:
    """The options of a run, and the rows of its tables."""

    seconds: float
    rounds: int
    before: str | None
    targets: list[str] = field(default_factory=list)
    loads: list[str] = field(default_factory=list)
    counts: list[str] = field(default_factory=list)

    def at_most(self, what: str, figure: float, limit: float, form: str) -> None:
        self.targets.append(row(what, form.format(figure), f"at most {form.format(limit)}", verdict(figure <= limit)))

    def without_target(self, what: str, figure: float, form: str) -> None:
        self.targets.append(row(what, form.format(figure), "", ""))

    def compare(self, loads: dict[str, Callable[[], Figures]]) -> list[Figures]:
        """Runs the loads in turn in each round, because a machine's speed drifts. Returns the medians of each."""
        rounds = [[named(name, load) for name, load in loads.items()] for _ in range(self.rounds)]
        medians = [median(runs) for runs in zip(*rounds, strict=True)]
        for name, it in zip(loads, medians, strict=True):
            cells = [f"{it.rate:,.0f}", f"{it.p50_ms:.2f}", f"{it.p99_ms:.2f}", f"{it.cpu_us:,.0f}"]
            self.loads.append(row(name, *cells, *(f"{count:.0f}" for count in it.events)))
            print(self.loads[-1], file=sys.stderr)
        return medians


def row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def verdict(is_met: bool) -> str:
    return "met" if is_met else "**missed**"


def named(name: str, load: Callable[[], Figures]) -> Figures:
    try:
        return load()
    except Failed as error:
        raise Failed(f"{name}: {error}") from error


def median(runs: Sequence[Figures]) -> Figures:
    rate, p50_ms, p99_ms, cpu_us = map(statistics.median, zip(*(run[:4] for run in runs), strict=True))
    events = tuple(map(statistics.median, zip(*(run.events for run in runs), strict=True)))
    return Figures(rate, p50_ms, p99_ms, cpu_us, events)


@contextlib.contextmanager
def new_cluster() -> Iterator[Cluster]:
    """An empty cluster whose leaders stay where they are, and read under their leases."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory, contextlib.ExitStack() as stack:
        cluster = Cluster(directory, nodes=NODES, shards=SHARDS, settings={"cluster-balance": "plan", "read-policy": "lease"})
        # Also ends the nodes if the start fails.
        stack.push(cluster)
        cluster.start().wait_leaders_at_home()
        yield cluster


def key_pairs(cluster: Cluster, name: str, count: int) -> list[tuple[str, str]]:
    """Pairs of keys on two shards. No two keys share a slot, and the pairs are spread over all shards."""
    shard_of = {
        slot: number
        for number, shard in enumerate(raft_shards(cluster.nodes[0]))
        for first, last in shard["ranges"]
        for slot in range(first, last + 1)
    }
    candidates = (f"{name}:{number}" for number in itertools.count())

    def key_on(shard: int) -> str:
        # A slot leaves the table when it is tried.
        return next(key for key in candidates if shard_of.pop(binascii.crc_hqx(key.encode(), 0) % 16384, None) == shard)

    return [(key_on(pair % SHARDS), key_on((pair + 1) % SHARDS)) for pair in range(count)]


def execute(cluster: Cluster, commands: Sequence[Command]) -> list:
    """Sends commands one at a time, and returns their replies."""
    with cluster.nodes[0].client() as client:
        try:
            return [client.call(*command) for command in commands]
        except ReplyError as error:
            raise Failed(str(error)) from error


def load_command(cluster: Cluster, clients: int, seconds: float, requests: Sequence[Request], turns: int) -> list[str]:
    """The command line of examples/load.rs, with all clients at the first node and no pipeline."""
    encoded = (b"".join(map(Client.encode, request)).decode() for request in requests)
    return list(map(str, [LOAD, "--turns", turns, cluster.nodes[0].port, clients, 1, seconds, 0, "", *encoded]))


def run(command: Sequence[object], within_s: float, environment: dict[str, str] | None = None) -> str:
    """What a program prints."""
    line = list(map(str, command))
    try:
        done = subprocess.run(line, capture_output=True, text=True, timeout=within_s, env=environment)
    except subprocess.TimeoutExpired as error:
        raise Failed(f"the load did not end within {within_s:.0f} s") from error
    if done.returncode:
        raise Failed(" ".join((done.stderr or done.stdout).split())[:300])
    return done.stdout


def totals(cluster: Cluster) -> list[float]:
    """CPU seconds and each of EVENTS, summed over the nodes."""
    counters = []
    for node in cluster.nodes:
        with node.client() as client:
            fields = info(client)
        counters.append([node.cpu_seconds(), *(int(fields[f"cross_shard_{event}"]) for event in EVENTS)])
    return [sum(column) for column in zip(*counters, strict=True)]


def measure(cluster: Cluster, command: list[str], seconds: float, environment: dict[str, str] | None = None) -> Figures:
    """Runs a program that prints what examples/load.rs prints, and fails on an error reply."""
    before = totals(cluster)
    requests, rate, p50_ms, p99_ms = map(float, run(command, seconds + GRACE_S, environment).split())
    cpu_s, *events = ((now - was) / requests for now, was in zip(totals(cluster), before, strict=True))
    return Figures(rate, p50_ms, p99_ms, cpu_s * 1e6, tuple(100 * count for count in events))
