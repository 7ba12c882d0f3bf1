"""The section that compares a cluster's SET with a SET in Valkey that waits for two of three disks."""

import itertools
import selectors
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

from harness import Client, leader_ports

from compare.contenders import Bench, Contender
from compare.results import HASH, Table
from compare.workload import CLIENTS, VALUE, Failed

ONE_CLIENT, MANY_CLIENTS, CPU_RATIO = "SET, one client", f"SET, {CLIENTS} clients", "CPU ÷ WAITAOF"
SETS = [Client.encode(("SET", f"key:{number}", VALUE)) for number in range(1000)]
# The primary's file and one replica's, without a timeout.
WAITAOF = Client.encode(("WAITAOF", 1, 1, 0))
# The reply counts the primaries and the replicas that have synced.
SYNCED = ([1, 1], [1, 2])
REPLY_WITHIN_S = 30

# The steps of one write. Each yields after it has sent a request, and is resumed when a reply has arrived.
Write = Callable[[Client, bytes], Iterator[None]]


class Figures(NamedTuple):
    cpu_us: float
    p50_s: float


def expect(client: Client, *valid: object) -> None:
    if (reply := client.read()) not in valid:
        raise Failed(f"unexpected reply: {reply!r:.200}")


def set_alone(client: Client, request: bytes) -> Iterator[None]:
    client.send(request)
    yield
    expect(client, "OK")


def set_then_wait(client: Client, request: bytes) -> Iterator[None]:
    yield from set_alone(client, request)
    client.send(WAITAOF)
    yield
    expect(client, *SYNCED)


def set_and_wait_pipelined(client: Client, request: bytes) -> Iterator[None]:
    yield from set_alone(client, request + WAITAOF)
    # The second reply may have been received with the first.
    if client.at == len(client.buffer):
        yield
    expect(client, *SYNCED)


def run(contender: Contender, write: Write, clients: int, seconds: float) -> Figures:
    """Each client begins its next write when the last is complete. Writes in flight at the end are completed, and count."""
    requests, waits = itertools.cycle(SETS), list[float]()

    def writes(client: Client) -> Iterator[None]:
        while True:
            begun = time.monotonic()
            yield from write(client, next(requests))
            waits.append(time.monotonic() - begun)
            if time.monotonic() >= end:
                selector.unregister(client.socket)
                return

    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for client in (stack.enter_context(contender.servers[0].client()) for _ in range(clients)):
            client.call("PING")
            selector.register(client.socket, selectors.EVENT_READ, writes(client))
        cpu_s, end = contender.cpu_seconds(), time.monotonic() + seconds
        for key in selector.get_map().values():
            next(key.data)
        while selector.get_map():
            if not (ready := selector.select(REPLY_WITHIN_S)):
                raise Failed(f"{contender.name} does not answer")
            for key, _ in ready:
                next(key.data, None)
        contender.settle()
        return Figures((contender.cpu_seconds() - cpu_s) * 1e6 / len(waits), median(waits))


def compare(bench: Bench, kvorum: Contender, valkey: Contender, clients: int) -> dict[str, float]:
    """The first round is a warm-up."""
    ways = [(valkey, set_alone), (valkey, set_then_wait), (kvorum, set_alone), (valkey, set_and_wait_pipelined)]
    runs: list[list[Figures]] = [[] for _ in ways]
    for number in range(1 + bench.rounds):
        for at in sorted(range(len(ways)), reverse=number % 2 == 1):
            runs[at].append(run(*ways[at], clients, bench.seconds))
    asynchronous, in_turn, ours, pipelined = (each[1:] for each in runs)

    def cpu_us(rounds: list[Figures]) -> float:
        return median(each.cpu_us for each in rounds)

    print(f"  {clients} at once: WAITAOF takes {cpu_us(in_turn):.0f} µs after the reply, {cpu_us(pipelined):.0f} µs pipelined", flush=True)
    waiting = min(in_turn, pipelined, key=cpu_us)
    return {
        "CPU µs": cpu_us(ours),
        "CPU µs, WAITAOF": cpu_us(waiting),
        "CPU µs, asynchronous": cpu_us(asynchronous),
        CPU_RATIO: median(one.cpu_us / peer.cpu_us for one, peer in zip(ours, waiting, strict=True)),
        "CPU ÷ asynchronous": median(one.cpu_us / peer.cpu_us for one, peer in zip(ours, asynchronous, strict=True)),
        "p50 ÷ WAITAOF": median(one.p50_s / peer.p50_s for one, peer in zip(ours, waiting, strict=True)),
    }


def measure(bench: Bench) -> Table:
    nodes, valkey = bench.cluster(1).nodes, bench.replicated_valkey()
    ((_, _, leader),) = leader_ports(nodes[0])
    kvorum = Contender(HASH, sorted(nodes, key=lambda node: node.port != leader))
    return {name: compare(bench, kvorum, valkey, clients) for name, clients in ((ONE_CLIENT, 1), (MANY_CLIENTS, CLIENTS))}
