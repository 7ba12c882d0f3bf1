"""A slow request across shards delays only the clients of its own keys, and these wait only while they are connected."""

import pytest
from harness import Client, ReplyError, info, wait_until
from test_waits import hang_up_when_delayed

SETTINGS = {"cluster-balance": "off", "enable-debug-command": "yes", "script-max-steps": 10**10}
ENDLESS = "redis.call('INCR', KEYS[1]) while true do redis.call('GET', KEYS[2]) end"


@pytest.fixture
def node(cluster):
    """A cluster of one node, because a long script blocks a standalone server as a whole."""
    return cluster(nodes=1, shards=4, replicas=1, settings=SETTINGS).nodes[0]


@pytest.fixture
def send(request):
    """Sends a pipeline on a new connection, and returns once the node has read it."""

    def start(node, *commands):
        client = Client(node.port, timeout_s=60)
        request.addfinalizer(client.close)
        number = client.call("CLIENT", "ID")
        client.send(b"".join(map(Client.encode, commands)))
        wait_until("the request is read", lambda: b" cmd=client" not in node.call("CLIENT", "LIST", "ID", number))
        return client

    return start


def stat(node, name):
    with node.client() as client:
        return int(info(client, "stats")[f"cross_shard_{name}"])


def kill(node, client):
    wait_until("the script is killed", lambda: node.call("SCRIPT", "KILL"))
    assert "killed" in str(client.read())


def test_a_slow_script_leaves_its_group(node, send):
    # The requests that wait for "a" form one group, with the script in the middle.
    first = send(node, ("EVAL", ENDLESS, 2, "a", "b"))
    wait_until("the locks", lambda: stat(node, "locked_slots") == 2)
    writers = [send(node, ("MSET", "a", 5, f"{{b}}{number}", number)) for number in range(3)]
    slow = send(node, ("EVAL", ENDLESS, 2, "a", "c"))
    writers += [send(node, ("MSET", "a", 5, f"{{b}}{number}", number)) for number in range(3, 6)]
    kill(node, first)
    assert [writer.read() for writer in writers] == ["OK"] * 6
    assert node.call("MGET", *(f"{{b}}{number}" for number in range(6))) == [b"%d" % number for number in range(6)]
    kill(node, slow)
    assert node.call("GET", "a") == b"5"


def test_a_slow_script_holds_no_other_keys_of_its_pipeline(node, send):
    slow = send(node, ("MSET", "{a}1", 1, "{b}1", 1), ("EVAL", ENDLESS, 2, "a", "b"), ("MSET", "{a}2", 1, "{b}2", 1))
    wait_until("the first write", lambda: node.call("GET", "{a}1") == b"1")
    assert node.call("MSET", "{a}1", 2, "{b}2", 2) == "OK"
    wait_until("the script is killed", lambda: node.call("SCRIPT", "KILL"))
    before, killed, after = (slow.read() for _ in range(3))
    assert (before, after) == ("OK", "OK") and "killed" in str(killed)
    assert node.call("MGET", "a", "{a}1", "{b}2") == [None, b"2", b"1"]


def test_a_stopped_script_takes_effect_once(node, send):
    node.call("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1)
    script = "redis.call('INCR', KEYS[1]) for _ = 1, 3 do redis.call('DEBUG', 'SLEEP', 0.1) end return redis.call('INCR', KEYS[2])"

    def is_stopped():
        """On a busy machine, the script may end before the node stops it."""
        client = send(node, ("MSET", "a", 10, "b", 20), ("EVAL", script, 2, "a", "b"), ("MGET", "a", "b", "c"))
        assert [client.read() for _ in range(3)] == ["OK", 21, [b"11", b"21", None]]
        return stat(node, "reruns") > 0

    wait_until("the script is stopped and runs again", is_stopped)


def test_a_pipeline_of_slow_scripts_lets_other_clients_through(node, send):
    node.call("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1)
    script = """if redis.call('EXISTS', KEYS[1]) == 0 then for _ = 1, 10 do redis.call('DEBUG', 'SLEEP', 0.1) end end
        return {redis.call('INCR', KEYS[2]), redis.call('EXISTS', KEYS[1])}"""
    slow = send(node, *[("EVAL", script, 2, "a", "b")] * 16)
    wait_until("the locks", lambda: stat(node, "locked_slots") == 2)
    assert node.call("MSET", "a", 1, "c", 1) == "OK"
    counts, seen = zip(*(slow.read() for _ in range(16)), strict=True)
    assert counts == tuple(range(1, 17))
    assert (seen[0], seen[-1]) == (0, 1)


@pytest.mark.heavy
def test_a_pipeline_of_slow_commands_takes_short_transactions(node):
    def cpu_ms_of_scan():
        before = node.cpu_seconds()
        for _ in range(2):
            node.call("LREM", "a", 0, "absent")
        return (node.cpu_seconds() - before) * 1000 / 2

    with node.client(120) as client:
        while any(cpu_ms_of_scan() < 30 for _ in range(4)):
            client.call("RPUSH", "a", *["x"] * max(10_000, client.call("LLEN", "a") // 2))
        replies = client.pipeline([("LREM", "a", 0, "absent"), ("INCR", "b")] * 112)
    assert replies[1::2] == list(range(1, 113))
    # A connection's first batch has 16 pairs. Batches that kept growing would have 32 and 64 next.
    assert 0 < stat(node, "direct") + stat(node, "locked") <= 2 * 16 * stat(node, "commits")


@pytest.mark.heavy
def test_requests_that_wait_in_the_driver_end_with_their_clients(cluster, send):
    made = cluster(nodes=2, shards=4, replicas=1, settings=SETTINGS)
    holder = send(made.nodes[0], ("EVAL", ENDLESS, 2, "a", "b"))
    wait_until("the locks", lambda: made.total("stats", "cross_shard_locked_slots") == 2)
    kinds = [
        [("MSET", "a", 1, "b", 1)],
        [("MSETNX", "a", 1, "b", 1)],
        [("INCR", "a"), ("INCR", "b"), ("INCR", "a")],
        [("MGET", "a", "b")],
        [("SINTER", "a", "b")],
        [("EVAL_RO", "return redis.call('MGET', KEYS[1], KEYS[2])", 2, "a", "b")],
    ]
    # On the script's node they wait for its group. On the other, the first waits at a shard, and the rest behind it.
    departed = [send(node, *commands) for node in made.nodes for commands in kinds]
    patient = [send(node, ("MSET", "b", "kept", "c", "kept")) for node in made.nodes]
    for number, node in enumerate(made.nodes):
        hang_up_when_delayed(node, [it.socket for it in departed[number * len(kinds) :][: len(kinds)]])
    for client in departed:
        reply = client.read()
        assert isinstance(reply, ReplyError) and "the client closed its connection" in str(reply)
    kill(made.nodes[0], holder)
    assert [client.read() for client in patient] == ["OK", "OK"]
    assert made.nodes[1].call("MGET", "a", "b") == [None, b"kept"]
