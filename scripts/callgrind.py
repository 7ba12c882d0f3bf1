"""Counts the instructions that kvorum executes for a request. Unlike a time, the count hardly depends on other load."""

import contextlib
import hashlib
import platform
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness import HOST, Cluster, Server, info, leader_ports, wait_until

KEY, KEYS, VALUE = "key:__rand_int__", 1000, "x" * 64
SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])"
FORWARDED = "forwarded SET"
COMMANDS = {
    "GET": ["GET", KEY],
    "SET": ["SET", KEY, VALUE],
    "EVALSHA": ["EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), "1", KEY, VALUE],
    FORWARDED: ["SET", KEY, VALUE],
}
# For each command and depth of the pipeline, the requests that stand for a second. All builds get the same number.
REQUESTS = {
    "GET": {1: 2000, 16: 16_000},
    "SET": {1: 1000, 16: 6400},
    "EVALSHA": {1: 600, 16: 2400},
    FORWARDED: {1: 400, 16: 3200},
}
# A timer reads the allocator's statistics. That work grows with time and not with requests, so it is not counted.
UNCOUNTED = ["--toggle-collect=_rjem_mallctl*", "--toggle-collect=*slab::idle_bytes", "--collect-atstart=yes"]
WITHIN_S = 60
# Valgrind needs many seconds of CPU to start a server.
START_WITHIN_S = 180


class Count(NamedTuple):
    """The median instructions per request of each build, and the largest difference between the rounds of one."""

    request: str
    pipeline: int
    builds: list[float]
    spread: float


def missing_program() -> str | None:
    needed = ("valgrind", "callgrind_control", "redis-benchmark")
    return next((program for program in needed if shutil.which(program) is None), None)


def run(*command: object) -> None:
    try:
        done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=WITHIN_S)
    except subprocess.TimeoutExpired as error:
        raise RuntimeError(f"{command[0]} did not end within {WITHIN_S} s") from error
    if done.returncode:
        raise RuntimeError(f"{command[0]} failed: {' '.join((done.stderr or done.stdout).split())[:300]}")


def under_callgrind(stack: contextlib.ExitStack, program: str, is_cluster: bool) -> list[Server]:
    """Starts a standalone server, or three replicas of which the last leads, and stores all keys."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
    # The balancer would move the leader to the client.
    settings = {"appendfsync": "everysec", "cluster-balance": "off"}
    cluster = Cluster(directory, nodes=3, shards=1, settings=settings) if is_cluster else None
    servers = cluster.nodes if cluster else [Server("kvorum", directory / "data", settings)]
    for server in servers:
        output = f"--callgrind-out-file={server.directory}.callgrind"
        server.prefix = ["valgrind", "-q", "--tool=callgrind", *UNCOUNTED, output]
        if platform.machine() == "x86_64":
            server.prefix[:0] = [sys.executable, str(Path(__file__).with_name("without_auxv.py"))]
        server.program = str(Path(program).resolve())
        # Not SIGKILL, after which valgrind leaves its pipes behind.
        stack.callback(server.stop)
        server.start(START_WITHIN_S)
    if cluster:
        run(servers[0].program, "cluster", "create", "--nodes", ",".join(cluster.addresses()), "--shards", 1)
        ports = wait_until("the shard has a leader", lambda: [port for *_, port in leader_ports(servers[0]) if port])
        servers.sort(key=lambda server: server.port == ports[0])
    pairs = [part for key in range(KEYS) for part in (f"key:{key:012}", VALUE)]
    wait_until("the server stores the keys", lambda: servers[0].call("MSET", *pairs))
    if not cluster:
        servers[0].call("SCRIPT", "LOAD", SCRIPT)
    return servers


def field(server: Server, section: str, name: str) -> int:
    with server.client() as client:
        return int(info(client, section)[name])


def dumped_total(server: Server) -> int:
    dumps = list(server.directory.parent.glob(f"{server.directory.name}.callgrind.*"))
    total = re.search(rb"^(?:summary|totals): (\d+)", dumps[0].read_bytes(), re.M) if len(dumps) == 1 else None
    if total is None:
        raise RuntimeError("callgrind wrote no count")
    dumps[0].unlink()
    return int(total[1])


def count(name: str, pipeline: int, requests: int, servers: list[Server]) -> float:
    """Instructions of all threads of all servers, for each request to the first."""
    first, pids = servers[0], [field(server, "server", "process_id") for server in servers]
    errors = field(first, "stats", "total_error_replies")
    forwarded = field(first, "cluster", "cluster_forwarded_runs") if name == FORWARDED else 0
    run("callgrind_control", "--zero", *pids)
    options = ["-h", HOST, "-p", first.port, "-q", "-c", 1, "-r", KEYS, "-P", pipeline, "-n", requests]
    run("redis-benchmark", *options, *COMMANDS[name])
    run("callgrind_control", "--dump", *pids)
    if field(first, "stats", "total_error_replies") != errors:
        raise RuntimeError(f"{name} got error replies")
    if name == FORWARDED and field(first, "cluster", "cluster_forwarded_runs") - forwarded < requests // pipeline:
        raise RuntimeError("the requests were not forwarded")
    return sum(map(dumped_total, servers)) / requests


def counts(programs: Sequence[str], names: Sequence[str], rounds: int, seconds: float) -> Iterator[Count]:
    """Runs the builds side by side. Timers add a little for as long as a count takes; the spread shows how much."""
    for is_cluster in sorted({name == FORWARDED for name in names}):
        with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
            builds = list(pool.map(partial(under_callgrind, stack, is_cluster=is_cluster), programs))
            for name in (name for name in names if (name == FORWARDED) == is_cluster):
                for pipeline, each_second in REQUESTS[name].items():
                    requests = pipeline * max(1, round(each_second * seconds / pipeline))
                    count_on = partial(count, name, pipeline, requests)
                    by_build = list(zip(*(list(pool.map(count_on, builds)) for _ in range(rounds)), strict=True))
                    spread = max(max(of_build) / min(of_build) for of_build in by_build) - 1
                    yield Count(name, pipeline, list(map(statistics.median, by_build)), spread)
