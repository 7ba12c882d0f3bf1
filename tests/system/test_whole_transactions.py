"""Commands on all keys, RDB files and Redis replicas show a transaction whole or not at all."""

import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from clusters import identity, keys_by_leader
from harness import HOST, Disconnected, info, wait_until

KEYS = [f"key{number}" for number in range(12)]


def mset(number):
    return ["MSET", *(word for key in KEYS for word in (key, f"<{number}>"))]


@contextmanager
def repeating(node, command):
    """Sends `command(0)`, `command(1)` and so on. The first has returned when the block begins."""
    is_over = threading.Event()

    def repeat():
        with node.client() as client:
            for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count(1)):
                client.call(*command(number))

    node.call(*command(0))
    with ThreadPoolExecutor() as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        running.result()


def test_a_flush_or_a_swap_divides_no_transaction(sharded):
    with sharded[0].client() as writer, sharded[1].client() as other:
        for number, command in enumerate([["FLUSHDB"], ["SWAPDB", 0, 1], ["FLUSHALL", "ASYNC"]] * 10):
            other.send(other.encode(command))
            assert [writer.call(*mset(number)), other.read()] == ["OK", "OK"]
            assert len(set(writer.call("MGET", *KEYS))) == 1, command
        block = [("FLUSHALL",), mset(0), ("SWAPDB", 0, 1), ("DBSIZE",), ("SELECT", 1), ("DBSIZE",)]
        assert writer.pipeline([("MULTI",), *block, ("EXEC",)])[-1] == ["OK", "OK", "OK", 0, "OK", len(KEYS)]


def test_keys_finds_a_key_under_exactly_one_name(sharded):
    sharded[0].call("SET", 0, "x")
    with repeating(sharded[0], lambda number: ["RENAME", number, number + 1]), sharded[1].client() as client:
        assert {len(client.call("KEYS", "*")) for _ in range(30)} == {1}


def test_a_file_has_whole_transactions(sharded):
    with repeating(sharded[0], mset):
        for _ in range(10):
            sharded[1].call("SAVE")
            values = re.findall(rb"<\d+>", (sharded[1].directory / "dump.rdb").read_bytes())
            assert values == [values[0]] * len(KEYS)


@pytest.mark.peer
@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_redis_replica_has_whole_transactions(server, cluster, is_cluster):
    master = cluster(nodes=5, shards=5).nodes[0] if is_cluster else server({"shards": 4})
    with server(kind="redis8").client() as replica:
        with repeating(master, mset), repeating(master, lambda number: ["MSET", "a", number, "b", number]):
            replica.call("REPLICAOF", HOST, master.port)
            wait_until("the copy", lambda: info(replica, "replication")["master_link_status"] == "up")
            seen = set()

            def has_seen_enough():
                seen.update(frozenset(replica.call("MGET", *KEYS)) for _ in range(200))
                return len(seen) > 50

            wait_until("the replica follows", has_seen_enough)
            assert set(map(len, seen)) == {1}
        wait_until("the last write", lambda: replica.call("MGET", "a", *KEYS) == master.call("MGET", "a", *KEYS))


def test_swaps_during_migrations_lose_no_key(cluster):
    made = cluster(nodes=4, shards=2)
    with made.nodes[0].client() as client, ThreadPoolExecutor() as pool:
        client.call("MSET", *(word for number in range(2000) for word in (number, 1)))
        resharding = pool.submit(made.cli, "shards", 4, "--node", made.nodes[1].address)
        for turn in range(40):
            assert client.pipeline([("SWAPDB", 0, 1), ("DBSIZE",)]) == ["OK", turn % 2 * 2000]
        resharding.result()
        assert len(client.call("KEYS", "*")) == 2000


def test_a_file_has_whole_transactions_beside_a_stuck_lock(cluster):
    made = cluster(nodes=2, shards=4, replicas=1, settings={"node-timeout": 600_000, "enable-debug-command": "yes"})
    node, driver = made.nodes
    keys = keys_by_leader(node)
    node.call("CONFIG", "SET", "cluster-data-scope", "node")
    node.call("SET", f"{{{keys[identity(node)]}}}kept", "<1>")
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "kill")
    with pytest.raises(Disconnected):
        driver.call("MSET", *(word for key in keys.values() for word in (key, "<2>")))
    with node.client(60) as client:
        assert client.call("SAVE") == "OK"
    assert re.findall(rb"<\d+>", (node.directory / "dump.rdb").read_bytes()) == [b"<1>"]
