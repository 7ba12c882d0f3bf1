#!/usr/bin/env python3
"""Prints the instructions per request that callgrind counts, for this build or beside an earlier one.

One client sends the requests, so writes share no log entry. The kernel's instructions are not counted. A forwarded SET
counts all three replicas of its shard, of which a follower forwards it. The spread is the largest
difference between the rounds of one build; a smaller change means nothing.
"""

import argparse
import os
import sys
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "scripts"))
import callgrind
from harness import Disconnected, ReplyError, kvorum_binary

REQUESTS = {"get": "GET", "set": "SET", "forwarded": callgrind.FORWARDED, "evalsha": "EVALSHA"}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--before", metavar="PATH", help="an earlier build of kvorum, to compare with")
    parser.add_argument("--only", default="get,set,forwarded", help=f"of {', '.join(REQUESTS)} (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=1.5, help="of each count, roughly (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="of each count (default: %(default)s)")
    options = parser.parse_args()
    if unknown := [name for name in options.only.split(",") if name not in REQUESTS]:
        parser.error(f"no request is called {unknown[0]!r}; there are: {', '.join(REQUESTS)}")
    if not 0 < options.seconds <= 20 or options.rounds < 1:
        parser.error("--seconds must be above 0 and at most 20, and --rounds at least 1")
    if options.before and not (Path(options.before).is_file() and os.access(options.before, os.X_OK)):
        parser.error(f"no program at {options.before}")
    return options


def print_row(cells: list[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    options = parse_options()
    if missing := callgrind.missing_program():
        sys.exit(f"{missing} is not installed; Debian's packages are valgrind and redis-tools")
    programs = [options.before, kvorum_binary()] if options.before else [kvorum_binary()]
    heads = ["earlier build", "this build", "change"] if options.before else ["instructions"]
    print_row(["request", "pipeline", *heads, "spread"])
    print("|---|" + "--:|" * (len(heads) + 2), flush=True)
    names = [REQUESTS[name] for name in options.only.split(",")]
    for name, pipeline, builds, spread in callgrind.counts(programs, names, options.rounds, options.seconds):
        change = [f"{builds[1] / builds[0] - 1:+.1%}"] if options.before else []
        spread_cell = f"{spread:.1%}" if options.rounds > 1 else "unknown"
        print_row([name, str(pipeline), *(f"{count:,.0f}" for count in builds), *change, spread_cell])


if __name__ == "__main__":
    try:
        main()
    # The harness reports a failed start as RuntimeError, and a wait in vain as AssertionError.
    except (RuntimeError, AssertionError, ReplyError, Disconnected, OSError) as error:
        sys.exit(f"FAILED: {error}")
