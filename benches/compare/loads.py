"""Runs `load.c`, which unlike redis-benchmark can mix commands, send them at random times, and stop after a time."""

import re
import subprocess
from pathlib import Path
from statistics import median
from typing import NamedTuple

from conditions import compiled
from harness import Client

from compare.contenders import Bench, Contender
from compare.results import Case, Run
from compare.workload import CLIENTS, WITHIN_S, Failed

# A warm-up lasts this share of a run.
WARM_UP = 0.25


class Load(NamedTuple):
    """Requests that are drawn at random. Without arrivals, each client sends as fast as it gets its replies."""

    requests: list[bytes]
    clients: int = CLIENTS
    pipeline: int = 1
    arrivals_per_s: int = 0


def program() -> Path:
    return compiled(Path(__file__).with_name("load.c"))


def request(line: str) -> bytes:
    """Splits at spaces, except between double quotes."""
    return Client.encode([word.strip('"') for word in re.findall(r'"[^"]*"|\S+', line)])


def run(contender: Contender, load: Load, seconds: float, keys: int, settles: bool = True) -> Run:
    numbers = (contender.servers[0].port, load.clients, load.pipeline, seconds, keys, load.arrivals_per_s)
    line, before = [str(program()), *map(str, numbers)], contender.cpu_seconds()
    done = subprocess.run(line, input=b"\0".join(load.requests), capture_output=True, timeout=WITHIN_S)
    if done.returncode:
        raise Failed(f"{load.requests[0][:60]!r} on {contender.name}: {done.stderr.decode(errors='replace').strip()}")
    if settles:
        contender.settle()
    requests, took_s, p50_ms, p99_ms = map(float, done.stdout.split())
    cpu_us = (contender.cpu_seconds() - before) * 1e6 / requests
    return Run(round(requests / took_s, 1), round(p99_ms, 3), round(cpu_us, 2), round(p50_ms, 3))


def compare(bench: Bench, contenders: list[Contender], name: str, load: Load, share: float = 1) -> Case:
    """Alternating runs that last a share of `bench.seconds`. Shortened runs do not wait for background work."""
    seconds, runs = bench.seconds * share, {contender.name: list[Run]() for contender in contenders}
    for contender in contenders:
        run(contender, load, seconds * WARM_UP, bench.keys)
    for number in range(bench.rounds):
        for contender in reversed(contenders) if number % 2 else contenders:
            runs[contender.name].append(run(contender, load, seconds, bench.keys, settles=share >= 1))
    return Case(name, load.pipeline, round(median(each.rate for each in runs[contenders[0].name]) * seconds), runs)
