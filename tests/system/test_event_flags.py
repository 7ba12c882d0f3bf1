"""The events of replaced values and of hash fields are those of Redis 8."""

import itertools
import time

import pytest
from harness import ENGINES

FLAGS = {"notify-keyspace-events": "KAnocSTIV"}
SOURCES = "DEL hash.n; SET hash.s 1; SADD hash.t 1; GEOADD hash.z 1 1 m"
REPLACEMENTS = """SET @ 1; SET @ 1 EX 999; SET @ 1 PXAT 1; SET @ 1 NX; GETSET @ 1; INCR @; APPEND @ 1; MSET @ 1 @ 2;
    MSETNX @ 1 hash.n 1 @ 2; MSETEX 2 @ 1 hash.s 2 EX 999; MSETEX 2 hash.s 1 @ 1 XX; RENAME hash.s @; RENAME hash.t @;
    RENAMENX hash.t @; COPY hash.z @ REPLACE; BITOP NOT @ hash.s; SUNIONSTORE @ hash.t; SINTERSTORE @ hash.t hash.none;
    SDIFFSTORE @ hash.t; ZUNIONSTORE @ 1 hash.t; ZRANGESTORE @ hash.z 0 -1; SORT hash.t STORE @; SMOVE hash.t @ 1;
    GEOSEARCHSTORE @ hash.z FROMMEMBER m BYRADIUS 1 km"""
FIELDS = """HSET @ a 1 b,| 2 a 3; HSETNX @ c 1; HSETNX @ c 1; HINCRBY @ c 1; HINCRBYFLOAT @ c 1; HDEL @ x c c; HDEL @ x;
    HEXPIRE @ 999 FIELDS 3 a a x; HEXPIRE @ 999 NX FIELDS 2 a b,|; HPERSIST @ FIELDS 3 a a x; HGETEX @ PERSIST FIELDS 3 b,| a b,|;
    HGETEX @ EX 999 FIELDS 3 a a x; HGETEX @ PXAT 1 FIELDS 3 a a x; HSETEX @ EX 999 FIELDS 2 a 1 a 2;
    HSETEX @ PXAT 1 FIELDS 2 a 1 a 2; HGETDEL @ FIELDS 3 b,| b,| x; HMSET @ a 1; HEXPIRE @ 0 FIELDS 1 a; HSET @ a 1; HDEL @ a"""
KEYS = ["{hash.s}", "lsm.a", "btree.b"]


def split(text, key=""):
    return [[key if word == "@" else word for word in command.split()] for command in text.split(";")]


def events(node, cases):
    """For each key with its commands, the messages that name the key."""
    with node.client() as client, node.client() as listener:
        listener.call("PSUBSCRIBE", "*")
        for key, commands in cases:
            for command in [*commands, ("DEL", key), ("SETRANGE", key, 0, "end"), ("DEL", key)]:
                client.pipeline([command])
            heard = itertools.takewhile(lambda it: it[3] != b"setrange", iter(listener.read, None))
            yield commands, [it[2:] for it in heard if key.encode() in it[2] + it[3]]


def field_cases():
    for key in [*KEYS, "two\nlines"]:
        commands = split(FIELDS, key)
        yield key, commands
        yield key, [("EVAL", "redis.call('INCR', 'x') redis.call(unpack(ARGV))", 3, key, "x", "y", *it) for it in commands]


@pytest.mark.peer
@pytest.mark.parametrize("shards", [1, 4])
def test_events_are_those_of_redis(server, tmp_path, shards):
    keyspaces = (f'[[keyspace]]\nname = "{it}"\ndatabase = 0\nprefix = "{it}."\nengine = "{it}"\n' for it in ENGINES)
    (tmp_path / "engines.toml").write_text("".join(keyspaces))
    ours, theirs = server({**FLAGS, "shards": shards, "config": tmp_path / "engines.toml"}), server(FLAGS, kind="redis8")
    theirs.call("SADD", "dumped", 1)
    payload, cases = theirs.call("DUMP", "dumped"), list(field_cases())
    for key, former in itertools.product(KEYS, ["PING", "SET @ 1", "SADD @ 2", "ZADD @ 1 m"]):
        for write in [*split(REPLACEMENTS, key), ("RESTORE", key, 0, payload, "REPLACE")]:
            cases.append((key, [*split(f"{SOURCES}; {former}", key), write]))
    for heard, expected in zip(events(ours, cases), events(theirs, cases), strict=True):
        assert heard == expected


@pytest.mark.peer
def test_fields_cross_the_bus(sharded, server):
    sharded[0].call("CONFIG", "SET", "notify-keyspace-events", FLAGS["notify-keyspace-events"])
    theirs = server(FLAGS, kind="redis8")
    assert list(events(sharded[1], field_cases())) == list(events(theirs, field_cases()))


@pytest.mark.parametrize("sweeps", [0, 1])
def test_expired_fields_are_named(server, engine, sweeps):
    node = server({"notify-keyspace-events": "hV", "enable-debug-command": "yes"}, engine)
    with node.client() as listener:
        listener.call("SUBSCRIBE", "__subkeyspaceevent@0__:hexpired|h")
        node.call("DEBUG", "SET-ACTIVE-EXPIRE", sweeps)
        node.call("HSETEX", "h", "PX", 1, "FIELDS", 2, "a", 1, "bb", 2)
        if not sweeps:
            time.sleep(0.01)
            node.call("HSET", "h", "c", 1)
        assert sorted(listener.read()[2].split(b",")) == [b"1:a", b"2:bb"]
