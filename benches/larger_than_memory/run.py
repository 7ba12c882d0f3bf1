#!/usr/bin/env python3
"""Measures the disk engines beside Kvrocks with more data than memory, and writes RESULTS.md.

    make bench-large                                          1 GiB and 10 GiB of values in 1 GiB of memory: some hours
    make bench-large ARGS="--quick"                           1 GiB in 256 MiB, and one round of short parts
    make bench-large ARGS="--engines kvrocks,btree --limit-mib 256 --times 8 --seconds 10"
    make bench-large ARGS="--value-bytes 100,1024,16384 --before EARLIER_KVORUM"

Each size replaces its earlier results and leaves the others alone.

A server per engine runs in a control group with a memory limit, so that what it reads comes from the disk. Values
cannot be compressed and tell which key and which write they belong to: every reply is checked. Clients are processes
that share the machine's cores with the server. They are too slow to find the highest rates, so the `flood` parts use a
client in C, which checks only that a reply is no error or null. During every part, one more client reads a key that is in memory. A part's CPU time and written
bytes include the compactions that follow it.
"""

import argparse
import functools
import itertools
import mmap
import multiprocessing
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent), str(HERE.parent.parent / "scripts")]
import peers  # noqa: E402
import report  # noqa: E402
from builds import build_name  # noqa: E402
from compare import loads  # noqa: E402
from compare.contenders import Kvrocks  # noqa: E402
from harness import Client, Disconnected, ReplyError, Server, machine  # noqa: E402
from limit import MemoryLimit  # noqa: E402

MIB = 1 << 20
ENGINES = (report.PEER, "lsm", "btree")
# The length of all values. `main` sets it before it forks the workers.
VALUE_BYTES = 1024
# Random bytes that values are cut from, far more than a compressor looks at together.
NOISE = random.Random(1).randbytes(8 * MIB)
KEY = b"key:%012d"
OK = b"+OK\r\n"
LOAD_PIPELINE = 100
RANGE_KEYS = 100
PIPELINE = 16
PIPELINED_PARTS = ("setbit",)
TTL_MS = 2000
BITMAP_BITS = 100_000_000
# Connections of a flood, and readers of the disk that it is compared with.
FLOOD_CLIENTS = 50
# A hundredth of the keys get 56% of the requests, and a tenth 75%.
SKEW = 8
# The command, the pipeline and the skew of each flood.
FLOODS = {
    "flood-get": ("get", 1, 1),
    "flood-get-pipelined": ("get", PIPELINE, 1),
    "flood-get-skewed": ("get", PIPELINE, SKEW),
    "flood-set": ("set", 1, 1),
    "flood-set-pipelined": ("set", PIPELINE, 1),
    "flood-set-skewed": ("set", PIPELINE, SKEW),
    "flood-ttl": ("ttl", PIPELINE, 1),
}
# A prime, whose multiples visit all keys in a scattered order.
STRIDE = 2654435761
HOT_PAUSE_S = 0.001


def key(number: int) -> bytes:
    """The name of a key."""
    return KEY % number


def value(number: int, write: int) -> bytes:
    """What the `write`th SET of a key puts there."""
    head = b"%012d:%08d:" % (number, write)
    at = (number * 7919 + write * 104_729) % (len(NOISE) - VALUE_BYTES)
    return head + NOISE[at : at + VALUE_BYTES - len(head)]


@functools.cache
def noise_values(length: int) -> frozenset[bytes]:
    """As many values as the client in C takes. It ends a request at a zero byte."""
    return frozenset(NOISE[number * length :][:length].replace(b"\0", b"\1") for number in range(64))


def flood_values() -> frozenset[bytes]:
    return noise_values(VALUE_BYTES)


def check(number: int, found):
    """Ends the run unless `found` is a value that was once written to the key."""
    if found is None or (found not in flood_values() and found != value(number, int(found[13:21]))):
        raise SystemExit(f"{key(number).decode()} holds {found if found is None else found[:40]}")


class Worker:
    """One client process: writes only keys of its own, reads all."""

    def __init__(self, port: int, options, place: int):
        self.keys, self.seconds, self.engine = options.keys, options.seconds, options.engine
        self.place, self.workers = place, options.clients
        self.client = Client(port, timeout_s=120)
        self.random = random.Random(place)
        self.written = {}
        self.passes = 0

    def load(self) -> list:
        """Sets every key of this worker's share of the range, once; in order, as a bulk load comes."""
        return self.set_all(1)

    def overwrite(self) -> list:
        """Writes every key again, with the same value, in an order that differs each time."""
        self.passes += 1
        return self.set_all(pow(STRIDE, self.passes, self.keys))

    def set_all(self, stride: int) -> list:
        share = range(self.keys * self.place // self.workers, self.keys * (self.place + 1) // self.workers)
        # Encoding and parsing each command would take the clients more time than the server.
        template = b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%%b\r\n" % (len(key(0)), KEY, VALUE_BYTES)
        replies, latencies = self.client.socket.makefile("rb"), []
        for begin in range(share.start, share.stop, LOAD_PIPELINE):
            numbers = [number * stride % self.keys for number in range(begin, min(begin + LOAD_PIPELINE, share.stop))]
            requests = b"".join([template % (number, value(number, 0)) for number in numbers])
            begun = time.perf_counter()
            self.client.send(requests)
            if (found := replies.read(len(OK) * len(numbers))) != OK * len(numbers):
                raise SystemExit(f"SET answered {found.replace(OK, b'')!r}")
            latencies.append(time.perf_counter() - begun)
        return latencies

    def pipeline(self, commands: list, *expected) -> None:
        for reply in self.client.pipeline(commands):
            if reply not in expected:
                raise SystemExit(f"{commands[0][0]} answered {reply}")

    def next_write(self) -> tuple:
        number = self.random.randrange(self.keys // self.workers) * self.workers + self.place
        self.written[number] = self.written.get(number, 0) + 1
        return "SET", key(number), value(number, self.written[number])

    def setbit(self) -> list:
        def command():
            return "SETBIT", "bitmap", self.random.randrange(BITMAP_BITS), 1

        return self.timed(lambda: self.pipeline([command() for _ in range(PIPELINE)], 0, 1))

    def timed(self, act) -> list:
        """Latencies in seconds of acts one after the other."""
        latencies, end = [], time.perf_counter() + self.seconds
        begun = time.perf_counter()
        while begun < end:
            act()
            now = time.perf_counter()
            latencies.append(now - begun)
            begun = now
        return latencies

    def get(self) -> list:
        """GETs of keys chosen at random over all of them."""

        def act():
            number = self.random.randrange(self.keys)
            check(number, self.client.call("GET", key(number)))

        return self.timed(act)

    def set(self) -> list:
        """SETs of keys that are there, chosen at random."""
        return self.timed(lambda: self.client.call(*self.next_write()))

    def mixed(self) -> list:
        """Nine GETs to a SET."""
        latencies, end = [], time.perf_counter() + self.seconds
        while time.perf_counter() < end:
            number = self.random.randrange(self.keys // self.workers) * self.workers + self.place
            write = self.written.get(number, 0)
            begun = time.perf_counter()
            if self.random.random() < 0.1:
                self.client.call("SET", key(number), value(number, write + 1))
                self.written[number] = write + 1
            elif self.client.call("GET", key(number)) != value(number, write):
                raise SystemExit(f"{key(number).decode()} does not hold its last write")
            latencies.append(time.perf_counter() - begun)
        return latencies

    def keyrange(self) -> list:
        """A hundred keys in order with their values, from a random place."""

        def act():
            number = self.random.randrange(self.keys // RANGE_KEYS) * RANGE_KEYS
            if self.engine == report.PEER:
                _, names = self.client.call("SCAN", 0, "MATCH", key(number)[:-2] + b"*", "COUNT", RANGE_KEYS)
                values = self.client.call("MGET", *names)
            else:
                found = self.client.call("KEYRANGE", b"[" + key(number), "+", "LIMIT", RANGE_KEYS, "WITHVALUES")
                names, values = found[0::2], found[1::2]
            if names != [key(number + step) for step in range(RANGE_KEYS)]:
                raise SystemExit(f"KEYRANGE from {key(number)} answered {names[:3]} …")
            for step, one in enumerate(values):
                check(number + step, one)

        return self.timed(act)

    def verify(self) -> list:
        """Reads back what this worker wrote: each key must hold its last write."""
        for number, write in self.random.sample(sorted(self.written.items()), min(len(self.written), 2_000)):
            if self.client.call("GET", key(number)) != value(number, write):
                raise SystemExit(f"{key(number).decode()} lost write {write}")
        return []


def serve_worker(port: int, options, place: int, pipe):
    """The process of a worker: runs the parts it is told by name."""
    worker = Worker(port, options, place)
    while part := pipe.recv():
        try:
            pipe.send(getattr(worker, part)())
        except (SystemExit, OSError, Disconnected, ReplyError) as problem:
            pipe.send(problem)


class Workers:
    """All client processes."""

    def __init__(self, port: int, options):
        self.processes = []
        for place in range(options.clients):
            ours, theirs = multiprocessing.Pipe()
            process = multiprocessing.Process(target=serve_worker, args=(port, options, place, theirs), daemon=True)
            process.start()
            theirs.close()
            self.processes.append((process, ours))

    def run(self, part: str) -> tuple:
        """Runs one part in all of them; sorted latencies and the seconds it took."""
        begun = time.monotonic()
        for _, pipe in self.processes:
            pipe.send(part)
        replies = [pipe.recv() for _, pipe in self.processes]
        took = time.monotonic() - begun
        for reply in replies:
            if isinstance(reply, BaseException):
                raise SystemExit(f"{part}: {reply}")
        return sorted(latency for reply in replies for latency in reply), took

    def close(self):
        """Ends them."""
        for process, pipe in self.processes:
            pipe.send(None)
            process.join()


class MemoryWatch(threading.Thread):
    """The most memory the server is seen to use: resident in all, and not backed by files."""

    def __init__(self, server: Server):
        super().__init__(daemon=True)
        self.server, self.ended = server, threading.Event()
        self.resident = self.anonymous = 0

    def run(self):
        while not self.ended.wait(0.1):
            try:
                self.resident = max(self.resident, self.server.resident_bytes())
                self.anonymous = max(self.anonymous, self.server.resident_bytes("RssAnon"))
            except OSError:
                return  # It ended.

    def finish(self):
        """Ends the watch."""
        self.ended.set()
        self.join()


class HotClient(threading.Thread):
    """Reads one key again and again, with pauses. It needs no disk, so its latency is the delay that the others cause."""

    def __init__(self, server: Server):
        super().__init__(daemon=True)
        self.client, self.ended = server.client(timeout_s=120), threading.Event()
        self.latencies: list[float] = []
        self.client.call("GET", key(0))

    def run(self) -> None:
        while not self.ended.wait(HOT_PAUSE_S):
            begun = time.perf_counter()
            self.client.call("GET", key(0))
            self.latencies.append(time.perf_counter() - begun)

    def finish(self) -> list[float]:
        """Ends the client, and returns its sorted latencies."""
        self.ended.set()
        self.join()
        self.client.close()
        return sorted(self.latencies)


def flood(server: Server, options: argparse.Namespace, part: str) -> tuple[int, float, float]:
    """Runs the client in C. Returns the requests, the seconds, and the p99 of a pipeline in ms."""
    command, pipeline, skew = FLOODS[part]
    keys = 10**9 if command == "ttl" else options.keys
    requests = [Client.encode(("GET", "key:__rand_int__"))]
    if command != "get":
        name, expiry = ("ttl:__rand_int__", ("PX", TTL_MS)) if command == "ttl" else ("key:__rand_int__", ())
        requests = [Client.encode(("SET", name, each, *expiry)) for each in flood_values()]
    numbers = (server.port, FLOOD_CLIENTS, pipeline, options.seconds, keys, 0, skew)
    line = [str(loads.program()), *map(str, numbers)]
    done = subprocess.run(line, input=b"\0".join(requests), stdout=subprocess.PIPE, check=True, timeout=options.seconds + 300)
    count, took, _, p99_ms = map(float, done.stdout.split())
    return int(count), took, p99_ms


def settle(server: Server, most_s: float = 600) -> float:
    """Waits until the server has nothing to do, so that no part pays for the one before; the seconds it took."""
    begun = time.monotonic()
    while time.monotonic() - begun < most_s:
        cpu = server.cpu_seconds()
        time.sleep(1)
        if server.cpu_seconds() - cpu < 0.05:
            break
    return time.monotonic() - begun


def spent(server: Server) -> dict:
    """The server's CPU time, the bytes that it has read from the disk, and those that it has written to files."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{server.process.pid}/io").read_text().splitlines())
    return {
        "cpu_us": server.cpu_seconds() * 1e6,
        "read_bytes": int(counters["read_bytes"]),
        "written_bytes": int(counters["write_bytes"]),
    }


def one_round(server: Server, workers: Workers, options: argparse.Namespace, part: str) -> dict:
    hot, found = HotClient(server), {}
    hot.start()
    if part in FLOODS:
        count, took, found["p99_ms"] = flood(server, options, part)
    else:
        latencies, took = workers.run(part)
        count = options.keys if part in report.WHOLE_PARTS else len(latencies) * (PIPELINE if part in PIPELINED_PARTS else 1)
        found["p99_ms"] = latencies[len(latencies) * 99 // 100] * 1000
    hot_latencies = hot.finish()
    return found | {"count": count, "rate": count / took, "hot_p99_ms": hot_latencies[len(hot_latencies) * 99 // 100] * 1000}


def measure(server: Server, workers: Workers, options: argparse.Namespace, part: str) -> dict:
    """One part: the medians of its rounds, and what the server spent on each request until it was idle again."""
    before = spent(server)
    times = {"load": 1, "overwrite": options.overwrites}.get(part, options.rounds)
    rounds = [one_round(server, workers, options, part) for _ in range(times)]
    if part == "flood-ttl":
        time.sleep(TTL_MS / 1000)
    settle(server)
    count = sum(each.pop("count") for each in rounds)
    found = {name: median(each[name] for each in rounds) for name in rounds[0]}
    found |= {name: (total - before[name]) / count for name, total in spent(server).items()}
    print(f"  {part}: " + ", ".join(f"{name} {number:,.1f}" for name, number in found.items()), flush=True)
    return found


def read_randomly(path: Path, seed: int, begin: float, end: float) -> int:
    """Reads random pages of a file past the page cache between two times. Returns how many."""
    block, chosen, count = 4096, random.Random(seed), 0
    buffer, blocks = mmap.mmap(-1, block), path.stat().st_size // block
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECT)
    time.sleep(max(0, begin - time.monotonic()))
    while time.monotonic() < end:
        os.preadv(descriptor, [buffer], int(chosen.random() * blocks) * block)
        count += 1
    os.close(descriptor)
    return count


def disk_reads_a_second(folder: Path) -> float:
    """What the disk gives: random reads of 4 KiB. The readers are processes, because threads would wait for Python's lock."""
    path, seconds = folder / "probe", 3
    with open(path, "wb") as file:
        for _ in range(256 * MIB // len(NOISE)):
            file.write(NOISE)
        os.fsync(file.fileno())
    with multiprocessing.Pool(FLOOD_CLIENTS) as pool:
        begin = time.monotonic() + 0.5
        jobs = [(path, seed, begin, begin + seconds) for seed in range(FLOOD_CLIENTS)]
        counts = pool.starmap(read_randomly, jobs, chunksize=1)
    path.unlink()
    return sum(counts) / seconds


def peer_settings(limit_mib: int) -> dict[str, int]:
    """Kvrocks does not fit its caches to a memory limit. It has up to four memtables."""
    return {"rocksdb.block_cache_size": limit_mib // 4, "rocksdb.write_buffer_size": limit_mib // 32}


def one_engine(engine: str, options, folder: Path) -> dict:
    """Everything about one engine."""
    with MemoryLimit(options.limit_mib * MIB) as limit:
        print(f"==== {engine}: {options.keys:,} values of {VALUE_BYTES} bytes; {limit.describe()}", flush=True)
        if engine == report.PEER:
            changed = peer_settings(options.limit_mib)
            server = Kvrocks(engine, folder / engine, changed, prefix=limit.prefix())
        else:
            changed = {"appendonly": "yes", "appendfsync": "everysec", **dict(options.set)}
            server = Server("kvorum", folder / engine, changed, engine.removesuffix(report.BEFORE), prefix=limit.prefix())
            if engine.endswith(report.BEFORE):
                server.program = options.before
        options.engine = engine
        try:
            return {"limit": limit.describe(), "settings": changed, **run_engine(engine, options, server, limit)}
        except Exception as problem:
            problem.add_note(f"{limit.kills()} kills for memory\n{server.log_tail()}")
            raise
        finally:
            server.kill()


def run_engine(engine: str, options, server: Server, limit: MemoryLimit) -> dict:
    """Loads the data, runs the parts, restarts the server."""
    server.start()
    watch = MemoryWatch(server)
    watch.start()
    workers = Workers(server.port, options)
    found = {"parts": {"load": measure(server, workers, options, "load")}}
    found["loaded_disk"] = stored_bytes(server)
    parts = [it for it in report.PARTS if it in options.parts and it != "load" and (it != "keyrange" or server.engine != "lsm")]
    # The workers cannot verify the keys that a flood has written.
    for part in [*(it for it in parts if it not in FLOODS), "verify", *(it for it in parts if it in FLOODS)]:
        if part == "verify":
            workers.run(part)
        else:
            found["parts"][part] = measure(server, workers, options, part)
    workers.close()
    watch.finish()
    found |= {
        "resident": watch.resident,
        "anonymous": watch.anonymous,
        "engine_disk": stored_bytes(server),
    }
    server.call("DEL", "bitmap")
    found["restart_s"] = restart(server, options)
    found["kills"] = limit.kills()
    print("  " + ", ".join(f"{name} {number:,.1f}" for name, number in found.items() if name != "parts"), flush=True)
    return found


def stored_bytes(server: Server) -> int:
    """The engine's files, without the log."""
    if server.kind == report.PEER:
        return sum(path.stat().st_size for path in server.directory.glob("db/*.sst"))
    return server.disk_bytes(f"shard-1/{server.engine}")


def restart(server: Server, options) -> float:
    """Seconds from the start after a kill to the first answer, with everything there."""
    server.kill()
    begun = time.monotonic()
    server.start(ready_within_s=300)
    took = time.monotonic() - begun
    with server.client(timeout_s=120) as client:
        if server.kind == "kvorum" and client.call("DBSIZE") != options.keys:
            raise SystemExit(f"{client.call('DBSIZE')} keys of {options.keys} came back")
        for number in random.Random(2).sample(range(options.keys), 1000):
            check(number, client.call("GET", key(number)))
    return took


def main() -> int:
    global VALUE_BYTES
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--engines", type=lambda text: text.split(","), default=ENGINES)
    parser.add_argument("--limit-mib", type=int, default=1024, help="memory the server may use")
    parser.add_argument("--times", type=lambda text: [*map(float, text.split(","))], default=[1, 10], help="sizes, in limits")
    parser.add_argument("--value-bytes", type=lambda text: [*map(int, text.split(","))], default=[1024])
    parser.add_argument("--overwrites", type=int, default=2, help="of every key, before the other parts")
    parser.add_argument("--before", help="an earlier kvorum, whose lsm is measured too")
    parser.add_argument("--seconds", type=float, default=30.0, help="length of each round")
    parser.add_argument("--rounds", type=int, default=3, help="of each timed part")
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--parts", type=lambda text: text.split(","), default=tuple(report.PARTS))
    parser.add_argument("--set", type=lambda text: text.split("=", 1), action="append", default=[], help="setting=value")
    parser.add_argument("--dir", help="where the servers' directories are made")
    parser.add_argument("--no-report", action="store_true", help="print only")
    parser.add_argument("--quick", action="store_true", help="default to --limit-mib 256 --times 4 --seconds 4 --rounds 1")
    if parser.parse_args().quick:
        parser.set_defaults(limit_mib=256, times=[4], seconds=4.0, rounds=1)
    options = parser.parse_args()
    method = {name: getattr(options, name) for name in ("clients", "overwrites", "rounds", "seconds", "limit_mib")}
    method |= {"build": build_name(), "machine": machine(), "flood_clients": FLOOD_CLIENTS, "peer_version": peers.KVROCKS_VERSION}
    with tempfile.TemporaryDirectory(prefix="kvorum-large-", dir=options.dir) as folder:
        method["disk_reads"] = disk_reads_a_second(Path(folder))
    for VALUE_BYTES, times in itertools.product(options.value_bytes, options.times):
        options.keys = int(options.limit_mib * MIB * times) // VALUE_BYTES
        size = method | {"keys": options.keys, "value_bytes": VALUE_BYTES, "engines": {}}
        for engine in [*options.engines, *(["lsm" + report.BEFORE] if options.before else [])]:
            with tempfile.TemporaryDirectory(prefix="kvorum-large-", dir=options.dir) as folder:
                size["engines"][engine] = one_engine(engine, options, Path(folder))
        if not options.no_report:
            report.add(size, HERE)
            print(f"written: {HERE / 'RESULTS.md'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
