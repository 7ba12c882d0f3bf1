"""Writes the corpus "cluster" of a release: the directories of three nodes, each of which has a different log.

    KVORUM_BIN=path/to/the/release python3 tests/system/corpus_cluster.py

| directory | snapshot and log |
|---|---|
| `lagging` | was stopped before the last acknowledged writes |
| `follower` | has all acknowledged writes |
| `leader` | also has the *tail*: writes that it logged without a majority, before it was killed |

`expected.json` has the acknowledged state, and the state that the release reaches when it commits the tail.
"""

import itertools
import re
import shutil
import tempfile
import zlib
from contextlib import ExitStack, contextmanager
from pathlib import Path

# Comes first, because it extends the search path.
from corpus import SCRIPTS_LEVEL, YEAR_9999_MS, keyspaces, level_of, new_fixture, newest_level, pack, unpack  # isort: skip
from cluster_settings import ENCODINGS, key_of_each_shard, set_all
from corpus_search import decoded
from harness import ENGINES, Cluster, ReplyError, alone, raft_shards, wait_until

# The harness gives these ports to no test, nor the bus and member ports that belong to them.
FIRST_PORT = 6701
SETTINGS = {"enable-debug-command": "yes", "log-segment-bytes": "64kb", "appendfsync": "always"}
# Changed with CONFIG SET.
ENCODING = {"hash-max-listpack-entries": ENCODINGS["hash-max-listpack-entries"]}
CLUSTER_WIDE = {"snapshot-bytes-per-second": (48 << 20, None)}
SCRIPT_LIMIT = {"script-max-steps": (100_000, None)}
ACKNOWLEDGED = ["in the snapshot", "in every log", "beyond the lagging log"]
TAIL = "in the tail"
LIBRARY = "#!lua name=jobs\nredis.register_function('add', function(keys, args) return redis.call('rpush', keys[1], args[1]) end)"
# The order and the digits change at level 5.
ORDER_OF_PAIRS = """
local seen, order = {}, {}
for i = 1, 9 do seen[string.rep('x', 100) .. i .. string.rep('y', 100)] = i end
for _, i in pairs(seen) do order[#order + 1] = i end
return redis.call('rpush', KEYS[1], table.concat(order, ' '), 19.99)"""
# Its writes stay up to level 8, and are undone from level 9.
ENDLESS = "while true do redis.call('incr', KEYS[1]) for _ = 1, 5000 do end end"
# By the name of the key: the first level, the write and the read. `@` stands for the key, and `%` for the stage.
KEYS = {
    "counter": (1, ("INCR", "@"), ("GET", "@")),
    "list": (1, ("RPUSH", "@", "%"), ("LRANGE", "@", 0, -1)),
    "string": (1, ("APPEND", "@", "%"), ("GET", "@")),
    "hash": (1, ("HINCRBY", "@", "%", 1), ("HMGET", "@", *ACKNOWLEDGED, TAIL)),
    "set": (1, ("SADD", "@", "%"), ("SMISMEMBER", "@", *ACKNOWLEDGED, TAIL)),
    "zset": (1, ("ZINCRBY", "@", 1, "%"), ("ZMSCORE", "@", *ACKNOWLEDGED, TAIL)),
    "stream": (1, ("XADD", "@", "*", "stage", "%"), ("XLEN", "@")),
    "expiring": (1, ("SET", "@", "%", "PXAT", YEAR_9999_MS), ("PEXPIRETIME", "@")),
    "function": (SCRIPTS_LEVEL, ("FCALL", "add", 1, "@", "%"), ("LRANGE", "@", 0, -1)),
    "order": (SCRIPTS_LEVEL, ("EVAL", ORDER_OF_PAIRS, 1, "@"), ("LRANGE", "@", 0, -1)),
    "endless": (SCRIPTS_LEVEL, ("EVAL", ENDLESS, 1, "@"), ("GET", "@")),
    "json": (5, ("JSON.SET", "@", "$", '"%"'), ("JSON.GET", "@")),
    "bloom": (5, ("BF.ADD", "@", "%"), ("BF.CARD", "@")),
}


def requests(level, tag, stage=None):
    """The writes of a stage to one shard by key, or else the reads."""
    found = {}
    for engine, (name, (since, write, read)) in itertools.product(ENGINES, KEYS.items()):
        if level >= since:
            key = f"{engine}.{name}{{{tag}}}"
            meanings = {"@": key, "%": stage, '"%"': f'"{stage}"'}
            found[key] = [meanings.get(word, word) for word in (write if stage else read)]
    return found


def contents(node, level, tags):
    """Waits until the node reads all keys. Returns the replies by key."""
    reads = {key: read for tag in tags for key, read in requests(level, tag).items()}

    def read_all():
        with node.client() as client:
            return {key: decoded(client.call(*read)) for key, read in reads.items()}

    return wait_until(f"{node.address} reads from all shards", read_all)


def write_to_each_shard(node, tags):
    """Afterwards each shard has a leader that has committed an entry of its own."""
    for tag in tags:
        wait_until(f"{node.address} writes {tag}", lambda tag=tag: node.call("SET", tag, 1))


@contextmanager
def nodes_in(directory, level, settings):
    """A cluster whose nodes are not started. The metadata has their addresses, so each level has a fixed loopback
    address, which only one process uses at a time."""
    made = Cluster(directory, shards=3, settings=settings)
    for port, node in enumerate(made.nodes, FIRST_PORT):
        node.host, node.port = f"127.0.{level}.1", port
        node.settings |= {"bind": node.host, "cluster-port": port + 10_000}
    with alone(f"corpus-cluster-{level}"):
        try:
            yield made
        finally:
            made.__exit__()


def settings_for(directory):
    return SETTINGS | {"config": keyspaces(directory / "keyspaces.toml")}


def unpack_nodes(path, directory):
    """Like `unpack`. A node takes a `history` with another inode for a restored copy, so this gives it the new one."""
    expected = unpack(path, directory)
    for history in directory.glob("data/*/history"):
        lines = re.sub(r"(?m)^file .*", f"file {history.stat().st_ino:x} 0", history.read_text()).rpartition("check ")[0]
        history.write_text(f"{lines}check {zlib.crc32(lines.encode()):08x}\n")
    return expected


def by_role(made, expected):
    return [made.nodes[expected["roles"][role]] for role in ("leader", "follower", "lagging")]


def form(made, level):
    made.start()
    wait_until("the feature level rises", lambda: all(level_of(node) == level for node in made.nodes))
    wait_until("all shards exist", lambda: len(raft_shards(made.nodes[0])) == made.shards)
    tags = key_of_each_shard(made.nodes[0])
    write_to_each_shard(made.nodes[0], tags)
    return tags


def acknowledge(node, level, tags, stage):
    write_to_each_shard(node, tags)
    with node.client() as client:
        for tag in tags:
            for key, request in requests(level, tag, stage).items():
                (reply,) = client.pipeline([request])
                assert not isinstance(reply, ReplyError) or "script-max-steps" in str(reply), f"{key}: {reply}"


def log_tail(leader, follower, level, tags):
    """Leaves writes in the leader's log alone. They must arrive before the leader notices that it has no majority."""
    with ExitStack() as stack:
        writes = [request for tag in tags for request in requests(level, tag, TAIL).values()]
        clients = [stack.enter_context(leader.client()) for _ in writes]
        for client in clients:
            client.call("PING")
        follower.freeze()
        for client, request in zip(clients, writes, strict=True):
            client.send(client.encode(request))
        assert all(isinstance(client.read(), ReplyError) for client in clients), "a write succeeded without a majority"
        leader.kill()
        follower.kill()


def has_tail(node):
    return any(TAIL.encode() in segment.read_bytes() for segment in node.directory.glob("log/*.log"))


def write(made, level):
    """Fills the nodes' directories, and returns what is expected of them."""
    tags, first = form(made, level), made.nodes[0]
    set_all(first, CLUSTER_WIDE | ENCODING)
    if level >= SCRIPTS_LEVEL:
        set_all(first, SCRIPT_LIMIT)
        first.call("FUNCTION", "LOAD", LIBRARY)
        first.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
    acknowledge(first, level, tags, ACKNOWLEDGED[0])
    made.check_replicas()
    for node in made.nodes:
        node.call("DEBUG", "RELOAD")
        assert len(list(node.directory.glob("shard-*/snapshot-*"))) >= len(tags)
    acknowledge(first, level, tags, ACKNOWLEDGED[1])
    made.check_replicas()
    *running, lagging = made.nodes
    assert lagging.stop() == 0
    acknowledge(first, level, tags, ACKNOWLEDGED[2])
    acknowledged = contents(first, level, tags)
    assert all(value == ACKNOWLEDGED for key, value in acknowledged.items() if ".list{" in key)

    leaders = [shard["nodes"][0][b"port"] for shard in raft_shards(first)]
    follower, leader = sorted(running, key=lambda node: leaders.count(node.port))
    write_to_each_shard(leader, tags)
    log_tail(leader, follower, level, tags)
    assert has_tail(leader) and not has_tail(follower)
    roles = {"leader": leader, "follower": follower, "lagging": lagging}
    return {"roles": {role: made.nodes.index(node) for role, node in roles.items()}, "tags": tags, "acknowledged": acknowledged}


def settle(packed, directory, level, settings, with_leader):
    """The state that the release reaches on the lagging node and one of the others."""
    expected = unpack_nodes(packed, directory)
    with nodes_in(directory / "data", level, settings) as made:
        leader, follower, lagging = by_role(made, expected)
        (leader if with_leader else follower).launch()
        return contents(lagging.start(), level, expected["tags"])


def main():
    level = newest_level()
    path = new_fixture(level, "cluster")
    with tempfile.TemporaryDirectory(prefix="kvorum-corpus-") as name:
        work = Path(name)
        written, packed, settings = work / "written", work / "corpus.tar.xz", settings_for(work)
        with nodes_in(written, level, settings) as made:
            expected = write(made, level)
        pack(written, expected, packed)
        assert settle(packed, work / "truncated", level, settings, with_leader=False) == expected["acknowledged"]
        expected["with_tail"] = settle(packed, work / "committed", level, settings, with_leader=True)
        changed = [key for key, value in expected["with_tail"].items() if value != expected["acknowledged"][key]]
        # The read of an expiring key shows only its time.
        missing = {name for name in KEYS if level >= KEYS[name][0] and not any(f".{name}{{" in key for key in changed)}
        assert missing == {"expiring"}, f"the tail lacks {missing}"
        pack(written, expected, packed)
        shutil.move(packed, path)
        print(f"{path.name}: {len(changed)} writes in the tail, {path.stat().st_size // 1024} KiB")


if __name__ == "__main__":
    main()
