"""A command about all keys stays atomic if the only shard splits while it is in flight."""

import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from clusters import identity, leaders
from harness import info, raft_shards, wait_until
from network import HEADER_BYTES, Network, make

# In a greeting, the class of the connection follows the magic word and two feature levels.
CLASS_AT = HEADER_BYTES + 10
FORWARD = b"\x01"


class HeldForwarding(Network):
    """Holds what one node forwards. Its replicas go on, so the cluster can still split."""

    held = None

    def _copy(self, source, sink, who, index, forward, pair):
        greeting = bytearray()

        def sendall(data):
            greeting.extend(data[: CLASS_AT + 1 - len(greeting)])
            while forward and greeting[CLASS_AT:] == FORWARD and self.held is not None and who[0] == self.held:
                self.held_back = True
                time.sleep(0.01)
            sink.sendall(data)

        super()._copy(source, SimpleNamespace(sendall=sendall), who, index, forward, pair)


def test_a_flush_that_meets_the_first_split_becomes_a_transaction(cluster, request):
    made = cluster(settings={"cluster-balance": "off"}, start=False)
    network = HeldForwarding(made.nodes)
    request.addfinalizer(network.close)
    make(made, network)
    made.wait_leaders_at_home()
    leading = leaders(made.nodes[0]).values()
    node, other, _ = sorted(made.nodes, key=lambda it: identity(it) in leading)
    other.call("MSET", *(word for number in range(60) for word in (f"key:{number}", 1)))
    made.cli("drain", node.address, "--node", other.address)
    network.held = made.nodes.index(node)
    with ThreadPoolExecutor(1) as pool:
        try:
            flush = pool.submit(wait_until, "the flush succeeds", lambda: node.call("FLUSHDB"))
            wait_until("the flush is held", lambda: network.held_back)
            made.cli("shards", 2, "--no-wait", "--node", other.address)
            wait_until("the shard has split", lambda: len(raft_shards(other)) == 2)
        finally:
            network.held = None
        assert flush.result() == "OK"
    with node.client() as client:
        assert client.call("DBSIZE") == 0 and int(info(client)["cross_shard_commits"]) > 0
