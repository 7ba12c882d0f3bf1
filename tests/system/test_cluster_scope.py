"""RDB files, Redis replicas and INFO keyspace include the shards of which a node has no replica."""

import os
import re
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from backups import kvorum
from clusters import identity, keys_by_leader
from harness import HOST, Disconnected, ReplyError, info, wait_until
from programs import program_of_level
from test_full_disk import start_on
from test_whole_transactions import repeating
from upgrading import make_old, start_upgraded, stop_all

KEYS = [f"key{number}" for number in range(200)]
STILL = {"node-timeout": 600_000, "cluster-balance": "off"}


def fill(node):
    node.call("MSET", *(word for key in KEYS for word in (key, key)))
    return node


def wait_counted(node, keys):
    """INFO repeats older counts for a replica that is busy."""
    wait_until(f"INFO has {keys} keys", lambda: b"db0:keys=%d," % keys in node.call("INFO", "keyspace"), 10)


def progress(node):
    with node.client() as client:
        return dict(field.split("=") for field in info(client, "replication").get("slave0", "state=none").split(","))


@contextmanager
def stalled(node):
    """The block begins when the other nodes have had time to close their connections."""
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(3)
    yield
    node.process.send_signal(signal.SIGCONT)


@pytest.fixture
def saved(server):
    """`saved(node)` starts a Redis server on the file that SAVE writes."""

    def load(node):
        assert node.call("SAVE") == "OK"
        redis = server(kind="redis8", start=False)
        redis.directory.mkdir(parents=True, exist_ok=True)
        shutil.copy(node.directory / "dump.rdb", redis.directory)
        return redis.start()

    return load


@pytest.mark.peer
def test_a_file_and_the_counts_have_all_keys(cluster, saved, engine):
    node, other, _ = cluster(shards=3, replicas=1, engine=engine, settings=STILL).nodes
    remote, large = keys_by_leader(fill(node))[identity(other)], os.urandom(3 << 20)
    with node.client() as client:
        client.call("SELECT", 3)
        client.call("SET", remote, large, "EX", 1000)
        client.call("HSETEX", f"{{{remote}}}hash", "EX", 1000, "FIELDS", 1, "field", 1)
        script = ("EVAL", "return redis.call('INFO', 'keyspace')", 0)
        wait_until("a script sees both", lambda: re.search(rb"db3:keys=2,expires=1,avg_ttl=9\d{5}\r", client.call(*script)))
    wait_counted(node, len(KEYS))
    with saved(node).client() as redis:
        assert redis.call("MGET", *KEYS) == [key.encode() for key in KEYS]
        assert redis.pipeline([("SELECT", 3), ("DBSIZE",), ("GET", remote)]) == ["OK", 2, large]
    assert (node.directory / "dump.rdb").read_bytes()[:9] == b"REDIS0012"


@pytest.mark.slow
@pytest.mark.peer
def test_an_upgraded_cluster_keeps_a_file_for_each_node(cluster, saved):
    made = cluster(nodes=2, shards=2, replicas=1, settings=STILL, start=False)
    make_old(made.nodes, program_of_level(5))
    made.start().wait_healthy()
    node = fill(made.nodes[0])
    stop_all(made)
    start_upgraded(made)
    assert node.call("CONFIG", "GET", "cluster-data-scope")[1] == b"node"
    own_keys = saved(node).call("DBSIZE")
    assert 0 < own_keys < len(KEYS)
    wait_counted(node, own_keys)
    node.call("CONFIG", "SET", "cluster-data-scope", "cluster")
    assert saved(node).call("DBSIZE") == len(KEYS)
    wait_counted(node, len(KEYS))


def test_a_missing_shard_keeps_the_previous_file_and_counts(cluster):
    node, _, lost = cluster(shards=3, replicas=1, settings=STILL).nodes
    fill(node).call("SAVE")
    wait_counted(node, len(KEYS))
    before = (node.directory / "dump.rdb").read_bytes()
    lost.kill()
    with pytest.raises(ReplyError, match=f"cannot fetch shard .*{lost.port}.* saved to incomplete-"), node.client(60) as client:
        client.call("SAVE")
    wait_counted(node, len(KEYS))
    node.call("CONFIG", "SET", "save", "3600 1")
    node.process.terminate()
    assert node.process.wait(60) == 0
    assert (node.directory / "dump.rdb").read_bytes() == before
    assert 0 < (node.directory / "node-dump.rdb").read_bytes().count(b"key") < before.count(b"key")


def test_files_have_all_keys_while_slots_migrate(cluster):
    node = fill(cluster(nodes=3, shards=2, replicas=1, settings=STILL).nodes[0])
    with ThreadPoolExecutor() as pool, node.client(60) as client:
        resharding = pool.submit(kvorum, "cluster", "shards", 5, "--node", f"{HOST}:{node.port}")
        while not resharding.done():
            assert client.call("SAVE") == "OK"
            assert (node.directory / "dump.rdb").read_bytes().count(b"key") == 2 * len(KEYS)
        resharding.result()
    assert len(node.call("CLUSTER", "SHARDS", "RAFT")) == 5


def test_shutdown_save_writes_all_keys(cluster):
    node = fill(cluster(nodes=2, shards=2, replicas=1, settings=STILL).nodes[0])
    with pytest.raises(Disconnected), node.client(60) as client:
        client.call("SHUTDOWN", "SAVE")
    assert (node.directory / "dump.rdb").read_bytes().count(b"key") == 2 * len(KEYS)


def test_save_points_count_the_changes_of_other_nodes(cluster):
    node, other = cluster(nodes=2, shards=2, replicas=1, settings=STILL).nodes
    remote = keys_by_leader(node)[identity(other)]
    with node.client() as client:
        client.call("SET", f"{{{remote}}}first", 1)
        wait_counted(node, 1)
        client.call("SAVE")
        client.call("RPUSH", remote, 1, 2)
        wait_until("both count", lambda: info(client, "persistence")["rdb_changes_since_last_save"] == "2")
        assert info(client, "persistence")["rdb_last_save_slots"] == "16384"
    node.call("CONFIG", "SET", "save", "1 3")
    other.call("SET", remote, "<third>")
    wait_until("the file has it", lambda: b"<third>" in (node.directory / "dump.rdb").read_bytes())


@pytest.mark.peer
def test_a_redis_replica_misses_nothing_of_a_node_that_stalls_or_restarts(cluster, server):
    node, other, _ = cluster(shards=3, replicas=1, settings=STILL).nodes
    keys, replica = keys_by_leader(fill(node)), server(kind="redis8")
    own, remote = keys[identity(node)], keys[identity(other)]
    node.call("BF.ADD", f"{{{remote}}}filter", 1)
    node.call("CONFIG", "SET", "accept-data-loss", "yes")
    replica.call("REPLICAOF", HOST, node.port)
    done = {"state": "online", "lag_bytes": "0", "skipped_keys": "1"}
    wait_until("the copy", lambda: done.items() <= progress(node).items() and replica.call("DBSIZE") == len(KEYS))
    counter = f"{{{remote}}}counter"
    with stalled(other):
        assert progress(node)["lag_bytes"] != "0"
        node.call("SET", own, "held")
        time.sleep(0.2)
        assert replica.call("GET", own) != b"held"
    wait_until("no lag", lambda: progress(node)["lag_bytes"] == "0")
    with repeating(other, lambda _: ["INCR", counter]), stalled(node):
        pass
    wait_until("each write, once", lambda: replica.call("GET", counter) == other.call("GET", counter))
    assert replica.log_tail(1000).count("Finished with success") == 1
    other.kill()
    other.start()
    wait_until("a write", lambda: other.call("SET", remote, "later"))
    wait_until("the replica has it", lambda: replica.call("GET", remote) == b"later")


@pytest.mark.root
def test_a_file_of_all_keys_does_not_fill_the_disk(cluster, small_disk):
    made = cluster(nodes=2, shards=2, replicas=1, settings=STILL, start=False)
    node, other = start_on(small_disk(32), made.nodes[0]), made.nodes[1]
    made.start().wait_healthy()
    remote = keys_by_leader(node)[identity(other)]
    for number in range(34):
        other.call("SET", f"{{{remote}}}{number}", os.urandom(1 << 20))
    with pytest.raises(ReplyError, match="do not fit"):
        node.call("SAVE")
    assert "the disk is full" not in node.log_tail()
    node.call("CONFIG", "SET", "cluster-data-scope", "node")
    assert node.call("SAVE") == "OK"
