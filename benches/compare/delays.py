"""The sections that measure delays: a restart, a snapshot, and a queue that has been in use for long."""

import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack

from harness import Server, start_process

from compare.contenders import Bench, Contender, Route, field_of
from compare.results import BTREE, HASH, LSM, VALKEY_AOF, Table
from compare.workload import (
    COLLECTION,
    COMMANDS,
    SPARE_ELEMENTS,
    Failed,
    additions,
    benchmark_line,
    feed,
    fill_strings,
    timed,
)

SERVERS = (HASH, LSM, BTREE, VALKEY_AOF)
WITHIN_S = 300
QUEUE_PASSES, QUEUE_PIPELINE = 10, 64


def restart(bench: Bench) -> Table:
    table: Table = {}
    for name in SERVERS:
        with bench.server(name) as server:
            fill_strings(Route(server.port, ""), bench.keys)
            Contender(name, [server]).settle()
            table[name] = {}
            for column, end in (("after SIGTERM, s", server.stop), ("after SIGKILL, s", server.kill)):
                end()
                begun = time.monotonic()
                server.start(WITHIN_S)
                table[name][column] = time.monotonic() - begun
                if (found := server.call("DBSIZE")) != bench.keys:
                    raise Failed(f"{name} came back with {found} of {bench.keys} keys")
    return table


def longest_wait_ms(server: Server, first: str, is_over: Callable[[float], bool]) -> tuple[float, float]:
    """Sends `first`, then GETs until `is_over(seconds)`. Returns the longest wait for a GET, and the seconds."""
    begun, longest_s = time.monotonic(), 0.0
    with server.client(WITHIN_S) as other, server.client(WITHIN_S) as client:
        other.send(other.encode([first]))
        while True:
            for _ in range(20):
                sent = time.monotonic()
                client.call("GET", "key:000000000001")
                longest_s = max(longest_s, time.monotonic() - sent)
                time.sleep(0.001)
            seconds = time.monotonic() - begun
            if is_over(seconds):
                break
            if seconds > WITHIN_S:
                raise Failed(f"{first} on {server.name} took more than {WITHIN_S} s")
        if isinstance(reply := other.read(), Exception):
            raise Failed(f"{first} on {server.name}: {reply}")
    return longest_s * 1000, seconds


def waits_under_load(bench: Bench, server: Server) -> dict[str, float]:
    route = Route(server.port, "")
    fill_strings(route, bench.keys)
    with ExitStack() as stack:
        line = benchmark_line(route, "SET", 4, 10, 1_000_000_000, bench.keys)
        load = stack.enter_context(start_process(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(load.kill)
        usual_ms, _ = longest_wait_ms(server, "PING", lambda seconds: seconds > 5 * bench.seconds)
        # Valkey refuses BGSAVE during a rewrite of its append-only file.
        if server.kind != "kvorum":
            server.call("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)
            longest_wait_ms(server, "PING", lambda _: field_of(server, "persistence", "aof_rewrite_in_progress") == "0")
        saving_ms, seconds = longest_wait_ms(
            server, "BGSAVE", lambda _: field_of(server, "persistence", "rdb_bgsave_in_progress") == "0"
        )
        if load.poll() is not None:
            raise Failed(f"the writes to {server.name} ended early")
    return {"longest wait, ms": usual_ms, "longest wait during BGSAVE, ms": saving_ms, "BGSAVE, s": seconds}


def snapshot(bench: Bench) -> Table:
    table: Table = {}
    for name in SERVERS:
        with bench.server(name) as server:
            table[name] = waits_under_load(bench, server)
    return table


def queue(bench: Bench) -> Table:
    table: Table = {}
    pops = bench.keys // QUEUE_PIPELINE * QUEUE_PIPELINE
    for name in SERVERS:
        with bench.server(name) as server:
            contender = Contender(name, [server])
            for pop in ("LPOP", "ZPOPMIN"):
                costs = []
                for _ in range(QUEUE_PASSES):
                    # The spare elements keep the key, and whatever its pops leave behind, from being deleted.
                    feed(server.port, additions(str(COMMANDS[pop].filled_by), pops + SPARE_ELEMENTS))
                    contender.settle()
                    costs.append(timed(contender, pop, QUEUE_PIPELINE, pops, bench.keys).cpu_us)
                server.call("DEL", COLLECTION)
                table[f"{pop}, {name}"] = {"first pass": costs[0], "last pass": costs[-1], "highest": max(costs)}
    return table
