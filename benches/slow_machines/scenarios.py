"""One function for each row of the table. Each gets a new cluster and a duration, and returns the text of its cell."""

import contextlib
import itertools
import os
import shutil
import threading
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from harness import Disconnected, ReplyError, Server, wait_until
from slow_machines.systems import Kvorum, System
from traffic import Crowd, Record, Traffic

FAILURES = (OSError, Disconnected, ReplyError)
PROBE_EVERY_S = 0.02
# A failover that takes longer is reported as none.
FAILOVER_MAX_S = 30
VALUE = os.urandom(100_000)
MB = 10**6
CORES, CLIENTS = 0.1, 3000
# Offered loads, as multiples of the throughput of clients that send without a pause.
LOADS = (0.5, 1, 2, 3, 5)


def small_writes(client: int, count: int) -> tuple[str, str, bytes]:
    return "SET", f"small:{client}:{count % 16}", b"1"


def large_writes(client: int, _count: int) -> tuple[str, str, bytes]:
    return "SET", f"large:{client}", VALUE


class Probes(Record):
    """Writes that start at a fixed rate, on sixteen keys. One that is lost with a leader does not delay the next."""

    def __init__(self, nodes: Sequence[Server]) -> None:
        super().__init__(16)
        self.nodes, self.threads = nodes, [threading.Thread(target=self._run, daemon=True)]

    def _run(self) -> None:
        for count in itertools.takewhile(lambda _: not self.done.wait(PROBE_EVERY_S), itertools.count()):
            threading.Thread(target=self._write, args=(count,), daemon=True).start()

    def _write(self, count: int) -> None:
        try:
            self.nodes[count // 16 % len(self.nodes)].call("SET", f"probe:{count % 16}", b"1")
            if not self.done.is_set():
                self.replies[count % 16].append(time.monotonic())
        except FAILURES as error:
            self.errors[repr(error)] += 1


def failover(system: System) -> str:
    """Kills the leader, and times the first write to each key after that."""
    leader, *survivors = system.leader_first()
    leader.kill()
    with Probes(survivors) as probes, contextlib.suppress(AssertionError):
        probes.wait_served(1, FAILOVER_MAX_S, despite_errors=True)
    if not all(probes.replies):
        return f"no failover in {FAILOVER_MAX_S} s"
    return f"failover {max(times[0] for times in probes.replies) - probes.begun:.1f} s"


def named(system: System, node: Server) -> str:
    try:
        return "status: " + (", ".join(sorted(system.problems(node))) or "healthy")
    except FAILURES:
        return "status: no answer"


def disturbances(system: System, terms_before: int, *records: Record) -> str:
    return f"{sum(it.errors.total() for it in records)} errors, {system.terms() - terms_before} new terms"


def hung_leader(system: System, seconds: float) -> str:
    leader, *others = system.leader_first()
    with Traffic(others * 8, large_writes, 0.2), Probes(others) as probes:
        probes.wait_served()
        leader.impose(is_disk_hung=True)
        time.sleep(seconds)
        cell = f"pause {probes.longest_pause_s():.1f} s; {named(system, others[0])}"
        leader.impose(is_disk_hung=False)
    return cell


def hung_follower(system: System, seconds: float) -> str:
    leader, hung, _ = system.leader_first()
    before = hung.resident_bytes("RssAnon")
    with Traffic([leader] * 8, large_writes, 0.2), Probes([leader]) as probes:
        hung.impose(is_disk_hung=True)
        time.sleep(2 * seconds)
        more_mb = (hung.resident_bytes("RssAnon") - before) / MB
        cell = f"pause {probes.longest_pause_s():.1f} s, {more_mb:.0f} MB more; {named(system, leader)}"
        hung.impose(is_disk_hung=False)
    return cell


def distant(system: System, seconds: float) -> str:
    before = system.terms()
    for node in system.nodes:
        node.impose(round_trip_ms=250)
    with Traffic(system.nodes, small_writes, 3) as idle:
        time.sleep(seconds)
    with Traffic(system.nodes * 4, small_writes, 0) as busy:
        time.sleep(seconds)
    return f"{disturbances(system, before, idle, busy)}; {failover(system)}"


def too_distant(system: System, seconds: float) -> str:
    leader, _, far = system.leader_first()
    far.impose(round_trip_ms=600)
    with Traffic([leader], small_writes):
        time.sleep(seconds)
        return named(system, leader)


def slow_syncs(system: System, seconds: float) -> str:
    for node in system.nodes:
        node.impose(sync_ms=300)
    with Traffic(system.nodes, small_writes, 0) as traffic:
        time.sleep(seconds)
    write_s = seconds * len(system.nodes) / max(1, traffic.count(until=traffic.ended))
    return f"{write_s:.2f} s a write, {traffic.errors.total()} errors; {failover(system)}"


def full_links(system: System, seconds: float) -> str:
    before = system.terms()
    for node in system.nodes:
        node.impose(mbit_per_s=100)
    with Traffic(system.nodes * 50, large_writes, 0) as traffic:
        time.sleep(seconds)
    mb_per_s = traffic.count(until=traffic.ended) * len(VALUE) / MB / seconds
    return f"{mb_per_s:.1f} MB/s, {disturbances(system, before, traffic)}"


def rebuild(system: System, seconds: float) -> str:
    if not isinstance(system, Kvorum):
        return "not measured"
    *serving, rebuilt = system.leader_first()
    rebuilt.stop()
    with Traffic(serving * 75, large_writes, 0) as filling:
        wait_until("the log has been truncated", lambda: filling.count() * len(VALUE) > 100 * MB * system.cluster.shards, 600)
    for directory in rebuilt.directory.glob("shard-[1-9]*"):
        shutil.rmtree(directory)
    before = system.terms()
    for node in system.nodes:
        node.impose(mbit_per_s=100)
    with Traffic(serving * 75, large_writes, 0) as traffic:
        rebuilt.start()
        time.sleep(seconds)
    return disturbances(system, before, traffic)


def snapshots(system: System, seconds: float) -> str:
    """The values add up to a little less than the 64 MiB of log after which a shard takes a snapshot."""
    leader, *_ = system.leader_first()
    shards = system.cluster.shards if isinstance(system, Kvorum) else 1
    with Traffic([leader] * 8, lambda client, count: ("SET", f"old:{client}:{count}", VALUE), 0) as filling:
        filling.wait_served(70 * shards, 600, despite_errors=True)
    for node in system.nodes:
        node.impose(disk_mb_per_s=20)
    with Traffic([leader] * 2, large_writes, 0.1), Traffic([leader], small_writes, 0.01) as small:
        time.sleep(2 * seconds)
    return f"longest write {small.longest_pause_s():.2f} s, {small.errors.total()} errors"


class Point(NamedTuple):
    offered_per_s: float
    served_per_s: float
    errors: int


def overload(system: System, seconds: float, curve: list[Point]) -> str:
    """Appends to `curve`. Load is offered at a fixed rate, for as long as one of the connections is free."""
    before, problems = [node.resident_bytes("RssAnon") for node in system.nodes], set()

    def offer(clients: int, per_s: float | None) -> Point:
        crowd = Crowd(clients, system.caller, per_s)
        for node in system.nodes:
            node.impose(cores=CORES)
        with crowd:
            time.sleep(seconds / 2)
            since = time.monotonic()
            time.sleep(seconds)
            served_per_s = crowd.count(since, since + seconds) / seconds
            with contextlib.suppress(*FAILURES):
                problems.update(system.problems(system.nodes[0]))
            for node in system.nodes:
                node.impose(cores=0)
        return Point(per_s or 0, served_per_s, crowd.errors.total())

    capacity_per_s = max(10.0, *(offer(clients, None).served_per_s for clients in (CLIENTS // 10, CLIENTS)))
    curve += (offer(CLIENTS, load * capacity_per_s) for load in LOADS)
    best_per_s = max(1.0, *(point.served_per_s for point in curve))
    more_mb = max(node.resident_bytes("RssAnon") - was for node, was in zip(system.nodes, before, strict=True)) / MB
    return (
        f"{sum(point.errors for point in curve)} errors, {curve[-1].served_per_s / best_per_s:.2f} of the best "
        f"{best_per_s:,.0f}/s, {more_mb:.0f} MB more; status: {', '.join(sorted(problems)) or 'healthy'}"
    )


class Row(NamedTuple):
    condition: str
    target: str
    measure: Callable[..., str]


ROWS = (
    Row("the leader's disk hangs", "pause under 5 s; `disk-stalled`", hung_leader),
    Row("a follower's disk hangs", "no pause; at most 150 MB more", hung_follower),
    Row("round trips of 250 ms, idle and busy", "no error, no election; failover within 5 s", distant),
    Row("one node 600 ms away", "`slow-link`", too_distant),
    Row("syncs of 300 ms", "failover within 10 s", slow_syncs),
    Row("saturated links of 100 Mbit/s", "no error, no election", full_links),
    Row("the same while a replica is rebuilt", "no error; a new term only for a shard that returns to it", rebuild),
    Row("five times the load that a CPU quota allows", "no error; at least 0.8 of the best; `overloaded`", overload),
    Row("snapshots on disks of 20 MB/s", "writes do not wait for them", snapshots),
)
