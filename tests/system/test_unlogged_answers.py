"""Answers without a log entry follow the read policy, and settle unknown outcomes."""

import contextlib
import select
import signal
import time

import pytest
from clusters import identity, keys_by_leader, leaders, start_behind_proxies
from harness import Client, Disconnected, ReplyError, raft_shards, wait_until
from outages import key_of_each_shard

SETTINGS = {"cluster-balance": "off", "enable-debug-command": "yes"}


def send(client, *commands):
    client.send(b"".join(map(Client.encode, commands)))
    return client


def ports(shard):
    """The leader comes first."""
    return [node[b"port"] for node in shard["nodes"]]


def unlogged_requests(a, b):
    """Pipelines with their last replies, if there are no keys. Keys that begin with `d:` are in another engine."""
    commands = [
        (("GET", a), None),
        (("LPOP", a), None),
        (("SPOP", a), None),
        (("ZPOPMIN", a), []),
        (("RPOPLPUSH", a, f"{{{a}}}2"), None),
        (("LMOVE", a, f"d:{{{a}}}", "LEFT", "LEFT"), None),
        (("BLPOP", a, 0.01), None),
        (("BLPOP", a, b, 0.01), None),
        (("XREAD", "BLOCK", 1, "STREAMS", a, "$"), None),
        (("XREAD", "BLOCK", 1, "STREAMS", a, b, "$", "$"), None),
        (("MGET", a, b), [None, None]),
        (("SUNION", a, b), []),
        (("EVAL_RO", "return redis.call('EXISTS', unpack(KEYS))", 2, a, b), 0),
        (("MEMORY", "USAGE", a), None),
        (("FUNCTION", "LIST"), []),
        (("FT._LIST",), []),
    ]
    block = [("MULTI",), ("GET", a), ("GET", b), ("EXEC",)]
    return [([command], reply) for command, reply in commands] + [(block, [None, None])]


@pytest.mark.heavy
@pytest.mark.parametrize(("setting", "own_policy"), [(None, None), ("follower", None), ("lease", "read-index")])
@pytest.mark.usefixtures("debug_build")
def test_only_the_lease_policy_trusts_a_lease(cluster, request, tmp_path, setting, own_policy):
    (config := tmp_path / "two.toml").write_text('[[keyspace]]\nname = "disk"\nprefix = "d:"\nengine = "lsm"\n')
    policy = {"read-policy": setting} if setting else {}
    made = cluster(shards=4, settings=SETTINGS | policy | {"config": config}, start=False)
    network = start_behind_proxies(made, request)
    led = [name for shard, name in leaders(made.nodes[0]).items() if shard != "metadata"]
    leader = max(made.nodes, key=lambda node: led.count(identity(node)))
    own = [ports(shard)[0] == leader.port for shard in raft_shards(leader)]
    requests = unlogged_requests(*[key for key, is_own in zip(key_of_each_shard(leader), own, strict=True) if is_own][:2])

    def connect(node):
        client = node.client()
        if own_policy:
            client.call("CLIENT", "READ-POLICY", own_policy)
        return client

    for node in made.nodes:
        with connect(node) as client:
            assert [client.pipeline(commands)[-1] for commands, _ in requests] == [reply for _, reply in requests]

    clients = {commands[-1]: connect(leader) for commands, _ in requests}
    for commands, _ in requests:
        clients[commands[-1]].pipeline(commands[:-1])
    # A lease that never ends stands for a frozen clock.
    leader.call("DEBUG", "PLANT", "READ-WITHOUT-LEASE")
    network.cut(network.links(leader))
    for command, client in clients.items():
        send(client, command)
    # The GET is refused after some seconds. Requests that go to the log wait for as long as the lease lasts.
    assert isinstance(clients.pop(next(iter(clients))).read(), ReplyError)
    for command, client in clients.items():
        if select.select([client.socket], [], [], 0)[0]:
            assert isinstance(client.read(), ReplyError), command


@pytest.mark.heavy
@pytest.mark.parametrize("policy", ["lease", "read-index", "follower"])
def test_a_read_through_another_node_settles_an_unknown_outcome(cluster, request, policy):
    made = cluster(shards=6, settings=SETTINGS | {"read-policy": policy}, start=False)
    network = start_behind_proxies(made, request)
    by_port, keys = {node.port: node for node in made.nodes}, key_of_each_shard(made.nodes[0])
    writers = [by_port[ports(shard)[0]].client() for shard in raft_shards(made.nodes[0])]
    for key, writer in zip(keys, writers, strict=True):
        writer.call("SET", key, 0)
    network.cut(link for node in made.nodes for link in network.links(node))
    for key, writer in zip(keys, writers, strict=True):
        send(writer, ("INCR", key))
    errors = [str(writer.read()) for writer in writers]
    assert all(error.startswith(("ERR outcome unknown", "CLUSTERDOWN")) for error in errors), errors
    readers = [(key, send(node.client(), ("GET", key))) for key in keys for node in made.nodes]
    network.heal()
    seen = [(key, reply) for key, reader in readers if not isinstance(reply := reader.read(), ReplyError)]
    made.wait_healthy()
    assert seen and seen == [(key, b"%d" % made.nodes[0].call("INCRBY", key, 0)) for key, _ in seen]


def test_a_read_settles_the_writes_in_the_queue_of_a_stopped_leader(cluster, request):
    made = cluster(settings=SETTINGS, start=False)
    network = start_behind_proxies(made, request)
    name = leaders(made.nodes[0])[1]
    leader, node, other = sorted(made.nodes, key=lambda it: identity(it) != name)
    keys = [f"key:{number}" for number in range(6)]
    node.call("SET", "connected", 1)
    network.cut(network.links(leader, inward=False) + network.links(other))
    writers = []
    for key in keys:
        writers.append(send(node.client(), ("INCR", key)))
        time.sleep(0.03)
    leader.freeze()
    assert all(isinstance(writer.read(), ReplyError) for writer in writers)
    # The followers stay apart, so that the leader can keep its term.
    network.cut(link for link in network.links(other) if link not in network.links(leader))
    network.delay_s = 0.02
    leader.process.send_signal(signal.SIGCONT)
    seen = wait_until("a read succeeds", lambda: leader.call("MGET", *keys))
    network.heal()
    wait_until("a write succeeds", lambda: leader.call("SET", "later", 1))
    assert leader.call("MGET", *keys) == seen


@pytest.mark.heavy
def test_a_failover_after_a_forgotten_commit_is_only_a_pause(cluster):
    made = cluster(nodes=4, shards=4, settings=SETTINGS)
    node = next(it for it in made.nodes if any(it.port not in ports(shard) for shard in raft_shards(it)))
    keys = key_of_each_shard(node)
    node.call("DEBUG", "FAIL", "driver-all-committed", "KILL")
    with contextlib.suppress(Disconnected, OSError):
        node.call("DEL", *keys)
    node.process.wait()
    node.start()
    # The leaders forget the commit after 30 seconds, and raise their lock epochs.
    time.sleep(35)
    made.wait_leaders_at_home()
    far, shard = next(it for it in zip(keys, raft_shards(node), strict=True) if node.port not in ports(it[1]))
    victim = next(it for it in made.nodes if it.port == ports(shard)[0])
    near = keys_by_leader(node)[identity(node)]
    node.call("SET", far, 0)
    victim.freeze()
    client = send(node.client(), ("MSET", far, 1, near, 1))
    time.sleep(0.3)
    victim.kill()
    assert client.read() == "OK"
