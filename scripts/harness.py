"""What the test and benchmark tools share: where things are, a server process, a small client.

A *server* is a command line and nothing else, so every tool runs as well against Debian's
redis-server as against kvorum: that is how the tools themselves are tested, and how a comparison is
made. Both servers take Redis's setting names as `--name value`.

Standard library only. Nothing here talks to any address outside 127.0.0.0/8.
"""

import argparse
import fcntl
import json
import os
import platform
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager, suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
ENGINES = ("hash", "lsm", "btree")
HOST = "127.0.0.1"
# The exit code of `kvorum cluster status` for a cluster that is not healthy.
NOT_HEALTHY = 3
# The exit code of a test program that cannot run on this machine, as in Automake. pytest reports it as a skip.
CANNOT_RUN = 77


class Violation(AssertionError):
    """Data was lost or wrong. A timeout or a failed start is no violation, and does not count as finding a planted bug."""


def skip(reason: str) -> None:
    """Ends the current pytest case, or else this test program, as skipped."""
    if pytest := sys.modules.get("pytest"):
        pytest.skip(reason)
    print(f"SKIPPED {reason}", flush=True)
    raise SystemExit(CANNOT_RUN)


def refuse_in_quick_suite(needed: str) -> None:
    """The result of `make test` must not depend on the peers and client libraries that a machine has."""
    assert os.environ.get("KVORUM_SUITE") != "quick", f"this case needs {needed}: mark it `peer`"


def part_of(checks):
    """The argparse type of `--only`: a part of the name of one of these checks, which are functions or names."""
    names = [getattr(check, "__name__", check) for check in checks]

    def checked(part: str) -> str:
        if not any(part in name for name in names):
            raise argparse.ArgumentTypeError(f"{part!r} matches no check; there are: {', '.join(names)}")
        return part

    return checked


@contextmanager
def alone(name: str):
    """Keeps other processes from doing the same meanwhile: lists of tests run side by side, and what one of them has fetched is there
    for the other."""
    with open(cache_dir() / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def cache_dir() -> Path:
    """kvorum's cache directory: everything that may be thrown away and made again."""
    base = os.environ.get("XDG_CACHE_HOME") or os.path.join(os.path.expanduser("~"), ".cache")
    path = Path(base) / "kvorum"
    path.mkdir(parents=True, exist_ok=True)
    return path


def target_dir() -> Path:
    """Cargo's target directory, as the Makefile sets it."""
    return Path(os.environ.get("CARGO_TARGET_DIR") or cache_dir() / "target")


def kvorum_binary() -> str:
    """The program under test: `$KVORUM_BIN`, or the release build."""
    named = os.environ.get("KVORUM_BIN")
    path = Path(named) if named else target_dir() / "release" / "kvorum"
    if not path.is_file():
        raise SystemExit(f"no kvorum program at {path}: run `make build`, or name one in KVORUM_BIN")
    return str(path)


def debug_binary() -> Path:
    """The server that `scripts/cargo-tests` builds. Only it has debug assertions, which DEBUG PLANT needs."""
    return target_dir() / "tests" / "release" / "kvorum"


def use_debug_build() -> None:
    """Builds `debug_binary` and makes it the program under test, unless `$KVORUM_BIN` names one."""
    if "KVORUM_BIN" not in os.environ:
        with alone("build-tests"):
            subprocess.run(["scripts/cargo-tests", "build", "--release", "--locked", "--bin", "kvorum"], cwd=ROOT, check=True)
        os.environ["KVORUM_BIN"] = str(debug_binary())


# Below the ports that the kernel gives to outgoing connections: one of those could take the port of a server
# that is not up yet, or that was killed and comes back. The same holds for a node's default bus and member ports, which are
# 10,000 and 20,000 higher. Left out are the ports of `make run` and `make run-cluster`, and those that browsers refuse.
PORTS = sorted(set(range(2_768, 12_768)) - {3659, 4045, 4190, 5060, 5061, *range(6000, 7010), 10080})
ports_given = set()
# A byte for each port, locked by the process that was given it: a server's port is its own while it is down.
port_locks = open(Path(tempfile.gettempdir()) / f"kvorum-ports-{os.getuid()}", "ab")


def free_port() -> int:
    """A TCP port that nothing uses now, and that no running test was given."""
    for port in random.SystemRandom().sample(PORTS, 1000):
        # A process is not kept out by its own locks.
        if port in ports_given:
            continue
        ports_given.add(port)
        try:
            fcntl.lockf(port_locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        except OSError:
            continue
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        return port
    raise RuntimeError(f"no free port between {PORTS[0]} and {PORTS[-1]}")


# Whatever a test started and has to end.
started = []


def start_process(*args, **options) -> subprocess.Popen:
    """Starts a process that is killed when this one is told to end; with `start_new_session`, its group is."""
    process = subprocess.Popen(*args, **options)
    started.append((process, options.get("start_new_session", False)))
    return process


def end_all(number, _frame):
    """Ends with everything that was started: nobody else would."""
    for process, has_group in started:
        if process.poll() is None:
            (os.killpg if has_group else os.kill)(process.pid, signal.SIGKILL)
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)


signal.signal(signal.SIGTERM, end_all)


def side_by_side(commands: dict, jobs: int, within_s: float):
    """Runs named commands, so many at a time. Yields name, success, output and seconds of each when it ends."""

    def run(name):
        begun = time.monotonic()
        with tempfile.TemporaryFile("w+") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            process = start_process(list(map(str, commands[name])), start_new_session=True, **streams)
            try:
                process.wait(within_s)
                remark = ""
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                remark = f"killed after {within_s:.0f} s"
            output.seek(0)
            return name, process.wait() == 0, (output.read() + remark).rstrip(), time.monotonic() - begun

    pool = ThreadPoolExecutor(jobs)
    try:
        for future in as_completed([pool.submit(run, name) for name in commands]):
            yield future.result()
    finally:
        pool.shutdown(cancel_futures=True)


def wait_until(what: str, condition, within_s: float = 60.0):
    """Returns the first true value of `condition()`. A server that does not answer it is asked again."""
    deadline, problem = time.monotonic() + within_s, ""
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
            problem = ""
        except (OSError, Disconnected, ReplyError) as error:
            problem = f" ({error!r})"
        time.sleep(0.1)
    raise AssertionError(f"not within {within_s:.0f} s: {what}{problem}")


class ReplyError(Exception):
    """An error reply."""


class Disconnected(Exception):
    """The connection ended before the reply was complete."""


class Client:
    """A blocking RESP2/RESP3 connection that keeps no state but its socket and buffer."""

    def __init__(self, port: int, timeout_s: float = 30.0, host: str = HOST):
        self.socket = socket.create_connection((host, port), timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = bytearray()
        self.at = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Closes the connection."""
        self.socket.close()

    @staticmethod
    def encode(args) -> bytes:
        """One request as a multibulk."""
        parts = [b"*%d\r\n" % len(args)]
        for arg in args:
            if not isinstance(arg, bytes):
                arg = str(arg).encode()
            parts.append(b"$%d\r\n%b\r\n" % (len(arg), arg))
        return b"".join(parts)

    def call(self, *args):
        """Sends one command; returns its reply, or raises [ReplyError]."""
        reply = self.pipeline([args])[0]
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def pipeline(self, commands) -> list:
        """Sends commands in one write and returns their replies; an error reply is an item."""
        self.send(b"".join(map(self.encode, commands)))
        return [self.read() for _ in commands]

    def send(self, data: bytes):
        """Sends bytes as they are."""
        try:
            self.socket.sendall(data)
        except OSError as error:
            raise Disconnected(str(error)) from error

    def _fill(self):
        if self.at > 1 << 16:
            del self.buffer[: self.at]
            self.at = 0
        try:
            data = self.socket.recv(1 << 16)
        except socket.timeout:
            raise
        except OSError as error:
            raise Disconnected(str(error)) from error
        if not data:
            raise Disconnected("end of stream")
        self.buffer += data

    def _line(self) -> bytes:
        while True:
            end = self.buffer.find(b"\r\n", self.at)
            if end >= 0:
                line = bytes(self.buffer[self.at : end])
                self.at = end + 2
                return line
            self._fill()

    def read(self):
        """Reads one reply."""
        line = self._line()
        kind, rest = line[:1], line[1:]
        if kind == b"+":
            return rest.decode()
        if kind == b"-":
            return ReplyError(rest.decode(errors="replace"))
        if kind == b":":
            return int(rest)
        if kind in b"$=!":
            length = int(rest)
            if length < 0:
                return None
            while len(self.buffer) - self.at < length + 2:
                self._fill()
            value = bytes(self.buffer[self.at : self.at + length])
            self.at += length + 2
            return ReplyError(value.decode(errors="replace")) if kind == b"!" else value
        if kind in b"*~>":
            return None if int(rest) < 0 else [self.read() for _ in range(int(rest))]
        if kind == b"%":
            return {_hashable(self.read()): self.read() for _ in range(int(rest))}
        if kind == b"_":
            return None
        if kind == b"#":
            return rest == b"t"
        if kind == b",":
            return float(rest)
        if kind == b"(":
            return int(rest)
        raise Disconnected(f"no reply begins with {line[:40]!r}")


def _hashable(value):
    return tuple(value) if isinstance(value, list) else value


def info(client: Client, section: str = "everything") -> dict:
    """INFO as a dictionary of strings."""
    text = client.call("INFO", section).decode()
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def raft_shards(node) -> list:
    """Each Raft group that owns slots, as a dictionary. `node` is a server or a client."""
    try:
        shards = node.call("CLUSTER", "SHARDS", "RAFT")
    except ReplyError:
        # The last release has no other form.
        shards = node.call("CLUSTER", "SHARDS")

    def fields(flat) -> dict:
        return flat if isinstance(flat, dict) else dict(zip(flat[::2], flat[1::2]))

    return [
        {"ranges": list(zip(it[b"slots"][::2], it[b"slots"][1::2])), "nodes": list(map(fields, it[b"nodes"]))}
        for it in map(fields, shards)
    ]


def leader_ports(node) -> list:
    """(first slot, last slot, client port of the leader), in order. CLUSTER SLOTS has the member ports instead."""
    return sorted((*slots, it["nodes"][0].get(b"port")) for it in raft_shards(node) for slots in it["ranges"])


class Server:
    """A server process on a free loopback port.

    `kind` is "kvorum", "redis" (the machine's own), "redis8" or "valkey"; `settings` are Redis's settings by name.
    `prefix` is a command that ends by executing the one that follows it.
    """

    def __init__(self, kind: str, directory, settings=None, engine=None, port=None, prefix=()):
        self.kind = kind
        self.directory = Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.settings = dict(settings or {})
        self.engine = engine if kind == "kvorum" else None
        self.host = HOST
        self.port = port or free_port()
        self.prefix = list(prefix)
        # Another build than the one under test.
        self.program = None
        if kind != "kvorum":
            from peers import installed_redis, program

            self.program = str(installed_redis() if kind == "redis" else program(kind))
        self.process = None
        self.conditions = None

    def impose(self, **limits):
        """Sets fields of `conditions.Conditions`. The first call, even without any, must come before the server starts."""
        if self.conditions is None:
            from conditions import Conditions

            assert not self.alive, "a running server cannot be given conditions"
            self.conditions = Conditions.create()
        self.conditions.set(**limits)
        return self

    @property
    def name(self) -> str:
        """What reports call this server."""
        return f"kvorum {self.engine or 'default'}" if self.kind == "kvorum" else self.kind

    @property
    def address(self) -> str:
        """Where clients reach it."""
        return f"{self.host}:{self.port}"

    def command(self) -> list:
        """The command line."""
        if self.kind != "kvorum":
            line = [*self.prefix, self.program, "--bind", HOST, "--daemonize", "no"]
            defaults = {"save": ""}
        else:
            line = [*self.prefix, self.program or kvorum_binary(), "server"]
            defaults = {"default-engine": self.engine} if self.engine else {}
            if "PYTEST_CURRENT_TEST" in os.environ and "cluster-enabled" in self.settings and not self.program:
                # Other tests load the machine, and a node that is skipped as slow would fail a check of order.
                defaults["cluster-slow-node-ms"] = 1000
        for name, value in {"port": self.port, "dir": self.directory, **defaults, **self.settings}.items():
            line += [f"--{name}", str(value)]
        return line

    def launch(self):
        """Starts the process."""
        self.log_path = self.directory / "server.log"
        throttle = self.conditions.prefix() if self.conditions else []
        with open(self.log_path, "ab") as log:
            self.process = start_process(
                throttle + self.command(), cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def start(self, ready_within_s: float = 60.0):
        """Starts the process and waits until it answers PING."""
        self.launch()
        deadline = time.monotonic() + ready_within_s
        while time.monotonic() < deadline:
            if self.process.poll() is not None:
                raise RuntimeError(f"{self.name} ended with {self.process.returncode} at its start:\n{self.log_tail()}")
            try:
                with self.client(5) as client:
                    if client.call("PING") == "PONG":
                        return self
            except (OSError, Disconnected, ReplyError):
                pass
            time.sleep(0.005)
        self.kill()
        raise RuntimeError(f"{self.name} did not answer PING within {ready_within_s:.0f} s:\n{self.log_tail()}")

    def log_tail(self, lines: int = 30) -> str:
        """The end of what the server printed."""
        text = self.log_path.read_text(errors="replace") if self.log_path.exists() else ""
        return "\n".join(text.splitlines()[-lines:])

    @property
    def alive(self) -> bool:
        """Whether the process runs."""
        return self.process is not None and self.process.poll() is None

    def stop(self, within_s: float = 60.0) -> int:
        """Asks the process to end with SIGTERM, and kills it when it does not. Returns its status."""
        if self.alive:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(within_s)
            except subprocess.TimeoutExpired:
                self.kill()
                raise RuntimeError(f"{self.name} did not end within {within_s:.0f} s of SIGTERM:\n{self.log_tail()}")
        return self.process.returncode if self.process else 0

    def freeze(self):
        """Sends SIGSTOP, and waits until all threads have stopped. They run on until one of them has taken the signal."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def kill(self):
        """Kills the process."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.kill()

    def client(self, timeout_s: float = 30.0) -> Client:
        """A new connection."""
        return Client(self.port, timeout_s, self.host)

    def call(self, *args, timeout_s: float = 30.0):
        """One command on a connection of its own."""
        with self.client(timeout_s) as client:
            return client.call(*args)

    def cpu_seconds(self) -> float:
        """CPU time of all the process's threads since its start."""
        # Fields 14 and 15 of stat, counted after the parenthesised command name; see proc(5).
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self, field: str = "VmRSS") -> int:
        """Resident memory, or another field of the process's status: `RssAnon` leaves out mapped files."""
        for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
            if line.startswith(f"{field}:"):
                return int(line.split()[1]) * 1024
        return 0

    def disk_bytes(self, part: str = "") -> int:
        """Bytes on disk of everything in the server's directory, or in a part of it."""
        total = 0
        for folder, _, names in os.walk(self.directory / part):
            for name in names:
                with suppress(FileNotFoundError):
                    total += Path(folder, name).stat().st_blocks * 512
        return total


class Cluster:
    """Several nodes on free loopback ports, made one by `kvorum cluster create`."""

    def __init__(self, directory, nodes=3, shards=8, replicas=3, settings=None, engine=None):
        self.shards, self.replicas = shards, replicas
        self.nodes = []
        for number in range(1, nodes + 1):
            own = {"cluster-enabled": "yes", "cluster-port": free_port(), **(settings or {})}
            self.nodes.append(Server("kvorum", Path(directory) / f"node-{number}", own, engine))

    def impose(self, **limits):
        """`Server.impose` on every node. Round trips and bandwidth need a `network.Network`, made after the first call."""
        for node in self.nodes:
            node.impose(**limits)
        return self

    def addresses(self) -> list:
        """Where clients reach the nodes."""
        return [node.address for node in self.nodes]

    def cli(self, *args, within_s: float = 120.0) -> str:
        """Runs `kvorum cluster …` and returns what it prints; raises RuntimeError with its error."""
        command = [kvorum_binary(), "cluster", *map(str, args)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=within_s, stdin=subprocess.DEVNULL)
        if done.returncode != 0 and (args[0], done.returncode) != ("status", NOT_HEALTHY):
            raise RuntimeError(done.stderr.strip())
        return done.stdout

    def create(self, shards=None) -> str:
        """Makes the nodes one cluster."""
        count = str(shards or self.shards)
        return self.cli("create", "--nodes", ",".join(self.addresses()), "--shards", count, "--replicas", self.replicas)

    def status(self, node=None) -> dict:
        """What a node that runs says of the cluster."""
        node = node or next(node for node in self.nodes if node.alive)
        return json.loads(self.cli("status", "--node", node.address, "--json"))

    def _polled_status(self) -> dict:
        """Like `status`, but usually without starting a process."""
        node = next(node for node in self.nodes if node.alive)
        try:
            return json.loads(node.call("CLUSTER", "STATUS", "JSON", timeout_s=5))
        except (OSError, Disconnected, ReplyError):
            return self.status(node)

    def wait_healthy(self, within_s: float = 60.0, lag: int = 0) -> dict:
        """Waits until all nodes are up, every shard has a leader, and no replica is untrusted or lacks more than `lag` entries."""
        deadline, status = time.monotonic() + within_s, None
        while time.monotonic() < deadline:
            try:
                status = self._polled_status()
                up = all(node["up"] for node in status["nodes"])
                replicas = [replica["lag"] for shard in status["shards"] for replica in shard["replicas"]]
                led = all(shard["leader"] for shard in status["shards"])
                trusted = not any(replica["untrusted"] for shard in status["shards"] for replica in shard["replicas"])
                if up and led and trusted and all(behind is not None and behind <= lag for behind in replicas):
                    return status
            except (RuntimeError, StopIteration, subprocess.TimeoutExpired, KeyError):
                # A node that has just started does not know its cluster yet.
                pass
            time.sleep(0.1)
        raise RuntimeError(f"the cluster is not healthy after {within_s:.0f} s: {status}")

    def wait_leaders_at_home(self, lag: int = 0) -> dict:
        """Waits until each shard is led by its first replica, and all nodes know it. Any other leader hands over soon."""

        def look():
            status = self.wait_healthy(lag=lag)
            at_home = all(shard["leader"] == shard["replicas"][0]["node"] for shard in status["shards"])
            views = [{first: leader[1] for first, _, leader, *_ in node.call("CLUSTER", "SLOTS")} for node in self.nodes]
            return status["healthy"] and at_home and all(view == views[0] for view in views) and status

        return wait_until("leaders are where the layout has them", look)

    def total(self, section: str, field: str) -> int:
        """A number of INFO, summed over the nodes."""
        total = 0
        for node in self.nodes:
            with node.client() as client:
                total += int(info(client, section)[field])
        return total

    def wait_nobody_blocked(self):
        """Waits until the waits of clients that have left are called off. The limit has to stay below the five seconds after
        which a wait at another node ends by itself."""
        fields = ("blocked_clients", "total_blocking_keys")
        wait_until("nobody waits for a key", lambda: not any(self.total("clients", field) for field in fields), 3)

    def check_replicas(self, within_s: float = 30.0):
        """Replicas of a shard that have applied the same entry have the same data."""
        deadline = time.monotonic() + within_s
        while True:
            seen = {}
            for node in self.nodes:
                with node.client(max(30.0, within_s)) as client:
                    # A replica with a damaged file has no digest until it is rebuilt.
                    digests = wait_until("the digests", lambda: [client.call("DEBUG", "DIGEST", "REPLICAS")], within_s)
                    for shard, applied, digest in digests[0]:
                        seen.setdefault(shard, []).append((applied, digest))
            if all(len({applied for applied, _ in replicas}) == 1 for replicas in seen.values()):
                break
            if time.monotonic() > deadline:
                raise AssertionError(f"replicas do not come to the same entry: {seen}")
            time.sleep(0.2)
        for shard, replicas in seen.items():
            if len({digest for _, digest in replicas}) != 1:
                raise Violation(f"the replicas of shard {shard} differ: {replicas}")

    def start(self):
        """Starts all nodes and makes them one cluster."""
        for node in self.nodes:
            node.start()
        self.create()
        return self

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        for node in self.nodes:
            node.kill()


def machine() -> dict:
    """What a benchmark was run on."""
    model = next(
        (line.split(":", 1)[1].strip() for line in Path("/proc/cpuinfo").read_text().splitlines() if "model name" in line),
        platform.machine(),
    )
    memory_kib = int(Path("/proc/meminfo").read_text().split()[1])
    return {
        "cpu": model,
        "cores": os.cpu_count(),
        "memory_gib": round(memory_kib / (1 << 20)),
        "kernel": platform.release(),
        "date": time.strftime("%Y-%m-%d"),
    }


def require(*programs):
    """Ends with a clear message when a program is not installed."""
    missing = [program for program in programs if shutil.which(program) is None]
    if missing:
        raise SystemExit(f"not installed: {', '.join(missing)}; run `make setup`")
