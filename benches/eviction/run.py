#!/usr/bin/env python3
"""Hit ratio of a cache beside redis-server: a client reads keys, and writes those that it misses.

    benches/eviction/run.py [--equal memory|keys|maxmemory] [--keys N] [--value-bytes N] [--policies LIST]

Both servers get the same requests at the same time, since their access clocks count time. kvorum gets room for about `--keys`
keys. `--equal` says what redis-server gets:

    memory      as much `used_memory` above its empty process as kvorum has above its own
    keys        room for as many keys, which compares the choice of victims alone
    maxmemory   the same setting, of which an empty kvorum uses more
"""

import argparse
import itertools
import random
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent.parent / "scripts"))
from harness import Server, info, require  # noqa: E402

BATCH = 200
# Keys that exist, and requests, for each key that fits.
UNIVERSE, REQUESTS = 10, 6
SKEW = 0.9
MIB = 1 << 20


def trace(keys: int, scans: bool) -> list:
    """Keys by Zipf's law. With `scans`, every third stretch reads keys that never come again, half as many as fit."""
    weights = list(itertools.accumulate(rank**-SKEW for rank in range(1, UNIVERSE * keys + 1)))
    ranks = random.Random(1).choices(range(len(weights)), cum_weights=weights, k=REQUESTS * keys)
    is_scan = lambda at: scans and at // (keys // 2) % 3 == 1  # noqa: E731
    return [b"new:%012d" % at if is_scan(at) else b"key:%012d" % rank for at, rank in enumerate(ranks)]


def used(client) -> int:
    return int(info(client, "memory")["used_memory"])


def write(client, keys, value: bytes):
    client.call("MSET", *(part for key in keys for part in (key, value)))


def measure(options, policy: str, requests: list, directory: Path) -> str:
    value = b"v" * options.value_bytes
    settings = {"appendonly": "no", "save": "", "maxmemory-policy": policy}
    with Server("kvorum", directory / "k", settings) as kvorum, Server("redis", directory / "r", settings) as redis:
        clients = ours, theirs = kvorum.client(), redis.client()
        empty = [used(client) for client in clients]
        write(ours, [b"old:%012d" % 0], value)
        data_bytes = options.keys * ours.call("MEMORY", "USAGE", b"old:%012d" % 0)
        limit = data_bytes + min(data_bytes, empty[0])
        ours.call("CONFIG", "SET", "maxmemory", limit)
        # Both begin full.
        for at, client in itertools.product(range(0, options.keys, BATCH), clients):
            write(client, (b"old:%012d" % number for number in range(at, at + BATCH)), value)
        time.sleep(1)
        hits, grown, counted = [0, 0], [0, 0], 0
        key_bytes = (used(theirs) - empty[1]) / theirs.call("DBSIZE")
        for number, at in enumerate(range(0, len(requests), BATCH)):
            if number % 20 == 0:
                grown = [used(client) - before for client, before in zip(clients, empty)]
                by_keys = used(theirs) + int((ours.call("DBSIZE") - theirs.call("DBSIZE")) * key_bytes)
                limits = {"memory": empty[1] + grown[0], "keys": by_keys, "maxmemory": limit}
                theirs.call("CONFIG", "SET", "maxmemory", limits[options.equal])
            keys, counts = requests[at : at + BATCH], at >= len(requests) // 2
            counted += counts * len(keys)
            request = ours.encode(["MGET", *keys])
            for client in clients:
                client.send(request)
            for side, client in enumerate(clients):
                if missed := [key for key, found in zip(keys, client.read()) if found is None]:
                    write(client, missed, value)
                hits[side] += counts * (len(keys) - len(missed))
        sides = zip(hits, clients, grown)
        return " | ".join(f"{hit / counted:.1%}, {it.call('DBSIZE')} keys, {size / MIB:.1f} MiB" for hit, it, size in sides)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--equal", choices=["memory", "keys", "maxmemory"], default="memory")
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--value-bytes", type=int, default=64)
    parser.add_argument("--policies", default="allkeys-lru,allkeys-lfu")
    options = parser.parse_args()
    require("redis-server")
    print("| trace | policy | kvorum | redis-server |\n|---|---|---|---|")
    for name, scans in (("Zipf", False), ("Zipf with scans", True)):
        requests = trace(options.keys, scans)
        for policy in options.policies.split(","):
            with tempfile.TemporaryDirectory(prefix="kvorum-hit-ratio-") as directory:
                print(f"| {name} | {policy} | {measure(options, policy, requests, Path(directory))} |", flush=True)


if __name__ == "__main__":
    main()
