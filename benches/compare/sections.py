"""The sections of the benchmark, in the order in which they run and appear."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from compare import delays, few_clients, footprint, pairs, queues, throughput, waitaof
from compare.contenders import Bench
from compare.results import Case, Table
from compare.workload import KEYS


class Kind(NamedTuple):
    """How a section is measured and introduced."""

    measure: Callable[[Bench], list[Case] | Table]
    title: str
    text: str
    # Whether its table holds medians of rounds.
    has_rounds: bool = False
    # The defaults of the options with these names.
    rounds: int = 15
    seconds: float = 2
    keys: int = KEYS


STRINGS = "Strings with 16-byte keys and 64-byte values. Bytes per key exclude the empty server."
THREE_NODES = (
    "kvorum has three replicas. Valkey has one primary and two asynchronous replicas, so its failover "
    "can lose acknowledged writes. All use `appendfsync always`, and CPU time is that of all three servers. "
    "kvorum has `read-policy lease`, because Valkey does not confirm its reads either."
)
# The section that needs `--before`, and is never published.
QUICK = "quick"
SECTIONS = {
    "defaults": Kind(
        pairs.defaults,
        "The defaults",
        "The load comes from `load.c`, with 64-byte values. Pipelines are those of 50 clients, with 16 requests each. "
        "The rows with `read-index`, the default, have three nodes and one shard.",
        rounds=9,
        seconds=0.5,
        keys=100_000,
    ),
    QUICK: Kind(
        partial(pairs.measure, pairs.BUILDS),
        "This build ÷ an earlier one",
        "Each server has just been loaded with new keys. Pipelines are those of 50 clients, with 16 requests each. "
        "Three nodes have one shard and `read-policy read-index`.",
        rounds=6,
        seconds=0.3,
    ),
    "hash": Kind(
        throughput.in_memory,
        "In memory",
        "kvorum logs every write, with `appendfsync everysec`. Each row uses the faster of Valkey and Redis.",
    ),
    "disk": Kind(
        throughput.on_disk,
        "On disk",
        "kvorum has `appendfsync everysec`, and Kvrocks does not sync its log. "
        "The data fits in memory.",
    ),
    "cluster-plain": Kind(
        throughput.plain_client,
        "Three nodes, plain client",
        f"{THREE_NODES} All clients connect to one node, and the leaders have moved there. The default is one shard. "
        "A number behind a command is its number of keys.",
    ),
    "cluster-aware": Kind(
        throughput.cluster_aware_client,
        "Three nodes, cluster-aware client",
        f"{THREE_NODES} A third of the clients connect to each of three leaders, and use one hash tag of its shard.",
    ),
    "cluster-waitaof": Kind(
        waitaof.measure,
        "Three nodes, Valkey with WAITAOF",
        "CPU time of all three servers per SET; lower is better. kvorum has one shard, and Valkey a primary and two replicas "
        "with `appendfsync always`. After each SET, Valkey's client waits for `WAITAOF 1 1 0`, so that two of three servers "
        "have synced the write, as in kvorum. WAITAOF is sent in a pipeline with the SET or after its reply, whichever costs "
        "Valkey less in that row. Unlike kvorum, Valkey can still lose such a write in a failover. The asynchronous client "
        "sends only the SET.",
        has_rounds=True,
    ),
    "cluster-growth": Kind(
        throughput.more_nodes,
        "Three and nine nodes",
        "CPU µs of all nodes per request, with cluster-aware clients, three replicas and one shard for each node. With fewer "
        "clients for each shard, fewer writes share a log entry.",
        has_rounds=True,
    ),
    "programs": Kind(
        queues.measure,
        "Job queues",
        "Jobs per second of server CPU time, with one producer and one worker. Redis has no persistence. Redis with AOF and "
        "the standalone kvorum sync every second. The replicated servers sync every write, and all three count.",
        has_rounds=True,
    ),
    "few-clients": Kind(
        few_clients.measure,
        "Few clients",
        "One client sends one request at a time, unless the row says otherwise. Figures are per request, and lower is better. "
        "Valkey has the same persistence: one server syncs every second, and three sync every write. Sleeps are voluntary "
        "context switches. kvorum has `io-threads 1`, except in one column.",
        has_rounds=True,
    ),
    "sustained": Kind(
        few_clients.sustained,
        "Sustained writes",
        "Twenty SETs of 1 KB are due each millisecond, and waits count from then. A round lasts ten times `--seconds`, "
        "and writes to a fifth of `--keys`; `results.json` records both.",
        has_rounds=True,
    ),
    "no-log": Kind(throughput.no_log, "Without a log", "No server writes to disk."),
    "families": Kind(throughput.families, "Other commands", "The rest of redis-benchmark's default tests."),
    "memory": Kind(footprint.memory, "Memory, a million keys", f"{STRINGS} The peers have no persistence."),
    "memory-10m": Kind(footprint.memory_tenfold, "Memory, ten million keys", f"{STRINGS} Valkey has no persistence."),
    "memory-disk": Kind(
        footprint.memory_on_disk,
        "Memory of the disk engines, a million keys",
        f"{STRINGS} Resident memory includes caches and mapped files.",
    ),
    "maxmemory": Kind(footprint.small_limit, "A small memory limit", "SETs of 64-byte values, without eviction."),
    "collections": Kind(footprint.collections, "Memory of collections", "A small collection includes its key."),
    "idle": Kind(footprint.idle, "Idle server", "An empty standalone server that gets no requests."),
    "idle-cluster": Kind(footprint.idle_cluster, "Idle cluster", "The busiest of three nodes that get no requests."),
    "restart": Kind(
        delays.restart, "Restart", "From the start of the process to its first reply, with a million keys."
    ),
    "snapshot": Kind(delays.snapshot, "Snapshot", "How long a GET waits while ten clients write to a million keys."),
    "queue": Kind(
        delays.queue,
        "Queues",
        "CPU µs per pop in ten passes, each of which pushes and pops a million elements. The cost should not rise.",
    ),
}
PUBLISHED = [name for name in SECTIONS if name != QUICK]
