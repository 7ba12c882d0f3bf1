#!/usr/bin/env python3
"""Measures how throughput grows with the nodes, beside Valkey Cluster, and writes RESULTS.md with its plot.

README.md describes the method. An error reply ends the run with exit status 1, and nothing is written. A missed target is no
failure.
"""

import argparse
import os
import random
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
from builds import build_name
from compare.contenders import Bench, cpu_seconds_of_others
from harness import Disconnected, ReplyError, machine, raft_shards

from scaling import clusters
from scaling.growth import Results
from scaling.loads import CLIENTS_PER_NODE, LOADS, TARGET_SIZES
from scaling.measure import Rounds, measure
from scaling.page import PLOT, page
from scaling.plot import plot

LARGER_SIZES = [6, TARGET_SIZES[-1]]
ROUNDS_MIN = 3


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9, help="of each load (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.4, help="of a round (default: %(default)s)")
    parser.add_argument("--before", metavar="PATH", help="an earlier build of kvorum, to compare with on three nodes")
    parser.add_argument("--build", help="what the page calls the build (default: the commit, or KVORUM_BIN's hash)")
    parser.add_argument("--before-build", help="what the page calls the earlier build (default: its hash)")
    parser.add_argument("--dir", default="/dev/shm", help="a file system in memory (default: %(default)s)")
    trial = parser.add_argument_group("trials", f"These options, or fewer than {ROUNDS_MIN} rounds, write to a new directory.")
    trial.add_argument("--trial", action="store_true", help="with the standard sizes")
    trial.add_argument("--nodes", type=int, nargs="+", default=LARGER_SIZES, help="sizes beside three (default: 6 12)")
    options = parser.parse_args()
    if options.rounds < 1 or not 0 < options.seconds <= 60:
        parser.error("--rounds must be at least 1, and --seconds above 0 and at most 60")
    if any(size <= TARGET_SIZES[0] or size % clusters.REPLICAS for size in options.nodes):
        parser.error("--nodes must be multiples of three, from six")
    if options.before and not Path(options.before).is_file():
        parser.error(f"no program at {options.before}")
    if not Path(options.dir).is_dir():
        parser.error(f"no directory at {options.dir}")
    # Servers start in their own directories.
    options.before = options.before and os.path.abspath(options.before)
    options.trial |= options.nodes != LARGER_SIZES or options.rounds < ROUNDS_MIN
    return options


def confine_to_one_core() -> None:
    """The servers inherit this. Under SCHED_BATCH, a node that wakes up does not preempt the clients."""
    os.sched_setaffinity(0, [max(os.sched_getaffinity(0))])
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


def measure_size(bench: Bench, size: int, before: str | None) -> tuple[Rounds, int]:
    """Also returns the number of shards that kvorum chose."""
    with bench.stack:
        ours = clusters.kvorum(bench, size)
        contenders = [clusters.valkey(bench, size), ours]
        if before:
            with clusters.using(before):
                contenders.append(clusters.kvorum(bench, size, clusters.EARLIER))
        return measure(contenders, LOADS, bench.rounds, bench.seconds), len(raft_shards(ours.servers[0]))


def describe_builds(options: argparse.Namespace) -> str:
    text = f"build {options.build or build_name()}"
    if options.before:
        with clusters.using(options.before):
            text += f" and the earlier build {options.before_build or build_name()}"
    return text


def main() -> None:
    options = parse_options()
    builds, bench = describe_builds(options), Bench(len(clusters.KEYS), options.rounds, options.seconds, [], directory=options.dir)
    confine_to_one_core()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    random.seed(0)
    results, shards, begun, others = Results({}), [], time.monotonic(), cpu_seconds_of_others()
    for size in sorted({TARGET_SIZES[0], *options.nodes}):
        results.by_size[size], count = measure_size(bench, size, options.before if size == TARGET_SIZES[0] else None)
        shards.append(f"{count} on {size} nodes")
        print(f"{size} nodes: done after {time.monotonic() - begun:.0f} s", flush=True)
    other_load, host = max(0, cpu_seconds_of_others() - others) / (time.monotonic() - begun), machine()
    origin = (
        f"Written by `make bench-scaling`; do not edit. Measured {builds}, beside {', '.join(bench.peers)}, on {host['date']}. "
        f"Medians of {bench.rounds} rounds of {bench.seconds:g} s, with {CLIENTS_PER_NODE} clients for each node. "
        f"kvorum's shards: {', '.join(shards)}. Machine: {host['cpu']}, Linux {host['kernel']}; other processes used "
        f"{other_load:.0%} of a core."
    )
    folder = Path(tempfile.mkdtemp(prefix="kvorum-trial-")) if options.trial else HERE
    for name, text in {"RESULTS.md": page(results, origin), PLOT: plot(results)}.items():
        (folder / name).write_text(text)
    print(f"the results are in {folder / 'RESULTS.md'}")


if __name__ == "__main__":
    try:
        main()
    # The harness reports a failed start as RuntimeError, and a wait in vain as AssertionError.
    except (RuntimeError, AssertionError, ReplyError, Disconnected, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"FAILED: {error}")
