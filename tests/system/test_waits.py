"""A waiting request holds nothing that others need, and its wait ends with its client."""

import contextlib
import resource
import socket
import time

import pytest
from clusters import identity, keys_by_leader
from harness import HOST, Client, info, raft_shards, wait_until

SETTINGS = {"cluster-balance": "off", "script-max-steps": 10**12, "busy-reply-threshold": 200}
BUS_PLACES = 4096

pytestmark = pytest.mark.heavy


@pytest.fixture
def send():
    """`send(node, *commands)` sends a pipeline on a new connection, and returns its socket."""
    with contextlib.ExitStack() as stack:

        def send(node, *commands):
            connection = stack.enter_context(socket.create_connection((HOST, node.port), 60))
            connection.sendall(b"".join(map(Client.encode, commands)))
            return connection

        yield send


def figure(node, name):
    with node.client() as client:
        return int(info(client)[name])


def nodes_and_keys(made):
    """The nodes, and for each a key that it leads."""
    made.wait_leaders_at_home()
    keys = keys_by_leader(made.nodes[0])
    return made.nodes, [keys[identity(node)] for node in made.nodes]


def key_of_another_shard(leader, key):
    """A key that `leader` also leads."""

    def shard_of(key):
        slot = leader.call("CLUSTER", "KEYSLOT", key)
        return next(it for it in raft_shards(leader) if any(first <= slot <= last for first, last in it["ranges"]))

    own, names = shard_of(key), (f"other:{number}" for number in range(1000))
    return next(it for it in names if (shard := shard_of(it))["ranges"] != own["ranges"] and is_at(shard, leader))


def is_at(shard, node):
    return shard["nodes"][0][b"id"].decode() == identity(node)


def endless(*keys):
    """A script that locks only its keys, and not their slots."""
    writes = "".join(f"redis.call('SET', KEYS[{at + 1}], 'script') " for at in range(len(keys)))
    return "EVAL", f"{writes} while true do end", len(keys), *keys


def lock(send, driver, leader, hot, other):
    """Starts a script across shards that keeps `hot`, a key of `leader`, locked until SCRIPT KILL."""
    before = figure(leader, "cross_shard_lock_waits")
    send(driver, endless(hot, other))

    def is_locked():
        send(leader, ("GET", hot))
        return figure(leader, "cross_shard_lock_waits") > before

    wait_until("the key is locked", is_locked)


def unlock(driver):
    wait_until("the script is killed", lambda: driver.call("SCRIPT", "KILL"))


def wait_read(node, connections):
    """Waits until a node has read the first command of each connection."""
    addresses = [f" addr={HOST}:{it.getsockname()[1]} " for it in connections]

    def are_read():
        clients = [it for it in node.call("CLIENT", "LIST").decode().splitlines() if " cmd=NULL " not in it]
        return all(any(address in it for it in clients) for address in addresses)

    wait_until("the requests are read", are_read)


def hang_up_when_delayed(node, connections):
    """A node first looks at a client 100 ms after reading its request. Two more requests give a slow node the turns to do so."""
    wait_read(node, connections)
    for _ in range(2):
        node.call("PING")
        time.sleep(0.3)
    for connection in connections:
        connection.shutdown(socket.SHUT_WR)


def last_words(connection):
    return b"".join(iter(lambda: connection.recv(1 << 16), b""))


def block_shard(send, leader, key):
    """Starts a logged script that never ends."""
    send(leader, endless(key))
    wait_until("the script runs", lambda: send(leader, ("GET", key)).recv(100).startswith(b"-BUSY"))


@pytest.mark.quiet  # A second of silence breaks a bus connection.
def test_waiting_requests_do_not_fill_the_bus(cluster, send):
    count, (_, hard) = BUS_PLACES + 100, resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 2 * count:
        pytest.skip("needs more file descriptors")
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    (node, leader, _), (_, hot, _) = nodes_and_keys(cluster(shards=6, replicas=1, settings=SETTINGS))
    other = key_of_another_shard(leader, hot)
    block_shard(send, leader, hot)
    before = figure(node, "cluster_forwarded_runs")
    for _ in range(count):
        send(node, ("INCR", hot))
    wait_until("all are forwarded", lambda: figure(node, "cluster_forwarded_runs") >= before + count)
    assert node.call("INCR", other) == 1
    assert figure(node, "recovered_outcomes") + figure(node, "unknown_outcomes") == 0, "the connection never broke"


def test_waits_for_a_lock_end_with_their_clients(cluster, send):
    nodes, (hot, own, _) = nodes_and_keys(cluster(shards=3, settings=SETTINGS))
    leader, driver, _ = nodes
    lock(send, driver, leader, hot, own)
    patient = [send(node, ("STRLEN", hot)) for node in nodes]
    hasty = [send(node, ("GET", hot)) for node in nodes]
    for connection in hasty:
        connection.shutdown(socket.SHUT_WR)
    pipelines = [[("GET", hot)], [("SET", hot, 1)], [("GET", hot), ("PING",), ("SET", f"{{{hot}}}later", 1)]]
    departed = []
    for node in nodes:
        departed += [send(node, *commands) for commands in pipelines]
        hang_up_when_delayed(node, departed[-len(pipelines) :])
    for connection in departed + hasty:
        assert last_words(connection).startswith(b"-TRYAGAIN the client closed its connection")
    unlock(driver)
    assert [it.recv(100) for it in patient] == [b":0\r\n"] * len(nodes)
    assert driver.call("KEYS", "*") == []


@pytest.mark.parametrize("at_driver", [True, False], ids=["same_node", "other_node"])
def test_a_request_that_waits_for_a_script_holds_up_no_other_keys(cluster, send, at_driver):
    nodes, keys = nodes_and_keys(cluster(shards=3, settings=SETTINGS))
    hot, own, _ = keys
    leader, driver, third = nodes
    node, others = driver if at_driver else third, [f"other:{number}" for number in range(12)]
    lock(send, driver, leader, hot, own)
    requests = [[("FLUSHALL",)], [("MULTI",), ("DBSIZE",), ("SET", own, 1), ("EXEC",)], [("SAVE",)]]
    waiting = [send(node, *commands) for commands in requests]
    # An attempt that waits while it holds locks would be repeated, and take them again.
    wait_until("they wait without locks", lambda: sum(figure(it, "cross_shard_conflicts") for it in nodes) >= len(requests))
    for it in nodes * 5:
        with it.client() as client:
            assert client.call("MSET", *(word for key in others for word in (key, 0))) == "OK"
            assert [client.call("INCR", key) for key in others] == [1] * len(others)
    unlock(driver)
    assert waiting[0].recv(100) == b"+OK\r\n"


def test_a_write_that_is_sent_and_closed_at_once_outwaits_a_lock(cluster, send):
    nodes, (own, hot, _) = nodes_and_keys(cluster(shards=3, settings=SETTINGS))

    def are_all_executed():
        """A node that stalls for 600 ms drops the writes of closed connections, so a busy machine may need another try."""
        nodes[0].call("DEL", hot)
        lock(send, nodes[0], nodes[1], hot, own)
        closed = []
        for node in nodes:
            # The node must not see the request before the close, however slow this process is.
            connection = send(node)
            connection.send(Client.encode(("INCR", hot)), socket.MSG_MORE)
            connection.shutdown(socket.SHUT_WR)
            closed.append(connection)
        assert send(nodes[2], ("WATCH", hot)).recv(100) == b"+OK\r\n"
        # A node looks at a waiting client after 100 ms.
        time.sleep(0.3)
        unlock(nodes[0])
        replies = sorted(it for it in map(last_words, closed) if not it.startswith(b"-TRYAGAIN the client closed"))
        assert replies == [b":1\r\n", b":2\r\n", b":3\r\n"][: int(nodes[0].call("GET", hot) or 0)]
        return len(replies) == len(nodes)

    assert any(are_all_executed() for _ in range(5))


def test_forwarded_waits_behind_a_logged_script_end_with_their_clients(cluster, send):
    (node, leader, _), (_, hot, _) = nodes_and_keys(cluster(shards=3, replicas=1, settings=SETTINGS))
    block_shard(send, leader, hot)
    departed = [send(node, command) for command in [("GET", hot), ("SET", hot, 1)]]
    hang_up_when_delayed(node, departed)
    for connection in departed:
        assert last_words(connection).startswith(b"-TRYAGAIN the client closed its connection")


def test_a_pipeline_waits_only_once_for_a_lost_majority(cluster):
    (node, *lost), (a, b, c) = nodes_and_keys(cluster(shards=3, settings=SETTINGS))
    for it in lost:
        it.kill()
    kinds = [("SET", a, 1), ("GET", b), ("MSET", a, 1, c, 1), ("MGET", a, b), ("DBSIZE",), ("KEYS", "*"), ("WATCH", c)]
    kinds += [("BLPOP", a, 0), ("BLPOP", a, b, 0), ("EVAL", "return redis.call('INCR', KEYS[1])", 2, b, c)]
    with node.client(60) as client:
        wait_until("the node has noticed", lambda: str(client.pipeline([("GET", a)])[0]).startswith("CLUSTERDOWN"))
        # If even one kind waited each time, this would take 100 seconds.
        begun = time.monotonic()
        replies = client.pipeline([it for _ in range(20) for kind in kinds for it in (kind, ("PING",))])
        assert time.monotonic() - begun < 50
        assert {str(it).split()[0] for it in replies} == {"CLUSTERDOWN", "PONG"}
        begun = time.monotonic()
        assert str(client.pipeline([("GET", b)])[0]).startswith("CLUSTERDOWN")
        assert time.monotonic() - begun >= 5, "the next pipeline waits again"
