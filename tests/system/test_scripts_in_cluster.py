"""What differs between nodes reaches a logged script alike on all replicas."""

import threading
import time

import pytest
from clusters import wait_healthy
from harness import raft_shards, wait_until
from network import Network, make
from programs import program_of_level

OBSERVES = """
for i = 1, 300 do redis.call('hset', KEYS[2], i, i) end
for i = 1, 290 do redis.call('hdel', KEYS[2], i) end
local node = redis.call('info', 'server'):match('run_id:(%x+)')
local subscribers = redis.call('pubsub', 'numsub', 'news')[2]
redis.call('rpush', KEYS[1], node, subscribers, redis.call('memory', 'usage', KEYS[2]), os.clock(), redis.call('wait', 1, 0))
return {node, subscribers}
"""
PUBLISHES = "return redis.call('publish', 'news', ARGV[1])"


def test_replicas_store_what_the_clients_node_has_seen(cluster):
    nodes = cluster(settings={"enable-debug-command": "yes"})
    wait_healthy(nodes.nodes[0])
    with nodes.nodes[0].client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        for node in nodes.nodes:
            run_id, count = node.call("EVAL", OBSERVES, 2, "{s}seen", "{s}hash")
            assert b"run_id:" + run_id in node.call("INFO", "server")
            assert count == 1
    nodes.check_replicas()


def test_messages_of_one_connection_keep_their_order(cluster):
    nodes = cluster().nodes
    wait_healthy(nodes[0])
    requests = [["EVAL", PUBLISHES, 1, "k", number] if number % 2 else ["PUBLISH", "news", number] for number in range(60)]
    subscribers = [node.client() for node in nodes]
    for subscriber in subscribers:
        subscriber.call("SUBSCRIBE", "news")
    for node in nodes:
        with node.client() as client:
            client.pipeline(requests)
        for subscriber in subscribers:
            assert [int(subscriber.read()[2]) for _ in requests] == list(range(len(requests)))


def test_messages_of_forwarded_blocks_keep_their_order(cluster, request):
    made = cluster(nodes=4, shards=4, replicas=1, settings={"cluster-slow-node-ms": 5000}, start=False)
    network = Network(made.nodes)
    request.addfinalizer(network.close)
    make(made, network)
    made.wait_leaders_at_home()

    def holder(key):
        slot = made.nodes[0].call("CLUSTER", "KEYSLOT", key)
        (shard,) = (it for it in raft_shards(made.nodes[0]) if any(low <= slot <= high for low, high in it["ranges"]))
        return [node.port for node in made.nodes].index(shard["nodes"][0][b"port"])

    first, second = holder("a"), holder("b")
    entry, listening = {0, 1, 2, 3} - {first, second}
    with made.nodes[listening].client() as subscriber, made.nodes[entry].client() as client:
        subscriber.call("SUBSCRIBE", "news")
        network.cut([(first, listening)])
        threading.Timer(0.1, network.heal).start()
        begun = time.monotonic()
        for key in "ab":
            assert client.pipeline([["MULTI"], ["SET", key, 1], ["PUBLISH", "news", key], ["EXEC"]])[-1][0] == "OK"
        # A leader waits for half a second at most, which a busy machine may need to heal the link.
        may_have_given_up = time.monotonic() - begun >= 0.5
        assert [subscriber.read()[2] for _ in "ab"] == [b"a", b"b"] or may_have_given_up


def test_pubsub_among_many_channels_knows_those_that_are_passed(server):
    node = server()
    with node.client() as subscriber:
        subscriber.call("SUBSCRIBE", *range(1100))
        assert node.call("EVAL", "return redis.call('pubsub', 'numsub', ARGV[1], ARGV[2])", 0, 7, "x") == [b"7", 1, b"x", 0]
        with node.client() as client:
            [refused] = client.pipeline([["EVAL", "return redis.call('pubsub', 'numsub', 7)", 0]])
        assert "passed in KEYS or ARGV" in str(refused)


def test_a_replay_serves_the_same_waiters(server, engine):
    node = server({"appendfsync": "always"}, engine)
    with node.client() as waiter, node.client() as client:
        waiter.send(waiter.encode(["BLMOVE", "from", "to", "LEFT", "LEFT", 0]))
        wait_until("it waits", lambda: b"total_blocking_keys:1" in client.call("INFO", "clients"))
        client.pipeline([["MULTI"], ["RPUSH", "from", "b"], ["LPUSH", "from", "a"], ["EXEC"], ["RPUSH", "to", "c"]])
        assert waiter.read() == b"a"
    node.kill()
    node.start()
    assert [node.call("LRANGE", key, 0, -1) for key in ["from", "to"]] == [[b"b"], [b"a", b"c"]]


# An expression, its text below level 5, and its text from then on.
BY_LEVEL = [
    ("redis.REDIS_VERSION", "7.2.0", "7.4.0"),
    ("redis.call('echo', 19.99)", "19.989999999999998", "19.99"),
    ("redis.call('blpop', 'none', 0)", "not allowed from script", "false"),
    ("redis.call('xread', 'block', 0, 'streams', 'none', 0)", "not allowed with BLOCK", "false"),
    ("redis.call('memory', 'usage', 'none')", "not allowed from script", "false"),
    ("redis.call('info', 'server')", "not allowed from script", "redis_version:7.4.0"),
    ("redis.call('wait', 0, 0)", "not allowed from script", "0"),
    ("type(os.clock())", "nonexistent global", "number"),
    ("type(cjson.new)", "nil", "function"),
    ("cjson.decode('[1,]')", "invalid token", "T_ARR_END"),
]


def stored(node):
    return [text.decode() for text in node.call("MGET", *range(len(BY_LEVEL)))]


def store(node):
    for key, (expression, *_) in enumerate(BY_LEVEL):
        node.call("EVAL", f"redis.call('set', {key}, tostring(select(2, pcall(function() return {expression} end))))", 0)
    return stored(node)


def test_new_entries_have_the_results_of_redis_8(server):
    for (expression, before, after), text in zip(BY_LEVEL, store(server()), strict=True):
        assert after in text and before not in text, expression


@pytest.mark.slow
def test_old_entries_keep_their_results(server):
    node = server({"appendfsync": "always"}, start=False)
    node.program = program_of_level(4)
    old = store(node.start())
    for (expression, before, _), text in zip(BY_LEVEL, old, strict=True):
        assert before in text, expression
    node.kill()
    node.program = None
    assert stored(node.start()) == old
