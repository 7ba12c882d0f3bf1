"""The plain port describes the clients of the whole cluster, and a member port those of its node."""

import hashlib
from contextlib import ExitStack
from functools import partial

import pytest
from clusters import assert_counted
from harness import Client, Disconnected, ReplyError, info, wait_until


@pytest.fixture
def nodes(cluster):
    made = cluster(nodes=4, shards=4, settings={"cluster-balance": "off"})
    made.wait_leaders_at_home()
    return made.nodes


@pytest.fixture
def members(nodes):
    """`members()` connects to each primary."""
    ports = sorted({entry[2][1] for entry in nodes[0].call("CLUSTER", "SLOTS")})
    with ExitStack() as stack:
        yield lambda: [stack.enter_context(Client(port)) for port in ports]


def change_subscription(subscriber, command):
    subscriber.send(subscriber.encode(command.split()))
    while b"subscribe" not in subscriber.read()[0]:
        pass


def test_publish_counts_the_subscribers_of_all_nodes(sharded):
    script = "redis.call('DEL', unpack(KEYS)) return -- the count\n redis.call('PUBLISH', 'ne' .. 'ws', 1)"
    with sharded[0].client() as client, sharded[1].client() as one, sharded[2].client() as other:

        def counts():
            plain = client.call("PUBLISH", "news", 1)
            of_scripts = [client.call("EVAL", script, len(keys), *keys) for keys in ("a", "abcd")]
            return plain, of_scripts, client.pipeline([("MULTI",), ("DEL", "a"), ("PUBLISH", "news", 1), ("EXEC",)])[-1]

        changes = [(one, "SUBSCRIBE news", 1), (other, "PSUBSCRIBE n*", 2), (one, "UNSUBSCRIBE", 1)]
        for subscriber, command, count in changes:
            assert_counted(partial(change_subscription, subscriber, command), counts, (count, [count] * 2, [0, count]))


def test_spublish_counts_each_change_at_once(nodes, members):
    script = "return redis.call('SPUBLISH', 'news', 1)"
    with nodes[0].client() as client, nodes[1].client() as one, nodes[2].client() as other:

        def counts():
            plain = client.pipeline([("SPUBLISH", "news", 1), ("EVAL", script, 0), ("PUBLISH", "news", 1)])
            return plain, client.pipeline([("MULTI",), ("DEL", "a"), ("SPUBLISH", "news", 1), ("EXEC",)])[-1]

        changes = [(one, "SSUBSCRIBE", 1), (other, "SSUBSCRIBE", 2), (members()[-1], "SSUBSCRIBE", 3), (one, "SUNSUBSCRIBE", 2)]
        for subscriber, command, count in changes:
            assert_counted(partial(change_subscription, subscriber, f"{command} news"), counts, ([count, count, 0], [0, count]))


def test_a_subscriber_counts_nowhere_after_its_reset(nodes):
    with nodes[0].client() as client, nodes[1].client() as subscriber:

        def subscribe_and_reset(channel):
            subscriber.call("SUBSCRIBE", channel)
            assert subscriber.call("RESET") == "RESET"

        for channel in range(100):
            assert_counted(partial(subscribe_and_reset, channel), partial(client.call, "PUBLISH", channel, 1), 0)


@pytest.mark.heavy
def test_a_pipeline_of_subscriptions_is_announced_together(nodes):
    """A count takes about 10 bytes on the bus, and over 40 in a request of its own."""
    channels = range(20_000)
    for prefix in ("", "S"):
        with nodes[0].client() as subscriber, nodes[1].client() as publisher:
            before = int(info(publisher, "everything")["cluster_bus_bytes_in"])
            subscribe = partial(subscriber.pipeline, [(f"{prefix}SUBSCRIBE", channel) for channel in channels])
            assert_counted(subscribe, partial(publisher.call, f"{prefix}PUBLISH", channels[-1], "last"), 1)
            assert subscriber.read()[2] == b"last"
            assert int(info(publisher, "everything")["cluster_bus_bytes_in"]) - before < 30 * len(channels)


def test_many_channels_on_another_node_do_not_fail_a_script(nodes):
    for prefix, scope in (("", ""), ("S", "SHARD")):
        with nodes[0].client() as near, nodes[1].client() as far:
            near.call(f"{prefix}SUBSCRIBE", "near")
            far.pipeline([(f"{prefix}SUBSCRIBE", channel) for channel in range(1100)])
            script = f"return {{redis.call('PUBSUB', '{scope}CHANNELS', 'n*'), redis.call('PUBSUB', '{scope}NUMSUB', 'near', 'none')}}"
            assert nodes[0].call("EVAL", script, 0, "nobody") == [[b"near"], [b"near", 1, b"none", 0]]


def test_counts_follow_restarts_and_failures(nodes):
    with nodes[1].client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        nodes[0].kill()
        nodes[0].start()
        wait_until("the subscriber counts", lambda: nodes[0].call("PUBLISH", "news", 1) == 1)
        nodes[1].kill()
        wait_until("it counts no more", lambda: nodes[0].call("PUBLISH", "news", 1) == 0)


def test_clients_are_listed_unblocked_and_killed_from_any_node(nodes, members):
    with ExitStack() as stack, nodes[0].client() as admin:
        workers = [stack.enter_context(node.client()) for node in nodes]
        ids = [worker.pipeline([("CLIENT", "SETNAME", "worker"), ("CLIENT", "ID")])[1] for worker in workers]
        assert len(set(ids)) == 4
        assert {it.call("CLIENT", "LIST").count(b" name=worker ") for it in members()} == {1}
        admin.call("HELLO", 3)
        assert admin.call("CLIENT", "LIST").count(b" name=worker ") == 4
        workers[1].send(b"BLPOP queue 0\r\n")
        wait_until("it is unblocked", lambda: admin.call("CLIENT", "UNBLOCK", ids[1]) == 1)
        assert workers[1].read() is None
        assert admin.call("CLIENT", "KILL", "ID", ids[2]) == 1
        address = "{}:{}".format(*workers[3].socket.getsockname())
        assert [str(it) for it in admin.pipeline([("CLIENT", "KILL", address)] * 2)] == ["OK", "ERR No such client"]
        assert admin.call("CLIENT", "KILL", "NAME", "worker") == 2
        assert admin.call("CLIENT", "KILL", "ID", admin.call("CLIENT", "ID"), "SKIPME", "no") == 1
        assert admin.socket.recv(1) == b""


def test_monitor_shows_each_command_of_all_nodes_once(nodes):
    with nodes[0].client() as one, nodes[1].client() as other:
        assert [one.call("MONITOR"), other.call("MONITOR")] == ["OK", "OK"]
        for number, node in enumerate(nodes * 2):
            node.call("SET", "key", number)
            assert [it.read().split("] ")[1] for it in (one, other)] == [f'"SET" "key" "{number}"'] * 2


def test_a_script_that_one_node_has_run_is_known_to_all(nodes):
    name = hashlib.sha1(b"return 7").hexdigest()
    nodes[0].call("EVAL", "return 7", 0)
    assert nodes[1].call("EVALSHA", name.upper(), 0) == 7
    assert nodes[2].call("SCRIPT", "EXISTS", "0" * 40, name) == [0, 1]
    with nodes[3].client() as client:
        assert client.pipeline([("SET", "a", 1), ("MULTI",), ("EVALSHA", name, 0), ("EXEC",)])[-1] == [7]
    nodes[1].call("SCRIPT", "FLUSH")
    with pytest.raises(ReplyError, match="NOSCRIPT"):
        nodes[1].call("EVALSHA", name, 0)


def test_the_plain_port_can_call_itself_standalone(nodes, members):
    def signs(client):
        fields, replies = info(client), client.pipeline([("CLUSTER", it) for it in ("INFO", "SLOTS", "NODES", "SHARDS")])
        answered = [not isinstance(reply, ReplyError) for reply in replies]
        return {fields["redis_mode"] == "cluster", fields["cluster_enabled"] == "1", b"cluster" in client.call("HELLO"), *answered}

    with nodes[1].client() as client:
        assert signs(client) == {True}
        nodes[0].call("CONFIG", "SET", "cluster-identity", "standalone")
        assert (signs(client), signs(members()[0])) == ({False}, {True})
        assert b"healthy" in client.call("CLUSTER", "STATUS", "JSON")


def test_member_ports_push_each_change_once(nodes, members):
    nodes[0].call("CONFIG", "SET", "notify-keyspace-events", "E$")
    listeners = members()
    for listener in listeners:
        listener.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST"), ("SUBSCRIBE", "__keyevent@0__:set")])
        listener.call("SUBSCRIBE", "end")
    for number in range(20):
        nodes[0].call("SET", number, 1)
    for node in nodes:
        node.call("PUBLISH", "end", "")
    pushes = [push for it in listeners for _ in nodes for push in iter(it.read, [b"message", b"end", b""])]
    assert sorted(int(push[2]) for push in pushes if push[0] == b"message") == list(range(20))
    assert sorted(int(key) for push in pushes if push[0] == b"invalidate" for key in push[1] or []) == list(range(20))


def test_scripts_and_blocks_on_a_member_port_see_the_keys_of_its_node(nodes, members):
    clear = "local found = redis.call('KEYS', '*') for _, key in ipairs(found) do redis.call('DEL', key) end return #found"
    get = "return redis.call('GET', ARGV[1])"
    nodes[0].call("MSET", *(word for number in range(60) for word in (number, 1)))
    clients = members()
    keys = [sorted(client.call("KEYS", "*")) for client in clients]
    for client, own, foreign in zip(clients, keys, keys[1:] + keys[:1], strict=True):
        count, listed = client.pipeline([("MULTI",), ("DBSIZE",), ("KEYS", "*"), ("EXEC",)])[-1]
        assert (count, sorted(listed)) == (len(own), own)
        assert sorted(client.call("EVAL", "return redis.call('SCAN', 0, 'COUNT', 1000)[2]", 0)) == own
        assert client.call("EVAL", get, 1, own[0], own[1]) == b"1"
        for error, call in [
            ("non local key", (get, 1, own[0], foreign[0])),
            ("MOVED", (get, 1, foreign[0], own[0])),
            ("same slot", (f"#!lua\n{get}", 1, own[0], own[1])),
        ]:
            with pytest.raises(ReplyError, match=error):
                client.call("EVAL", *call)
        assert client.call("EVAL", clear, 0) == len(own)
    assert nodes[0].call("DBSIZE") == 0


def next_keys(target):
    """Skips the full invalidations that a change of leader causes."""
    return wait_until("keys are invalidated", lambda: target.read()[-1])


@pytest.mark.quiet
def test_invalidations_are_redirected_to_another_node(nodes):
    for greeting, mode in [(("SUBSCRIBE", "__redis__:invalidate"), ()), (("HELLO", 3), ("BCAST", "PREFIX", "redirect"))]:
        with nodes[0].client() as tracking, nodes[1].client() as target:
            number = target.pipeline([("CLIENT", "ID"), greeting])[0]
            with pytest.raises(ReplyError, match="does not exist"):
                tracking.call("CLIENT", "TRACKING", "ON", "REDIRECT", number + 10**6)
            assert tracking.call("CLIENT", "GETREDIR") == -1
            tracking.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON", *mode, "redirect", number)])
            assert tracking.call("CLIENT", "GETREDIR") == number
            for key in (b"redirect", b"redirect\r\n"):
                tracking.call("GET", key)
                nodes[2].call("SET", key, 1)
                assert next_keys(target) == [key]
            nodes[3].call("FLUSHALL")
            assert target.read()[-1] is None
            target.close()
            wait_until("the target has left", lambda number=number: not nodes[1].call("CLIENT", "LIST", "ID", number))
            nodes[3].call("FLUSHALL")
            assert tracking.read() == [b"tracking-redir-broken", number]


@pytest.mark.quiet
def test_no_cache_outlives_a_broken_redirection(nodes):
    with ExitStack() as stack:
        pairs = [[stack.enter_context(nodes[at].client()) for at in pair] for pair in [(0, 1), (1, 0)]]
        for tracking, target in pairs:
            number = target.pipeline([("CLIENT", "ID"), ("HELLO", 3)])[0]
            tracking.call("CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", number)
        nodes[2].call("SET", "a", 1)
        assert [next_keys(target) for _, target in pairs] == [[b"a"]] * 2
        nodes[1].kill()
        assert pairs[1][1].read() == [b"invalidate", None]
        with pytest.raises(Disconnected):
            pairs[0][0].read()


def test_a_restarted_node_gives_no_id_a_second_time(nodes):
    before = nodes[0].call("CLIENT", "ID")
    nodes[0].kill()
    assert abs(nodes[0].start().call("CLIENT", "ID") - before) > 10_000
