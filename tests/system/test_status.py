"""`cluster status` is DEGRADED while clients suffer or redundancy is missing, and names the cause."""

import shutil
import signal
from pathlib import Path

import pytest
from clusters import (
    identity,
    problems,
    start_behind_proxies,
    status,
    wait_for_problem,
    wait_healthy,
)
from harness import ReplyError, free_port, leader_ports, wait_until

SETTINGS = {"node-timeout": 1000, "enable-debug-command": "yes", "cluster-balance": "plan"}


def test_a_node_over_maxmemory_and_a_migration_that_keeps_failing(cluster):
    (node,) = cluster(nodes=1, shards=2, replicas=1, settings=SETTINGS).nodes
    wait_healthy(node)
    node.call("CONFIG", "SET", "maxmemory", 1)
    wait_for_problem(node, "out-of-memory", node.address, "over maxmemory", "refuses writes")
    with pytest.raises(ReplyError, match="OOM"):
        node.call("SET", "key", "value")
    node.call("DEBUG", "RING", 0, 99, 2)
    wait_for_problem(node, "migration-failing", "from shard 1 to shard 2 keeps failing", "memory")
    node.call("CONFIG", "SET", "maxmemory", 0)
    wait_healthy(node)


def test_slots_that_were_given_and_not_taken(cluster, request):
    cluster = cluster(nodes=3, shards=2, replicas=1, settings=SETTINGS, start=False)
    network = start_behind_proxies(cluster, request)
    by_id = {identity(node): node for node in cluster.nodes}
    source, target = (by_id.pop(shard["leader"]) for shard in status(cluster.nodes[0])["shards"])
    (third,) = by_id.values()
    source.call("DEBUG", "FAIL", "give-applied", "STOP")
    first = next(first for first, _, port in leader_ports(third) if port == source.port)
    third.call("DEBUG", "RING", first, first, 2)
    stat = Path(f"/proc/{source.process.pid}/stat")
    wait_until("the source stops", lambda: stat.read_text().rsplit(")", 1)[1].split()[0] == "T")
    ends = [cluster.nodes.index(source), cluster.nodes.index(target)]
    network.cut([tuple(ends), tuple(reversed(ends))])
    source.process.send_signal(signal.SIGCONT)

    wait_for_problem(third, "slots-unavailable", "1 slots are not served by any shard", "shard 1 has released")
    network.heal()
    wait_healthy(third)


def test_a_replaced_node_that_returns_with_its_old_volume(cluster, tmp_path):
    cluster = cluster(nodes=3, shards=1, settings=SETTINGS)
    asked, _, victim = cluster.nodes
    old_id = identity(victim)
    victim.stop()
    victim.directory.rename(tmp_path / "volume")
    victim.directory.mkdir()
    victim.start()
    wait_until("the empty node replaces it", lambda: old_id not in {node["id"] for node in status(asked)["nodes"]})
    wait_healthy(asked)
    # Otherwise the node rejoins by itself, and the problem lasts only for node-timeout.
    cluster.cli("pause", "--node", asked.address)
    victim.stop()
    shutil.rmtree(victim.directory)
    (tmp_path / "volume").rename(victim.directory)
    victim.start()
    wait_for_problem(asked, "node-down", victim.address, "removed or replaced", "empty its directory")


def test_two_processes_of_one_node(cluster, request, server, tmp_path):
    cluster = cluster(nodes=3, shards=1, settings={"node-timeout": 60_000}, start=False)
    network = start_behind_proxies(cluster, request)
    asked, other, original = cluster.nodes
    original.freeze()
    shutil.copytree(original.directory, tmp_path / "copy")
    original.process.send_signal(signal.SIGCONT)
    # Peers refuse a second process only if they can reach the first.
    network.refuse([(asked, original), (other, original)])
    copy = server({**original.settings, "cluster-port": free_port()}, directory=tmp_path / "copy", start=False)
    copy.launch()

    wait_for_problem(asked, "identity-conflict", "two processes", original.address, copy.address)
    copy.kill()
    wait_until("the line goes", lambda: "two processes" not in str(problems(asked)))


def test_a_shard_with_fewer_voters_than_there_are_nodes_for(cluster, server):
    cluster = cluster(nodes=1, shards=1, replicas=3, settings=SETTINGS)
    (first,) = cluster.nodes
    wait_healthy(first)
    second = server({**first.settings, "cluster-port": free_port()})
    cluster.cli("pause", "--node", first.address)
    cluster.cli("add-node", second.address, "--node", first.address, "--no-wait")
    wait_for_problem(first, "replicas-missing", "only 1 of 2 voters in shard 1", "resume")
    cluster.cli("resume", "--node", first.address)
    wait_healthy(first)


def test_a_node_that_answers_with_loading(cluster):
    made = cluster(nodes=3, shards=1, replicas=1, settings=SETTINGS)
    owner = status(made.nodes[0])["shards"][0]["leader"]
    holder, starting, asked = sorted(made.nodes, key=lambda node: identity(node) != owner)
    # A node that starts waits a while for every shard's leader, and this one has none.
    holder.kill()
    starting.kill()
    starting.launch()
    wait_for_problem(asked, "not-ready", starting.address, "LOADING")
    wait_until("the node serves", lambda: starting.call("PING"))
    wait_until("the problem is gone", lambda: "LOADING" not in str(problems(asked)))


def test_creating_a_cluster_logs_no_error(cluster):
    made = cluster(nodes=3, shards=4)
    assert [line for node in made.nodes for line in node.log_tail(100).splitlines() if " ERROR " in line] == []


def test_status_has_the_memory_disk_and_errors_of_every_node(cluster):
    first, second, _ = cluster().nodes
    second.call("CONFIG", "SET", "maxmemory", 1 << 30)
    with second.client() as client:
        client.pipeline([("CONFIG", "RESETSTAT"), ("GET",), ("GET",)])
    (shown,) = (node for node in status(first)["nodes"] if node["port"] == second.port)
    assert 0 < shown["memory"]["used_bytes"] < shown["memory"]["limit_bytes"] == 1 << 30
    assert shown["disk"]["total_bytes"] == shutil.disk_usage(second.directory).total
    assert shown["error_replies"] == 2
