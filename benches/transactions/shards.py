#!/usr/bin/env python3
"""Prints what eight shards cost a program that is written for one server: the order of pipelines, and a script's calls."""

import argparse
import select
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
from builds import build_name
from harness import Client, Server, cache_dir, leader_ports, machine, wait_until

from compare import workload
from compare.contenders import Bench, Contender

KEYS = 100_000
REQUESTS = {"SET": 200_000, "GET": 400_000}
CALLS = 200_000
JOBS = 1000
SCRIPT = f"for n = 1, {CALLS // 2} do redis.call('HSET', 'job:' .. n, 'n', n) redis.call('HGET', 'job:' .. n, 'n') end"


def pipelines(cluster: Contender, leaders: str, rounds: int) -> None:
    for command, requests in REQUESTS.items():
        runs = []
        for value in ["yes", "no"] * rounds:
            cluster.servers[0].call("CONFIG", "SET", "ordered-pipelines", value)
            runs.append(workload.timed(cluster, command, 16, requests, KEYS))
        both = runs[::2], runs[1::2]
        ratio = median(one.rate / other.rate for one, other in zip(*both, strict=True))
        cells = [
            "; ".join(f"{median(getattr(run, name) for run in each):,.{digits}f}" for each in both)
            for name, digits in [("rate", 0), ("cpu_us", 1), ("p99_ms", 1)]
        ]
        print(f"| {command} | {leaders} | {ratio:.2f} | {' | '.join(cells)} |", flush=True)


def cpu_us_per_call(nodes: list[Server]) -> float:
    before = sum(node.cpu_seconds() for node in nodes)
    nodes[0].call("EVAL", SCRIPT, 0)
    # Followers execute it after the reply.
    time.sleep(1)
    return float(sum(node.cpu_seconds() for node in nodes) - before) / CALLS * 1e6


def cpu_us_per_job(nodes: list[Server], wanted: int) -> float:
    """Thirty idle workers wait for three queues, and all jobs come through one of those."""
    queues = ["queue:critical", "queue:low"]
    queues.insert(wanted, "queue:default")
    pop = Client.encode(["BRPOP", *queues, 0])
    with ExitStack() as stack, nodes[0].client() as producer:
        workers = {it.socket: it for it in (stack.enter_context(node.client()) for node in nodes * 10)}
        for worker in workers.values():
            worker.send(pop)
        time.sleep(1)
        before = sum(node.cpu_seconds() for node in nodes)
        for job in range(JOBS):
            producer.call("LPUSH", "queue:default", job)
            [ready] = select.select(workers, [], [], 30)[0]
            assert workers[ready].read() == [b"queue:default", b"%d" % job]
            workers[ready].send(pop)
        return float(sum(node.cpu_seconds() for node in nodes) - before) / JOBS * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    rounds = parser.parse_args().rounds
    print("# Pipelines and long scripts on eight shards\n")
    print("Written by `make bench-shards` for build {} on {date}, on {cores} cores of {cpu}.".format(build_name(), **machine()))
    print(f"Three nodes; medians of {rounds} alternating rounds. CPU is that of all nodes.\n")
    print("Fifty clients at one node send pipelines of 16 commands on random keys. Pairs are ordered; unordered.\n")
    print("| command | leaders | ratio | requests/s | CPU µs | p99 ms |\n|---|---|--:|--:|--:|--:|")
    bench = Bench(KEYS, rounds, 2, [16], directory=str(cache_dir()))
    with bench.stack:
        one, eight = (bench.cluster(shards).nodes for shards in (1, 8))
        eight[0].call("CONFIG", "SET", "cluster-balance", "off")
        cluster = Contender("kvorum", eight)
        pipelines(cluster, "on all nodes", rounds)
        jobs = [(cpu_us_per_job(eight, 0), cpu_us_per_job(eight, 1)) for _ in range(rounds)]
        eight[0].call("CONFIG", "SET", "cluster-balance", "auto", "cluster-balance-half-life", 2000)

        def leaders_have_followed() -> bool:
            workload.timed(cluster, "GET", 1, 5000, KEYS)
            return all(port == eight[0].port for _, _, port in leader_ports(eight[0]))

        wait_until("the leaders are where the clients are", leaders_have_followed, 120)
        pipelines(cluster, "on the clients' node", rounds)
        costs = [(cpu_us_per_call(one), cpu_us_per_call(eight)) for _ in range(rounds)]
    alone, sharded = map(median, zip(*costs, strict=True))
    print(f"\nIn a script of {CALLS:,} HSET and HGET calls, each takes {alone:.1f} µs of CPU on one shard and {sharded:.1f} µs on eight.")
    first, second = map(median, zip(*jobs, strict=True))
    print(f"\nWith 30 workers that wait for three queues, a job takes {first:.0f} µs of CPU in the first queue and {second:.0f} µs in the second.")


if __name__ == "__main__":
    main()
