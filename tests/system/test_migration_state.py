"""What a migration of slots has to outlast, and to carry along."""

import os
import time

import pytest
from clusters import leader_first
from harness import ReplyError, info, wait_until


def is_resharded(made, shards):
    status = made.status()
    return status["settled"] and len(status["shards"]) == shards


@pytest.mark.parametrize("flushed", [15, 0], ids=["unrelated", "migrating"])
def test_a_migration_outlasts_repeated_flushes(cluster, engine, flushed):
    made = cluster(nodes=1, replicas=1, engine=engine, settings={"snapshot-bytes-per-second": "256kb"})
    node = made.nodes[0]
    values = {f"key:{number}": os.urandom(2000) for number in range(1000)}
    with node.client() as keeper, node.client() as flusher:
        keeper.call("SELECT", 1)
        flusher.call("SELECT", flushed)
        keeper.pipeline([("SET", *pair) for pair in values.items()])
        node.call("MSET", *(word for number in range(100) for word in (f"{{a}}{number}", 1)))
        node.call("CLUSTER", "RESHARD", 2)

        def flush_and_look():
            try:
                flusher.pipeline([("SET", f"doomed:{number}", 1) for number in range(20)])
                flusher.call("FLUSHDB")
                assert flusher.call("DBSIZE") == 0
            except ReplyError as error:
                assert "TRYAGAIN" in str(error)
            return is_resharded(made, 2)

        wait_until("the shards have changed", flush_and_look, 45)
        assert flusher.call("DBSIZE") == 0
        assert node.call("DBSIZE") == (100 if flushed else 0)
        assert keeper.pipeline([("GET", key) for key in values]) == list(values.values())


def test_a_flush_during_a_migration_reaches_keys_that_were_sent(cluster, engine):
    made = cluster(nodes=1, replicas=1, engine=engine, settings={"snapshot-bytes-per-second": "256kb"})
    node = made.nodes[0]
    with node.client() as client:
        client.pipeline([("SET", f"key:{number}", os.urandom(2000)) for number in range(1500)])
        logged = int(info(client)["raft_log_bytes"])
        node.call("CLUSTER", "RESHARD", 2)
        wait_until("a part has arrived", lambda: int(info(client)["raft_log_bytes"]) > logged + 100_000)
        client.call("FLUSHALL")
        client.pipeline([("SET", f"later:{number}", number) for number in range(50)])
        wait_until("the shards have changed", lambda: is_resharded(made, 2))
        assert sorted(client.call("KEYS", "*")) == sorted(b"later:%d" % number for number in range(50))


def test_a_migration_keeps_lfu_counters(cluster):
    made = cluster(nodes=1, replicas=1, settings={"maxmemory-policy": "allkeys-lfu", "lfu-log-factor": 0, "lfu-decay-time": 0})
    keys = [f"key:{number}" for number in range(20)]
    with made.nodes[0].client() as client:
        for reads, key in enumerate(keys):
            client.pipeline([("SET", key, 1)] + [("GET", key)] * (reads * 3))
        before = [client.call("OBJECT", "FREQ", key) for key in keys]
        assert len(set(before)) == len(keys)
        client.call("CLUSTER", "RESHARD", 2)
        wait_until("the shards have changed", lambda: is_resharded(made, 2))
        assert [client.call("OBJECT", "FREQ", key) for key in keys] == before


def test_slots_migrate_while_clocks_slew_at_a_distance(cluster):
    """After a step of all wall clocks, each node's clock slews at the same rate, so none catches up with another."""
    made = cluster(shards=3, settings={"cluster-balance": "off", "enable-debug-command": "yes"})
    target, *_ = leader_first(made)
    target.call("MSET", *(it for number in range(100) for it in (f"key:{number}", number)))
    for node in made.nodes:
        node.call("DEBUG", "CLOCK", "OFFSET", 3_600_000)
    # The clocks use up the one second by which they may leap.
    time.sleep(3)
    target.call("DEBUG", "CLOCK", "HELD", 500)
    target.call("CLUSTER", "RESHARD", 1)
    wait_until("the shards have changed", lambda: is_resharded(made, 1), 60)
    assert target.call("DBSIZE") == 100
