"""Commands that walk over all keys: INFO keysizes, and the removal of expired keys that SCAN and RANDOMKEY cause."""

import time

import pytest
from harness import ENGINES, info


@pytest.mark.peer
@pytest.mark.parametrize("engine", ENGINES)
def test_key_sizes_are_those_of_redis(server, engine):
    commands = [
        *(["SET", f"string:{size}", "x" * size] for size in (*range(300), 1023, 1024, 2048, 1 << 20)),
        ["SET", "number", 12345],
        ["RPUSH", "list", *range(2000)],
        ["SADD", "set", 1, 2, 3],
        ["XADD", "stream", "1", "field", "value"],
        ["SELECT", 3],
        ["ZADD", "zset", 1, "a"],
        ["HSET", "hash", *range(16)],
    ]
    sections = []
    for node in (server(kind="redis8"), server(settings={"shards": 3}, engine=engine)):
        with node.client() as client:
            client.pipeline(commands)
            sections.append(client.call("INFO", "KeySizes"))
    assert b"db3_distrib_hashes_items:8=1" in sections[0]
    assert sections[1] == sections[0]
    assert b"Keysizes" not in node.call("INFO", "everything"), "monitoring must not start a walk"


@pytest.mark.parametrize("walk", [["SCAN", 0], ["RANDOMKEY"]])
def test_a_walk_removes_expired_keys(server, walk):
    with server(settings={"enable-debug-command": "yes"}).client() as client:
        client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.call("SET", "key", "value", "PX", 100)
        time.sleep(0.15)
        assert client.call("DBSIZE") == 1
        client.call(*walk)
        assert (client.call("DBSIZE"), info(client, "stats")["expired_keys"]) == (0, "1")
