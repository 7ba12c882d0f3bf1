"""JSON documents and Bloom filters are ordinary keys."""

import json
from typing import NamedTuple

import pytest
from clusters import wait_healthy
from harness import ReplyError, info, wait_until
from recording import two_engines

DEBUG = {"enable-debug-command": "yes"}


class Type(NamedTuple):
    name: str
    category: str
    event: bytes
    write: object
    read: object
    written: object


JSON = Type(
    "ReJSON-RL", "json", b"json.set",
    lambda key, n: ("JSON.SET", key, "$", json.dumps({str(n): True})), lambda key, n: ("JSON.GET", key, f"$['{n}']"), b"[true]",
)  # fmt: skip
BLOOM = Type("MBbloom--", "bloom", b"bloom.add", lambda key, n: ("BF.ADD", key, n), lambda key, n: ("BF.EXISTS", key, n), 1)


def fill_large(node):
    node.call("JSON.SET", "document", "$", json.dumps([{"id": n, "text": "x" * 50} for n in range(5000)]))
    node.call("BF.INSERT", "filter", "CAPACITY", 1_000_000, "ITEMS", *range(3000))


def digests(node, *keys):
    return node.call("DEBUG", "DIGEST-VALUE", *keys)


def test_key_commands_watch_tracking_events_and_scripts(server, engine):
    node = server({"notify-keyspace-events": "Kd"}, engine)
    for it, other in ((JSON, BLOOM), (BLOOM, JSON)):
        key = it.category
        with node.client() as watcher, node.client() as tracker, node.client() as subscriber:
            node.call(*it.write(key, 1))
            assert node.call("TYPE", key) == it.name
            assert node.call("SCAN", 0, "TYPE", it.name, "COUNT", 100) == [b"0", [key.encode()]]
            assert 50 < node.call("MEMORY", "USAGE", key) < 1000
            assert 50 < node.call("EVAL", "redis.call('PERSIST', KEYS[1]) return redis.call('MEMORY', 'USAGE', KEYS[1])", 1, key) < 1000
            with pytest.raises(ReplyError, match="(?i)wrong"):
                node.call(*other.write(key, 1))

            watcher.call("WATCH", key)
            redirect = subscriber.call("CLIENT", "ID")
            subscriber.call("SUBSCRIBE", f"__keyspace@0__:{key}")
            subscriber.call("SUBSCRIBE", "__redis__:invalidate")
            tracker.call("CLIENT", "TRACKING", "ON", "REDIRECT", redirect)
            assert tracker.call(*it.read(key, 1)) == it.written
            node.call("EVAL", "return redis.call(unpack(ARGV))", 1, key, *it.write(key, 2))
            assert watcher.pipeline([["MULTI"], ["DEL", key], ["EXEC"]])[-1] is None
            messages = [subscriber.read()[2] for _ in range(2)]
            assert it.event in messages and [key.encode()] in messages

        node.call("EXPIRE", key, 1000)
        node.call(*it.write(key, 3))
        assert node.call("TTL", key) > 0
        node.call("PEXPIRE", key, 1)
        wait_until("the key is swept", lambda: node.call("DBSIZE") == 0)


def test_large_values_survive_other_engines_snapshots_and_a_crash(server, engine, tmp_path):
    node = server({**DEBUG, "config": two_engines(tmp_path, engine), "appendfsync": "always"}, engine)
    fill_large(node)
    before = digests(node, "document", "filter")
    for key in ("document", "filter"):
        assert node.call("MEMORY", "USAGE", key) > 300_000
        node.call("COPY", key, f"other:{key}")
        node.call("RESTORE", f"restored:{key}", 0, node.call("DUMP", key))
    assert node.stop() == 0
    node.start()
    node.call("JSON.MSET", "document", "$[7].id", "-1", "other:new", "$", "2")
    node.call("BF.ADD", "filter", "late")
    after = digests(node, "document", "filter", "other:new")
    node.kill()
    node.start()
    assert digests(node, "document", "filter", "other:new") == after and not set(after) & set(before)
    assert digests(node, "other:document", "other:filter", "restored:document", "restored:filter") == before * 2


def test_a_filter_is_copied_in_chunks(server, engine):
    node = server(DEBUG, engine)
    fill_large(node)
    chunks = [node.call("BF.SCANDUMP", "filter", 0)]
    while (chunk := node.call("BF.SCANDUMP", "filter", chunks[-1][0]))[0]:
        chunks.append(chunk)
    assert len(chunks) > 2
    node.call("BF.ADD", "copy", "replaced")
    for iterator, data in chunks:
        with pytest.raises(ReplyError, match="bad data"):
            node.call("BF.LOADCHUNK", "copy", iterator, data[:20] + bytes([data[20] ^ 1]) + data[21:])
        node.call("BF.LOADCHUNK", "copy", iterator, data)
    assert digests(node, "copy") == digests(node, "filter")
    node.call("BF.ADD", "small", "item")
    with pytest.raises(ReplyError, match="bad data"):
        node.call("BF.LOADCHUNK", "small", *chunks[1])


def test_modules_and_acl_categories(server):
    node = server()
    listed = node.call("MODULE", "LIST")
    assert sorted(module[1] for module in listed) == [b"ReJSON", b"bf", b"search"] and node.call("HELLO")[-1] == listed
    assert b"\r\nmodule:name=ReJSON,ver=80800,api=1," in node.call("INFO", "modules")
    assert sorted(node.call("COMMAND", "LIST", "FILTERBY", "MODULE", "bf")) == sorted(node.call("ACL", "CAT", "bloom"))
    for it, other in ((JSON, BLOOM), (BLOOM, JSON)):
        node.call("ACL", "SETUSER", "app", "reset", "on", "nopass", f"~{it.category}*", f"+@{it.category}")
        with node.client() as client:
            client.call("AUTH", "app", "")
            client.call(*it.write(it.category, 1))
            for refused in (it.write("foreign", 1), other.write(f"{it.category}2", 1), ("GET", it.category)):
                with pytest.raises(ReplyError, match="NOPERM"):
                    client.call(*refused)


@pytest.mark.parametrize("words", [("JSON.SET", "$", json.dumps(["x" * 1000] * 100)), ("BF.INSERT", "CAPACITY", 10**7, "ITEMS", *range(200))], ids=["json", "bloom"])
def test_eviction(server, words):
    node = server({"maxmemory": "30mb", "maxmemory-policy": "allkeys-lru"})
    with node.client() as client:
        for number in range(500):
            wait_until("there is room", lambda number=number: client.call(words[0], number, *words[1:]))
        wait_until("keys of 100 KB are evicted", lambda: client.call("DBSIZE") < 320)
        assert client.call("DBSIZE") > 0 and int(info(client, "stats")["evicted_keys"]) > 0


def test_a_pipeline_stops_soon_after_maxmemory(server):
    node = server({"maxmemory": "30mb"})
    for key in range(10):
        node.call("JSON.SET", key, "$", json.dumps([""] * 50_000))
    with node.client() as client:
        replies = client.pipeline([["JSON.STRAPPEND", key, "..*", json.dumps("x" * 800)] for key in range(10)])
    assert replies[0] == 800 and str(replies[-1]).startswith("OOM")


def test_mget_across_shards_does_not_copy_documents(server):
    node = server({"shards": 4, "cross-shard-max-bytes": "1mb", "cross-shard-max-ms": 30_000})
    for key in range(8):
        node.call("JSON.SET", key, "$", json.dumps({"n": key, "text": "x" * 500_000}))
    assert node.call("JSON.MGET", *range(9), ".n") == [b"%d" % key for key in range(8)] + [None]


def test_a_script_pays_for_what_a_path_multiplies(server):
    node = server({"script-max-steps": 2_000_000})
    script = """
        redis.call('JSON.SET', KEYS[1], '$', '[' .. string.rep('"",', 999) .. '""]')
        for _ = 1, tonumber(ARGV[1]) do redis.call('JSON.STRAPPEND', KEYS[1], '$[*]', '"' .. string.rep('x', 1000) .. '"') end
        return 1"""
    assert node.call("EVAL", script, 1, "document", 1) == 1
    with pytest.raises(ReplyError, match="steps"):
        node.call("EVAL", script, 1, "document", 5)


def test_transactions_across_shards_and_resharding(cluster, engine):
    made = cluster(shards=2, settings={**DEBUG, "cross-shard-max-ms": 30_000}, engine=engine)
    node, keys = made.nodes[0], [f"key:{number}" for number in range(12)]
    wait_healthy(node)
    fill_large(node)
    node.call("JSON.MSET", *(word for key in keys for word in (key, "$", '{"n":1}')))
    with pytest.raises(ReplyError):
        node.call("JSON.MSET", *(word for key in [*keys, "filter"] for word in (key, "$.n", "0")))
    with node.client() as client:
        writes = [write for key in keys for write in (["JSON.NUMINCRBY", key, "$.n", 1], ["BF.ADD", "filter", key])]
        assert client.pipeline([["MULTI"], *writes, ["EXEC"]])[-1] == [b"[2]", 1] * len(keys)
    # The undeclared keys undo the script's first attempt.
    script = "for _, key in ipairs(ARGV) do redis.call('JSON.NUMINCRBY', key, '$.n', 1) end"
    node.call("EVAL", script, 1, keys[0], *keys)
    for key in keys[:4]:
        node.call("COPY", "filter", f"{{{key}}}:filter")

    made.cli("shards", 3, "--node", node.address)
    wait_healthy(node)
    assert node.call("JSON.MGET", *keys, "absent", "$.n") == [b"[3]"] * len(keys) + [None]
    assert node.call("JSON.GET", "document", "$[-1].id") == b"[4999]"
    assert all(all(node.call("BF.MEXISTS", f"{{{key}}}:filter", *keys, *range(3000))) for key in keys[:4])
    made.check_replicas()
