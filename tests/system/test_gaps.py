"""Nothing is missed silently: subscribers get every message or are disconnected, and replicas show their primary's keys."""

import signal
import subprocess
import time

import pytest
from clusters import identity, keys_by_leader, start_behind_proxies
from harness import Client, Disconnected, info, leader_ports, wait_until

KINDS = ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE")
STILL = {"cluster-balance": "off"}


@pytest.fixture
def subscribe(request):
    def connect(port, command="SUBSCRIBE", channel="news"):
        client = Client(port, timeout_s=90)
        request.addfinalizer(client.close)
        client.call(command, channel)
        return client

    return connect


def read_until_closed(subscriber):
    messages = []
    with pytest.raises(Disconnected):
        while True:
            messages.append(subscriber.read()[-1])
    return messages


def test_an_overflow_closes_subscribers_of_every_kind(cluster, subscribe):
    sender, receiver = cluster(nodes=2, replicas=2).nodes
    subscribers = [subscribe(receiver.port, kind) for kind in KINDS]
    with receiver.client() as bystander:
        bystander.call("PING")
        receiver.freeze()
        # One is in flight, and two fill the queue.
        for _ in range(3):
            sender.call("PUBLISH", "flood", b"x" * (16 << 20))
        for command in ("PUBLISH", "SPUBLISH"):
            sender.call(command, "news", "lost")
        receiver.process.send_signal(signal.SIGCONT)
        for subscriber in subscribers:
            read_until_closed(subscriber)
        assert info(bystander, "stats")["client_output_buffer_limit_disconnections"] == "0"


@pytest.mark.heavy
def test_a_gap_is_reported_around_a_broken_link(cluster, request, subscribe):
    made = cluster(start=False)
    network = start_behind_proxies(made, request)
    sender, receiver, third = made.nodes
    early, reached = subscribe(receiver.port), subscribe(third.port)
    network.refuse([(sender, receiver)])
    sender.call("PUBLISH", "news", "lost")
    assert read_until_closed(early) == []
    third.call("PUBLISH", "news", "next")
    assert [reached.read()[-1] for _ in range(2)] == [b"lost", b"next"]


@pytest.mark.heavy
def test_a_long_absence_closes_only_those_who_missed_a_message(cluster, subscribe):
    sender, other, absent = cluster().nodes
    stayed = subscribe(other.port)
    absent.kill()
    sender.call("PUBLISH", "news", "lost")
    wait_until("the sender gives up", lambda: "have missed messages" in sender.log_tail(1000))
    # The sender's report must find the new subscriber there.
    sender.freeze()
    absent.launch()
    new = wait_until("the node accepts subscribers", lambda: subscribe(absent.port))
    sender.process.send_signal(signal.SIGCONT)
    sender.call("PUBLISH", "news", "next")
    assert [it.read()[-1] for it in (stayed, stayed, new)] == [b"lost", b"next", b"next"]


@pytest.mark.heavy
def test_a_node_without_a_majority_closes_its_subscribers(cluster, subscribe):
    alone, other = cluster(nodes=2, replicas=2).nodes
    subscriber = subscribe(alone.port)
    other.kill()
    assert read_until_closed(subscriber) == []


def test_subscribers_outlast_a_stall_a_crash_and_a_restart(cluster, subscribe):
    made = cluster(settings=STILL)
    made.wait_leaders_at_home()
    port = leader_ports(made.nodes[0])[0][2]
    leader, follower, _ = sorted(made.nodes, key=lambda node: node.port != port)
    subscriber = subscribe(follower.port)
    follower.freeze()
    leader.call("PUBLISH", "news", "stall")
    wait_until("the stall is noticed", lambda: "is unreachable" in leader.log_tail(1000))
    follower.process.send_signal(signal.SIGCONT)
    assert subscriber.read()[-1] == b"stall"
    for end in (leader.kill, leader.stop):
        end()
        leader.launch()
        wait_until("the first message is accepted", lambda: leader.call("PUBLISH", "news", "back") >= 0)
        assert subscriber.read()[-1] == b"back"
        made.wait_healthy()


def test_a_transaction_that_its_shards_finish_closes_subscribers_of_notifications(cluster, subscribe):
    made = cluster(shards=3, settings=STILL | {"notify-keyspace-events": "E$", "enable-debug-command": "yes"})
    made.wait_leaders_at_home()
    driver, other, _ = made.nodes
    keys = [key for leader, key in keys_by_leader(driver).items() if leader != identity(driver)]
    subscriber = subscribe(other.port, channel="__keyevent@0__:set")
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "KILL")
    with pytest.raises(Disconnected):
        driver.call("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)", 2, *keys)
    assert read_until_closed(subscriber) == []
    assert wait_until("the keys are free", lambda: other.call("MGET", *keys)) == [b"1", b"1"]


@pytest.mark.parametrize("shards", [1, 2])
def test_a_former_primary_shows_the_keys_of_its_new_primary(cluster, subscribe, tmp_path, shards):
    made = cluster(shards=shards, settings=STILL | {"notify-keyspace-events": "E$"})
    made.wait_leaders_at_home()
    made.nodes[0].call("MSET", *(word for number in range(20) for word in (f"precious:{number}", 1)))
    # A node looks at its role twice a second, and nothing shows that it has.
    time.sleep(1)
    _, port, name, *_ = made.nodes[0].call("CLUSTER", "SLOTS")[0][2]
    former = next(node for node in made.nodes if identity(node) == name.decode())
    news = subscribe(port)
    events = [subscribe(port, "SUBSCRIBE", "__keyevent@0__:set"), subscribe(port, "PSUBSCRIBE", "__key*")]
    made.cli("drain", former.address, "--node", former.address)
    for subscriber in events:
        read_until_closed(subscriber)
    former.call("PUBLISH", "news", "kept")
    assert news.read()[-1] == b"kept"

    def counts(port):
        dump = tmp_path / "replica.rdb"
        subprocess.run(["redis-cli", "-p", str(port), "--rdb", dump], check=True, timeout=60)
        with Client(port) as client:
            return {
                dump.read_bytes().count(b"precious:"),
                client.call("DBSIZE"),
                len(client.call("KEYS", "*")),
                len(client.call("SCAN", 0, "COUNT", 1000)[1]),
                client.pipeline([["MULTI"], ["DBSIZE"], ["EXEC"]])[-1][0],
                client.call("EVAL", "return #redis.call('KEYS', '*')", 0),
                int(info(client, "keyspace").get("db0", "keys=0").split(",")[0].removeprefix("keys=")),
            }

    def agrees():
        primaries = [entry[2][1] for entry in former.call("CLUSTER", "SLOTS") if port in [it[1] for it in entry[3:]]]
        return primaries and 0 not in (found := counts(port)) and found == counts(primaries[0])

    wait_until("the replica answers as its primary does", agrees)
