"""A node does not act on metadata that the cluster has replaced."""

import time

import pytest
from clusters import identity, keys_by_leader, status, wait_healthy
from harness import ReplyError, info, wait_until

# Several rounds of a node's controller and evictor.
OBSERVATION_S = 4


def logs_in(node, user):
    try:
        return node.call("AUTH", user, "secret") == "OK"
    except ReplyError as error:
        assert "WRONGPASS" in str(error)
        return False


def test_a_removed_node_follows_users_and_routes(cluster):
    cluster = cluster(nodes=2, shards=1, replicas=1)
    holder = status(cluster.nodes[0])["shards"][0]["leader"]
    member, removed = sorted(cluster.nodes, key=lambda node: identity(node) != holder)
    member.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all")
    keys = [f"key:{number}" for number in range(20)]
    for key in keys:
        member.call("SET", key, key)
    cluster.cli("remove-node", removed.address, "--node", member.address)
    wait_until("it knows of its removal", lambda: status(removed).get("removed"))
    wait_healthy(member)
    assert logs_in(removed, "app")

    member.call("ACL", "DELUSER", "app")
    wait_until("the deleted user is refused", lambda: not logs_in(removed, "app"), 15)
    cluster.cli("shards", 2, "--node", member.address)
    wait_until("it reads all keys", lambda: all(removed.call("GET", key) == key.encode() for key in keys), 15)


def fill_shard_of(cluster, node, count, value):
    """Writes keys to the shard that a node leads, and returns them."""
    cluster.wait_leaders_at_home()
    tag = keys_by_leader(node)[identity(node)]
    keys = [f"{{{tag}}}{number}" for number in range(count)]
    with node.client() as client:
        assert set(client.pipeline([("SET", key, value) for key in keys])) == {"OK"}
    return keys


@pytest.mark.heavy
def test_a_restarted_node_does_not_evict_by_a_replaced_policy(cluster):
    cluster = cluster(nodes=3, shards=3, replicas=1)
    node, *others = cluster.nodes
    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    keys = fill_shard_of(cluster, node, 200, "x" * 10_000)
    node.stop()
    wait_until("the policy changes", lambda: others[0].call("CONFIG", "SET", "maxmemory-policy", "noeviction"))
    for other in others:
        other.stop()

    node.settings["maxmemory"] = "1mb"
    node.start()
    wait_until("its shard serves", lambda: node.call("EXISTS", keys[0]) in (0, 1))
    time.sleep(OBSERVATION_S)
    for other in others:
        other.start()
    wait_until("it has the new policy", lambda: node.call("CONFIG", "GET", "maxmemory-policy")[1] == b"noeviction")
    assert node.call("EXISTS", *keys) == len(keys)

    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    wait_until("it evicts by a current policy", lambda: node.call("EXISTS", *keys) < len(keys))


@pytest.mark.heavy
@pytest.mark.parametrize("count", [3, 5])
def test_a_restarted_node_does_not_undo_an_engine_change(cluster, count):
    cluster = cluster(nodes=count, shards=count, replicas=1, engine="hash")
    node = cluster.nodes[0]
    keys = fill_shard_of(cluster, node, 100, "value")

    def keys_in_memory():
        with node.client() as client:
            return int(info(client, "engines").get("engine_hash", "keys=0").split(",")[0].removeprefix("keys="))

    for member in cluster.nodes:
        member.stop()
        member.engine = "lsm"
    for member in cluster.nodes:
        member.start()
    wait_until("the keys have moved", lambda: node.call("EXISTS", *keys) == len(keys) and keys_in_memory() == 0)
    wait_until("the change is complete", lambda: status(node)["keyspaces"]["moved_permille"] is None)
    for member in cluster.nodes:
        member.kill()

    for member in cluster.nodes[: count // 2]:
        member.start()
    wait_until("its shard serves", lambda: node.call("EXISTS", *keys) == len(keys))
    time.sleep(OBSERVATION_S)
    assert keys_in_memory() == 0
