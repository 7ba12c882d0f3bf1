#!/usr/bin/env python3
"""Measures three nodes of kvorum and of etcd with hung and slow disks, distant nodes, full links and too much load."""

import argparse
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts"), str(HERE.parents[1] / "tests" / "faults")]
from builds import build_name
from debian_archive import output_of
from harness import ENGINES, machine, part_of, target_dir
from peers import Unavailable, etcd_program
from slow_machines.plot import plot
from slow_machines.scenarios import CLIENTS, CORES, FAILURES, ROWS, Point, Row, overload
from slow_machines.systems import Etcd, Kvorum, System

METHOD = """# Slow disks, slow networks and overload

Made by `make bench-conditions` on {date}: {cpu}, {cores} cores. kvorum {build}, engine `{engine}`; {etcd}.
Each cell is one run on three new nodes. All settings are the defaults, except that `cluster-balance` is off.

- A pause is the longest time without a successful write to one of 16 keys. Each key is written every 0.32 s on a new
  connection, so that much is no pause. A failover lasts from the leader's SIGKILL until all 16 have been written.
- The status is that of a node with a working disk: kvorum's problem codes, and etcd's `/health`.
- Under overload each node has {quota:g} of a core, and there are {clients:,} connections. kvorum runs a script on two keys, which
  crosses shards if there are several; etcd puts one key. So compare the shapes of the curves, not their heights.
"""


def cell(row: Row, system: Callable[[Path], System], seconds: float, curve: list[Point]) -> str:
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory, system(Path(directory)) as running:
        try:
            return overload(running, seconds, curve) if row.measure is overload else row.measure(running, seconds)
        except (AssertionError, *FAILURES) as error:
            return f"**failed**: {error}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a third of the time for each cell, and only four shards")
    parser.add_argument("--only", type=part_of([row.measure for row in ROWS]), default="", help="a part of the name of a scenario")
    parser.add_argument("--engine", choices=ENGINES, default="btree", help="a disk engine depends most on the disk")
    parser.add_argument("--no-etcd", action="store_true")
    parser.add_argument("--plot", type=Path, default=target_dir() / "overload.svg")
    options = parser.parse_args()
    systems: dict[str, Callable[[Path], System]] = {
        f"kvorum, {name}": partial(Kvorum, shards=shards, engine=options.engine)
        for shards, name in ((1, "one shard"), (4, "four shards"))[options.quick :]
    }
    etcd = "without etcd"
    if not options.no_etcd:
        try:
            etcd = output_of(etcd_program("etcd"), "--version").splitlines()[0].replace(" Version:", "")
        except Unavailable as error:
            raise SystemExit(f"{error}; or install Debian's etcd-server, or pass --no-etcd") from error
        systems["etcd"] = Etcd
    print(METHOD.format(**machine(), build=build_name(), engine=options.engine, etcd=etcd, quota=CORES, clients=CLIENTS))
    print(f"| condition | target | {' | '.join(systems)} |\n|---|---|{'---|' * len(systems)}", flush=True)
    curves: dict[str, list[Point]] = {name: [] for name in systems}
    for row in (row for row in ROWS if options.only in row.measure.__name__):
        cells = [cell(row, system, 7 if options.quick else 21, curves[name]) for name, system in systems.items()]
        print(f"| {row.condition} | {row.target} | {' | '.join(cells)} |", flush=True)
    if drawn := {name: curve for name, curve in curves.items() if curve}:
        options.plot.parent.mkdir(parents=True, exist_ok=True)
        options.plot.write_text(plot(drawn))
        print(f"\n![Throughput against offered load]({options.plot})")


if __name__ == "__main__":
    main()
