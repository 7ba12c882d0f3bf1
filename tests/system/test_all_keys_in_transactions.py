"""Commands about all keys give the same results in blocks and scripts, whatever the engines and the number of shards."""

import random

import pytest

KEYS = [f"{prefix}:{number}" for prefix in ("memory", "tree") for number in range(4)]
CALL = "return redis.call(unpack(ARGV))"
TRANSFER = ("EVAL", "redis.call('DECR', KEYS[1]) return redis.call('INCR', 'tree:sum')", 1, "memory:sum")


@pytest.fixture
def two_engines(tmp_path):
    rules = (f'[[keyspace]]\nname = "tree{db}"\ndatabase = {db}\nprefix = "tree:"\nengine = "btree"\n' for db in (0, 1))
    (config := tmp_path / "two.toml").write_text("".join(rules))
    return {"config": config}


def random_command(chance):
    key = chance.choice(KEYS)
    options = chance.choice([(), ("LIMIT", 2), ("REV", "LIMIT", 1, "WITHVALUES"), ("WITHVALUES",)])
    writes = [("INCR", key), ("INCR", key), ("RPUSH", key + ":list", "x"), ("DEL", key), ("COPY", key, chance.choice(KEYS) + "+")]
    reads = [("GET", key), ("DBSIZE",), ("KEYCOUNT", "[tree:1", "(tree;"), ("KEYRANGE", "[tree:", "(tree;", *options)]
    whole = chance.choice([("FLUSHDB",), ("FLUSHALL",), *[("SWAPDB", 0, 1)] * 4])
    return chance.choice([*writes, *writes, *reads, whole])


@pytest.mark.parametrize("shards", [1, 4])
def test_random_blocks_agree_with_one_engine_on_one_shard(server, two_engines, shards):
    node, plain = server(two_engines | {"shards": shards, "cross-shard-max-ms": 30000}), server(engine="btree")
    chance = random.Random(shards)
    walk = "local all = redis.call('KEYS', '*') table.sort(all) "
    walk += "return {all, #redis.call('SCAN', 0, 'COUNT', 1000)[2], redis.call('RANDOMKEY') and 1}"
    everything = [it for db in (0, 1) for it in [("SELECT", db), ("DBSIZE",), ("MGET", *KEYS), ("KEYRANGE", "[tree:", "(tree;")]]
    with node.client() as ours, plain.client() as theirs:
        for _ in range(60):
            commands = [random_command(chance) for _ in range(12)]
            commands = [("EVAL", CALL, 0, *it) if shards > 1 or chance.random() < 0.5 else it for it in commands]
            commands.insert(chance.randrange(12), TRANSFER)
            requests = [("SELECT", chance.randrange(2)), ("MULTI",), *commands, ("EVAL", walk, 0), ("EXEC",), *everything]
            assert ours.pipeline(requests) == (expected := theirs.pipeline(requests)), requests
    node.kill()
    with node.start().client() as ours:
        assert ours.pipeline(everything) == expected[-len(everything) :]


@pytest.mark.heavy
@pytest.mark.parametrize("is_cluster", [False, True])
def test_one_shard_finishes_a_long_and_large_script_across_engines(server, cluster, two_engines, is_cluster):
    settings = two_engines | {"cross-shard-max-ms": 10, "cross-shard-max-bytes": 1024, "script-max-steps": 10**10}
    nodes = cluster(settings=settings).nodes[:2] if is_cluster else [server(settings)]
    slow = "redis.call('DECR', KEYS[1]) redis.call('SET', 'tree:x', ARGV[1]) for _ = 1, 2e8 do end return redis.call('INCR', 'tree:sum')"
    for count, node in enumerate(nodes, 1):
        with node.client(120) as client:
            assert client.pipeline([("MULTI",), ("EVAL", slow, 1, "memory:sum", "x" * 5000), ("EXEC",)])[-1] == [count]


def test_a_swap_takes_the_writes_of_its_script_along(cluster):
    node = cluster(shards=2, settings={"cross-shard-max-ms": 30000}).nodes[0]
    node.call("EVAL", "redis.call('INCR', KEYS[1]) redis.call('SWAPDB', 0, 1)", 1, "key")
    with node.client() as client:
        assert client.pipeline([("GET", "key"), ("SELECT", 1), ("GET", "key")]) == [None, "OK", b"1"]
