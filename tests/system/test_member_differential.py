"""Member ports answer random requests as a Redis Cluster with the same slots does."""

import re
from contextlib import ExitStack
from random import Random

import pytest
from cases import FIXED_SEED, seed_of
from harness import HOST, Client, ReplyError, free_port, wait_until

KEYS = [f"{{{tag}}}{number}" for tag in "abcdef" for number in (1, 2)]
CALL = "return redis.call(unpack(ARGV))"
COMMANDS = [
    *("GET K", "INCR K", "INCR K", "DEL K", "MGET K K", "MSET K 1 K 2", "EXISTS K K", "RENAME K K", "COPY K K"),
    *("DBSIZE", "KEYS *", "KEYS {a}*", "SCAN 0 COUNT 1000", "PUBLISH news m"),
]


def draw(chance):
    def command():
        return [chance.choice(KEYS) if word == "K" else word for word in chance.choice(COMMANDS).split()]

    keys = chance.sample(KEYS, chance.choice([0, 1, 1, 2]))
    header = chance.choice(["", "#!lua flags=allow-cross-slot-keys\n"])
    block = [["MULTI"], command(), command(), ["EXEC"]]
    return chance.choice([[command()], block, [["EVAL", header + CALL, len(keys), *keys, *command()]]])


def normal(reply, ports):
    """Without what depends on the server: ports, the order of keys, and the wording of errors."""
    if isinstance(reply, ReplyError):
        moved = re.match(r"MOVED (\d+) .*:(\d+)", str(reply))
        return (moved[1], ports.index(int(moved[2]))) if moved else str(reply).split()[0]
    if isinstance(reply, list):
        are_keys = all(isinstance(it, bytes) and it.startswith(b"{") for it in reply)
        return sorted(reply) if are_keys else [normal(it, ports) for it in reply]
    return reply


@pytest.mark.heavy
def test_member_ports_answer_as_redis_cluster_does(cluster, server):
    made = cluster(nodes=4, shards=8, settings={"cluster-balance": "off"})
    made.wait_leaders_at_home()
    ranges = made.nodes[0].call("CLUSTER", "SLOTS")
    ours = sorted({entry[2][1] for entry in ranges})
    peers = [server({"cluster-enabled": "yes", "cluster-port": free_port()}, kind="redis8") for _ in ours]
    for low, high, (_, port, *_), *_ in ranges:
        peers[ours.index(port)].call("CLUSTER", "ADDSLOTSRANGE", low, high)
    for peer in peers[1:]:
        peer.call("CLUSTER", "MEET", HOST, peers[0].port, peers[0].settings["cluster-port"])
    wait_until("Redis Cluster is up", lambda: all(b"cluster_state:ok" in it.call("CLUSTER", "INFO") for it in peers))
    chance, sides = Random(seed_of("member ports", FIXED_SEED)), [ours, [peer.port for peer in peers]]
    with ExitStack() as stack:
        clients = {port: stack.enter_context(Client(port)) for ports in sides for port in ports}
        for _ in range(1000):
            requests, at = draw(chance), chance.randrange(len(ours))
            mine, theirs = (normal(clients[ports[at]].pipeline(requests), ports) for ports in sides)
            assert mine == theirs, requests
