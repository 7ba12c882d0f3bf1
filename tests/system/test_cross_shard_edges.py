"""Scripts and blocks at the edges: other engines, another node's memory limit, restarts, and the passing of time."""

import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Client, Disconnected, ReplyError, wait_until

DEBUG = {"enable-debug-command": "yes"}
KEYS = [f"key{number}" for number in range(8)]


@pytest.fixture
def two_engines(tmp_path):
    (config := tmp_path / "two.toml").write_text('[[keyspace]]\nname = "disk"\nprefix = "d:"\nengine = "lsm"\n')
    return config


@pytest.mark.peer
@pytest.mark.parametrize("shards", [1, 4])
def test_a_second_engine_changes_no_result(server, two_engines, shards):
    node, redis = server({"config": two_engines, "shards": shards, "cross-shard-max-ms": 30000}), server(kind="redis8")
    both = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) "
    transfer = ("EVAL", "redis.call('DECRBY', KEYS[1], 30) return redis.call('INCRBY', 'd:b', 30)", 1, "a")
    declared = (*transfer[:2], 2, "a", "d:b")
    follow = "redis.call('INCR', KEYS[2]) local key = KEYS[1] for _ = 1, 20 do key = redis.call('GET', key) end return key"
    requests = [
        ("EVAL", both + "redis.call('FLUSHDB')", 2, "a", "d:b"),
        *[("SET", "a", 1), ("MULTI",), ("RENAME", "a", "d:b"), ("DBSIZE",), ("EXEC",)],
        ("EVAL", both + "return redis.call('DBSIZE')", 2, "a", "d:b"),
        *[transfer, ("INCR", "a"), transfer, ("GET", "d:b")],
        *[("WATCH", "a"), ("MULTI",), declared, ("INCR", "a"), ("EXEC",)],
        *[("WATCH", "a"), ("INCR", "a"), ("MULTI",), transfer, ("EXEC",)],
        ("MSET", *(f"{{c}}{number + step}" for number in range(20) for step in (0, 1))),
        ("EVAL", follow, 2, "{c}0", "d:{c}"),
        ("MGET", "a", "d:b", "d:{c}"),
    ]
    with node.client() as ours, redis.client() as theirs:
        assert ours.pipeline(requests) == (expected := theirs.pipeline(requests))
    node.kill()
    assert node.start().call(*requests[-1]) == expected[-1]


@pytest.mark.parametrize("shards", [1, 4])
def test_a_script_in_a_block_reaches_an_undeclared_engine(server, two_engines, shards):
    node = server({"config": two_engines, "shards": shards, "cross-shard-max-ms": 30000})
    script = "redis.call('DECR', KEYS[1]) return redis.call('INCR', 'd:b')"
    with node.client() as client:
        assert client.pipeline([("MULTI",), ("EVAL", script, 1, "a"), ("EXEC",)])[-1] == [1]


@pytest.mark.peer
@pytest.mark.parametrize("shards", [1, 4])
def test_undone_requests_stay_undone_when_the_disk_engine_is_ahead(server, two_engines, shards):
    node, redis = server({"config": two_engines, "shards": shards, "cross-shard-max-ms": 30000}), server(kind="redis8")
    chance, keys = random.Random(6), ["{t}a", "{t}b", "d:{t}a", "d:{t}b"]
    script = "if redis.call('INCR', KEYS[1]) % 2 == 0 then return redis.call('INCR', ARGV[1]) end"

    def command():
        one, other = chance.choices(keys, k=2)
        return chance.choice([("INCR", one), ("GET", one), ("EVAL", script, 1, one, other), ("EVAL", script, 1, one, one)])

    with node.client() as ours, redis.client() as theirs:
        for _ in range(150):
            block = [("MULTI",), *(command() for _ in range(chance.randint(1, 3))), ("EXEC",)]
            requests = [command(), *block, command(), command()]
            assert ours.pipeline(requests) == theirs.pipeline(requests), requests
    # Short log entries that fill the memtable. The gap that SETRANGE leaves takes no space until it is inverted.
    node.call("SETRANGE", "d:{t}gap", 30 << 20, "x")
    for number in range(6):
        node.call("BITOP", "NOT", f"d:{{t}}large{number}", "d:{t}gap")
    wait_until("the engine has written its files", lambda: list(node.directory.glob("shard-*/lsm/*.sst")))
    assert not list(node.directory.glob("shard-*/snapshot-*.kvs")), "the log would not be replayed"
    node.kill()
    assert node.start().call("MGET", *keys) == redis.call("MGET", *keys)


def test_a_pipeline_puts_no_limit_on_a_script_with_one_engine(server, two_engines):
    node = server({"config": two_engines, "cross-shard-max-bytes": 1 << 20})
    script = ("EVAL", "return redis.call('SETBIT', 'd:x', 20000000, 1)", 1, "a")
    with node.client() as client:
        assert client.pipeline([script, ("INCR", "a")]) == [0, 1]
        assert client.pipeline([("MULTI",), script, ("INCR", "a"), ("EXEC",), ("INCR", "a")])[-2:] == [[1, 2], 3]


@pytest.mark.parametrize("commands", ["atomic", "split"])
def test_swapdb_takes_effect_on_all_shards_at_once(server, engine, commands):
    node = server({"shards": 4, "cross-shard-max-ms": 30000, "multi-key-commands": commands}, engine)
    with node.client() as client:
        for db in (0, 1):
            client.pipeline([("SELECT", db), *(("SET", key, db) for key in KEYS)])

    def swap():
        with node.client() as client:
            requests = [("SWAPDB", 0, 1), ("SUNIONSTORE", "x", "y", "z")]
            assert all(client.pipeline(requests) == ["OK", 0] for _ in range(101))

    with ThreadPoolExecutor() as pool, node.client() as client:
        swapping = pool.submit(swap)
        while not swapping.done():
            assert len(set(client.pipeline([("MULTI",), ("MGET", *KEYS), ("EXEC",)])[-1][0])) == 1
        swapping.result()
    with pytest.raises(ReplyError, match="out of range"):
        node.call("SWAPDB", 0, 99)
    node.kill()
    assert set(node.start().call("MGET", *KEYS)) == {b"1"}


def test_swapdb_is_atomic_while_some_shards_still_move_keys_between_engines(server, two_engines):
    node = server({"config": two_engines, "shards": 4})
    node.call("MSET", *(part for key in KEYS for part in (key, 1)))
    # These keep one shard moving long after the others have finished.
    for number in range(60):
        node.call("SETRANGE", f"d:{{slow}}{number}", 1 << 20, "x")
    node.stop()
    two_engines.write_text("")
    with node.start().client() as client:

        def swap():
            reply, left = client.pipeline([("SWAPDB", 0, 1), ("EXISTS", *KEYS)])
            assert (reply, left) == ("OK", 0) or ("cannot be swapped" in str(reply) and left == len(KEYS))
            return reply == "OK"

        wait_until("the databases are swapped", swap)
        assert client.pipeline([("DBSIZE",), ("SELECT", 1), ("DBSIZE",)]) == [0, "OK", 60 + len(KEYS)]


def test_an_unused_engine_limits_no_block(server, two_engines):
    node = server({"config": two_engines, "cross-shard-max-bytes": 1 << 20})
    node.call("SETRANGE", "large", 4 << 20, "x")
    with node.client() as client:
        for count, command in enumerate([("RENAME", "large", "renamed"), ("SWAPDB", 2, 3)], 1):
            block = [("MULTI",), ("EVAL", "return redis.call('INCR', ARGV[1])", 1, "n", "n"), command, ("EXEC",)]
            assert client.pipeline(block)[-1] == [count, "OK"]


@pytest.mark.parametrize("watches", [[], [("WATCH", "w")]])
def test_a_block_on_two_engines_has_no_limits_on_one_shard(server, two_engines, watches):
    node = server({"config": two_engines, "cross-shard-max-bytes": 1 << 20, "cross-shard-max-ms": 30000})
    script = ("EVAL", "local key = KEYS[1] return redis.call('INCR', key)", 1, "d:a")
    keyless = ("EVAL", "return redis.call('GET', 'd:a')", 0)
    with node.client() as client:
        assert client.pipeline([*watches, ("MULTI",), script, ("SETBIT", "bits", 40_000_000, 1), ("EXEC",)])[-1] == [1, 0]
        assert client.pipeline([*watches, ("MULTI",), keyless, ("COPY", "d:a", "a"), ("EXEC",)])[-1] == [b"1", 1]


def test_a_script_obeys_the_memory_limit_of_the_node_that_stores_the_key(cluster):
    made = cluster(shards=3, settings={"cross-shard-max-ms": 30000})
    made.wait_leaders_at_home()
    node, keys = made.nodes[0], [f"key{number}" for number in range(30)]
    made.nodes[1].call("CONFIG", "SET", "maxmemory", 1000)

    def free_and_full():
        with node.client() as client:
            found = {str(client.pipeline([("SET", key, "")])[0])[:3]: key for key in keys}
        return found.keys() == {"OK", "OOM"} and (found["OK"], found["OOM"])

    free, full = wait_until("one leader is full", free_and_full)
    append = "return redis.call('APPEND', KEYS[2], 'x')"
    with pytest.raises(ReplyError, match="OOM"):
        node.call("EVAL", append, 2, free, full)
    assert node.call("EVAL", "#!lua flags=allow-oom\n" + append, 2, free, full) == 1
    assert node.call("EVAL", "redis.call('DEL', KEYS[1]) " + append, 2, free, full) == 2


@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_restart_frees_the_locks_of_the_earlier_process(server, cluster, is_cluster):
    settings = DEBUG | {"cross-shard-max-ms": 60000}
    node = cluster(shards=4, settings=settings).nodes[0] if is_cluster else server(settings | {"shards": 4})
    node.call("SET", KEYS[0], 1)
    node.call("DEBUG", "FAIL", "driver-tried", "KILL")
    with pytest.raises(Disconnected):
        node.call("EVAL", "return redis.call('DEL', unpack(redis.call('KEYS', '*')))", 0)
    node.kill()
    node.start()
    wait_until("the keys are served", lambda: node.call("EXISTS", *KEYS) == 1, 45)


def test_reads_of_all_keys_wait_for_a_prepared_transaction(cluster):
    made = cluster(nodes=4, shards=4, settings=DEBUG | {"cross-shard-max-ms": 4000})
    driver, other = made.nodes[:2]
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "STOP")
    with driver.client() as client:
        client.send(Client.encode(("MSET", *(word for key in KEYS for word in (key, 1)))))
        os.waitid(os.P_PID, driver.process.pid, os.WSTOPPED)
        assert wait_until("an answer", lambda: [other.call("DBSIZE")]) == [len(KEYS)]
        driver.process.send_signal(signal.SIGCONT)


def test_time_stands_still_in_a_script_that_only_reads(server):
    node = server({"shards": 4, "cross-shard-max-ms": 30000})
    twice = "local before = {0} for _ = 1, 3e6 do end return {{before, {0}}}".format
    node.call("HSET", KEYS[0], "field", 1, "other", 1)
    node.call("EXPIRE", KEYS[0], 1000)
    node.call("HEXPIRE", KEYS[0], 1000, "FIELDS", 1, "other")
    for call in ("'PTTL', KEYS[1]", "'HPTTL', KEYS[1], 'FIELDS', 1, 'other'"):
        before, after = node.call("EVAL_RO", twice(f"redis.call({call})"), len(KEYS), *KEYS)
        assert before == after
    for _ in range(5):
        node.call("HSETEX", KEYS[0], "PX", 200, "FIELDS", 1, "field", 1)
        while (seen := node.call("EVAL_RO", twice("redis.call('HEXISTS', KEYS[1], 'field')"), len(KEYS), *KEYS)) == [1, 1]:
            pass
        assert seen == [0, 0]


def test_a_read_of_local_shards_sees_whole_transactions_and_whole_expiries(server):
    node = server({"shards": 4, "cross-shard-max-ms": 30000})

    def write():
        with node.client() as client:
            for number in range(200):
                client.call("MSET", *(word for key in KEYS for word in (key, number)))
                client.pipeline([("MULTI",), *(("PEXPIRE", key, 3) for key in KEYS), ("EXEC",)])
                client.pipeline([("INCR", "other")] * 500)

    with ThreadPoolExecutor() as pool, node.client() as client:
        writing = pool.submit(write)
        while not writing.done():
            values, count = client.pipeline([("MGET", *KEYS), ("EXISTS", *KEYS)])
            assert len(set(values)) == 1 and count in (0, len(KEYS))
        writing.result()
        for size in (10, 400_000):
            values = [bytes([number]) * size for number in range(len(KEYS))]
            client.pipeline([("SET", *pair) for pair in zip(KEYS, values, strict=True)])
            assert client.call("MGET", *KEYS, "absent", KEYS[0]) == [*values, None, values[0]]
