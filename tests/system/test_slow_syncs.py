"""Disks that are slow but work: elections still end, and snapshots leave the log its share."""

import os

import pytest
from clusters import identity, leader_first, leaders
from harness import info, wait_until
from traffic import Traffic

SETTINGS = {"cluster-balance": "off"}
MIB = 1 << 20


@pytest.mark.quiet
@pytest.mark.parametrize("shards", [1, 4])
def test_a_leader_is_elected_with_syncs_of_300_ms(cluster, shards):
    made = cluster(shards=shards, settings=SETTINGS, conditions={})
    leader, *survivors = leader_first(made)
    name = identity(leader)
    made.impose(sync_ms=300)
    with Traffic(survivors, lambda client, count: ("SET", f"key:{client}:{count}", count)) as traffic:
        traffic.wait_served(3)
        leader.kill()
        wait_until("survivors lead all groups", lambda: not {name, None} & set(leaders(survivors[0]).values()), 40)
        traffic.wait_served(3, despite_errors=True)


@pytest.mark.quiet
def test_leadership_is_transferred_with_syncs_of_300_ms(cluster):
    made = cluster(settings=SETTINGS, conditions={})
    leader, *others = leader_first(made)
    made.impose(sync_ms=300)
    with Traffic(made.nodes * 3, lambda client, count: ("SET", f"key:{client}", count)) as traffic:
        # Of two candidates in a term the higher id wins, so each node takes over once.
        for successor in [*others, leader]:
            traffic.wait_served()
            assert successor.call("CLUSTER", "FAILOVER") == "OK"
        traffic.wait_served()


def snapshots(node):
    """The number of snapshots that a node has begun."""
    with node.client() as client:
        fields = info(client, "persistence")
    return int(fields["aof_rewrites"]) + int(fields["aof_rewrite_in_progress"])


@pytest.mark.heavy
def test_replicas_take_their_snapshots_at_different_points_of_the_log(cluster):
    made = cluster(settings=SETTINGS | {"snapshot-log-bytes": "8mb"}, conditions={"disk_mb_per_s": 20})
    leader, *_ = leader_first(made)
    value, before = os.urandom(64 << 10), {node: snapshots(node) for node in made.nodes}
    # For each node, how many values had been written when it began a snapshot.
    begun_after = {}
    for count in range(400):
        wait_until("a value is written", lambda count=count: leader.call("SET", f"key:{count % 8}", value))
        begun_after |= {node: count for node in made.nodes if node not in begun_after and snapshots(node) > before[node]}
        if len(begun_after) == 3:
            break
    first, _, last = sorted(begun_after.values())
    assert last - first >= 8, f"all began within {last - first} of {last} writes"


@pytest.mark.heavy
def test_a_snapshot_is_synced_in_small_parts(server):
    """A sync of the log waits for the part that the disk is writing."""
    node = server({"appendfsync": "always", "enable-debug-command": "yes"}, "hash", conditions={})
    for number in range(48):
        node.call("SET", f"key:{number}", os.urandom(MIB // 2))
    node.impose(largest_sync_bytes=0)
    assert node.call("DEBUG", "RELOAD") == "OK"
    assert MIB <= node.conditions.largest_sync_bytes <= 4 * MIB
