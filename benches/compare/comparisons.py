"""Which of kvorum's figures are divided by which peer's."""

from statistics import median
from typing import NamedTuple

from compare.paired import Estimate, ratio
from compare.results import BTREE, HASH, KVROCKS, LSM, REDIS, REDIS_AOF, SHARDED, VALKEY, VALKEY_AOF, Case, Results, Run


class Row(NamedTuple):
    """One case of a comparison: the medians of both sides, and the paired ratios."""

    command: str
    pipeline: int
    requests: int
    peer: str
    ours: Run
    theirs: Run
    rate: Estimate
    p99: Estimate


def medians(runs: list[Run]) -> Run:
    return Run(*map(median, zip(*runs, strict=True)))


class Comparison(NamedTuple):
    """One of a section's kvorum servers against the fastest of some peers."""

    section: str
    server: str
    peers: tuple[str, ...]
    subject: str
    against: str

    @property
    def title(self) -> str:
        return f"{self.subject} ÷ {self.against}"

    def row(self, case: Case) -> Row:
        # The peer is chosen once for all rounds: the faster one of each round would gain from the noise.
        peer = max(self.peers, key=lambda name: medians(case.runs[name]).rate)
        ours, theirs = case.runs[self.server], case.runs[peer]
        rate = ratio([run.rate for run in ours], [run.rate for run in theirs])
        p99 = ratio([run.p99_ms for run in ours], [run.p99_ms for run in theirs])
        return Row(case.command, case.pipeline, case.requests, peer, medians(ours), medians(theirs), rate, p99)

    def rows(self, results: Results) -> list[Row]:
        cases = results[self.section].cases if self.section in results else []
        return [self.row(case) for case in cases if self.server in case.runs]


PLAIN, DURABLE = (VALKEY, REDIS), (VALKEY_AOF, REDIS_AOF)
NO_PERSISTENCE, REPLICATED = "Valkey or Redis without persistence", "Valkey with two replicas"
# Those with targets. Each has a plot of this name, and a row on the performance page.
HEADLINES = {
    "hash": Comparison("hash", HASH, PLAIN, "`hash`", NO_PERSISTENCE),
    "everysec": Comparison("hash", HASH, DURABLE, "`hash`", "Valkey or Redis with `appendfsync everysec`"),
    "lsm": Comparison("disk", LSM, (KVROCKS,), "`lsm`", KVROCKS),
    "btree": Comparison("disk", BTREE, (KVROCKS,), "`btree`", KVROCKS),
    "plain": Comparison("cluster-plain", HASH, (VALKEY,), "three nodes, plain client", REPLICATED),
    "aware": Comparison("cluster-aware", HASH, (VALKEY,), "three nodes, cluster-aware client", REPLICATED),
}
COMPARISONS = HEADLINES | {
    "sharded": Comparison("cluster-plain", SHARDED, (VALKEY,), "three nodes, 8 shards, plain client", REPLICATED),
    "no-log": Comparison("no-log", HASH, PLAIN, "`hash` with `appendonly no`", NO_PERSISTENCE),
    "families-hash": Comparison("families", HASH, PLAIN, "`hash`", NO_PERSISTENCE),
    "families-lsm": Comparison("families", LSM, PLAIN, "`lsm`", NO_PERSISTENCE),
    "families-btree": Comparison("families", BTREE, PLAIN, "`btree`", NO_PERSISTENCE),
}
