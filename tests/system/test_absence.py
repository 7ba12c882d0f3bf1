"""A voter that was away gets what it has missed from the log, as long as that is much less than the shard."""

import os
import re
from contextlib import suppress
from pathlib import Path

import pytest
from clusters import identity, leader_first
from harness import info, wait_until

MB = 1 << 20
SETTINGS = {"snapshot-log-bytes": "1mb", "log-segment-bytes": "1mb", "appendfsync": "everysec", "cluster-balance": "off", "enable-debug-command": "yes"}
SHARD_MB = 48


def figure(node, name):
    with node.client() as client:
        return int(info(client, "everything")[name])


def copied_bytes(nodes):
    return sum(figure(node, "cluster_snapshot_bytes_sent") for node in nodes)


def written_bytes(node):
    return int(re.search(r"wchar: (\d+)", Path(f"/proc/{node.process.pid}/io").read_text())[1])


def log_bytes(node):
    total = 0
    for path in (node.directory / "log").glob("*.log"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def filled(cluster, engine):
    """A cluster whose shard is far larger than its log."""
    made = cluster(settings=SETTINGS, engine=engine)
    leader, *others = leader_first(made)
    with leader.client(120) as client:
        client.call("SET", "seed", os.urandom(MB // 4))
        for number in range(4 * SHARD_MB):
            client.call("COPY", "seed", f"key:{number}")
    return made, leader, others


def overwrite(node, megabytes):
    """Each megabyte is followed by a pause, in which the replicas take their snapshots."""
    with node.client(120) as client:
        for _ in range(megabytes):
            for _ in range(8):
                client.call("SET", "hot", os.urandom(MB // 8))
            client.call("BLPOP", "nothing", 0.3)


def bring_back(made, node):
    node.start()
    made.wait_healthy()
    made.check_replicas(90)


@pytest.mark.heavy
@pytest.mark.parametrize(("engine", "leader_changes"), [("lsm", False), ("btree", False), ("lsm", True)])
def test_a_short_absence_costs_what_was_missed(cluster, engine, leader_changes):
    made, leader, (other, absent) = filled(cluster, engine)
    overwrite(leader, 4)
    made.check_replicas(90)
    absent.kill()
    overwrite(leader, 6)
    if leader_changes:
        other.call("CLUSTER", "FAILOVER")
        wait_until("the other node leads", lambda: made.status()["shards"][0]["leader"] == identity(other))
    before = copied_bytes([leader, other])
    bring_back(made, absent)
    assert copied_bytes([leader, other]) - before < MB
    # The node that has returned may have written all that it missed at once, and so into one segment.
    wait_until("the log is released", lambda: max(log_bytes(leader), log_bytes(other)) < 5 * MB, 30)


@pytest.mark.heavy
def test_a_long_absence_costs_a_bounded_log_and_a_copy(cluster):
    made, leader, (other, absent) = filled(cluster, "lsm")
    absent.kill()
    for _ in range(6):
        overwrite(leader, 5)
        wait_until("the log is short", lambda: max(log_bytes(leader), log_bytes(other)) < (SHARD_MB // 4 + 10) * MB, 20)

    def is_quiet():
        before = written_bytes(leader)
        leader.call("BLPOP", "nothing", 3)
        return written_bytes(leader) - before < 5 * MB

    wait_until("the leader prepares no copy that it cannot send", is_quiet, 30)
    bring_back(made, absent)
    assert copied_bytes([leader, other]) > SHARD_MB * MB
