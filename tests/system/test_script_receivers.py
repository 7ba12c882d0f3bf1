"""PUBLISH in a script counts its receivers however many channels have subscribers, or fails."""

import pytest
from clusters import wait_counted
from harness import ReplyError

# Each is called with the arguments 7, the command's name, and that name in JSON.
SCRIPTS = [
    "return redis.call('{0}', 'room:7', 'm')",
    "return redis.call('{0}', 'room:' .. ARGV[1], 'm')",
    "local name = string.format('room:%d', ARGV[1]) return redis.call('{0}', name, 'm')",
    "ARGV[1] = 'room:' .. ARGV[1] return redis.call('{0}', ARGV[1], 'm')",
    "return redis.call(ARGV[2], 'room:' .. ARGV[1], 'm')",
    "return select(2, pcall(redis.call, ARGV[2], 'room:' .. ARGV[1], 'm'))",
    "return redis.call(cjson.decode(ARGV[3])[1], 'room:' .. ARGV[1], 'm')",
]


def check_counts(node, subscriber):
    for prefix in ("", "S"):
        subscriber.pipeline([(f"{prefix}SUBSCRIBE", f"room:{number}") for number in range(1500)])
        wait_counted(node, "room:1499", "SHARDNUMSUB" if prefix else "NUMSUB")
        for script in SCRIPTS:
            name = f"{prefix}PUBLISH"
            assert node.call("EVAL", script.format(name), 0, 7, name, f'["{name}"]') == 1, script
            assert subscriber.read()[-1] == b"m"


def test_computed_channels_are_counted(server):
    node = server()
    with node.client() as subscriber:
        check_counts(node, subscriber)
        assert node.call("EVAL", "return redis.call('PUBLISH', 'hall:' .. ARGV[1], 'm')", 0, 7) == 0


def test_channels_of_another_node_are_counted(cluster):
    node, other = cluster(nodes=2, replicas=2).nodes
    with other.client() as subscriber:
        check_counts(node, subscriber)
        assert node.call("EVAL", "return redis.call('PUBSUB', 'NUMSUB', 'room:' .. 7)", 0) == [b"room:7", 1]


def test_many_patterns_are_counted(server):
    node = server()
    with node.client() as subscriber:
        subscriber.pipeline([("PSUBSCRIBE", f"room:{number}:*") for number in range(1500)])
        assert node.call("EVAL", "return redis.call('PUBLISH', ARGV[1], 'm')", 0, "room:7:door") == 1


def test_a_stored_command_is_counted_or_fails(server):
    node = server()
    node.call("RPUSH", "command", "PUBLISH", "room:7", "m")
    script = "redis.call('INCR', 'runs') return redis.call(unpack(redis.call('LRANGE', 'command', 0, -1)))"
    with node.client() as subscriber:
        subscriber.call("SUBSCRIBE", "room:7")
        assert node.call("EVAL", script, 0) == 1
        assert node.call("EVAL", "redis.call('PUBLISH', 'log', 'x') " + script.replace("runs", "others"), 0) == 1
        assert subscriber.read()[-1] == subscriber.read()[-1] == b"m"
        subscriber.pipeline([("SUBSCRIBE", f"hall:{number}") for number in range(100)])
        with pytest.raises(ReplyError, match="name PUBLISH literally"):
            node.call("EVAL", script, 0)
        assert node.call("GET", "runs") == b"1"
        assert node.call("EVAL", script.replace("return ", "") + " return redis.call(ARGV[1], 'runs')", 0, "GET") == b"2"
        assert node.call("EVAL", "redis.call('PUBLISH', 'room:7', 'm') return redis.call(ARGV[1], 'runs')", 0, "GET") == b"2"


def test_a_count_that_is_unknown_is_an_error(server):
    node = server()
    with node.client() as subscriber:
        subscriber.call("SUBSCRIBE", "room:7")
        subscriber.pipeline([("SUBSCRIBE", f"{number:01000}") for number in range(2200)])
        with pytest.raises(ReplyError, match="pass the channel in KEYS or ARGV"):
            node.call("EVAL", SCRIPTS[2].format("PUBLISH"), 0, 7)
        node.call("EVAL", "local name = 'room:' .. 7 redis.call('PUBLISH', name, 'uncounted')", 0)
        assert subscriber.read()[-1] == b"uncounted"
        assert node.call("EVAL", SCRIPTS[1].format("PUBLISH"), 0, 7) == 1
        assert node.call("EVAL", "local name = 'room:' .. ARGV[1] return redis.call('PUBLISH', name, 'm')", 0, 7) == 1
