#!/usr/bin/env python3
"""Measures how long clients wait while a snapshot takes one very large value. Prints Markdown.

    benches/values/run.py
    benches/values/run.py --elements 100000 --only hash --output trial.md

A server with one shard holds one value. One client changes random elements of it, and another reads a small key. Each
waits for its answer before it asks again. Their longest waits are taken for a second without a snapshot, and then during one.
"""

import argparse
import multiprocessing
import random
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent.parent / "scripts"))
from harness import Client, ReplyError, Server, machine  # noqa: E402

BATCH = 1000
QUIET_S = 1.0
# No snapshot begins by itself.
SETTINGS = {"shards": 1, "snapshot-log-bytes": "64gb", "snapshot-log-entries": 0, "enable-debug-command": "yes"}
# The command that adds, the one that counts, and how many arguments an element has. Each of them is its number.
KINDS = {
    "hash": ("HSET", "HLEN", 2),
    "set": ("SADD", "SCARD", 1),
    "zset": ("ZADD", "ZCARD", 2),
}


def fill(server: Server, kind: str, elements: int):
    add, count, arguments = KINDS[kind]
    head = f"*{2 + BATCH * arguments}\r\n$4\r\n{add}\r\n$5\r\nlarge\r\n"
    # A number has nine digits. Those of a batch differ in the last three.
    batch = "".join(f"$9\r\n@{number:03}\r\n" * arguments for number in range(BATCH))
    with server.client(120) as client:
        batches = range(elements // BATCH)
        for first in batches[::100]:
            window = batches[first : first + 100]
            client.send("".join(head + batch.replace("@", f"{number:06}") for number in window).encode())
            for _ in window:
                if isinstance(reply := client.read(), ReplyError):
                    raise reply
        assert client.call(count, "large") == elements
        client.call("SET", "small", "value")


def commands(role: str, kind: str, elements: int):
    """The reader's commands, or the writer's. Each write changes an old element."""
    while True:
        name = f"{random.randrange(elements):09}"
        if role == "reader":
            yield ("GET", "small")
        elif kind == "hash":
            yield ("HSET", "large", name, random.randrange(1000))
        elif kind == "zset":
            yield ("ZINCRBY", "large", 1000, name)
        else:
            yield ("SREM", "large", name)
            yield ("SADD", "large", name)


def ask(port: int, role: str, kind: str, elements: int, ready, stop, longest_s):
    with Client(port, 120) as client:
        ready.wait()
        for command in commands(role, kind, elements):
            began = time.perf_counter()
            client.call(*command)
            longest_s.value = max(longest_s.value, time.perf_counter() - began)
            if stop.value:
                return
            # Leaves the processors to the server.
            time.sleep(0.0005)


def longest_waits_ms(server: Server, kind: str, elements: int, action) -> tuple:
    """The longest waits of the reader and the writer during `action`, and the seconds that it took."""
    context = multiprocessing.get_context("fork")
    ready, stop = context.Barrier(3), context.RawValue("b", 0)
    longest = {role: context.RawValue("d", 0.0) for role in ("reader", "writer")}
    clients = [
        context.Process(target=ask, args=(server.port, role, kind, elements, ready, stop, value), daemon=True)
        for role, value in longest.items()
    ]
    for client in clients:
        client.start()
    ready.wait(30)
    began = time.perf_counter()
    action()
    took_s = time.perf_counter() - began
    stop.value = 1
    for client in clients:
        client.join()
        assert client.exitcode == 0, "a client failed"
    return [value.value * 1000 for value in longest.values()], took_s


def measure(kind: str, elements: int) -> str:
    with tempfile.TemporaryDirectory() as directory:
        server = Server("kvorum", directory, SETTINGS, "hash").start()
        try:
            fill(server, kind, elements)
            quiet, _ = longest_waits_ms(server, kind, elements, lambda: time.sleep(QUIET_S))
            during, took_s = longest_waits_ms(server, kind, elements, lambda: server.call("DEBUG", "RELOAD", timeout_s=120))
        finally:
            server.kill()
    return f"| {kind} | {took_s:.1f} | {quiet[0]:.1f} | {during[0]:.1f} | {quiet[1]:.1f} | {during[1]:.1f} |"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--elements", type=int, default=10_000_000, help=f"a multiple of {BATCH}")
    parser.add_argument("--only", default=",".join(KINDS), help="kinds of values, with commas between them")
    parser.add_argument("--output", type=Path)
    options = parser.parse_args()
    host = machine()
    lines = [
        "# Snapshots of a very large value",
        "",
        f"Made by `benches/values/run.py` on {host['date']}: {host['cpu']}, {host['cores']} cores.",
        f"One shard holds one value of {options.elements:,} elements. A reader asks for another key, and a writer changes the value.",
        "The figures are their longest waits, in milliseconds. The writer's waits include the sync of the log.",
        "",
        "| value | snapshot, s | reader, no snapshot | reader, snapshot | writer, no snapshot | writer, snapshot |",
        "|---|---:|---:|---:|---:|---:|",
    ]
    print("\n".join(lines), flush=True)
    for kind in options.only.split(","):
        lines.append(measure(kind, options.elements))
        print(lines[-1], flush=True)
    if options.output:
        options.output.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
