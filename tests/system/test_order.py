"""Commands, messages and blocked clients keep their order across shards and nodes."""

import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from clusters import identity, keys_by_leader
from harness import ReplyError, info, wait_until

KEYS = [f"key{number}" for number in range(8)]


def entries(node):
    return sum(map(int, re.findall(rb"applied=(\d+)", node.call("INFO", "everything"))))


def transactions(client):
    stats = info(client, "stats")
    return int(stats["cross_shard_direct"]) + int(stats["cross_shard_locked"])


@pytest.mark.parametrize("keys", [["a", "b"], KEYS], ids=["short", "long"])
def test_a_pipeline_takes_effect_in_the_order_sent(sharded, keys):
    def write():
        with sharded[0].client() as client:
            for version in range(1, 100):
                assert client.pipeline([("INCR", key) for key in keys]) == [version] * len(keys)

    with ThreadPoolExecutor() as pool, sharded[1].client() as reader:
        writing = pool.submit(write)
        while not writing.done():
            seen = [int(it or 0) for it in reader.pipeline([("GET", key) for key in reversed(keys)])]
            assert seen == sorted(seen)
        writing.result()


def test_of_two_clients_that_write_and_then_read_one_sees_the_other(sharded):
    with sharded[0].client() as one, sharded[1].client() as other:
        for number in range(40):
            for client, mine, theirs in [(one, "a", "b"), (other, "b", "a")]:
                client.send(f"SET {mine}{number} 1\r\nGET {theirs}{number}\r\n".encode())
            assert b"1" in [client.read() for client in (one, one, other, other)]


def test_a_connection_or_a_setting_can_give_the_order_up(server):
    with server({"shards": 4}).client() as client:
        for command, is_ordered in [
            ("PING", True),
            ("CLIENT ORDERED OFF", False),
            ("RESET", True),
            ("CONFIG SET ordered-pipelines no", False),
            ("CLIENT ORDERED on", True),
        ]:
            client.call(*command.split())
            before = transactions(client)
            assert set(client.pipeline([("SET", key, 1) for key in KEYS * 2])) == {"OK"}
            assert (transactions(client) > before) == is_ordered, command
        with pytest.raises(ReplyError, match="syntax"):
            client.call("CLIENT", "ORDERED", "maybe")


def test_messages_come_in_the_order_of_their_commits(sharded):
    def publish(number, others):
        with sharded[number].client() as client:
            for turn in range(15):
                name = f"{number}.{turn}"
                block = [("MULTI",), ("RPUSH", "log", name), *others, ("PUBLISH", "news", name), ("EXEC",)]
                assert client.pipeline(block)[-1][-1] == 1

    with sharded[0].client() as subscriber, ThreadPoolExecutor() as pool:
        subscriber.call("SUBSCRIBE", "news")
        for others in ([], [("DEL", *KEYS)], [("SUNIONSTORE", *KEYS)]):
            list(pool.map(publish, range(4), [others] * 4))
            assert [subscriber.read()[2] for _ in range(60)] == sharded[0].call("LPOP", "log", 100)


def test_ready_connections_are_served_in_order_of_arrival(server):
    node = server({"io-threads": 1})
    with node.client() as publisher, node.client() as subscriber:
        for number in range(10):
            assert subscriber.call("PING")
            time.sleep(0.1)
            node.freeze()
            subscriber.send(f"SUBSCRIBE {number}\r\n".encode())
            publisher.send(f"PUBLISH {number} m\r\n".encode())
            node.process.send_signal(signal.SIGCONT)
            assert publisher.read() == 1
            assert [subscriber.read()[0], subscriber.read()[0]] == [b"subscribe", b"message"]


def block(node, stack, command):
    client = stack.enter_context(node.client())
    number = client.call("CLIENT", "ID")
    client.send(client.encode(command.split()))
    wait_until("the client is blocked", lambda: b"flags=b" in node.call("CLIENT", "LIST", "ID", number))
    # Nothing shows that its place has reached the leaders.
    time.sleep(0.3)
    return client


@pytest.mark.quiet
def test_the_longest_waiter_is_served_first(sharded):
    commands = ["BLPOP b a 0", "BLPOP a 0", "BLPOP a c 0", "BLMOVE a d LEFT LEFT 0", "BLPOP c b a 0", "BLPOP a 0"]
    with ExitStack() as stack, sharded[2].client() as producer:
        clients = [block(sharded[at % 4], stack, command) for at, command in enumerate(commands)]
        assert producer.pipeline([("RPUSH", "a", 0), ("LPOP", "a")]) == [1, None]
        producer.call("RPUSH", "a", *range(1, 7))
        replies = [client.read() for client in clients]
        assert [int(it[1] if isinstance(it, list) else it) for it in replies] == list(range(6))
        assert producer.call("BLPOP", "a", 0.001) == [b"a", b"6"]


@pytest.mark.quiet
def test_nothing_gets_an_element_before_a_client_that_waits_for_several_slots(sharded):
    rivals = [
        ([("LLEN", "a")], 0),
        ([("EXISTS", "a")], 0),
        ([("DEL", "a")], 0),
        ([("EXISTS", "a", *KEYS)], 0),
        ([("UNLINK", "a", *KEYS)], 0),
        ([("MULTI",), ("BLPOP", "a", 0), ("EXEC",)], [None]),
        ([("MULTI",), ("LLEN", "a"), ("MGET", *KEYS), ("EXEC",)], [0, [None] * len(KEYS)]),
        ([("LREM", "a", 0, "x")], 0),
        ([("RPOPLPUSH", "a", "d")], None),
        ([("RPOPLPUSH", "a", "b")], None),
        ([("EVAL", "return redis.call('LPOP', KEYS[1])", 1, "a")], None),
        ([("EVAL", "redis.call('INCR', 'c') return redis.call('LPOP', 'a')", 0)], None),
        ([("MULTI",), ("DEL", *KEYS), ("LPOP", "a"), ("EXEC",)], [0, None]),
    ]
    with ExitStack() as stack, sharded[1].client() as producer:
        for waiting, reply in [("BLPOP b a 0", [b"a", b"x"]), ("BLMOVE a d LEFT LEFT 0", b"x")]:
            for at, (commands, expected) in enumerate(rivals):
                waiter = block(sharded[at % 4], stack, waiting)
                assert producer.pipeline([("RPUSH", "a", "x"), *commands])[-1] == expected, commands
                assert waiter.read() == reply


@pytest.mark.quiet
def test_any_push_on_any_node_serves_the_waiter_before_its_pipeline_goes_on(sharded):
    pushes = [
        [("LPUSH", "a", "x"), *(("INCR", key) for key in KEYS)],
        [("MULTI",), ("RPUSH", "a", "x"), ("EXEC",)],
        [("EVAL", "redis.call('RPUSH', KEYS[1], 'x')", 1, "a")],
        [("RPUSH", "{a}new", "x"), ("RENAME", "{a}new", "a")],
        [("RPUSH", "{a}new", "x"), ("RPOPLPUSH", "{a}new", "a")],
        [("SELECT", 1), ("RPUSH", "a", "x"), ("MOVE", "a", 0), ("SELECT", 0)],
    ]
    rivals = [("DEL", "a"), ("LTRIM", "a", 1, 0), ("RENAME", "a", "c"), ("PEXPIREAT", "a", 1), ("FLUSHDB",)]
    with ExitStack() as stack:
        for first, node in enumerate(sharded):
            producer = stack.enter_context(node.client())
            for at, commands in enumerate(pushes, first):
                waiter = block(sharded[0], stack, "BLPOP b a 0")
                producer.pipeline([*commands, rivals[at % len(rivals)]])
                assert waiter.read() == [b"a", b"x"]


@pytest.mark.quiet
def test_nothing_gets_an_entry_before_a_consumer_that_waits_for_several_slots(sharded):
    rivals = [f"XREADGROUP GROUP g late {it}" for it in ("STREAMS a >", "STREAMS a b > >", "BLOCK 1 CLAIM 999999 STREAMS a >")]
    rivals += ["XGROUP SETID a g $", "XTRIM a MAXLEN 0", "DEL a"]
    with ExitStack() as stack:
        # A PING ends the batch, as if another client came next.
        for node, between in zip(sharded[1:3], [[], [("PING",)]], strict=True):
            producer = stack.enter_context(node.client())
            producer.pipeline([("XGROUP", "CREATE", key, "g", "$", "MKSTREAM") for key in "ab"])
            for rival in rivals:
                waiter = block(sharded[0], stack, "XREADGROUP GROUP g first BLOCK 0 STREAMS a b > >")
                added, *_ = producer.pipeline([("XADD", "a", "*", "f", 1), *between, rival.split()])
                assert waiter.read() == [[b"a", [[added, [b"f", b"1"]]]]], rival


@pytest.mark.quiet
def test_a_pusher_does_not_overwrite_or_count_the_element_of_a_waiter(sharded):
    pipelines = [
        "RPUSH b x; SETNX b y",
        "SET other 1; RPUSH b x; DBSIZE",
        "RPUSH c y; RPUSH b x; COPY c b REPLACE",
        "RPUSH c y; RPUSH b x; LMOVE c b LEFT LEFT; LLEN b",
    ]
    with ExitStack() as stack, sharded[1].client() as producer:
        for send in (producer.pipeline, lambda commands: [producer.call(*it) for it in commands]):
            for commands in pipelines:
                waiter = block(sharded[0], stack, "BLPOP a b 0")
                assert (send([it.split() for it in commands.split(";")])[-1], waiter.read()) == (1, [b"b", b"x"]), commands
                producer.call("FLUSHALL")


@pytest.mark.quiet
def test_another_client_does_not_rename_onto_the_element_of_a_waiter(cluster):
    nodes = cluster(nodes=3, shards=3, replicas=1, settings={"cluster-balance": "off"}).nodes
    keys = keys_by_leader(nodes[0])
    queue, new = (keys[identity(node)] for node in nodes[1:])
    with ExitStack() as stack, nodes[1].client() as other:
        other.call("RPUSH", new, "y")
        waiter = block(nodes[0], stack, f"BLPOP {queue} empty 0")
        nodes[0].process.send_signal(signal.SIGSTOP)
        nodes[1].call("RPUSH", queue, "x")
        other.send(other.encode(["RENAME", new, queue]))
        time.sleep(0.2)
        nodes[0].process.send_signal(signal.SIGCONT)
        assert (waiter.read()[1], other.read(), other.call("LRANGE", queue, 0, -1)) == (b"x", "OK", [b"y"])


@pytest.mark.quiet
def test_each_waiter_gets_its_turn_in_one_pipeline(sharded):
    with ExitStack() as stack, sharded[1].client() as producer:
        waiters = [block(node, stack, command) for command in ("BLPOP a 0", "BLPOP b a 0") for node in sharded]
        producer.pipeline([it for number in range(9) for it in [("RPUSH", "a", number), ("SET", "a", 0), ("DEL", "a")]])
        assert [int(waiter.read()[1]) for waiter in waiters] == list(range(8))


@pytest.mark.parametrize(
    "commands",
    [[("LPUSH", "a", 1), ("LTRIM", "a", 0, 9)], [("ZINCRBY", "{a}z", 1, "m")], [("EVAL", "redis.call('DEL', KEYS[1])", 1, "a")]],
    ids=["trims", "same_slot", "no_push"],
)
def test_a_waiter_does_not_cost_a_log_entry_for_each_command(server, commands):
    node = server({"shards": 4})
    with ExitStack() as stack, node.client() as producer:
        block(node, stack, "BLPOP b a 0")
        before = entries(node)
        producer.pipeline(commands * 500)
        assert 0 < entries(node) - before < 200


def test_a_worker_that_blocks_again_does_not_pace_a_long_pipeline(server):
    node = server({"shards": 4})
    with ExitStack() as stack, node.client() as producer:
        for _ in range(8):
            block(node, stack, "BLPOP b a 0").send(b"BLPOP b a 0\r\n" * 200)
        replies = producer.pipeline([("RPUSH", "a", "x" * 4000), ("DEL", "a")] * 200)
        assert 100 < sum(replies[1::2]) < 200


def test_a_block_that_publishes_serves_its_waiter_in_the_same_entry(server):
    node = server({"shards": 1})
    with ExitStack() as stack, node.client() as producer:
        waiter = block(node, stack, "BLPOP a 0")
        before = entries(node)
        assert producer.pipeline([("MULTI",), ("RPUSH", "a", 1), ("PUBLISH", "news", 1), ("EXEC",)])[-1] == [1, 0]
        assert waiter.read() == [b"a", b"1"]
        wait_until("the entry is counted", lambda: entries(node) > before)
        assert entries(node) == before + 1


def test_the_messages_of_scripts_on_different_shards_keep_their_order(sharded):
    script = "redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', ARGV[1] .. string.rep(' ', ARGV[2]))"
    with sharded[0].client() as subscriber, sharded[1].client() as client:
        subscriber.call("SUBSCRIBE", "news")
        for first, second in zip(KEYS, KEYS[1:], strict=False):
            client.pipeline([("EVAL", script, 1, first, 1, 2 << 20), ("EVAL", script, 1, second, 2, 0)])
            assert [subscriber.read()[2][:1] for _ in range(2)] == [b"1", b"2"]


def test_a_client_that_has_left_holds_nobody_up(sharded):
    with sharded[0].client() as gone, sharded[1].client() as other:
        for pop in [("BLPOP", "a", 0.001), ("BLPOP", "c", "a", 0.001), ("BLPOP", "a", 0)]:
            assert gone.call("BLPOP", "a", "b", 0.1) is None
            assert other.pipeline([("RPUSH", "a", 1), pop])[1] == [b"a", b"1"]


def test_a_pop_from_a_later_queue_is_no_transaction(sharded):
    with sharded[0].client() as client:
        for key in "cb":
            client.call("RPUSH", key, 1)
        assert [client.call("BRPOP", "a", "b", "c", 1)[0] for _ in range(2)] == [b"b", b"c"]
        assert transactions(client) == 0


@pytest.mark.parametrize("others", [[], KEYS], ids=["one_shard", "several"])
def test_messages_keep_their_order_and_follow_their_invalidations(server, others):
    node = server({"shards": 4})

    def write(name, times=30):
        commands = [("MULTI",), ("RPUSH", "log", name), *(("INCR", key) for key in others), ("PUBLISH", "news", name), ("EXEC",)]
        with node.client() as client:
            for _ in range(times):
                client.pipeline(commands)

    with node.client() as subscriber, ThreadPoolExecutor() as pool:
        subscriber.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "log"), ("SUBSCRIBE", "news")])
        list(pool.map(write, "abcd"))
        messages = []
        while len(messages) < 120:
            messages += subscriber.read()[2:]
        assert messages == node.call("LRANGE", "log", 0, -1)
        for _ in range(5):
            subscriber.send(subscriber.encode(["PING"]))
            list(iter(subscriber.read, "PONG"))
            write("e", 1)
            assert subscriber.read()[0] == b"invalidate"


@pytest.mark.quiet
def test_the_longest_waiting_consumer_of_a_group_is_served_first(sharded):
    streams = ["a b > >", "a >", "b a > >", "a b > >", "a >"]
    with ExitStack() as stack, sharded[2].client() as producer:
        producer.pipeline([("XGROUP", "CREATE", key, group, "$", "MKSTREAM") for key in "ab" for group in "gh"])
        clients = [block(sharded[at % 4], stack, f"XREADGROUP GROUP g c{at} BLOCK 0 STREAMS {it}") for at, it in enumerate(streams)]
        others = [block(sharded[0], stack, it) for it in ("XREADGROUP GROUP h c BLOCK 0 STREAMS a >", "XREAD BLOCK 0 STREAMS a $")]
        assert producer.call("XREADGROUP", "GROUP", "g", "late", "BLOCK", 0, "STREAMS", "a", 0) == [[b"a", []]]
        for client in clients:
            entry = [[b"a", [[producer.call("XADD", "a", "*", "f", 1), [b"f", b"1"]]]]]
            assert client.read() == entry
            while others:
                assert others.pop().read() == entry


@pytest.mark.quiet
def test_a_consumer_that_arrives_does_not_overtake_one_that_waits(sharded):
    late = ("xreadgroup", "COUNT", 1, "GROUP", "g", "late", "BLOCK", 20, "STREAMS")
    with ExitStack() as stack:
        producers = [stack.enter_context(node.client()) for node in sharded[1:]]
        producers[0].pipeline([("XGROUP", "CREATE", key, "g", "$", "MKSTREAM") for key in "ab"])
        for producer, streams in zip(producers * 4, ["ab>>", "a>"] * 6, strict=True):
            client = block(sharded[0], stack, "XREADGROUP GROUP g first BLOCK 0 STREAMS a b > >")
            added, taken = producer.pipeline([("XADD", "a", "*", "f", 1), (*late, *streams)])
            assert taken is None
            assert client.read() == [[b"a", [[added, [b"f", b"1"]]]]]
