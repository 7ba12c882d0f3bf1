"""Scripts use TIME as a unique, rising value."""

import time

SCRIPT = """local t = redis.call('TIME')
for _, key in ipairs(KEYS) do redis.call('RPUSH', key, t[1] .. string.format('%06d', t[2])) end"""


def test_each_script_has_a_later_time_than_the_one_before(sharded):
    for keys in ["a"], ["b", "c", "d"]:
        call = ("EVAL", SCRIPT, len(keys), *keys)
        with sharded[0].client() as client:
            begun = time.time()
            for size in [1] * 50 + [1500]:
                client.pipeline([call] * size)
            times = [int(it) for it in client.call("LRANGE", keys[0], 0, -1)]
        assert len(times) == 1550
        assert times == sorted(set(times))
        assert begun - 1 < times[0] / 1e6 < times[-1] / 1e6 < time.time() + 1


def test_a_replay_has_the_same_times(server):
    node = server({"appendfsync": "always"})
    with node.client() as client:
        for _ in range(20):
            client.pipeline([("EVAL", SCRIPT, 1, "a"), ("GET", "b"), ("INCR", "b")] * 5)
        times = client.call("LRANGE", "a", 0, -1)
    node.kill()
    assert node.start().call("LRANGE", "a", 0, -1) == times
