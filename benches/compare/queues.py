"""The section that counts the jobs of real queues for each second of server CPU time."""

import os
import runpy
import subprocess
from functools import partial
from pathlib import Path
from statistics import median

from harness import ROOT, cache_dir, leader_ports

from compare.contenders import Bench, Contender
from compare.results import CLUSTER, HASH, REDIS, REDIS_AOF, Table
from compare.workload import WITHIN_S, Failed

JOBS = Path(__file__).with_name("jobs")
REPLICATED = "Valkey with two replicas"
# The program of each queue, and about how many jobs it runs in a second.
QUEUES = {"BullMQ": ("bullmq.cjs", 1500), "RQ": ("rq_jobs.py", 250), "Celery": ("celery_jobs.py", 500)}


def jobs_per_cpu_second(program: str, count: int, contender: Contender) -> float:
    libraries, place = runpy.run_path(str(ROOT / "tests/clients/libraries.py")), cache_dir() / "programs"
    python = libraries["install_python"](place / "python", libraries["PYTHON_PROGRAMS"])
    modules = libraries["install_node"](place / "node", libraries["NODE_PROGRAMS"])
    server = contender.servers[0]
    server.call("FLUSHALL")
    contender.settle()
    command = [python if program.endswith(".py") else "node", JOBS / program, str(server.port), str(count)]
    before, environment = contender.cpu_seconds(), os.environ | {"NODE_PATH": str(modules)}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=WITHIN_S, check=False)
    if ended.returncode:
        raise Failed(f"{program} on {contender.name}: {ended.stderr[-300:]}")
    return count / (contender.cpu_seconds() - before)


def measure(bench: Bench) -> Table:
    nodes, valkey = bench.cluster("auto").nodes, bench.replicated_valkey()
    valkey.name = REPLICATED
    ((_, _, leader),) = leader_ports(nodes[0])
    cluster = Contender(CLUSTER, sorted(nodes, key=lambda node: node.port != leader))
    contenders = [*map(bench.standalone, (REDIS, REDIS_AOF, HASH)), cluster, valkey]
    table: Table = {contender.name: {} for contender in contenders}
    for name, (program, rate) in QUEUES.items():
        run = partial(jobs_per_cpu_second, program, max(1, round(rate * bench.seconds)))
        rounds = [list(map(run, contenders)) for _ in range(bench.rounds)]
        for row, figures in zip(table.values(), zip(*rounds, strict=True), strict=True):
            row[name] = median(figures)
    return table
