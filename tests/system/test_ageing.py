"""Resident memory follows the data, and short-lived copies refuse no writes. benches/ageing has the same at larger sizes."""

import os

import pytest
from harness import info, leader_ports, wait_until

MIB = 1 << 20
# What the allocator keeps for each thread, and what compaction does not bother about.
SLACK = 3 * MIB
# For each kind of data: the number of items in about 40 MiB, and the Lua code that adds and removes item `n`.
KEYS = "call('DEL', n)"
KINDS = {
    "strings": (90_000, "call('SET', n, text(400))", KEYS),
    "long strings": (12_000, "call('SET', n, text(3000 + n % 500))", KEYS),
    "strings that expire": (150_000, "call('SET', n, text(200), 'EX', 10000 + n)", KEYS),
    "counters": (600_000, "call('SET', n, n, 'EX', 10000 + n * 7919 % 1000)", KEYS),
    "hashes": (9_000, "for i = 1, 20 do call('HSET', n, i, text(150)) end", KEYS),
    "lists": (20_000, "for i = 1, 5 do call('RPUSH', n, text(400)) end", KEYS),
    "streams": (
        12_000,
        "call('XADD', n, 1, 'f', text(1500)) call('XGROUP', 'CREATE', n, 'g', 0)"
        " call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', n, '>')",
        KEYS,
    ),
    "documents": (30_000, """call('JSON.SET', n, '$', '{"a":[1,{"b":"' .. text(900) .. '"}],"c":{"d":null}}')""", KEYS),
    "filters": (15_000, "call('BF.RESERVE', n, 0.01, 2000) for i = 1, 8 do call('BF.ADD', n, i) end", KEYS),
    "one hash": (150_000, "call('HSET', 'key', n, text(250))", "call('HDEL', 'key', n)"),
    "one set": (150_000, "call('SADD', 'key', n .. text(250))", "call('SREM', 'key', n .. text(250))"),
    "one sorted set": (150_000, "call('ZADD', 'key', n, n .. text(200))", "call('ZREM', 'key', n .. text(200))"),
}


def for_each(node, numbers, body):
    head = "local call = redis.call local function text(length) return string.rep('x', length) end"
    with node.client() as client:
        for first in numbers[::500]:
            last = min(first + 500 * numbers.step, numbers.stop) - 1
            client.call("EVAL", f"{head} for n = ARGV[1], ARGV[2], {numbers.step} do {body} end", 0, first, last)


def figure(node, name):
    with node.client() as client:
        return int(info(client)[name])


def warmed_up(node):
    """Returns the resident and the used memory of an empty server."""
    for_each(node, range(1), "call('SET', n, n) call('DEL', n)")
    return node.resident_bytes("RssAnon"), figure(node, "used_memory")


def wait_for_resident(node, limit):
    try:
        wait_until("resident memory falls", lambda: node.resident_bytes("RssAnon") <= limit)
    except AssertionError:
        raise AssertionError(f"{node.resident_bytes('RssAnon') / MIB:.1f} MiB, not {limit / MIB:.1f}") from None


@pytest.mark.heavy
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.replace(" ", "_"))
def test_a_mass_deletion_returns_the_memory(server, kind):
    count, add, remove = KINDS[kind]
    aged, fresh = (server({"enable-debug-command": "yes"}) for _ in range(2))
    (resident, _), (_, used) = warmed_up(aged), warmed_up(fresh)
    for_each(fresh, range(0, count, 10), add)
    for_each(aged, range(count), add)
    assert aged.resident_bytes("RssAnon") > resident + 25 * MIB
    for_each(aged, range(count), f"if n % 10 > 0 then {remove} end")
    wait_for_resident(aged, resident + 1.25 * (figure(fresh, "used_memory") - used) + SLACK)
    assert figure(aged, "active_defrag_hits") > 0
    if kind != "streams" and "'EX'" not in add:
        # The digests of those include times.
        assert aged.call("DEBUG", "DIGEST") == fresh.call("DEBUG", "DIGEST")


@pytest.mark.heavy
def test_every_replica_of_a_cache_stays_near_maxmemory_while_lengths_drift(cluster):
    nodes = cluster(settings={"maxmemory": "24mb", "maxmemory-policy": "allkeys-lfu"}).nodes
    empty = [warmed_up(node)[0] for node in nodes]
    for length in range(400, 416, 4):
        touch = "for _ = 1, n % 30 == 0 and 30 or 0 do call('TOUCH', key) end"
        for_each(nodes[0], range(50_000), f"local key = '{length}:' .. n call('SET', key, text({length})) {touch}")
    for node, resident in zip(nodes, empty, strict=True):
        wait_for_resident(node, resident + 1.25 * 24 * MIB)


def test_a_tiny_document_is_counted_with_all_its_allocations(server):
    node, count = server(), 300_000
    _, empty = warmed_up(node)
    for_each(node, range(count), """call('JSON.SET', '{tag}' .. n, '$', '{"a":1}')""")
    counted = count * node.call("MEMORY", "USAGE", "{tag}200000")
    wait_until("the count explains the memory", lambda: 0.9 < (figure(node, "used_memory") - empty) / counted < 1.15)


def test_memory_purge_compacts_what_is_too_little_to_start_a_pass(server):
    node = server()
    for_each(node, range(2000), "call('SET', n, text(400))")
    for_each(node, range(0, 2000, 2), KEYS)
    assert node.call("MEMORY", "PURGE") == "OK"
    wait_until("records are moved", lambda: figure(node, "active_defrag_hits") >= 500)
    wait_until("the pass ends", lambda: figure(node, "active_defrag_running") == 0)
    assert node.call("MGET", 1, 2, 1999) == [b"x" * 400, None, b"x" * 400]


@pytest.mark.heavy
def test_the_copies_of_a_large_value_refuse_no_writes(cluster):
    nodes = cluster(settings={"maxmemory": "100mb"}).nodes
    ((_, _, leader),) = leader_ports(nodes[0])
    follower = next(node for node in nodes if node.port != leader)
    for_each(follower, range(50_000), "call('SET', n, text(1000))")
    value = os.urandom(8 * MIB)
    with follower.client() as client:
        assert [client.call("SET", "large", value) for _ in range(20)] == ["OK"] * 20


def test_a_snapshot_of_one_hash_tag_copies_little(server):
    node = server()
    for_each(node, range(100_000), "call('HSET', '{queue}' .. n, 'data', text(60), 'more', text(60), 'rest', text(60))")
    for_each(node, range(20_000), "call('HSET', '{queue}long' .. n, 'data', text(2000))")
    before, saves, peak = node.resident_bytes("RssAnon"), figure(node, "aof_rewrites"), 0
    with node.client() as client:
        client.call("BGREWRITEAOF")
        while (now := info(client, "persistence"))["aof_rewrite_in_progress"] == "1" or int(now["aof_rewrites"]) == saves:
            client.call("DEL", f"{{queue}}{peak % 100_000}")
            peak = max(peak + 1, node.resident_bytes("RssAnon"))
    assert 0 < peak < 1.1 * before
