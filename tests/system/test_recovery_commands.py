"""`kvorum cluster recover`, `kvorum repair --new-identity` and `kvorum cluster unset`."""

import shutil
import time

import pytest
from backups import Archive, backup_status, kvorum
from clusters import identity, status, wait_healthy
from harness import ReplyError, wait_until

KEYS = [f"key{number}" for number in range(50)]


def fill(made):
    made.wait_leaders_at_home()
    for key in KEYS:
        made.nodes[0].call("SET", key, 1)
    made.wait_healthy()


def wait_for_all_keys(node):
    assert wait_until("a reply", lambda: node.call("MGET", *KEYS)) == [b"1"] * len(KEYS)


@pytest.mark.heavy
@pytest.mark.parametrize(("count", "restarts"), [(3, False), (3, True), (5, False)])
def test_a_lost_majority_is_recovered(cluster, count, restarts):
    made = cluster(nodes=count, shards=4)
    fill(made)
    holders = [replica["node"] for replica in made.status()["shards"][0]["replicas"]]
    lost = [node for node in made.nodes if identity(node) in holders[:2]]
    survivor = next(node for node in made.nodes if node not in lost)
    new = [node.start() for node in cluster(nodes=2, start=False).nodes]
    recover = ("cluster", "recover", "--node", survivor.address, *(node.address for node in new))
    assert "no majority is lost" in kvorum(*recover, "--accept-data-loss", code=1)
    for node in lost:
        node.kill()
    if restarts:
        survivor.kill()
        survivor.launch()
    wait_until("it misses them", lambda: sum(not node["up"] for node in status(survivor).get("nodes", [])) == 2)
    wait_until("the loss", lambda: not all(shard["leader"] for shard in status(survivor)["shards"]))
    assert "one empty node for each" in kvorum(*recover[:-1], "--accept-data-loss", code=1)
    assert "Nothing was changed" in kvorum(*recover, code=1)
    assert status(new[0])["cluster"] is None
    kvorum(*recover, "--accept-data-loss")
    wait_healthy(survivor)
    kvorum(*recover, "--accept-data-loss")
    survivor.kill()
    wait_for_all_keys(new[0])


@pytest.mark.heavy
def test_lost_nodes_that_return_undo_no_later_write(cluster):
    made = cluster(shards=3)
    survivor, *lost = made.nodes
    new = [node.start() for node in cluster(nodes=2, start=False).nodes]
    for node in lost:
        node.kill()
    wait_until("the loss", lambda: not all(shard["leader"] for shard in status(survivor)["shards"]))
    kvorum("cluster", "recover", "--node", survivor.address, *(node.address for node in new), "--accept-data-loss")
    wait_healthy(survivor)
    wait_until("the write", lambda: survivor.call("MSET", *(word for key in KEYS for word in (key, 1))))
    assert all(shard["term"] > 1 << 20 for shard in made.wait_healthy()["shards"])
    for node in new:
        node.kill()
    for node in lost:
        node.launch()
    wait_until("they are back", lambda: {node["address"] for node in status(survivor)["nodes"]} == set(made.addresses()))
    wait_for_all_keys(survivor)


@pytest.mark.heavy
def test_wiped_nodes_wait_for_the_recovery(cluster):
    made = cluster(nodes=5, shards=2, settings={"node-timeout": 2000})
    fill(made)
    holders = [replica["node"] for replica in made.status()["shards"][0]["replicas"]]
    lost = [node for node in made.nodes if identity(node) in holders[:2]]
    survivor = next(node for node in made.nodes if node not in lost)
    for node in lost:
        node.kill()
    for node in lost:
        shutil.rmtree(node.directory)
        node.directory.mkdir()
        node.start()
    wait_until("both are suspect", lambda: [node["state"].lower() for node in status(survivor)["nodes"]].count("suspect") == 2)
    time.sleep(3)
    kvorum("cluster", "recover", "--node", survivor.address, *(node.address for node in lost), "--accept-data-loss")
    wait_for_all_keys(survivor)


def test_a_shard_without_a_survivor_is_not_recovered_as_empty(cluster):
    made = cluster(nodes=3, shards=3, replicas=1)
    made.nodes[2].kill()
    new = cluster(nodes=1, start=False).nodes[0].start()
    refusal = kvorum("cluster", "recover", "--node", made.nodes[0].address, new.address, "--accept-data-loss", code=1)
    assert "no surviving node has an open replica of shard" in refusal
    with pytest.raises(ReplyError, match="cluster"):
        made.nodes[0].call("CLUSTER", "ADOPT", "1", "a" * 40, "a" * 40, "127.0.0.1", new.port, new.port)


def renew(original, copy):
    shutil.copytree(original.directory, copy.directory, dirs_exist_ok=True)
    command = ("repair", "--dir", copy.directory, "--new-identity", "staging")
    kvorum(*command[:-1], f"mistyped-{copy.port}")
    kvorum(*command[:3], "--restored")
    kvorum(*command)


def wait_for_foreign_archive(node):
    wait_until("it refuses the archive", lambda: "of another server or cluster" in backup_status(node)["storage_error"])


def test_a_renewed_copy_of_a_cluster_runs_beside_its_original(cluster, tmp_path):
    archive = Archive(tmp_path)
    production, staging = (cluster(nodes=4, shards=2, settings=archive.settings, start=start) for start in (True, False))
    fill(production)
    wait_until("a mark", lambda: archive.mark(production.nodes[0], "before"))
    for node in production.nodes:
        node.kill()
    for original, copy in zip(production.nodes, staging.nodes, strict=True):
        renew(original, copy)
    for node in production.nodes + staging.nodes:
        node.launch()
    for node in staging.nodes:
        wait_until("it answers", lambda node=node: status(node))
    first = staging.nodes[0]
    kvorum("cluster", "add-node", "--node", first.address, *staging.addresses()[1:])
    wait_for_all_keys(first)
    wait_for_foreign_archive(first)
    wait_until("the flush", lambda: first.call("FLUSHALL"))
    wait_for_all_keys(production.nodes[0])
    wait_until("another ID", lambda: status(first)["cluster"] != production.status()["cluster"])
    for made in (production, staging):
        wait_until("its addresses", lambda made=made: {node["address"] for node in made.status()["nodes"]} == set(made.addresses()))


def test_a_renewed_copy_leaves_the_archive_of_a_stopped_original(server, tmp_path):
    archive, own = Archive(tmp_path), Archive(tmp_path, "own")
    production, staging = server(archive.settings), server(archive.settings, start=False)
    wait_until("a mark", lambda: archive.mark(production, "before"))
    production.stop()
    objects = archive.objects()
    renew(production, staging)
    wait_for_foreign_archive(staging.start())
    staging.stop()
    assert archive.objects() == objects
    staging.settings |= own.settings
    staging.start()
    wait_until("a mark", lambda: own.mark(staging, "after"))


def test_a_cluster_wide_setting_is_named_and_can_be_unset(cluster):
    first, second, _ = cluster().nodes

    def wait_for_timeout(node, value):
        wait_until(f"timeout {value}", lambda: int(node.call("CONFIG", "GET", "timeout")[1]) == value)

    first.call("CONFIG", "SET", "timeout", 300)
    second.stop()
    second.settings["timeout"] = 100
    wait_for_timeout(second.start(), 300)
    wait_until("the warning", lambda: "kvorum cluster unset timeout" in second.log_tail(100))
    kvorum("cluster", "unset", "timeout", "--node", first.address)
    wait_for_timeout(first, 0)
    wait_for_timeout(second, 100)
    assert "no cluster-wide setting" in kvorum("cluster", "unset", "port", "--node", first.address, code=1)


def test_a_member_is_not_added_again_under_another_name(cluster):
    first, second, _ = cluster().nodes
    with pytest.raises(ReplyError, match="a" * 8):
        first.call("CLUSTER", "ADD-NODE", "a" * 40, "localhost", second.port, second.settings["cluster-port"])
    assert len(status(first)["nodes"]) == 3
