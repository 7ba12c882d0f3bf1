#!/usr/bin/env python3
"""Puts a skewed load on real nodes, watches the cluster even it out, and prints Markdown.

    benches/balance/run.py            three, four and five nodes; about ten minutes
    benches/balance/run.py --quick    five nodes in a hurry; two minutes at most

Each cluster first gets keys drawn by Zipf's law, then one hot key on top. The run fails unless the cluster comes to
rest both times, the busiest node has at most 1.15 of the mean under the first load, and the hot key is reported and
stays in its shard.
"""

import argparse
import binascii
import itertools
import json
import random
import re
import sys
import tempfile
import threading
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent.parent / "scripts"))
from harness import Client, Cluster, info, leader_ports, machine, raft_shards  # noqa: E402

SHARDS = 8
KEYS = 100_000
EXPONENT = 0.99
VALUE = b"v" * 100
HOT_KEY = b"hot"
HOT_SHARE = 0.5
BATCH = 1000
BATCHES = 100
BUSIEST_MAX = 1.15
# In half-lives. Stillness lasts longer than anything that was moved has to rest.
EVEN_WITHIN = 16
STILL_FOR = 11
HEADING = """# The balance of real nodes

Made by `benches/balance/run.py{flags}` on {cores} cores ({cpu}), {date}. All nodes and the client are on one machine.

{shards} shards have three replicas each. The client knows the leaders. It draws from {keys:,} keys by Zipf's law (exponent {exponent}), and {writes} % of
its commands are writes. Under the second load one more key gets half of the commands. `cluster-balance-half-life` is
{half_life:g} s; the default of 60 s stretches all waiting times in proportion. `cluster-balance-min-load` is 0.

*Busiest* is the most commands that a node has executed, over the mean, by INFO: before the first change, and after the last.
*CPU* is the same for the processes' time. *Own measure* is the busiest node's load at the end, by `kvorum cluster balance`.
Nothing changed for {still:g} s after the last change.

| nodes | load | commands/s | busiest | CPU | own measure | last change, s | leaders changed | slots moved | errors | hot keys |
|---|---|---|---|---|---|---|---|---|---|---|"""


def slot_of(key: bytes) -> int:
    return binascii.crc_hqx(key, 0) % 16384


def draw(hot_share: float, writes: float) -> list:
    """Batches of commands, each command with its slot."""
    rng = random.Random(1)
    weights = list(itertools.accumulate(rank**-EXPONENT for rank in range(1, KEYS + 1)))

    def command(number: int):
        key = HOT_KEY if rng.random() < hot_share else b"key:%d" % number
        return slot_of(key), Client.encode(("SET", key, VALUE) if rng.random() < writes else ("GET", key))

    return [list(map(command, rng.choices(range(KEYS), cum_weights=weights, k=BATCH))) for _ in range(BATCHES)]


class Load(threading.Thread):
    """Sends batches at a steady rate, each command to its leader."""

    def __init__(self, cluster: Cluster, batches: list, rate: int):
        super().__init__(daemon=True)
        self.clients = {node.port: node.client() for node in cluster.nodes}
        self.batches, self.rate, self.errors, self.ended = batches, rate, 0, threading.Event()

    def leaders(self) -> list:
        """By slot, the port of its leader."""
        ports = [next(iter(self.clients))] * 16384
        for first, last, port in leader_ports(self.clients[ports[0]]):
            ports[first : last + 1] = [port] * (last + 1 - first)
        return ports

    def run(self):
        looked = 0.0
        for batch in itertools.cycle(self.batches):
            begun = time.monotonic()
            if begun - looked > 0.5:
                ports, looked = self.leaders(), begun
            requests = {port: [] for port in self.clients}
            for slot, request in batch:
                requests[ports[slot]].append(request)
            for port, client in self.clients.items():
                client.send(b"".join(requests[port]) + Client.encode(["PING"]))
            for client in self.clients.values():
                replies = b"\n"
                while not replies.endswith(b"+PONG\r\n"):
                    received = client.socket.recv(1 << 20)
                    assert received, "a node has closed the connection"
                    replies += received
                self.errors += replies.count(b"\n-")
            if self.ended.wait(max(0.0, begun + BATCH / self.rate - time.monotonic())):
                return


def fields(flat: list) -> dict:
    return dict(zip(flat[::2], flat[1::2]))


class Look:
    """The layout of a cluster at one time, and the work that its nodes have done."""

    def __init__(self, cluster: Cluster):
        self.at, self.commands = time.monotonic(), []
        for node in cluster.nodes:
            with node.client() as client:
                stats = info(client, "commandstats")
            lines = [stats.get(f"cmdstat_{name}", "calls=0") for name in ("get", "set")]
            self.commands.append(sum(int(line.split(",")[0].removeprefix("calls=")) for line in lines))
        self.cpu = [node.cpu_seconds() for node in cluster.nodes]
        status = json.loads(cluster.nodes[0].call("CLUSTER", "STATUS", "JSON"))
        self.replicas = [[replica["node"] for replica in shard["replicas"]] for shard in status["shards"]]
        self.is_settled = status["settled"] and all(it["leader"] == it["replicas"][0]["node"] for it in status["shards"])
        self.owners = {}
        for number, shard in enumerate(raft_shards(cluster.nodes[0])):
            ranges = shard["ranges"]
            self.owners |= {slot: number for first, last in ranges for slot in range(first, last + 1)}


def busiest(first: Look, last: Look, what: str) -> float:
    done = [after - before for before, after in zip(getattr(first, what), getattr(last, what))]
    return max(done) * len(done) / sum(done)


def watch(cluster: Cluster, has_hot_key: bool, options) -> tuple:
    """Loads a cluster until it is still. Returns the row of the table, and the complaints."""
    load = Load(cluster, draw(HOT_SHARE if has_hot_key else 0, options.writes / 100), options.rate)
    load.start()
    first = last = unchanged = changed = Look(cluster)
    leaders = slots = 0
    has_moved_hot_key = False
    while last.at - changed.at < STILL_FOR * options.half_life and changed.at - first.at <= EVEN_WITHIN * options.half_life:
        time.sleep(1)
        before, last = last, Look(cluster)
        leaders += sum(old[0] != new[0] for old, new in zip(before.replicas, last.replicas))
        slots += sum(owner != before.owners.get(slot) for slot, owner in last.owners.items())
        has_moved_hot_key |= last.owners[slot_of(HOT_KEY)] != first.owners[slot_of(HOT_KEY)]
        if (before.replicas, before.owners) != (last.replicas, last.owners) or not last.is_settled:
            changed = last
        if changed is first or unchanged is first:
            unchanged = last
    hot = [it[b"key"] for it in map(fields, cluster.nodes[0].call("KEYSPACE", "HOT")) if it[b"hot"]]
    dry_run = cluster.cli("balance", "--dry-run", "--node", cluster.nodes[0].address)
    print(dry_run, file=sys.stderr)
    measured = re.search(r"The busiest node (?:has|goes from) ([\d.]+)", dry_run)
    assert load.is_alive(), "the client has failed"
    load.ended.set()
    load.join()
    is_still = changed is not last
    since = changed if is_still else before
    checks = [(is_still, f"it is not still after {EVEN_WITHIN * options.half_life:g} s"), (not load.errors, "errors")]
    if has_hot_key:
        checks += [(hot[:1] == [HOT_KEY], "the hot key is not reported"), (not has_moved_hot_key, "the hot key has moved")]
    else:
        checks.append((busiest(since, last, "commands") <= BUSIEST_MAX, "the busiest node stays too busy"))
    row = [
        len(cluster.nodes),
        "with a hot key" if has_hot_key else "Zipf",
        f"{(sum(last.commands) - sum(first.commands)) / (last.at - first.at):,.0f}",
        *(f"{busiest(first, unchanged, what):.2f} → {busiest(since, last, what):.2f}" for what in ("commands", "cpu")),
        measured[1] if measured else "-",
        f"{changed.at - first.at:.0f}",
        leaders,
        slots,
        load.errors,
        ", ".join(f"`{key.decode()}`" for key in hot) or "none",
    ]
    return f"| {' | '.join(map(str, row))} |", [f"{row[0]} nodes, {row[1]}: {why}" for holds, why in checks if not holds]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--half-life", type=float, help="in seconds; 5, and 2 with --quick")
    parser.add_argument("--rate", type=int, default=100_000, help="commands a second")
    parser.add_argument("--writes", type=int, default=5, help="percent of the commands")
    parser.add_argument("--output", type=Path)
    options = parser.parse_args()
    options.half_life = options.half_life or (2 if options.quick else 5)
    lines = [
        HEADING.format(
            flags=" --quick" * options.quick,
            shards=SHARDS,
            keys=KEYS,
            writes=options.writes,
            exponent=EXPONENT,
            half_life=options.half_life,
            still=STILL_FOR * options.half_life,
            **machine(),
        )
    ]
    print(lines[0], flush=True)
    settings = {"cluster-balance-half-life": int(options.half_life * 1000), "cluster-balance-min-load": 0}
    complaints = []
    for nodes in [5] if options.quick else [3, 4, 5]:
        with tempfile.TemporaryDirectory(prefix="kvorum-balance-") as directory:
            with Cluster(directory, nodes, SHARDS, settings={**settings, "cluster-balance": "off"}) as cluster:
                with cluster.nodes[0].client() as client:
                    for start in range(0, KEYS, BATCH):
                        client.call("MSET", *(it for number in range(start, start + BATCH) for it in (f"key:{number}", VALUE)))
                    cluster.wait_leaders_at_home()
                    client.call("CONFIG", "SET", "cluster-balance", "auto")
                for has_hot_key in (False, True):
                    row, found = watch(cluster, has_hot_key, options)
                    print(row, flush=True)
                    lines.append(row)
                    complaints += found
    if options.output:
        options.output.write_text("\n".join(lines + [f"\nFAILED: {complaint}" for complaint in complaints]) + "\n")
    for complaint in complaints:
        print(f"FAILED: {complaint}")
    return 1 if complaints else 0


if __name__ == "__main__":
    sys.exit(main())
