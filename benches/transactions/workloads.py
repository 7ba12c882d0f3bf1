"""The parts of the benchmark that run on a cluster."""

import os
import subprocess
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from harness import Cluster, ReplyError, cache_dir, require, start_process, wait_until
from libraries import NODE_PROGRAMS, install_node  # type: ignore[import-not-found]
from measure import (
    CLIENTS,
    GRACE_S,
    VALUE,
    Command,
    Failed,
    Figures,
    Report,
    Request,
    execute,
    key_pairs,
    load_command,
    measure,
    new_cluster,
)

# The load puts random digits in the place of the marks.
KEY, KEYS = "key:?????", 100_000
SHORT, LONG = 100, 1_000_000
# Keys or elements in one command that fills the store.
CHUNK = 10_000
# The ratio of two figures that still counts as "the same".
SAME = 1.1
CROWDS = {CLIENTS: f"{CLIENTS} clients", 1: "1 client"}


def load(
    report: Report, cluster: Cluster, requests: Sequence[Request], clients: int = CLIENTS, turns: int = 1
) -> Callable[[], Figures]:
    return partial(measure, cluster, load_command(cluster, clients, report.seconds, requests, turns), report.seconds)


def multi(*commands: Command) -> Request:
    return [["MULTI"], *commands, ["EXEC"]]


def moves(pairs: Sequence[tuple[str, str]]) -> list[Command]:
    """A move there and a move back for each pair. A client that sends them in turn empties no list."""
    return [["LMOVE", *keys, "LEFT", "RIGHT"] for pair in pairs for keys in (pair, pair[::-1])]


def fill_lists(cluster: Cluster, pairs: Sequence[tuple[str, str]], length: int) -> None:
    chunks = [[f"{n:08}" for n in range(first, min(first + CHUNK, length))] for first in range(0, length, CHUNK)]
    execute(cluster, [["RPUSH", key, *chunk] for pair in pairs for key in pair for chunk in chunks])


def latency(report: Report) -> None:
    """Each client has slots of its own, so nothing conflicts."""
    with new_cluster() as cluster:
        strings, queues = key_pairs(cluster, "string", CLIENTS), key_pairs(cluster, "list", CLIENTS)
        fill_lists(cluster, queues, SHORT)
        sets = [[["SET", key, VALUE]] for pair in strings for key in pair]
        blocks = [multi(["SET", first, VALUE], ["SET", second, VALUE]) for first, second in strings]
        for clients, crowd in CROWDS.items():
            # A single client visits all keys, so that it meets the same mix of local and remote leaders.
            pairs = CLIENTS // clients
            base, direct, locked = report.compare(
                {
                    f"SET, {crowd}": load(report, cluster, sets, clients, 2 * pairs),
                    f"MULTI of two SETs (direct), {crowd}": load(report, cluster, blocks, clients, pairs),
                    f"MULTI of an LMOVE (locked), {crowd}": load(
                        report, cluster, list(map(multi, moves(queues))), clients, 2 * pairs
                    ),
                }
            )
            report.without_target(f"p50 of a direct MULTI, {crowd}", direct.p50_ms / base.p50_ms, "{:.2f} × SET")
            report.without_target(f"p50 of a locked MULTI, {crowd}", locked.p50_ms / base.p50_ms, "{:.2f} × SET")


def multikey(report: Report) -> None:
    """Random keys, so requests can conflict."""
    with new_cluster() as cluster:

        def choose(mode: str) -> None:
            execute(cluster, [["CONFIG", "SET", "multi-key-commands", mode]])
            ask = ("CONFIG", "GET", "multi-key-commands")
            wait_until(f"all nodes use {mode}", lambda: all(it.call(*ask)[1].decode() == mode for it in cluster.nodes))

        def under(mode: str, command: Command) -> Figures:
            choose(mode)
            return load(report, cluster, [[command]])()

        choose("split")
        for first in range(0, KEYS, CHUNK):
            execute(cluster, [["MSET", *(it for key in range(first, first + CHUNK) for it in (f"key:{key:05}", VALUE))]])
        for name, command in [
            ("MSET of two keys", ["MSET", KEY, VALUE, KEY, VALUE]),
            ("MGET of ten keys", ["MGET", *[KEY] * 10]),
        ]:
            loads = {f"{name}, {mode}": partial(under, mode, command) for mode in ("atomic", "split")}
            atomic, split = report.compare(dict(loads))
            report.without_target(f"{name}, atomic", atomic.rate / split.rate, "{:.0%} of split")


def hot(report: Report) -> None:
    """All clients write the same two keys."""
    with new_cluster() as cluster:
        [(members, queue)] = key_pairs(cluster, "hot", 1)
        name, block = "SADD and LPUSH in MULTI on two hot keys", multi(["SADD", members, KEY], ["LPUSH", queue, VALUE])
        [figures] = report.compare({name: load(report, cluster, [block])})
        report.without_target(name, figures.rate, "{:,.0f}/s")


def lists(report: Report) -> None:
    """All clients move elements between the same two lists. Both pairs of lists are on the same two shards."""
    with new_cluster() as cluster:
        pairs = {length: key_pairs(cluster, f"list{length}", 1) for length in (SHORT, LONG)}
        for length, pair in pairs.items():
            fill_lists(cluster, pair, length)
        cluster.wait_healthy()
        for clients, crowd in reversed(CROWDS.items()):
            short, long = report.compare(
                {
                    f"LMOVE between lists of {length:,}, {crowd}": load(
                        report, cluster, [[move] for move in moves(pair)], clients, 2
                    )
                    for length, pair in pairs.items()
                }
            )
            what = f"p50 of LMOVE between lists of a million, {crowd}"
            report.at_most(what, long.p50_ms / short.p50_ms, SAME, "{:.2f} × short lists")


def bullmq(report: Report) -> None:
    """One queue and one worker. A request is a job, from its addition to its completion."""
    require("node", "npm")
    packages = {name: NODE_PROGRAMS[name] for name in ("bullmq", "ioredis")}
    environment = {**os.environ, "NODE_PATH": str(install_node(cache_dir() / "bench-bullmq", packages))}
    with new_cluster() as cluster:

        def jobs(prefix: str) -> Callable[[], Figures]:
            command = ["node", Path(__file__).with_name("bullmq.cjs"), cluster.nodes[0].port, CLIENTS, report.seconds]
            return partial(measure, cluster, [*map(str, command), prefix], report.seconds, environment)

        tagged, plain = report.compare({"BullMQ job, with a tag": jobs("{bull}"), "BullMQ job, no tag": jobs("bull")})
        report.without_target("BullMQ without a tag, one queue", plain.rate, "{:,.0f} jobs/s")
        report.without_target("BullMQ without a tag", plain.rate / tagged.rate, "{:.0%} of tagged")


def failover(report: Report) -> None:
    """The clients' node is killed during locked transactions. The time includes elections for the shards that it led."""
    with new_cluster() as cluster:
        pairs = key_pairs(cluster, "list", CLIENTS)
        fill_lists(cluster, pairs, SHORT)
        times = []
        for _ in range(report.rounds):
            times.append(seconds_until_free(cluster, pairs))
            cluster.nodes[0].start()
            cluster.wait_leaders_at_home()
        report.at_most("slots free after the clients' node is killed, worst round", max(times), 3.5, "{:.2f} s")


def seconds_until_free(cluster: Cluster, pairs: Sequence[tuple[str, str]]) -> float:
    command = load_command(cluster, CLIENTS, GRACE_S, [[move] for move in moves(pairs)], 2)
    enough = cluster.total("everything", "cross_shard_commits") + 4 * CLIENTS
    clients = start_process(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)

    def is_under_way() -> bool:
        if clients.poll() is not None:
            raise Failed(f"the load ended before the kill: {clients.communicate()[1].strip()[:300]}")
        total = partial(cluster.total, "everything")
        return total("cross_shard_commits") >= enough and total("cross_shard_locked_slots") > 0

    def lengths() -> list[int] | None:
        # A read of a locked slot waits.
        with cluster.nodes[1].client() as client:
            replies = client.pipeline([("LLEN", key) for pair in pairs for key in pair])
        return None if any(isinstance(reply, ReplyError) for reply in replies) else replies

    try:
        wait_until("transactions hold slots", is_under_way, GRACE_S)
        killed_at = time.monotonic()
        cluster.nodes[0].kill()
        elements = sum(wait_until("all lists can be read", lengths, GRACE_S))
        seconds = time.monotonic() - killed_at
    finally:
        clients.kill()
        clients.wait()
    if elements != 2 * SHORT * len(pairs):
        raise Failed(f"the lists have {elements} elements, not {2 * SHORT * len(pairs)}")
    return seconds
