"""A transaction whose replies are known is answered after one round, and nobody can tell."""

import pytest
from clusters import identity, keys_by_leader
from harness import Disconnected, info

COUNT = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"


@pytest.fixture
def apart(cluster):
    """A cluster, a node, and two keys of different shards. The node leads that of the first."""
    cluster = cluster(nodes=4, shards=4, settings={"cross-shard-max-ms": 30000})
    cluster.wait_leaders_at_home()
    keys = keys_by_leader(cluster.nodes[0])
    node = next(node for node in cluster.nodes if identity(node) in keys)
    return cluster, node, keys.pop(identity(node)), keys.popitem()[1]


@pytest.mark.quiet
def test_the_reply_does_not_wait_for_the_commit(cluster):
    cluster = cluster(nodes=3, shards=3, replicas=1, settings={"node-timeout": 600_000, "enable-debug-command": "yes"})
    keys = keys_by_leader(cluster.nodes[0])
    driver, other = [node for node in cluster.nodes if identity(node) in keys][:2]
    other.call("DEBUG", "FAIL", "transaction-decided", "stop")
    # The driver waits for a commit for five seconds.
    with driver.client(4) as client:
        assert client.call("MSET", keys[identity(driver)], 1, keys[identity(other)], 1) == "OK"
        assert info(client, "stats")["cross_shard_early_replies"] == "1"


def test_whatever_follows_the_reply_sees_the_writes(apart):
    cluster, node, one, other = apart
    slot = node.call("CLUSTER", "KEYSLOT", one)
    anywhere = [(("GET", one), b"1"), (("MGET", one, other), [b"1"] * 2), (("DBSIZE",), 2), (("INCR", one), 2)]
    checks = [(each, *check) for each in cluster.nodes for check in anywhere]
    checks.append((node, ("CLUSTER", "COUNTKEYSINSLOT", slot), 1))
    with node.client() as writer:
        for reading, command, expected in checks:
            for write in [("MSET", one, 1, other, 1), ("EVAL", COUNT, 2, one, other)]:
                with reading.client() as reader:
                    reader.call("DEL", one, other)
                    writer.call(*write)
                    assert reader.call(*command) == expected, command
        for length, reading in zip((100, 1000, 10_000, 100_000), cluster.nodes, strict=True):
            writer.call("MSET", one, "x" * length, other, 1)
            assert reading.call("MEMORY", "USAGE", one) > length
        assert writer.pipeline([("MSET", one, "to be saved", other, 1), ("SAVE",)]) == ["OK"] * 2
        assert b"to be saved" in (node.directory / "dump.rdb").read_bytes()
        assert writer.pipeline([("MSET", one, 1, other, 1), ("FLUSHALL",), ("EXISTS", one, other)])[2] == 0
    assert cluster.total("stats", "cross_shard_early_replies") > len(checks)


def test_a_watch_ends_with_the_reply_and_not_after_it(apart):
    _, node, one, other = apart
    block = [("MULTI",), ("GET", one), ("EXEC",)]
    with node.client() as writer, node.client() as watcher:
        watcher.call("WATCH", one)
        writer.call("MSET", one, 1, other, 1)
        assert watcher.pipeline(block)[-1] is None
        writer.call("MSET", one, 2, other, 2)
        assert watcher.pipeline([("WATCH", one), *block])[-1] == [b"2"]


@pytest.mark.parametrize("observe", ["CONFIG SET notify-keyspace-events KA", "CLIENT TRACKING ON BCAST PREFIX none"])
def test_notifications_and_invalidations_precede_the_reply(apart, observe):
    _, node, one, other = apart
    with node.client() as client:
        client.call("HELLO", 3)
        client.call(*observe.split())
        node.call("MSET", one, 1, other, 1)
        with node.client() as plain:
            stats = info(plain, "stats")
    assert (stats["cross_shard_commits"], stats["cross_shard_early_replies"]) == ("1", "0")


def test_a_stuck_transaction_does_not_prevent_a_save(cluster):
    cluster = cluster(nodes=3, shards=3, replicas=1, settings={"node-timeout": 600_000, "enable-debug-command": "yes"})
    keys = keys_by_leader(cluster.nodes[0])
    driver, other = [node for node in cluster.nodes if identity(node) in keys][:2]
    other.call("CONFIG", "SET", "cluster-data-scope", "node")
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "kill")
    with pytest.raises(Disconnected):
        driver.call("MSET", keys[identity(driver)], 1, keys[identity(other)], 1)
    assert other.call("SAVE") == "OK"
