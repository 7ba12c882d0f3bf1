"""A failover, a stall or a planned stop is a pause: each command runs once and gets its real reply."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from clusters import identity, keys_by_leader, leaders, start_behind_proxies
from harness import Client, Disconnected, ReplyError, info, wait_until

SETTINGS = {"cluster-balance": "off"}
KEPT_REPLIES_MAX_BYTES = 8 << 20


def send(node, *commands, protocol=2):
    client = node.client()
    client.call("HELLO", protocol)
    client.send(b"".join(map(Client.encode, commands)))
    return client


def number(node, section, field):
    with node.client() as client:
        return int(info(client, section)[field])


def leader_first(nodes):
    for node in nodes:
        wait_until("a node takes writes", lambda node=node: node.call("SET", "ready", 1))
    name = wait_until("the shard has a leader", lambda: leaders(nodes[0])[1])
    return sorted(nodes, key=lambda node: identity(node) != name)


@pytest.fixture
def three(cluster, request, tmp_path):
    """The network, the leader of the only shard, and its followers. Keys that begin with `d:` are in another engine."""
    (config := tmp_path / "two.toml").write_text('[[keyspace]]\nname = "disk"\nprefix = "d:"\nengine = "lsm"\n')
    made = cluster(settings=SETTINGS | {"config": config}, start=False)
    network = start_behind_proxies(made, request)
    return network, *leader_first(made.nodes)


def lose_replies(network, leader, node):
    network.stall([(network.nodes.index(leader), network.nodes.index(node))])


# Each ends with one more key in the database. With its protocol and its replies.
REQUESTS = [
    ([("INCR", "a")], 2, [1]),
    ([("GET", "b"), ("INCR", "b"), ("GET", "b"), ("INCR", "b"), ("GET", "b")], 2, [None, 1, b"1", 2, b"2"]),
    (
        [("MULTI",), ("HLEN", "c"), ("HINCRBY", "c", "f", 1), ("HGETALL", "c"), ("EXEC",)],
        3,
        ["OK", "QUEUED", "QUEUED", "QUEUED", [0, 1, {b"f": b"1"}]],
    ),
    ([("RPUSH", "e", "x"), ("INCR", "e")], 2, [1, "WRONGTYPE"]),
    ([("EVAL", "return redis.call('INCR', KEYS[1])", 1, "f")], 2, [1]),
    (
        [("MULTI",), ("INCR", "g"), ("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "g"), ("EXEC",)],
        2,
        ["OK", "QUEUED", "QUEUED", [1, b"1"]],
    ),
    ([("LMOVE", "source", "d:target", "LEFT", "LEFT")], 2, [b"first"]),
    ([("BLMOVE", "full", "taken", "LEFT", "LEFT", 0)], 2, [b"first"]),
]


def read(client, count):
    replies = [client.read() for _ in range(count)]
    return [str(reply).split()[0] if isinstance(reply, ReplyError) else reply for reply in replies]


@pytest.mark.parametrize("fault", ["reset", "kill"])
def test_lost_replies_are_recovered(three, fault):
    network, leader, node, _ = three
    for key in ("source", "full"):
        node.call("RPUSH", key, "first", "second")
    node.call("EVAL", "return redis.call('INCR', KEYS[1])", 1, "ready")
    waiter = send(node, ("BZPOPMIN", "jobs", 0), protocol=3)
    wait_until("the client waits at the leader", lambda: number(leader, "clients", "total_blocking_keys"))
    clients, keys = [send(node, protocol=protocol) for _, protocol, _ in REQUESTS], leader.call("DBSIZE")

    lose_replies(network, leader, node)
    for client, (commands, *_) in zip(clients, REQUESTS, strict=True):
        client.send(b"".join(map(Client.encode, commands)))
    leader.call("ZADD", "jobs", 1.5, "first", 2, "second")
    wait_until("the leader has executed all", lambda: leader.call("DBSIZE") == keys + len(REQUESTS) + 1, 10)
    if fault == "kill":
        leader.kill()
    network.reset()
    network.heal()

    for client, (commands, _, expected) in zip(clients, REQUESTS, strict=True):
        assert read(client, len(commands)) == expected
    assert waiter.read() == [b"jobs", b"first", 1.5]
    assert node.call("MGET", "a", "b", "f") == [b"1", b"2", b"1"]
    assert [node.call("LLEN", key) for key in ("e", "source", "full")] + [node.call("ZCARD", "jobs")] == [1] * 4
    assert number(node, "stats", "recovered_outcomes") > len(REQUESTS)
    assert number(node, "stats", "unknown_outcomes") == 0


def test_a_read_only_script_in_a_logged_block_cannot_write(cluster):
    scripts = [("EVAL_RO", "return redis.call('DEL', KEYS[1])", 1, "k"), ("EVALSHA_RO", "0" * 40, 0)]
    made = cluster(settings={"enable-debug-command": "yes"})
    with leader_first(made.nodes)[0].client() as client:
        count, refused, unknown = client.pipeline([("MULTI",), ("INCR", "k"), *scripts, ("EXEC",)])[-1]
        assert (count, client.call("GET", "k")) == (1, b"1")
        assert "not allowed from read-only scripts" in str(refused) and str(unknown).startswith("NOSCRIPT")
        assert "cmdstat_eval_ro" in info(client) and "cmdstat_eval" not in info(client)
    made.check_replicas()


def test_only_those_are_disconnected_whom_a_lost_leader_may_have_owed_a_message(three):
    network, leader, node, other = three
    script = "redis.call('PUBLISH', ARGV[1], 1) return redis.call('INCR', KEYS[1])"
    of_engines = "redis.call('INCR', KEYS[2]) " + script
    node.call("EVAL", script, 1, "ready", "nobody")
    node.call("EVAL", of_engines, 2, "ready", "d:ready", "nobody")
    owed = [send(node, ("SUBSCRIBE", "of:script")), send(other, ("PSUBSCRIBE", "*:block"))]
    owed.append(send(node, ("SUBSCRIBE", "of:engines")))
    spared = send(node, ("SUBSCRIBE", "unrelated"))
    assert [client.read()[2] for client in (*owed, spared)] == [1] * 4
    lose_replies(network, leader, node)
    caller = send(node, ("EVAL", script, 1, "a", "of:script"))
    block = send(node, ("MULTI",), ("INCR", "b"), ("PUBLISH", "of:block", 1), ("EXEC",))
    across = send(node, ("EVAL", of_engines, 2, "c", "d:c", "of:engines"))
    wait_until("the leader has executed all", lambda: leader.call("EXISTS", "a", "b", "c") == 3)
    leader.kill()
    network.reset()
    network.heal()
    assert (caller.read(), read(block, 4)[-1][0], across.read()) == (1, 1, 1)
    for client in owed:
        with pytest.raises(Disconnected):
            read(client, 2)
    assert spared.call("PING") == [b"pong", b""]


def test_replies_past_the_bound_are_unknown_and_not_kept(three):
    network, leader, node, _ = three
    leader.call("SETRANGE", "large", KEPT_REPLIES_MAX_BYTES, "x")
    client = send(node)
    lose_replies(network, leader, node)
    client.send(Client.encode(("GETSET", "large", "small")))
    wait_until("the leader has executed it", lambda: leader.call("STRLEN", "large") == len("small"))
    network.reset()
    network.heal()
    assert str(client.read()).startswith("ERR outcome unknown")
    assert number(node, "stats", "unknown_outcomes") == 1
    assert all(0 < number(each, "stats", "outcome_table_bytes") < 100_000 for each in network.nodes)


@pytest.mark.heavy
def test_a_slow_read_is_retried_only_once(three):
    network, leader, node, _ = three
    node.call("HSET", "hash", "a" * 600_000, 1)
    lose_replies(network, leader, node)
    network.resume()
    assert node.call("HSCAN", "hash", 0, "MATCH", "b*") == [b"0", []]
    network.heal()
    # This one takes minutes, so it might be what brings the leaders down.
    client = send(node, ("HSCAN", "hash", 0, "MATCH", "*" + "a" * 300_000 + "b*"))
    with ThreadPoolExecutor(1) as pool:
        reply = pool.submit(client.read)
        while not wait([reply], 2).done:
            network.reset({(network.nodes.index(node), network.nodes.index(leader))})
    assert "it is not sent to another" in str(reply.result())


def test_a_delayed_write_is_fenced(three):
    network, _, node, _ = three
    client = send(node)
    network.stall(network.links(node), despite_reset=True)
    network.resume()
    assert [client.call("APPEND", "k", "first,"), client.call("APPEND", "k", "second")] == [6, 12]
    network.heal()
    time.sleep(1)
    assert client.call("GET", "k") == b"first,second"


@pytest.mark.heavy
def test_after_a_long_outage_nothing_abandoned_takes_effect(three):
    network, leader, node, _ = three
    writer, waiter = send(node), send(node, ("BRPOP", "jobs", 0))
    wait_until("the client waits at the leader", lambda: number(leader, "clients", "total_blocking_keys"))
    network.stall(network.links(node), despite_reset=True)
    with pytest.raises(ReplyError, match="outcome unknown"):
        writer.call("SET", "k", "late")
    leader.call("LPUSH", "jobs", "job")
    with pytest.raises(Disconnected):
        waiter.read()
    network.resume()
    wait_until("the node writes again", lambda: writer.call("SET", "k", "acknowledged"))
    network.heal()
    time.sleep(1)
    assert (writer.call("GET", "k"), writer.call("LLEN", "jobs")) == (b"acknowledged", 1)


def test_a_deposed_leader_answers_its_own_clients(three):
    network, leader, node, _ = three
    client = send(leader)
    network.stall(network.links(leader, outward=False))
    client.send(Client.encode(("INCR", "count")))
    time.sleep(0.3)
    network.stall(network.links(leader))
    time.sleep(3)
    network.heal()
    assert (client.read(), node.call("GET", "count")) == (1, b"1")


def test_replies_of_a_transaction_across_shards_survive_their_leaders(cluster, request):
    made = cluster(shards=3, settings={"cluster-balance": "off"}, start=False)
    network = start_behind_proxies(made, request)
    node, keys, count = made.nodes[0], list(keys_by_leader(made.nodes[0]).values()), 0
    block = [("MULTI",), *[(name, key) for key in keys for name in ("INCR", "GET")], ("EXEC",)]
    network.delay_s = 0.02
    with node.client() as client, ThreadPoolExecutor(1) as pool:
        # The resets move through the steps of the transaction until two have hit its commit.
        while number(node, "stats", "recovered_outcomes") < 2:
            count += 1
            assert count < 200
            replies = pool.submit(client.pipeline, block)
            time.sleep(0.06 + count % 15 * 0.03)
            network.reset({(0, 1)})
            assert replies.result()[-1] == [count, b"%d" % count] * len(keys)


def test_blocked_clients_wait_through_a_split_a_merge_and_a_failover(cluster):
    made = cluster(settings={"cluster-balance": "off"})
    changes = [
        lambda: made.cli("shards", 3, "--node", made.nodes[0].address),
        lambda: made.cli("shards", 1, "--node", made.nodes[0].address),
        lambda: doomed.kill(),
    ]
    for change in changes:
        name = next(leader for shard, leader in leaders(made.nodes[0]).items() if shard != "metadata")
        doomed, node, _ = sorted(made.nodes, key=lambda node, name=name: identity(node) != name)
        node.call("XADD", "events", "*", "old", 1)
        names = [f"queue:{n}" for n in range(8)]
        pop = send(node, ("BRPOP", *names, 0))
        moves = [send(node, ("BLMOVE", f"from:{n}", f"to:{n}", "LEFT", "LEFT", 0)) for n in range(4)]
        reader = send(node, ("XREAD", "BLOCK", 0, "STREAMS", "events", "other", "more", "$", "$", "$"))
        wait_until("all wait", lambda node=node: number(node, "clients", "blocked_clients") == 6)
        time.sleep(0.5)
        change()
        entry = node.call("XADD", "events", "*", "new", 1)
        assert reader.read() == [[b"events", [[entry, [b"new", b"1"]]]]]
        node.call("LPUSH", names[-1], "job")
        assert pop.read() == [names[-1].encode(), b"job"]
        for n, move in enumerate(moves):
            node.call("LPUSH", f"from:{n}", n)
            assert move.read() == b"%d" % n


def until_closed(client, *command):
    replies = []
    with contextlib.suppress(Disconnected, ConnectionError):
        while True:
            replies.append(client.call(*command))
    return replies


@pytest.mark.parametrize("role", ["standalone", "leader", "follower"])
def test_a_planned_stop_sends_no_error_and_loses_no_reply(server, cluster, role):
    node = server() if role == "standalone" else leader_first(cluster().nodes)[role == "follower"]
    jobs = node.call("RPUSH", "jobs", *range(50_000))
    with ThreadPoolExecutor(12) as pool:
        counting, popping, idle = (
            [pool.submit(until_closed, send(node), *command) for _ in range(4)]
            for command in (("INCR", "count"), ("BLPOP", "jobs", 0), ("BLPOP", "empty", 0))
        )
        wait_until("the clients are busy", lambda: int(node.call("GET", "count") or 0) > 50)
        assert node.stop() == 0
    assert [task.result() for task in idle] == [[]] * 4
    node.start()
    assert int(wait_until("it serves", lambda: node.call("GET", "count"))) == sum(len(it.result()) for it in counting)
    assert jobs - node.call("LLEN", "jobs") == sum(len(task.result()) for task in popping)


def test_a_planned_stop_delivers_replies_to_a_client_that_goes_on_sending(server):
    node, value = server(), b"x" * 1_000_000
    node.call("SET", "job", value)
    idle, client = send(node), send(node, ("GETDEL", "job"))
    wait_until("it is executed", lambda: not node.call("EXISTS", "job"))
    node.process.terminate()
    with pytest.raises(Disconnected):
        idle.read()
    time.sleep(0.2)
    client.send(Client.encode(("PING",)))
    time.sleep(0.1)
    assert client.read() == value
