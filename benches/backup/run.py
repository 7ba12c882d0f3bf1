#!/usr/bin/env python3
"""What continuous backups to a directory cost a cluster, how fresh they are, and their memory. Prints Markdown.

benches/backup/run.py [--nodes 3] [--rounds 7] [--seconds 3] [--keys 100000]
"""

import argparse
import contextlib
import csv
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
from compare.contenders import Route
from compare.paired import Estimate, ratio
from compare.workload import CLIENTS, VALUE_BYTES, WITHIN_S, Failed, benchmark_line, fill_strings
from harness import Cluster, Server, info, kvorum_binary, machine, start_process, wait_until

PAUSE_FIELD = "backup_mark_pause_us"
SHARDS = 4
MIB = 1 << 20
SAMPLE_PERIOD_S = 0.02
THROUGHPUT_MIN, P99_MAX, AGE_MAX_S = 0.97, 1.10, 25


class Sample(NamedTuple):
    """One run of SET against one deployment."""

    rate: float
    p99_ms: float
    cpu_us: float


def backup_state(node: Server) -> dict[str, str]:
    flat = [item.decode() for item in node.call("BACKUP", "STATUS")]
    return dict(zip(flat[::2], flat[1::2], strict=True))


def full_backup(node: Server) -> None:
    number = wait_until("a full backup begins", lambda: node.call("BACKUP", "NOW"))
    wait_until("it is complete", lambda: int(backup_state(node)["last_full_id"]) >= number, WITHIN_S)


def archive_in(directory: Path) -> dict[str, str]:
    (directory / "archive").mkdir(parents=True)
    return {"backup-url": f"file://{directory / 'archive'}"}


@contextlib.contextmanager
def deployment(directory: Path, nodes: int, settings: dict[str, str]) -> Iterator[list[Server]]:
    settings = {"appendonly": "yes", **settings}
    if nodes == 1:
        with Server("kvorum", directory / "server", settings) as server:
            yield [server]
        return
    with Cluster(directory, nodes, SHARDS, min(nodes, 3), settings) as cluster:
        cluster.wait_leaders_at_home()
        yield cluster.nodes


def load(nodes: list[Server], pipeline: int, requests: int, keys: int, settle: Callable[[], object]) -> Sample:
    """The CPU time includes `settle`."""
    line = benchmark_line(Route(nodes[0].port, ""), "SET", pipeline, CLIENTS, requests, keys)
    before = sum(node.cpu_seconds() for node in nodes)
    output = subprocess.run(line, capture_output=True, text=True, timeout=WITHIN_S, check=True).stdout
    (row,) = csv.DictReader(output.splitlines())
    settle()
    cpu_us = (sum(node.cpu_seconds() for node in nodes) - before) * 1e6 / requests
    return Sample(float(row["rps"]), float(row["p99_latency_ms"]), cpu_us)


def shown(figure: Estimate) -> str:
    return f"{figure.value:.3f} ({figure.low:.3f} to {figure.high:.3f})"


def verdict(figure: Estimate, limit: float, is_met: bool) -> str:
    return ("met" if is_met else "missed") + ("" if figure.excludes(limit) else ", within noise")


def cost(directory: Path, options: argparse.Namespace) -> None:
    # A run is shorter than the default interval, which would move most uploads out of the measurement.
    archiving = archive_in(directory) | {"backup-upload-interval-ms": "1000"}
    print("## Cost of archiving\n")
    print(f"SET from {CLIENTS} clients, in {options.rounds} paired rounds, with an upload every second. Ratios are")
    print("with archiving to without, with their confidence intervals.\n")
    print("| pipeline | SET/s without | SET/s with | throughput | target 0.97 | p99 | target 1.10 | CPU per SET |")
    print("|---|---|---|---|---|---|---|---|")
    with (
        deployment(directory / "without", options.nodes, {}) as plain,
        deployment(directory / "with", options.nodes, archiving) as archived,
    ):
        for nodes in (plain, archived):
            fill_strings(Route(nodes[0].port, ""), options.keys)
        full_backup(archived[0])
        chain = backup_state(archived[0])["chain"]

        def settle() -> object:
            return wait_until("all is archived", lambda: archived[0].call("BACKUP", "MARK", "after a run"))

        for pipeline in (1, 16):
            trial_requests = max(round(50 * options.seconds), 1) * CLIENTS * pipeline
            rate = load(plain, pipeline, trial_requests, options.keys, settle).rate
            requests = max(round(rate * options.seconds), CLIENTS * pipeline)
            ours: list[Sample] = []
            theirs: list[Sample] = []
            for number in range(options.rounds):
                for nodes, samples in [(plain, theirs), (archived, ours)][:: 1 if number % 2 else -1]:
                    samples.append(load(nodes, pipeline, requests, options.keys, settle))
            rates, p99s, cpus = map(ratio, zip(*ours, strict=True), zip(*theirs, strict=True))
            medians = [f"{statistics.median(sample.rate for sample in samples):,.0f}" for samples in (theirs, ours)]
            cells = [shown(rates), verdict(rates, THROUGHPUT_MIN, rates.value >= THROUGHPUT_MIN)]
            cells += [shown(p99s), verdict(p99s, P99_MAX, p99s.value <= P99_MAX), shown(cpus)]
            print(f"| {pipeline} | {' | '.join(medians + cells)} |", flush=True)
        if backup_state(archived[0])["chain"] != chain:
            raise Failed("the chain broke during the measurement")


def freshness(directory: Path, options: argparse.Namespace) -> None:
    ages_s: list[float] = []
    pauses_ms: list[float] = []
    with deployment(directory, options.nodes, archive_in(directory)) as nodes:
        full_backup(nodes[0])
        line = benchmark_line(Route(nodes[0].port, ""), "SET", 1, CLIENTS, 2_000_000_000, options.keys)
        with start_process(line, stdout=subprocess.DEVNULL) as writer, contextlib.ExitStack() as stack:
            stack.callback(writer.kill)
            clients = [stack.enter_context(node.client()) for node in nodes]
            end = time.monotonic() + options.watch_seconds
            while time.monotonic() < end:
                time.sleep(0.25)
                ages_s.append(time.time() - int(backup_state(nodes[0])["restorable_ms"]) / 1000)
                pauses_ms.append(max(int(info(client, "backup")[PAUSE_FIELD]) for client in clients) / 1000)
            if writer.poll() is not None:
                raise Failed("the load ended early")
    print(f"\n## Marks\n\nDefault settings, sampled for {options.watch_seconds:g} s under SET from {CLIENTS} clients.\n")
    print("| | median | highest | target |\n|---|---|---|---|")
    print(f"| age of the newest restorable point | {statistics.median(ages_s):.1f} s | {max(ages_s):.1f} s | {AGE_MAX_S} s |")
    print(f"| pause of writes in a mark, at most | {statistics.median(pauses_ms):.2f} ms | {max(pauses_ms):.2f} ms | 2 ms |")


def anonymous_bytes(process_id: int) -> int:
    """Resident memory without mapped files; 0 when the process has ended."""
    with contextlib.suppress(OSError):
        for line in Path(f"/proc/{process_id}/status").read_text().splitlines():
            if line.startswith("RssAnon:"):
                return int(line.split()[1]) << 10
    return 0


def peak_during(work: Callable[[], object], process_id: int) -> tuple[int, float]:
    """The most memory that a process had during some work, and how long that took."""
    begun, peak = time.monotonic(), 0
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(work)
        while not done.done():
            peak = max(peak, anonymous_bytes(process_id))
            time.sleep(SAMPLE_PERIOD_S)
        done.result()
    return peak, time.monotonic() - begun


def memory_row(directory: Path, engine: str, keys: int) -> str:
    # Without the log, the archive's only work is the full backup.
    settings = {"appendonly": "yes", "backup-continuous": "no", **archive_in(directory)}
    with Server("kvorum", directory / "source", settings, engine) as source:
        full_backup(source)
        fill_strings(Route(source.port, ""), keys)
        before = anonymous_bytes(source.process.pid)
        backup_bytes, backup_s = peak_during(lambda: full_backup(source), source.process.pid)
    with Server("kvorum", directory / "target") as target:
        line = [kvorum_binary(), "restore", settings["backup-url"], "--node", target.address]
        with start_process(line, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as restore:
            errors: list[str] = []
            restore_bytes, restore_s = peak_during(lambda: errors.append(restore.communicate()[1]), restore.pid)
        if restore.returncode or target.call("DBSIZE") != keys:
            raise Failed(f"the restore failed: {errors[0][-300:]}")
    extra_bytes = max(backup_bytes - before, 0)
    cells = [f"{extra_bytes / MIB:.0f} MiB", f"{backup_s:.1f} s", f"{restore_bytes / MIB:.0f} MiB", f"{restore_s:.1f} s"]
    return f"| {engine} | {keys:,} | {' | '.join(cells)} |"


def memory(directory: Path, options: argparse.Namespace) -> None:
    print(f"\n## Memory\n\nOne server with one shard, and values of {VALUE_BYTES} bytes. Peaks of anonymous memory, sampled.\n")
    print("| engine | keys | extra in the server during a full backup | time | `kvorum restore` | time |")
    print("|---|---|---|---|---|---|")
    for engine in options.engines.split(","):
        for keys in (options.keys, 10 * options.keys):
            print(memory_row(directory / f"{engine}-{keys}", engine, keys), flush=True)


SECTIONS = {"cost": cost, "freshness": freshness, "memory": memory}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3, help="1 is a standalone server")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=3, help="about how long one run takes")
    parser.add_argument("--watch-seconds", type=float, default=35, help="how long the marks are sampled")
    parser.add_argument("--keys", type=int, default=100_000, help="memory is measured with ten times as many too")
    parser.add_argument("--engines", default="hash,lsm", help="for the memory")
    parser.add_argument("--only", choices=SECTIONS)
    options = parser.parse_args()
    where = ", ".join(f"{name} {value}" for name, value in machine().items())
    print(f"# Backups\n\n`{' '.join(['benches/backup/run.py', *sys.argv[1:]])}`; {where}.\n")
    print(f"Nodes: {options.nodes}. They share the machine with the clients and the archive.\n")
    for name, section in SECTIONS.items():
        if options.only in (None, name):
            with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
                section(Path(directory), options)


if __name__ == "__main__":
    main()
