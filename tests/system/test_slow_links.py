"""Distant nodes and saturated links make a cluster slower, but cause no error and no election."""

import os
import re
import shutil
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import Archive
from clusters import all_codes, identity, keys_by_leader, leader_first, leaders, terms, wait_for_problem, wait_healthy
from harness import Client, wait_until
from traffic import Traffic

pytestmark = pytest.mark.quiet

# The balancer would move leaders too.
SETTINGS = {"cluster-balance": "off"}
# Long enough for an idle group to quiesce, and its lease to end.
IDLE_S = 3
LARGE_VALUE = os.urandom(100_000)


def set_own_keys(client, count):
    return "SET", f"key:{client}:{count % 16}", count


def set_large_value(client, _):
    return "SET", f"key:{client}", LARGE_VALUE


@pytest.mark.parametrize("shards", [1, 4])
def test_nodes_250_ms_apart_serve_and_fail_over(cluster, shards):
    made = cluster(shards=shards, settings=SETTINGS, conditions={})
    leader, *survivors = leader_first(made)
    name, keys, before = identity(leader), keys_by_leader(leader).values(), terms(leader)
    made.impose(round_trip_ms=250)
    for node in made.nodes:
        time.sleep(IDLE_S)
        assert node.call("MSET", *(word for key in keys for word in (key, node.port))) == "OK"
        assert node.call("MGET", *keys) == [b"%d" % node.port] * len(keys)
    with Traffic(made.nodes * 2, set_own_keys, pause_s=0) as traffic:
        traffic.wait_served(8)
    assert not traffic.errors and terms(leader) == before

    leader.kill()
    wait_until("survivors lead all groups", lambda: not {name, None} & set(leaders(survivors[0]).values()), 40)
    with Traffic(survivors, set_own_keys) as traffic:
        traffic.wait_served(3, despite_errors=True)


def test_a_leader_and_a_distant_follower_are_a_majority(cluster):
    made = cluster(settings=SETTINGS, conditions={})
    leader, near, far = leader_first(made)
    far.impose(round_trip_ms=150)
    leader.call("SET", "key", 1)
    near.kill()
    time.sleep(IDLE_S + 1)
    with Traffic([leader, far], set_own_keys) as traffic:
        traffic.wait_served(10)
    assert not traffic.errors


def test_the_status_names_a_link_that_is_too_slow(cluster):
    made = cluster(settings=SETTINGS, conditions={})
    leader, _, far = leader_first(made)
    far.impose(round_trip_ms=600)
    wait_for_problem(leader, "slow-link", far.address)
    assert leader.call("SET", "key", 1) == "OK"
    far.impose(round_trip_ms=0)
    wait_until("the problem is gone", lambda: "slow-link" not in all_codes(leader))


def test_large_values_on_a_slow_link_cause_no_election(cluster):
    made = cluster(settings=SETTINGS, conditions={})
    leader, *_ = leader_first(made)
    before, value = terms(leader), os.urandom(15_000_000)
    made.impose(mbit_per_s=100)
    with Traffic(made.nodes, lambda client, _: ("GET", client)) as readers:
        for _ in range(2):
            assert leader.call("SET", "large", value, timeout_s=60) == "OK"
        readers.wait_served()
    assert not readers.errors and terms(leader) == before


def test_many_writers_saturate_the_links_of_four_shards(cluster):
    """Each step of a transaction queues behind the writers' data for longer than a silent driver may keep its locks."""
    made = cluster(shards=4, settings=SETTINGS, conditions={})
    made.wait_leaders_at_home()
    before, tags = terms(made.nodes[0]), keys_by_leader(made.nodes[0]).values()

    def across_shards(client, count):
        # Each node's first request needs the same slots. With endless rivals, its wait would depend on the machine's speed.
        keys = [f"{{{tag}}}:{client}" for tag in tags] if client < 3 and count == 0 else [f"{name}:{client}" for name in "abcd"]
        return "EVAL", "for _, key in ipairs(KEYS) do redis.call('incr', key) end", len(keys), *keys

    made.impose(mbit_per_s=100)
    with Traffic(made.nodes * 90, set_large_value, pause_s=0) as writers:
        writers.wait_served(1)
        with Traffic(made.nodes * 3, across_shards, pause_s=0) as transactions:
            transactions.wait_served(1, within_s=120)
            made.impose(mbit_per_s=0)
    assert not writers.errors and not transactions.errors and terms(made.nodes[0]) == before
    for client, replies in enumerate(transactions.replies):
        written = Counter(key for count in range(len(replies)) for key in across_shards(client, count)[3:])
        assert made.nodes[0].call("MGET", *written) == [b"%d" % times for times in written.values()]


def test_nodes_250_ms_apart_make_restorable_marks(cluster, server, tmp_path):
    archive = Archive(tmp_path)
    made = cluster(shards=4, settings=SETTINGS | archive.settings, conditions={})
    node, target = made.nodes[0], server()
    keys = list(keys_by_leader(node).values())
    made.impose(round_trip_ms=250)
    with Traffic(made.nodes, lambda client, count: ("MSET", *(it for key in keys for it in (key, f"{client}:{count}")))) as traffic:
        traffic.wait_served(1)
        wait_until("a mark is restorable", lambda: archive.mark(node, "distant"), 90)
    assert not traffic.errors
    archive.restore(target, "--mark", "distant")
    assert len(values := set(target.call("MGET", *keys))) == 1 and None not in values


def test_a_replica_is_rebuilt_over_a_saturated_link(cluster):
    made = cluster(settings=SETTINGS | {"enable-debug-command": "yes"}, conditions={})
    *serving, rebuilt = leader_first(made)
    rebuilt.stop()
    with Traffic(serving * 75, set_large_value, pause_s=1) as writers:
        writers.wait_served(1)
    for node in serving:
        node.call("DEBUG", "RELOAD")
    for directory in rebuilt.directory.glob("shard-[1-9]*"):
        shutil.rmtree(directory)
    before = terms(serving[0])
    made.impose(mbit_per_s=100)
    with Traffic(serving * 75, set_large_value, pause_s=0) as writers:
        rebuilt.start()
        writers.wait_served(3)
    assert not writers.errors and terms(serving[0]) == before
    made.wait_healthy()
    made.check_replicas()


def test_leadership_returns_only_to_a_node_that_keeps_up(cluster):
    made = cluster(settings=SETTINGS, conditions={})
    home, *others = leader_first(made)
    name = identity(home)
    home.stop()
    home.impose(sync_ms=500)
    with Traffic(others, set_large_value) as writers:
        writers.wait_served(10, despite_errors=True)
        writers.errors.clear()
        home.start()
        before = terms(others[0])
        # Twice the time after which a leader hands back. The node lacks only a few entries, but takes long to confirm them.
        time.sleep(10)
        assert not writers.errors and terms(others[0]) == before
    home.impose(sync_ms=0)
    made.wait_leaders_at_home()
    assert name in leaders(home).values()


def outlast_stall(made, stall_s):
    """Returns whether every node's transaction succeeded. One may fail only after the five seconds that a command waits."""
    network = made.network
    made.wait_leaders_at_home()
    tags = keys_by_leader(made.nodes[0]).values()
    keys = {node.client(): [f"{{{tag}}}:{node.port}" for tag in tags] for node in made.nodes}

    def write(client, value):
        return ["MSET", *(it for key in keys[client] for it in (key, value))]

    for client in keys:
        client.call(*write(client, "before"))
    links, begun = [link for node in made.nodes for link in network.links(node)], time.monotonic()
    network.stall(links)
    for client in keys:
        client.send(Client.encode(write(client, "after")))
    time.sleep(max(0, begun + stall_s - time.monotonic()))
    # Connections that were dialled meanwhile are late too: TCP repeats a lost SYN after a second.
    network.stall(links)
    network.resume(late_s=1)
    with ThreadPoolExecutor(len(keys)) as pool:
        replies = list(pool.map(lambda client: (client.read(), time.monotonic() - begun), keys))
    wait_healthy(made.nodes[0])
    for client, (reply, waited_s) in zip(keys, replies, strict=True):
        assert reply == "OK" or (waited_s >= 5 and re.match("CLUSTERDOWN .* not executed", str(reply))), replies
        assert set(client.call("MGET", *keys[client])) == {b"after" if reply == "OK" else b"before"}
    return all(reply == "OK" for reply, _ in replies)


def test_transactions_across_shards_outlast_a_stall_of_the_whole_bus(cluster):
    made = cluster(nodes=4, shards=4, settings=SETTINGS, conditions={})
    # A slow machine needs more of the five seconds for its elections.
    assert any(outlast_stall(made, stall_s) for stall_s in (3.8, 3.3, 2.8, 2.3))
