"""Blocking commands whose keys are on several shards, on a standalone server and on three nodes."""

import binascii
import itertools
import select
import time

import pytest
from clusters import leaders
from harness import Client, Cluster, ReplyError, Server, info, raft_shards, wait_until

SETTINGS = {"cross-shard-max-ms": 30_000}
SHARDS = 4
NAMES = itertools.count()


class Stage:
    """Nodes, and the clients that a test has opened. Those wait on the first node; the last node is written to."""

    def __init__(self, nodes):
        self.nodes, self.clients = nodes, []
        self.call, self.observer = nodes[-1].call, nodes[0].client()

    def keys(self, count):
        """New keys on different shards."""
        found = {}
        while len(found) < count:
            key = b"key:%d" % next(NAMES)
            found.setdefault(self.shard_of(binascii.crc_hqx(key, 0) % 16384), key)
        return list(found.values())

    def shard_of(self, slot):
        if len(self.nodes) == 1:
            return slot * SHARDS // 16384
        for at, shard in enumerate(raft_shards(self.observer)):
            if any(first <= slot <= last for first, last in shard["ranges"]):
                return at
        raise AssertionError(f"no shard has slot {slot}")

    def client(self):
        self.clients.append(self.nodes[0].client(10))
        return self.clients[-1]

    def blocked(self):
        return int(info(self.observer, "clients")["blocked_clients"])

    def block(self, *command, client=None):
        client, before = client or self.client(), self.blocked()
        client.send(Client.encode(command))
        wait_until("the client is blocked", lambda: self.blocked() > before, 10)
        return client

    def entries(self):
        """Every node has every shard, so a node with fewer entries has yet to apply some."""

        def counts_if_equal():
            counts = [entries_of(node) for node in self.nodes]
            return len(set(counts)) == 1 and counts

        return sum(wait_until("the followers have caught up", counts_if_equal))


def entries_of(node):
    with node.client() as client:
        return int(info(client)["raft_entries_applied"])


def is_silent(*clients):
    """Also gives clients that are shown as blocked the time for their first probes."""
    return not select.select([client.socket for client in clients], [], [], 0.1)[0]


def error_of(client):
    try:
        reply = client.read()
    except ReplyError as error:
        reply = error
    assert isinstance(reply, ReplyError), reply
    return str(reply)


@pytest.fixture(scope="module", params=["standalone", "cluster"])
def nodes(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp(request.param)
    if request.param == "standalone":
        with Server("kvorum", directory, {**SETTINGS, "shards": SHARDS}) as node:
            yield [node]
    else:
        with Cluster(directory, 3, SHARDS, 3, SETTINGS) as cluster:
            cluster.wait_leaders_at_home()
            yield cluster.nodes


@pytest.fixture
def stage(nodes):
    made = Stage(nodes)
    yield made
    for client in made.clients:
        client.close()
    wait_until("nobody is blocked", lambda: made.blocked() == 0, 10)
    made.observer.close()


def test_each_pop_and_move_is_woken(stage):
    a, b = stage.keys(2)
    push, add = ("RPUSH", b, "x", "y"), ("ZADD", b, 1, "x", 2, "y")
    for command, write, reply in [
        (("BLPOP", a, b, 0), push, [b, b"x"]),
        (("BRPOP", a, b, 0), push, [b, b"y"]),
        (("BLMPOP", 0, 2, a, b, "LEFT", "COUNT", 5), push, [b, [b"x", b"y"]]),
        (("BLMPOP", 0, 2, b, a, "RIGHT"), push, [b, [b"y"]]),
        (("BZPOPMIN", a, b, 0), add, [b, b"x", b"1"]),
        (("BZPOPMAX", b, a, 0), add, [b, b"y", b"2"]),
        (("BZMPOP", 0, 2, a, b, "MAX"), add, [b, [[b"y", b"2"]]]),
        (("BLMOVE", b, a, "LEFT", "LEFT", 0), push, b"x"),
        (("BRPOPLPUSH", b, a, 0), push, b"y"),
    ]:
        client = stage.block(*command)
        stage.call(*write)
        assert client.read() == reply, command
        assert stage.call("LRANGE", a, 0, -1) == ([reply] if isinstance(reply, bytes) else [])
        stage.call("DEL", a, b)


@pytest.mark.quiet  # Nothing shows when a blocked client has made its first probes, and they get only 100 ms.
def test_key_order_and_types(stage):
    a, b, c = stage.keys(3)
    stage.call("RPUSH", b, "b")
    stage.call("RPUSH", c, "c")
    assert [stage.call("BLPOP", a, b, c, 0) for _ in range(2)] == [[b, b"b"], [c, b"c"]]
    stage.call("SET", c, "text")
    with pytest.raises(ReplyError, match="WRONGTYPE"):
        stage.call("BLPOP", a, c, 0)
    with pytest.raises(ReplyError, match="syntax"):
        stage.call("BLMOVE", a, b, "UP", "LEFT", 0)

    mover = stage.block("BLMOVE", a, c, "LEFT", "LEFT", 0)
    popper = stage.block("BLPOP", a, b, 0)
    assert is_silent(mover, popper)
    stage.call("SET", b, "text")
    assert is_silent(mover, popper)
    stage.call("RPUSH", a, "x")
    assert error_of(mover).startswith("WRONGTYPE")
    assert popper.read() == [a, b"x"]


@pytest.mark.quiet  # Nothing shows when a blocked client has made its first probes, and they get only 100 ms.
def test_streams(stage):
    a, b = stage.keys(2)
    stage.call("XADD", a, "1-1", "f", "old")
    readers = [stage.block("XREAD", "BLOCK", 0, "STREAMS", a, b, "$", last) for last in ("$", "+")]
    assert is_silent(*readers)
    stage.call("XADD", b, "2-1", "f", "new")
    assert [reader.read() for reader in readers] == [[[b, [[b"2-1", [b"f", b"new"]]]]]] * 2

    for key in (a, b):
        stage.call("XGROUP", "CREATE", key, "g", "$")
    streams = ("BLOCK", 0, "STREAMS", a, b, ">", ">")
    first, second = (stage.block("XREADGROUP", "GROUP", "g", name, *streams) for name in ("first", "second"))
    wait_until("both consumers exist", lambda: len(stage.call("XINFO", "CONSUMERS", b, "g")) == 2, 10)
    stage.call("XADD", b, "3-1", "f", "job")
    assert first.read() == [[b, [[b"3-1", [b"f", b"job"]]]]]
    [[key, [claimed]]] = stage.call("XREADGROUP", "GROUP", "g", "third", "CLAIM", 200, *streams)
    assert (key, claimed[0]) == (b, b"3-1")
    stage.call("XGROUP", "DESTROY", a, "g")
    assert error_of(second).startswith("NOGROUP")


def test_few_elements_go_to_the_first_of_many_waiters(stage):
    a, b = stage.keys(2)
    clients = [stage.block("BLPOP", a, b, 0) for _ in range(40)]
    assert is_silent(*clients)
    before = stage.entries()
    stage.call("RPUSH", b, 0, 1, 2)
    assert [client.read() for client in clients[:3]] == [[b, b"0"], [b, b"1"], [b, b"2"]]
    assert is_silent(*clients[3:])
    assert (stage.entries() - before) / len(stage.nodes) < len(clients)
    assert stage.blocked() == len(clients) - 3


def test_timeouts_write_nothing_and_count_once(stage):
    a, b = stage.keys(2)
    client = stage.client()
    stage.observer.call("CONFIG", "RESETSTAT")
    before, begun = stage.entries(), time.monotonic()
    assert [client.call("BRPOP", a, b, 0.01) for _ in range(20)] == [None] * 20
    assert time.monotonic() - begun >= 0.2
    # Earlier transactions may still be forgotten, in one entry for each shard.
    assert (stage.entries() - before) / len(stage.nodes) <= SHARDS
    assert info(stage.observer, "commandstats")["cmdstat_brpop"].startswith("calls=20,")
    for protocol, nil in ((2, b"*-1\r\n"), (3, b"_\r\n")):
        client.call("HELLO", protocol)
        for command in (("BLMOVE", a, b, "LEFT", "LEFT", 0.01), ("XREAD", "BLOCK", 10, "STREAMS", a, b, "$", "$")):
            client.send(Client.encode(command))
            assert client.socket.recv(100) == nil


def test_clients_that_stop_waiting_take_nothing(stage):
    a, b = stage.keys(2)
    clients = [stage.client() for _ in range(5)]
    ids = [client.call("CLIENT", "ID") for client in clients]
    for client in clients:
        stage.block("BLPOP", a, b, 0, client=client)
    assert stage.observer.call("CLIENT", "UNBLOCK", ids[0]) == 1
    assert clients[0].read() is None
    assert stage.observer.call("CLIENT", "UNBLOCK", ids[1], "ERROR") == 1
    assert error_of(clients[1]).startswith("UNBLOCKED")
    assert stage.observer.call("CLIENT", "KILL", "ID", ids[2]) == 1
    clients[3].close()
    wait_until("one client is left", lambda: stage.blocked() == 1, 10)
    stage.call("RPUSH", b, "x", "y")
    assert clients[4].read() == [b, b"x"]
    assert stage.call("LRANGE", b, 0, -1) == [b"y"]


@pytest.mark.parametrize("nodes", ["cluster"], indirect=True)
def test_clients_wait_through_leader_changes(stage):
    keys = stage.keys(SHARDS)
    clients = [stage.block("BLPOP", *keys, 0) for _ in keys]
    assert is_silent(*clients)
    before = leaders(stage.nodes[0])
    for node in stage.nodes[:2]:
        wait_until("a node takes over", lambda node=node: node.call("CLUSTER", "FAILOVER"))
    wait_until("leaders have changed", lambda: leaders(stage.nodes[0]) != before)
    for key, client in zip(keys, clients, strict=True):
        stage.call("RPUSH", key, "x")
        assert client.read() == [key, b"x"]
    assert stage.call("EXISTS", *keys) == 0
