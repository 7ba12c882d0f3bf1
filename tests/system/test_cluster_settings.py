"""Cluster-wide settings are in force on every node and shard, through restarts, growth and upgrades."""

import re

import pytest
from backups import Archive, wait_for_full_backup
from cluster_settings import (
    ENCODINGS,
    OF_NODES,
    OF_SHARDS,
    key_of_each_shard,
    prepare,
    set_all,
    shown,
    values,
    without_effect,
)
from harness import ROOT, free_port, wait_until
from programs import program_of_level
from upgrading import make_old, start_upgraded, stop_all

ALL = OF_SHARDS | OF_NODES


def restart_all(made):
    for node in made.nodes:
        assert node.stop() == 0
    for node in made.nodes:
        node.start()
    made.wait_healthy()


def redirects(node):
    with node.client() as client:
        return "MOVED" in str(client.pipeline([("DEL", key) for key in range(30)]))


def wait_in_force(nodes, table, keys):
    """A node that has just started may still be catching up."""
    wrong = {}

    def look():
        for node in nodes:
            wrong[node.port] = (shown(node, table).items() ^ values(table).items()) or without_effect(node, table, keys)
        return not any(wrong.values())

    try:
        wait_until("the settings are in force", look, 30)
    except AssertionError as error:
        raise AssertionError(f"{error}: {wrong}") from None


def test_the_table_changes_every_cluster_wide_setting(server):
    page = (ROOT / "docs/reference/settings.md").read_text()
    assert set(re.findall(r"^\| `([\w-]+)` \|.* \| (?:yes|protected) \| yes \| ", page, re.MULTILINE)) == set(ALL)
    node = server({"shards": 2})
    assert not shown(node, ALL).items() & values(ALL).items()
    # That check would wait for its message.
    checked = {name: row for name, row in OF_SHARDS.items() if name != "notify-keyspace-events"}
    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
    assert without_effect(node, checked, ["key"]) == set(checked)
    set_all(node, OF_SHARDS)
    assert not without_effect(node, OF_SHARDS, "abcd")


def test_every_setting_survives_a_restart_a_split_and_a_new_node(cluster, server):
    made = cluster()
    first = made.nodes[0]
    prepare(first)
    assert without_effect(first, OF_NODES, ["key"]) == {name for name, (_, check) in OF_NODES.items() if check}
    set_all(first, ALL)
    restart_all(made)
    made.cli("shards", 4, "--node", first.address)
    made.nodes.append(server({"cluster-enabled": "yes", "cluster-port": free_port()}))
    made.cli("add-node", made.nodes[-1].address, "--node", first.address)

    for node in made.nodes:
        wait_until("the node has the values", lambda node=node: shown(node, ALL) == values(ALL))
        wait_until("the node redirects", lambda node=node: redirects(node))
    # Redirections would keep the other checks from reaching all shards.
    made.cli("unset", "cluster-routing", "--node", first.address)
    wait_in_force(made.nodes, {name: row for name, row in OF_NODES.items() if name != "cluster-routing"}, ["key"])
    made.cli("unset", "cluster-identity", "--node", first.address)
    assert len(keys := key_of_each_shard(first)) == 4
    wait_in_force(made.nodes, OF_SHARDS, keys)


def test_the_configuration_counts_unless_the_cluster_has_a_value(cluster):
    made = cluster(nodes=1, replicas=1)
    (node,) = made.nodes
    node.call("RPUSH", "list", *"abc")
    node.settings |= values(ENCODINGS)
    restart_all(made)
    wait_in_force([node], ENCODINGS, ["key"])
    node.call("CONFIG", "SET", "list-max-listpack-size", 100)
    wait_until("a read sees the change", lambda: node.call("OBJECT", "ENCODING", "list") == b"listpack")
    restart_all(made)
    wait_until("the cluster's value applies", lambda: without_effect(node, ENCODINGS, ["key"]) == {"list-max-listpack-size"})
    made.cli("unset", "list-max-listpack-size", "--node", node.address)
    assert not without_effect(node, ENCODINGS, ["key"])


@pytest.mark.slow
@pytest.mark.parametrize("old_level", [4, 7])
def test_an_upgrade_adopts_the_values_of_idle_shards(cluster, old_level):
    made = cluster(shards=2, settings={"enable-debug-command": "yes"}, start=False)
    make_old(made.nodes, program_of_level(old_level))
    made.start().wait_healthy()
    first, keys = made.nodes[0], key_of_each_shard(made.nodes[0])
    known = {name: ENCODINGS[name] for name in shown(first, ENCODINGS)}
    set_all(first, known)
    assert "hash-max-listpack-entries" not in without_effect(made.nodes[1], known, keys)
    for node in made.nodes:
        # Leaves no entry to replay.
        node.call("DEBUG", "RELOAD")
    stop_all(made)
    start_upgraded(made)
    wait_in_force(made.nodes, known, keys)
    made.check_replicas()


def test_a_restore_brings_the_encoding_settings(tmp_path, server):
    archive = Archive(tmp_path)
    source, target = server(archive.settings | values(ENCODINGS)), server()
    wait_for_full_backup(source)
    wait_until("the mark is restorable", lambda: archive.mark(source, "configured"))
    archive.restore(target, "--mark", "configured")
    assert not without_effect(target, ENCODINGS, ["key"])
