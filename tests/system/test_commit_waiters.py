"""A transaction across shards serves the clients that block on one slot, before the next request runs."""

from contextlib import ExitStack

import pytest
from harness import ENGINES, HOST, info, wait_until
from test_order import KEYS, block

SPREAD = [("INCR", key) for key in KEYS]


def script(*command):
    """The command in a script that also writes to other shards."""
    text = "for i = 2, #KEYS do redis.call('INCR', KEYS[i]) end return redis.call(unpack(ARGV))"
    return ("EVAL", text, len(KEYS) + 1, command[1], *KEYS, *command)


def multi(*commands):
    return [("MULTI",), *commands, *SPREAD, ("EXEC",)]


@pytest.mark.quiet
def test_no_later_request_finds_the_element(sharded):
    pipelines = [
        [("RPUSH", "a", "x"), *SPREAD, ("DEL", "a")],
        [*multi(("RPUSH", "a", "x")), ("LLEN", "a")],
        [*multi(("RPUSH", "a", "x")), ("DEL", "a", "b")],
        [script("RPUSH", "a", "x"), ("LLEN", "a")],
        [script("RPUSH", "a", "x"), script("LLEN", "a")],
        [script("RPUSH", "a", "x"), script("DEL", "a")],
        [("RPUSH", "b", "x"), ("RENAME", "b", "a"), script("DEL", "a")],
        [("RPUSH", "b", "x"), ("RPUSH", "c", "y"), ("RENAME", "b", "a"), ("RENAME", "c", "a"), ("DEL", "a"), ("DEL", "a")],
        [("RPUSH", "b", "x"), ("RPOPLPUSH", "b", "a"), ("DEL", "a", "b")],
    ]
    with ExitStack() as stack:
        for at, commands in enumerate(pipelines):
            waiter, producer = block(sharded[0], stack, "BLPOP a 0"), stack.enter_context(sharded[at % 4].client())
            assert producer.pipeline(commands)[-1] == 0, commands
            assert waiter.read() == [b"a", b"x"]


@pytest.mark.parametrize("engine", ENGINES)
def test_waiters_see_whole_requests_and_a_replay_pops_the_same(server, engine):
    node = server({"shards": 4, "appendfsync": "always"}, engine=engine)
    node.call("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    commands = ["BLMOVE a {a}2 LEFT LEFT 0", "BLPOP {a}2 0", "BLPOP a 0", "BZPOPMIN z 0"]
    commands += ["XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"]
    with ExitStack() as stack, node.client() as producer:
        waiters = [block(node, stack, command) for command in commands]
        assert producer.pipeline(multi(("RPUSH", "a", "gone"), ("DEL", "a")))[-1][:2] == [1, 1]
        pushes = [it for n in (1, 2, 3) for it in [("LPUSH", "a", n), ("ZADD", "z", -n, n), ("XADD", "s", "MAXLEN", 1, n, "f", n)]]
        assert producer.pipeline([*pushes, *SPREAD])[:9:3] == [1, 1, 1]
        entry = [[b"s", [[b"1-0", [b"f", b"1"]]]]]
        assert [it.read() for it in waiters] == [b"1", [b"{a}2", b"1"], [b"a", b"2"], [b"z", b"1", b"-1"], entry, entry]
    node.kill()
    with node.start().client() as client:
        state = client.pipeline([("LRANGE", "a", 0, -1), ("EXISTS", "{a}2"), ("ZRANGE", "z", 0, -1), ("XPENDING", "s", "g")])
    assert state == [[b"3"], 0, [b"3", b"2"], [1, b"1-0", b"1-0", [[b"c", b"1"]]]]


@pytest.mark.parametrize("second", [("RPUSH", "a", 1), ("DEL", "a")], ids=["push", "delete"])
def test_a_waiter_that_gets_nothing_does_not_cost_each_script_a_transaction(server, second):
    node = server({"shards": 4})
    with ExitStack() as stack, node.client() as producer:
        block(node, stack, "BZPOPMIN a 0")
        producer.pipeline([script("RPUSH", "a", 1), script(*second)] * 400)
        assert producer.call("GET", KEYS[0]) == b"800"
        assert 0 < int(info(producer, "stats")["cross_shard_commits"]) < 300


@pytest.mark.peer
def test_a_redis_replica_gets_the_pop_inside_the_whole_transaction(server):
    node = server({"shards": 4})
    with ExitStack() as stack, node.client() as producer, server(kind="redis8").client() as replica:
        replica.call("REPLICAOF", HOST, node.port)
        wait_until("the copy", lambda: info(replica, "replication")["master_link_status"] == "up")
        block(node, stack, "BLPOP a 0")
        producer.pipeline([("RPUSH", "a", 1), *SPREAD, ("RPUSH", "a", 2)])
        wait_until("the replica follows", lambda: replica.call("LRANGE", "a", 0, -1) == [b"2"])
        assert b"cmdstat_exec:calls=1," in replica.call("INFO", "commandstats")
