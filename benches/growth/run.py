#!/usr/bin/env python3
"""Finds cost that grows without need: runs each command family with N and 10 N of each dimension. Prints Markdown.

    benches/growth/run.py
    benches/growth/run.py --dimensions keyspaces,shards --engines hash --families get,set

The exit status is 1 if a cost is flagged or a part could not be measured.
"""

import argparse
import resource
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "scripts"))
from dimensions import DIMENSIONS
from families import FAMILIES
from harness import ENGINES, Disconnected, ReplyError, kvorum_binary
from measure import Method, measure
from report import Result, markdown


def some_of(names: Sequence[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in names]:
            raise argparse.ArgumentTypeError(f"{unknown[0]!r} is none of: {', '.join(names)}")
        return text.split(",")

    return parse


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for flag, names in [
        ("--dimensions", [dimension.name for dimension in DIMENSIONS]),
        ("--families", [family.name for family in FAMILIES]),
        ("--engines", list(ENGINES)),
    ]:
        parser.add_argument(flag, type=some_of(names), default=names, metavar="A,B", help=f"of {', '.join(names)}")
    parser.add_argument("--scale", type=float, default=1, help="multiplies each N (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.02, help="of each sample (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=2, help="samples of each cost (default: %(default)s)")
    parser.add_argument("--pipeline", type=int, default=0, help="sends a family's commands so many times at once")
    parser.add_argument("--threshold", type=float, default=2, help="a greater ratio is flagged (default: %(default)s)")
    options = parser.parse_args()
    if not all(0 < value <= 1000 for value in (options.scale, options.seconds, options.rounds, options.threshold)):
        parser.error("--scale, --seconds, --rounds and --threshold must be above 0 and at most 1000")
    if not 0 <= options.pipeline <= 1000:
        parser.error("--pipeline must be from 0 to 1000")
    return options


def main() -> int:
    options = parse_options()
    kvorum_binary()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    method = Method(options.seconds, options.rounds, options.pipeline, options.threshold)
    families = [family for family in FAMILIES if family.name in options.families]
    dimensions = [it for it in DIMENSIONS if it.name in options.dimensions]
    results, failures = [], []
    for dimension in (replace(it, size=max(1, round(it.size * options.scale))) for it in dimensions):
        for engine in options.engines:
            print(f"{dimension.name} on {engine}", file=sys.stderr)
            try:
                results.append(Result(dimension, engine, *measure(dimension, engine, families, method)))
            except (AssertionError, Disconnected, OSError, ReplyError, RuntimeError) as error:
                failures.append(f"{dimension.name} on {engine}: {error!r}")
    print(markdown(results, failures, method))
    return 1 if failures or any(result.flagged(method) for result in results) else 0


if __name__ == "__main__":
    sys.exit(main())
