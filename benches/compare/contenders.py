"""Starts the servers that are compared, and accounts for their CPU time."""

import binascii
import itertools
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import peers
from harness import Cluster, Server, info, leader_ports, wait_until

from compare.results import BTREE, HASH, KVROCKS, LSM, REDIS, REDIS_AOF, VALKEY, VALKEY_AOF

EVERYSEC = {"appendonly": "yes", "appendfsync": "everysec"}
ALWAYS = {"appendonly": "yes", "appendfsync": "always"}
# A primary of the peers answers reads without asking its replicas.
LEASE = {"read-policy": "lease"}
ENGINE_OF = {HASH: "hash", LSM: "lsm", BTREE: "btree"}
PEER_OF = {VALKEY: "valkey", VALKEY_AOF: "valkey", REDIS: "redis8", REDIS_AOF: "redis8", KVROCKS: "kvrocks"}
NODES = 3
# A contender has finished its background work when each of its servers uses less than this share of a core.
QUIET_SHARE, QUIET_FOR_S, QUIET_WITHIN_S = 0.2, 0.02, 10


class Route(NamedTuple):
    """Where some of the clients connect, and the hash tag of their keys."""

    port: int
    tag: str


class Kvrocks(Server):
    """Kvrocks takes Redis's flags, but has no save points."""

    def command(self) -> list[str]:
        line = super().command()
        at = line.index("--save")
        return line[:at] + line[at + 2 :]


def slot_of(tag: str) -> int:
    return binascii.crc_hqx(tag.strip("{}").encode(), 0) % 16384


def cpu_seconds(server: Server) -> float:
    """CPU time of all threads, and of children that have ended, such as a rewrite of the append-only file."""
    assert server.process
    pid = server.process.pid
    # The clock that clock_getcpuclockid(3) returns. /proc counts in steps of 10 ms.
    own = time.clock_gettime(~pid << 3 | 2)
    # Fields 16 and 17, counted after the parenthesised command name; see proc(5).
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return own + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def cpu_seconds_of_others() -> float:
    """The machine's CPU time, less that of this process and of its children that have ended."""
    user, nice, system = map(int, Path("/proc/stat").read_text().split()[1:4])
    return (user + nice + system) / os.sysconf("SC_CLK_TCK") - sum(os.times()[:4])


def field_of(server: Server, section: str, name: str) -> str:
    with server.client() as client:
        return info(client, section).get(name, "")


@dataclass
class Contender:
    """One server, or several that replicate. Clients connect to the first unless they are cluster-aware."""

    name: str
    servers: list[Server]
    tags: list[str] = field(default_factory=lambda: [""])
    is_cluster_aware: bool = False
    # It gets so many times the usual number of clients.
    load: int = 1

    def routes(self) -> list[Route]:
        if not self.is_cluster_aware:
            return [Route(self.servers[0].port, tag) for tag in self.tags]
        leaders = leader_ports(self.servers[0])
        return [Route(port, tag) for tag in self.tags for first, last, port in leaders if first <= slot_of(tag) <= last]

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.servers))

    def settle(self) -> None:
        """Waits for compactions, snapshots and rewrites, which would otherwise slow the next contender down."""
        forking = [server for server in self.servers if server.kind in ("valkey", "redis8")]
        deadline = time.monotonic() + QUIET_WITHIN_S
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(QUIET_FOR_S)
            is_quiet = self.cpu_seconds() - before < QUIET_SHARE * QUIET_FOR_S * len(self.servers)
            if is_quiet and all(field_of(each, "persistence", "aof_rewrite_in_progress") == "0" for each in forking):
                return


@dataclass
class Bench:
    """The options of a run, and the servers of one section, which end with `stack`."""

    keys: int
    rounds: int
    seconds: float
    pipelines: list[int]
    commands: list[str] | None = None
    directory: str | None = None
    # An earlier build of kvorum.
    before: str | None = None
    stack: ExitStack = field(default_factory=ExitStack)
    peers: set[str] = field(default_factory=set)

    def new_directory(self, stack: ExitStack, parent: str | None = None) -> str:
        return stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-", dir=parent or self.directory))

    @contextmanager
    def server(
        self, name: str, settings: dict[str, str] | None = None, parent: str | None = None, sync_ms: float = 0
    ) -> Iterator[Server]:
        """A running server. A log is synced every second, unless the settings say otherwise."""
        with ExitStack() as stack:
            directory = self.new_directory(stack, parent)
            if name in ENGINE_OF:
                server = Server("kvorum", directory, EVERYSEC | (settings or {}), ENGINE_OF[name])
            else:
                kind = PEER_OF[name]
                self.peers.add(f"{name.split()[0]} {'.'.join(map(str, peers.version(kind)))}")
                named = EVERYSEC if name in (VALKEY_AOF, REDIS_AOF) else {}
                server = (Kvrocks if name == KVROCKS else Server)(kind, directory, named | (settings or {}))
            if sync_ms:
                server.impose(sync_ms=sync_ms)
            stack.callback(server.kill)
            yield server.start()

    def standalone(self, name: str, settings: dict[str, str] | None = None) -> Contender:
        return Contender(name, [self.stack.enter_context(self.server(name, settings))])

    def cluster(self, shards: int | str, nodes: int = NODES, settings: dict[str, str] | None = None) -> Cluster:
        cluster = Cluster(self.new_directory(self.stack), nodes, shards, min(nodes, NODES), LEASE | (settings or {}))
        self.stack.push(cluster)
        cluster.start().wait_leaders_at_home()
        return cluster

    def replicated_valkey(self) -> Contender:
        """A primary and two asynchronous replicas, all with `appendfsync always`."""
        settings = ALWAYS | {"repl-diskless-sync-delay": "0"}
        primary, *replicas = (self.stack.enter_context(self.server(VALKEY, settings)) for _ in range(NODES))
        for replica in replicas:
            replica.call("REPLICAOF", primary.host, primary.port)
        wait_until(
            "Valkey's replicas are in sync",
            lambda: all(field_of(each, "replication", "master_link_status") == "up" for each in replicas),
        )
        return Contender(VALKEY, [primary, *replicas])


def leader_first(nodes: list[Server]) -> list[Server]:
    """The nodes of a cluster with one shard."""
    ((_, _, leader),) = leader_ports(nodes[0])
    return sorted(nodes, key=lambda node: node.port != leader)


def tag_for_each_leader(node: Server) -> list[str]:
    leaders, tags = leader_ports(node), dict[int, str]()
    for number in itertools.count():
        tag = f"{{{number}}}"
        tags.setdefault(next(port for first, last, port in leaders if first <= slot_of(tag) <= last), tag)
        if len(tags) == len({port for _, _, port in leaders}):
            break
    return list(tags.values())
