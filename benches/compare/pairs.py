"""The sections that compare two contenders under each load: the defaults beside a peer, and two builds."""

import os
from collections.abc import Callable
from functools import partial
from typing import NamedTuple
from unittest import mock

from harness import kvorum_binary

from compare import commands, loads
from compare.contenders import ALWAYS, ENGINE_OF, Bench, Contender, leader_first
from compare.loads import Load
from compare.results import HASH, VALKEY, VALKEY_AOF, Case
from compare.workload import KEY, VALUE, fill_strings

GET, SET = ([loads.request(line.replace("<tag>", ""))] for line in (f"GET {KEY}", f"SET {KEY} {VALUE}"))
# On tmpfs a sync is free, so it takes the imposed time for every server, however that server writes its log.
TMPFS, SLOW_SYNC_MS = "/dev/shm", 1
# A build that reaches less of an earlier build's rate has regressed.
TOLERATED = 0.9


class Goal(NamedTuple):
    """A load, and the limit of its ratio. With arrivals the ratio is of median latencies, and otherwise of rates."""

    name: str
    load: Load
    limit: float | None


class Pair(NamedTuple):
    """Two contenders. The first one's figures are divided by the second one's."""

    title: str
    start: Callable[[Bench], list[Contender]]
    goals: list[Goal]

    def case_name(self, goal: Goal) -> str:
        return f"{self.title}: {goal.name}"


def durable(bench: Bench) -> list[Contender]:
    return [bench.standalone(name, ALWAYS) for name in (HASH, VALKEY_AOF)]


def slow_syncs(bench: Bench) -> list[Contender]:
    start = partial(bench.server, settings=ALWAYS, parent=TMPFS, sync_ms=SLOW_SYNC_MS)
    return [Contender(name, [bench.stack.enter_context(start(name))]) for name in (HASH, VALKEY_AOF)]


def without_persistence(bench: Bench) -> list[Contender]:
    return [bench.standalone(HASH), bench.standalone(VALKEY)]


def three_nodes(bench: Bench, policy: str, is_at_follower: bool) -> Contender:
    # With `auto`, the leader would move to the node that the clients use.
    nodes = leader_first(bench.cluster(1, settings={"read-policy": policy, "cluster-balance": "plan"}).nodes)
    return Contender(policy, nodes[::-1] if is_at_follower else nodes)


def read_policies(bench: Bench, is_at_follower: bool) -> list[Contender]:
    return [three_nodes(bench, policy, is_at_follower) for policy in ("read-index", "lease")]


def builds(start: Callable[[Bench], Contender], bench: Bench) -> list[Contender]:
    """The same contender from this build and from the earlier one, which also creates its own cluster."""
    assert bench.before
    contenders = []
    for name, program in (("this build", kvorum_binary()), ("earlier build", bench.before)):
        with mock.patch.dict(os.environ, KVORUM_BIN=program):
            contenders.append(Contender(name, start(bench).servers))
    return contenders


def of_builds(title: str, start: Callable[[Bench], Contender], names: list[str]) -> Pair:
    return Pair(title, partial(builds, start), goals(dict.fromkeys(names, TOLERATED)))


def goals(limits: dict[str, float | None]) -> list[Goal]:
    return [Goal(name, LOADS[name], limit) for name, limit in limits.items()]


LOADS = {
    f"{command}, {clients}": Load(requests, *shape)
    for command, requests in (("GET", GET), ("SET", SET), ("nine GETs to a SET", 9 * GET + SET))
    for clients, shape in (("one client", (1,)), ("50 clients", ()), ("500 clients", (500,)), ("pipelines", (50, 16)))
} | {"SET, median latency at 20,000 a second": Load(SET, 200, arrivals_per_s=20_000)}
# The README shows the rates of these.
STANDALONE = [
    Pair(
        "defaults ÷ Valkey with `appendfsync always`",
        durable,
        goals({"SET, one client": 1.2, "SET, 50 clients": 1.5, "SET, 500 clients": 1.1, "SET, pipelines": 2.2}),
    ),
    Pair(
        f"the same with {SLOW_SYNC_MS} ms syncs",
        slow_syncs,
        goals({"SET, median latency at 20,000 a second": 0.75, "nine GETs to a SET, 50 clients": None}),
    ),
    Pair(
        "`appendfsync everysec` ÷ Valkey without persistence",
        without_persistence,
        goals({"GET, pipelines": 1.6, "SET, pipelines": 1.5, "SET, 500 clients": 0.95}),
    ),
]
DEFAULTS = [
    *STANDALONE,
    Pair(
        "`read-index` ÷ `lease`, at the leader",
        partial(read_policies, is_at_follower=False),
        goals({"GET, one client": 0.55, "GET, 50 clients": 0.85, "GET, pipelines": 0.8}),
    ),
    Pair(
        "the same through a follower",
        partial(read_policies, is_at_follower=True),
        goals({"GET, one client": 0.95, "GET, 50 clients": 0.95}),
    ),
]
# Pipelined GETs come first, because reads repair what loading the keys has done to a cache.
BUILDS = [
    *(
        of_builds(
            f"`{engine}`, `everysec`",
            partial(Bench.standalone, name=name),
            ["GET, pipelines", "GET, 50 clients", "SET, 50 clients", "SET, pipelines"],
        )
        for name, engine in ENGINE_OF.items()
    ),
    of_builds(
        "`hash`, `always`",
        partial(Bench.standalone, name=HASH, settings=ALWAYS),
        ["SET, one client", "SET, 50 clients"],
    ),
    of_builds(
        "three nodes, at the leader",
        partial(three_nodes, policy="read-index", is_at_follower=False),
        ["GET, pipelines", "SET, one client", "SET, pipelines"],
    ),
    of_builds(
        "three nodes, through a follower",
        partial(three_nodes, policy="read-index", is_at_follower=True),
        ["GET, 50 clients", "SET, 50 clients"],
    ),
]


def measure(pairs: list[Pair], bench: Bench) -> list[Case]:
    cases = []
    for pair in pairs:
        print(f"  {pair.title}", flush=True)
        with bench.stack:
            contenders = pair.start(bench)
            for contender in contenders:
                fill_strings(contender.routes()[0], bench.keys)
                contender.settle()
            cases += [loads.compare(bench, contenders, pair.case_name(goal), goal.load) for goal in pair.goals]
    return cases


def defaults(bench: Bench) -> list[Case]:
    return measure(DEFAULTS, bench) + commands.measure(bench)
