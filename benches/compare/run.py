#!/usr/bin/env python3
"""Measures kvorum beside Valkey, Redis and Kvrocks, and writes the pages that show the results.

A section replaces its earlier results and leaves the others alone. The exit status is 1 if a section failed, and
otherwise 77 if one was skipped because its peer is unavailable. A missed target is no failure.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
from builds import build_name
from harness import CANNOT_RUN, ROOT, Disconnected, ReplyError, cache_dir, machine
from peers import Unavailable

from compare import pages, results
from compare.contenders import Bench, cpu_seconds_of_others
from compare.results import Origin, Section
from compare.sections import PUBLISHED, QUICK, SECTIONS
from compare.workload import COMMANDS

PIPELINES = [1, 16]


def names(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in known]:
            raise argparse.ArgumentTypeError(f"{unknown[0]!r} is none of {', '.join(known)}")
        return text.split(",")

    return parse


def depths(text: str) -> list[int]:
    return sorted(set(map(int, text.split(","))))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=names(SECTIONS), default=PUBLISHED, help=f"of {', '.join(SECTIONS)}")
    parser.add_argument("--rounds", type=int, help="paired rounds (default: by section, mostly 15)")
    parser.add_argument("--seconds", type=float, help="of an average run (default: by section, mostly 2)")
    parser.add_argument("--dir", help="where the servers keep their data (default: the cache directory)")
    parser.add_argument("--build", help="what the pages call the build (default: the commit, or KVORUM_BIN's hash)")
    parser.add_argument("--pages-only", action="store_true", help="measure nothing; write the pages from results.json")
    trial = parser.add_argument_group("trials", "These options write to a new directory instead of the repository.")
    trial.add_argument("--trial", action="store_true", help="with the standard workload")
    trial.add_argument("--keys", type=int, help="default: by section, mostly a million")
    trial.add_argument("--before", metavar="PATH", help=f"an earlier build of kvorum, for the section {QUICK}")
    trial.add_argument("--commands", type=names(COMMANDS), help=f"of {', '.join(COMMANDS)}")
    trial.add_argument("--pipelines", type=depths, default=PIPELINES, help="default: 1,16")
    options = parser.parse_args()
    if options.rounds is not None and options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if options.seconds is not None and not 0 < options.seconds <= 60:
        parser.error("--seconds must be above 0 and at most 60")
    if (options.keys is not None and options.keys < 1000) or not all(1 <= depth <= 1000 for depth in options.pipelines):
        parser.error("--keys must be at least 1000, and --pipelines from 1 to 1000")
    if options.dir and not Path(options.dir).is_dir():
        parser.error(f"no directory at {options.dir}")
    if (QUICK in options.only) != bool(options.before):
        parser.error(f"--only {QUICK} and --before need each other")
    if options.before and not (Path(options.before).is_file() and os.access(options.before, os.X_OK)):
        parser.error(f"no program at {options.before}")
    options.trial |= bool(options.keys or options.commands or options.before) or options.pipelines != PIPELINES
    if options.trial and options.pages_only:
        parser.error("--pages-only cannot be a trial")
    return options


def measure(name: str, options: argparse.Namespace, build: str) -> Section:
    kind, directory = SECTIONS[name], options.dir or str(cache_dir())
    sizes = (options.keys or kind.keys, options.rounds or kind.rounds, options.seconds or kind.seconds)
    # A server runs in its own directory.
    before = options.before and os.path.abspath(options.before)
    bench = Bench(*sizes, options.pipelines, options.commands, directory, before)
    begun, others = time.monotonic(), cpu_seconds_of_others()
    with bench.stack:
        measured = kind.measure(bench)
    took_s, host = time.monotonic() - begun, machine()
    load = round(max(0, cpu_seconds_of_others() - others) / took_s, 2)
    print(f"  {took_s:.0f} s; other processes used {load:.0%} of a core", flush=True)
    described = "{cores} cores of {cpu}, {memory_gib} GiB, Linux {kernel}".format(**host)
    origin = Origin(build, host["date"], described, sorted(bench.peers), bench.keys, bench.rounds, bench.seconds, load)
    if isinstance(measured, list):
        return Section(origin, cases=measured)
    rounded = {row: {column: round(value, 3) for column, value in cells.items()} for row, cells in measured.items()}
    return Section(origin, table=rounded)


def write_pages(folder: Path) -> None:
    stored = results.load(folder / "results.json")
    if folder == HERE:
        files = pages.all_files(stored, ROOT)
    else:
        files = {folder / name: text for name, text in pages.own_files(stored).items()}
    for path, text in files.items():
        path.write_text(text)


def main() -> int:
    options = parse_options()
    sections = [] if options.pages_only else options.only
    build = options.build or (build_name() if sections else "")
    folder = Path(tempfile.mkdtemp(prefix="kvorum-trial-")) if options.trial else HERE
    write_pages(folder)
    status = 0
    for name in sections:
        print(name, flush=True)
        try:
            results.merge(folder / "results.json", name, measure(name, options, build))
            write_pages(folder)
            for part in pages.paired_parts(results.load(folder / "results.json"), name):
                print(part, flush=True)
        except Unavailable as error:
            print(f"SKIPPED {name}: {error}", file=sys.stderr)
            status = status or CANNOT_RUN
        # The harness reports a failed start as RuntimeError, and a wait in vain as AssertionError.
        except (RuntimeError, AssertionError, ReplyError, Disconnected, OSError, subprocess.SubprocessError) as error:
            print(f"FAILED {name}: {error}", file=sys.stderr)
            status = 1
    print(f"the results are in {folder / 'RESULTS.md'}")
    return status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except pages.MissingMarker as error:
        sys.exit(str(error))
