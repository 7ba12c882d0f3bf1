"""What Redis finishes, several shards finish too, with default limits."""

from contextlib import ExitStack

import pytest
from harness import ReplyError, info, wait_until

COUNT = 600
FILL = """for n = 1, ARGV[1] do
    redis.call('RPUSH', 'queue', n) redis.call('ZADD', 'due', n, n) redis.call('SADD', 'set', n)
    redis.call('HSET', 'job:' .. n, 'next', n + 1, 'name', 'job' .. n % 7)
end"""
SCRIPTS = {
    "independent reads": "local sum = 0 for n = 1, ARGV[1] do sum = sum + redis.call('HGET', 'job:' .. n, 'next') end return sum",
    "branches on replies": """local all = {} for n = 1, ARGV[1] do
        local name = redis.call('HGET', 'job:' .. n, 'name')
        all[n] = name == 'job3' and redis.call('INCR', name) or redis.call('RPUSH', name, n) end return all""",
    "a chain": "local at, n = 1, 0 while at and n < 100 do at, n = redis.call('HGET', 'job:' .. at, 'next'), n + 1 end return at",
    "ends by its own writes": """local n = 0 while redis.call('ZCARD', 'due') > ARGV[1] - 40 do
        n = n + redis.call('ZREM', 'due', redis.call('ZRANGE', 'due', 0, 0)[1]) end return n""",
    "each write follows a read": """local top for n = 1, ARGV[1] do for _, key in ipairs{'a', 'b', 'c', 'd'} do
        top = redis.call('ZRANGE', key, -1, -1, 'WITHSCORES')[2] or 0 redis.call('ZADD', key, top + n, n) end end return top""",
    "moves": "local n = 0 while redis.call('RPOPLPUSH', 'queue', 'taken') do n = n + 1 end return n",
    "draws": "for n = 1, ARGV[1] do redis.call('INCR', 'drawn:' .. redis.call('SPOP', 'set')) end return redis.call('DBSIZE')",
    "ends at a marker": """local all = {} for at, key in ipairs{'{a}list', '{b}list', '{c}list', '{d}list'} do
        for n = 1, 40 do redis.call('RPUSH', key, n == 40 and key or n) end
        local n = 0 repeat n = n + 1 until redis.call('LINDEX', key, n) == key all[at] = n end return all""",
    "spins on a wrong reply": """for n = 1, 30 do
        local next = redis.call('HGET', 'job:' .. n, 'next') while next + 0 ~= n + 1 do end end return 1""",
    "both protocols": "local n = 0 for i = 1, 60 do redis.setresp(2 + i % 2) n = n + #redis.call('HGETALL', 'job:' .. i) end return n",
    "fails late": "for n = 1, 200 do redis.call('INCR', n == 150 and 'job:1' or 'counter:' .. n) end",
    "renames": """for n = 1, ARGV[1] do redis.call('RENAME', 'job:' .. n, 'old:' .. n) end
        local sum = 0 for n = 1, ARGV[1] do sum = sum + n * redis.call('HGET', 'old:' .. n, 'next') end return sum""",
    "copies": "local n = 0 for i = 1, ARGV[1] + 9 do n = n + redis.call('COPY', 'old:' .. i, 'job:' .. i) end return n",
    "deletes by pattern": """redis.call('SET', 'old:new', 1) redis.call('DEL', 'old:7') local cursor, n = '0', 0 repeat
        local step = redis.call('SCAN', cursor, 'MATCH', 'old:*', 'COUNT', 2) cursor = step[1]
        for _, key in ipairs(step[2]) do n = n + 2 * redis.call('DEL', key) - 1 end until cursor == '0' return n""",
    "empties a queue": """local n = 0 while true do
        local id = redis.call('LPOP', 'taken') if not id then return n end n = n + redis.call('DEL', 'job:' .. id) end""",
}
CONTENTS = """local keys = redis.call('KEYS', '*') table.sort(keys) for at, key in ipairs(keys) do
    local kind = redis.call('TYPE', key).ok
    keys[at] = {key, kind == 'string' and redis.call('GET', key) or kind == 'list' and redis.call('LRANGE', key, 0, -1)}
end return keys"""


def stat(client, name):
    return int(info(client, "stats")[f"cross_shard_{name}"])


@pytest.mark.peer
@pytest.mark.parametrize("events", ["", "KEA"])
def test_scripts_on_the_shards_of_other_nodes_answer_as_redis_does(cluster, server, events):
    node = cluster(nodes=4, shards=4, replicas=1).nodes[0]
    node.call("CONFIG", "SET", "notify-keyspace-events", events)
    with node.client(120) as client, server(kind="redis8").client() as redis:
        for name, script in {"fill": FILL, **SCRIPTS, "contents": CONTENTS}.items():
            before = stat(client, "remote_calls")
            ours, theirs = (it.pipeline([("EVAL", script, 0, COUNT)])[0] for it in (client, redis))
            assert str(ours) == str(theirs), name
            assert isinstance(ours, ReplyError) == (name == "fails late")
            if name in ("fill", "independent reads", "each write follows a read", "renames", "deletes by pattern", "empties a queue"):
                assert 0 < stat(client, "remote_calls") - before < COUNT / 3, name


def test_a_script_clears_a_large_prefix(sharded):
    clear = "local found = redis.call('KEYS', ARGV[1]) for _, key in ipairs(found) do redis.call('DEL', key) end return #found"
    with sharded[0].client(120) as client:
        client.call("MSET", "kept", 1, *(word for number in range(50_000) for word in (f"page:{number}", 1)))
        assert client.call("EVAL", clear, 0, "page:*") == 50_000
        assert client.call("KEYS", "*") == [b"kept"]


def test_a_loop_that_adds_to_a_union_is_not_rerun_for_each_turn(cluster):
    script = """for n = 1, 40 do redis.call('SADD', n, n)
        for _, key in ipairs(KEYS) do redis.call('SUNIONSTORE', key, key, n) end end return redis.call('SCARD', KEYS[1])"""
    with cluster(nodes=4, shards=4, replicas=1).nodes[0].client() as client:
        assert client.call("EVAL", script, 4, *"abcd") == 40
        assert stat(client, "reruns") < 8


def test_a_walk_along_keys_is_not_rerun_for_each_link(cluster):
    script = "local key, n = 0, 0 while key do key, n = redis.call('GET', key), n + 1 end return n"
    with cluster(nodes=4, shards=4, replicas=1).nodes[0].client(60) as client:
        client.call("MSET", *(word for number in range(300) for word in (number, number + 1)))
        assert client.call("EVAL", script, 0) == 301
        assert stat(client, "reruns") < 8


def test_the_calls_behind_a_walk_travel_in_batches_again(cluster):
    script = "local key = 0 while key do key = redis.call('GET', key) end for n = 1, 3000 do redis.call('GET', -n) end"
    with cluster(nodes=4, shards=4, replicas=1).nodes[0].client(60) as client:
        client.call("MSET", *(word for number in range(100) for word in (number, number + 1)))
        client.call("EVAL", script, 0)
        assert 0 < stat(client, "remote_calls") < 1200


def test_a_page_of_scan_fits_into_unpack(server):
    node = server({"shards": 4})
    node.call("MSET", *(word for number in range(12_000) for word in (number, 1)))
    assert 5000 <= node.call("EVAL", "return redis.call('DEL', unpack(redis.call('SCAN', 0, 'COUNT', 5000)[2]))", 0) < 5100


def test_clients_wait_for_a_script_that_makes_progress(cluster):
    made = cluster(nodes=4, shards=4, settings={"enable-debug-command": "yes"})
    nodes = made.nodes
    nodes[0].call("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1)
    script = "for _ = 1, 80 do redis.call('DEBUG', 'SLEEP', 0.1) end return redis.call('MSET', 'a', 1, 'b', 1)"
    with ExitStack() as stack:
        slow, *others = (stack.enter_context(node.client(60)) for node in nodes)
        slow.send(slow.encode(["EVAL", script, 2, "a", "b"]))
        wait_until("the locks", lambda: made.total("stats", "cross_shard_locked_slots") == 2)
        for client, command in zip(others, ["GET a", "MGET a b", "MSETNX a 2 b 2"], strict=True):
            client.send(client.encode(command.split()))
        assert [it.read() for it in (slow, *others)] == ["OK", b"1", [b"1", b"1"], 0]


def test_scripts_do_not_fail_because_others_run(server):
    node, script = server({"shards": 4}), "for _ = 1, 1000000 do end return redis.call('DEL', unpack(KEYS))"
    with ExitStack() as stack:
        clients = [stack.enter_context(node.client(120)) for _ in range(200)]
        for number, client in enumerate(clients):
            client.send(client.encode(["EVAL", script, 3, *(f"{name}{number}" for name in "abc")]))
        assert {client.read() for client in clients} == {0}


@pytest.mark.parametrize("draw", ["SPOP", "SRANDMEMBER"])
def test_each_run_draws_the_same_member(server, draw):
    with server({"shards": 4}).client() as client:
        client.call("SADD", "set", *range(2000))
        script = f"return redis.call('INCR', 'job:' .. redis.call('{draw}', KEYS[1]))"
        assert sum(client.call("EVAL", script, 1, "set") == 1 for _ in range(20)) > 10
        assert stat(client, "reruns") <= 20


@pytest.mark.parametrize("entrance", [0, 1], ids=["same node", "other node"])
def test_a_long_script_holds_up_only_the_clients_of_its_slots(cluster, entrance):
    made = cluster(nodes=2, shards=4, replicas=1, settings={"enable-debug-command": "yes"})
    made.nodes[0].call("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1)
    with ExitStack() as stack:
        slow = stack.enter_context(made.nodes[0].client())
        clients = [stack.enter_context(made.nodes[entrance].client()) for _ in range(6)]
        slow.send(slow.encode(["EVAL", "while redis.call('DEL', 'a') do redis.call('DEBUG', 'SLEEP', 0.1) end", 2, "a", "b"]))
        wait_until("the locks", lambda: made.total("stats", "cross_shard_locked_slots") == 2)
        for number, client in enumerate(clients):
            keys = ["a" if (number, at) == (3, 0) else f"key{number}.{at}" for at in range(16)]
            client.send(b"".join(client.encode(["INCR", key]) for key in keys))
        held_up = clients.pop(3)
        assert {client.read() for client in clients for _ in range(16)} == {1}
        wait_until("the script is killed", lambda: made.nodes[0].call("SCRIPT", "KILL"))
        assert {held_up.read() for _ in range(16)} == {1}
