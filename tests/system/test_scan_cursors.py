"""Cursors survive Lua's numbers."""

import pytest

KEYS = sorted([*(b"key:%d" % number for number in range(300)), *(b"{tag}%d" % number for number in range(300))])
WALK = """local at, keys = 0, {}
repeat
    local step = redis.call('SCAN', tostring(at), 'COUNT', 20)
    at = tonumber(step[1])
    for _, key in ipairs(step[2]) do keys[#keys + 1] = key end
until at == 0
return keys"""


def fill(node):
    node.call("MSET", *(word for key in KEYS for word in (key, 1)))
    return node


def walk(node, *command, cursor=0):
    found = []
    with node.client() as client:
        while cursor != b"0":
            cursor, some = client.call(*command, cursor)
            assert len(cursor) <= 14
            found += some
    return found


@pytest.mark.parametrize("shards", [1, 4])
def test_a_script_converts_cursors(server, engine, shards):
    node = fill(server({"shards": shards, "cross-shard-max-ms": 30000}, engine))
    assert sorted(node.call("EVAL", WALK, 0)) == KEYS
    adding = "for n = 1, 500 do redis.call('SET', n, 1) end "
    assert len(node.call("EVAL", adding + WALK, 0)) == len(KEYS) + 500


def test_cursors_of_a_cluster_are_short(cluster, engine):
    node = fill(cluster(nodes=1, replicas=1, shards=4, engine=engine).nodes[0])
    assert sorted(walk(node, "SCAN")) == KEYS


def test_a_set_grows_during_its_scan(server):
    node = server()
    node.call("SADD", "set", *KEYS)
    cursor, first = node.call("SSCAN", "set", 0)
    node.call("SADD", "set", *range(3000))
    assert set(first + walk(node, "SSCAN", "set", cursor=cursor)) >= set(KEYS)
