"""All nodes of a released cluster are stopped, and start with this build. `corpus_cluster.py` wrote their directories."""

import pytest
from cluster_settings import shown, values, without_effect
from corpus import SCRIPTS_LEVEL, fixture, level_of, newest_level
from corpus_cluster import (
    CLUSTER_WIDE,
    ENCODING,
    SCRIPT_LIMIT,
    by_role,
    contents,
    nodes_in,
    settings_for,
    unpack_nodes,
    write_to_each_shard,
)
from harness import wait_until

# What becomes of each level's tail. Scripts change their results after levels 4 and 8, so those tails must be executed.
FATES = {1: "committed", 2: "truncated", 3: "truncated", 4: "committed", 5: "committed", 6: "committed", 7: "truncated", 8: "committed"}
# Clusters that were created below these levels keep their behaviour.
MEMBER_PORTS_LEVEL, CLUSTER_SCOPE_LEVEL = 5, 6


@pytest.mark.heavy
@pytest.mark.parametrize(("level", "fate"), FATES.items())
def test_a_stopped_cluster_is_upgraded(tmp_path, servers, level, fate):
    expected = unpack_nodes(fixture(level, "cluster"), tmp_path)
    tags, state = expected["tags"], expected["with_tail" if fate == "committed" else "acknowledged"]
    with nodes_in(tmp_path / "data", level, settings_for(tmp_path)) as made:
        servers.extend(made.nodes)
        leader, follower, lagging = by_role(made, expected)
        # The lagging node cannot win an election, so the log of the other one decides.
        first, last = (leader, follower) if fate == "committed" else (follower, leader)
        first.launch()
        lagging.start()
        write_to_each_shard(lagging, tags)
        assert contents(lagging, level, tags) == state

        last.start()
        newest = newest_level()
        wait_until("the level rises", lambda: all(level_of(node) == newest for node in made.nodes))
        made.wait_healthy()
        made.check_replicas()
        settings = values(CLUSTER_WIDE | ENCODING | (SCRIPT_LIMIT if level >= SCRIPTS_LEVEL else {}))
        settings["cluster-use-member-ports"] = "yes" if level >= MEMBER_PORTS_LEVEL else "no"
        settings["cluster-data-scope"] = "cluster" if level >= CLUSTER_SCOPE_LEVEL else "node"
        for node in made.nodes:
            assert contents(node, level, tags) == state
            assert not wait_until("the encodings are known", lambda node=node: [without_effect(node, ENCODING, tags)])[0]
            if level >= SCRIPTS_LEVEL:
                assert node.call("AUTH", "reader", "secret") == "OK"
                assert wait_until("the function runs", lambda node=node: node.call("FCALL", "add", 1, "jobs", node.port))
            assert shown(node, settings) == settings
            log = node.log_path.read_text()
            assert "panicked" not in log and "restored copy" not in log
