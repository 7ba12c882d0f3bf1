"""A node begins no attempt for a client that has given up, and still serves one that sends and closes."""

import contextlib
import os
import signal
import socket
import time

import pytest
from clusters import identity, keys_by_leader, leaders, start_behind_proxies
from harness import HOST, Client, info, wait_until

SETTINGS = {"cluster-balance": "off", "enable-debug-command": "yes"}
SET_ALL = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end"


def writes(one, other):
    """Pipelines of each kind. Each creates two keys, on the shards of these two."""
    kinds = [
        lambda a, b: [("SET", a, 1), ("SET", b, 1)],
        lambda a, b: [("INCR", a), ("INCR", b), ("INCR", a)],
        lambda a, b: [("SET", a, 1), ("PING",), ("SET", b, 1)],
        lambda a, b: [("MSET", a, 1, b, 1)],
        lambda a, b: [("MULTI",), ("INCR", a), ("INCR", b), ("EXEC",)],
        lambda a, b: [("MULTI",), ("INCR", a), ("PING",), ("INCR", b), ("EXEC",)],
        lambda a, b: [("EVAL", SET_ALL, 2, a, b)],
    ]
    return [kind(f"{{{one}}}a{n}", f"{{{other}}}b{n}") for n, kind in enumerate(kinds)]


def send(node, commands):
    connection = socket.create_connection((HOST, node.port), 30)
    connection.sendall(b"".join(map(Client.encode, commands)))
    return connection


def hang_up(connections):
    """The node cannot tell this from a close, but the test can see when the node is done."""
    for connection in connections:
        connection.shutdown(socket.SHUT_WR)


def wait_closed(connections):
    for connection in connections:
        with connection, contextlib.suppress(ConnectionResetError):
            while connection.recv(1 << 16):
                pass


def follower_and_keys(nodes):
    """A node, and keys of the shards that other nodes lead."""
    keys = keys_by_leader(nodes[0])
    node = min(nodes, key=lambda node: identity(node) in keys)
    others = [key for leader, key in keys.items() if leader != identity(node)]
    return node, others[0], others[-1]


@pytest.mark.parametrize("shards", [1, 3])
def test_a_stalled_node_drops_the_requests_of_departed_clients(cluster, request, shards):
    made = cluster(shards=shards, settings=SETTINGS, start=False)
    network = start_behind_proxies(made, request)
    node, one, other = follower_and_keys(made.nodes)
    node.call("RPUSH", f"{{{one}}}jobs", "job")
    network.stall(network.links(node))
    others = [("FLUSHALL",), ("BLPOP", f"{{{one}}}jobs", 0), ("BLPOP", other, f"{{{one}}}jobs", 0)]
    # The metadata's leader would have these in its log already, but it is replaced during the stall.
    others += [("ACL", "SETUSER", "late"), ("FT.CREATE", "late", "SCHEMA", "a", "TAG")]
    departed = [send(node, commands) for commands in writes(one, other) + [[it] for it in others]]
    time.sleep(1)
    hang_up(departed)
    time.sleep(1.5)
    peer, stalled = next(it for it in made.nodes if it is not node), {None, identity(node)}
    wait_until("the stalled node is replaced", lambda: stalled.isdisjoint(leaders(peer).values()))
    patient = send(node, [("SET", one, "patient")])
    network.reset(set(network.links(node)))
    network.heal()
    wait_closed(departed)
    assert patient.recv(100) == b"+OK\r\n"
    made.wait_healthy()
    assert sorted(node.call("KEYS", "*")) == [one.encode(), f"{{{one}}}jobs".encode()]
    assert (node.call("ACL", "USERS"), node.call("FT._LIST")) == ([b"default"], [])


def test_writes_that_waited_for_an_election_are_dropped(cluster):
    nodes = cluster(settings=SETTINGS).nodes
    node, one, other = follower_and_keys(nodes)
    lost = [it for it in nodes if it is not node]
    for it in lost:
        it.kill()
    departed = [send(node, commands) for commands in writes(one, other)]
    hang_up(departed)
    lost[0].start()
    wait_closed(departed)
    wait_until("the shard has a leader", lambda: node.call("SET", "new", 1))
    assert node.call("KEYS", "*") == [b"new"]


@pytest.mark.quiet
def test_writes_that_waited_in_the_sockets_of_a_stopped_node_are_dropped(cluster):
    node, one, other = follower_and_keys(cluster(settings=SETTINGS).nodes)
    node.call("SET", "old", 1)
    node.freeze()
    departed = [send(node, commands) for commands in writes(one, other)]
    time.sleep(1)
    hang_up(departed)
    node.process.send_signal(signal.SIGCONT)
    wait_closed(departed)
    assert node.call("KEYS", "*") == [b"old"]


@pytest.mark.quiet
def test_writes_that_waited_for_the_locks_of_a_stopped_driver_are_dropped(cluster, request):
    made = cluster(nodes=3, shards=2, settings=SETTINGS)
    made.wait_leaders_at_home()
    driver, one, other = follower_and_keys(made.nodes)
    driver.call("DEBUG", "FAIL", "driver-locked", "STOP")
    written = [word for commands in writes(one, other) for it in commands for word in it if str(word).startswith("{")]
    request.addfinalizer(send(driver, [("MULTI",), ("RENAME", one, other), ("DEL", *written), ("EXEC",)]).close)
    os.waitid(os.P_PID, driver.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    survivors = [node for node in made.nodes if node is not driver]
    departed = [send(node, commands) for node in survivors for commands in writes(one, other)]
    time.sleep(0.4)
    hang_up(departed)
    wait_closed(departed)
    assert survivors[0].call("KEYS", "*") == []


@pytest.mark.quiet
def test_clients_that_send_and_close_are_served(sharded):
    pipelines = [commands for n in range(8) for commands in writes(f"one{n}", f"other{n}")]
    # These conflict with each other, so their transactions are retried.
    pipelines += [[("MULTI",), *[("INCR", f"hot{n}") for n in range(8)], ("EXEC",)]] * 8
    departed = []
    for number, commands in enumerate(pipelines):
        departed.append(send(sharded[number % len(sharded)], commands))
        hang_up(departed[-1:])
    wait_closed(departed)
    assert (sharded[0].call("DBSIZE"), sharded[0].call("GET", "hot0")) == (2 * (len(pipelines) - 8) + 8, b"8")
    with sharded[0].client() as client:
        assert "errorstat_TRYAGAIN" not in info(client)


@pytest.mark.quiet
def test_a_slow_write_does_not_cost_a_streaming_client_its_later_ones(cluster, request):
    made = cluster(settings=SETTINGS, start=False)
    network = start_behind_proxies(made, request)
    node, key, _ = follower_and_keys(made.nodes)
    node.call("SET", key, 0)
    network.delay_s = 0.04
    connection = send(node, [("INCR", key)])
    time.sleep(0.13)
    connection.sendall(Client.encode(("INCR", key)) * 9)
    hang_up([connection])
    wait_closed([connection])
    network.heal()
    assert node.call("GET", key) == b"10"
