"""Scripts use TIME as a unique, rising value."""

from concurrent.futures import ThreadPoolExecutor

SCRIPT = """local t = redis.call('TIME')
for _, key in ipairs(KEYS) do redis.call('RPUSH', key, t[1] .. string.format('%06d', t[2])) end"""


def expiry_time(node):
    """In seconds. After a step of the machine's clock, it differs from that for minutes."""
    node.call("SET", "clock", 1, "EX", 1000)
    return node.call("PEXPIRETIME", "clock") / 1000 - 1000


def test_each_script_has_a_later_time_than_the_one_before(sharded):
    for keys in ["a"], ["b", "c", "d"]:
        call = ("EVAL", SCRIPT, len(keys), *keys)
        with sharded[0].client() as client:
            begun = expiry_time(sharded[0])
            for size in [1] * 50 + [1500]:
                client.pipeline([call] * size)
            times = [int(it) for it in client.call("LRANGE", keys[0], 0, -1)]
        assert len(times) == 1550
        assert times == sorted(set(times))
        assert begun - 1 < times[0] / 1e6 < times[-1] / 1e6 < expiry_time(sharded[0]) + 1


def test_a_replay_has_the_same_times(server):
    node = server({"appendfsync": "always"})
    with node.client() as client:
        for _ in range(20):
            client.pipeline([("EVAL", SCRIPT, 1, "a"), ("GET", "b"), ("INCR", "b")] * 5)
        times = client.call("LRANGE", "a", 0, -1)
    node.kill()
    assert node.start().call("LRANGE", "a", 0, -1) == times


def test_scripts_on_one_and_on_several_shards_share_no_time(server):
    node = server({"shards": 4})

    def run(keys):
        with node.client() as client:
            for _ in range(200):
                client.call("EVAL", SCRIPT, len(keys), *keys)

    with ThreadPoolExecutor() as pool:
        list(pool.map(run, ["a", "a", "ab"]))
    times = node.call("LRANGE", "a", 0, -1)
    assert (len(times), times) == (600, sorted(set(times)))


def test_time_does_not_go_back_between_reads_and_writes(server):
    calls = [("EVAL", f"redis.call('{name}', KEYS[1]) return redis.call('TIME')", 1, "a") for name in ("INCR", "GET")]
    with server().client() as client:
        times = [tuple(map(int, it)) for it in client.pipeline(calls * 20)]
    assert times == sorted(times)


def test_a_block_across_engines_names_a_key_after_the_time(server, tmp_path):
    (config := tmp_path / "two.toml").write_text('[[keyspace]]\nname = "disk"\nprefix = "d:"\nengine = "lsm"\n')
    call = ("EVAL", SCRIPT + " return redis.call('INCR', t[1] .. t[2])", 2, "a", "d:a")
    with server({"config": config}).client() as client:
        assert client.pipeline([("MULTI",), call, call, ("INCR", "z"), ("EXEC",)])[-1] == [1, 1, 1]
