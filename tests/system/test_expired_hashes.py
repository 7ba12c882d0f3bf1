"""A hash is gone with its last live field, even before active expiry reaches it."""

import time

import pytest
from harness import info, wait_until

READS = [("EXISTS", "h"), ("TYPE", "h"), ("TTL", "h")]
WRITES = [
    ("HSET", "h", "new", 1),
    ("HINCRBY", "h", "old", 1),
    ("HSETNX", "h", "new", 1),
    ("LPUSH", "h", 1),
    ("SET", "h", 1, "NX"),
    ("SET", "h", 1, "KEEPTTL"),
    ("PERSIST", "h"),
    ("DEL", "h", "b"),
    ("RENAME", "h", "b"),
    ("RENAMENX", "b", "h"),
    ("MOVE", "h", 1),
    ("EVAL", "redis.call('GET', 'b') redis.call('HSET', 'h', 'new', 1) return redis.call('TTL', 'h')", 0),
]


def let_expire(client):
    client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    client.call("FLUSHALL")
    client.pipeline([("SET", "b", 1), ("HSET", "h", "old", 1), ("EXPIRE", "h", 600), ("HPEXPIRE", "h", 1, "FIELDS", 1, "old")])
    time.sleep(0.005)


@pytest.mark.peer
@pytest.mark.parametrize("shards", [1, 4])
def test_commands_find_no_key(server, engine, shards):
    debug = {"enable-debug-command": "yes"}
    node, redis = server(debug | {"shards": shards, "cross-shard-max-ms": 30000}, engine), server(debug, kind="redis8")
    with node.client() as ours, redis.client() as theirs:
        for commands in [[("HGET", "h", "old"), ("HLEN", "h"), ("GET", "h")], *([command] for command in READS + WRITES)]:
            let_expire(ours)
            let_expire(theirs)
            assert theirs.call("HGET", "h", "old") is None
            for command in commands + READS:
                assert repr(ours.pipeline([command])) == repr(theirs.pipeline([command])), (commands, command)
    node.kill()
    assert node.start().call("TTL", "h") == -1


@pytest.mark.parametrize("write", [WRITES[0], WRITES[-1]], ids=["command", "script"])
def test_the_removal_is_announced_once(server, write):
    node = server({"enable-debug-command": "yes", "shards": 4, "notify-keyspace-events": "KAn", "cross-shard-max-ms": 30000})
    with node.client() as client, node.client() as listener:
        let_expire(client)
        listener.call("SUBSCRIBE", "__keyspace@0__:h")
        client.call(*write)
        client.call("EXPIRE", "h", 600)
        events = list(iter(lambda: listener.read()[2], b"expire"))
        assert events == [b"hexpired", b"del", b"new", b"hset"]


@pytest.mark.parametrize("expiry", [[], ["EX", 600]])
def test_one_live_field_keeps_the_hash(server, engine, expiry):
    with server({"enable-debug-command": "yes"}, engine).client() as client:
        client.pipeline([("DEBUG", "SET-ACTIVE-EXPIRE", 0), ("HSETEX", "h", *expiry, "FIELDS", 1, "live", 1)])
        client.call("HSETEX", "h", "PX", 1, "FIELDS", 1, "old", 1)
        time.sleep(0.005)
        assert client.pipeline([("EXISTS", "h"), ("HINCRBY", "h", "live", 1)]) == [1, 2]


def test_the_expiry_of_a_field_is_no_access_to_its_hash(server):
    node = server({"maxmemory-policy": "allkeys-lfu", "lfu-log-factor": 0, "lfu-decay-time": 0, "enable-debug-command": "yes"})
    with node.client() as client:
        client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.pipeline([("HSET", "h", "old", 1, "kept", 1), ("HPEXPIRE", "h", 50, "FIELDS", 1, "old")])
        before = client.call("OBJECT", "FREQ", "h")
        client.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)
        wait_until("the field has expired", lambda: int(info(client)["expired_subkeys"]) == 1)
        assert client.call("OBJECT", "FREQ", "h") == before
