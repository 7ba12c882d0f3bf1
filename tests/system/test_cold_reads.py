"""Reads that no prefetch can foresee wait for the disk without the store's lock, and walks read ahead."""

import struct
from pathlib import Path

import pytest
from harness import info, wait_until
from test_slow_disk import ITEMS, NOISE, SETTINGS, drop_from_page_cache, fill, read_from_disk, restart, send_and_hold

DISK_ENGINES = pytest.mark.parametrize("engine", ["lsm", "btree"])


def fill_more(node):
    fill(node)
    with node.client() as client:
        client.pipeline([("XADD", "stream", f"{number + 1}-1", "field", NOISE) for number in range(ITEMS)])
        client.pipeline([("RPUSH", "list", b"%d" % number + NOISE) for number in range(ITEMS)])


def major_faults(node):
    return int(Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[9])


def calls(node, command):
    with node.client() as client:
        return int(info(client, "commandstats")[f"cmdstat_{command.lower()}"].split(",")[0].removeprefix("calls="))


@DISK_ENGINES
@pytest.mark.parametrize("walked", ["hash", "set", "stream", "keys"])
def test_writes_go_on_during_a_cold_walk_which_sees_none_of_them(server, engine, walked):
    # A server for each case: several restarts would start a compaction, whose new file is in the page cache.
    node = server(SETTINGS, engine)
    fill_more(node)
    field, member = node.call("HKEYS", "hash")[-1], node.call("SMEMBERS", "set")[-1]
    key = [it for it in node.call("KEYS", "key:*") if it < b"key:0300"][-1]
    name, read, write = {
        "hash": (field, ("HGETALL", "hash"), ("HDEL", "hash", field)),
        "set": (member, ("SMEMBERS", "set"), ("SADD", "set", "new")),
        "stream": (struct.pack(">QQ", ITEMS - 50, 1), ("XRANGE", "stream", "-", "+"), ("XADD", "stream", "*", "a", "b")),
        "keys": (key, ("KEYCOUNT", "[key:", "(key;") if engine == "btree" else ("KEYS", "key:*"), ("SET", "key:new", 1)),
    }[walked]
    expected = node.call(*read)
    restart([node])
    with node.client() as slow, node.client(timeout_s=20) as other:
        read_from_disk(node, other)
        send_and_hold(node, slow, name, read, ("PING",))
        other.call(*write)
        node.call("DEBUG", "HOLD-READ", "OFF")
        assert [slow.read(), slow.read()] == [expected, "PONG"]
        assert calls(node, read[0]) == 1
        assert slow.call(*read) != expected


@DISK_ENGINES
def test_cold_reads_see_recent_writes_and_keys_in_memory(server, tmp_path, engine):
    config = tmp_path / "two.toml"
    config.write_text('[[keyspace]]\nname = "memory"\nprefix = "memory:"\nengine = "hash"\n')
    node, model = server(SETTINGS | {"config": config}, engine), server()
    changes = [
        ("SET", "key:0005", "new"),
        ("DEL", "key:0006"),
        ("HSET", "hash", "field:0007", "new"),
        ("LSET", "list", -1, "new"),
        ("SADD", "memory:set", "only here", NOISE[:300] + b"member:0008"),
        ("SET", "memory:key", 1),
    ]
    reads = [
        ("HGETALL", "hash"),
        ("LRANGE", "list", 0, -1),
        ("ZRANGE", "zset", 0, -1),
        ("SUNION", "set", "memory:set"),
        ("KEYS", "*key*"),
    ]
    for it in (node, model):
        fill_more(it)
    restart([node])
    seen = []
    for it in (node, model):
        with it.client() as client:
            client.pipeline(changes)
            drop_from_page_cache(it)
            seen.append([sorted(reply) for reply in client.pipeline(reads)])
    assert seen[0] == seen[1]


@pytest.mark.parametrize("value_bytes", [1000, 6000])
def test_a_walk_through_a_cold_tree_reads_ahead(server, value_bytes):
    node, keys = server(SETTINGS, "btree"), 12_000_000 // value_bytes
    fill(node)
    with node.client(60) as client:
        client.pipeline([("SET", f"walk:{number * 7919 % keys:05}", (NOISE * 6)[:value_bytes]) for number in range(keys)])
    for walk, reply in [(("KEYCOUNT", "[walk:", "(walk;"), keys), (("SAVE",), "OK")]:
        restart([node])
        with node.client(60) as client:
            read_from_disk(node, client)
            before = major_faults(node)
            assert client.call(*walk) == reply
        # The values alone take 3,000 pages.
        assert major_faults(node) - before < 1000


def test_a_start_reads_no_rows_for_entries_that_the_files_hold(server):
    node = server(SETTINGS, "btree")
    fill(node)
    with node.client(60) as client:
        client.pipeline([("SET", f"more:{number}", NOISE) for number in range(8000)])
    node.stop()
    drop_from_page_cache(node)
    node.start()
    assert major_faults(node) < 1000
    assert node.call("GET", "more:7999") == NOISE


def test_clients_are_served_while_expired_keys_are_read_from_the_disk(server):
    node = server(SETTINGS | {"lsm-block-cache-bytes": "1mb"}, "lsm")
    with node.client(timeout_s=20) as client:
        client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        # Hashes, because the sweep of a string needs only the key directory.
        for key in (f"brief:{number:04}" for number in range(200)):
            client.pipeline([("HSET", key, "field", NOISE), ("PEXPIRE", key, 1)])
        # The later rows take their place in the caches.
        fill(node)
        client.pipeline([("SET", f"more:{number}", NOISE) for number in range(4000)])
        assert client.call("DEBUG", "LOADAOF") == "OK"
        read_from_disk(node, client)
        client.call("DEBUG", "HOLD-READ", "OF", "brief:0100")
        client.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)
        wait_until("the read is held", lambda: node.call("DEBUG", "HOLD-READ", "STATUS") == 1, within_s=20)
        assert client.pipeline([("SET", "hot", 1), ("GET", "hot")]) == ["OK", b"1"]
        client.call("DEBUG", "HOLD-READ", "OFF")
        wait_until("the keys have expired", lambda: info(client, "stats")["expired_keys"] == "200")
