"""Requests through different nodes do not conflict without need, and concurrent ones share entries and messages."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import leader_first, wait_counted
from harness import ReplyError, info, raft_shards, wait_until
from test_isolation import shards_of

pytestmark = pytest.mark.heavy

SETTINGS = {"cluster-balance": "off"}
# Their slots are on several of four shards.
TAGS = "abcdefgh"
INCR_BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"


def cross_shard(made, name):
    return made.total("everything", f"cross_shard_{name}")


def bus(made, field):
    lines = (line for node in made.nodes for line in node.call("CLUSTER", "INFO").decode().split())
    return sum(int(line.partition(":")[2]) for line in lines if line.startswith(field + ":"))


def on_each_node(made, rounds, commands_of):
    """Sends `commands_of(number of the node)` as a pipeline through all nodes at once. Returns each node's replies."""

    def send(number):
        with made.nodes[number].client() as client:
            return [client.pipeline(commands_of(number)) for _ in range(rounds)]

    with ThreadPoolExecutor(len(made.nodes)) as pool:
        return list(pool.map(send, range(len(made.nodes))))


def wave(clients, command_of):
    """Sends one command on each connection before it reads any reply."""
    for number, client in enumerate(clients):
        client.send(client.encode(command_of(number)))
    return [client.read() for client in clients]


@pytest.mark.parametrize("kind", ["pipeline", "block", "script"])
def test_other_keys_of_the_same_slots_do_not_conflict(cluster, kind):
    made, rounds = cluster(nodes=4, shards=4, settings=SETTINGS), 40
    made.wait_leaders_at_home()

    def commands_of(number):
        keys = [f"{{{tag}}}{number}" for tag in TAGS]
        if kind == "script":
            return [("EVAL", "for i = 1, 8 do redis.call('INCR', KEYS[i]) end", len(keys), *keys)]
        increments = [("INCR", key) for key in keys]
        return increments if kind == "pipeline" else [("MULTI",), *increments, ("EXEC",)]

    on_each_node(made, rounds, commands_of)
    assert cross_shard(made, "commits") >= 4 * rounds and cross_shard(made, "conflicts") == 0
    keys = [f"{{{tag}}}{number}" for tag in TAGS for number in range(4)]
    assert made.nodes[0].call("MGET", *keys) == [b"%d" % rounds] * len(keys)


@pytest.mark.quiet
def test_blocks_on_the_same_keys_queue(cluster):
    made, rounds = cluster(shards=4, settings=SETTINGS, conditions={}), 30
    made.wait_leaders_at_home()
    made.impose(round_trip_ms=20)
    replies = on_each_node(made, rounds, lambda _: [("MULTI",), *(("INCR", tag) for tag in TAGS), ("EXEC",)])
    assert sorted(own[-1] for of_node in replies for own in of_node) == [[count + 1] * len(TAGS) for count in range(3 * rounds)]
    assert cross_shard(made, "aborts") < rounds


@pytest.mark.quiet
def test_concurrent_requests_share_commits_and_messages(cluster):
    made, waves = cluster(nodes=4, shards=4, settings=SETTINGS, conditions={}), 10
    made.wait_leaders_at_home()
    made.impose(round_trip_ms=4)
    clients = [made.nodes[0].client() for _ in range(64)]
    for count in range(1, waves + 1):
        assert wave(clients, lambda n: ("EVAL", INCR_BOTH, 2, f"{{a}}{n}", f"{{b}}{n}")) == [count] * len(clients)
    assert cross_shard(made, "commits") < waves * len(clients) / 4
    wave(clients, lambda n: ("MSET", *(word for tag in TAGS for word in (f"{{{tag}}}{n}", f"{tag}{n}"))))
    for client in clients[::2]:
        client.call("HELLO", 3)
    before = bus(made, "cluster_stats_messages_sent")
    for _ in range(waves):
        replies = wave(clients, lambda n: ("MGET", "missing", *(f"{{{tag}}}{n}" for tag in TAGS)))
        assert replies == [[None, *(f"{tag}{n}".encode() for tag in TAGS)] for n in range(len(clients))]
    # Alone, each takes two calls to three other leaders.
    assert bus(made, "cluster_stats_messages_sent") - before < 6 * waves * len(clients)


def test_gathered_pipelines_of_all_nodes_take_turns_on_common_keys(cluster):
    made, waves = cluster(nodes=4, shards=4, settings=SETTINGS), 8
    made.wait_leaders_at_home()
    clients = [node.client(timeout_s=60) for node in made.nodes for _ in range(16)]
    for count in range(1, waves + 1):
        # The clients with the same position on different nodes share their keys.
        for number, client in enumerate(clients):
            client.send(b"".join(client.encode(("INCR", f"{{{tag}}}{number % 16}")) for tag in TAGS))
        replies = [[client.read() for _ in TAGS] for client in clients]
        for first in range(16):
            assert sorted(replies[first::16]) == [[4 * count - behind] * len(TAGS) for behind in (3, 2, 1, 0)]


def test_a_lost_shard_fails_no_request_on_other_shards(cluster):
    (node, first), (other, second), (lost, third) = shards_of(cluster(shards=3, replicas=1, settings=SETTINGS), 17)
    clients, pairs = [node.client(timeout_s=30) for _ in first], list(zip(first, second, strict=True))
    pairs[8] = (first[8], third[0])
    for value in range(5):
        assert wave(clients, lambda n, value=value: ("MSET", pairs[n][0], value, pairs[n][1], value)) == ["OK"] * 17
    lost.freeze()
    for client, (one, two) in zip(clients, pairs, strict=True):
        client.send(client.encode(("MSET", one, 9, two, 9)))
    assert [client.read() for client in clients[:8] + clients[9:]] == ["OK"] * 16
    assert other.call("MGET", *second[:8], *second[9:]) == [b"9"] * 16


def test_a_blocked_reader_misses_no_entry_beside_a_lock_in_its_slot(cluster):
    (node, first), _, (lost, third) = shards_of(cluster(shards=3, replicas=1, settings=SETTINGS))
    stream = f"{{{first[0]}}}stream"
    with node.client() as holder, node.client() as reader, node.client() as writer:
        holder.call("MSET", first[0], 1, third[0], 1)
        reader.send(reader.encode(("XREAD", "BLOCK", 5000, "STREAMS", stream, 0)))
        wait_until("the reader waits", lambda: info(writer)["blocked_clients"] == "1")
        lost.freeze()
        holder.send(holder.encode(("MSET", first[0], 2, third[0], 2)))
        wait_until("the key is locked", lambda: info(writer)["cross_shard_locked_slots"] != "0")
        writer.pipeline([("XADD", stream, 1, "field", "value"), ("DEL", stream)])
        assert reader.read() == [[stream.encode(), [[b"1-0", [b"field", b"value"]]]]]


@pytest.mark.parametrize("between", ["publish", "block", "ping"])
def test_commands_without_an_entry_do_not_end_a_batch(cluster, between):
    made, count = cluster(settings=SETTINGS), 100
    leader, follower, other = leader_first(made)
    commands, expected = [], []
    for number in range(count):
        write, message = ("SET", "key", number), ("PUBLISH", "news", number)
        own, replies = {
            "publish": ([write, message], ["OK", 1]),
            "block": ([("MULTI",), message, write, ("PUBLISH", "unheard", 1), ("EXEC",)], ["OK", *["QUEUED"] * 3, [1, "OK", 0]]),
            "ping": ([("SELECT", 1), ("INCR", "key"), ("PING",), ("SELECT", 0), ("ECHO", "x")], ["OK", None, "PONG", "OK", b"x"]),
        }[between]
        commands, expected = commands + own, expected + replies
    with other.client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        for node in (leader, follower):
            leader.call("FLUSHALL")
            increments, before = iter(range(1, count + 1)), made.total("everything", "raft_log_appends")
            with node.client() as client:
                assert client.pipeline(commands) == [reply or next(increments) for reply in expected]
            assert made.total("everything", "raft_log_appends") - before < count / 2
            for number in range(count * (between != "ping")):
                assert subscriber.read() == [b"message", b"news", b"%d" % number]
                assert int(other.call("GET", "key")) >= number


def test_messages_of_a_pipeline_keep_their_order_whoever_sends_them(sharded):
    script = "redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', ARGV[1])"
    commands = []
    for number in range(0, 60, 4):
        commands += [("INCR", "a"), ("PUBLISH", "news", number), ("EVAL", script, 1, "b", number + 1), ("PUBLISH", "news", number + 2)]
        commands += [("MULTI",), ("INCR", "c"), ("PUBLISH", "news", number + 3), ("EXEC",)]
    with sharded[0].client() as client, sharded[1].client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        assert not any(isinstance(reply, ReplyError) for reply in client.pipeline(commands))
        assert [int(subscriber.read()[2]) for _ in range(60)] == list(range(60))


def test_blocks_publish_in_order_for_a_client_that_has_opted_out_of_order(server):
    node = server({"shards": 4})
    with node.client() as client, node.client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        client.call("CLIENT", "ORDERED", "OFF")
        client.pipeline([it for n in range(30) for it in (("MULTI",), ("INCR", TAGS[n % 8]), ("PUBLISH", "news", n), ("EXEC",))])
        assert [int(subscriber.read()[2]) for _ in range(30)] == list(range(30))


def test_a_message_goes_only_to_nodes_with_a_subscriber(cluster):
    made, text = cluster(nodes=4, settings=SETTINGS), "m" * 20_000
    with made.nodes[0].client() as publisher, made.nodes[1].client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        wait_counted(made.nodes[0], "news")

        def crosses_the_bus_once():
            before = bus(made, "cluster_bus_bytes_sent")
            for _ in range(50):
                assert publisher.call("PUBLISH", "news", text) <= 1 and len(subscriber.read()[2]) == len(text)
            return bus(made, "cluster_bus_bytes_sent") - before < 1.5 * 50 * len(text)

        for node, command, name in [(2, "SUBSCRIBE", "late"), (3, "PSUBSCRIBE", "lat?")]:
            wait_until("the other nodes get no copy", crosses_the_bus_once, 20)
            with made.nodes[node].client(timeout_s=10) as late:
                late.call(command, name)
                publisher.call("PUBLISH", "late", "first")
                assert late.read()[-1] == b"first"


@pytest.mark.quiet
def test_a_subscription_does_not_wait_for_a_publisher_that_has_stopped(cluster):
    _, staying, leaving = leader_first(cluster(settings=SETTINGS))
    with staying.client() as subscriber, leaving.client() as publisher:
        subscriber.call("SUBSCRIBE", "news")
        wait_counted(leaving, "news")
        for _ in range(10):
            assert publisher.call("PUBLISH", "news", "x") <= 1 and subscriber.read()[2] == b"x"
        assert leaving.stop() == 0
        begun = time.monotonic()
        subscriber.call("SUBSCRIBE", "other")
        assert time.monotonic() - begun < 0.7


WORKERS = {
    "move": lambda source, target: ("RPOPLPUSH", source, target),
    "blocking": lambda source, target: ("BLMOVE", source, target, "LEFT", "RIGHT", 1),
    "script": lambda source, target: ("EVAL", "return redis.call('RPOPLPUSH', KEYS[1], KEYS[2])", 2, source, target),
}


@pytest.mark.parametrize("worker", WORKERS)
def test_the_first_split_finishes_beside_a_worker_on_long_queues(cluster, worker):
    made, jobs = cluster(settings=SETTINGS), [b"%0100d" % number for number in range(20_000)]
    node, stop = made.nodes[0], threading.Event()
    for number, tag in enumerate(TAGS):
        node.call("RPUSH", tag, *jobs[number :: len(TAGS)])

    def work():
        with node.client() as client:
            while not stop.is_set():
                for source, target in zip(TAGS, TAGS[1:] + TAGS[0], strict=True):
                    assert client.call(*WORKERS[worker](source, target))

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            made.cli("shards", 4, "--node", node.address, within_s=60)
        finally:
            stop.set()
        working.result()
    assert len(raft_shards(node)) == 4
    assert sorted(job for tag in TAGS for job in node.call("LRANGE", tag, 0, -1)) == jobs
