"""A pause or an import holds the writes that enter at any node."""

import select
from contextlib import ExitStack

import pytest
from clusters import identity, keys_by_leader, leaders, start_behind_proxies
from harness import HOST, Client, ReplyError, wait_until


def test_a_pause_holds_the_clients_of_every_node(cluster):
    cluster = cluster(nodes=4, shards=4, settings={"cross-shard-max-ms": 30000})
    first, last = cluster.nodes[0], cluster.nodes[-1]
    writes = [("SET", "a", 1), ("MSET", "b", 1, "c", 1), ("EVAL", "return redis.call('SET', 'd', 1)", 0), ("SET", "e", 1)]
    assert first.call("CLIENT", "PAUSE", 120_000, "WRITE") == "OK"
    with ExitStack() as stack:
        clients = [stack.enter_context(node.client()) for node in cluster.nodes]
        for client, write in zip(clients, writes, strict=True):
            client.send(Client.encode(write))
        assert select.select([client.socket for client in clients], [], [], 1)[0] == []
        assert last.call("DBSIZE") == 0
        with last.client() as reader:
            for keys in *"abcd", "abcd":
                script = ("EVAL", "#!lua flags=no-writes\nreturn redis.call('EXISTS', unpack(KEYS))", len(keys), *keys)
                assert reader.pipeline([("MULTI",), script, script, ("EXEC",)])[-1] == [0, 0]
        assert last.call("CLIENT", "UNPAUSE") == "OK"
        assert [client.read() for client in clients] == ["OK"] * 4


def is_held(client, *command):
    client.send(Client.encode(command))
    return not select.select([client.socket], [], [], 1)[0]


@pytest.fixture
def divided(cluster, request):
    """The network, two nodes whose link is cut, and two keys that both can write."""
    cluster = cluster(nodes=5, shards=3, replicas=1, settings={"node-timeout": 600_000}, start=False)
    network = start_behind_proxies(cluster, request)
    coordinator = leaders(cluster.nodes[0])["metadata"]
    first, *others = sorted(cluster.nodes, key=lambda node: identity(node) != coordinator)
    keys = keys_by_leader(first)
    unaware = next(node for node in others if identity(node) not in keys)
    one, other, *_ = (key for leader, key in keys.items() if leader != coordinator)
    network.refuse([(first, unaware), (unaware, first)])
    return network, first, unaware, one, other


def test_a_node_that_has_missed_a_pause_or_its_end_applies_both(divided):
    network, first, unaware, key, _ = divided
    first.call("CLIENT", "PAUSE", 600_000, "ALL")
    with unaware.client() as writer, unaware.client() as reader:
        assert is_held(writer, "SET", key, 1)
        network.refuse([])
        wait_until("it learns of the pause", lambda: is_held(reader, "PING") or reader.read() != "PONG")
        network.refuse([(first, unaware), (unaware, first)])
        first.call("CLIENT", "UNPAUSE")
        network.refuse([])
        assert (writer.read(), reader.read()) == ("OK", "PONG")


def test_a_transaction_waits_while_its_leaders_are_paused(divided):
    _, first, unaware, one, other = divided
    first.call("CLIENT", "PAUSE", 600_000, "WRITE")
    with unaware.client() as writer:
        assert is_held(writer, "MSET", one, 1, other, 1)
        assert first.call("MGET", one, other) == [None, None]
        first.call("CLIENT", "UNPAUSE")
        assert writer.read() == "OK"


@pytest.mark.peer
def test_a_leader_refuses_the_writes_of_a_node_that_has_missed_an_import(divided, server):
    (_, first, unaware, one, other), source = divided, server(kind="redis")
    wait_until("the import begins", lambda: first.call("REPLICAOF", HOST, source.port))
    for write in [("SET", one, 1), ("MSET", one, 1, other, 1)]:
        with pytest.raises(ReplyError, match="READONLY"):
            unaware.call(*write)
