"""A request that finds nothing writes nothing."""

import time

import pytest
from harness import info

POLLS = [
    line.split()
    for line in ["LPOP q", " RPOP q 3", " LPOP q 0", " SPOP q", " SPOP q 2", " ZPOPMIN q", " ZPOPMAX q 2", " LMPOP 2 q {q}2 LEFT", " ZMPOP 1 q MIN COUNT 2", " RPOPLPUSH q {q}text", " LMOVE q {q}text LEFT RIGHT", " LPOP q -1", " LMOVE q {q}2 UP DOWN"]
]
READ_GROUP = ("XREADGROUP", "GROUP", "group", "worker", "STREAMS", "stream", ">")


def entries(node):
    with node.client() as client:
        return int(info(client)["raft_log_appends"])


@pytest.fixture(params=["server", "cluster"])
def nodes(request, server, cluster, engine):
    settings = {"enable-debug-command": "yes", "default-engine": engine}
    if request.param == "server":
        return [server(settings)]
    made = cluster(shards=2, settings=settings)
    made.wait_leaders_at_home()
    return made.nodes


def check_misses(nodes):
    for node in nodes:
        node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    for node in nodes:
        node.call("SET", "{q}due", 1, "PX", 1)
        time.sleep(0.05)
        # Only the reader's own next command waits for the sweep.
        with node.client() as client:
            assert (client.call("GET", "q"), client.call("EXISTS", "q", "{q}2"), client.call("DBSIZE")) == (None, 0, 1)
            assert (client.call("GET", "{q}due"), client.call("DBSIZE")) == (None, 0)


def check_polls(node, redis):
    for protocol in (2, 3):
        with node.client() as ours, redis.client() as theirs:
            for client in (ours, theirs):
                client.pipeline([("HELLO", protocol), ("SET", "{q}text", 1)])
            expected, before = repr(theirs.pipeline(POLLS)), entries(node)
            assert repr(ours.pipeline(POLLS)) == expected
            for _ in range(10):
                assert repr([ours.pipeline([poll])[0] for poll in POLLS]) == expected
            assert entries(node) - before < 10
            assert ours.pipeline([("LPOP", "q"), ("RPUSH", "q", "a", "b"), ("LPOP", "q")]) == [None, 2, b"a"]
            assert ours.call("LMPOP", 2, "{q}2", "q", "LEFT") == [b"q", [b"b"]]
            assert "WRONGTYPE" in str(ours.pipeline([("LPOP", "{q}text")]))


@pytest.mark.peer
def test_misses_and_empty_polls(nodes, server):
    check_misses(nodes)
    redis = server(kind="redis8")
    for node in nodes:
        check_polls(node, redis)


def test_a_polling_consumer_is_counted_and_stays_alive(server):
    node = server()
    with node.client() as client:
        client.call("XGROUP", "CREATE", "stream", "group", "$", "MKSTREAM")
        before, begun = entries(node), time.monotonic()
        assert [client.call(*READ_GROUP) for _ in range(300)] == [None] * 300
        assert 1 <= entries(node) - before <= 2 + (time.monotonic() - begun) / 0.045
        calls = int(info(client)["cmdstat_xreadgroup"].split(",")[0].removeprefix("calls="))
        assert 300 - (entries(node) - before) <= calls <= 300
        time.sleep(0.1)
        before = entries(node)
        assert client.call(*READ_GROUP) is None and entries(node) == before + 1
        client.call("XADD", "stream", "1-1", "field", "value")
        assert client.call(*READ_GROUP) == [[b"stream", [[b"1-1", [b"field", b"value"]]]]]
