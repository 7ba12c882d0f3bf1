#!/usr/bin/env python3
"""Measures transactions across shards against their targets. Prints Markdown.

    benches/transactions/run.py --before EARLIER_KVORUM
    benches/transactions/run.py --only latency,hot

All parts but `instructions` need a quiet machine. The exit status is 1 if a part failed, for example on an
error reply. A missed target is no failure.
"""

import argparse
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[1:1] = [str(ROOT / "scripts"), str(ROOT / "tests/clients")]
from builds import build_name
from harness import Disconnected, ReplyError, machine
from instructions import instructions
from measure import CLIENTS, EVENTS, LOAD, NODES, SHARDS, VALUE, Failed, Report, row
from workloads import bullmq, failover, hot, latency, lists, multikey

PARTS = {part.__name__: part for part in (latency, multikey, hot, lists, bullmq, failover, instructions)}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(PARTS), help="parts, of %(default)s")
    parser.add_argument("--seconds", type=float, default=1.5, help="of each measurement (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="of each measurement (default: %(default)s)")
    parser.add_argument("--before", metavar="PATH", help="an earlier build of kvorum, to compare instructions with")
    options = parser.parse_args()
    options.only = options.only.split(",")
    if unknown := [name for name in options.only if name not in PARTS]:
        parser.error(f"no part is called {unknown[0]!r}; there are: {', '.join(PARTS)}")
    if not 0 < options.seconds <= 3600 or options.rounds < 1:
        parser.error("--seconds must be above 0 and at most 3600, and --rounds at least 1")
    if options.before and not Path(options.before).is_file():
        parser.error(f"no program at {options.before}")
    if set(options.only) - {"bullmq", "instructions"} and not LOAD.is_file():
        parser.error(f"no program at {LOAD}: run `cargo build --release --example load`")
    return options


def print_table(title: str, text: str, heads: list[str], rows: list[str]) -> None:
    if rows:
        print(f"\n## {title}\n\n{text}\n\n{row(*heads)}\n|---|{'--:|' * (len(heads) - 1)}", *rows, sep="\n")


def print_report(report: Report) -> None:
    print("# Transactions across shards\n")
    print("Written by `make bench-transactions` for build {} on {date}, on {cores} cores of {cpu}, Linux {kernel}.".format(build_name(), **machine()))
    print(f"Medians of {report.rounds} alternating rounds of {report.seconds:g} s.")
    print_table(
        "Targets",
        "With many clients on few cores, latency is mostly time in queues. One client shows the protocol's own cost.\n"
        "Figures that depend on the number of cores for the eight shards have no target.",
        ["measurement", "figure", "target", "state"],
        report.targets,
    )
    print_table(
        "Loads",
        f"{NODES} nodes, {SHARDS} shards, `read-policy lease` and values of {len(VALUE)} bytes. There are {CLIENTS} "
        "clients unless the row says otherwise, all at\none node and without a pipeline. Nodes and clients share the "
        "machine. CPU time is that of all nodes, per request. The last\nfive columns are the "
        "[events](../../docs/reference/metrics.md#transactions-across-shards) per 100 requests.",
        ["request", "1/s", "p50 ms", "p99 ms", "server CPU µs", *EVENTS],
        report.loads,
    )
    print_table(
        "Instructions",
        "Per request, counted by callgrind on a standalone server with one client. The script sets and gets one key.\n"
        "The spread is the largest difference between the rounds of one build.",
        ["request", "pipeline", "earlier build", "this build", "spread"],
        report.counts,
    )


def main() -> int:
    options = parse_options()
    report, status = Report(options.seconds, options.rounds, options.before), 0
    for name in options.only:
        begun = time.monotonic()
        try:
            PARTS[name](report)
        # The harness reports a failed start as RuntimeError, and a wait in vain as AssertionError.
        except (Failed, ReplyError, Disconnected, OSError, RuntimeError, AssertionError) as error:
            print(f"FAILED {name}: {error}", file=sys.stderr)
            report.targets.append(row(name, " ".join(str(error).split())[:300], "", "**FAILED**"))
            status = 1
        print(f"{name}: {time.monotonic() - begun:.0f} s", file=sys.stderr)
    print_report(report)
    return status


if __name__ == "__main__":
    sys.exit(main())
