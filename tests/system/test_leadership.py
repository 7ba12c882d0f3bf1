"""A node that cannot serve stops leading, and the status names the cause."""

import os
import re
import time

import pytest
from clusters import (
    NODE_TIMEOUT_S,
    identity,
    keys_by_leader,
    leaders,
    problems,
    start_behind_proxies,
    status,
    terms,
    wait_for_problem,
    wait_served,
)
from harness import ReplyError, info, wait_until

SETTINGS = {"node-timeout": NODE_TIMEOUT_S * 1000}
# Longer than a leader waits before it returns a shard to the preferred node.
RETURN_DELAY_S = 7
# Long enough for a follower without heartbeats to ask for votes.
ELECTION_TIMEOUTS_S = 1.5


def assert_leaders_stay(observer, avoided, groups):
    """For longer than it takes a leader to return, no avoided node leads and the status is never healthy."""
    names, end = {identity(node) for node in avoided}, time.monotonic() + RETURN_DELAY_S
    before = terms(observer)
    while time.monotonic() < end:
        assert names.isdisjoint(map(leaders(observer).get, groups))
        assert problems(observer)
        time.sleep(0.5)
    # A loaded machine may cause an election; a flapping leader causes two terms in each round.
    assert all(term - before[shard] <= 1 for shard, term in terms(observer).items())


@pytest.mark.parametrize("group", ["metadata", 1])
def test_a_node_that_accepts_no_connections_stops_leading(cluster, request, group):
    cluster = cluster(nodes=4, shards=4, settings=SETTINGS, start=False)
    network = start_behind_proxies(cluster, request)
    keys = keys_by_leader(cluster.nodes[0])
    victim = next(node for node in cluster.nodes if identity(node) == leaders(cluster.nodes[0])[group])
    others = [node for node in cluster.nodes if node is not victim]
    network.refuse((other, victim) for other in others)

    wait_until("others lead", lambda: not {identity(victim), None} & set(leaders(others[0]).values()))
    wait_served(cluster.nodes, keys.values())
    for node in cluster.nodes:
        wait_for_problem(node, "link-cut", victim.address, "no other node can connect")
    # The victim must also find leaders that are elected while none can call it.
    for other in others[:2]:
        wait_until("another node takes over", lambda other=other: other.call("CLUSTER", "FAILOVER"))
        time.sleep(ELECTION_TIMEOUTS_S)
        wait_served([victim], keys.values())
    wait_until("the metadata can change", lambda: others[0].call("CONFIG", "SET", "maxmemory-policy", "volatile-ttl"))


@pytest.mark.heavy
@pytest.mark.parametrize("is_watched", [False, True])
def test_leadership_avoids_both_ends_of_a_cut_link(cluster, request, is_watched):
    cluster = cluster(nodes=3, shards=3, settings=SETTINGS, start=False)
    network = start_behind_proxies(cluster, request)
    one, other, third = cluster.nodes
    keys = keys_by_leader(one)
    network.cut([(0, 1), (1, 0)])

    wait_until("the third node leads all groups", lambda: set(leaders(third).values()) == {identity(third)})
    wait_served(cluster.nodes, keys.values())
    for node in cluster.nodes:
        wait_for_problem(node, "link-cut", one.address, other.address, "is cut")
    assert "replace" not in str(problems(one))
    wait_until("only the third node must stay", lambda: status(third)["must_stay"] == [identity(third)])
    if is_watched:
        assert_leaders_stay(third, [one, other], ["metadata", 1, 2, 3])
        network.heal()
        cluster.wait_leaders_at_home()


def test_the_status_names_a_node_that_cannot_connect_to_others(cluster, request):
    cluster = cluster(nodes=3, shards=1, settings=SETTINGS, start=False)
    network = start_behind_proxies(cluster, request)
    victim, *others = cluster.nodes
    network.refuse((victim, other) for other in others)
    for node in cluster.nodes:
        wait_for_problem(node, "link-cut", victim.address, "cannot connect to any other node")
    wait_served(others, ["key"])


def write_until_refused(node):
    for number in range(400):
        try:
            node.call("SET", f"large:{number}", os.urandom(100_000))
        except ReplyError as error:
            return str(error)
    raise AssertionError("no write was refused")


@pytest.mark.heavy
@pytest.mark.parametrize("is_watched", [False, True])
def test_a_leader_whose_engine_is_full_stops_leading(cluster, is_watched):
    cluster = cluster(nodes=3, shards=3, settings=SETTINGS, engine="btree", start=False)
    victim, other, _ = cluster.nodes
    victim.settings["btree-map-bytes"] = "16mb"
    cluster.start().wait_leaders_at_home()
    key = keys_by_leader(other)[identity(victim)]
    shard = next(shard for shard, leader in leaders(other).items() if leader == identity(victim))

    with other.client() as client:
        for number in range(20):
            client.pipeline([("SET", f"{{{key}}}{number}:{part}", os.urandom(100_000)) for part in range(10)])
    wait_for_problem(other, "disk-full", victim.address, f"the engine of shard {shard} cannot grow")
    wait_served(cluster.nodes, [key])
    assert leaders(other)[shard] != identity(victim)
    if is_watched:
        assert_leaders_stay(other, [victim], [shard])


@pytest.mark.heavy
def test_the_leader_stays_when_all_engines_are_full(cluster):
    nodes = cluster(3, shards=1, settings={**SETTINGS, "btree-map-bytes": "16mb"}, engine="btree")
    asked = nodes.nodes[0]
    assert "MISCONF" in write_until_refused(asked)
    wait_until("all are full", lambda: sum("cannot grow" in line for line in problems(asked)) == 3)
    wait_for_problem(asked, "disk-full", "writes are refused")

    def is_settled():
        before = terms(asked)
        time.sleep(ELECTION_TIMEOUTS_S)
        return terms(asked) == before

    # Leadership rightly moves until each node has heard that the others are full too.
    wait_until("the leader is settled", is_settled, 15)
    assert_leaders_stay(asked, [], [1])
    assert "broken" not in str(problems(asked))
    assert status(asked)["shards"][0]["leader"]


@pytest.mark.quiet
def test_a_node_that_accepts_no_connections_serves_after_a_lost_election(cluster, request):
    """Its term stays above the leader's, and the leader cannot call it to find that out."""
    cluster = cluster(nodes=3, shards=1, settings=SETTINGS, start=False)
    network = start_behind_proxies(cluster, request)
    leader_id = leaders(cluster.nodes[0])[1]
    leader, follower, victim = sorted(cluster.nodes, key=lambda node: identity(node) != leader_id)

    def cut(*pairs):
        network.cut(tuple(map(cluster.nodes.index, pair)) for pair in pairs)

    def term_of(node):
        with node.client() as client:
            return int(re.search(r"\bterm=(\d+)", info(client, "shards")["shard1"])[1])

    term = term_of(leader)
    network.refuse([(leader, victim), (follower, victim)])
    # The delay leaves time to hold back the vote that follows the pre-vote.
    network.delay_s = 0.1
    cut((leader, follower), (follower, leader), (victim, leader))
    deadline = time.monotonic() + 30
    while term_of(victim) == term:
        assert time.monotonic() < deadline, "the node does not stand for election"
        time.sleep(0.01)
    cut((victim, follower), (victim, leader))
    network.delay_s = 0
    wait_served([leader], ["key"])
    cut()
    wait_served([victim], ["key"])
