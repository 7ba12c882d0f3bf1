"""A cluster has as few shards as it needs, and they are led where the clients are."""

from contextlib import ExitStack

import pytest
from clusters import identity, leaders, status, terms, wait_healthy
from harness import free_port, info, wait_until
from programs import program_of_level
from upgrading import make_old, start_upgraded, stop_all

QUICK = {"cluster-balance-half-life": 1500}
KEYS = [f"key:{number}" for number in range(200)]


def shards_and_notes(node):
    report = status(node)
    return len(report["shards"]), " ".join(report["notes"])


def test_one_shard_until_the_nodes_outnumber_the_replicas(cluster, server):
    cluster = cluster(shards="auto")
    node = cluster.nodes[0]
    with node.client() as client:
        assert client.pipeline([("MULTI",), *(("SET", key, 0) for key in KEYS[:2]), ("EXEC",)])[-1] == ["OK"] * 2
        assert [client.call("SET", key, key) for key in KEYS] == ["OK"] * len(KEYS)
        assert info(client)["cross_shard_commits"] == "0"
    assert shards_and_notes(node)[0] == 1

    cluster.cli("add-node", server({"cluster-enabled": "yes", "cluster-port": free_port()}).address, "--node", node.address)
    shards, notes = shards_and_notes(node)
    assert shards == 4 and "more nodes than replicas" in notes
    assert node.call("MGET", *KEYS) == [key.encode() for key in KEYS]


@pytest.mark.heavy
def test_a_large_shard_splits_unless_the_number_is_pinned(cluster):
    settings = QUICK | {"cluster-shard-max-bytes": "2mb"}
    pinned, automatic = (cluster(shards=shards, settings=settings).nodes[0] for shards in (1, "auto"))
    for node in (pinned, automatic):
        node.call("MSET", *(word for key in KEYS for word in (key, "x" * 15_000)))
    wait_until("it splits", lambda: shards_and_notes(automatic)[0] == 3)
    wait_healthy(automatic)
    assert "outgrew cluster-shard-max-bytes" in shards_and_notes(automatic)[1]
    assert (automatic.call("EXISTS", *KEYS), shards_and_notes(pinned)[0]) == (len(KEYS), 1)


@pytest.mark.slow
def test_an_upgraded_cluster_keeps_its_shards(cluster):
    cluster = cluster(shards="auto", settings={"io-threads": 1}, start=False)
    make_old(cluster.nodes, program_of_level(5))
    cluster.start().wait_healthy()
    stop_all(cluster)
    start_upgraded(cluster)
    node = cluster.nodes[-1]
    wait_until("the status advises", lambda: "every node holds all 3 shards" in shards_and_notes(node)[1])
    wait_healthy(node)
    for count, expected in [("auto", 3), (1, 1), ("auto", 1)]:
        cluster.cli("shards", count, "--node", node.address)
        assert shards_and_notes(node)[0] == expected


@pytest.mark.heavy
@pytest.mark.parametrize(("nodes", "shards"), [(3, 1), (4, 4)])
def test_leaders_follow_the_clients(cluster, nodes, shards):
    cluster = cluster(nodes=nodes, shards=shards, settings=QUICK)

    def read_at(*used):
        with ExitStack() as stack:
            clients = [stack.enter_context(node.client()) for node in used]
            # Alternating keeps the nodes' shares equal in every interval, however slow the reads are.
            assert not any(client.call("GET", key) for key in KEYS for client in clients)

    def leads_its_shards(node):
        read_at(node)
        name = identity(node)
        held = [shard for shard in status(node)["shards"] if any(it["node"] == name for it in shard["replicas"])]
        return all(shard["leader"] == name for shard in held)

    for node in cluster.nodes[1:3]:
        wait_until(f"{node.address} leads", lambda node=node: leads_its_shards(node), 90)
        assert f"most requests entered at {node.address}" in shards_and_notes(node)[1]

    def are_spread():
        read_at(*cluster.nodes)
        return len({leaders(node)[shard] for shard in terms(node)}) == shards and "most requests" not in shards_and_notes(node)[1]

    wait_until("the leaders are spread again", are_spread, 90)
