"""A command about all keys stays atomic if the only shard splits while it is in flight."""

from concurrent.futures import ThreadPoolExecutor

from clusters import identity, leaders, start_behind_proxies
from harness import info, raft_shards, wait_until


def test_a_flush_that_meets_the_first_split_becomes_a_transaction(cluster, request):
    made = cluster(settings={"cluster-balance": "off"}, start=False)
    network = start_behind_proxies(made, request)
    leading = leaders(made.nodes[0]).values()
    node, *others = sorted(made.nodes, key=lambda it: identity(it) in leading)
    node.call("MSET", *(word for number in range(60) for word in (f"key:{number}", 1)))
    made.cli("drain", node.address, "--node", others[0].address)
    made.cli("shards", 2, "--no-wait", "--node", others[0].address)
    network.refuse((node, other) for other in others)
    with ThreadPoolExecutor(1) as pool:
        flush = pool.submit(wait_until, "the flush succeeds", lambda: node.call("FLUSHDB"))
        wait_until("the shard has split", lambda: len(raft_shards(others[0])) == 2)
        network.refuse([])
        assert flush.result() == "OK"
    with node.client() as client:
        assert (client.call("DBSIZE"), info(client)["cross_shard_commits"]) == (0, "1")
