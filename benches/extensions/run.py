#!/usr/bin/env python3
"""Measures JSON and Bloom filter commands beside Kvrocks, and large values beside small ones."""

import argparse
import sys
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
from compare.contenders import Bench, Contender
from compare.paired import ratio
from compare.results import BTREE, HASH, KVROCKS, LSM, Run
from compare.run import PIPELINES, cpu_seconds_of_others, names
from compare.workload import CLIENTS, Failed, timed
from extensions import loads
from extensions.loads import LARGE_FILTER, MANY_FILTERS, MOST_REQUESTS, SMALL_FILTER, Load
from builds import build_name
from harness import CANNOT_RUN, cache_dir, machine
from peers import Unavailable

LEAST_ROUNDS = 3
# Further rounds are dropped once a comparison has taken this many times its nominal duration.
OVERRUN = 1.5
HEADER = (
    "| request | pipeline | on | requests/s | ratio (range) | CPU µs per request | p99 ms | rounds |\n"
    "|---|--:|---|--:|--:|--:|--:|--:|"
)


class Subject(NamedTuple):
    """A row of a comparison."""

    label: str
    contender: Contender
    load: Load

    def run(self, pipeline: int, requests: int) -> Run:
        server, filters = self.contender.servers[0], self.load.adds_to
        # The large filter has room for all runs, and takes long to fill.
        if filters and filters != LARGE_FILTER:
            filters.create(server)
            self.contender.settle()
        before = filters.cardinality(server) if filters else 0
        # Two runs of redis-benchmark can have the same seed, and would add the same items.
        request = f"{self.load.request}:{before:08}" if filters else self.load.request
        measured = timed(self.contender, request.split()[0], pipeline, requests, self.load.numbers, request)
        self.load.check(server)
        if filters and (added := filters.cardinality(server) - before) < 0.95 * requests:
            raise Failed(f"only {added} of {requests} items were new to {self.label}")
        return measured

    def warm_up(self, pipeline: int, seconds: float) -> int:
        """Returns the number of requests that take about `seconds`."""
        step = CLIENTS * pipeline
        requests = max(step, 400)
        for goal_s in (seconds / 4, seconds):
            wanted = min(MOST_REQUESTS, self.run(pipeline, requests).rate * goal_s)
            requests = max(1, int(wanted / step)) * step
        return requests


def paragraph(text: str) -> str:
    return textwrap.fill(" ".join(text.split()), 120, break_on_hyphens=False) + "\n"


def compare(bench: Bench, title: str, subjects: list[Subject]) -> Iterator[str]:
    """Table rows, with ratios to the first subject."""
    for pipeline in bench.pipelines:
        deadline = time.monotonic() + OVERRUN * bench.seconds * bench.rounds * len(subjects)
        requests = {subject.label: subject.warm_up(pipeline, bench.seconds) for subject in subjects}
        runs: dict[str, list[Run]] = {subject.label: [] for subject in subjects}
        for number in range(bench.rounds):
            if number >= LEAST_ROUNDS and time.monotonic() > deadline:
                break
            for subject in reversed(subjects) if number % 2 else subjects:
                runs[subject.label].append(subject.run(pipeline, requests[subject.label]))
        baseline = runs[subjects[0].label]
        for label, its in runs.items():
            rate, p99_ms, cpu_us = map(median, zip(*its, strict=True))
            times = ratio([run.rate for run in its], [run.rate for run in baseline])
            relative = "" if its is baseline else f"**{times.value:.2f}** ({times.low:.2f}–{times.high:.2f})"
            figures = f"{rate:,.0f} | {relative} | {cpu_us:.1f} | {p99_ms:.2f} | {len(its)}"
            yield f"| {title} | {pipeline} | {label} | {figures} |"


def beside_kvrocks(bench: Bench) -> Iterator[str]:
    contenders = list(map(bench.standalone, (KVROCKS, LSM, HASH)))
    for contender in contenders:
        loads.create_orders(contender.servers[0])
        MANY_FILTERS.create(contender.servers[0])
        contender.settle()
    yield f"## Beside {', '.join(bench.peers)}\n"
    yield paragraph(f"""
        Each request picks one of {loads.DOCUMENTS:,} documents of {len(loads.ORDER)} bytes, or one of
        {MANY_FILTERS.count} filters with a capacity of {MANY_FILTERS.capacity:,} and {MANY_FILTERS.items} items at
        the start of a run. All data fits in memory. Ratios are to Kvrocks; the targets are 2 on the hash engine and 1
        on the LSM engine.""")
    yield HEADER
    for title, load in {
        "JSON.GET by path": loads.GET_CITY,
        "JSON.SET, whole document": loads.SET_ORDER,
        "JSON.SET, one field": loads.SET_STATUS,
        "BF.EXISTS": loads.exists(MANY_FILTERS),
        "BF.ADD": loads.add(MANY_FILTERS),
    }.items():
        yield from compare(bench, title, [Subject(each.name, each, load) for each in contenders])


def large_documents(bench: Bench) -> Iterator[str]:
    yield "## One field of a large document\n"
    yield paragraph("""
        JSON.SET replaces a random string in one document on the hash engine. A nested document has three levels of
        objects, with 3 or 32 members each. A flat one is an object with 32 or 32,768 members. Ratios are to the small
        document.""")
    yield HEADER
    contenders = [bench.standalone(HASH), bench.standalone(HASH)]
    for shape, depth, widths in (("nested", 3, (3, 32)), ("flat", 1, (32, 32_768))):
        subjects = []
        for contender, width in zip(contenders, widths, strict=True):
            [server] = contender.servers
            load = loads.create_document(server, width, depth)
            subjects.append(Subject(f"{len(server.call('JSON.GET', 'document')):,} bytes", contender, load))
        yield from compare(bench, f"JSON.SET, {shape}", subjects)


def large_filters(bench: Bench) -> Iterator[str]:
    yield "## A large Bloom filter\n"
    yield paragraph(f"""
        The filters have capacities of {SMALL_FILTER.capacity:,} and {LARGE_FILTER.capacity:,}. A page exists only once
        it has been written, so BF.MADD first adds {SMALL_FILTER.items:,} and {LARGE_FILTER.items:,} items. Sizes are
        those of BF.INFO. Both filters fit in the operating system's page cache. Ratios are to the small filter.""")
    yield HEADER
    for name in (LSM, BTREE):
        with bench.stack:
            filled = []
            for filters in (SMALL_FILTER, LARGE_FILTER):
                contender = bench.standalone(name)
                filters.create(contender.servers[0])
                contender.settle()
                [size_bytes] = contender.servers[0].call("BF.INFO", filters.key, "SIZE")
                filled.append((f"{name}, {size_bytes / 1e6:.1f} MB", contender, filters))
            for title, load in (("BF.EXISTS", loads.exists), ("BF.ADD", loads.add)):
                subjects = [Subject(label, contender, load(filters)) for label, contender, filters in filled]
                yield from compare(bench, title, subjects)


SECTIONS = {"kvrocks": beside_kvrocks, "documents": large_documents, "filters": large_filters}


def page(options: argparse.Namespace) -> Iterator[str]:
    begun, others = time.monotonic(), cpu_seconds_of_others()
    host = "{date}, on {cores} cores of {cpu}, {memory_gib} GiB, Linux {kernel}".format(**machine())
    yield "# JSON and Bloom filter benchmarks\n"
    yield paragraph(f"Written by `make bench-extensions` for build {options.build or build_name()} on {host}.")
    yield "## Method\n"
    yield paragraph(f"""
        redis-benchmark runs with {CLIENTS} connections on the same machine as the standalone servers, which have their
        default settings, except for kvorum's `appendfsync everysec`. After a warm-up, the servers take turns in runs of
        about {options.seconds:g} s, and the order is reversed in each round. Figures are medians of the rounds. A ratio
        compares requests per second within a round. CPU is the time of all server threads, including the background
        work that follows a run. Without a
        pipeline, redis-benchmark itself can limit the rate; compare CPU per request as well.""")
    yield paragraph(f"""
        Any error reply fails the benchmark. After each run one reply is compared with its expected value; after BF.ADD,
        BF.CARD must show that at least 95% of the items were new. Half of the BF.EXISTS requests find their item.
        Filters have an error rate of {loads.ERROR_RATE:.0%} and stay below their capacity.""")
    for name in options.only:
        bench = Bench(loads.DOCUMENTS, options.rounds, options.seconds, PIPELINES, directory=str(options.dir))
        with bench.stack:
            yield from SECTIONS[name](bench)
        yield ""
    took_s = time.monotonic() - begun
    load = max(0, cpu_seconds_of_others() - others) / took_s
    yield f"The run took {took_s:.0f} s. Other processes used {load:.0%} of a core meanwhile."


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", type=names(SECTIONS), default=list(SECTIONS), help=f"of {', '.join(SECTIONS)}")
    parser.add_argument("--rounds", type=int, default=5, help="at most (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.5, help="of one run (default: %(default)s)")
    parser.add_argument("--dir", default=cache_dir(), help="where the servers keep their data (default: %(default)s)")
    parser.add_argument("--build", help="what the page calls the build (default: the commit, or KVORUM_BIN's hash)")
    parser.add_argument("--output", type=Path, help="a file in which to save the page too")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    lines = []
    try:
        for line in page(options):
            print(line, flush=True)
            lines.append(line)
    except (Unavailable, Failed) as error:
        print(error, file=sys.stderr)
        return CANNOT_RUN if isinstance(error, Unavailable) else 1
    if options.output:
        options.output.write_text("\n".join(lines) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
