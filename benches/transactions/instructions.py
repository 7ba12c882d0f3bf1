"""Checks that requests which use no transaction take no more instructions than in an earlier build."""

import sys

import callgrind
from harness import kvorum_binary
from measure import Report, row


def instructions(report: Report) -> None:
    missing = callgrind.missing_program()
    if missing or report.before is None:
        reason = f"{missing} is not installed" if missing else "no earlier build was given with --before"
        print(f"SKIPPED instructions: {reason}", file=sys.stderr)
        report.targets.append(row("instructions of GET, SET and EVALSHA", reason, "at most +1.0%", "**SKIPPED**"))
        return
    programs, names = [report.before, kvorum_binary()], ["GET", "SET", "EVALSHA"]
    for name, pipeline, (before, now), spread in callgrind.counts(programs, names, report.rounds, report.seconds):
        spread_cell = f"{spread:.1%}" if report.rounds > 1 else "unknown"
        report.counts.append(row(name, str(pipeline), f"{before:,.0f}", f"{now:,.0f}", spread_cell))
        print(report.counts[-1], file=sys.stderr)
        report.at_most(f"instructions of {name}, pipeline {pipeline}", now / before - 1, 0.01, "{:+.1%}")
