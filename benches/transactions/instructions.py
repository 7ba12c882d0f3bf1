"""Counts the instructions of requests that use no transaction, on a standalone server under callgrind."""

import contextlib
import hashlib
import platform
import re
import shutil
import statistics
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from harness import HOST, Server, info, kvorum_binary, require
from measure import VALUE, Failed, Report, row, run

KEY, KEYS = "key:__rand_int__", 1000
SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])"
COMMANDS = {
    "GET": ["GET", KEY],
    "SET": ["SET", KEY, VALUE],
    "EVALSHA": ["EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), "1", KEY, VALUE],
}
# For each command and depth of the pipeline, the requests that stand for a second. Both builds get the same number.
REQUESTS = {"GET": {1: 2000, 16: 16_000}, "SET": {1: 1000, 16: 6400}, "EVALSHA": {1: 600, 16: 2400}}
# A timer reads the allocator's statistics. That work grows with time and not with requests, so it is not counted.
UNCOUNTED = ["--toggle-collect=_rjem_mallctl*", "--toggle-collect=*slab::idle_bytes", "--collect-atstart=yes"]
WITHIN_S = 60
# Valgrind needs many seconds of CPU to start a server.
START_WITHIN_S = 180


def under_callgrind(stack: contextlib.ExitStack, program: str) -> Server:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
    prefix = ["valgrind", "-q", "--tool=callgrind", *UNCOUNTED, f"--callgrind-out-file={directory / 'callgrind'}"]
    if platform.machine() == "x86_64":
        prefix = [sys.executable, str(Path(__file__).with_name("without_auxv.py")), *prefix]
    server = Server("kvorum", directory / "data", prefix=prefix)
    server.program = program
    # Not SIGKILL, after which valgrind leaves its pipes behind.
    stack.callback(server.stop)
    return server


def start(server: Server) -> Server:
    """Starts the server, and gives it all keys and the script."""
    server.start(START_WITHIN_S)
    server.call("MSET", *(part for key in range(KEYS) for part in (f"key:{key:012}", VALUE)))
    server.call("SCRIPT", "LOAD", SCRIPT)
    return server


def field(server: Server, section: str, name: str) -> int:
    with server.client() as client:
        return int(info(client, section)[name])


def errors(server: Server) -> int:
    return field(server, "stats", "total_error_replies")


def count(command: list[str], pipeline: int, requests: int, server: Server) -> float:
    """Instructions of all threads for each request."""
    known_errors, pid = errors(server), field(server, "server", "process_id")
    run(["callgrind_control", "--zero", pid], WITHIN_S)
    options = ["-h", HOST, "-p", server.port, "-q", "-c", 1, "-r", KEYS, "-P", pipeline, "-n", requests]
    run(["redis-benchmark", *options, *command], WITHIN_S)
    run(["callgrind_control", "--dump", pid], WITHIN_S)
    if errors(server) != known_errors:
        raise Failed(f"{command[0]} got error replies")
    dumps = list(server.directory.parent.glob("callgrind.*"))
    total = re.search(rb"^(?:summary|totals): (\d+)", dumps[0].read_bytes(), re.M) if len(dumps) == 1 else None
    if total is None:
        raise Failed("callgrind wrote no count")
    dumps[0].unlink()
    return int(total[1]) / requests


def instructions(report: Report) -> None:
    """Timers add a little for as long as a count takes; the spread between rounds shows how much that matters."""
    missing = [program for program in ("valgrind", "callgrind_control") if shutil.which(program) is None]
    if missing or report.before is None:
        reason = f"{missing[0]} is not installed" if missing else "no earlier build was given with --before"
        print(f"SKIPPED instructions: {reason}", file=sys.stderr)
        report.targets.append(row("instructions of GET, SET and EVALSHA", reason, "at most +1.0%", "**SKIPPED**"))
        return
    require("redis-benchmark")
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        programs = [str(Path(program).resolve()) for program in (report.before, kvorum_binary())]
        servers = list(pool.map(start, [under_callgrind(stack, program) for program in programs]))
        for name, command in COMMANDS.items():
            for pipeline, each_second in REQUESTS[name].items():
                requests = pipeline * max(1, round(each_second * report.seconds / pipeline))
                count_on = partial(count, command, pipeline, requests)
                rounds = [list(pool.map(count_on, servers)) for _ in range(report.rounds)]
                counts = list(zip(*rounds, strict=True))
                before, now = map(statistics.median, counts)
                spread = max(max(of_server) / min(of_server) for of_server in counts) - 1
                spread_cell = f"{spread:.1%}" if report.rounds > 1 else "unknown"
                report.counts.append(row(name, str(pipeline), f"{before:,.0f}", f"{now:,.0f}", spread_cell))
                print(report.counts[-1], file=sys.stderr)
                report.at_most(f"instructions of {name}, pipeline {pipeline}", now / before - 1, 0.01, "{:+.1%}")
