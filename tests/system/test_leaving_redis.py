"""Imports from a Redis that has TLS, forbids replication, or writes across slots. KVORUM_KEYS sets the size of the copy."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from backups import contents, kvorum
from clusters import wait_healthy
from harness import HOST, ROOT, ReplyError, cache_dir, free_port, info, kvorum_binary, wait_until

sys.path.append(str(ROOT / "tests" / "clients"))

from libraries import NODE_PROGRAMS, PYTHON_PROGRAMS, install_node, install_python
from residents import PROGRAMS, Queue

KEYS = int(os.environ.get("KVORUM_KEYS", 2100))
SYNC_AT_ONCE = {"repl-diskless-sync-delay": 0}
ALL_TYPES = """
for n = ARGV[1], ARGV[2] - 1 do
    local key, kind = 'key:' .. n, n % 7
    for i = 1, n % 100 == 0 and 300 or 3 do
        if kind == 0 then redis.call('APPEND', key, '\\255' .. n)
        elseif kind == 1 then redis.call('RPUSH', key, i)
        elseif kind == 2 then redis.call('SADD', key, 'member' .. i)
        elseif kind == 3 then redis.call('ZADD', key, i / 4, i)
        elseif kind == 4 then redis.call('XADD', key, i, 'field', n)
        else redis.call('HSET', key, i, n) end
    end
    if kind == 4 then
        redis.call('XGROUP', 'CREATE', key, 'group', 0)
        redis.call('XREADGROUP', 'GROUP', 'group', 'worker', 'COUNT', 2, 'STREAMS', key, '>')
    elseif kind == 5 then redis.pcall('HEXPIRE', key, 90000, 'FIELDS', 1, 1) end
    if n % 3 == 0 then redis.call('EXPIRE', key, 90000 + n) end
end
"""


def fill(source, keys, db=0):
    with source.client() as client:
        client.call("SELECT", db)
        for first in range(0, keys, 5000):
            client.call("EVAL", ALL_TYPES, 0, first, min(first + 5000, keys))


def copy(url, target, *options, **more):
    return kvorum("import", url, "--node", target.address, *options, **more)


@pytest.fixture
def tls(tmp_path):
    """The settings of a source that demands a client certificate. The one certificate is also the CA."""
    request = f"openssl req -x509 -nodes -newkey rsa:2048 -keyout key -out crt -subj /CN=redis -addext subjectAltName=IP:{HOST}"
    subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True, timeout=60)
    files = {"tls-cert-file": "crt", "tls-key-file": "key", "tls-ca-cert-file": "crt"}
    return {"tls-port": free_port()} | {name: tmp_path / file for name, file in files.items()}


@pytest.mark.peer
def test_a_source_is_named_as_applications_name_it(server, tls):
    source, target = server(tls | {"tls-auth-clients": "no"}, kind="redis8"), server()
    source.call("SET", "key", 1)
    source.call("ACL", "SETUSER", "app", "on", ">hunter2", "~*", "+@all")
    authority, secure = tls["tls-cert-file"], f"app:hunter2@{HOST}:{tls['tls-port']}"
    for operand, *options in [
        [f'"redis://app:hunter2@{source.address}?db=0&family=0"'],
        [f"{source.address},user=app,password=hunter2,ssl=False"],
        [f"rediss://{secure}/0?ssl_cert_reqs=required&ssl_ca_certs={authority}"],
        [f"rediss://{secure}", "--source-cacert", authority, "--source-sni", "other.example", "--source-any-name"],
    ]:
        target.call("FLUSHALL")
        assert "hunter2" not in copy(operand, target, *options) and target.call("GET", "key") == b"1"
    assert "TLS handshake failed" in copy(f"rediss://{secure}", target, "--source-cacert", authority, "--source-sni", "other.example", code=1)
    assert "rediss://" in copy(f"redis://{secure}", target, code=1)
    assert "hunter2" not in copy(f"REDIS_URL=redis://{secure}", target, code=2)


@pytest.mark.peer
@pytest.mark.parametrize("kind", ["redis8", "valkey", "redis"])
def test_a_copy_needs_neither_replication_nor_a_plain_port(server, tls, kind):
    source, target = server(tls, kind=kind), server({"shards": 3})
    fill(source, KEYS)
    fill(source, 70, db=5)
    source.call("FUNCTION", "LOAD", "#!lua name=library\nredis.register_function('seven', function() return 7 end)")
    source.call("ACL", "SETUSER", "app", "on", ">p@ss/word", "~*", "+@all", "-@admin", "-@dangerous")
    url = f"rediss://app:p%40ss%2Fword@{HOST}:{tls['tls-port']}"
    files = ("--source-cert", tls["tls-cert-file"], "--source-key", tls["tls-key-file"], "--source-cacert", tls["tls-cert-file"])
    assert "TLS handshake failed" in copy(url, target, *files[:4], code=1)
    said = copy(url, target, *files)
    print(said)
    assert "must stop first" in said and f"compared {KEYS + 70} keys" in said and "word" not in said
    # The command has compared all keys. Of a large copy, this reads one in 50 again, with all the long values.
    sample = "*" if KEYS <= 100_000 else "*0[01]"
    assert contents(target, pattern=sample) == contents(source, pattern=sample) and target.call("DBSIZE") == KEYS
    assert target.call("FCALL", "seven", 0) == 7
    assert "70 already existed" in copy(url + "/5", target, *files, code=1)
    assert "70 keys" in copy(url + "/5", target, *files, "--check")


@pytest.mark.peer
def test_a_copy_of_one_database_needs_only_read_access(server):
    source, target = server(kind="redis8"), server()
    fill(source, 70)
    assert "out of range" in copy(f"redis://{source.address}/20", target, code=1)
    source.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read", "+function|dump")
    assert "compared 70 keys" in copy(f"redis://reader:secret@{source.address}/0", target)


@pytest.mark.peer
def test_a_copy_reads_all_primaries_of_a_redis_cluster(server, cluster):
    sources = [server({"cluster-enabled": "yes", "cluster-port": free_port()}, kind="redis8") for _ in range(2)]
    for number, source in enumerate(sources):
        source.call("CLUSTER", "ADDSLOTSRANGE", 8192 * number, 8192 * number + 8191)
    sources[0].call("CLUSTER", "MEET", HOST, sources[1].port, sources[1].settings["cluster-port"])
    for source in sources:
        wait_until("it is a cluster", lambda source=source: b"cluster_state:ok" in source.call("CLUSTER", "INFO"))
        with source.client() as client:
            client.pipeline([("SET", number, number, "EX", 9000) for number in range(600)])
        # As in Redis 6.
        source.call("ACL", "SETUSER", "default", "-pexpiretime", ">secret")
    target, url = cluster(shards=3, settings={"cluster-routing": "redirect"}).nodes[0], f"redis://{sources[0].address}"
    assert "KVORUM_SOURCE_PASSWORD" in copy(url, target, code=1)
    assert "compared 600 keys" in copy(url, target, environment={"KVORUM_SOURCE_PASSWORD": "secret"})
    target.call("CONFIG", "SET", "cluster-routing", "proxy")
    assert target.call("DBSIZE") == 600 and 8800 < target.call("TTL", 7) <= 9000


@pytest.mark.parametrize("port", ["client", "member"])
def test_a_copy_from_kvorum_changes_the_prefix_rules(server, cluster, port):
    made, target = cluster(shards=3), server({"shards": 3, "hash-tag-prefixes": "key:"})
    made.wait_leaders_at_home()
    with (source := made.nodes[0]).client() as client:
        client.pipeline([("HSET", f"key:{number}", "text", "word") for number in range(100)])
        client.pipeline([("JSON.SET", "doc", "$", '{"a":[1.5]}'), ("BF.ADD", "filter", "item"), ("SELECT", 2), ("SET", "two", 2)])
    source.call("FT.CREATE", "index", "SCHEMA", "text", "TEXT")
    number = source.port if port == "client" else source.call("CLUSTER", "SLOTS")[0][2][1]
    assert "compared 103 keys" in copy(f"redis://{HOST}:{number}", target)
    assert (target.call("BF.EXISTS", "filter", "item"), target.call("JSON.GET", "doc")) == (1, b'{"a":[1.5]}')
    assert target.call("FT.SEARCH", "index", "word")[0] == 100


@pytest.mark.peer
def test_the_comparison_finds_what_writers_did_meanwhile(server):
    source, target = server(kind="redis8"), server()
    source.call("MSET", "changed", 1, "deleted", 1, "expiring", 1, "same", 1)
    source.call("SET", "brief", 1, "PX", 300)
    target.call("CLIENT", "PAUSE", 600_000, "WRITE")
    command = [kvorum_binary(), "import", f"redis://{source.address}", "--node", target.address]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process, target.client() as client:
        try:
            wait_until("the keys are read", lambda: info(client, "clients")["blocked_clients"] == "1")
            for change in ("INCR changed", "DEL deleted", "EXPIRE expiring 9000", "SET new 1"):
                source.call(*change.split())
            time.sleep(0.3)
        finally:
            client.call("CLIENT", "UNPAUSE")
        said = process.communicate(timeout=60)[0]
    assert process.returncode == 1 and "3 keys differ, and 1 have since left" in said


def follow(target, port):
    target.call("REPLICAOF", HOST, port)
    with target.client() as client:
        wait_until("the import is level", lambda: info(client, "replication")["import_state"] == "level")


def switch_over(target):
    with target.client(120) as client:
        state = info(client, "replication")
        assert client.call("REPLICAOF", "NO", "ONE") == "OK", state
    assert "starting over" not in target.log_path.read_text()


@pytest.mark.peer
def test_a_live_import_speaks_tls(server, tls):
    source = server(tls | SYNC_AT_ONCE, kind="redis8")
    identity = {"tls-client-cert-file": tls["tls-cert-file"], "tls-client-key-file": tls["tls-key-file"]}
    target = server({"tls-replication": "yes"} | identity)
    fill(source, 700)
    with pytest.raises(ReplyError, match="TLS handshake failed"):
        target.call("REPLICAOF", HOST, tls["tls-port"])
    target.call("CONFIG", "SET", "tls-replication-ca-cert-file", tls["tls-cert-file"])
    with pytest.raises(ReplyError, match="another host name"):
        target.call("REPLICAOF", "localhost", tls["tls-port"])
    follow(target, tls["tls-port"])
    source.call("SET", "later", "x" * 300_000)
    switch_over(target)
    assert contents(target) == contents(source)


ACROSS_SLOTS = """RPUSH list 3 1 2 5 4 6; SADD set a b c; SADD set2 b; ZADD zset 1 a 2 b; MSET w1 9 w2 8 w5 7 bits ab; PFADD hll a
    GEOADD geo 1 1 a; LMOVE list moved LEFT RIGHT; BRPOPLPUSH list moved 0; LMPOP 2 none list RIGHT; SMOVE set set2 a
    SUNIONSTORE union set set2; SINTERSTORE inter set set2; SDIFFSTORE diff set set2; ZUNIONSTORE zunion 2 zset set
    ZINTERSTORE zinter 2 zset set; ZDIFFSTORE zdiff 2 zset set; ZRANGESTORE zrange zset 0 0; ZMPOP 2 none zunion MIN
    BITOP XOR xor bits w1; PFMERGE hll2 hll; GEOSEARCHSTORE near geo FROMMEMBER a BYRADIUS 1 km; GEORADIUS geo 1 1 1 km STORE near2
    SORT list BY w* GET w* STORE sorted; SORT list BY w* STORE {list}sorted; EXPIRE w1 9000; RENAME w1 renamed; RENAMENX w2 other
    COPY zset copied DB 3; MOVE diff 3; MSETNX x 1 y 2; MSETEX 2 p 1 q 2 NX EX 9000; MULTI; RENAME x z; INCR z; UNLINK y w5; EXEC
    SWAPDB 0 3; SET last 1; SELECT 3; RENAME p r; SELECT 4; MSET a 1 b 2; FLUSHDB"""


@pytest.mark.peer
def test_a_live_import_takes_writes_across_slots(server, sharded):
    source, target = server(SYNC_AT_ONCE, kind="redis8"), sharded[0]
    follow(target, source.port)
    with source.client() as client:
        for command in ACROSS_SLOTS.replace("\n", ";").split(";"):
            client.call(*command.split())
    switch_over(target)
    assert contents(target) == contents(source)


@pytest.mark.peer
def test_busy_queues_are_imported_into_six_shards(server, cluster, tmp_path):
    commands = PROGRAMS.commands(install_python(cache_dir() / "programs" / "python", PYTHON_PROGRAMS))
    paths = {"NODE_PATH": str(install_node(cache_dir() / "programs" / "node", NODE_PROGRAMS)), "PYTHONPATH": str(PROGRAMS.APPS)}
    source, target = server(SYNC_AT_ONCE, kind="redis8"), cluster(nodes=6, shards=6, settings={"cluster-balance": "off"}).nodes[0]
    wait_healthy(target)
    with ExitStack() as stack:
        environment = os.environ | paths | {"KVORUM_TAG": "untagged"}
        queues = [stack.enter_context(Queue(name, source, tmp_path, commands[name], environment)) for name in ("bullmq", "rq")]

        def have_done(jobs):
            for queue in queues:
                queue.order_job(0)
            return all(queue.progress >= jobs for queue in queues)

        wait_until("the first jobs", lambda: have_done(3), 120)
        target.call("REPLICAOF", HOST, source.port)
        wait_until("more jobs", lambda: have_done(KEYS // 70), 240)
    # No key may expire between the two readings.
    source.call("EVAL", "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('EXPIRE', key, 9000, 'XX') end", 0)
    follow(target, source.port)
    switch_over(target)
    assert contents(target) == contents(source)


def test_an_export_of_a_missing_database_is_empty(server, tmp_path):
    node = server({"databases": 2})
    node.call("SET", "key", "value")
    assert " 0 keys" in kvorum("export", tmp_path / "out.rdb", "--node", node.address, "--db", 5)
