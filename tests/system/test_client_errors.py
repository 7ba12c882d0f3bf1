"""Errors are counted once, on the node whose client receives them, and expired keys once in the cluster."""

from collections import Counter

import pytest
from harness import ReplyError, info, wait_until


def counted(node):
    with node.client() as client:
        fields = info(client, "errorstats").items()
    return Counter({name.removeprefix("errorstat_"): int(value.removeprefix("count=")) for name, value in fields})


def codes_in(reply):
    if isinstance(reply, list):
        return [code for item in reply for code in codes_in(item)]
    return [str(reply).split()[0]] if isinstance(reply, ReplyError) else []


@pytest.mark.parametrize("is_pipelined", [False, True])
def test_the_counts_equal_the_replies(sharded, is_pipelined):
    sharded[0].call("MSET", *(word for key in "abcdefgh" for word in (key, "-ERR a value\r\n-ERR")))
    requests = [f"{command} {key}" for key in "abcdefgh" for command in ("GET", "INCR", "LLEN")] + [
        *("SUNION a b c", "LMOVE a b LEFT LEFT", "BLPOP a 0", "BLPOP a b c 0", "NOSUCH", "CONFIG SET nosuch 1", "FT.INFO nosuch"),
        *("MULTI", "INCR a", "LLEN a", "EXEC", "MULTI", "INCR a", "INCR b", "PING", "CONFIG SET nosuch 1", "EXEC"),
        *("WATCH a", "MULTI", "INCR a", "EXEC", "EVAL error('x') 1 a", "EVAL_RO error('x') 2 a b", "SCAN 0 COUNT 0"),
    ]
    requests, nodes = [request.split() for request in requests], set(sharded)
    for asked in nodes:
        before = {node: counted(node) for node in nodes}
        with asked.client() as client:
            replies = client.pipeline(requests) if is_pipelined else [client.pipeline([request]) for request in requests]
        received = Counter(codes_in(replies))
        assert received.total() == 32
        assert {node: counted(node) - before[node] for node in nodes} == dict.fromkeys(nodes, Counter()) | {asked: received}


@pytest.mark.heavy
def test_an_outage_is_counted(cluster):
    asked, *others = cluster().nodes
    for node in others:
        node.kill()
    wait_until("the lease has ended", lambda: "no-leader" in asked.call("CLUSTER", "STATUS").decode())
    before, clients = counted(asked), [asked.client() for _ in range(4)]
    for client, request in zip(clients, ["GET a", "INCR a", "MGET a b", "BLPOP a 0"], strict=True):
        client.send(client.encode(request.split()))
    received = Counter(codes_in([client.read() for client in clients]))
    assert counted(asked) - before == received and received.total() == 4


def test_an_expired_key_is_counted_by_one_replica(cluster):
    made = cluster(settings={"enable-debug-command": "yes"})
    for number in range(15):
        made.nodes[0].call("SET", number, 1, "PX", 10)
    wait_until("the keys have expired", lambda: made.total("stats", "expired_keys") >= 15)
    made.check_replicas()
    assert made.total("stats", "expired_keys") == 15
