#!/usr/bin/env python3
"""Grows a cluster with default settings from three nodes to four and six, and shrinks it again. Prints what that does to the cost of
programs, to the spread of keys, and to the number of keys that fit."""

import argparse
import itertools
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
from compare.contenders import Contender
from compare.queues import QUEUES, jobs_per_cpu_second
from harness import Cluster, ReplyError, info, leader_ports, machine, wait_until

SIZES = (3, 4, 6, 3)
ROUNDS, ROUND_S = 3, 0.5
COST_MAX = 1.5
# The least number of keys that fit, as a multiple of those on three nodes.
CAPACITY_MIN = {3: 1.0, 4: 1.2, 6: 1.8}
SPREAD_MAX = 1.1
MAXMEMORY = "200mb"


def resized(sizes: tuple[int, ...], settings: dict[str, str] | None = None) -> Iterator[Cluster]:
    """The same cluster at each size, when it has settled."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as place:
        cluster = Cluster(place, max(sizes), "auto", settings=settings)
        nodes, first = cluster.nodes, cluster.nodes[0].address
        cluster.nodes = nodes[: sizes[0]]
        try:
            cluster.start()
            for size in sizes:
                for node in nodes[len(cluster.nodes) : size]:
                    cluster.cli("add-node", node.start().address, "--node", first, within_s=600)
                for node in cluster.nodes[size:]:
                    cluster.cli("remove-node", node.address, "--node", first, within_s=600)
                    node.kill()
                cluster.nodes = nodes[:size]
                wait_until("the cluster has settled", lambda: cluster.status()["settled"], 600)
                yield cluster
        finally:
            for node in nodes:
                node.kill()


def pipelines_per_cpu_second(contender: Contender) -> float:
    count, before = 3000, contender.cpu_seconds()
    with contender.servers[0].client() as client:
        for first in range(0, 20 * count, 20):
            replies = client.pipeline([("SETEX", f"page:{(first + at) % 5000}", 600, "x" * 100) for at in range(20)])
            assert replies == ["OK"] * 20, replies
    return count / (contender.cpu_seconds() - before)


def row(*cells: object) -> None:
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def table(text: str, *titles: str) -> None:
    print(f"\n{text}\n\n| {' | '.join(titles)} |\n|---|{'--:|' * (len(titles) - 1)}")


def costs() -> bool:
    programs: dict[str, Callable[[Contender], float]] = {
        f"{name} job": partial(jobs_per_cpu_second, program, round(rate * ROUND_S))
        for name, (program, rate) in QUEUES.items()
    }
    programs["20 pipelined SETEX"] = pipelines_per_cpu_second
    text = f"Milliseconds of CPU time on all nodes, median of {ROUNDS} rounds. The program connects to the leader of slot 0."
    table(text, "program", *(f"{size} nodes" for size in SIZES), "most shards")
    holds = True
    for name, rate in programs.items():
        figures, shards = [], 0
        for cluster in resized(SIZES):
            port = leader_ports(cluster.nodes[0])[0][2]
            contender = Contender(name, sorted(cluster.nodes, key=lambda node: node.port != port))
            figures.append(1000 / median(rate(contender) for _ in range(ROUNDS)))
            shards = max(shards, len(cluster.status()["shards"]))
        row(name, *(f"{it:.2f}" for it in figures), shards)
        holds &= max(figures) <= COST_MAX * figures[0]
    return holds


def spread() -> bool:
    table("Single keys are written one at a time.", "nodes", "shards", "keys on the fullest node, against the mean")
    holds = True
    for cluster in resized(SIZES):
        with cluster.nodes[0].client() as client:
            for number in range(10_000):
                client.call("SET", f"key:{number}", number)
        held = []
        for node in cluster.nodes:
            with node.client() as client:
                held.append(int(info(client)["engine_hash"].split(",")[0].removeprefix("keys=")))
        excess = max(held) * len(held) / sum(held)
        row(len(held), len(cluster.status()["shards"]), f"{excess:.2f}")
        holds &= excess <= SPREAD_MAX
    return holds


def capacity() -> bool:
    table(f"Values of 1,000 bytes are written until `maxmemory {MAXMEMORY}` refuses one.", "nodes", "shards", "keys", "ratio")
    numbers, counts, holds = itertools.count(), [], True
    for cluster in resized(SIZES[:-1], {"maxmemory": MAXMEMORY}):
        # The first refusal may be due to the log, which a pause shortens.
        for _ in range(2):
            with cluster.nodes[0].client() as client:
                while True:
                    replies = client.pipeline([("SET", f"key:{next(numbers)}", "x" * 1000) for _ in range(100)])
                    if errors := [it for it in replies if isinstance(it, ReplyError)]:
                        assert all("OOM" in str(it) for it in errors), errors
                        break
            time.sleep(3)
        counts.append(cluster.nodes[0].call("DBSIZE"))
        row(len(cluster.nodes), len(cluster.status()["shards"]), f"{counts[-1]:,}", f"{counts[-1] / counts[0]:.2f}")
        holds &= counts[-1] >= CAPACITY_MIN[len(cluster.nodes)] * counts[0]
    return holds


def main() -> int:
    sections = {section.__name__: section for section in (costs, spread, capacity)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=sections, nargs="+", default=list(sections))
    names = parser.parse_args().only
    print("# From three nodes to four, six and three\n")
    print("Made by `make bench-resizing`. {cpu}, {cores} cores for all nodes. Default settings.".format(**machine()))
    results = [sections[name]() for name in names]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
