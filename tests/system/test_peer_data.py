"""Data of every type moves between kvorum, Redis 8 and Valkey 9: as files, through pipes, and as payloads."""

import os
import re
import subprocess
from pathlib import Path

import peers
import pytest
from harness import ENGINES, ReplyError, info, kvorum_binary, wait_until

LIBRARY = "#!lua name=%s\nredis.register_function('%s', function() return 42 end)"
FUTURE = 4_000_000_000_000
COMMON = f"""SET string{{n}} text; SET number{{n}} 7 PXAT {FUTURE}; INCRBYFLOAT number{{n}} 0.5; SETBIT bits{{n}} 77 1
RPUSH list{{n}} a 1 b; LMOVE list{{n}} moved{{n}} LEFT LEFT; SADD set{{n}} a b c; SPOP set{{n}}; SADD integers{{n}} 1 2
SUNIONSTORE union{{n}} set{{n}} integers{{n}}; ZADD zset{{n}} 1.5 a inf b; GEOADD geo{{n}} 13.3 38.1 a; PFADD count{{n}} a b
PFCOUNT count{{n}}; HSET hash{{n}} a 1 b 2; RENAME hash{{n}} renamed{{n}}; COPY zset{{n}} copy{{n}} DB 5; SELECT 3; SET other{{n}} 1; SELECT 0
XADD stream{{n}} 1-1 a 1; XADD stream{{n}} 2-1 a 2; XADD stream{{n}} MAXLEN ~ 9 3-1 b 3; XGROUP CREATE stream{{n}} group 0
XGROUP CREATECONSUMER stream{{n}} group idle; XREADGROUP GROUP group busy COUNT 2 STREAMS stream{{n}} >; XDEL stream{{n}} 3-1"""
EXPIRING = f"HSETEX fields{{n}} PXAT {FUTURE} FIELDS 2 a 1 b 2; HSET fields{{n}} c 3"
OWN = {
    "redis": "",
    "redis8": f"{EXPIRING}; XNACK stream{{n}} group FAIL IDS 1 2-1; XADD once{{n}} IDMP producer first * a 1; "
    "XCFGSET once{n} IDMP-DURATION 900; XADD once{n} IDMP producer second * a 2",
    "valkey": f"{EXPIRING}; HPEXPIREAT fields{{n}} 253402300799000 FIELDS 1 b",
}
KINDS = ("redis8", "valkey")


def fill(node, kind, n=0):
    lines = f"{COMMON}; {OWN[kind]}".format(n=n).replace("\n", ";").split(";")
    commands = [line.split() for line in lines if line.strip()]
    commands += [("FUNCTION", "LOAD", LIBRARY % (f"lib{n}", f"answer{n}")), ("HSET", f"large{n}", *range(1200))]
    commands += [("EVAL", "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[1])", 1, f"scripted{n}")]
    with node.client() as client:
        assert not [reply for reply in client.pipeline(commands) if isinstance(reply, ReplyError)]


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def stream(client, key, times):
    full = pairs(client.call("XINFO", "STREAM", key, "FULL"))
    groups = [pairs(group) for group in full[b"groups"]]
    shown = (b"name", b"pel-count", b"seen-time", b"active-time")[: 4 if times else 2]
    consumers = [[pairs(consumer)[name] for name in shown] for group in groups for consumer in group[b"consumers"]]
    counters = [full[name] for name in (b"entries", b"last-generated-id", b"entries-added", b"max-deleted-entry-id")]
    producers = [full.get(b"idmp-duration", 100), full.get(b"iids-tracked", 0)]
    return counters, producers, consumers, [(group[b"last-delivered-id"], group[b"pending"]) for group in groups]


def value(client, key, times):
    kind = client.call("TYPE", key)
    if kind == "stream":
        return stream(client, key, times)
    if kind == "hash":
        fields = sorted(pairs(client.call("HGETALL", key)).items())
        return fields, key.startswith(b"fields") and client.call("HPEXPIRETIME", key, "FIELDS", 3, "a", "b", "c")
    if kind == "zset":
        return {member: float(score) for member, score in pairs(client.call("ZRANGE", key, 0, -1, "WITHSCORES")).items()}
    if kind == "set":
        return sorted(client.call("SMEMBERS", key))
    return client.call("LRANGE", key, 0, -1) if kind == "list" else client.call("GET", key)


def content(node, times=True):
    """All keys and libraries. Append-only files do not record when consumers were last seen, so `times` can be left out."""
    with node.client() as client:
        found = {"libraries": sorted(pairs(it)[b"library_code"] for it in client.call("FUNCTION", "LIST", "WITHCODE"))}
        for db in (0, 3, 5):
            client.call("SELECT", db)
            found |= {(db, key): (value(client, key, times), client.call("PEXPIRETIME", key)) for key in client.call("KEYS", "*")}
    return found


def run(*args, **options):
    return subprocess.run([*map(str, args)], capture_output=True, timeout=120, check=False, **options)


def kvorum(*args, **options):
    done = run(kvorum_binary(), *args, **options)
    assert done.returncode == 0, done
    return done


def files_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "server.log"}


def rewrite(peer):
    peer.call("BGREWRITEAOF")
    with peer.client() as client:
        wait_until("the rewrite", lambda: info(client, "persistence")["aof_rewrite_in_progress"] == "0")


FORMATS = {
    "rdb": {"appendonly": "no", "save": "3600 1"},
    "aof": {"appendonly": "yes", "aof-timestamp-enabled": "yes"},
    "aof without preamble": {"appendonly": "yes", "aof-use-rdb-preamble": "no"},
}


@pytest.mark.peer
@pytest.mark.parametrize("kind", OWN)
@pytest.mark.parametrize("form", FORMATS)
def test_kvorum_starts_in_the_directory_of_a_stopped_peer(server, kind, form):
    peer, has_times = server(FORMATS[form], kind=kind), form == "rdb" and kind != "redis"
    fill(peer, kind)
    if form != "rdb":
        rewrite(peer)
    fill(peer, kind, 1)
    expected = content(peer, has_times)
    assert peer.stop() == 0
    files = files_of(peer.directory)
    # Each engine meets each peer and each format.
    engine = ENGINES[(list(OWN).index(kind) + list(FORMATS).index(form)) % len(ENGINES)]
    node = server({**FORMATS[form], "shards": 2}, engine, directory=peer.directory)
    assert content(node, has_times) == expected
    assert node.stop() == 0
    # The first save renames Redis's RDB file.
    assert set(files.values()) <= set(files_of(node.directory).values())


@pytest.mark.peer
@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_kvorum_replaces_debians_redis_with_its_stock_file(server, tmp_path, appendonly):
    stock, file = Path("/etc/redis/redis.conf"), tmp_path / "redis.conf"
    if not os.access(stock, os.R_OK):
        pytest.skip(f"cannot read {stock}")
    redis = server(kind="redis", start=False)
    node, text = server(directory=redis.directory, port=redis.port, start=False), stock.read_text()
    # The test must not use the machine's own port and paths, and has to keep hold of the process.
    paths = {"dir": redis.directory, "logfile": tmp_path / "redis.log", "pidfile": tmp_path / "redis.pid"}
    for name, setting in {**paths, "port": redis.port, "daemonize": "no", "appendonly": appendonly}.items():
        text, count = re.subn(f"(?m)^{name} .*", f"{name} {setting}", text)
        assert count == 1, name
    file.write_text(text)
    redis.command, node.command = (lambda: [redis.program, file]), (lambda: [kvorum_binary(), "server", file])
    fill(redis.start(), "redis")
    expected = content(redis, times=False)
    assert redis.stop() == 0
    files = files_of(redis.directory)
    for _ in range(2):
        assert content(node.start(), times=False) == expected
        assert node.stop() == 0
    assert set(files.values()) <= set(files_of(node.directory).values())
    assert ("loaded the append-only files" in paths["logfile"].read_text()) == (appendonly == "yes")


@pytest.mark.peer
@pytest.mark.parametrize("kind", KINDS)
def test_data_goes_through_pipes_and_back(server, kind):
    peer, node = server({"repl-diskless-sync-delay": 0}, kind=kind), server({"shards": 2})
    fill(peer, kind)
    expected, tool = content(peer), peers.program(kind, "redis-cli" if kind == "redis8" else "valkey-cli")
    kvorum("import", "-", "--port", node.port, input=run(tool, "-p", peer.port, "--functions-rdb", "-").stdout)
    assert node.call("FCALL", "answer0", 0) == 42
    # Valkey refuses its own client a copy that has expiring fields.
    wait_until("the peer has ended its background save", lambda: peer.call("SAVE"))
    copy = run(tool, "-p", peer.port, "--rdb", "-").stdout if kind == "redis8" else (peer.directory / "dump.rdb").read_bytes()
    kvorum("import", "-", "--port", node.port, input=copy)
    assert content(node) == expected

    node.call("ACL", "SETUSER", "mover", "on", ">secret", "~*", "+@all", "-@admin", "+sync", "+replconf")
    login = {"KVORUM_USER": "mover", "KVORUM_PASSWORD": "secret"}
    exported = kvorum("export", "-", "--port", node.port, "--format", kind.replace("8", "-7.2"), env=login).stdout
    assert exported[:9] == {"redis8": b"REDIS0014", "valkey": b"VALKEY080"}[kind]
    kvorum("import", "-", "--port", node.port, "--replace", input=exported, env=login)
    back = server(kind=kind, start=False)
    (back.directory / "dump.rdb").write_bytes(exported)
    assert content(back.start()) == expected

    replica = server(kind=kind)
    replica.call("REPLICAOF", node.host, node.port)
    wait_until("the full sync", lambda: b"master_link_status:up" in replica.call("INFO"))
    assert content(replica, times=False) == content(peer, times=False)


@pytest.mark.peer
def test_an_export_loads_in_every_server_that_it_names(server, tmp_path):
    node, file = server(), tmp_path / "out.rdb"
    fill(node, "redis")
    for options, header, kinds in [(["--format", "redis-7.2"], b"REDIS0011", KINDS), ([], b"REDIS0010", ["redis"])]:
        kvorum("export", file, "--force", "--port", node.port, *options)
        assert file.read_bytes()[:9] == header
        for kind in kinds:
            peer = server(kind=kind, start=False)
            (peer.directory / "dump.rdb").write_bytes(file.read_bytes())
            assert content(peer.start(), kind != "redis") == content(node, kind != "redis")
    node.call("SAVE")
    assert (node.directory / "dump.rdb").read_bytes()[:9] == b"REDIS0010"
    node.call("XNACK", "stream0", "group", "FAIL", "IDS", 1, "1-1")
    assert b"--format valkey" in kvorum("export", file, "--force", "--port", node.port).stdout
    valkey = server(kind="valkey", start=False)
    assert b"stream0" in kvorum("export", valkey.directory / "dump.rdb", "--port", node.port, "--format", "valkey", "--accept-data-loss").stderr
    assert valkey.start().call("XAUTOCLAIM", "stream0", "group", "next", 10**9, 0, "JUSTID")[1] == [b"1-1"]


@pytest.mark.peer
@pytest.mark.parametrize("kind", OWN)
def test_payloads_go_both_ways(server, kind):
    peer, node, has_times = server(kind=kind), server(), kind != "redis"
    fill(peer, kind)
    for db in (3, 5):
        with peer.client() as client:
            client.pipeline([("SELECT", db), ("FLUSHDB",)])
    # MIGRATE sends a time to live, which shifts the expiry.
    peer.call("PERSIST", "number0")
    expected, keys = content(peer, has_times), peer.call("KEYS", "*")
    node.call("FUNCTION", "RESTORE", peer.call("FUNCTION", "DUMP"))
    node.call("RESTORE-ASKING", "stream0", 0, peer.call("DUMP", "stream0"))
    assert peer.call("MIGRATE", node.host, node.port, "", 0, 60_000, "REPLACE", "KEYS", *keys) == "OK"
    assert content(node, has_times) == expected
    assert node.call("MIGRATE", peer.host, peer.port, "", 0, 60_000, "KEYS", *keys) == "OK"
    assert (content(peer, has_times), node.call("DBSIZE")) == (expected, 0)


@pytest.mark.peer
def test_arrays_are_named_and_the_other_keys_imported(server):
    peer, node = server(kind="redis8"), server()
    with peer.client() as client:
        client.pipeline([("ARSET", "sparse", 1000, "short", 7, 2.5, "long" * 20), ("ARINSERT", "ring", "a"), ("MSET", *range(40))])
        client.call("SAVE")
    done = run(kvorum_binary(), "import", peer.directory, "--port", node.port, text=True)
    assert done.returncode == 1 and "key sparse in database 0" in done.stdout and "key ring" in done.stdout, done
    assert node.call("DBSIZE") == 20


@pytest.mark.peer
def test_append_only_files_go_into_a_cluster_that_redirects(server, cluster, tmp_path):
    peer = server(FORMATS["aof"], kind="redis8")
    fill(peer, "redis8")
    expected = content(peer, times=False)
    peer.stop()
    nodes = cluster(shards=3, settings={"cluster-routing": "redirect"}).nodes
    kvorum("import", peer.directory, "--port", nodes[0].port)
    assert kvorum("export", tmp_path / "out.rdb", "--port", nodes[0].port, "--format", "kvorum").returncode == 0
    loaded = server()
    kvorum("import", tmp_path / "out.rdb", "--port", loaded.port)
    assert content(loaded, times=False) == expected
    for node in nodes:
        node.call("CONFIG", "SET", "cluster-routing", "proxy")
    assert content(nodes[1], times=False) == expected
