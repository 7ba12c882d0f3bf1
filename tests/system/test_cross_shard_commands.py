"""Commands and scripts with keys on several shards give the replies, data and events that one shard gives."""

import collections
import time

import pytest
from harness import Client, ReplyError

SETTINGS = {"cross-shard-max-ms": 20000, "notify-keyspace-events": "EAmn"}
FAR = 4102444800000

# A key is a word that begins with `@`. Each case has keys of its own, and creates those that it names.
VALUES = {
    "@str": ["SET @str ohmytext"],
    "@str2": [f"SET @str2 mynewtext PXAT {FAR}"],
    "@list": ["RPUSH @list 3 1 2"],
    "@list2": ["RPUSH @list2 x", f"PEXPIREAT @list2 {FAR}"],
    "@set": ["SADD @set 1 2 3"],
    "@set2": ["SADD @set2 3", f"PEXPIREAT @set2 {FAR}"],
    "@zset": ["ZADD @zset 1 a 2 b 3 c"],
    "@zset2": ["ZADD @zset2 5.5 b"],
    "@hash": ["HSET @hash f v g w", f"HPEXPIREAT @hash {FAR} FIELDS 1 f"],
    "@hll": ["PFADD @hll a b c"],
    "@hll2": ["PFADD @hll2 c d", f"PEXPIREAT @hll2 {FAR}"],
    "@geo": ["GEOADD @geo 13.36 38.11 a 15.08 37.5 b"],
    "@log": ["XADD @log 1 f v", "XADD @log 2 f w", "XGROUP CREATE @log g 0"],
    "@log2": ["XADD @log2 5 f x", "XGROUP CREATE @log2 g 0"],
    "@log3": ["XADD @log3 7 f y"],
    "@w*": ["SET @w1 9", "SET @w2 8", "SET @w3 7"],
    "@h*->f": ["HSET @h1 f one", "HSET @h3 f three"],
}

# `;` separates the commands of a case.
CASES = """
MSET @str 1 @no 2 @list 3 @no 4; MGET @no @set @str @no2 @list; EXISTS @no @no2 @str @no; TOUCH @no @no2 @set
DEL @str @no @list @str; UNLINK @set @no @zset; MSET @no 1 @no2
MSETNX @no 1 @list 2; MSETNX @no 1 @no2 2 @no 3; MSETNX @no3 1 @no4
MSETEX 2 @no 1 @str2 2 XX; MSETEX 2 @no 1 @str2 2 KEEPTTL; MSETEX 2 @no2 1 @list 2 PXAT 4102444800001
MSETEX 2 @no 1 @no2 2 NX; MSETEX 2 @no 1 @no2 2 EX 0; MSETEX 2 @no 1 @no2 2 GET
RENAME @hash @str2; RENAME @no @list; RENAME @list2 @no; RENAME @log @no2; RENAME @set @set
RENAMENX @list @set; RENAMENX @no @set; RENAMENX @set2 @no
COPY @list @set; COPY @no @set REPLACE; COPY @list2 @set REPLACE; COPY @zset @no DB 1; COPY @zset @no DB 1
COPY @list @no DB 99; COPY @list @no WHAT; MOVE @str2 1; MOVE @no 1; MOVE @list 0; DEL @no @list
LMOVE @list @list2 LEFT RIGHT; LMOVE @list2 @no RIGHT LEFT; RPOPLPUSH @list2 @list; LMOVE @list @list LEFT RIGHT
LMOVE @no @str LEFT LEFT; LMOVE @list @str LEFT LEFT; LMOVE @str @list LEFT LEFT; LMOVE @str @list UP LEFT
BLMOVE @list @no RIGHT RIGHT 1; BRPOPLPUSH @list2 @no 1; BLMOVE @list @no LEFT LEFT -1; BRPOPLPUSH @list @str 1
SMOVE @set @set2 3; SMOVE @set @no 9; SMOVE @set2 @no 3; SMOVE @set @str 9; SMOVE @no2 @str 1; SMOVE @str @set 1
LMPOP 3 @no @list @str RIGHT COUNT 2; LMPOP 2 @str @list LEFT; LMPOP 2 @no @no2 LEFT; LMPOP 3 @no @list @no2
BLPOP @no @list2 @list 1; BRPOP @list2 @list 1; BLMPOP 1 2 @no @list LEFT COUNT 5; BLPOP @str @list x
ZMPOP 2 @no @zset MAX COUNT 2; BZPOPMIN @no @zset2 1; BZPOPMAX @str @zset 1; BZMPOP 1 2 @no @zset MIN
SINTER @set @set2; SUNION @set @no @set2; SDIFF @set @set2; SINTERCARD 2 @set @set2; SINTER @no @str
SINTERSTORE @str2 @set @set2; SUNIONSTORE @set @set @set2 @no; SDIFFSTORE @list @set2 @set; SDIFFSTORE @no @set @str
ZUNION 2 @zset @zset2 WITHSCORES; ZINTER 2 @zset @zset2 WEIGHTS 2 3; ZDIFF 2 @zset @zset2; ZINTERCARD 2 @zset @set
ZUNIONSTORE @list2 2 @zset @set; ZINTERSTORE @no 2 @zset @zset2 AGGREGATE MAX; ZDIFFSTORE @zset 2 @zset @zset2
ZRANGESTORE @no @zset 0 1; ZRANGESTORE @str @no2 0 1; ZUNIONSTORE @no 2 @zset @list; ZUNION 2 @zset @no WEIGHTS x y
BITOP XOR @list @str @str2 @no; BITOP NOT @no @str @str2; BITOP AND @set @no @no2; BITOP OR @no @str @zset
PFCOUNT @hll @hll2 @no; PFMERGE @hll2 @hll; PFMERGE @no @hll @hll2; PFMERGE @str @hll; PFCOUNT @hll @list
LCS @str @str2; LCS @str @str2 IDX WITHMATCHLEN; LCS @str @no LEN; LCS @str @list
GEOSEARCHSTORE @no @geo FROMLONLAT 15 37 BYRADIUS 200 km; GEORADIUSBYMEMBER @geo a 1 km STOREDIST @no2
GEORADIUS @geo 15 37 200 km STORE @list STOREDIST @set
SORT @list DESC STORE @set; SORT @no STORE @str; SORT @list2 STORE @no
SORT @list BY @w* GET # GET @h*->f LIMIT 0 2 STORE @no; SORT @list GET @w* STORE @w1
XREAD COUNT 1 STREAMS @log @no @log2 0 0 +; XREAD STREAMS @log @log2 $ 9; XREAD STREAMS @log @str x 0
XREAD STREAMS @log @str 0 0; XREAD STREAMS @log @log2 0 0 0
XREADGROUP GROUP g c STREAMS @log @log3 > >; XREADGROUP GROUP g c STREAMS @log @str > >
XREADGROUP GROUP g c STREAMS @log @log2 > $; XREADGROUP GROUP g c STREAMS @log @no > >
XREADGROUP GROUP g c COUNT 1 STREAMS @log @log2 @log > > >; XREADGROUP GROUP g c STREAMS @log @log2 0 >
RPUSH @no a b; RENAME @no @no2; LMOVE @no2 @list LEFT LEFT; LRANGE @no2 0 -1; SPOP @set2; SUNIONSTORE @no @set @set2
SET @no 1; INCR @no; COPY @no @no2; INCR @no2; DEL @no; MGET @no @no2; LPUSH @no2 x; SPOP @set 3; SCARD @set
""".strip().splitlines()

# Runs the commands in ARGV, each behind its length. Returns their replies.
CALL_ALL = """
redis.setresp(tonumber(ARGV[1]))
local replies, at = {}, 2
while at <= #ARGV do
    local length = tonumber(ARGV[at])
    replies[#replies + 1] = {redis.pcall(unpack(ARGV, at + 1, at + length))}
    at = at + length + 1
end
return replies
"""

ALL_KEYS = """
local function walk(...)
    local cursor, keys = '0', {}
    repeat
        local step = redis.call('SCAN', cursor, 'COUNT', 3, ...)
        cursor = step[1]
        for _, key in ipairs(step[2]) do keys[#keys + 1] = key end
    until cursor == '0'
    table.sort(keys)
    return keys
end
local seen = {}
local function look()
    local keys, any = redis.call('KEYS', '*1*'), redis.call('RANDOMKEY')
    table.sort(keys)
    seen[#seen + 1] = {redis.call('DBSIZE'), keys, walk(), walk('MATCH', 'new*'), walk('TYPE', 'set'),
                       any and redis.call('EXISTS', any)}
end
look()
for i = 1, 12 do redis.call('SET', 'new' .. i, i) redis.call('DEL', 'old' .. 2 * i) end
redis.call('SADD', 'old2', 'back')
redis.call('COPY', 'old2', 'old1', 'REPLACE')
look()
redis.call(ARGV[1])
look()
redis.call('SET', 'old3', 'again')
look()
return seen
"""

READERS = {
    "string": ["GET"],
    "list": ["LRANGE", 0, -1],
    "set": ["SMEMBERS"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    "hash": ["HGETALL"],
    "stream": ["XRANGE", "-", "+"],
}


def comparable(reply, is_ordered=True):
    if isinstance(reply, ReplyError):
        return ("error", str(reply))
    if not isinstance(reply, list):
        return reply
    items = [comparable(item, is_ordered) for item in reply]
    return sorted(items) if not is_ordered and all(isinstance(item, bytes) for item in items) else items


def requests_of(form, protocol):
    """Each case as a list of requests, the first of which create its keys."""
    for number, case in enumerate(CASES):

        def words(line, prefix=f"{form}{number}:"):
            return line.replace("@", prefix).split()

        named = set(case.replace(";", " ").split())
        setup = [words(line) for key, lines in VALUES.items() if key in named for line in lines]
        commands = [words(line) for line in case.split(";")]
        if form == "multi":
            commands = [["MULTI"], *setup, *commands, ["EXEC"]]
            setup = []
        elif form == "script":
            commands = [["EVAL", CALL_ALL, 0, protocol, *(word for args in commands for word in (len(args), *args))]]
        yield setup + commands


def data_of(client):
    data = {}
    for db in (1, 0):
        client.call("SELECT", db)
        keys = sorted(client.call("KEYS", "*"))
        kinds = client.pipeline([["TYPE", key] for key in keys])
        reads = []
        for key, kind in zip(keys, kinds, strict=True):
            name, *args = READERS[kind]
            # For other kinds the last two are errors.
            more = [["PEXPIRETIME", key], ["XPENDING", key, "g"], ["HPEXPIRETIME", key, "FIELDS", 1, "f"]]
            reads += [[name, key, *args], *more]
        replies = comparable(client.pipeline(reads))
        for number, (key, kind) in enumerate(zip(keys, kinds, strict=True)):
            value, *rest = replies[4 * number : 4 * number + 4]
            data[db, key] = (kind, sorted(value, key=repr) if kind in ("set", "hash") else value, rest)
    return data


def observe(node, protocol, expected_events=0):
    """Runs all cases. Returns their replies, the events of each key, and the data."""
    with node.client() as client, node.client(timeout_s=10) as listener:
        client.call("HELLO", protocol)
        listener.call("PSUBSCRIBE", "__keyevent@*")
        replies = {}
        for form in ("plain", "multi", "script"):
            for case, requests in zip(CASES, requests_of(form, protocol), strict=True):
                replies[form, case] = comparable(client.pipeline(requests), is_ordered="SUNION " not in case)
        client.call("PUBLISH", "__keyevent@end", "end")
        events, count, has_ended = collections.defaultdict(list), 0, False
        # Events of other nodes may arrive behind the end.
        while not has_ended or count < expected_events:
            try:
                *_, channel, key = listener.read()
            except TimeoutError:
                break
            has_ended |= key == b"end"
            # A miss is published by the node that reads, so it can overtake the event of the leader's write.
            events[key, channel.endswith(b"keymiss")].append(channel)
            count += 1
        return replies, events, data_of(client)


def compare(reference, node, protocol):
    expected = observe(reference, protocol)
    found = observe(node, protocol, sum(map(len, expected[1].values())))
    for what, wanted, got in zip(("replies", "events", "data"), expected, found, strict=True):
        assert len(wanted) > len(CASES), what
        assert got == wanted, what


def test_four_shards_answer_as_one(server, engine):
    reference = server({"shards": 1, "notify-keyspace-events": "EAmn"}, engine)
    compare(reference, server({"shards": 4, **SETTINGS}, engine), 2)


def test_three_nodes_answer_as_one_shard_in_resp3(server, cluster):
    reference = server({"shards": 1, "notify-keyspace-events": "EAmn"})
    made = cluster(shards=4, settings=SETTINGS)
    made.wait_leaders_at_home()
    compare(reference, made.nodes[0], 3)


def test_scripts_see_their_own_writes_among_all_keys(server, engine):
    nodes = [server({"shards": 1}, engine), server({"shards": 4, **SETTINGS}, engine)]
    for flush in ("FLUSHDB", "FLUSHALL"):
        seen = []
        for node in nodes:
            with node.client() as client:
                client.pipeline([["SELECT", 1], ["SET", "other", 1], ["SELECT", 0]])
                client.pipeline([["SET", f"old{number}", number] for number in range(30)])
                seen.append((client.call("EVAL", ALL_KEYS, 0, flush), data_of(client)))
        assert seen[1] == seen[0]


@pytest.fixture
def client(server):
    with server({"shards": 4, **SETTINGS}).client() as client:
        yield client


def test_scan_takes_the_cursors_of_scripts_and_scripts_take_its(client):
    keys = {b"key%d" % number for number in range(200)}
    client.pipeline([["SET", key, 1] for key in keys])
    in_script = ["EVAL", "return redis.call('SCAN', ARGV[1])", 0]
    cursor, found, steps = b"0", set(), 0
    while steps == 0 or cursor != b"0":
        cursor, step = client.call(*(in_script if steps % 2 else ["SCAN"]), cursor)
        assert len(step) < 60
        found.update(step)
        steps += 1
        assert steps < 200
    assert found == keys


def test_only_values_that_are_needed_whole_count_as_bytes(client):
    # The slots of these keys are 15495, 3300, 7365 and 11298: one on each shard.
    elements = [f"{number:020}" for number in range(10000)]
    client.pipeline([["RPUSH", "a", *elements], ["RPUSH", "b", *elements], ["SADD", "c", *elements]])
    client.call("SADD", "d", *elements[1:])
    client.call("CONFIG", "SET", "cross-shard-max-bytes", 65536)
    assert client.call("LMOVE", "a", "b", "LEFT", "RIGHT") == elements[0].encode()
    assert client.call("SMOVE", "c", "d", elements[0]) == 1
    assert client.call("LMPOP", 2, "a", "b", "LEFT") == [b"a", [elements[1].encode()]]
    assert client.pipeline([["RENAMENX", "a", "b"], ["COPY", "a", "b"], ["MSETNX", "a", 1, "b", 2]]) == [0, 0, 0]
    for command in (["RENAME", "a", "b"], ["SUNIONSTORE", "a", "c", "d"], ["MSETNX", "e", "x" * 70000, "f", 1]):
        with pytest.raises(ReplyError, match=r"cross-shard-max-bytes \(65536\).*nothing was written.*hash tag"):
            client.call(*command)
    sizes = [["LLEN", "a"], ["LLEN", "b"], ["SCARD", "c"], ["SCARD", "d"]]
    assert client.pipeline(sizes) == [9998, 10001, 9999, 10000]
    client.call("SET", "small", 1)
    assert client.call("BITOP", "OR", "b", "small", "absent") == 1
    assert client.call("MSET", "a", "x" * 100000, "b", "y" * 100000) is not None
    assert client.pipeline([["STRLEN", "a"], ["STRLEN", "b"]]) == [100000, 100000]


def test_a_failed_script_keeps_its_writes_and_a_stopped_one_does_not(client):
    with pytest.raises(ReplyError, match="on purpose"):
        client.call("EVAL", "redis.call('MSET', 'a', 1, 'b', 1) error('on purpose')", 2, "a", "b")
    endless = ["EVAL", "redis.call('MSET', 'a', 2, 'b', 2) while true do end", 2, "a", "b"]
    client.send(client.encode(endless))
    with Client(client.socket.getpeername()[1]) as other:
        deadline = time.monotonic() + 10
        while other.pipeline([["SCRIPT", "KILL"]]) != ["OK"]:
            assert time.monotonic() < deadline
            time.sleep(0.005)
    assert "killed by user" in str(client.read())
    client.call("CONFIG", "SET", "cross-shard-max-ms", 20)
    with pytest.raises(ReplyError, match=r"cross-shard-max-ms \(20\).*nothing was written.*hash tag"):
        client.call(*endless)
    client.call("CONFIG", "SET", "cross-shard-max-ms", 20000)
    assert client.call("MGET", "a", "b") == [b"1", b"1"]
