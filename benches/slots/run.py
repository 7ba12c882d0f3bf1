#!/usr/bin/env python3
"""Measures migrations of slots and the growth of a cluster. Prints Markdown.

    benches/slots/run.py --earlier PROGRAM             everything
    benches/slots/run.py --only load --engines hash    some parts
    benches/slots/run.py --megabytes 1 --fields 20000 --rates 2000 --seconds 1 --rounds 3 --output trial.md

- load: slots migrate while all writes go to them: the clients' longest wait, and p99 beside that of before;
- large: one slot with a very large hash migrates while clients write to it, and others wait for a list in it;
- nodes: requests for each second of CPU with 1, 3 and 5 nodes;
- check: CPU for a GET and a SET beside an earlier build. It is left out without `--earlier`.

A lost or doubled write ends the run. Other figures are only reported.
"""

import argparse
import itertools
import random
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent.parent / part) for part in ("benches", "scripts", "tests/cluster")]
from changing import VALUE_BYTES  # noqa: E402
from harness import ENGINES, Client, info, leader_ports, machine, require, start_process, wait_until  # noqa: E402
from membership.run import CONNECTIONS, MB, SteadyLoad, running, table, write_section  # noqa: E402
from ownership import SLOTS, Owners, migration_figures, slot_of  # noqa: E402

WITHIN_S = 900.0
# The writers send so many pipelines a second together, whatever the rate of writes.
PIPELINES_PER_SECOND = 1000
KEYS = 100_000
WAITING_CLIENTS = 40
CLIENTS_OF_A_NODE = 30
TAG = "large"
# The periods of `load` have so many windows. A period without a snapshot would not show what clients wait at other times.
LOAD_WINDOWS = 10
HEADING = """# Migrations of slots, and more nodes

Made by `make bench-slots`. All nodes, all clients and the disk are on one machine.
"""


class Writers(SteadyLoad):
    """Pipelines of writes at a fixed rate. Each ends with an INCR, whose replies show lost and doubled writes."""

    def __init__(self, port: int, rate: int, prefix: str, write):
        self.depth, self.prefix, self.write = max(2, rate // PIPELINES_PER_SECOND), prefix, write
        super().__init__(port, rate // self.depth)

    def _send(self, number: int) -> list:
        client, samples, counter = Client(self.port, WITHIN_S), [], f"{self.prefix}count:{number}"
        writes = ([self.write() for _ in range(self.depth - 1)] for _ in range(4000 // self.depth + 1))
        pipelines = [b"".join(map(Client.encode, [*some, ["INCR", counter]])) for some in writes]
        count, due = client.call("INCR", counter), time.monotonic() + self.interval_s * number / CONNECTIONS
        while not self.done.is_set():
            time.sleep(max(0, due - time.monotonic()))
            sent, replies = time.monotonic(), b"\n"
            client.send(random.choice(pipelines))
            while replies.count(b"\n") <= self.depth:
                assert (more := client.socket.recv(1 << 16)), "the server has closed the connection"
                replies += more
            has_failed = b"\n-" in replies
            samples.append((due, sent, time.monotonic(), has_failed))
            count = client.call("INCR", counter) if has_failed else count + 1
            assert has_failed or replies.endswith(b":%d\r\n" % count), f"a write is lost or doubled: {counter}"
            due += self.interval_s
        return samples

    def rate(self, begun: float, ended: float) -> float:
        """The writes that were answered in a second of a period."""
        return self.depth * sum(begun <= answered < ended for _, _, answered, _ in self.samples) / (ended - begun)


def migrate(owners: Owners, first: int, last: int, seconds: float) -> tuple:
    """Waits for so long, and then has slots migrate to and fro for at least as long. Returns three times and a count."""
    # The load needs a moment to become steady.
    time.sleep(1)
    before = time.monotonic()
    time.sleep(seconds)
    begun, count = time.monotonic(), 0
    while not count or time.monotonic() < begun + seconds:
        owners.wish(first, last, min(owners.wanted, key=lambda shard: owners.wanted[shard] >> first & 1))
        owners.wait(WITHIN_S)
        count += 1
    return before, begun, time.monotonic(), count


LATENCY = ["p99 ms before / during", "during ÷ before", "longest wait ms before / during", "errors"]


def latency(load: SteadyLoad, before: float, begun: float, ended: float) -> list:
    """The cells under [LATENCY]."""
    calm, during = load.between(before, begun), load.between(begun, ended)
    return [
        f"{calm['p99']:.1f} / {during['p99']:.1f}", f"{during['p99'] / calm['p99']:.1f}",
        f"{calm['longest']:.0f} / {during['longest']:.0f}", during["errors"],
    ]  # fmt: skip


def calmest(load: SteadyLoad, before: float, seconds: float) -> float:
    """The least p99 among the windows of a period."""
    edges = [before + window * seconds for window in range(LOAD_WINDOWS + 1)]
    return min(period["p99"] for period in map(load.between, edges, edges[1:]))


def of_sources(cluster, name: str) -> list:
    """A figure about migrations, of each node."""
    return [migration_figures(node)[name] for node in cluster.nodes]


def load_with(engine: str, rate: int, options) -> list:
    """One row."""

    def write():
        return ["SET", f"written:{random.randrange(KEYS)}", "x" * 100]

    with running(options, shards=2, engine=engine) as cluster:
        # Each shard keeps one slot.
        owners = Owners(cluster)
        owners.wish(1, SLOTS - 2, 1)
        owners.wait()
        cluster.fill(options.megabytes * MB // VALUE_BYTES)
        writers = Writers(cluster.nodes[0].port, rate, "", write)
        *times, count = migrate(owners, 1, SLOTS - 2, LOAD_WINDOWS * options.seconds)
        writers.finish()
        cluster.check_filled(cluster.nodes[-1:])
        row = [
            engine, f"{rate:,}", f"{writers.rate(*times[:2]):,.0f} / {writers.rate(*times[1:]):,.0f}",
            f"{(times[2] - times[1]) / count:.1f}", sum(of_sources(cluster, "migrations_failed")),
            f"{max(of_sources(cluster, 'migration_longest_freeze_us')) / 1000:.1f}", *latency(writers, *times),
            f"{calmest(writers, times[0], options.seconds):.1f}",
        ]  # fmt: skip
    print(f"  {row}", flush=True)
    return row


def load(options) -> list:
    """Slots migrate under writes"""
    heading = [
        "engine", "writes/s offered", "writes/s before / during", "seconds each", "attempts given up",
        "longest freeze ms", *LATENCY, f"p99 ms of the calmest {options.seconds:g} s before",
    ]  # fmt: skip
    cases = [(engine, rate) for engine in options.engines for rate in options.rates[: None if engine == "hash" else 1]]
    return [
        *table(heading, [load_with(*case, options) for case in cases]),
        "",
        f"Three nodes have two shards. All slots but two migrate to and fro, with {options.megabytes} MB of data.",
        f"The periods before and during last {LOAD_WINDOWS * options.seconds:g} s or more. Snapshots fall into both.",
        "A migration counts until the source has cleared its keys.",
        f"{CONNECTIONS} connections to one node send {PIPELINES_PER_SECOND:,} pipelines a second, of SETs of 100 bytes.",
        "Latencies are those of whole pipelines. Each pipeline ends with an INCR; none was lost or doubled.",
    ]


def fill_hash(node, key: str, fields: int) -> float:
    """Writes the fields `0:0` and so on, in pipelines of 20,000. Returns the seconds of the slowest pipeline."""
    longest = 0.0
    template = Client.encode(["HSET", key, *(word for low in range(1000) for word in (f"#####:{low}", low))])
    with node.client(WITHIN_S) as client:
        for first in range(0, fields // 1000, 20):
            highs = range(first, min(first + 20, fields // 1000))
            sent = time.monotonic()
            client.send(b"".join(template.replace(b"#####", b"%05d" % high) for high in highs))
            assert [client.read() for _ in highs] == [1000] * len(highs)
            longest = max(longest, time.monotonic() - sent)
    return longest


def megabytes_on_disk(node) -> int:
    """The size of a node's directory. A file that vanishes meanwhile is left out."""
    done = subprocess.run(["du", "-sB", str(MB), node.directory], capture_output=True, check=False)
    return int(done.stdout.split()[0])


def large_with(engine: str, options) -> tuple:
    """The row about the migration, and those about clients."""
    key, queue, slot, thousands = f"{{{TAG}}}:hash", f"{{{TAG}}}:list", slot_of(TAG), options.fields // 1000

    def write():
        return ["HSET", key, f"{random.randrange(thousands):05}:{random.randrange(1000)}", "new"]

    with running(options, shards=2, engine=engine) as cluster, ExitStack() as stack:
        node = cluster.nodes[0]
        filling_ms = 1000 * fill_hash(node, key, options.fields)
        waiting = [stack.enter_context(cluster.nodes[number % 3].client()) for number in range(WAITING_CLIENTS)]
        for client in waiting:
            client.send(Client.encode(["BLPOP", queue, 0]))
        wait_until("all clients wait", lambda: cluster.total("clients", "blocked_clients") >= WAITING_CLIENTS)
        writers, others = Writers(node.port, options.rates[0], f"{{{TAG}}}:", write), SteadyLoad(node.port, 500)
        *times, count = migrate(Owners(cluster), slot, slot, options.seconds)
        writers.finish()
        others.finish()
        pushed = time.monotonic()
        node.call("RPUSH", queue, *range(WAITING_CLIENTS))
        served = sorted(int(client.read()[1]) for client in waiting)
        served_ms = 1000 * (time.monotonic() - pushed)
        assert served == list(range(WAITING_CLIENTS)), f"the waiting clients got {served}"
        assert node.call("HLEN", key) == 1000 * thousands, "the hash has lost or gained fields"
        freeze_ms = max(of_sources(cluster, "migration_longest_freeze_us")) / 1000
        failed = sum(of_sources(cluster, "migrations_failed"))
        disks = sorted(map(megabytes_on_disk, cluster.nodes))
    seconds = (times[2] - times[1]) / count
    disk = f"{disks[0]:,} / {disks[-1]:,}"
    rows = [engine, f"{filling_ms:.0f}", f"{seconds:.1f}", failed, f"{freeze_ms:.1f}", f"{served_ms:.0f}", disk], [
        [engine, f"HSET in the hash, {writers.rate(*times[1:]):,.0f} a second", *latency(writers, *times)],
        [engine, "GET and SET in other slots, 500 a second", *latency(others, *times)],
    ]
    print(f"  {rows}", flush=True)
    return rows


def large(options) -> list:
    """A slot with a large hash and waiting clients"""
    migrations, clients = zip(*(large_with(engine, options) for engine in options.engines))
    heading = [
        "engine", "slowest filling ms", "seconds", "attempts given up", "longest freeze ms", "waiters served in ms",
        "MB on a node's disk afterwards, least / most",
    ]  # fmt: skip
    return [
        *table(heading, migrations),
        "",
        *table(["engine", "clients", *LATENCY], [row for rows in clients for row in rows]),
        "",
        f"The hash has {options.fields:,} fields. It is filled by pipelines of 20,000. Three nodes have two shards.",
        f"{WAITING_CLIENTS} clients wait in BLPOP for a list in the slot while it migrates.",
        "Afterwards one RPUSH gives each of them one element.",
    ]


def cpu_seconds(cluster) -> float:
    """The CPU time of all nodes. The figures in /proc are too coarse for short rounds."""
    # The clock of a process, as clock_getcpuclockid(3) makes it on Linux.
    return sum(time.clock_gettime(~node.process.pid << 3 | 2) for node in cluster.nodes)


def own_tags(cluster) -> list:
    """For each node, a hash tag of a slot that it leads."""
    cluster.wait_leaders_at_home()
    ranges = leader_ports(cluster.nodes[0])
    tags = {
        port: f"{{{tag}}}"
        for tag in range(1000) for first, last, port in ranges if first <= slot_of(str(tag)) <= last
    }  # fmt: skip
    return [tags[node.port] for node in cluster.nodes]


def cpu_us(cluster, tags: list, command: str, pipeline: int, seconds: float) -> float:
    """The CPU time of all nodes for one request, while the load is steady. The keys at each node begin with its tag."""
    loads = []
    with ExitStack() as stack:
        clients = [stack.enter_context(node.client()) for node in cluster.nodes]

        def figures(name: str) -> list:
            return [int(info(client, "stats")[name]) for client in clients]

        connected = figures("total_connections_received")
        for node, tag in zip(cluster.nodes, tags):
            flags = f"-p {node.port} -n 100000000 -c {CLIENTS_OF_A_NODE} -P {pipeline} -r {KEYS} -q"
            request = [command, f"{tag}key:__rand_int__", *(["x" * 100] if command == "SET" else [])]
            loads.append(start_process(["redis-benchmark", *flags.split(), *request], stdout=subprocess.DEVNULL))
            stack.callback(loads[-1].wait)
            stack.callback(loads[-1].kill)
        wanted = [count + CLIENTS_OF_A_NODE for count in connected]
        wait_until("the clients are there", lambda: all(map(int.__ge__, figures("total_connections_received"), wanted)))
        requests, used = sum(figures("total_commands_processed")), cpu_seconds(cluster)
        time.sleep(seconds)
        requests, used = sum(figures("total_commands_processed")) - requests, cpu_seconds(cluster) - used
        assert all(load.poll() is None for load in loads), "redis-benchmark has ended with an error"
    return used * 1e6 / requests


# SET comes first, so that GET finds keys.
LOADS = [("SET", 16), ("SET", 1), ("GET", 16), ("GET", 1)]


def nodes(options) -> list:
    """Requests for each second of CPU"""
    setups, rows, first = {}, [], {}
    with ExitStack() as stack:
        for replicas, count in ((1, 1), (1, 3), (1, 5), (3, 3), (3, 5)):
            cluster = stack.enter_context(running(options, nodes=count, shards=count, replicas=replicas))
            for clients, tags in (("know the leaders", own_tags(cluster)), ("plain", [""] * count)):
                setups[replicas, clients, count] = cluster, tags
                cpu_us(cluster, tags, *LOADS[0], options.seconds / 3)
        used = {(name, case): [] for name in sorted(setups) for case in LOADS}
        for case, _, name in itertools.product(LOADS, range(options.rounds), sorted(setups)):
            # In turn, as in `check`.
            used[name, case].append(cpu_us(*setups[name], *case, options.seconds / 8))
    for name in sorted(setups):
        smallest, cells = first.setdefault(name[:2], name), []
        for case in LOADS:
            ratio = statistics.median(few / many for few, many in zip(used[smallest, case], used[name, case]))
            cells.append(f"{1e6 / statistics.median(used[name, case]):,.0f} ({ratio:.2f})")
        rows.append([*name, *cells])
    heading = ["replicas", "clients", "nodes", *(f"{command}, pipeline {pipeline}" for command, pipeline in LOADS)]
    return [
        *table(heading, rows),
        "",
        "The CPU time is that of all nodes together. With a machine for each node, 1.00 in brackets is linear growth.",
        "The brackets compare with the smallest cluster that keeps as many replicas.",
        f"All clusters run side by side and get the load in turn. Each figure is the median of {options.rounds} rounds.",
        f"Each node leads one shard and has {CLIENTS_OF_A_NODE} clients. Values have 100 bytes.",
        "Clients that know the leaders send each node the keys of one slot that it leads.",
        "Plain clients send any key to their node, which forwards it to the leader.",
    ]


def check_with(count: int, options) -> list:
    """The rows of one number of nodes."""
    rows, shape = [], {"nodes": count, "shards": count}
    with running(options, **shape) as now, running(options, options.earlier, **shape) as earlier:
        tags = {cluster: own_tags(cluster) if count > 1 else [""] for cluster in (now, earlier)}
        for cluster in (now, earlier):
            cpu_us(cluster, tags[cluster], *LOADS[0], options.seconds / 3)
        for case in LOADS:
            pairs = []
            for number in range(options.rounds):
                # Many short rounds in turn: the speed of a shared machine changes from second to second.
                order = (now, earlier) if number % 2 else (earlier, now)
                used = {cluster: cpu_us(cluster, tags[cluster], *case, options.seconds / 12) for cluster in order}
                pairs.append((used[now], used[earlier]))
            low, middle, high = statistics.quantiles([100 * (new / old - 1) for new, old in pairs], method="inclusive")
            medians = (f"{statistics.median(column):.2f}" for column in zip(*pairs))
            rows.append([count, *case, *medians, f"{middle:+.1f}", f"{low:+.1f} to {high:+.1f}"])
    return rows


def check(options) -> list:
    """The cost of checking ownership"""
    heading = ["nodes", "request", "pipeline", "CPU µs", "CPU µs earlier", "difference %", "quartiles"]
    return [
        *table(heading, check_with(1, options) + check_with(3, options)),
        "",
        f"Medians of {options.rounds} paired rounds. The earlier build has no migrations and checks no ownership.",
        "The cluster of one node gets keys of all slots. Each of three nodes gets the keys of one slot that it leads.",
    ]


# The documentation of each function is the heading of its section.
PARTS = {"load": load, "large": large, "nodes": nodes, "check": check}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", help=", ".join(PARTS))
    parser.add_argument("--engines", type=lambda text: text.split(","), default=ENGINES)
    parser.add_argument("--rates", type=lambda text: list(map(int, text.split(","))), default=[30_000, 100_000],
                        help="writes a second; `large` and the engines on disk take the first")  # fmt: skip
    parser.add_argument("--megabytes", type=int, default=50, help="of data that migrate")
    parser.add_argument("--fields", type=int, default=10_000_000, help="of the large hash")
    parser.add_argument("--seconds", type=float, default=3.0, help="of load before and during migrations; scales all others")
    parser.add_argument("--rounds", type=int, default=9, help="of `nodes` and `check`")
    parser.add_argument("--earlier", help="a build of kvorum that checks no ownership")
    parser.add_argument("--set", nargs=2, action="append", default=[], metavar=("SETTING", "VALUE"))
    parser.add_argument("--dir", help="where the servers keep their data")
    parser.add_argument("--output", type=Path)
    options = parser.parse_args()
    names = options.only.split(",") if options.only else [name for name in PARTS if name != "check" or options.earlier]
    if "check" in names and not options.earlier:
        parser.error("check needs --earlier")
    require("redis-benchmark")
    settings = ", ".join(f"`{name} {value}`" for name, value in options.set) or "the defaults"
    where = "{date}, {cores} cores of {cpu}, Linux {kernel}.".format(**machine())
    print(HEADING, flush=True)
    for part in [PARTS.get(name) or parser.error(f"no part {name}") for name in names]:
        text = "\n".join([f"{where} Settings: {settings}.", "", *part(options), ""])
        print(f"## {part.__doc__}\n\n{text}", flush=True)
        if options.output:
            write_section(options.output, HEADING, PARTS, part.__doc__, text)


if __name__ == "__main__":
    main()
