"""Starts and fills the clusters that are measured."""

import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from unittest.mock import patch

from compare.contenders import ALWAYS, Bench, Contender, field_of, slot_of
from compare.results import VALKEY
from compare.workload import VALUE, Failed
from harness import Client, free_port, wait_until

KVORUM, EARLIER, CONTROL = "kvorum", "earlier kvorum", "Valkey Cluster"
SLOTS, REPLICAS = 16384, 3
KEYS = tuple(f"key:{number}" for number in range(40_000))
FILL_PIPELINE = 1000


@contextmanager
def using(program: str) -> Iterator[None]:
    """Makes the harness use another binary, for its servers and for `kvorum cluster`."""
    with patch.dict(os.environ, KVORUM_BIN=program):
        yield


@cache
def divide_keys(ranges: tuple[tuple[int, int, int], ...]) -> dict[int, list[str]]:
    port_of = {slot: port for first, last, port in ranges for slot in range(first, last + 1)}
    keys = defaultdict(list)
    for key in KEYS:
        keys[port_of[slot_of(key)]].append(key)
    return dict(keys)


def keys_by_primary(cluster: Contender) -> dict[int, list[str]]:
    """The keys that a cluster client sends to each port."""
    slots = cluster.servers[0].call("CLUSTER", "SLOTS")
    return divide_keys(tuple((first, last, primary[1]) for first, last, primary, *_ in slots))


def filled(cluster: Contender) -> Contender:
    for port, keys in keys_by_primary(cluster).items():
        with Client(port) as client:
            for first in range(0, len(keys), FILL_PIPELINE):
                replies = client.pipeline([("SET", key, VALUE) for key in keys[first : first + FILL_PIPELINE]])
                if others := [reply for reply in replies if reply != "OK"]:
                    raise Failed(f"cannot fill {cluster.name}: {others[0]}")
    return cluster


def kvorum(bench: Bench, size: int, name: str = KVORUM) -> Contender:
    # The default reserve can exceed a file system in memory.
    return filled(Contender(name, bench.cluster("auto", size, {"disk-reserve-bytes": "1mb"}).nodes))


def valkey(bench: Bench, size: int) -> Contender:
    """Each primary has two replicas, as a shard of kvorum has."""
    settings = ALWAYS | {"cluster-enabled": "yes", "auto-aof-rewrite-percentage": "0", "repl-diskless-sync-delay": "0"}
    nodes = [bench.stack.enter_context(bench.server(VALKEY, settings | {"cluster-port": str(free_port())})) for _ in range(size)]
    primaries, replicas = nodes[: size // REPLICAS], nodes[size // REPLICAS :]
    for number, node in enumerate(primaries):
        node.call("CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        node.call("CLUSTER", "ADDSLOTSRANGE", SLOTS * number // len(primaries), SLOTS * (number + 1) // len(primaries) - 1)
    for number, node in enumerate(nodes):
        for other in nodes[number + 1 :]:
            node.call("CLUSTER", "MEET", other.host, other.port, other.settings["cluster-port"])
    wait_until("Valkey's nodes know all slots", lambda: all(b"cluster_state:ok" in it.call("CLUSTER", "INFO") for it in nodes))
    for replica, primary in zip(replicas, primaries * (REPLICAS - 1), strict=True):
        replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
    wait_until(
        "Valkey's replicas are in sync",
        lambda: all(field_of(each, "replication", "master_link_status") == "up" for each in replicas),
    )
    return filled(Contender(CONTROL, nodes))
