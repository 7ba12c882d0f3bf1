"""What the system tests of clusters share: the status, waits for it, and a network that refuses connections."""

import binascii
import itertools
import json
import sys
import time
from types import SimpleNamespace

from harness import ROOT, wait_until

sys.path.append(str(ROOT / "tests" / "faults"))

from network import Network, make

NODE_TIMEOUT_S = 2


class Firewall(Network):
    """A network that can also reset the connections that one node makes to another, and leave the reverse ones alone."""

    refused = frozenset()

    def refuse(self, pairs):
        self.refused = {(self.nodes.index(dialler), self.nodes.index(dialled)) for dialler, dialled in pairs}

    def _copy(self, source, sink, who, index, forward, pair):
        def recv(size):
            data = source.recv(size)
            return b"" if (who[0], index) in self.refused else data

        super()._copy(SimpleNamespace(recv=recv), sink, who, index, forward, pair)


def start_behind_proxies(cluster, request):
    """Starts a cluster whose bus goes through a `Firewall`, and returns that."""
    network = Firewall(cluster.nodes)
    request.addfinalizer(network.close)
    make(cluster, network)
    cluster.wait_leaders_at_home()
    return network


def status(node):
    return json.loads(node.call("CLUSTER", "STATUS", "JSON"))


def problems(node):
    report = status(node)
    assert report["healthy"] == (not report["problems"])
    return report["problems"]


def identity(node):
    fields = node.call("CLUSTER", "DESCRIBE")
    return dict(zip(fields[::2], fields[1::2], strict=True))[b"id"].decode()


def leaders(node):
    """The id of each shard's leader by number, and that of the metadata's under "metadata"."""
    report = status(node)
    of_metadata = next((member["id"] for member in report["nodes"] if member["metadata_leader"]), None)
    return {shard["shard"]: shard["leader"] for shard in report["shards"]} | {"metadata": of_metadata}


def terms(node):
    return {shard["shard"]: shard["term"] for shard in status(node)["shards"]}


def keys_by_leader(node):
    """For each node that leads a shard, a key of that shard, by the node's id."""
    keys = {}
    for first, last, leader, *_ in node.call("CLUSTER", "SLOTS"):
        names = (f"key:{number}" for number in itertools.count())
        if leader[2].decode() not in keys:
            in_range = (name for name in names if first <= binascii.crc_hqx(name.encode(), 0) % 16384 <= last)
            keys[leader[2].decode()] = next(in_range)
    return keys


def leader_first(made):
    """The nodes of a cluster once its leaders have settled, beginning with the leader of the first shard."""
    leader = made.wait_leaders_at_home()["shards"][0]["leader"]
    return sorted(made.nodes, key=lambda node: identity(node) != leader)


def wait_healthy(node):
    wait_until("the cluster is healthy and settled", lambda: (now := status(node))["healthy"] and now["settled"])


def wait_counted(node, channel, subcommand="NUMSUB"):
    """Waits until a node counts another's subscriber, which SUBSCRIBE awaits only briefly. A script sees that count."""
    script = f"return redis.call('PUBSUB', '{subcommand}', ARGV[1])[2]"
    wait_until(f"{node.address} counts the subscriber of {channel}", lambda: node.call("EVAL", script, 0, channel))


def assert_counted(change, count, expected, patience_s=0.5):
    """Right after `change()`, `count()` returns `expected`. A node waits only `patience_s` for another's subscriber counts,
    so after a longer time the count need only follow."""
    begun = time.monotonic()
    change()
    if (counted := count()) != expected:
        assert time.monotonic() - begun >= patience_s, f"counted {counted} instead of {expected}"
        wait_until(f"the count changes from {counted} to {expected}", lambda: count() == expected)


def all_codes(node):
    return {it["code"] for it in status(node)["problem_list"]}


def codes(node):
    """The codes in a node's status, except the warnings that depend on the machine that runs the tests."""
    return all_codes(node) - {"disk-low", "overloaded", "slow-link"}


def wait_for_problem(node, code, *words):
    """Waits until one problem in a node's status has this code and all these words."""
    seen = []

    def is_named():
        seen[:] = [(it["code"], f"{it['cause']}; {it['next_step']}") for it in status(node)["problem_list"]]
        return any(found == code and all(word in line for word in words) for found, line in seen)

    try:
        wait_until(f"{node.address} names the problem {code} with {words}", is_named, 45)
    except AssertionError as error:
        raise AssertionError(f"{error}; it names {seen}") from None


def wait_served(nodes, keys):
    """Waits until every node writes and reads every key."""
    for node, key in itertools.product(nodes, keys):

        def is_served(node=node, key=key):
            return node.call("SET", key, node.port) == "OK" and node.call("GET", key) == b"%d" % node.port

        wait_until(f"{node.address} serves {key}", is_served, 30)
