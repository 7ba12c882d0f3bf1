"""Compares the CPU time per request of two servers that differ tenfold in one dimension."""

import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from dimensions import Dimension, Scene
from families import Family, prepare, run_all
from harness import Server

FACTOR = 10
IDLE_SAMPLE_SECONDS = 0.25
# A cost that seems to grow is measured again with samples this many times as long.
CONFIRMATIONS = (1, 2, 4)


@dataclass(frozen=True)
class Method:
    seconds: float
    rounds: int
    pipeline: int
    # A greater ratio of the two costs counts as growth.
    threshold: float


@dataclass(frozen=True)
class Cost:
    """Microseconds of CPU per request at both sizes."""

    family: Family
    small_us: float
    large_us: float

    @property
    def ratio(self) -> float:
        return self.large_us / self.small_us


def cpu_seconds(server: Server) -> float:
    """The CPU time of all the server's threads. /proc has it only in ticks of 10 ms."""
    assert server.process, "the server was started"
    # The clock that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime(~server.process.pid << 3 | 2)


def idle_cores(servers: list[Server]) -> list[float]:
    """The CPU that each server uses without requests. The less of two samples leaves out the aftermath of filling it."""

    def sample() -> list[float]:
        begun, before = time.monotonic(), [cpu_seconds(server) for server in servers]
        time.sleep(IDLE_SAMPLE_SECONDS)
        elapsed = time.monotonic() - begun
        return [(cpu_seconds(server) - start) / elapsed for server, start in zip(servers, before, strict=True)]

    return [min(pair) for pair in zip(sample(), sample(), strict=True)]


@contextmanager
def filled_server(dimension: Dimension, size: int, engine: str) -> Iterator[Server]:
    with ExitStack() as held:
        directory = Path(held.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-growth-")))
        settings = dimension.configure(size, engine, directory) if dimension.configure else {}
        server = Server("kvorum", directory / "data", {"maxclients": size + 100, "appendfsync": "everysec", **settings}, engine)
        held.enter_context(server)
        client = held.enter_context(server.client(120))
        prepare(client)
        if dimension.fill:
            dimension.fill(Scene(server, client, held, size))
        yield server


def request_us(server: Server, idle: float, family: Family, method: Method) -> float:
    """One sample of the CPU time per request, less what the server uses anyway."""
    commands = family.commands()
    batches = [commands * method.pipeline] if method.pipeline else [[command] for command in commands]
    with server.client(120) as client:
        run_all(client, commands)
        begun, before, requests = time.monotonic(), cpu_seconds(server), 0
        while requests == 0 or time.monotonic() - begun < method.seconds:
            for batch in batches:
                run_all(client, batch)
                requests += len(batch)
        used, elapsed = cpu_seconds(server) - before, time.monotonic() - begun
    # The idle rate is an estimate, and must not cancel the measurement.
    return max(used - idle * elapsed, used / FACTOR) / requests * 1e6


def compare(servers: list[tuple[Server, float]], family: Family, method: Method) -> Cost:
    """Takes the least of alternating samples, since noise only adds time. Growth has to survive further, longer rounds."""
    samples: list[list[float]] = [[], []]
    for factor in CONFIRMATIONS:
        for _ in range(method.rounds):
            for (server, idle), own in zip(servers, samples, strict=True):
                own.append(request_us(server, idle, family, replace(method, seconds=factor * method.seconds)))
        cost = Cost(family, min(samples[0]), min(samples[1]))
        if cost.ratio <= method.threshold:
            break
    return cost


def measure(
    dimension: Dimension, engine: str, families: list[Family], method: Method
) -> tuple[list[Cost], list[float]]:
    """The cost of each family, and the idle cores at both sizes."""
    with (
        filled_server(dimension, dimension.size, engine) as small,
        filled_server(dimension, FACTOR * dimension.size, engine) as large,
    ):
        time.sleep(dimension.settle_seconds)
        servers = list(zip((small, large), idle_cores([small, large]), strict=True))
        return [compare(servers, family, method) for family in families], [idle for _, idle in servers]
