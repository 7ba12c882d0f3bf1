"""A counted message or a notification arrives, or its subscriber is disconnected. Other subscribers outlast a failover."""

import select
import signal

import pytest
from clusters import leader_first, start_behind_proxies, wait_counted
from harness import Client, Disconnected, info, wait_until

STILL = {"cluster-balance": "off"}
EVENTS = STILL | {"notify-keyspace-events": "K$"}
SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'news', ARGV[1])"
# For each way to publish: how to subscribe, and the requests. The last reply ends with the count.
WAYS = {
    "publish": ("SUBSCRIBE", [("PUBLISH", "news", "m")]),
    "pattern": ("PSUBSCRIBE", [("SET", "key", 1), ("PUBLISH", "news", "m")]),
    "shard": ("SSUBSCRIBE", [("SPUBLISH", "news", "m")]),
    "script": ("SUBSCRIBE", [("EVAL", SCRIPT, 1, "key", "m")]),
    "block": ("SUBSCRIBE", [("MULTI",), ("INCR", "key"), ("PUBLISH", "news", "m"), ("EXEC",)]),
}


@pytest.fixture
def subscribe(request):
    def connect(node, command="SUBSCRIBE", channel="news"):
        client = Client(node.port, timeout_s=90)
        request.addfinalizer(client.close)
        client.call(command, channel)
        return client

    return connect


def publish(node, way):
    with node.client() as client:
        reply = client.pipeline(WAYS[way][1])[-1]
    return reply[-1] if isinstance(reply, list) else reply


def expect_closed(subscriber):
    with pytest.raises(Disconnected):
        while True:
            subscriber.read()


@pytest.mark.heavy
def test_a_counted_message_has_reached_the_node_of_its_subscriber(cluster, request, subscribe):
    made = cluster(settings=STILL, start=False)
    network = start_behind_proxies(made, request)
    leader, follower, receiver = leader_first(made)
    network.delay_s = 0.05
    for way, (command, _) in WAYS.items():
        subscriber = subscribe(receiver, command)
        for node in (leader, follower):
            wait_until("the subscriber counts", lambda node=node, way=way: publish(node, way) == 1)
            # A connection sends the pushes that it has at the end of each turn.
            pushes = []
            for _ in range(2):
                subscriber.send(subscriber.encode(["PING"]))
                pushes += iter(subscriber.read, [b"pong", b""])
            assert pushes, way
        subscriber.call(command.replace("SUB", "UNSUB"))


@pytest.mark.parametrize("events", ["", "K$"])
def test_a_pipeline_of_messages_shares_its_round_trips(cluster, subscribe, events):
    sender, receiver = cluster(nodes=2, replicas=2, settings={"notify-keyspace-events": events}).nodes
    subscriber, count = subscribe(receiver), 2000
    wait_counted(sender, "news")
    with sender.client() as client:
        before = int(info(client, "everything")["cluster_bus_bytes_in"])
        replies = client.pipeline([it for n in range(count) for it in (("PUBLISH", "news", n), ("ECHO", n))])
        received = int(info(client, "everything")["cluster_bus_bytes_in"]) - before
    assert replies == [it for n in range(count) for it in (1, b"%d" % n)]
    assert [int(subscriber.read()[-1]) for _ in range(count)] == list(range(count))
    # A confirmation takes more than 16 bytes.
    assert received < 16 * count


def test_a_frozen_node_is_not_counted_and_gets_its_messages_later(cluster, subscribe):
    sender, other, frozen = cluster(settings=STILL).nodes
    subscribers = [subscribe(other), subscribe(frozen)]
    frozen.freeze()
    with sender.client() as client:
        # If each waited for the frozen node, the test would time out.
        assert max(client.call("PUBLISH", "news", number) for number in range(500)) == 1
    frozen.process.send_signal(signal.SIGCONT)
    assert [int(subscribers[0].read()[-1]) for _ in range(500)] == list(range(500))
    try:
        assert [int(subscribers[1].read()[-1]) for _ in range(500)] == list(range(500))
    except Disconnected:
        assert "have missed messages" in sender.log_tail(1000)


@pytest.mark.heavy
def test_a_crash_after_a_stall_closes_subscribers(cluster, request, subscribe):
    made = cluster(settings=STILL, start=False)
    network = start_behind_proxies(made, request)
    _, sender, receiver = leader_first(made)
    subscriber = subscribe(receiver)
    wait_counted(sender, "news")
    sender.call("PUBLISH", "news", "first")
    assert subscriber.read()[-1] == b"first"
    network.cut(network.links(sender, inward=False))
    assert sender.call("PUBLISH", "news", "lost") == 0
    sender.kill()
    network.reset(set(network.links(sender)))
    expect_closed(subscriber)


@pytest.mark.heavy
@pytest.mark.parametrize("way", ["script", "block"])
def test_a_third_node_reports_the_messages_that_a_failed_leader_has_counted(cluster, request, subscribe, way):
    made = cluster(settings=STILL, start=False)
    network = start_behind_proxies(made, request)
    leader, _, receiver = leader_first(made)
    subscriber = subscribe(receiver)
    wait_counted(leader, "news")
    network.cut([(made.nodes.index(leader), made.nodes.index(receiver))])
    publish(leader, way)
    # The receiver cannot tell this from a power loss: no connection ends.
    leader.freeze()
    expect_closed(subscriber)


@pytest.mark.heavy
@pytest.mark.parametrize("failure", ["kill", "freeze", "restart"])
def test_a_failed_leader_closes_only_subscribers_of_notifications(cluster, subscribe, failure):
    made = cluster(settings=EVENTS)
    made.wait_leaders_at_home()
    leader, follower, other = leader_first(made)
    worker = subscribe(follower)
    watchers = [subscribe(follower, "PSUBSCRIBE", "__keyspace@*"), subscribe(other, "SUBSCRIBE", "__keyspace@0__:key")]
    wait_counted(leader, "news")
    assert [publish(leader, way) for way in ("publish", "script")] == [1, 1]
    assert [worker.read()[-1] for _ in range(2)] == [b"m", b"m"]
    (leader.freeze if failure == "freeze" else leader.kill)()
    if failure == "restart":
        leader.start()
    for watcher in watchers:
        expect_closed(watcher)
    wait_until("a message is counted", lambda: other.call("PUBLISH", "news", "after") == 1)
    assert worker.read()[-1] == b"after"


@pytest.mark.heavy
@pytest.mark.quiet
def test_a_planned_stop_keeps_subscribers_of_notifications(cluster, subscribe):
    made = cluster(settings=EVENTS)
    made.wait_leaders_at_home()
    leader, follower, _ = leader_first(made)
    watcher = subscribe(follower, "PSUBSCRIBE", "__keyspace@*")
    leader.stop()
    wait_until("the stop is noticed", lambda: "is unreachable" in follower.log_tail(1000))
    assert not select.select([watcher.socket], [], [], 4)[0]
    follower.call("SET", "key", 1)
    assert watcher.read()[-1] == b"set"
