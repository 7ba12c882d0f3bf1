#!/usr/bin/env python3
"""Measures what changes of members cost. Prints Markdown.

    benches/membership/run.py                          everything
    benches/membership/run.py --only wipe,nine         some parts
    benches/membership/run.py --megabytes 5 --large-megabytes 20 --rounds 2 --seconds 2 --output trial.md

- resize: 1, 3, 5 and 4 nodes under steady load, with each engine: errors, latency, bytes moved;
- wipe: a node is killed and its disk wiped, again and again: the time until there are three copies;
- large: a large shard under full write load gains a replica: the time, and the size of the log;
- nine: a cluster grows to nine nodes and shrinks by commands alone: the screens of `status`.

A lost write, unequal digests or a history that is not linearizable end the run. Other figures are only reported.
"""

import argparse
import multiprocessing
import random
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent.parent / part) for part in ("scripts", "tests/cluster", "tests/faults")]
from changing import VALUE_BYTES, ChangingCluster, Repeated, node_id, state_of, wipe  # noqa: E402
from harness import ENGINES, Client, ReplyError, info, machine, require, start_process  # noqa: E402
from recording import Recorder, Terms, check_all, check_histories  # noqa: E402

MB = 1_000_000
WITHIN_S = 900.0
CONNECTIONS = 8
# Their replicas and leaders can be divided evenly among four nodes and among five.
SHARDS = 20
HEADING = """# What changes of members cost

Made by `benches/membership/run.py`. All nodes, all clients and the disk are on one machine.
"""


def table(heading: list, rows: list) -> list:
    """The lines of a table in Markdown."""
    return [f"| {' | '.join(map(str, row))} |" for row in (heading, ["---"] * len(heading), *rows)]


def figure(node, section: str, name: str) -> int:
    """A number of INFO."""
    with node.client(120) as client:
        return int(info(client, section)[name])


@contextmanager
def running(options, program=None, **shape):
    """A settled cluster, of another build if one is named. Its logs are kept if the measurement fails."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-", dir=options.dir) as directory:
        cluster = ChangingCluster(directory, settings=dict(options.set), **shape)
        for node in cluster.nodes:
            node.program = program
        try:
            cluster.start().wait_settled()
            yield cluster
            cluster.check_no_panic()
        except Exception:
            cluster.keep_logs(kept := Path(tempfile.mkdtemp(prefix="kvorum-bench-failed-")))
            print(f"logs in {kept}", flush=True)
            raise
        finally:
            cluster.close()


@contextmanager
def recorded(cluster, seed: int):
    """Clients whose history is checked at the end of the block, as are the data and the digests."""
    recorder, terms = Recorder(cluster.nodes, seed, 0.025, knows_time=True), Terms(cluster.everyone)
    recorder.start()
    terms.start()
    yield recorder
    recorder.finish()
    terms.done.set()
    cluster.check_filled(cluster.nodes[-1:])
    check_all(cluster, recorder, terms, cluster.directory / "history.jsonl")
    assert check_histories(cluster.directory) == 0, "the history is not linearizable"
    # The checker takes every key to be absent at the beginning of a history.
    cluster.contact().call("DEL", *recorder.keys())


class SteadyLoad:
    """Requests at a fixed rate, half SET and half GET. They come from a process that does nothing else."""

    def __init__(self, port: int, rate: int):
        self.port, self.interval_s = port, CONNECTIONS / rate
        context = multiprocessing.get_context("fork")
        self.done = context.Event()
        self.results, sink = context.Pipe(duplex=False)
        context.Process(target=self._run, args=(sink,), daemon=True).start()
        sink.close()

    def _run(self, sink):
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            sink.send([sample for samples in pool.map(self._send, range(CONNECTIONS)) for sample in samples])

    def _send(self, number: int) -> list:
        client, samples = Client(self.port), []
        due = time.monotonic() + self.interval_s * number / CONNECTIONS
        while not self.done.is_set():
            time.sleep(max(0, due - time.monotonic()))
            key, sent = f"steady:{random.randrange(1000)}", time.monotonic()
            (reply,) = client.pipeline([["SET", key, "x" * 100] if len(samples) % 2 else ["GET", key]])
            samples.append((due, sent, time.monotonic(), isinstance(reply, ReplyError)))
            due += self.interval_s
        return samples

    def finish(self):
        """Ends the load and fetches its samples."""
        self.done.set()
        self.samples = self.results.recv()

    def between(self, begun: float, ended: float) -> dict:
        """The errors, and the latencies in milliseconds, of the requests that were under way in a period."""
        samples = [sample for sample in self.samples if sample[1] < ended and begun <= sample[2]]
        waits = [1000 * (answered - sent) for _, sent, answered, _ in samples]
        delays = [1000 * (answered - due) for due, _, answered, _ in samples]
        p99, p99_due = (statistics.quantiles(values, n=100, method="inclusive")[98] for values in (waits, delays))
        return {"p99": p99, "p99_due": p99_due, "longest": max(waits), "errors": sum(sample[3] for sample in samples)}


def resize_with(engine: str, options) -> list:
    """The rows of one engine."""
    steps, rows = [], []
    with running(options, nodes=1, shards=SHARDS, engine=engine) as cluster:
        size = cluster.fill(options.megabytes * MB // VALUE_BYTES)
        load = SteadyLoad(cluster.nodes[0].port, options.rate)
        with recorded(cluster, 1) as recorder:
            time.sleep(2 * options.seconds)
            errors = 0
            # The last number says how many copies of all data have to move.
            for old, new, copies in ((1, 3, 2), (3, 5, 3 * 2 / 5), (5, 4, 3 / 5)):
                begun, sent = time.monotonic(), cluster.snapshot_bytes_sent()
                if new > old:
                    for node in cluster.add(new - old, within_s=WITHIN_S):
                        recorder.add(node)
                else:
                    cluster.remove(cluster.nodes[1], within_s=WITHIN_S)
                cluster.wait_even(WITHIN_S)
                ended = time.monotonic()
                time.sleep(options.seconds)
                sent, new_errors = cluster.snapshot_bytes_sent() - sent, sum(recorder.errors.values()) - errors
                errors += new_errors
                steps.append((f"{old} → {new}", begun, ended, sent, copies * size, new_errors))
            load.finish()
        print(f"  {engine}: errors {recorder.errors}", flush=True)
    for name, begun, ended, sent, share, errors in steps:
        times = (begun - options.seconds, begun, ended, ended + options.seconds)
        before, during, after = map(load.between, times, times[1:])
        rows.append([
            engine, name, f"{ended - begun:.1f}", errors + during["errors"] + after["errors"],
            " / ".join(f"{period['p99']:.1f}" for period in (before, during, after)),
            f"{during['p99'] / before['p99']:.1f}", f"{before['p99_due']:.1f} / {during['p99_due']:.1f}",
            f"{during['longest']:.0f}", f"{sent / MB:.0f}", f"{sent / share:.2f}",
        ])  # fmt: skip
    return rows


def resize(options) -> list:
    """Growing and shrinking under load"""
    heading = [
        "engine", "nodes", "seconds", "errors", "p99 ms before / during / after", "during ÷ before",
        "p99 ms from due, before / during", "longest ms", "MB sent", "sent ÷ share",
    ]  # fmt: skip
    return [
        *table(heading, [row for engine in options.engines for row in resize_with(engine, options)]),
        "",
        f"{SHARDS} shards hold {options.megabytes} MB of random values.",
        f"{CONNECTIONS} connections send {options.rate} requests a second to the first node, half SET and half GET.",
        'Latency "from due" includes the time that a request waited for the one before it.',
        "The share is the keys and values that an even spread has to move.",
        "Other clients record a history through all nodes. It was linearizable, and no acknowledged write was lost.",
    ]


def wiped(options) -> list:
    """A node is killed and its disk wiped"""
    rows = []
    for first, engine in enumerate(options.engines[: options.rounds]):
        with running(options, shards=8, engine=engine) as cluster:
            cluster.fill(options.megabytes * MB // VALUE_BYTES)
            timeout_ms = int(cluster.contact().call("CONFIG", "GET", "node-timeout")[1])
            for _ in range(first, options.rounds, len(options.engines)):
                node = cluster.nodes[len(rows) % 3]
                with recorded(cluster, len(rows)) as recorder:
                    time.sleep(1)
                    begun = time.monotonic()
                    wipe(node)
                    sent, name = cluster.snapshot_bytes_sent(), node_id(node.start())
                    cluster.wait_for("the empty node is a member", lambda status: state_of(status, name), WITHIN_S)
                    joined_s = time.monotonic() - begun
                    cluster.wait_settled(WITHIN_S)
                    took_s, sent = time.monotonic() - begun, cluster.snapshot_bytes_sent() - sent
                figures = [f"{joined_s:.1f}", f"{took_s:.1f}", f"{sent / MB:.0f}", len(recorder.operations)]
                rows.append([len(rows) + 1, engine, *figures, "equal"])
                print(f"  {rows[-1]}", flush=True)
    heading = ["round", "engine", "member after s", "three copies after s", "MB sent", "operations", "digests"]
    return [
        *table(heading, rows),
        "",
        f"Three nodes hold {options.megabytes} MB each. The wiped node is started again at once. No command is given.",
        f"Times count from the kill, and include the `node-timeout` of {timeout_ms / 1000:g} s.",
        "Every history was linearizable, and no acknowledged write was lost.",
    ]


def large_with(engine: str, options) -> list:
    """The row of one engine."""
    keys, logs = options.large_megabytes * MB // VALUE_BYTES, []
    with running(options, nodes=2, shards=1, engine=engine) as cluster:
        cluster.fill(keys)
        name = cluster.wait_settled()["shards"][0]["leader"]
        leader = next(node for node in cluster.nodes if node_id(node) == name)
        flags = f"-p {leader.port} -t set -n 2000000000 -c 50 -P 16 -d {VALUE_BYTES} -r {keys} -q"
        load = start_process(["redis-benchmark", *flags.split()], stdout=subprocess.DEVNULL)

        def measure(action) -> tuple:
            logs.clear()
            begun, writes = time.monotonic(), figure(leader, "stats", "total_commands_processed")
            with Repeated(lambda: logs.append(figure(leader, "everything", "raft_log_bytes")), 0.5):
                action()
            took_s = time.monotonic() - begun
            rate = (figure(leader, "stats", "total_commands_processed") - writes) / took_s
            return f"{took_s:.1f}", f"{rate:,.0f}", f"{max(logs) / MB:.0f}"

        try:
            before = measure(lambda: time.sleep(3 * options.seconds))
            sent = cluster.snapshot_bytes_sent()
            during = measure(lambda: (cluster.add(within_s=WITHIN_S), cluster.wait_settled(WITHIN_S)))
            sent = cluster.snapshot_bytes_sent() - sent
            after = measure(lambda: time.sleep(3 * options.seconds))
            assert load.poll() is None, "redis-benchmark has ended with an error"
        finally:
            load.kill()
        cluster.wait_healthy(WITHIN_S)
        cluster.check_replicas(WITHIN_S)
    _, rates, lengths = (" / ".join(three) for three in zip(before, during, after))
    return [engine, during[0], f"{sent / MB:.0f}", rates, lengths]


def large(options) -> list:
    """A large shard gains a replica under full write load"""
    require("redis-benchmark")
    periods = "before / during / after"
    heading = ["engine", "votes after s", "MB sent", f"writes/s {periods}", f"longest log in MB {periods}"]
    return [
        *table(heading, [large_with(engine, options) for engine in options.engines]),
        "",
        f"One shard of {options.large_megabytes} MB has two replicas and gets a third. The log is the leader's.",
        f"50 clients overwrite values of {VALUE_BYTES} bytes as fast as they can, 16 at a time each.",
        "The three digests were equal afterwards.",
    ]


def nine(options) -> list:
    """Nine nodes"""
    lines = []
    with running(options, shards=18) as cluster:

        def show(*args):
            begun = time.monotonic()
            text = cluster.ask(*args, within_s=WITHIN_S)
            lines.extend(["", "```", f"$ kvorum cluster {' '.join(args)} --node {cluster.contact().address}"])
            lines.extend([*text.splitlines(), "```"])
            return begun

        def change(command: str, nodes: list, members: list):
            begun = show(command, *(node.address for node in nodes), "--no-wait")
            cluster.wait_for("a move begins", lambda status: any(shard["moving"] for shard in status["shards"]))
            time.sleep(1)
            show("status")
            cluster.nodes = members
            cluster.wait_even(WITHIN_S)
            lines.extend(["", f"{len(members)} nodes have even shares after {time.monotonic() - begun:.1f} s."])
            show("status")

        cluster.fill(options.megabytes * MB // VALUE_BYTES)
        show("status")
        newcomers = [cluster.new_node().start() for _ in range(6)]
        change("add-node", newcomers, cluster.nodes + newcomers)
        change("remove-node", cluster.nodes[1::3], cluster.nodes[::3] + cluster.nodes[2::3])
        cluster.wait_tidy()
        cluster.check_filled(cluster.nodes[-1:])
        cluster.check_replicas()
    return [f"`kvorum cluster create` has made a cluster of three nodes. It holds {options.megabytes} MB.", *lines]


# The documentation of each function is the heading of its section.
PARTS = {"resize": resize, "wipe": wiped, "large": large, "nine": nine}


def write_section(path: Path, heading: str, parts: dict, title: str, text: str):
    """Replaces one section of the results."""
    old = path.read_text().split("\n## ")[1:] if path.exists() else []
    sections = dict(section.split("\n\n", 1) for section in old) | {title: text}
    titles = [part.__doc__ for part in parts.values() if part.__doc__ in sections]
    path.write_text(heading + "".join(f"\n## {title}\n\n{sections[title]}" for title in titles))


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", default=",".join(PARTS))
    parser.add_argument("--engines", type=lambda text: text.split(","), default=ENGINES)
    parser.add_argument("--megabytes", type=int, default=200, help="of data in a cluster")
    parser.add_argument("--large-megabytes", type=int, default=2000, help="of data in the large shard")
    parser.add_argument("--rounds", type=int, default=20, help="of wiping, shared among the engines")
    parser.add_argument("--seconds", type=float, default=5.0, help="of load before and after a change")
    parser.add_argument("--rate", type=int, default=1000, help="requests a second of the steady load")
    parser.add_argument("--set", nargs=2, action="append", default=[], metavar=("SETTING", "VALUE"))
    parser.add_argument("--dir", help="where the servers keep their data")
    parser.add_argument("--output", type=Path)
    options = parser.parse_args()
    settings = ", ".join(f"`{name} {value}`" for name, value in options.set) or "the defaults"
    where = "{date}, {cores} cores of {cpu}, Linux {kernel}.".format(**machine())
    print(HEADING, flush=True)
    for part in [PARTS.get(name) or parser.error(f"no part {name}") for name in options.only.split(",")]:
        text = "\n".join([f"{where} Settings: {settings}.", "", *part(options), ""])
        print(f"## {part.__doc__}\n\n{text}", flush=True)
        if options.output:
            write_section(options.output, HEADING, PARTS, part.__doc__, text)


if __name__ == "__main__":
    main()
