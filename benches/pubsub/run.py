#!/usr/bin/env python3
"""PUBLISH to 1, 100 and 1,000 subscribers, and GET with tracking on, beside redis-server. Prints a Markdown table.

    benches/pubsub/run.py [--scale 1.0]

A message counts when all subscribers have it. This program reads their sockets and may be the bottleneck, so the table also
has the server's CPU time for a command.
"""

import argparse
import resource
import select
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent.parent / "scripts"))
from harness import Client, Server, require, start_process  # noqa: E402

CONNECTIONS = 50
VALUE = "x" * 64
KEYS = 100_000


def receive(clients, bytes_each: int):
    """Reads and drops at least so many bytes of each connection."""
    sockets = {client.socket.fileno(): client.socket for client in clients}
    left, room = dict.fromkeys(sockets, bytes_each), bytearray(1 << 20)
    with select.epoll() as poll:
        for descriptor, socket in sockets.items():
            socket.setblocking(True)
            poll.register(descriptor, select.EPOLLIN)
        while left:
            ready = poll.poll(30)
            assert ready, "the server sends nothing more"
            for descriptor, _ in ready:
                count = sockets[descriptor].recv_into(room)
                assert count, "the server has closed a connection"
                left[descriptor] -= count
                if left[descriptor] <= 0:
                    del left[descriptor]
                    poll.unregister(descriptor)


def benchmark(server, pipeline: int, commands: int, rest: str) -> subprocess.Popen:
    """Starts redis-benchmark."""
    options = f"-p {server.port} -c {CONNECTIONS} -P {pipeline} -n {commands} -q {rest}"
    return start_process(["redis-benchmark", *options.split()], stdout=subprocess.DEVNULL)


def publish(subscribers: int):
    def prepare(server, pipeline: int, commands: int):
        clients = [server.client() for _ in range(subscribers)]
        for client in clients:
            client.call("SUBSCRIBE", "channel")

        def run():
            process = benchmark(server, pipeline, commands, f"PUBLISH channel {VALUE}")
            receive(clients, commands * len(Client.encode(["message", "channel", VALUE])))
            assert process.wait() == 0

        return run

    return prepare


def tracked_get(server, pipeline: int, commands: int):
    keys = min(KEYS, commands)
    server.call("MSET", *(part for key in range(keys) for part in (f"key:{key:012}", VALUE)))

    def run():
        assert benchmark(server, pipeline, commands, f"-3 --enable-tracking -r {keys} -t get").wait() == 0

    return run


# Name, preparation, and commands by the length of the pipeline.
CASES = [
    ("PUBLISH, 1 subscriber", publish(1), {1: 150_000, 16: 1_200_000}),
    ("PUBLISH, 100 subscribers", publish(100), {1: 40_000, 16: 120_000}),
    ("PUBLISH, 1,000 subscribers", publish(1000), {1: 5_000, 16: 12_000}),
    ("GET with tracking", tracked_get, {1: 120_000, 16: 2_000_000}),
]


def measure(kind: str, prepare, pipeline: int, commands: int) -> tuple:
    """Commands a second, and the server's microseconds of CPU for each."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory, Server(kind, directory) as server:
        server.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 0 0")
        run = prepare(server, pipeline, commands)
        begun, cpu = time.monotonic(), server.cpu_seconds()
        run()
        return commands / (time.monotonic() - begun), (server.cpu_seconds() - cpu) * 1e6 / commands


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the number of commands")
    scale = parser.parse_args().scale
    require("redis-server", "redis-benchmark")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print("| command | pipeline | redis, 1/s | kvorum, 1/s | ratio | redis, CPU µs | kvorum, CPU µs |\n|---|" + "--:|" * 6)
    for name, prepare, sizes in CASES:
        for pipeline, commands in sizes.items():
            step = CONNECTIONS * pipeline
            commands = max(1, int(commands * scale) // step) * step
            (theirs, their_cpu), (ours, our_cpu) = (measure(kind, prepare, pipeline, commands) for kind in ("redis", "kvorum"))
            print(f"| {name} | {pipeline} | {theirs:,.0f} | {ours:,.0f} | {ours / theirs:.2f} | {their_cpu:.2f} | {our_cpu:.2f} |", flush=True)


if __name__ == "__main__":
    main()
