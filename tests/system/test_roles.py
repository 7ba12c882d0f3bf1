"""INFO, ROLE, WAIT and SENTINEL agree about replicas."""

from harness import info, wait_until


def replicas(node):
    with node.client() as client:
        client.call("SET", "key", 1)
        return int(info(client, "replication")["connected_slaves"]), len(client.call("ROLE")[2]), client.call("WAIT", 9, 500)


def test_replica_counts_agree(cluster):
    nodes = cluster(nodes=4, shards=2).nodes
    wait_until("all count two", lambda: all(replicas(node) == (2, 2, 2) for node in nodes))
    assert [node.call("SENTINEL", "REPLICAS", "mymaster") for node in nodes] == [[]] * 4
    port = int(nodes[0].call("ROLE")[2][0][1])
    next(node for node in nodes if node.port == port).kill()
    wait_until("all count one", lambda: all(replicas(node) == (1, 1, 1) for node in nodes if node.port != port))
