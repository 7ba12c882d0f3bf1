#!/usr/bin/env python3
"""What checksums and a running scrub cost the B+ tree engine, against a build without them. Prints Markdown.

KVORUM_OLD_BIN=PROGRAM benches/integrity/run.py [--nodes 3] [--rounds 9] [--seconds 1.7] [--keys 300000]
"""

import argparse
import contextlib
import csv
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "..", "scripts"))
from harness import HOST, Cluster, Server, info, machine, require, wait_until

CONNECTIONS = 50
VALUE = "x" * 100
TARGET_PERCENT = 5.0
FILL_BATCH_KEYS = 1000


class Case(NamedTuple):
    """A request, in which redis-benchmark replaces the mark by the number of a key."""

    name: str
    pipeline: int
    request: tuple[str, ...]


CASES = [
    Case("GET", 1, ("GET", "key:__rand_int__")),
    Case("GET", 16, ("GET", "key:__rand_int__")),
    Case("GET of a missing key", 16, ("GET", "key:__rand_int__:missing")),
    Case("SET", 1, ("SET", "key:__rand_int__", VALUE)),
    Case("SET", 16, ("SET", "key:__rand_int__", VALUE)),
]


class Sample(NamedTuple):
    """One measurement of one build."""

    rate: float
    cpu_us: float
    p99_ms: float


@dataclass
class Subject:
    """The servers of one build."""

    nodes: list[Server]
    scrubs: bool

    def scrub_field(self, name: str) -> int:
        total = 0
        for node in self.nodes:
            with node.client() as client:
                total += int(info(client, "scrub")[name])
        return total

    def configure(self, name: str, value: str) -> None:
        for node in self.nodes:
            node.call("CONFIG", "SET", name, value)

    @contextlib.contextmanager
    def scrubbing(self) -> Iterator[None]:
        """Scrubs at the default rate, and at the lowest rate afterwards, so as not to slow the other build down."""
        if not self.scrubs:
            yield
            return
        self.configure("scrub-bytes-per-second", "4mb")
        self.nodes[0].call("SCRUB")
        yield
        self.configure("scrub-bytes-per-second", "64kb")

    def measure(self, case: Case, requests: int, keys: int) -> Sample:
        command = [
            "redis-benchmark",
            "-h",
            HOST,
            "-p",
            str(self.nodes[0].port),
            "--csv",
            "-c",
            str(CONNECTIONS),
        ]
        command += [
            "-P",
            str(case.pipeline),
            "-n",
            str(requests),
            "-r",
            str(keys),
            *case.request,
        ]
        with self.scrubbing():
            cpu_before = sum(node.cpu_seconds() for node in self.nodes)
            output = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True).stdout
            cpu_seconds = sum(node.cpu_seconds() for node in self.nodes) - cpu_before
        row = next(csv.DictReader(output.splitlines()))
        return Sample(
            float(row["rps"]),
            cpu_seconds * 1e6 / requests,
            float(row["p99_latency_ms"]),
        )


def start(stack: contextlib.ExitStack, program: str | None, node_count: int, keys: int) -> Subject:
    """Starts and fills one build. `program` is the old one, or None for this one."""
    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-"))
    settings = {} if program else {"scrub-interval": 1}
    cluster = Cluster(directory, node_count, 1, node_count, settings, "btree") if node_count > 1 else None
    nodes = cluster.nodes if cluster else [Server("kvorum", directory, settings, "btree")]
    for node in nodes:
        node.program = program
        stack.enter_context(node)
    if cluster:
        cluster.create()
        cluster.wait_leaders_at_home()
    subject = Subject(nodes, scrubs=program is None)
    with nodes[0].client() as client:
        for first in range(0, keys, FILL_BATCH_KEYS):
            numbers = range(first, min(first + FILL_BATCH_KEYS, keys))
            client.pipeline([("SET", f"key:{number:012}", VALUE) for number in numbers])
        if client.call("DBSIZE") != keys:
            raise SystemExit("the server has not stored all keys")
        # Otherwise the last rows would be read from memory.
        client.call("SAVE")
    if subject.scrubs:
        wait_until(
            "all rows have checksums",
            lambda: subject.scrub_field("scrub_replicas_without_checksums") == 0,
        )
    return subject


def compare(old: Subject, new: Subject, case: Case, options: argparse.Namespace) -> tuple[float, list[str]]:
    """The median cost in percent, and the cells of the case's row."""
    least_requests = max(options.keys // 10, CONNECTIONS * case.pipeline)
    rates = [subject.measure(case, least_requests, options.keys).rate for subject in (old, new)]
    requests = max(least_requests, int(min(rates) * options.seconds))
    olds: list[Sample] = []
    news: list[Sample] = []
    for number in range(options.rounds):
        turns = [(old, olds), (new, news)]
        for subject, samples in reversed(turns) if number % 2 else turns:
            samples.append(subject.measure(case, requests, options.keys))
    costs = [100 * (1 - after.rate / before.rate) for before, after in zip(olds, news, strict=True)]
    before, after = (Sample(*map(statistics.median, zip(*samples, strict=True))) for samples in (olds, news))
    cost = statistics.median(costs)
    return cost, [
        case.name,
        str(case.pipeline),
        f"{before.rate:,.0f} / {after.rate:,.0f}",
        f"{cost:+.1f} ({min(costs):+.1f} to {max(costs):+.1f})",
        f"{before.cpu_us:.2f} / {after.cpu_us:.2f}",
        f"{before.p99_ms:.2f} / {after.p99_ms:.2f}",
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description="What checksums and a running scrub cost the B+ tree engine.")
    parser.add_argument(
        "--old",
        default=os.environ.get("KVORUM_OLD_BIN"),
        help="default: $KVORUM_OLD_BIN",
    )
    parser.add_argument(
        "--nodes",
        type=int,
        default=1,
        help="more than 1 makes a cluster, which compares digests too",
    )
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=1.7, help="of each measurement")
    parser.add_argument("--keys", type=int, default=300_000)
    options = parser.parse_args()
    if not options.old:
        parser.error("name a build without checksums with --old or KVORUM_OLD_BIN")
    if options.rounds < 3:
        parser.error("a median needs at least 3 rounds")
    require("redis-benchmark")

    with contextlib.ExitStack() as stack:
        old, new = (start(stack, program, options.nodes, options.keys) for program in (options.old, None))
        print("# Cost of checksums and the scrub\n")
        print("Made by `benches/integrity/run.py`. {date}, {cores} cores of {cpu}, Linux {kernel}.".format(**machine()))
        print(
            f"B+ tree engine, {options.nodes} node(s), {options.keys:,} keys of {len(VALUE)} bytes, {CONNECTIONS} connections."
        )
        print(
            f"Medians of {options.rounds} alternating rounds. Pairs are: without checksums / this build while it scrubs.\n"
        )
        print(
            "| request | pipeline | requests/s | cost, % (range) | server CPU µs | p99 ms |\n|---|--:|--:|--:|--:|--:|"
        )
        read_before, costs = new.scrub_field("scrub_bytes_read"), []
        for case in CASES:
            cost, cells = compare(old, new, case, options)
            costs.append(cost)
            print(f"| {' | '.join(cells)} |", flush=True)
        read = new.scrub_field("scrub_bytes_read") - read_before
        if read == 0 or new.scrub_field("scrub_findings") > 0:
            raise SystemExit("the scrub did not run, or it reported damage: the figures are void")
        sizes = " / ".join(f"{subject.nodes[0].disk_bytes('shard-1/btree') / 2**20:.0f}" for subject in (old, new))
    print(f"\nThe scrub read {read / 2**20:.0f} MiB meanwhile. Size of the first shard's file: {sizes} MiB.")
    print(f"The highest cost is {max(costs):.1f} %; the target is at most {TARGET_PERCENT:.0f} %.")
    return 0 if max(costs) <= TARGET_PERCENT else 1


if __name__ == "__main__":
    sys.exit(main())
