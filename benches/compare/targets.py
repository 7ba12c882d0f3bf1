"""The project's targets for speed and cost, and whether the results meet them."""

from collections.abc import Callable
from statistics import median
from typing import NamedTuple

from compare.commands import SIZE
from compare.comparisons import COMPARISONS, DURABLE, Row, medians
from compare.few_clients import MANY_THREADS_RATIO, ONE_THREAD_RATIO
from compare.paired import Estimate, combine, ratio
from compare.pairs import Pair
from compare.queues import QUEUES, REPLICATED
from compare.results import (
    CLUSTER,
    EMPTY,
    HASH,
    IDLE_CPU,
    MANY_SHARDS,
    REDIS,
    REDIS_AOF,
    RESIDENT,
    SMALL_LIMIT,
    STORED,
    VALKEY,
    Results,
    Run,
)
from compare.throughput import NINE, NINE_LOADED, THREE
from compare.waitaof import CPU_RATIO, MANY_CLIENTS, ONE_CLIENT

READS = ("GET", "LRANGE_100")
SELECTIONS: dict[str, Callable[[Row], bool]] = {
    "": lambda row: True,
    " without a pipeline": lambda row: row.pipeline == 1,
    " at pipeline 16": lambda row: row.pipeline == 16,
    " of SET": lambda row: row.command == "SET",
    " of reads": lambda row: row.command in READS,
    " of writes": lambda row: row.command not in READS,
}
# By command and pipeline, the limit for the default cluster. Here and below, None shows a figure without a target.
PLAIN_CLIENT = {
    ("SET_ONE_CLIENT", 1): 0.6,
    ("SET", 1): None,
    ("SET", 16): 1.2,
    ("GET", 1): 1.0,
    ("GET", 16): 1.0,
    ("MGET_10", 1): 1.0,
    ("MSET_2", 1): 0.8,
    ("SCRIPT_2", 1): 0.8,
}
# The comparison, the statistic, the rows that it covers, and the limit. Only the p99 has an upper limit.
SPEED = (
    ("hash", "lowest", "", 1.0),
    ("hash", "median", " at pipeline 16", 1.3),
    ("hash", "highest p99", "", 1.0),
    ("everysec", "median", " at pipeline 16", 2.0),
    ("lsm", "lowest", "", 1.0),
    ("lsm", "median", " without a pipeline", 1.5),
    ("lsm", "median", " at pipeline 16", 1.5),
    ("lsm", "lowest", " of SET", 2.0),
    ("btree", "lowest", " of reads", 1.5),
    ("btree", "lowest", " of writes", 0.8),
    ("btree", "highest p99", " of writes", 1.0),
    *(
        (name, "lowest", f" of {command}, pipeline {pipeline}", limit)
        for (command, pipeline), default in PLAIN_CLIENT.items()
        for name, limit in (("plain", default), ("sharded", None))
    ),
    ("aware", "lowest", " without a pipeline", 0.8),
    ("aware", "lowest", " at pipeline 16", 1.5),
)
FEW_CLIENTS = (
    *(f"one server: {load}" for load in ("SET", "MULTI", "script", "SET, four clients")),
    *(f"three nodes: {load}" for load in ("SET", "SET, four clients")),
    "full cache: 50 SETs",
    *(f"no persistence: SET of {size} KB" for size in (4, 64, 1024)),
)
# The target, its section, row and column, the row that it is divided by, whether the limit is an upper one, the limit.
COST = (
    *(
        (f"three nodes: {row}, CPU ÷ Valkey with WAITAOF", "cluster-waitaof", row, CPU_RATIO, None, True, limit)
        for row, limit in ((MANY_CLIENTS, 0.8), (ONE_CLIENT, 1.7))
    ),
    *(
        (f"CPU time of {case}: {row} ÷ {THREE}", "cluster-growth", row, case, THREE, True, 1.2)
        for row in (NINE, NINE_LOADED)
        for case in ("GET, pipeline 1", "SET, pipeline 1")
    ),
    *(
        (f"{queue} jobs per CPU second: {row} ÷ {peer}", "programs", row, queue, peer, False, limit)
        for row, peer, limit in ((HASH, REDIS, 0.9), (HASH, REDIS_AOF, 0.9), (CLUSTER, REDIS, 0.3), (CLUSTER, REPLICATED, None))
        for queue in QUEUES
    ),
    *(
        (f"{row}, {column}", "few-clients", row, column, None, True, None)
        for row in FEW_CLIENTS
        for column in (ONE_THREAD_RATIO, MANY_THREADS_RATIO)
    ),
    ("resident memory ÷ Valkey's, a million keys", "memory", HASH, RESIDENT, VALKEY, True, 0.9),
    ("resident memory ÷ Valkey's, ten million keys", "memory-10m", HASH, RESIDENT, VALKEY, True, 0.9),
    ("resident MB of an empty server", "memory", HASH, EMPTY, None, True, 20),
    ("% of 10,000 keys stored with `maxmemory 10mb`", "maxmemory", SMALL_LIMIT, STORED, None, False, 100),
    ("% of a core for 256 idle shards, standalone", "idle", MANY_SHARDS, IDLE_CPU, None, True, 3),
    ("% of a core for 256 idle shards, busiest of three nodes", "idle-cluster", MANY_SHARDS, IDLE_CPU, None, True, 3),
)
# The least that the cheaper peer's CPU time divided by kvorum's may be, for any command.
WORST_COMMAND = 0.7
ELSEWHERE = (
    "`make bench` does not measure three further targets. With more data than memory (`make bench-large`), "
    "GET should reach half the disk's random-read rate, and a slow disk read should not delay other clients. "
    "Resharding work should be linear in the slots moved."
)


class Target(NamedTuple):
    """A limit if there is one, and the figure if it was measured. A float is a single measurement, which has no interval."""

    what: str
    is_upper: bool
    limit: float | None
    figure: Estimate | float | None
    # The case that decides the figure.
    where: str = ""

    @property
    def value(self) -> float | None:
        return self.figure.value if isinstance(self.figure, Estimate) else self.figure

    @property
    def state(self) -> str:
        if self.value is None:
            return "not measured"
        if self.limit is None:
            return "no target"
        is_met = self.value <= self.limit if self.is_upper else self.value >= self.limit
        is_open = isinstance(self.figure, Estimate) and not self.figure.excludes(self.limit)
        return ("met" if is_met else "**missed**") + (", not significant" if is_open else "")


def speed(results: Results, name: str, statistic: str, selection: str, limit: float | None) -> Target:
    comparison, is_p99 = COMPARISONS[name], statistic == "highest p99"
    what = f"{comparison.title}: {statistic} ratio{selection}"
    is_selected = SELECTIONS.get(selection, lambda row: selection == f" of {row.command}, pipeline {row.pipeline}")
    rows = list(filter(is_selected, comparison.rows(results)))
    if not rows:
        return Target(what, is_p99, limit, None)
    figures = [row.p99 if is_p99 else row.rate for row in rows]
    if statistic == "median":
        return Target(what, is_p99, limit, combine(median, figures))
    figure = combine(max if is_p99 else min, figures)
    worst = rows[[each.value for each in figures].index(figure.value)]
    return Target(what, is_p99, limit, figure, f"{worst.command}, pipeline {worst.pipeline}" if len(rows) > 1 else "")


class Paired(NamedTuple):
    """A case of `pairs.py` or `commands.py`: its ratio, and the medians of kvorum and of the other side."""

    target: Target
    ours: Run
    theirs: Run


def paired(results: Results, section: str, pairs: list[Pair]) -> list[Paired]:
    cases = {case.command: case for case in results[section].cases} if section in results else {}
    found = []
    for pair in pairs:
        for goal in pair.goals:
            if case := cases.get(pair.case_name(goal)):
                is_latency, sides = goal.load.arrivals_per_s > 0, case.runs.values()
                figure = ratio(*([run.p50_ms if is_latency else run.rate for run in runs] for runs in sides))
                found.append(Paired(Target(case.command, is_latency, goal.limit, figure), *map(medians, sides)))
    return found


def command_costs(results: Results, section: str) -> list[Paired]:
    """The cheaper peer's CPU time divided by kvorum's, worst first."""
    found = []
    for case in results[section].cases:
        if SIZE in case.command:
            ours = case.runs[HASH]
            theirs = min((case.runs[peer] for peer in DURABLE), key=lambda runs: medians(runs).cpu_us)
            figure = ratio([run.cpu_us for run in theirs], [run.cpu_us for run in ours])
            found.append(Paired(Target(case.command, False, WORST_COMMAND, figure), medians(ours), medians(theirs)))
    return sorted(found, key=lambda each: each.target.value or 0)


def targets(results: Results) -> list[Target]:
    found = [speed(results, *target) for target in SPEED]
    for what, section, row, column, divisor, is_upper, limit in COST:
        figure = None
        if section in results and column in results[section].table[row]:
            table = results[section].table
            figure = table[row][column] / (table[divisor][column] if divisor else 1)
        found.append(Target(what, is_upper, limit, figure))
    return found
