"""A loaded cluster is upgraded node by node from the last release. `make upgrade` builds that and runs this."""

import os
import time

import pytest
from harness import ReplyError, info, wait_until
from recording import Recorder, Terms, check_all, check_histories, two_engines

RELEASED_LEVEL = 4
LIBRARY = "#!lua name=jobs\nredis.register_function('size', function(keys) return redis.call('llen', keys[1]) end)"
# Stores the order of a table with long keys, which depends on the level of the log entry.
ORDER_OF_PAIRS = """
local seen, order = {}, {}
for i = 1, 40 do seen[string.rep('x', 100) .. i .. string.rep('y', 100)] = i end
for _, i in pairs(seen) do order[#order + 1] = i end
return redis.call('rpush', KEYS[1], table.concat(order, ' '))"""
# In a database of their own, apart from the keys of the recorded clients.
VALUES = [
    command
    for n in range(40)
    for command in (
        ("SET", f"string:{n}", "v" * 100 * n, "EX", 86400),
        ("HSET", f"hash:{n}", *range(20 * n + 2)),
        ("RPUSH", f"list:{n}", *range(20 * n + 1)),
        ("SADD", f"set:{n}", *range(20 * n + 1)),
        ("ZADD", f"zset:{n}", *range(20 * n + 2)),
        ("XADD", f"stream:{n}", "*", "field", n),
    )
]
NEW_COMMANDS = [("JSON.SET", "document", "$", "[1]"), ("BF.ADD", "filter", "item")]

pytestmark = pytest.mark.slow


@pytest.fixture
def released():
    return os.environ.get("KVORUM_OLD_BIN") or pytest.skip("KVORUM_OLD_BIN names no released binary; run `make upgrade`")


def level(node):
    with node.client() as client:
        return int(info(client)["feature_level"])


def digests_of_values(node):
    with node.client() as client:
        client.call("SELECT", 1)
        return [client.call("DEBUG", "DIGEST-VALUE", key) for _, key, *_ in VALUES]


def test_node_by_node(tmp_path, cluster, engine, released):
    settings = {"enable-debug-command": "yes", "config": two_engines(tmp_path, engine), "snapshot-log-bytes": "1mb"}
    made = cluster(shards=4, settings=settings, engine=engine, start=False)
    first, second, third = made.nodes
    for node in made.nodes:
        node.program = released
    made.start().wait_healthy()
    assert level(first) == RELEASED_LEVEL
    with first.client() as client:
        for command in [("SELECT", 1), *VALUES, ("FUNCTION", "LOAD", LIBRARY), ("ACL", "SETUSER", "app", "on", ">secret")]:
            client.call(*command)
    digests = digests_of_values(first)

    def work():
        made.wait_healthy(lag=10_000)
        for node in made.nodes:
            wait_until("a script runs", lambda node=node: node.call("EVAL", ORDER_OF_PAIRS, 1, "orders"))
            node.call("BGREWRITEAOF")
        time.sleep(1)

    def restart(node, program):
        assert node.stop() == 0
        node.program = program
        node.start()
        work()

    recorder, terms = Recorder(made.nodes, seed=1, think_s=0.01, knows_time=True), Terms(made.nodes)
    terms.start()
    recorder.start()
    try:
        work()
        # Until the last node is upgraded, each can go back. Slots migrate between the two builds meanwhile.
        restart(first, None)
        restart(second, None)
        made.cli("shards", 5, "--node", first.address)
        restart(first, released)
        restart(first, None)
        assert [level(node) for node in made.nodes] == [RELEASED_LEVEL] * 3
        assert len(set(first.call("LRANGE", "orders", 0, -1))) == 1, "a new build ran an old level's script its own way"
        assert first.call("MODULE", "LIST") == []
        for command in NEW_COMMANDS:
            with pytest.raises(ReplyError, match="feature level"):
                first.call(*command)
        restart(third, None)
        wait_until("the level rises", lambda: all(level(node) > RELEASED_LEVEL for node in made.nodes))
        work()
        for command in NEW_COMMANDS:
            assert first.call(*command)
        # A log with entries of both levels is replayed.
        second.kill()
        second.start()
        work()
    finally:
        recorder.finish()
        terms.done.set()

    assert len(recorder.acknowledged) > 100, "there was no load"
    (histories := tmp_path / "histories").mkdir()
    check_all(made, recorder, terms, histories / "upgrade.jsonl")
    assert check_histories(histories) == 0
    for node in made.nodes:
        # DEBUG does not wait for a leader, and leaders may still be returning to their nodes.
        assert wait_until("the values can be read", lambda node=node: digests_of_values(node)) == digests
        assert node.call("FCALL", "size", 1, "orders") >= 24
        assert node.call("AUTH", "app", "secret") == "OK"
        assert "panicked" not in node.log_path.read_text()
    wait_until("the cluster is healthy", lambda: made.status()["healthy"])

    assert third.stop() == 0
    third.program = released
    with pytest.raises(RuntimeError, match="feature level"):
        third.start()
