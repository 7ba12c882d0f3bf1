#!/usr/bin/env python3
"""Measures resident memory under churn and after mass deletions, beside Redis with and without `activedefrag`."""

import argparse
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
import peers
from ageing.plot import MB, Panel, plot
from ageing.workloads import STAYS, WORKLOADS, Workload, fill
from harness import Client, ReplyError, Server, machine

SERVERS = {
    "kvorum": ("kvorum", {"appendfsync": "everysec"}),
    "Redis": ("redis8", {}),
    "Redis with activedefrag": ("redis8", {"activedefrag": "yes"}),
}
SAMPLE_S, IDLE_S, START_S = 0.5, 60, 3
RATIO_MAX = 1.25
RETRIES = 1000
METHOD = """# Resident memory while the data drifts

Made by `make bench-ageing`. {cpu}, {cores} cores, Redis {redis}. kvorum has `appendfsync everysec`; all other settings are the defaults.

Each figure is anonymous resident memory, less that of the empty server, as a multiple of what the data needs:

- For the two caches: the highest sample, against `maxmemory`.
- After an expiry or a deletion of six types of keys: the sample one minute later, against a new server of the same kind that holds only
  the keys that are left.

Samples are {sample_s} s apart. The servers run at the same time, so the durations do not compare their speed.
"""


class Result(NamedTuple):
    curve: list[tuple[float, int]]
    ratio: float


class PeerClient(Client):
    """Redis refuses a script's first write while its eviction lags behind. The same reply from kvorum ends the benchmark."""

    def call(self, *args: object) -> object:
        for _ in range(RETRIES):
            try:
                return super().call(*args)
            except ReplyError as error:
                if "OOM" not in str(error):
                    raise
                time.sleep(0.01)
        return super().call(*args)


@contextmanager
def started(name: str, settings: dict[str, str]) -> Iterator[tuple[Server, int]]:
    """A server, and its resident memory."""
    kind, own = SERVERS[name]
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as place, Server(kind, place, own | settings) as server:
        server.call("EVAL", "redis.call('SET', 'key', 1) redis.call('DEL', 'key')", 0)
        time.sleep(START_S)
        yield server, server.resident_bytes("RssAnon")


def needed_bytes(name: str, size: int) -> int:
    with started(name, {}) as (server, empty), server.client() as client:
        fill(client, size, STAYS)
        time.sleep(START_S)
        return server.resident_bytes("RssAnon") - empty


def measure(workload: Workload, size: int, name: str) -> Result:
    settings = {"maxmemory": str(size), "maxmemory-policy": workload.policy} if workload.policy else {}
    connect = Client if name == "kvorum" else PeerClient
    with started(name, settings) as (server, empty), connect(server.port, 600) as client, ThreadPoolExecutor(1) as pool:

        def run() -> None:
            workload.run(client, size)
            time.sleep(START_S if workload.policy else IDLE_S)

        begun, running, curve = time.monotonic(), pool.submit(run), []
        while not running.done():
            curve.append((time.monotonic() - begun, server.resident_bytes("RssAnon") - empty))
            time.sleep(SAMPLE_S)
        running.result()
    if workload.policy:
        return Result(curve, max(resident for _, resident in curve) / size)
    return Result(curve, curve[-1][1] / needed_bytes(name, size))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", default=[100, 1000], metavar="MB")
    parser.add_argument("--only", choices=WORKLOADS, nargs="+", default=list(WORKLOADS))
    parser.add_argument("--out", type=Path, help="a directory in which to save the page and a plot")
    options = parser.parse_args()
    redis = ".".join(map(str, peers.version("redis8")))
    lines = [METHOD.format(**machine(), redis=redis, sample_s=SAMPLE_S)]
    lines += [f"| workload | MB | {' | '.join(SERVERS)} |", "|---|--:|" + "--:|" * len(SERVERS)]
    print(*lines, sep="\n", flush=True)
    columns: list[list[Panel]] = []
    worst = 0.0
    for size in options.sizes:
        columns.append([])
        for workload in (WORKLOADS[name] for name in options.only):
            with ThreadPoolExecutor(len(SERVERS)) as pool:
                results = dict(zip(SERVERS, pool.map(partial(measure, workload, size * MB), SERVERS), strict=True))
            lines.append(f"| {workload.title} | {size} | {' | '.join(f'{it.ratio:.2f}' for it in results.values())} |")
            print(lines[-1], flush=True)
            columns[-1].append(Panel(f"{workload.title}, {size} MB", {name: it.curve for name, it in results.items()}))
            worst = max(worst, results["kvorum"].ratio)
    if options.out:
        (options.out / "RESULTS.md").write_text("\n".join([*lines, "", "![Resident memory over time](resident.svg)", ""]))
        (options.out / "resident.svg").write_text(plot(columns))
    return int(worst > RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
