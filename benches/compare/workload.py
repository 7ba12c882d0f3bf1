"""The commands that are timed, the data that they need, and one run of redis-benchmark."""

import contextlib
import random
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import peers
from harness import HOST, Client, start_process

from compare.contenders import Contender, Route
from compare.results import Run

CLIENTS, VALUE_BYTES, KEYS = 50, 64, 1_000_000
VALUE = random.Random(0).randbytes(VALUE_BYTES // 2).hex()
# redis-benchmark replaces this with a number of twelve digits.
RANDOM = "__rand_int__"
KEY = f"key<tag>:{RANDOM}"
COLLECTION = "collection"
# The elements that pops leave behind, and that ranges read.
SPARE_ELEMENTS = 1000
WITHIN_S = 900


class Failed(RuntimeError):
    """A measurement did not measure what it should."""


class Command(NamedTuple):
    """redis-benchmark's arguments for a command, and the command that has to fill its collection first."""

    line: str
    filled_by: str | None = None
    pops: bool = False
    clients: int = CLIENTS


# redis-benchmark's default tests, spelled out so that their keys can be filled. INCR is last because its keys stay.
COMMANDS = {
    "GET": Command(f"GET {KEY}"),
    "SET": Command(f"SET {KEY} {VALUE}"),
    "MSET": Command("MSET" + f" {KEY} {VALUE}" * 10),
    "LPUSH": Command(f"LPUSH {COLLECTION} {VALUE}"),
    "RPUSH": Command(f"RPUSH {COLLECTION} {VALUE}"),
    "LPOP": Command(f"LPOP {COLLECTION}", "RPUSH", pops=True),
    "RPOP": Command(f"RPOP {COLLECTION}", "RPUSH", pops=True),
    "SADD": Command(f"SADD {COLLECTION} element:{RANDOM}"),
    "SPOP": Command(f"SPOP {COLLECTION}", "SADD", pops=True),
    "HSET": Command(f"HSET {COLLECTION} element:{RANDOM} {VALUE}"),
    "ZADD": Command(f"ZADD {COLLECTION} {RANDOM} element:{RANDOM}"),
    "ZPOPMIN": Command(f"ZPOPMIN {COLLECTION}", "ZADD", pops=True),
    "XADD": Command(f"XADD {COLLECTION} * field {VALUE}"),
    **{f"LRANGE_{count}": Command(f"LRANGE {COLLECTION} 0 {count - 1}", "RPUSH") for count in (100, 300, 500, 600)},
    "PING_INLINE": Command("-t ping_inline"),
    "PING_MBULK": Command("-t ping_mbulk"),
    "INCR": Command(f"INCR counter:{RANDOM}"),
}
CLUSTER_COMMANDS = {
    "SET_ONE_CLIENT": COMMANDS["SET"]._replace(clients=1),
    "MGET_10": Command("MGET" + f" {KEY}" * 10),
    "MSET_2": Command("MSET" + f" {KEY} {VALUE}" * 2),
    "SCRIPT_2": Command(f"EVAL redis.call('SET',KEYS[1],ARGV[1]);redis.call('SET',KEYS[2],ARGV[1]) 2 {KEY} {KEY} {VALUE}"),
}
COMMANDS |= CLUSTER_COMMANDS
LENGTH_OF = {"RPUSH": "LLEN", "SADD": "SCARD", "ZADD": "ZCARD"}


def feed(port: int, requests: Iterable[bytes]) -> None:
    """Sends requests as fast as the server takes them. None may fail."""
    command = [peers.program("redis8", "redis-cli"), "-h", HOST, "-p", str(port), "--pipe", "--pipe-timeout", "300"]
    with tempfile.TemporaryFile("w+") as output:
        process = start_process(command, stdin=subprocess.PIPE, stdout=output, stderr=output)
        assert process.stdin
        # If redis-cli has ended, its output says why.
        with contextlib.suppress(BrokenPipeError), process.stdin:
            process.stdin.writelines(requests)
        if process.wait():
            output.seek(0)
            raise Failed(f"cannot fill the server: {output.read(300)}")


def fill_strings(route: Route, keys: int) -> None:
    """Writes every key that redis-benchmark can draw from so many, each with a value of its own."""
    digits = "%012d"
    name = KEY.replace("<tag>", route.tag).replace(RANDOM, digits)
    form = f"*3\r\n$3\r\nSET\r\n${len(name % 0)}\r\n{name}\r\n${VALUE_BYTES}\r\n%0{VALUE_BYTES}x\r\n".encode()
    bits = random.Random(0).getrandbits
    feed(route.port, (form % (number, bits(4 * VALUE_BYTES)) for number in range(keys)))


def additions(command: str, count: int) -> Iterator[bytes]:
    """Requests that add so many different elements to the collection."""
    scores = random.Random(0)
    for first in range(0, count, 100):
        numbers = range(first, min(first + 100, count))
        words = [VALUE if command == "RPUSH" else f"element:{number:012}" for number in numbers]
        if command == "ZADD":
            words = [word for member in words for word in (str(scores.randrange(KEYS)), member)]
        yield Client.encode([command, COLLECTION, *words])


def benchmark_line(
    route: Route, name: str, pipeline: int, clients: int, requests: int, keys: int, request: str = ""
) -> list[str]:
    options = ["-h", HOST, "-p", route.port, "-c", clients, "-P", pipeline, "-n", requests, "-r", keys, "--csv"]
    words = (request or COMMANDS[name].line).replace("<tag>", route.tag).split()
    return list(map(str, [peers.program("redis8", "redis-benchmark"), *options, *words]))


def csv_rows(output: str) -> list[dict[str, str]]:
    """Splits from the right: the first column is the request, whose quotes redis-benchmark does not escape."""
    header, *rows = output.replace('"', "").splitlines() or [""]
    return [dict(zip(header.split(","), row.rsplit(",", header.count(",")), strict=False)) for row in rows]


def timed(contender: Contender, name: str, pipeline: int, requests: int, keys: int, request: str = "") -> Run:
    """One redis-benchmark for each route. Its own cluster mode would round the duration up to a quarter of a second.

    `request` is for a command that COMMANDS lacks. redis-benchmark fails at the first error reply.
    """
    routes = contender.routes()
    share = requests // len(routes) // pipeline * pipeline
    before, rows = contender.cpu_seconds(), []
    with contextlib.ExitStack() as stack:
        processes = []
        for number, route in enumerate(routes):
            clients = len(range(number, contender.load * (CLIENTS if request else COMMANDS[name].clients), len(routes)))
            line = benchmark_line(route, name, pipeline, clients, share, keys // len(routes), request)
            process = start_process(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        for process in processes:
            output, errors = process.communicate(timeout=WITHIN_S)
            found = csv_rows(output)
            if process.returncode or len(found) != 1:
                raise Failed(f"{name} on {contender.name}: {' '.join((errors or output).split())[-300:]}")
            rows += found
    contender.settle()
    cpu_us = (contender.cpu_seconds() - before) * 1e6 / (share * len(routes))
    # redis-benchmark counts whole milliseconds, and reports a rate of 0 for a run that took less than one.
    rate = min(float(row["rps"]) or share * 1000 for row in rows) * len(routes)
    return Run(round(rate), max(float(row["p99_latency_ms"]) for row in rows), round(cpu_us, 2))


def run(contender: Contender, name: str, pipeline: int, requests: int, keys: int) -> Run:
    """Times a command. Its collection starts out empty or freshly filled, and every pop must find an element."""
    command, server = COMMANDS[name], contender.servers[0]
    if command.filled_by:
        feed(server.port, additions(command.filled_by, SPARE_ELEMENTS + (requests if command.pops else 0)))
        contender.settle()
    measured = timed(contender, name, pipeline, requests, keys)
    if command.filled_by and (left := server.call(LENGTH_OF[command.filled_by], COLLECTION)) != SPARE_ELEMENTS:
        raise Failed(f"{name} on {contender.name} left {left} elements instead of {SPARE_ELEMENTS}")
    if COLLECTION in command.line:
        server.call("DEL", COLLECTION, timeout_s=WITHIN_S)
        contender.settle()
    return measured
