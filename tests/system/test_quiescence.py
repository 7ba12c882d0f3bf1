"""Idle shards quiesce, and still fail over, serve and report like active ones."""

import signal

import pytest
from clusters import identity, keys_by_leader, leaders, terms, wait_served
from harness import wait_until

SHARDS = 6


def wait_quiescent(nodes):
    wait_until("all replicas are quiescent", lambda: nodes.total("cluster", "cluster_quiescent_replicas") == 3 * SHARDS)


@pytest.mark.heavy
def test_quiescent_shards_wake_without_elections_and_survive_their_leader(cluster):
    nodes = cluster(nodes=3, shards=SHARDS)
    nodes.wait_leaders_at_home()
    victim, survivor, _ = nodes.nodes
    victim_id, keys = identity(victim), keys_by_leader(survivor)
    key, before = keys[victim_id], terms(survivor)

    wait_quiescent(nodes)
    assert survivor.call("SET", key, "awake") == "OK"
    wait_quiescent(nodes)
    assert survivor.call("GET", key) == b"awake"
    assert terms(survivor) == before

    victim.freeze()
    try:
        wait_until("another node takes the write", lambda: survivor.call("SET", key, "paused") == "OK")
        # The read waits in the socket, so it meets the old leader before any news does.
        client = victim.client()
        client.send(client.encode(["GET", key]))
    finally:
        victim.process.send_signal(signal.SIGCONT)
    with client:
        assert client.read() == b"paused"

    nodes.wait_leaders_at_home()
    wait_quiescent(nodes)
    victim.kill()
    wait_until("others lead all shards", lambda: not {None, victim_id} & set(leaders(survivor).values()))
    assert survivor.call("GET", key) == b"paused"

    victim.start()
    nodes.wait_healthy()
    wait_quiescent(nodes)
    wait_served(nodes.nodes, keys.values())
