"""The sections that measure memory, disk space, and the cost of doing nothing."""

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from harness import Client, Server

from compare.contenders import Bench, Route, cpu_seconds, field_of
from compare.results import (
    BTREE,
    EMPTY,
    HASH,
    IDLE_CPU,
    KVROCKS,
    LSM,
    MANY_SHARDS,
    PER_KEY,
    REDIS,
    RESIDENT,
    SMALL_LIMIT,
    STORED,
    VALKEY,
    Table,
)
from compare.workload import VALUE, feed, fill_strings

# In units of `--seconds`: the time that allocators get to return memory, and for which an idle server is watched.
REST, WATCH = 5, 10
SHARDS, CONNECTIONS = 256, 500
# For each kind of value: by how much `--keys` is divided, and the command that adds one.
COLLECTIONS: dict[str, tuple[int, Callable[[int], str]]] = {
    "member of a large sorted set": (2, lambda n: f"ZADD z {n} member:{n:08}"),
    "field of a large hash": (2, lambda n: f"HSET h field:{n:08} value:{n:08}"),
    "hash of four fields": (10, lambda n: f"HSET h:{n:08}" + "".join(f" f{i} v{n % 1000:03}" for i in range(4))),
    "set of three members": (10, lambda n: f"SADD s:{n:08} a1 b2 c{n}"),
    "list of three elements": (10, lambda n: f"RPUSH l:{n:08} a1 b2 c{n}"),
}


def used_memory(server: Server) -> int:
    return int(field_of(server, "memory", "used_memory") or 0)


def data_bytes(server: Server) -> int:
    """The disk space in use, without the reserve for a full disk, which grows with the files."""
    return server.disk_bytes() - sum(path.stat().st_blocks * 512 for path in server.directory.glob("log/reserve.tmp"))


def strings(bench: Bench, names: Sequence[str], keys: int) -> Table:
    """The servers rest at the same time, which changes nothing about their memory."""
    servers = {name: bench.standalone(name).servers[0] for name in names}
    time.sleep(1)
    empty = {name: server.resident_bytes() for name, server in servers.items()}
    preallocated = {name: data_bytes(server) for name, server in servers.items()}
    for server in servers.values():
        fill_strings(Route(server.port, ""), keys)
    time.sleep(max(5, REST * bench.seconds))
    return {
        name: {
            RESIDENT: server.resident_bytes() / 1e6,
            EMPTY: empty[name] / 1e6,
            PER_KEY: (server.resident_bytes() - empty[name]) / keys,
            "disk bytes per key": (data_bytes(server) - preallocated[name]) / keys,
        }
        for name, server in servers.items()
    }


def memory(bench: Bench) -> Table:
    return strings(bench, (HASH, VALKEY, REDIS), bench.keys)


def memory_tenfold(bench: Bench) -> Table:
    return strings(bench, (HASH, VALKEY), 10 * bench.keys)


def memory_on_disk(bench: Bench) -> Table:
    return strings(bench, (KVROCKS, LSM, BTREE), bench.keys)


def small_limit(bench: Bench) -> Table:
    stored = 0
    with bench.server(HASH, {"maxmemory": "10mb"}) as server, server.client() as client:
        for part in range(10):
            # The server samples its memory ten times a second.
            time.sleep(0.2)
            stored += client.pipeline([("SET", f"key:{part}:{number}", VALUE) for number in range(1000)]).count("OK")
    return {SMALL_LIMIT: {STORED: stored / 100}}


def collections(bench: Bench) -> Table:
    table: Table = {}
    for kind, (divisor, command) in COLLECTIONS.items():
        count = bench.keys // divisor
        for name in (HASH, LSM, BTREE, VALKEY):
            with bench.server(name) as server:
                time.sleep(bench.seconds)
                resident, used = server.resident_bytes(), used_memory(server)
                feed(server.port, (Client.encode(command(number).split()) for number in range(count)))
                time.sleep(REST * bench.seconds)
                table[f"{kind}, {name}"] = {
                    "count": count,
                    "resident bytes each": (server.resident_bytes() - resident) / count,
                    "`used_memory` bytes each": (used_memory(server) - used) / count,
                }
    return table


def cpu_percent(bench: Bench, servers: Sequence[Server]) -> list[float]:
    time.sleep(REST * bench.seconds)
    before = list(map(cpu_seconds, servers))
    time.sleep(WATCH * bench.seconds)
    used = (cpu_seconds(server) - was for server, was in zip(servers, before, strict=True))
    return [100 * seconds / (WATCH * bench.seconds) for seconds in used]


def idle(bench: Bench) -> Table:
    servers = {name: bench.standalone(name).servers[0] for name in (HASH, LSM, BTREE, VALKEY, REDIS)}
    servers[MANY_SHARDS] = bench.standalone(HASH, {"shards": str(SHARDS)}).servers[0]
    alone = cpu_percent(bench, list(servers.values()))
    table: Table = {}
    for (name, server), percent in zip(servers.items(), alone, strict=True):
        resident = server.resident_bytes()
        # One server at a time, to stay within the usual limit of 1,024 open files.
        with ExitStack() as stack:
            for _ in range(CONNECTIONS):
                stack.enter_context(server.client()).call("PING")
            table[name] = {
                IDLE_CPU: percent,
                RESIDENT: resident / 1e6,
                f"CPU with {CONNECTIONS} connections, %": cpu_percent(bench, [server])[0],
                "kB per connection": (server.resident_bytes() - resident) / CONNECTIONS / 1e3,
            }
    return table


def idle_cluster(bench: Bench) -> Table:
    nodes = bench.cluster(SHARDS).nodes
    percent, resident = max(cpu_percent(bench, nodes)), max(node.resident_bytes() for node in nodes)
    return {MANY_SHARDS: {IDLE_CPU: percent, RESIDENT: resident / 1e6}}
