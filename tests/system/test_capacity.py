"""Repair, changes of nodes and resharding keep a cluster writable, and say what does not fit."""

import itertools
import json
import os
import shutil
import subprocess
import time

import pytest
from harness import ReplyError, free_port, info, wait_until
from outages import key_of_each_shard

MIB = 1 << 20
QUICK_REPAIR = {"node-timeout": 2000, "replica-replacement-delay": 1000}
SMALL_LOG = {"snapshot-log-bytes": "1mb", "log-segment-bytes": "256kb"}


def write_all(made, commands):
    """Sends idempotent writes one by one. Those that meet a change of leader are sent again."""
    for command in commands:
        wait_until("a write", lambda command=command: made.nodes[0].call(*command))
    made.wait_healthy()
    return len(commands)


def fill(made, mib):
    """Writes so many MiB in random values of 25 kB, and returns the number of keys."""
    return write_all(
        made, [["SET", f"key-{n}", os.urandom(25_000)] for n in range(mib * 40)]
    )


def fill_memory(made, mib):
    """The same with values of 100 kB that cost the log nothing."""
    return write_all(
        made, [["SETRANGE", f"key-{n}", 99_999, "x"] for n in range(mib * 10)]
    )


def figure(node, section, name):
    with node.client() as client:
        return int(info(client, section)[name])


def limit_memory(nodes, free_mib):
    for node in nodes:
        node.call(
            "CONFIG",
            "SET",
            "maxmemory",
            figure(node, "memory", "used_memory") + free_mib * MIB,
        )


def limit_disk(node, used_share):
    size = int(shutil.disk_usage(node.directory).used / used_share)
    subprocess.run(["mount", "-o", f"remount,size={size}", node.directory], check=True)


def cluster_on_small_disks(cluster, small_disk, shards, engine, settings=None):
    made = cluster(shards=shards, settings=SMALL_LOG | (settings or {}), engine=engine, start=False)
    for node in made.nodes:
        small_disk(48, node.directory)
    made.start().wait_healthy()
    return made


def wait_for_snapshots(made, expected):
    def counts():
        return {len({file.parent for file in node.directory.glob("shard-[1-9]/*.kvs")}) for node in made.nodes}

    wait_until(f"{expected} shards have a snapshot on each node", lambda: counts() == {expected})


def take_snapshots(made, log_bytes, expected):
    """Snapshots the shards that have so much log, and none afterwards."""
    for node in made.nodes:
        node.call("CONFIG", "SET", "snapshot-log-bytes", log_bytes)
    wait_for_snapshots(made, expected)
    for node in made.nodes:
        node.call("CONFIG", "SET", "snapshot-log-bytes", "1gb")


class Watch:
    """Waits for a status while it writes to every node that runs. A write that is refused for lack of room fails the test."""

    def __init__(self, made):
        self.made, self.numbers = made, itertools.count()

    def write(self):
        for node in (node for node in self.made.nodes if node.alive):
            try:
                node.call("SET", f"probe-{next(self.numbers) % 16}", 1)
            except ReplyError as error:
                assert not str(error).startswith(("OOM", "MISCONF")), (
                    f"{node.address}: {error}"
                )

    def until(self, what, condition, within_s=270):
        def look():
            # A status costs every node a report, so it is not asked for in a tight loop.
            time.sleep(0.5)
            self.write()
            status = self.made.status()
            return condition(status) and status

        return wait_until(what, look, within_s)

    def until_done(self):
        return self.until(
            "all jobs are done", lambda status: status["settled"] and status["jobs"]
        )

    def until_job_says(self, text):
        return self.until(
            f"a job says {text!r}",
            lambda status: any(
                text in (job["obstacle"] or "") for job in status["jobs"]
            ),
        )


def order(made, *words):
    return made.cli(*words, "--node", made.nodes[0].address)


def count_keys(made):
    return len(made.nodes[0].call("KEYS", "key-*"))


def replicas_on(status, node):
    name = next(it["id"] for it in status["nodes"] if it["port"] == node.port)
    return sum(
        replica["node"] == name
        for shard in status["shards"]
        for replica in shard["replicas"]
    )


def test_a_repair_waits_for_memory(cluster):
    made = cluster(nodes=4, shards=2, settings=QUICK_REPAIR)
    keys, watch = fill_memory(made, 20), Watch(made)
    status = made.status()
    lost = max(made.nodes[1:], key=lambda node: replicas_on(status, node))
    survivors = [node for node in made.nodes if node is not lost]
    limit_memory(survivors, free_mib=6)
    lost.kill()

    status = watch.until(
        "the status names the lack",
        lambda status: "lacks memory" in str(status["problems"]),
        60,
    )
    assert not status["healthy"] and replicas_on(status, lost) == 2

    limit_memory(survivors, free_mib=40)
    watch.until(
        "the replicas are rebuilt", lambda status: replicas_on(status, lost) == 0
    )
    assert count_keys(made) == keys


@pytest.mark.heavy
def test_a_full_cache_is_repaired_and_resharded(cluster):
    made = cluster(
        nodes=4, shards=2, settings={**QUICK_REPAIR, "maxmemory-policy": "allkeys-lru"}
    )
    keys, watch = fill_memory(made, 8), Watch(made)
    status = made.status()
    lost = max(made.nodes[1:], key=lambda node: replicas_on(status, node))
    limit_memory(made.nodes, free_mib=0)
    lost.kill()
    watch.until(
        "the replicas are rebuilt", lambda status: replicas_on(status, lost) == 0
    )
    order(made, "shards", 1, "--no-wait")
    watch.until("one shard is left", lambda status: len(status["shards"]) == 1)
    assert count_keys(made) > keys // 4


def test_a_removal_waits_for_memory_and_its_dry_run_says_so(cluster):
    made = cluster(nodes=4, shards=4)
    keys, watch = fill_memory(made, 32), Watch(made)
    limit_memory(made.nodes, free_mib=6)
    assert "lacks memory" in order(
        made, "remove-node", made.nodes[3].address, "--dry-run"
    )
    order(made, "remove-node", made.nodes[3].address, "--no-wait")
    watch.until_job_says("lacks memory")

    limit_memory(made.nodes, free_mib=40)
    assert len(watch.until_done()["nodes"]) == 3
    assert count_keys(made) == keys


def test_a_node_reports_the_memory_of_data_that_has_just_arrived(cluster):
    node = cluster(1, 1, 1).nodes[0]
    with node.client() as client:
        for count in range(1, 6):
            client.call("SETRANGE", f"key-{count}", 16 * MIB - 1, "x")
            (report,) = json.loads(client.call("CLUSTER", "STATUS", "JSON"))["nodes"]
            assert report["memory"]["used_bytes"] > count * 16 * MIB


@pytest.mark.heavy
def test_a_small_new_node_gets_what_fits(cluster, server):
    made = cluster(shards=4)
    # A node needs this much only once it has joined.
    empty_bytes = figure(made.nodes[0], "memory", "used_memory")
    fill_memory(made, 32)
    new = server({"cluster-enabled": "yes", "cluster-port": free_port()})
    new.call("CONFIG", "SET", "maxmemory", empty_bytes + 22 * MIB)
    order(made, "add-node", new.address, "--no-wait")
    made.nodes.append(new)
    watch = Watch(made)
    status = watch.until_done()
    assert replicas_on(status, new) in (1, 2) and "lacks memory" in str(status["notes"])

    new.call("CONFIG", "SET", "maxmemory", 0)
    watch.until("the node has its share", lambda status: replicas_on(status, new) == 3)


@pytest.mark.parametrize(
    ("policy", "before", "after"),
    [("noeviction", 1, 2), ("allkeys-lru", 1, 2), ("noeviction", 4, 2)],
)
def test_a_resharding_finishes_with_less_free_memory_than_it_migrates(
    cluster, policy, before, after
):
    made = cluster(shards=before, settings={"maxmemory-policy": policy})
    keys = fill_memory(made, 14)
    limit_memory(made.nodes, free_mib=8)
    order(made, "shards", after, "--no-wait")
    assert len(Watch(made).until_done()["shards"]) == after
    assert count_keys(made) == keys and made.total("stats", "evicted_keys") == 0


def test_a_migration_waits_for_a_follower_without_memory(cluster):
    made = cluster(shards=2)
    keys, watch = fill_memory(made, 20), Watch(made)
    status = made.wait_leaders_at_home()
    leaders = {shard["leader"] for shard in status["shards"]}
    port = next(node["port"] for node in status["nodes"] if node["id"] not in leaders)
    follower = next(node for node in made.nodes if node.port == port)
    limit_memory([follower], free_mib=1)
    order(made, "shards", 1, "--no-wait")
    wait_until(
        "the job names the follower",
        lambda: f"node {follower.address} lacks memory" in order(made, "jobs"),
        30,
    )

    limit_memory([follower], free_mib=8)
    watch.until_done()
    assert count_keys(made) == keys


def test_more_shards_than_memory_holds_are_not_created(cluster):
    made = cluster()
    limit_memory(made.nodes, free_mib=20)
    assert "lacks memory" in order(made, "shards", 64, "--dry-run")
    order(made, "shards", 64, "--no-wait")
    assert len(Watch(made).until_job_says("lacks memory")["shards"]) == 1


@pytest.mark.root
@pytest.mark.parametrize("engine", ["hash", "lsm"])
def test_a_resharding_finishes_on_disks_that_are_75_percent_full(
    cluster, small_disk, engine
):
    made = cluster_on_small_disks(cluster, small_disk, 4, engine)
    keys = fill(made, 8)
    # A disk that is sized for the log alone could never hold the snapshots.
    wait_for_snapshots(made, expected=4)
    for node in made.nodes:
        limit_disk(node, 0.75)
    order(made, "shards", 8, "--no-wait")
    assert len(Watch(made).until_done()["shards"]) == 8
    assert count_keys(made) == keys


@pytest.mark.root
def test_a_resharding_finishes_when_one_shard_keeps_the_whole_log(cluster, small_disk):
    """The disk has no room for four new snapshots until the shard that has none has released the older half of the log."""
    made = cluster_on_small_disks(cluster, small_disk, 4, "hash", {"snapshot-log-bytes": "1gb", "disk-reserve-bytes": 0})
    fill(made, 3)
    write_all(made, [["SET", key, os.urandom(25_000)] for key in key_of_each_shard(made.nodes[0])[1:] * 40])
    take_snapshots(made, "1200kb", expected=3)
    write_all(made, [["SET", f"key-{n}", os.urandom(25_000)] for n in range(120, 320)])
    for node in made.nodes:
        limit_disk(node, 0.75)
    order(made, "shards", 8, "--no-wait")
    assert len(Watch(made).until_done()["shards"]) == 8
    assert count_keys(made) == 320


@pytest.mark.root
def test_the_last_slot_of_a_shard_is_not_charged_for_its_whole_file(cluster, small_disk):
    made = cluster_on_small_disks(cluster, small_disk, 2, "btree")
    keys = fill(made, 8)
    for node in made.nodes:
        limit_disk(node, 0.7)
    order(made, "shards", 1, "--no-wait")
    assert len(Watch(made).until_done()["shards"]) == 1
    assert count_keys(made) == keys


@pytest.mark.root
def test_a_resharding_waits_for_disk(cluster, small_disk):
    made = cluster_on_small_disks(cluster, small_disk, 2, "btree")
    # All data of a shard is in one slot, so its migration cannot be split.
    names = [f"key-{{{tag}}}{n}" for tag in key_of_each_shard(made.nodes[0]) for n in range(160)]
    keys, watch = write_all(made, [["SET", name, os.urandom(25_000)] for name in names]), Watch(made)
    for node in made.nodes:
        limit_disk(node, 0.85)
    order(made, "shards", 1, "--no-wait")
    watch.until_job_says("lacks disk space")

    for node in made.nodes:
        limit_disk(node, 0.3)
    watch.until_done()
    assert count_keys(made) == keys
