"""A script that meets one of kvorum's own limits leaves no write behind. Its own errors keep them, as in Redis."""

import pytest
from clusters import wait_healthy
from harness import ReplyError, wait_until

LIMITS = {"script-max-steps": 1_000_000, "script-max-memory": "2mb", "enable-debug-command": "yes", "cross-shard-max-ms": 60_000}
WRITES = """local k = KEYS[1]
redis.call('incr', k) redis.call('rpop', k .. 'list') redis.call('hset', k .. 'hash', 'field', 'new')
redis.call('rename', k .. 'text', k .. 'moved') redis.call('append', k .. 'moved', 'end') redis.call('pexpire', k .. 'hash', 9e6)
redis.call('zadd', k .. 'new', 1, 'member') redis.call('publish', 'news', 'undone') """
ENDINGS = {
    "steps": ("while true do end", "script-max-steps"),
    "memory": ("local s = 'x' while true do s = s .. s end", "script-max-memory"),
    "caught memory": ("pcall(string.rep, 'x', 1e7)", "script-max-"),
    "growth": ("for i = 1, 99 do redis.call('copy', k .. 'moved', k .. i) end", "script-max-steps"),
    "work": ("for i = 1, 99 do redis.call('setrange', k .. 'tmp', 5e5, 'x') redis.call('del', k .. 'tmp') end", "script-max-steps"),
    "reply": ("local t = {1} for i = 1, 40 do t = {t, t} end return t", "script-max-"),
    "server command": ("redis.call('command', 'count')", "writes were undone"),
    "passed on": ("return redis.pcall('command', 'count')", "writes were undone"),
}
ENDLESS = WRITES + ENDINGS["steps"][0]


def fill(client, key="{a}"):
    client.call("SET", key, 7)
    client.call("RPUSH", key + "list", *range(600))
    client.call("HSET", key + "hash", "field", "old")
    client.call("SET", key + "text", "x" * 50_000)


def state(client):
    keys = sorted(client.call("KEYS", "*"))
    return {key: client.pipeline([("DUMP", key), ("PEXPIRETIME", key)]) for key in keys}


def assert_fails(reply, words):
    assert isinstance(reply, ReplyError) and words in str(reply), reply


def run_all_endings(client, *keys):
    before = state(client)
    for name, (ending, words) in ENDINGS.items():
        library = f"#!lua name=l\nredis.register_function('f', function(KEYS) {WRITES}{ending} end)"
        client.call("FUNCTION", "LOAD", "REPLACE", library)
        for reply in client.pipeline([("EVAL", WRITES + ending, len(keys), *keys), ("FCALL", "f", len(keys), *keys)]):
            assert_fails(reply, words)
        assert state(client) == before, name


def restart(node):
    node.kill()
    return node.start().client()


@pytest.mark.parametrize("shards", [1, 3])
def test_no_limit_leaves_a_write(server, engine, shards):
    node = server(LIMITS | {"shards": shards}, engine)
    client = node.client()
    fill(client)
    run_all_endings(client, "{a}")
    before = state(client)
    assert state(restart(node)) == before


def test_a_script_across_shards_leaves_no_write(server):
    client = server(LIMITS | {"shards": 3}).client(120)
    fill(client)
    before = state(client)
    for name in ("steps", "memory", "server command"):
        call = ("EVAL", WRITES + ENDINGS[name][0], 4, "{a}", "b", "c", "d")
        alone, *_, block = client.pipeline([call, ("MULTI",), ("SET", "b", 1), call, ("EXEC",)])
        assert_fails(alone, ENDINGS[name][1])
        assert_fails(block, "EXECABORT")
        assert state(client) == before, name


@pytest.fixture
def two_engines(tmp_path):
    rules = '[[keyspace]]\nname = "tree"\nprefix = "tree:"\nengine = "btree"\n'
    (config := tmp_path / "keyspaces.toml").write_text(rules)
    return LIMITS | {"config": config}


def test_a_script_across_engines_leaves_no_write(server, two_engines):
    client = server(two_engines).client(120)
    fill(client)
    before = state(client)
    for keys in [("{a}", "tree:x"), ("{a}",)]:
        script = WRITES + "redis.call('set', 'tree:x', 1) while true do end"
        assert_fails(client.pipeline([("EVAL", script, len(keys), *keys)])[0], "script-max-steps")
        assert state(client) == before, keys


@pytest.mark.parametrize(("command", "words"), [("'set', 'job:new', 1", "OOM"), ("'object', 'encoding', 'n'", "replicas")])
def test_a_refusal_that_redis_lacks_undoes_the_script(server, tmp_path, command, words):
    rule = '[[keyspace]]\nname = "jobs"\nprefix = "job:"\nengine = "hash"\nmaxmemory = "100kb"\nmaxmemory-policy = "noeviction"\n'
    (config := tmp_path / "keyspaces.toml").write_text(rule)
    client = server(LIMITS | {"config": config}).client()
    client.call("SET", "job:large", "x" * 200_000)
    wait_until("the keyspace is full", lambda: "OOM" in str(client.pipeline([("SET", "job:probe", 1)])[0]))
    assert_fails(client.pipeline([("EVAL", f"redis.call('incr', KEYS[1]) redis.call({command})", 1, "n")])[0], words)
    assert client.call("GET", "n") is None
    assert client.call("EVAL", f"redis.call('incr', KEYS[1]) return redis.pcall({command}).err and 'handled'", 1, "n") == b"handled"
    assert client.call("GET", "n") == b"1"


def test_errors_that_redis_has_keep_the_writes(server, engine):
    client = server(LIMITS, engine).client()
    endings = ["error('own')", "return redis.error_reply('own')", "redis.call('lpop', KEYS[1])", "redis.call('none')", "redis.call('multi')"]
    for count, ending in enumerate(endings, 1):
        [error, value] = client.pipeline([("EVAL", f"redis.call('incr', KEYS[1]) {ending}", 1, "n"), ("GET", "n")])
        assert isinstance(error, ReplyError) and int(value) == count, ending


def test_only_the_script_is_undone_in_a_pipeline_or_block(server, engine):
    node = server(LIMITS, engine)
    client = node.client()
    fill(client)
    requests = [("INCR", "{a}"), ("EVAL", ENDLESS, 1, "{a}"), ("EVAL", "return redis.call('incr', KEYS[1])", 1, "{a}")]
    first, error, last = client.pipeline(requests)
    assert (first, last) == (8, 9) and isinstance(error, ReplyError)
    first, error, last = client.pipeline([("MULTI",), *requests, ("EXEC",)])[-1]
    assert (first, last) == (10, 11) and isinstance(error, ReplyError)
    before = state(client)
    assert len(before) == 4 and state(restart(node)) == before


def test_a_block_on_one_of_several_shards_keeps_nothing_of_the_script(server, engine):
    node = server(LIMITS | {"shards": 3}, engine)
    client = node.client(120)
    fill(client)
    call, count = ("EVAL", ENDLESS, 1, "{a}"), ("INCR", "{a}")
    error, value = client.pipeline([("MULTI",), call, count, ("EXEC",)])[-1]
    assert value == 8 and isinstance(error, ReplyError)
    before = state(client)
    assert_fails(client.pipeline([("MULTI",), count, call, ("EXEC",)])[-1], "EXECABORT")
    assert len(before) == 4 and state(client) == before == state(restart(node))


def test_flushes_and_swaps_are_undone(server, engine):
    node = server(LIMITS, engine)
    client = node.client()
    fill(client)
    client.call("PEXPIRE", "{a}list", 9_000_000)
    before = state(client)
    again = "redis.call('set', k, 'later', 'px', 9e6) redis.call('setrange', k .. 'text', 3e4, 'x') redis.call('move', k .. 'text', 2) "
    for command in ("'flushall'", "'flush' .. 'db'", "'swapdb', 0, 1"):
        script = WRITES + f"redis.call({command}) {again}" * 2
        assert_fails(client.pipeline([("EVAL", script + "while true do end", 1, "{a}")])[0], "script-max-steps")
        assert state(client) == before, command
        assert client.pipeline([("SELECT", 1), ("DBSIZE",), ("SELECT", 2), ("DBSIZE",), ("SELECT", 0), ("DBSIZE",)])[1::2] == [0, 0, 4]
    client = restart(node)
    assert state(client) == before
    client.call("EVAL", WRITES + "redis.call('flushall') redis.call('set', 'only', 1)", 1, "{a}")
    assert client.call("KEYS", "*") == [b"only"] == restart(node).call("KEYS", "*")


def test_values_that_the_script_created_and_dropped_are_undone(server):
    client = server(LIMITS).client()
    fill(client)
    before = state(client)
    script = """local k = KEYS[1] for _, name in ipairs({'list', 'text'}) do
    local edit = function(key) redis.call(name == 'list' and 'rpush' or 'append', key, 'x') end
    edit(k .. name) redis.call('copy', k .. name, k .. 1) redis.call('copy', k .. name, k .. 2) edit(k .. 1) edit(k .. 2)
    redis.call('rename', k .. 1, k .. 3) edit(k .. 3) redis.call('rename', k .. name, k .. 2) edit(k .. 2)
    redis.call('copy', k .. 3, k .. 2, 'replace') redis.call('del', k .. 3, k .. 2) end while true do end"""
    assert_fails(client.pipeline([("EVAL", script, 1, "{a}")])[0], "script-max-steps")
    assert state(client) == before


def test_the_journal_does_not_hold_temporary_results(server):
    node = server()
    node.call("SET", "small", 1)
    before = node.resident_bytes("VmHWM")
    node.call("EVAL", "for i = 1, 40 do redis.call('setrange', 'tmp', 2e7, 'x') redis.call('setbit', 'tmp', 1, 1) redis.call('del', 'tmp') end", 0)
    assert node.resident_bytes("VmHWM") - before < 400_000_000


@pytest.mark.parametrize("shards", [1, 3])
def test_nobody_hears_of_an_undone_script(server, shards):
    node = server(LIMITS | {"shards": shards, "notify-keyspace-events": "EA"})
    client, subscriber, watcher, worker = (node.client() for _ in range(4))
    fill(client)
    subscriber.call("PSUBSCRIBE", "*")
    watcher.call("WATCH", "{a}", "{a}new")
    worker.send(worker.encode(["BZPOPMIN", "{a}new", 0]))
    wait_until("the worker waits", lambda: b"blocked_clients:1" in client.call("INFO", "clients"))
    assert_fails(client.pipeline([("EVAL", ENDLESS, 1, "{a}")])[0], "script-max-steps")
    assert watcher.pipeline([("MULTI",), ("GET", "{a}"), ("EXEC",)])[-1] == [b"7"]
    client.call("EVAL", "redis.call('publish', 'news', 'kept') redis.call('zadd', KEYS[1], 2, 'kept')", 1, "{a}new")
    assert [subscriber.read()[2:] for _ in range(2)] == [[b"news", b"kept"], [b"__keyevent@0__:zadd", b"{a}new"]]
    assert worker.read() == [b"{a}new", b"kept", b"2"]


@pytest.mark.peer
def test_a_redis_replica_gets_nothing_of_an_undone_script(server):
    node, replica = server(LIMITS), server(kind="redis8")
    client = node.client()
    fill(client)
    replica.call("REPLICAOF", "127.0.0.1", node.port)
    wait_until("the replica has the keys", lambda: replica.call("DBSIZE") == 4)
    kept = ("EVAL", "redis.call('incr', KEYS[1])", 1, "{a}")
    client.pipeline([("MULTI",), ("INCR", "{a}"), ("EVAL", ENDLESS, 1, "{a}"), kept, ("EXEC",), ("SET", "end", 1)])
    wait_until("the replica has caught up", lambda: replica.call("GET", "end"))
    assert replica.call("GET", "{a}") == b"9" and replica.call("DBSIZE") == 5


@pytest.mark.heavy
def test_followers_undo_what_the_leader_undoes(cluster, engine):
    made = cluster(settings=LIMITS | {"script-max-steps": 5_000_000}, engine=engine)
    wait_healthy(made.nodes[0])
    client = made.nodes[0].client(120)
    fill(client)
    # A follower keeps far less of a reply than this, and knows nothing of the client's protocol.
    long_reply = "redis.call('incr', KEYS[1]) local s, t = ('x'):rep(1e5), {} for i = 1, ARGV[1] do t[i] = {s} end return t"
    client.call("HELLO", 3)
    fits, exceeds, endless = client.pipeline([*(("EVAL", long_reply, 1, "{a}", n) for n in (15, 30)), ("EVAL", ENDLESS, 1, "{a}")])
    assert len(fits) == 15
    assert_fails(exceeds, "script-max-memory")
    assert_fails(endless, "script-max-steps")
    assert client.call("GET", "{a}") == b"8"
    made.check_replicas()


@pytest.mark.heavy
def test_the_cpu_time_limit_leaves_no_write(server):
    node = server({"script-max-steps": 100_000_000})
    script = "redis.call('incr', 'n') local s = ('x'):rep(3e7) while s <= s do end"
    error, value = node.client(300).pipeline([("EVAL", script, 0), ("INCR", "n")])
    assert_fails(error, "far more time")
    assert value == 1 and restart(node).call("GET", "n") == b"1"


def test_an_entry_of_level_8_keeps_its_writes(server):
    node = server(LIMITS | {"max-feature-level": 8})
    call = ("EVAL", "redis.call('incr', 'n') while true do end", 0)
    assert node.client().pipeline([call, ("GET", "n")])[1] == b"1"
    del node.settings["max-feature-level"]
    assert restart(node).pipeline([call, ("GET", "n")])[1] == b"1"
