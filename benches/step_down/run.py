#!/usr/bin/env python3
"""How long clients wait until a node that cannot serve has stopped leading. Prints Markdown.

benches/step_down/run.py [--node-timeout 2000 default] [--rounds 3]

Each round starts a cluster of three nodes and three shards, and another node is the victim. From the fault on, a *probe*
starts every 100 ms, whether or not earlier ones have ended. It writes to every shard through every node.
"""

import argparse
import contextlib
import math
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

sys.path[:0] = [os.path.join(os.path.dirname(__file__), "..", "..", part) for part in ("scripts", "tests/system")]
from clusters import Network, identity, keys_by_leader, leaders, make  # type: ignore[import-not-found]
from harness import Client, Cluster, Disconnected, ReplyError, Server, machine

NODES = 3
# Clients must be served again within `node-timeout` and this.
ALLOWANCE_S = 2
# Probes go on for so long after the bound, to see a second outage or a leader that returns.
WATCH_S = 3
# Service is back only if it lasts so long.
STABLE_S = 1
PROBE_PERIOD_S = 0.1
WRITE_TIMEOUT_S = 20
MAP_BYTES = "16mb"
FILL_VALUE_BYTES = 100_000
FILL_WRITES_MAX = 1000


class Scene(NamedTuple):
    """A healthy cluster, and a key of the shard that the victim leads."""

    nodes: list[Server]
    network: Network
    victim: int
    key: str


class Probe(NamedTuple):
    """One write to every shard through every node. Times count from the fault."""

    begun_s: float
    ended_s: float
    succeeded: bool


class Round(NamedTuple):
    """What clients saw after one fault."""

    outage_s: float
    longest_wait_s: float


def fill_engine(scene: Scene) -> float:
    """Only the victim's log tells when its engine is full, so the fault counts from the last look that found nothing."""
    victim, before = scene.nodes[scene.victim], time.monotonic()
    with victim.client() as client:
        for number in range(FILL_WRITES_MAX):
            now = time.monotonic()
            if "an engine's files cannot grow" in victim.log_tail():
                return before
            before = now
            client.pipeline([("SET", f"{{{scene.key}}}{number}", os.urandom(FILL_VALUE_BYTES))])
    raise SystemExit("the engine did not fill up")


def refuse_connections(scene: Scene) -> float:
    now = time.monotonic()
    scene.network.refuse((other, scene.victim) for other in range(NODES) if other != scene.victim)
    return now


def cut_link(scene: Scene) -> float:
    now, other = time.monotonic(), (scene.victim + 1) % NODES
    scene.network.cut([(scene.victim, other), (other, scene.victim)])
    return now


# Causes a fault, and returns when it began.
Fault = Callable[[Scene], float]
FAULTS: dict[str, Fault] = {
    "full engine": fill_engine,
    "unreachable in one direction": refuse_connections,
    "one cut link": cut_link,
}


def probe(nodes: list[Server], keys: list[str], fault_at: float) -> Probe:
    begun_s = time.monotonic() - fault_at
    try:
        with contextlib.ExitStack() as stack:
            clients = []
            for node in nodes:
                for key in keys:
                    clients.append(stack.enter_context(node.client(WRITE_TIMEOUT_S)))
                    clients[-1].send(Client.encode(("SET", key, "probe")))
            replies = [client.read() for client in clients]
        succeeded = not any(isinstance(reply, ReplyError) for reply in replies)
    except (OSError, Disconnected):
        succeeded = False
    return Probe(begun_s, time.monotonic() - fault_at, succeeded)


def watch(nodes: list[Server], keys: list[str], fault_at: float, for_s: float) -> list[Probe]:
    """The probes of so many seconds, in the order of their starts."""
    futures = []
    with ThreadPoolExecutor(math.ceil(for_s / PROBE_PERIOD_S) + 1) as pool:
        while time.monotonic() < fault_at + for_s:
            futures.append(pool.submit(probe, nodes, keys, fault_at))
            time.sleep(PROBE_PERIOD_S)
    return sorted(future.result() for future in futures)


def outage_s(probes: list[Probe]) -> float:
    """When the first probe ended that began after the last failed one. Infinite if service did not come back."""
    last_failed_s = max((it.begun_s for it in probes if not it.succeeded), default=-math.inf)
    if not probes or probes[-1].begun_s - last_failed_s < STABLE_S:
        return math.inf
    return min(it.ended_s for it in probes if it.begun_s > last_failed_s)


def measure(fault: Fault, victim: int, settings: dict[str, str], bound_s: float) -> Round:
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-"))
        cluster = stack.push(Cluster(directory, NODES, NODES, NODES, settings, "btree"))
        nodes = cluster.nodes
        if fault is fill_engine:
            nodes[victim].settings["btree-map-bytes"] = MAP_BYTES
        network = Network(nodes)
        stack.callback(network.close)
        make(cluster, network)
        cluster.wait_leaders_at_home()
        name, key_of = identity(nodes[victim]), keys_by_leader(nodes[victim])
        keys = list(key_of.values())
        shard = next(shard for shard, leader in leaders(nodes[victim]).items() if leader == name)
        if len(keys) != NODES or not probe(nodes, keys, time.monotonic()).succeeded:
            raise SystemExit("before the fault, each node must lead one shard and serve all")

        probes = watch(nodes, keys, fault(Scene(nodes, network, victim, key_of[name])), bound_s + WATCH_S)
        outage = outage_s(probes)
        if math.isfinite(outage) and leaders(nodes[victim - 1])[shard] == name:
            raise SystemExit("the victim leads and serves, so the fault had no effect: the figures are void")
    return Round(outage, max(it.ended_s - it.begun_s for it in probes))


def node_timeout_s(settings: dict[str, str]) -> float:
    """As the server has it, so that the bound follows the default."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory, Server("kvorum", directory, settings) as node:
        return int(node.call("CONFIG", "GET", "node-timeout")[1]) / 1000


def seconds(value: float) -> str:
    return f"{value:.2f}" if math.isfinite(value) else "not served"


def main() -> int:
    parser = argparse.ArgumentParser(description="How long clients wait until a node that cannot serve stops leading.")
    parser.add_argument("--node-timeout", nargs="+", default=["2000", "default"], help="in ms, or 'default'")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if options.rounds < 3:
        parser.error("a median needs at least 3 rounds")

    print("# A node that cannot serve stops leading\n")
    print("Made by `benches/step_down/run.py`. {date}, {cores} cores of {cpu}, Linux {kernel}.".format(**machine()))
    print(f"{NODES} nodes, {NODES} shards, B+ tree engine, {options.rounds} rounds with the nodes as victims in turn.\n")
    print("Seconds from the fault until new writes to every shard succeed through every node, and keep succeeding.")
    print(f"The bound is `node-timeout` plus {ALLOWANCE_S} s. It is compared with the median.")
    print("The longest wait is that of any one write for its reply or error, including writes sent during the outage.\n")
    print("| fault | `node-timeout` | median | maximum | bound | longest wait |\n|---|--:|--:|--:|--:|--:|")
    misses, loads = [], []
    for value in options.node_timeout:
        settings = {} if value == "default" else {"node-timeout": value}
        timeout_s = node_timeout_s(settings)
        bound_s, label = timeout_s + ALLOWANCE_S, f"{timeout_s:g}" + ("" if settings else " (default)")
        for name, fault in FAULTS.items():
            rounds = []
            for number in range(options.rounds):
                rounds.append(measure(fault, number % NODES, settings, bound_s))
                loads.append(os.getloadavg()[0])
            outages, waits = zip(*rounds, strict=True)
            median_s = statistics.median(outages)
            cells = [name, label, seconds(median_s), seconds(max(outages)), f"{bound_s:g}", seconds(max(waits))]
            print(f"| {' | '.join(cells)} |", flush=True)
            if median_s > bound_s:
                misses.append(f"{name} with `node-timeout` {timeout_s:g} s")
    print(f"\nThe load average of one minute was between {min(loads):.1f} and {max(loads):.1f}.")
    print(f"The median misses the bound: {'; '.join(misses)}." if misses else "Every median is within its bound.")
    return 1 if misses else 0


if __name__ == "__main__":
    sys.exit(main())
