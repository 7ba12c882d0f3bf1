#!/usr/bin/env python3
"""Scripts, transactions, PUBLISH and tracking beside redis-server. Prints Markdown.

    benches/features/run.py [--only EVAL,FCALL] [--valkey PROGRAM] [--earlier PROGRAM]
"""

import argparse
import contextlib
import hashlib
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from harness import Client, Server, machine, require, target_dir  # noqa: E402

CONNECTIONS = 50
VALUE = "x" * 64
# The load puts random digits in the place of the marks.
KEY, KEYS = "key:?????", 100_000
WRITES = "redis.call('SET', KEYS[1], ARGV[1])\nreturn redis.call('GET', KEYS[1])"
READS = "local value = redis.call('GET', KEYS[1])\nreturn #value"
LIBRARY = f"#!lua name=bench\nredis.register_function('writes', function(KEYS, ARGV) {WRITES} end)"
SET, GET, PUBLISH = ("SET", KEY, VALUE), ("GET", KEY), ("PUBLISH", "channel", VALUE)


def case(*request, greeting=(), subscribers=0) -> list:
    """The last arguments of examples/load.rs."""
    return [str(subscribers), *(b"".join(map(Client.encode, commands)) for commands in (greeting, request))]


CASES = {
    "EVAL": case(("EVAL", WRITES, 1, KEY, VALUE)),
    "EVAL that only reads": case(("EVAL", READS, 1, KEY)),
    "EVALSHA": case(("EVALSHA", hashlib.sha1(WRITES.encode()).hexdigest(), 1, KEY, VALUE), greeting=[("SCRIPT", "LOAD", WRITES)]),
    "FCALL": case(("FCALL", "writes", 1, KEY, VALUE), greeting=[("FUNCTION", "LOAD", "REPLACE", LIBRARY)]),
    "MULTI of five": case(("MULTI",), SET, GET, SET, GET, SET, ("EXEC",)),
    "PUBLISH to 1": case(PUBLISH, subscribers=1),
    "PUBLISH to 100": case(PUBLISH, subscribers=100),
    "PUBLISH to 1000": case(PUBLISH, subscribers=1000),
    "GET with tracking": case(GET, greeting=[("HELLO", 3), ("CLIENT", "TRACKING", "ON")]),
    "GET": case(GET),
    "SET": case(SET),
}
FILL = Client.encode(["MSET", *(part for key in range(KEYS) for part in (f"key:{key:05}", VALUE))])


@contextlib.contextmanager
def started(kind: str, program, settings: dict):
    """A server that closes no subscriber."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
        server = Server(kind, directory, settings)
        server.program = program
        with server, server.client() as client:
            client.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 0 0")
            yield server


def measure(server: Server, arguments: list) -> tuple:
    """Requests a second, the server's microseconds of CPU for each, and p99 in milliseconds."""
    # Writing all keys also makes a server forget the clients that tracked them in the round before.
    with server.client() as client:
        client.send(FILL)
        assert client.read() == "OK"
    cpu = server.cpu_seconds()
    load = [target_dir() / "release/examples/load", str(server.port), str(CONNECTIONS), *arguments]
    requests, rate, _, p99_ms = map(float, subprocess.check_output(load, timeout=300).split())
    return rate, (server.cpu_seconds() - cpu) * 1e6 / requests, p99_ms


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", default=",".join(CASES))
    parser.add_argument("--pipelines", default="1,16")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", default="0.4", help="of each measurement")
    parser.add_argument("--valkey", help="a valkey-server to measure too")
    parser.add_argument("--earlier", help="another build of kvorum to measure too")
    options = parser.parse_args()
    require("redis-server")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    servers = {"kvorum": ("kvorum", None, {"appendfsync": "everysec"}), "redis": ("redis", None, {})}
    servers["redis with AOF"] = ("redis", None, {"appendonly": "yes", "appendfsync": "everysec", "auto-aof-rewrite-percentage": 0})
    if options.valkey:
        servers["valkey"] = ("redis", options.valkey, {})
    if options.earlier:
        servers["earlier"] = ("kvorum", options.earlier, {"appendfsync": "everysec"})

    print("# Scripts, transactions, pub/sub and tracking\n")
    print("Made by `make bench-features`. {date}, {cores} cores of {cpu}, Linux {kernel}.".format(**machine()))
    print(f"{CONNECTIONS} connections, {KEYS:,} keys of {len(VALUE)} bytes, medians of {options.rounds} rounds. kvorum writes its log with")
    print("`appendfsync everysec`, as does Redis with AOF; the others keep nothing. A message counts when all subscribers have it.")
    print("For requests that only read, the two Redis servers do the same work: their difference shows the noise.")
    print(f"CPU time and p99 are those of {' / '.join(servers)}.\n")
    heads = ["request", "pipeline", "kvorum, 1/s", *(f"× {name}" for name in list(servers)[1:]), "server CPU µs", "p99 ms"]
    print(f"| {' | '.join(heads)} |\n|---|" + "--:|" * (len(heads) - 1))
    for name in options.only.split(","):
        for pipeline in options.pipelines.split(","):
            arguments = [pipeline, options.seconds, *CASES[name]]
            # Many short rounds in turn: the speed of a shared machine changes from second to second.
            with contextlib.ExitStack() as stack:
                running = [stack.enter_context(started(*server)) for server in servers.values()]
                rounds = [[measure(server, arguments) for server in running] for _ in range(options.rounds)]
            (ours, *theirs), *others = zip(*(map(statistics.median, zip(*of_server)) for of_server in zip(*rounds)))
            cells = [name, pipeline, f"{ours:,.0f}", *(f"{ours / rate:.2f}" for rate in theirs)]
            cells += [" / ".join(f"{figure:.2f}" for figure in figures) for figures in others]
            print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
