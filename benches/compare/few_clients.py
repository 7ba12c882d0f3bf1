"""The sections whose clients behave like programs: they send one request at a time, or write at a steady rate."""

import contextlib
import itertools
import os
import re
import selectors
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median, quantiles

from harness import Client

from compare.contenders import Bench, Contender, leader_first
from compare.results import HASH, VALKEY, VALKEY_AOF, Table
from compare.workload import WITHIN_S, Failed

# The default on 16 cores.
MANY_THREADS = "15"
ONE_THREAD_RATIO, MANY_THREADS_RATIO = "CPU ÷ Valkey", f"CPU ÷ Valkey, {MANY_THREADS} threads"
VALUE = "v" * 64
SCRIPT = (
    "local job = redis.call('INCR', KEYS[1]) redis.call('HSET', KEYS[2], 'job', cjson.encode({job, ARGV[1]})) "
    "redis.call('RPUSH', KEYS[3], job) return redis.call('LREM', KEYS[3], 1, job)"
)
EXPIRING = "for ms = 1, ARGV[1] do redis.call('SET', KEYS[1] .. ms, 1, 'PX', ms) end"


@dataclass
class Load:
    """Requests that each get so many lines of replies."""

    requests: Iterator[bytes]
    lines: int = 1
    clients: int = 1
    has_expiries: bool = False


def repeated(*commands: str) -> Iterator[bytes]:
    return itertools.repeat(b"".join(Client.encode(command.split()) for command in commands))


def sets(size: int, keys: int, pipeline: int = 1) -> Load:
    value = os.urandom(size)
    batches = (range(first, first + pipeline) for first in range(0, keys, pipeline))
    requests = [b"".join(Client.encode(("SET", f"key:{key}", value)) for key in batch) for batch in batches]
    return Load(itertools.cycle(requests), pipeline)


def sleeps(contender: Contender) -> int:
    """Voluntary context switches of the threads that exist now."""
    count = 0
    for server in contender.servers:
        assert server.process
        for path in Path(f"/proc/{server.process.pid}/task").glob("*/status"):
            with contextlib.suppress(OSError):
                count += int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", path.read_text())[0])
    return count


def receive(connection: socket.socket, lines: int) -> None:
    received = b""
    while received.count(b"\n") < lines:
        received += (chunk := connection.recv(4096))
        if not chunk or b"\n-" in b"\n" + received:
            raise Failed(f"unexpected reply: {received[:200]!r}")


def run(contender: Contender, load: Load, seconds: float) -> tuple[float, float, float]:
    """CPU µs and sleeps per request, and the p99 in µs."""
    server, waits = contender.servers[0], list[float]()
    if load.has_expiries:
        server.call("EVAL", EXPIRING, 1, "{expiring}", round(seconds * 1000))
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        sent = {stack.enter_context(server.client()).socket: 0.0 for _ in range(load.clients)}
        for connection in sent:
            selector.register(connection, selectors.EVENT_READ, connection)
        cpu_s, slept, end = contender.cpu_seconds(), sleeps(contender), time.monotonic() + seconds
        idle = list(sent)
        while time.monotonic() < end or len(waits) < 2:
            for connection in idle:
                sent[connection] = time.monotonic()
                connection.sendall(next(load.requests))
            if not (idle := [key.data for key, _ in selector.select(WITHIN_S)]):
                raise Failed(f"{contender.name} does not answer")
            for connection in idle:
                receive(connection, load.lines)
                waits.append(time.monotonic() - sent[connection])
        slept = sleeps(contender) - slept
    contender.settle()
    return (contender.cpu_seconds() - cpu_s) * 1e6 / len(waits), slept / len(waits), quantiles(waits, n=100)[-1] * 1e6


def compare(bench: Bench, contenders: list[Contender], load: Load) -> dict[str, float]:
    """The contenders are Valkey, kvorum with one thread, and kvorum with many. The first round warms them up."""
    rounds = [[run(each, load, bench.seconds) for each in contenders] for _ in range(1 + bench.rounds)][1:]
    return {
        "CPU µs": median(one[0] for _, one, _ in rounds),
        ONE_THREAD_RATIO: median(one[0] / peer[0] for peer, one, _ in rounds),
        MANY_THREADS_RATIO: median(many[0] / peer[0] for peer, _, many in rounds),
        "sleeps": median(one[1] for _, one, _ in rounds),
        "p99 ÷ Valkey": median(one[2] / peer[2] for peer, one, _ in rounds),
    }


def servers(bench: Bench, peer: str, settings: dict[str, str]) -> list[Contender]:
    ours = [bench.standalone(HASH, settings | {"io-threads": threads}) for threads in ("1", MANY_THREADS)]
    return [bench.standalone(peer, settings), *ours]


def three_nodes(bench: Bench, threads: str) -> Contender:
    return Contender(HASH, leader_first(bench.cluster(1, settings={"io-threads": threads}).nodes))


def measure(bench: Bench) -> Table:
    table: Table = {}

    def add(setup: str, contenders: list[Contender], loads: dict[str, Load]) -> None:
        with bench.stack:
            table.update({f"{setup}: {name}": compare(bench, contenders, load) for name, load in loads.items()})

    small = sets(len(VALUE), 1000)
    common = {
        "SET": small,
        "SET, four clients": replace(small, clients=4),
        "hit while keys expire": Load(repeated("STRLEN key:0"), has_expiries=True),
        "miss while keys expire": Load(repeated("STRLEN absent"), has_expiries=True),
        "LPOP of an empty queue": Load(repeated("LPOP absent")),
    }
    blocks = {
        "MULTI": Load(repeated("MULTI", f"HSET job data {VALUE}", "EXPIRE job 600", "SADD jobs job", "INCR count", "EXEC"), 10),
        "script": Load(itertools.repeat(Client.encode(("EVAL", SCRIPT, 3, "count", "job", "queue", VALUE)))),
    }
    add("one server", servers(bench, VALKEY_AOF, {}), common | blocks)
    add("three nodes", [bench.replicated_valkey(), three_nodes(bench, "1"), three_nodes(bench, MANY_THREADS)], common)
    large = {f"SET of {size} KB": sets(size << 10, (16 << 10) // size) for size in (4, 64, 1024)}
    add("no persistence", servers(bench, VALKEY, {"appendonly": "no", "save": ""}), large)
    caches = servers(bench, VALKEY, {"appendonly": "no", "save": "", "maxmemory": "32mb", "maxmemory-policy": "allkeys-lru"})
    add("full cache", caches, {"50 SETs": sets(400, 400_000, 50)})
    return table


def steady_waits(contender: Contender, load: Load, seconds: float) -> dict[str, float]:
    """A request is due each millisecond. Its wait counts from then, so a stall counts for all requests behind it."""
    with contender.servers[0].client() as client:
        waits, cpu_s, begun = [], contender.cpu_seconds(), time.monotonic()
        for due_ms in range(max(2, round(seconds * 1000))):
            time.sleep(max(0, begun + due_ms / 1000 - time.monotonic()))
            client.send(next(load.requests))
            receive(client.socket, load.lines)
            waits.append((time.monotonic() - begun) * 1000 - due_ms)
    contender.settle()
    cuts, cpu_us = quantiles(waits, n=1000), (contender.cpu_seconds() - cpu_s) * 1e6 / len(waits) / load.lines
    return {"p50 ms": cuts[499], "p99 ms": cuts[989], "p99.9 ms": cuts[998], "longest, ms": max(waits), "CPU µs": cpu_us}


def sustained(bench: Bench) -> Table:
    contenders, load = [bench.standalone(HASH), bench.standalone(VALKEY_AOF)], sets(1000, bench.keys // 5, 20)
    rounds = [[steady_waits(each, load, 10 * bench.seconds) for each in contenders] for _ in range(bench.rounds)]
    return {
        each.name: {column: median(figures[column] for figures in its) for column in its[0]}
        for each, its in zip(contenders, zip(*rounds, strict=True), strict=True)
    }
