"""A small result copies no large key. A low `cross-shard-max-bytes` makes any such copy fail."""

import pytest
from harness import ReplyError, wait_until

MEMBERS = [f"member{number:030}" for number in range(5000)]
COMMANDS = f"""SINTER few set
SINTER set set2 few
SINTER set absent
SINTER few zset
SINTER few list
SINTERCARD 2 set few LIMIT 1
SINTERSTORE out set few set
SDIFF few set set2
SDIFF set set2
SDIFF set few set2 absent
SDIFF set zset
SDIFF set list
SINTER set set2 list
SDIFFSTORE out set set
SDIFFSTORE out set {{set}}rest set2
SINTER set2 {{set}}rest
SINTERSTORE out set {{set}}rest
SINTERCARD 2 set set2
SINTERCARD 2 set set2 LIMIT 700
SINTERCARD 2 set set2 LIMIT -1
ZINTERCARD 3 zset geo set2 LIMIT 0
ZINTERSTORE out 3 zset geo {{set}}rest WEIGHTS 0.1 0.7 1e-3
ZDIFF 2 zset set2 WITHSCORES
ZDIFFSTORE out 2 geo zset
SDIFFSTORE out few set
ZINTER 3 zset few set WEIGHTS 0.1 0.7 1e-3 WITHSCORES
ZINTERCARD 2 zset few
ZINTERSTORE out 2 zset few AGGREGATE MAX
ZINTERSTORE out 2 zset few NONSENSE
ZDIFF 2 few zset WITHSCORES
ZDIFFSTORE out 2 few zset
ZRANGESTORE out zset 10 19 REV
ZRANGESTORE out zset (1 2 BYSCORE LIMIT 1 3
ZRANGESTORE out zset 9 1
GEOSEARCHSTORE out geo FROMMEMBER {MEMBERS[50]} BYRADIUS 5 km DESC COUNT 2
GEOSEARCHSTORE out geo FROMLONLAT -50 -50 BYBOX 5 5 km STOREDIST
GEORADIUS geo 1 0 3 km STORE out
GEORADIUSBYMEMBER geo {MEMBERS[7]} 3 km STORE out COUNT 1
SORT list ALPHA DESC LIMIT 2 3 STORE out
SORT zset BY nosort DESC LIMIT 2 3 GET # GET name:*
SORT zset BY nosort LIMIT 4998 9 STORE out
SORT list BY nosort DESC LIMIT 4997 -1
SORT list BY nosort LIMIT 700 3 STORE out
SORT list BY nosort LIMIT 5000 1
SORT zset BY nosort DESC LIMIT 3 0
SORT few ALPHA GET *->{MEMBERS[9]} GET * GET *->absent
SORT few BY *->{MEMBERS[9]} DESC LIMIT 0 1 STORE out
SORT set ALPHA LIMIT 9000 3 STORE out""".splitlines()
READS = {"set": ["SORT", "ALPHA"], "zset": ["ZRANGE", 0, -1, "WITHSCORES"], "list": ["LRANGE", 0, -1], "none": ["EXISTS"]}


def fill(client):
    client.call("SADD", "set", *MEMBERS)
    client.call("SADD", "set2", *MEMBERS[2:])
    client.call("SADD", "{set}rest", *MEMBERS[:9], *(member.upper() for member in MEMBERS))
    client.call("RPUSH", "list", *MEMBERS)
    client.call("HSET", "other", *(word for at, member in enumerate(MEMBERS) for word in (member, at)))
    client.call("ZADD", "zset", *(word for at, member in enumerate(MEMBERS) for word in (at / 7, member)))
    client.call("GEOADD", "geo", *(word for at, member in enumerate(MEMBERS) for word in (at / 100, 0, member)))


def result(client, command, tag):
    few, out = f"{{{tag}}}few", f"{{{tag}}}out"
    client.call("SADD", few, *MEMBERS[1:4], "other")
    (reply,) = client.pipeline([[{"few": few, "out": out}.get(word, word) for word in command.split()]])
    name, *options = READS[client.call("TYPE", out)]
    is_unordered = command.startswith(("SINTER", "SDIFF")) and isinstance(reply, list)
    return str(sorted(reply) if is_unordered else reply), client.call(name, out, *options)


@pytest.mark.peer
@pytest.mark.parametrize("protocol", [2, 3])
def test_a_small_result_copies_no_large_key(server, engine, protocol):
    node = server({"shards": 4, "cross-shard-max-bytes": "64kb"}, engine)
    with node.client() as client, server(kind="redis8").client() as redis:
        for each in (client, redis):
            each.call("HELLO", protocol)
            fill(each)
        for command in COMMANDS:
            for tag in "abcd":
                assert result(client, command, tag) == result(redis, command, tag), command


IN_PLACE = """SUNIONSTORE set few set absent
SUNIONSTORE set set few few
SUNIONSTORE set set ranked
SDIFFSTORE set set few
ZUNIONSTORE zset 3 zset ranked few WEIGHTS 1 0.1 0.7
ZUNIONSTORE zset 2 ranked zset WEIGHTS -3 1 AGGREGATE MIN
ZUNIONSTORE zset 2 zset ranked NONSENSE
ZDIFFSTORE zset 3 zset few ranked
ZUNIONSTORE zset 2 zset ranked WEIGHTS 1 1e-20""".splitlines()
REWRITTEN = """ZUNIONSTORE zset 2 zset ranked WEIGHTS 0.5 1
ZUNIONSTORE zset 3 zset ranked zset
ZUNIONSTORE zset 2 zset ranked WEIGHTS 2 1 AGGREGATE COUNT
ZUNIONSTORE set2 2 set2 few
SDIFFSTORE set few set""".splitlines()


def effects(node, command, tag):
    """The reply and the events of a store, whether it fails a watch, and the expiry and value of its destination."""
    words = [f"{{{tag}}}{word}" if word in ("few", "ranked") else word for word in command.split()]
    with node.client() as client, node.client() as watcher, node.client() as listener:
        client.call("SADD", f"{{{tag}}}few", *MEMBERS[1:4], tag)
        client.call("ZADD", f"{{{tag}}}ranked", 0.3, MEMBERS[2], "inf", MEMBERS[7], 1e-300, tag)
        client.call("EXPIREAT", words[1], 4_000_000_000)
        watcher.call("WATCH", words[1])
        listener.call("SUBSCRIBE", channel := f"__keyspace@0__:{words[1]}")
        reply, expiry, kind, _ = client.pipeline([words, ("EXPIRETIME", words[1]), ("TYPE", words[1]), ("PUBLISH", channel, "")])
        name, *options = READS[kind]
        events = list(iter(lambda: listener.read()[2], b""))
        return str(reply), events, watcher.pipeline([("MULTI",), ("EXEC",)]), expiry, client.call(name, words[1], *options)


@pytest.mark.peer
def test_a_large_key_is_not_copied_to_add_or_subtract_a_small_one(server, engine):
    node, redis = server({"shards": 4}, engine), server(kind="redis8")
    for each in (node, redis):
        fill(each)
        each.call("CONFIG", "SET", "notify-keyspace-events", "KAnoc")
    for limit, commands in (("128kb", IN_PLACE), ("64mb", REWRITTEN)):
        node.call("CONFIG", "SET", "cross-shard-max-bytes", limit)
        for command in commands:
            for tag in "abcd":
                assert effects(node, command, tag) == effects(redis, command, tag), command


def test_a_union_in_place_changes_the_sign_of_zero(server):
    with server({"shards": 4}).client() as client:
        client.call("ZADD", "a", *(word for member in MEMBERS for word in ("-0", member)))
        client.pipeline([("ZADD", "b", 0, MEMBERS[-1]), ("ZUNIONSTORE", "a", 2, "a", "b")])
        assert client.call("ZMSCORE", "a", *MEMBERS[-2:]) == [b"-0", b"0"]
        client.pipeline([("ZADD", "b", 0, "new"), ("ZUNIONSTORE", "a", 2, "a", "b", "WEIGHTS", 1, -3)])
        assert client.call("ZSCORE", "a", "new") == b"-0"


@pytest.mark.peer
def test_a_script_across_shards_edits_a_long_list_of_pending_entries(server):
    script = "redis.call('DEL', KEYS[2]) return redis.call(unpack(ARGV))"
    commands = """XREADGROUP GROUP g one COUNT 4000 STREAMS a >
    XAUTOCLAIM a g two 0 400 COUNT 1500 JUSTID
    XACK a g 1 513 514 2000 4000
    XREADGROUP GROUP g one COUNT 700 STREAMS a 300
    XGROUP DELCONSUMER a g two
    XREADGROUP GROUP g one STREAMS a >
    XPENDING a g"""
    with server({"shards": 4}).client() as client, server(kind="redis8").client() as redis:
        for each in (client, redis):
            each.pipeline([*(("XADD", "a", number, "f", 1) for number in range(1, 5000)), ("XGROUP", "CREATE", "a", "g", 0)])
        for command in commands.splitlines():
            assert client.call("EVAL", script, 2, "a", "b", *command.split()) == redis.call(*command.split()), command


def test_a_block_sifts_the_sets_that_it_has_changed(server, engine):
    block = [("SADD", "a", *range(3000, 9000)), ("SREM", "b", 7), ("SINTERCARD", 2, "a", "b"), ("SDIFF", "a", "b")]
    with server({"shards": 4}, engine).client() as client:
        client.pipeline([("SADD", "a", *range(3000)), ("SADD", "b", *range(9100))])
        assert client.pipeline([("MULTI",), *block, ("EXEC",)])[-1] == [6000, 1, 8999, [b"7"]]


def test_json_mset_edits_documents_in_place_or_not_at_all(server):
    with server({"shards": 4, "cross-shard-max-bytes": "1mb"}).client() as client:
        for key in "abcd":
            client.call("JSON.SET", key, "$", '{"n": 0, "text": "' + "x" * 300_000 + '"}')
        assert client.call("JSON.MSET", *(word for key in "abcd" for word in (key, "$.n", 1))) == "OK"
        with pytest.raises(ReplyError, match="root"):
            client.call("JSON.MSET", "a", "$.n", 2, "{b}absent", "$.n", 2)
        with pytest.raises(ReplyError, match="root"):
            client.call("JSON.MSET", "{a}new", "$", "{}", "{b}new", "$", 1, "{a}new", "$.n", 1)
        assert client.call("EXISTS", "{a}new", "{b}new") == 0
        assert client.call("JSON.MGET", *"abcd", "$.n") == [b"[1]"] * 4


def test_sort_by_a_field_counts_only_the_fields_against_the_limit(server):
    with server({"shards": 4, "cross-shard-max-bytes": "1mb"}).client() as client:
        client.pipeline([("HSET", f"h:{number}", "w", -number) for number in range(16_000)])
        client.call("RPUSH", "ids", *range(16_000))
        assert client.call("SORT", "ids", "BY", "h:*->w", "LIMIT", 0, 1) == [b"15999"]


def test_keys_of_one_shard_are_not_copied(server, engine):
    node = server({"shards": 4, "cross-shard-max-bytes": "1mb"}, engine)
    with node.client() as client:
        client.call("RPUSH", "{a}new", *[b"x" * 1000] * 3000)
        block = [("RENAME", "{a}new", "{a}live"), ("RPUSH", "{a}live", "y"), ("MOVE", "{a}live", 1), ("DEL", *"abcd")]
        assert client.pipeline([("MULTI",), *block, ("EXEC",)])[-1] == ["OK", 3001, 1, 0]
    node.kill()
    with node.start().client() as client:
        assert client.pipeline([("DBSIZE",), ("SELECT", 1), ("LLEN", "{a}live")]) == [0, "OK", 3001]


def test_a_large_key_is_renamed_across_shards(sharded):
    with sharded[0].client(120) as client:
        for low in range(0, 4000, 500):
            client.call("SADD", "a", *(f"{number:010000}" for number in range(low, low + 500)))
        client.call("EXPIREAT", "a", 4_000_000_000)
        assert client.call("RENAME", "a", "b") == "OK"
        assert client.pipeline([("SCARD", "b"), ("EXPIRETIME", "b"), ("EXISTS", "a")]) == [4000, 4_000_000_000, 0]


RENAMES = {
    "alone": ([("RENAME", "a", "b")], ["OK"]),
    "pipeline": ([("MSETNX", "c", 1, "d", 1), ("RENAME", "a", "b"), ("EXISTS", "a", "b", "c")], [1, "OK", 2]),
    "script": ([("EVAL", "redis.call('RENAMENX', 'a', 'd') redis.call('RENAME', 'd', 'b') return redis.call('INCR', 'c')", 0)], [1]),
}


@pytest.mark.parametrize(("engine_name", "form"), list(zip(["hash", "lsm", "btree"], RENAMES, strict=True)))
def test_a_cluster_renames_a_key_that_is_too_large_to_copy(cluster, engine_name, form):
    made = cluster(nodes=4, shards=4, settings={"cross-shard-max-bytes": "1mb"}, engine=engine_name)
    commands, replies = RENAMES[form]
    with made.nodes[0].client(120) as client:
        client.call("MSET", "b", "old", "{b}neighbour", "kept")
        for _ in range(12):
            client.call("RPUSH", "a", *[b"x" * 1000] * 1000)
        client.call("EXPIREAT", "a", 4_000_000_000)
        assert client.pipeline(commands) == replies
    with made.nodes[3].client() as client:
        reads = [("LLEN", "b"), ("EXPIRETIME", "b"), ("EXISTS", "a"), ("GET", "{b}neighbour")]
        assert client.pipeline(reads) == [12_000, 4_000_000_000, 0, b"kept"]


def test_a_block_that_watches_one_name_renames_without_a_copy(cluster):
    node = cluster(nodes=2, shards=4, replicas=1, settings={"cluster-balance": "off"}).nodes[0]
    with node.client(120) as client:
        client.call("SET", "a", b"x" * (9 << 20))
        for old, new, watched in ("aba", "bcc"):
            assert client.pipeline([("WATCH", watched), ("MULTI",), ("RENAME", old, new), ("EXEC",)])[-1] == ["OK"]
        assert client.pipeline([("STRLEN", "c"), ("DBSIZE",)]) == [9 << 20, 1]
    assert node.log_path.read_text().count("migrating a slot to rename") == 2


def test_large_renames_are_copies_where_a_migration_would_not_help(cluster):
    node = cluster(nodes=2, shards=4, replicas=1).nodes[0]
    with node.client(120) as client:
        for key in "ac":
            client.call("SET", key, b"x" * (9 << 20))
        assert client.pipeline([("WATCH", "a", "b"), ("MULTI",), ("RENAME", "a", "b"), ("EXEC",)])[-1] == ["OK"]
        assert client.pipeline([("MULTI",), ("RENAME", "b", "{a}1"), ("RENAME", "c", "{a}2"), ("EXEC",)])[-1] == ["OK", "OK"]
    assert node.log_path.read_text().count("migrating a slot to rename") == 1


@pytest.mark.parametrize("victim", [0, 1], ids=["driver", "other"])
def test_a_large_key_has_one_name_if_a_node_dies_during_its_rename(cluster, victim):
    made = cluster(nodes=4, shards=4)
    with made.nodes[0].client(120) as client:
        client.call("MSET", "b", "old", "{b}neighbour", "kept")
        client.call("SETRANGE", "a", 12 << 20, "x")
        client.send(client.encode(["RENAME", "a", "b"]))
        wait_until("the migration", lambda: "migrating a slot to rename" in made.nodes[0].log_path.read_text())
        made.nodes[victim].kill()
        is_acknowledged = victim != 0 and client.read() == "OK"
    made.nodes[victim].start()
    made.wait_healthy()
    script = "return {redis.call('STRLEN', 'a'), redis.call('STRLEN', 'b'), redis.call('GET', '{b}neighbour')}"
    seen, length = wait_until("the keys", lambda: made.nodes[3].call("EVAL_RO", script, 0)), (12 << 20) + 1
    assert seen == [0, length, b"kept"] or (seen == [length, 3, b"kept"] and not is_acknowledged)
