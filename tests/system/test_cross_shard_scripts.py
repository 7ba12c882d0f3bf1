"""A script that leaves the slots of its declared keys takes effect exactly once, and one that stays needs no transaction."""

import itertools

import pytest
from harness import ReplyError, info, wait_until

SETTINGS = {"cross-shard-max-ms": 30_000, "enable-debug-command": "yes"}
ALONE = {**SETTINGS, "shards": 4, "appendfsync": "always"}
# With four shards each of these keys has its own.
OWN, OTHER = "a", "b"
BOTH = "redis.call('incr', KEYS[1]) return redis.call('incr', ARGV[1])"
STAYS = "return redis.call('incr', KEYS[1])"
# How a value is filled with the element i, and a write that shows if it is done twice.
TYPES = {
    "string": ("'append', KEYS[1], 'element' .. i", "'append', KEYS[1], 'x'"),
    "list": ("'rpush', KEYS[1], i", "'lpop', KEYS[1]"),
    "hash": ("'hset', KEYS[1], i, i", "'hincrby', KEYS[1], 1, 1"),
    "set": ("'sadd', KEYS[1], 'm' .. i", "'sadd', KEYS[1], redis.call('scard', KEYS[1])"),
    "zset": ("'zadd', KEYS[1], i, i", "'zpopmin', KEYS[1]"),
    "stream": ("'xadd', KEYS[1], '1-' .. i, 'f', i", "'xadd', KEYS[1], '1-*', 'f', 'x'"),
}
NUMBERS = itertools.count()


def new(text):
    """A script that no node has seen, so that it is tried at its shard first."""
    return f"{text} -- {next(NUMBERS)}"


def figures(client):
    return {name.removeprefix("cross_shard_"): value for name, value in info(client).items() if "cross_shard_" in name}


def undone(client):
    return int(figures(client)["undone_scripts"])


def test_every_type_is_written_once_and_replayed(server, engine):
    node = server(ALONE, engine)
    client = node.client()
    for count, ((kind, (fill, write)), size) in enumerate(itertools.product(TYPES.items(), [3, 700]), 1):
        key, twin = f"{{a}}{kind}{size}", f"{{a}}twin{kind}{size}"
        for name in key, twin:
            client.call("EVAL", f"for i = 1, {size} do redis.call({fill}) end", 1, name)
        client.call("EVAL", f"redis.call({write})", 1, twin)
        assert client.call("EVAL", new(f"redis.call({write}) return redis.call('incr', 'b')"), 1, key) == count
        assert client.call("DEBUG", "DIGEST-VALUE", key) == client.call("DEBUG", "DIGEST-VALUE", twin), key
        assert undone(client) == count
    requests = [["INCR", OWN], ["EVAL", new(BOTH), 1, OWN, "c"], ["INCR", OWN], ["EVAL", STAYS, 1, OWN]]
    assert client.pipeline(requests) == [1, 1, 3, 4]
    digest = client.call("DEBUG", "DIGEST")
    node.kill()
    assert node.start().call("DEBUG", "DIGEST") == digest


def test_every_way_to_call_it_takes_effect_once(server, engine):
    client = server(ALONE, engine).client()
    caught = "redis.call('incr', KEYS[1]) return select(2, pcall(redis.pcall, 'incr', ARGV[1]))"
    assert client.call("EVAL", new(caught), 1, OWN, OTHER) == 1
    script = ["EVAL", new(BOTH), 1, OWN, OTHER]
    requests = [["INCR", OWN], script, ["GET", OWN], ["GET", OTHER], ["INCR", OWN], ["INCR", OTHER], script]
    assert client.pipeline(requests) == [2, 2, b"3", b"2", 4, 3, 4]
    block = [["MULTI"], ["INCR", OWN], ["EVAL", new(BOTH), 1, OWN, OTHER], ["GET", OWN], ["EXEC"], ["INCR", OWN]]
    assert client.pipeline(block)[-2:] == [[6, 5, b"7"], 8]
    library = "#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) " + BOTH + " end)"
    client.call("FUNCTION", "LOAD", library)
    assert client.call("FCALL", "f", 1, OWN, OTHER) == 6
    reads = "return {redis.call('get', KEYS[1]), redis.call('get', ARGV[1])}"
    assert client.call("EVAL_RO", new(reads), 1, OWN, OTHER) == [b"9", b"6"]
    requests = [["INCR", OWN], ["EVAL_RO", new(reads), 1, OWN, OTHER], ["INCR", OWN], ["INCR", OTHER]]
    assert client.pipeline(requests) == [10, [b"10", b"6"], 11, 7]
    block = [["MULTI"], ["INCR", OWN], ["EVAL_RO", new(reads), 1, OWN, OTHER], ["EXEC"]]
    assert client.pipeline(block)[-1] == [12, [b"12", b"7"]]
    assert client.call("EVAL", new(BOTH), 1, "{a}x", "{b}x") == 1
    names = client.call("EVAL", new("redis.call('incr', KEYS[1]) return redis.call('keys', '*')"), 1, "{a}x")
    assert sorted(names) == [b"a", b"b", b"{a}x", b"{b}x"]
    assert client.call("MGET", OWN, OTHER, "{a}x", "{b}x") == [b"12", b"7", b"2", b"1"]
    client.pipeline([["RPUSH", "list", "b", "a"]])
    assert client.call("EVAL", new("return redis.call('sort', KEYS[1], 'by', '*', 'get', '*')"), 1, "list") == [b"7", b"12"]


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_watch_survives_the_undone_attempt(server, is_changed):
    node = server(ALONE)
    client = node.client()
    client.call("WATCH", OWN)
    if is_changed:
        node.call("SET", OWN, 5)
    reply = client.pipeline([["MULTI"], ["EVAL", new(BOTH), 1, OWN, OTHER], ["EXEC"]])[-1]
    assert (reply, client.call("MGET", OWN, OTHER)) == ((None, [b"5", None]) if is_changed else ([1], [b"1", b"1"]))


def test_nobody_hears_of_the_undone_attempt(server):
    node = server({**ALONE, "notify-keyspace-events": "EA"})
    client, subscriber, waiter = node.client(), node.client(), node.client()
    subscriber.call("PSUBSCRIBE", "*")
    waiter.send(waiter.encode(["BLPOP", OWN, 0]))
    wait_until("it waits", lambda: info(client, "clients")["blocked_clients"] == "1")
    text = "redis.call('rpush', KEYS[1], 'early') redis.call('publish', 'news', 'x') redis.call('incr', 'b') "
    client.call("EVAL", new(text + "redis.call('lset', KEYS[1], 0, 'late')"), 1, OWN)
    assert waiter.read() == [b"a", b"late"]
    assert undone(client) == 1
    client.call("PUBLISH", "end", "x")
    heard = [channel.split(b":")[-1] for channel in iter(lambda: subscriber.read()[2], b"end")]
    assert [heard.count(name) for name in (b"rpush", b"news", b"incrby", b"lset")] == [1, 1, 1, 1]


def test_a_script_that_stays_starts_no_transaction(server):
    client = server(ALONE).client()
    before = figures(client)
    assert before["commits"] == "0"
    assert client.pipeline([["EVAL", STAYS, 1, OWN]] * 5) == [1, 2, 3, 4, 5]
    assert client.call("EVAL", BOTH, 1, "{a}x", "{a}y") == 1
    assert client.call("EVAL_RO", "return redis.call('get', KEYS[1])", 1, OWN) == b"5"
    assert client.call("EVAL", "redis.call('time') return redis.call('publish', 'news', 1)", 0) == 0
    forged = "TRYAGAIN the script needs keys that it has not declared; the command was not executed"
    [reply] = client.pipeline([["EVAL", "redis.call('incr', KEYS[1]) return redis.error_reply(ARGV[1])", 1, OWN, forged]])
    assert isinstance(reply, ReplyError)
    assert client.call("GET", OWN) == b"6"
    assert figures(client) == before


def test_a_script_that_has_left_is_not_tried_at_its_shard_again(server):
    client = server(ALONE).client()
    assert [client.call("EVAL", BOTH, 1, OWN, OTHER) for _ in range(3)] == [1, 2, 3]
    assert undone(client) == 1


@pytest.mark.parametrize("in_block", [False, True])
def test_commands_wait_for_a_script_that_has_always_stayed(server, in_block):
    client = server(ALONE).client()
    text = new(BOTH)
    client.call("EVAL", text, 1, OWN, OWN)
    script = [["EVAL", text, 1, OWN, OTHER]]
    requests = [["MULTI"], *script, ["EXEC"]] if in_block else script
    assert client.pipeline([*requests, ["GET", OTHER], ["SET", OTHER, 10]])[-2] == b"1"
    assert client.call("GET", OTHER) == b"10"


def test_commands_wait_for_scripts_on_several_shards(server):
    client = server(ALONE).client()
    text = new(BOTH)
    client.call("EVAL", text, 1, OWN, OWN)
    requests = [["EVAL", text, 1, OWN, OTHER], ["EVAL", text, 1, "{b}x", "{b}x"], ["GET", OTHER]]
    assert client.pipeline(requests) == [1, 2, b"1"]


def test_scripts_wait_for_a_script_that_has_ever_left(server):
    client = server(ALONE).client()
    text = new(BOTH)
    assert [client.call("EVAL", text, 1, OWN, key) for key in (OTHER, OWN, OWN)] == [1, 3, 5]
    assert client.pipeline([["EVAL", text, 1, OWN, OTHER], ["EVAL", STAYS, 1, OTHER]]) == [2, 3]


def test_a_script_that_stays_again_is_not_held_to_the_limits(server):
    client = server({**ALONE, "cross-shard-max-bytes": 1024}).client()
    client.call("SET", "{a}x", "x" * 2000)
    text = "if ARGV[1] then return redis.call('incr', ARGV[1]) end return redis.call('copy', KEYS[1], KEYS[2])"
    call = ["EVAL", text, 2, "{a}x", "{a}y"]
    assert client.call(*call, OTHER) == 1
    with pytest.raises(ReplyError, match="cross-shard-max-bytes"):
        client.call(*call)
    assert client.call(*call) == 1


def test_several_engines_replay_alike(server, tmp_path):
    (tmp_path / "keyspaces.toml").write_text("[[keyspace]]\nname = 'disk'\nprefix = 'disk:'\nengine = 'lsm'\n")
    node = server({**ALONE, "config": tmp_path / "keyspaces.toml"})
    keys = ["disk:{a}", OWN, OTHER]
    requests = [["EVAL", new(BOTH), 1, keys[0], OTHER], ["INCR", OWN], ["EVAL", new(BOTH), 1, keys[0], OWN]]
    requests += [["EVAL", new(BOTH), 2, keys[0], OWN, OTHER]]
    assert node.client().pipeline(requests) == [1, 1, 2, 2]
    node.kill()
    assert node.start().call("MGET", *keys) == [b"3", b"2", b"2"]


@pytest.mark.parametrize("sort", ["sort", "sort_ro"])
def test_a_sort_pattern_into_another_engine_replays_alike(server, tmp_path, sort):
    (tmp_path / "keyspaces.toml").write_text("[[keyspace]]\nname = 'disk'\nprefix = 'disk:'\nengine = 'btree'\n")
    node = server({"appendfsync": "always", "config": tmp_path / "keyspaces.toml"})
    client = node.client()
    client.pipeline([["RPUSH", "{a}ids", 1], ["SET", "disk:1", "old"]])
    text = f"return redis.call('set', KEYS[2], redis.call('{sort}', KEYS[1], 'get', 'disk:*')[1])"
    client.call("EVAL", text, 2, "{a}ids", "{a}copy")
    assert undone(client) == 1
    client.call("SET", "disk:1", "new")
    node.kill()
    assert node.start().call("MGET", "{a}copy", "disk:1") == [b"old", b"new"]


def test_replicas_skip_the_same_commands(cluster):
    nodes = cluster(shards=4, settings=SETTINGS)
    nodes.wait_leaders_at_home()
    for done, node in enumerate(nodes.nodes):
        requests = [["INCR", OWN], ["EVAL", new(BOTH), 1, OWN, OTHER], ["INCR", OWN], ["INCR", OTHER]]
        assert node.client().pipeline(requests) == [3 * done + 1, 2 * done + 1, 3 * done + 3, 2 * done + 2]
    assert sum(undone(node.client()) for node in nodes.nodes) == 3
    nodes.check_replicas()
