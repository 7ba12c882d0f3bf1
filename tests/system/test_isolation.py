"""A lost shard, a long script or a slow node affects only the requests that need it."""

import binascii
import itertools
import select
import time
from contextlib import ExitStack

import pytest
from clusters import start_behind_proxies
from harness import Disconnected, ReplyError, info, leader_ports, wait_until

SETTINGS = {"enable-debug-command": "yes", "cluster-balance": "off", "node-timeout": 600_000}


def figure(node, name):
    with node.client() as client:
        return int(info(client, "stats")[f"cross_shard_{name}"])


def shards_of(made, count=4):
    """The leader of each shard with some of its keys, in the order of the slots."""
    by_port, shards = {node.port: node for node in made.nodes}, []
    for first, last, port in leader_ports(made.nodes[0]):
        names = (f"key:{number}" for number in itertools.count())
        keys = (name for name in names if first <= binascii.crc_hqx(name.encode(), 0) % 16384 <= last)
        shards.append((by_port[port], list(itertools.islice(keys, count))))
    return shards


@pytest.fixture
def shards(cluster):
    """Three shards, each of which is lost with its only node."""
    return shards_of(cluster(nodes=3, shards=3, replicas=1, settings=SETTINGS))


def increments(*keys_of_shards):
    """A pipeline that alternates between shards."""
    return [("INCR", key) for keys in zip(*keys_of_shards, strict=True) for key in keys]


def send(client, commands):
    client.send(b"".join(map(client.encode, commands)))


def test_a_lost_shard_fails_only_its_own_commands_of_a_pipeline(shards):
    (node, first), (other, second), (lost, third) = shards
    with node.client() as client, other.client() as bystander:
        assert client.pipeline(increments(first, second, third)) == [1] * 12
        lost.freeze()
        replies = client.pipeline(increments(first, second, third))
        assert replies[0::3] + replies[1::3] == [2] * 8
        assert all(isinstance(reply, ReplyError) for reply in replies[2::3])
        assert bystander.pipeline(increments(first, second)) == [3] * 8


def test_a_pipeline_waits_for_a_long_script_without_locks(shards):
    (node, first), (other, second), (busy, third) = shards
    busy.call("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1)
    with busy.client() as slow, busy.client() as watcher, node.client() as client:
        watcher.call("MONITOR")
        script = "redis.call('GET', KEYS[1]) while true do redis.call('DEBUG', 'SLEEP', 0.02) end"
        send(slow, [("EVAL_RO", script, 1, third[0])])
        while '"GET"' not in watcher.read():
            pass
        send(client, increments(first, second, third) * 2)
        wait_until("the pipeline has given its locks up", lambda: figure(node, "aborts"), 20)
        assert other.call("MGET", *first, *second) == [None] * 8
        wait_until("the script is killed", lambda: busy.call("SCRIPT", "KILL"))
        assert [client.read() for _ in range(24)] == [1] * 12 + [2] * 12


@pytest.mark.heavy
def test_shards_finish_a_pipeline_whose_driver_is_lost_with_a_shard(shards):
    (node, first), (_, second), (driver, third) = shards
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "KILL")
    with pytest.raises((Disconnected, OSError)), driver.client() as client:
        client.pipeline(increments(first, second, third))
    assert wait_until("the slots are free", lambda: node.call("MGET", *first, *second)) == [b"1"] * 8
    node.kill()
    node.start()
    driver.start()
    assert wait_until("all shards are back", lambda: node.call("MGET", *first, *second, *third)) == [b"1"] * 12


def test_a_stuck_transaction_fails_only_the_commands_on_its_slots(shards):
    (node, first), (_, second), (driver, third) = shards
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "KILL")
    with pytest.raises((Disconnected, OSError)):
        driver.call("MSET", first[1], 1, third[0], 1)
    with node.client(60) as client:
        replies = client.pipeline(increments(first, second))
    assert str(replies.pop(2)).startswith("TRYAGAIN")
    assert replies == [1] * 7


def test_a_script_across_shards_holds_up_no_ping(shards):
    (node, (first, *_)), (_, (second, *_)) = shards[:2]
    node.call("CONFIG", "SET", "busy-reply-threshold", 20, "script-max-steps", 10**12)
    with node.client() as slow:
        send(slow, [("EVAL", "redis.call('SET', KEYS[1], 1) while true do end", 2, first, second)])
        time.sleep(0.5)
        assert node.call("PING") == "PONG"
        assert wait_until("it is killed", lambda: node.call("SCRIPT", "KILL")) == "OK"


def test_keys_takes_no_locks(shards):
    node, keys = shards[0][0], [key for _, keys in shards for key in keys]
    node.call("MSET", *(word for key in keys for word in (key, 1)))
    before = figure(node, "locked")
    assert sorted(node.call("KEYS", "*")) == sorted(key.encode() for key in keys)
    assert figure(node, "locked") == before


def test_nobody_waits_for_the_blocked_client_of_a_slow_node(cluster, request):
    made = cluster(nodes=2, shards=2, replicas=1, settings=SETTINGS, start=False)
    network = start_behind_proxies(made, request)
    (near, (queue, *_)), (far, (empty, *_)) = shards_of(made)
    with ExitStack() as stack:
        producer = stack.enter_context(near.client())
        waiters = [stack.enter_context(far.client()) for _ in range(10)]
        for waiter in waiters:
            send(waiter, [("BLPOP", queue, empty, 0)])
        wait_until("all are blocked", lambda: made.total("clients", "blocked_clients") == len(waiters))

        def served():
            return len(select.select([waiter.socket for waiter in waiters], [], [], 0)[0])

        def overtakes():
            return producer.pipeline([("RPUSH", queue, "job"), ("LPOP", queue)])[1] is not None

        wait_until("a waiter keeps its place", lambda: not overtakes() and served())
        producer.call("CONFIG", "SET", "cluster-slow-node-ms", 20)
        network.delay_s = 0.1
        assert [overtakes() for _ in range(3)] == [True] * 3
        # They still get what nobody else wants.
        before = served()
        producer.call("RPUSH", queue, "job")
        wait_until("a waiter is served", lambda: served() > before)
