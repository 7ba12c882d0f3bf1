"""On `btree`, SCAN with a prefix costs the keys that have it."""

import itertools

import pytest
from harness import Client

MATCHES = sorted(b"order:%d" % number for number in range(5000))
OTHERS = [b"%s:%d" % (name, number) for name in (b"item", b"user") for number in range(20_000)]
# A walk over all keys takes 450 calls.
CALLS_MAX = 110
SHARDS = pytest.mark.parametrize("shards", [1, 4])
WALK = """local at, calls, keys = 0, 0, 0
repeat
    local step = redis.call('SCAN', tostring(at), 'MATCH', 'order:*', 'COUNT', 100)
    at, calls, keys = tonumber(step[1]), calls + 1, keys + #step[2]
    if #step[2] > 0 then redis.call('DEL', unpack(step[2])) end
until at == 0
return {calls, keys}"""


def fill(node, keys=MATCHES + OTHERS):
    for first in range(0, len(keys), 1000):
        node.call("MSET", *(word for key in keys[first : first + 1000] for word in (key, 1)))
    return node


def walk(nodes, between=None, pattern="order:*", options=(), cursor=0):
    """The sorted keys of a walk whose calls go to the nodes in turn, and the number of calls."""
    found, calls = [], 0
    while cursor != b"0":
        cursor, keys = nodes[calls % len(nodes)].call("SCAN", cursor, "MATCH", pattern, "COUNT", 100, *options)
        assert cursor.isdigit() and len(cursor) <= 14
        found, calls = found + keys, calls + 1
        if between and cursor != b"0":
            between(calls, keys)
    return sorted(found), calls


@SHARDS
def test_a_scan_visits_only_its_prefix(server, shards):
    node = fill(server({"shards": shards}, "btree"))
    found, calls = walk([node])
    assert found == MATCHES and 25 <= calls <= CALLS_MAX
    found, calls = walk([node], pattern="order:*7")
    assert found == [key for key in MATCHES if key.endswith(b"7")] and calls <= CALLS_MAX
    assert walk([node], options=("TYPE", "hash"))[0] == []
    assert walk([node], pattern="order:49*") == ([key for key in MATCHES if key.startswith(b"order:49")], 1)
    found, calls = walk([node], lambda _, keys: keys and node.call("DEL", *keys))
    assert found == MATCHES and calls <= CALLS_MAX


@SHARDS
def test_a_scan_ends_while_later_keys_are_added(server, shards):
    node, numbers = server({"shards": shards}, "btree"), itertools.count()

    def add(calls, keys):
        assert calls <= CALLS_MAX
        fill(node, [b"order:%09d" % next(numbers) for _ in keys])

    add(0, MATCHES)
    assert len(walk([node], add)[0]) == len(MATCHES)


def test_a_tagged_prefix_gets_the_whole_count(server):
    node = fill(server({"shards": 4}, "btree"), [b"{tag}" + key for key in MATCHES])
    assert walk([node], pattern="{tag}*")[1] == len(MATCHES) // 100


@SHARDS
def test_a_scan_whose_next_key_is_deleted_misses_nothing(server, shards):
    node, deleted = fill(server({"shards": shards}, "btree"), MATCHES + OTHERS[:1000]), []

    def delete_next(calls, keys):
        if calls == 3:
            deleted.append(MATCHES[MATCHES.index(min(keys)) - 1])
            node.call("DEL", *deleted)

    found, _ = walk([node], delete_next)
    assert set(found) == set(MATCHES) - set(deleted) and len(found) > len(MATCHES)


@SHARDS
def test_a_cursor_survives_a_restart_and_a_transaction(server, shards):
    node = fill(server({"shards": shards, "appendonly": "yes"}, "btree"), MATCHES + OTHERS[:1000])
    cursor, first = node.call("SCAN", 0, "MATCH", "order:*", "COUNT", 100)
    node.stop()
    assert sorted(first + walk([node.start()], cursor=cursor)[0]) == MATCHES
    with node.client() as client:
        scan = ("SCAN", cursor, "MATCH", "order:*", "COUNT", 100)
        [[cursor, second]] = client.pipeline([("MULTI",), scan, ("EXEC",)])[-1]
    assert set(first + second + walk([node], cursor=cursor)[0]) == set(MATCHES)


def test_a_script_scans_alike_on_all_replicas(cluster):
    made = cluster(engine="btree")
    calls, keys = fill(made.nodes[0]).call("EVAL", WALK, 0)
    assert calls <= CALLS_MAX and keys == len(MATCHES)
    for node in made.nodes:
        assert node.call("DBSIZE") == len(OTHERS)


def test_a_cursor_is_valid_on_every_node(cluster):
    nodes = cluster(nodes=4, shards=4, engine="btree").nodes
    fill(nodes[0])
    found, calls = walk(nodes)
    assert found == MATCHES and calls <= CALLS_MAX


@SHARDS
def test_the_scans_of_all_primaries_add_up(cluster, shards):
    made = cluster(shards=shards, engine="btree", settings={"cluster-balance": "off"})
    made.wait_leaders_at_home()
    fill(made.nodes[0], MATCHES)
    found = []
    for port in {row[2][1] for row in made.nodes[0].call("CLUSTER", "SLOTS")}:
        with Client(port) as client:
            found += walk([client])[0]
    assert sorted(found) == MATCHES
