"""Scripts on ordinary data finish, and no script gets past a limit on memory."""

import json
import resource
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import ReplyError, leader_ports, wait_until
from programs import program_of_level

MIB = 1 << 20
STEPS, MEMORY = "ended at script-max-steps", "ended at script-max-memory"
LEVEL_8 = {"max-feature-level": 8}
ADDRESS_SPACE_4_GIB = ["prlimit", f"--as={4 << 30}"]


def attempt(client, *args):
    return client.pipeline([args])[0]


def repeat(client, times, *commands):
    """Runs commands, given as Lua argument lists, in one script. Returns its error, or the number of rounds."""
    calls = " ".join(f"redis.call({command})" for command in commands)
    return attempt(client, "EVAL", f"for i = 1, {times} do {calls} end return {times}", 0)


def not_the_leader(cluster):
    """A node that does not lead the cluster's only shard."""
    cluster.wait_leaders_at_home()
    [(_, _, port)] = leader_ports(cluster.nodes[0])
    assert port in [node.port for node in cluster.nodes]
    return next(node for node in cluster.nodes if node.port != port)


def jobs(count):
    """JSON documents of one length that differ in a few bytes."""
    return [json.dumps({"id": 100_000 + number, "payload": "x" * 480}) for number in range(count)]


CHEAP_COMMANDS = [
    "'setbit', 'bloom', 8e7 - i, 1",
    "'setrange', 'bloom', 9e6 + i, 'x'",
    "'bitfield', 'fields', 'set', 'u32', '#' .. i, 4e9, 'get', 'u8', 0",
    "'sunionstore', 'out', 'set'",
    "'sinterstore', 'out', 'large-set', 'set'",
    "'sdiffstore', 'out', 'set', 'large-set'",
    "'zunionstore', 'out', 1, 'places'",
    "'zinterstore', 'out', 2, 'places', 'places'",
    "'zdiffstore', 'out', 1, 'places'",
    "'zrangestore', 'out', 'places', 0, 0",
    "'sort', 'set', 'store', 'out'",
    "'sort', 'set'",
    "'copy', 'set', 'out', 'replace'",
    "'bitop', 'not', 'out', 'page'",
    "'georadius', 'places', 0, 0, 1, 'km', 'store', 'out'",
    "'georadiusbymember', 'places', 'here', 1, 'km'",
    "'geosearchstore', 'out', 'places', 'frommember', 'here', 'byradius', 1, 'km'",
]


def test_cheap_commands_are_cheap(server):
    client = server({"script-max-steps": 1_000_000}).client()
    client.call("SETBIT", "bloom", 80_000_000, 0)
    client.call("SET", "page", "x" * 8000)
    client.call("SADD", "set", 1, 2, 3)
    client.call("SADD", "large-set", *range(5000))
    client.call("GEOADD", "places", 0, 0, "here")
    assert {command: repeat(client, 300, command) for command in CHEAP_COMMANDS} == dict.fromkeys(CHEAP_COMMANDS, 300)


def test_only_what_stays_counts_as_growth(server, engine):
    client = server({"script-max-steps": 1_000_000}, engine).client()
    client.call("SET", "day", "x" * 50_000)
    assert repeat(client, 100, "'bitop', 'or', 'tmp', 'day'", "'del', 'tmp'") == 100
    assert STEPS in str(repeat(client, 100, "'copy', 'day', 'copy' .. i"))
    assert STEPS in str(repeat(client, 100, "'copy', 'day', 'tmp'", "'rename', 'tmp', 'kept' .. i", "'del', 'tmp'"))
    assert client.call("DBSIZE") < 50


def test_work_without_growth_uses_up_the_budget(server):
    client = server({"script-max-steps": 1_000_000}).client()
    client.call("SADD", "odd", *range(1, 4000, 2))
    client.call("SADD", "even", *range(0, 4000, 2))
    client.call("SET", "large", "x" * 500_000)
    assert STEPS in str(repeat(client, 500, "'sinterstore', 'out', 'odd', 'even'"))
    assert STEPS in str(repeat(client, 500, "'copy', 'large', 'out', 'replace'"))
    assert STEPS in str(repeat(client, 500, "'setrange', 'tmp', 5e5, 'x'", "'del', 'tmp'"))


@pytest.mark.peer
def test_long_keys_have_the_order_that_they_have_in_redis(server):
    """The order shows that all bytes are hashed."""
    script = "local t, order = {}, {} for i, job in ipairs(ARGV) do t[job] = i end "
    script += "for _, i in pairs(t) do order[#order + 1] = i end return order"
    ours, theirs = (node.call("EVAL", script, 0, *jobs(200)) for node in (server(), server(kind="redis")))
    assert ours == theirs


@pytest.mark.heavy
def test_a_long_list_of_similar_jobs_is_read_before_the_cut_off(server):
    client = server({"script-max-steps": 100_000_000}).client(120)
    client.call("RPUSH", "jobs", *jobs(120_000))
    assert client.call("EVAL", "redis.call('incr', 'runs') return #redis.call('lrange', 'jobs', 0, -1)", 0) == 120_000


LITTLE_LIVE_DATA = {
    "joined names": "local rows, s = {}, '' for i = 1, 4000 do rows[i] = cjson.decode('{\"name\":\"user-' .. i .. '\"}') end "
    "for _, row in ipairs(rows) do s = s .. row.name end",
    "growing sizes": "for i = 1, 200 do local s = string.rep('x', i * 8000) end",
    "small objects, then a large one": "local t = {} for i = 1, 50000 do t[i] = {i} end t = nil local s = ('x'):rep(5e6)",
    "garbage beside much live data": "local t = {} for i = 1, 50000 do t[i] = {i} end "
    "for i = 1, 300 do local s = ('x'):rep(5e4) .. i end",
}


@pytest.mark.parametrize("name", LITTLE_LIVE_DATA)
def test_garbage_does_not_count_towards_the_memory_limit(server, name):
    client = server({"script-max-memory": "8mb"}).client()
    assert client.call("EVAL", LITTLE_LIVE_DATA[name] + " return 1", 0) == 1
    assert MEMORY in str(attempt(client, "EVAL", "local t = {} for i = 1, 90 do t[i] = ('x'):rep(1e5) .. i end", 0))


# Each stores what depends on the string hash, the allocator, the collector or the prices. All but the first hit a limit.
PROBES = {
    "order": "local t, s = {}, '' for i = 1, 40 do t[('k'):rep(40) .. i .. 'end'] = i t[{}] = -i end "
    "for _, i in pairs(t) do s = s .. i .. ',' end redis.call('set', 'order', redis.sha1hex(s) .. tostring({}))",
    "memory": "local s = '' for i = 1, 1e6 do s = s .. ('x'):rep(1000) "
    "redis.call('set', 'memory', i .. tostring({}) .. ' ' .. collectgarbage('count')) end",
    "bits": "while true do redis.call('setbit', 'bitmap', 4e6, 1) redis.call('incr', 'bits') end",
    "copies": "redis.call('set', 'page', ('x'):rep(2e4)) "
    "while true do redis.call('copy', 'page', 'copy', 'replace') redis.call('incr', 'copies') end",
}
PROBE_SETTINGS = {"script-max-steps": 1_000_000, "script-max-memory": "2mb"}
# Changing one of these makes replicas of two builds differ. The results of level 5 hold up to level 8.
PROBE_RESULTS = {
    4: [b"f6d7eb02485581931b5a4f194ffa39f302140c53table: 0x00009df0", b"82table: 0x0000a8b8 257", b"736", b"49"],
    5: [b"dfb2489f92c9c036ef46bc6ab17d70d519059aadtable: 0x00006490", b"114table: 0x00004c20 295", b"1150", b"639"],
}


def probe(node):
    node.client().pipeline([["EVAL", script, 0] for script in PROBES.values()])
    return node.call("MGET", *PROBES)


@pytest.mark.slow
def test_an_entry_runs_as_it_did_at_level_4(server):
    node = server(PROBE_SETTINGS, start=False)
    node.program = program_of_level(4)
    assert probe(node.start()) == PROBE_RESULTS[4]
    node.kill()
    node.program = None
    node.settings |= LEVEL_8
    assert node.start().call("MGET", *PROBES) == PROBE_RESULTS[4]
    # The interpreter now has the images of level 4 for the same texts.
    node.call("FLUSHALL")
    assert probe(node) == PROBE_RESULTS[5]


def test_an_entry_runs_as_it_did_at_level_8(server):
    node = server(PROBE_SETTINGS | LEVEL_8)
    assert probe(node) == PROBE_RESULTS[5]
    node.kill()
    del node.settings["max-feature-level"]
    assert node.start().call("MGET", *PROBES) == PROBE_RESULTS[5]
    node.call("FLUSHALL")
    assert probe(node) == [PROBE_RESULTS[5][0], None, None, None]


def test_steps_cost_what_they_did_at_level_8(server):
    """Since level 9 a script that exhausts its budget stores nothing, so the probes no longer show the costs."""
    script = "for i = 1, 99 do redis.call('copy', 'n', 'copy', 'replace') redis.call('incr', 'n') "
    script += "cjson.decode(cjson.encode({('ab'):rep(i):gsub('%a', cmsgpack.pack)})) end "
    script += "return {os.clock() * 1e8, tostring({}), collectgarbage('count')}"
    assert server().call("EVAL", script, 0) == server(LEVEL_8).call("EVAL", script, 0)


BUSY_FOR_A_WHILE = " local a, b = ('a'):rep(1e5) .. 1, ('a'):rep(1e5) .. 2 for i = 1, 4e4 do assert(a < b) end return 1"
HOLDERS = {
    "heap": "local t = {} for i = 1, 40 do t[i] = ('x'):rep(1e6 + i) end",
    "reply": "local s = redis.call('get', KEYS[1])",
}


def peak_growth_bytes(node, clients, requests):
    """Sends each client's request at once. Returns by how much the peak of the node's resident memory has grown."""
    before = node.resident_bytes("VmHWM")
    with ThreadPoolExecutor(len(clients)) as pool:
        assert set(pool.map(lambda client, request: client.call(*request), clients, requests)) == {1}
    return node.resident_bytes("VmHWM") - before


@pytest.mark.quiet  # The scripts keep every core busy, and an election would end them.
@pytest.mark.parametrize("holder", HOLDERS)
def test_reading_scripts_on_a_follower_share_one_bound(cluster, holder):
    follower = not_the_leader(cluster())
    for _ in range(40 if holder == "reply" else 0):
        follower.call("APPEND", "large", "x" * 1_000_000)
    clients = [follower.client(300) for _ in range(20)]
    for client in clients:
        client.call("CLIENT", "READ-POLICY", "follower")
    request = ["EVAL_RO", HOLDERS[holder] + BUSY_FOR_A_WHILE, 1, "large"]
    assert 0 < peak_growth_bytes(follower, clients, [request] * len(clients)) < 250 * MIB


@pytest.mark.heavy
def test_logged_scripts_of_many_shards_share_the_bound(cluster):
    [node] = cluster(nodes=1, shards=12, replicas=1, settings={"busy-reply-threshold": 0}).nodes
    script = HOLDERS["heap"] + " redis.call('set', KEYS[1], tostring({}))" + BUSY_FOR_A_WHILE
    keys = [f"key{number:02}" for number in range(24)]
    requests = [["EVAL", script, 1, key] for key in keys]
    assert peak_growth_bytes(node, [node.client(300) for _ in requests], requests) < 250 * MIB
    assert len(set(node.call("MGET", *keys))) == 1, "waiting has changed an address"


KEYSPACES = """
[[keyspace]]
name = "jobs"
prefix = "job:"
engine = "hash"
maxmemory = "100kb"
maxmemory-policy = "noeviction"
[[keyspace]]
name = "logs"
prefix = "job:log:"
engine = "hash"
maxmemory = "100kb"
"""
NEW_JOB = "local id = redis.call('incr', KEYS[1]) return redis.call('set', ARGV[1] .. id, 'data')"


@pytest.fixture
def keyspaces(tmp_path):
    (tmp_path / "keyspaces.toml").write_text(KEYSPACES)
    return {"config": tmp_path / "keyspaces.toml"}


def fill_jobs(client):
    client.call("RPUSH", "job:queue", "a", "b")
    client.call("SET", "job:large", "x" * 200_000)
    wait_until("the keyspace is full", lambda: "OOM" in str(attempt(client, "SET", "job:probe", 1)))
    client.pipeline([["SET", "string", 1], ["SADD", "set", "m"], ["RPUSH", "list", "a", "b"]])


def assert_nothing_enters(client):
    for command in [
        ["RENAME", "string", "job:new"],
        ["RENAMENX", "string", "job:new"],
        ["SMOVE", "set", "job:new", "m"],
        ["LMOVE", "list", "job:new", "LEFT", "LEFT"],
        ["COPY", "string", "job:new"],
        ["SUNIONSTORE", "job:new", "set"],
    ]:
        assert "OOM" in str(attempt(client, *command)), command
        assert "OOM" in str(client.pipeline([["MULTI"], command, ["EXEC"]])[-1]), command
        assert "OOM" in str(attempt(client, "EVAL", "redis.call('del', 'none') redis.call(unpack(ARGV))", 0, *command)), command
    assert "OOM" in str(attempt(client, "EVAL", NEW_JOB, 1, "next-id", "job:"))
    assert client.call("EXISTS", "job:new", "job:1") == 0


def test_nothing_enters_a_full_keyspace(server, keyspaces):
    node = server(keyspaces)
    client = node.client()
    fill_jobs(client)
    assert_nothing_enters(client)
    *_, moved, _ = client.pipeline([["SELECT", 1], ["SET", "job:new", 1], ["MOVE", "job:new", 0], ["SELECT", 0]])
    assert "OOM" in str(moved)
    # The refusals are in the log, so they hold in a replay without the limit.
    node.kill()
    node.settings.clear()
    assert node.start().call("EXISTS", "job:new", "job:1") == 0


def test_a_full_keyspace_can_be_drained_and_loses_no_moved_data(server, keyspaces):
    client = server(keyspaces).client()
    fill_jobs(client)
    assert client.call("LMOVE", "job:queue", "done", "LEFT", "LEFT") == b"a"
    assert client.call("RENAME", "job:queue", "job:renamed") == "OK"
    assert client.call("EVAL", NEW_JOB, 1, "next-id", "job:log:") == "OK"
    assert client.call("EVAL", "#!lua flags=allow-oom\n" + NEW_JOB, 1, "next-id", "job:") == "OK"
    assert client.call("EVAL", "return redis.call('rpush', 'job:moved', redis.call('lpop', 'list'))", 0) == 1
    client.call("DEL", "job:large")
    wait_until("scripts may write again", lambda: client.call("EVAL", NEW_JOB, 1, "next-id", "job:"))


def test_the_leader_refuses_for_a_node_without_a_replica(cluster, keyspaces):
    client = not_the_leader(cluster(nodes=2, replicas=1, settings=keyspaces)).client()
    fill_jobs(client)
    assert_nothing_enters(client)


def test_a_server_with_a_script_in_its_log_restarts_in_4_gib_of_address_space(server, engine):
    node = server(engine=engine, prefix=ADDRESS_SPACE_4_GIB)
    script = "local s = ('x'):rep(3e7) return redis.call('incrby', KEYS[1], #s)"
    assert node.call("EVAL", script, 1, "sum") == 30_000_000
    node.kill()
    assert node.start().call("GET", "sum") == b"30000000"
    assert node.call("EVAL", script, 1, "sum") == 60_000_000


def test_lack_of_address_space_is_named_and_is_not_damage(server):
    node = server(prefix=ADDRESS_SPACE_4_GIB)
    client = node.client()
    script = "local t = {} for i = 1, ARGV[1] do t[i] = ('x'):rep(1e5 + i) end "
    reading, writing = script + "return 1", script + "return redis.call('incr', 'runs')"
    assert client.call("EVAL", writing, 0, 1) == 1
    resource.prlimit(node.process.pid, resource.RLIMIT_AS, (node.resident_bytes("VmSize") + 100 * MIB, 4 << 30))
    refused = attempt(client, "EVAL", reading, 0, 1800)
    assert isinstance(refused, ReplyError) and "address space limit" in str(refused)
    assert client.call("INCR", "runs") == 2
    unknown = str(attempt(client, "EVAL", writing, 0, 1800))
    assert "outcome unknown" in unknown and "address space limit" in unknown
    node.kill()
    assert "corrupt" not in node.log_tail(1000)
    assert node.start().call("GET", "runs") == b"3"


@pytest.mark.heavy
def test_the_client_of_a_script_that_is_cut_off_hears_why(cluster):
    node = cluster(settings={"script-max-steps": 100_000_000}).nodes[0]
    script = "redis.call('incr', KEYS[1]) local s = ('x'):rep(3e7) while s <= s do end"
    error = str(attempt(node.client(300), "EVAL", script, 1, "runs"))
    assert "outcome unknown" in error and "CPU time" in error and "storage" not in error


def test_pairs_keeps_a_table_read_only(server):
    with server().client() as client:
        for name in ("_G", "redis", "string"):
            reply = attempt(client, "EVAL", f"local _, t = pairs({name}) t.zz = 1 return 1", 0)
            assert "readonly table" in str(reply), name
        assert client.call("EVAL", "for name in pairs(string) do if name == 'rep' then return 1 end end", 0) == 1
