"""A copy or an export leaves its source intact, and is either complete or says that it is not."""

import os
import socketserver
import sys
import threading
from contextlib import ExitStack, suppress

import pytest
from backups import contents, kvorum
from harness import HOST, ROOT, Disconnected, ReplyError, free_port, info, wait_until
from peers import Unavailable

sys.path.append(str(ROOT / "benches"))

from compare.contenders import Kvrocks

READER = "~app:* +@read +@connection +function|dump"
SYNC_AT_ONCE = {"repl-diskless-sync-delay": 0}


def field(node, name):
    with node.client() as client:
        return info(client)[name]


def write(node, commands):
    with node.client() as client:
        client.pipeline(list(commands))


def sessions(count, size=8):
    return (("SET", f"app:{size}:{number}", os.urandom(size), "EX", 9000) for number in range(count))


def url_for(node, rules="~* +@all"):
    node.call("ACL", "SETUSER", "copier", "reset", "on", ">secret", *rules.split())
    return f"redis://copier:secret@{node.address}"


def leave_free(node, free_bytes):
    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    node.call("CONFIG", "SET", "maxmemory", int(field(node, "used_memory")) + free_bytes)


def copy(url, target, *options, code=0):
    return kvorum("import", url, "--node", target.address, *options, code=code)


def encode(reply):
    if isinstance(reply, list):
        return b"*%d\r\n" % len(reply) + b"".join(map(encode, reply))
    if isinstance(reply, bytes):
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    return b"$-1\r\n" if reply is None else f"{ {int: ':', str: '+', ReplyError: '-'}[type(reply)] }{reply}\r\n".encode()


@pytest.fixture
def proxy():
    """`proxy(node, command, change)` is the URL of a port that passes the replies to one command through `change`."""

    def make(node, command, change):
        class Handler(socketserver.StreamRequestHandler):
            disable_nagle_algorithm = True

            def handle(self):
                with node.client() as client, suppress(OSError, Disconnected):
                    for header in self.rfile:
                        args = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(header[1:]))]
                        reply = client.pipeline([args])[0]
                        self.wfile.write(encode(change(reply) if args[0] == command else reply))

        listener = stack.enter_context(socketserver.ThreadingTCPServer((HOST, 0), Handler))
        threading.Thread(target=listener.serve_forever, args=(0.01,)).start()
        stack.callback(listener.shutdown)
        return f"redis://{HOST}:{listener.server_address[1]}"

    with ExitStack() as stack:
        yield make


@pytest.mark.peer
@pytest.mark.parametrize("rules", ["~* +@all", READER, f"{READER} +info -memory", f"{READER} -memory -strlen"])
@pytest.mark.parametrize("kind", ["redis8", "valkey"])
def test_a_nearly_full_source_evicts_nothing(server, kind, rules):
    source, target = server(kind=kind), server()
    write(source, [*sessions(600), *sessions(12, 150_000), *sessions(1, 1_000_000), ("SELECT", 9), *sessions(3)])
    # A sample of these lists would miss their last elements.
    write(source, [("RPUSH", f"app:list:{n}", *[bytes(5000)] * 6, os.urandom(100_000)) for n in range(8)])
    url, expected = url_for(source, rules), contents(source)
    leave_free(source, 600_000)
    assert f"{len(expected)} keys" in copy(url, target, "--check")
    assert "equal" in copy(url, target)
    assert field(source, "evicted_keys") == "0"
    assert contents(target) == expected


@pytest.mark.peer
def test_an_export_of_long_names_and_values_evicts_nothing(server, tmp_path):
    source, target = server(SYNC_AT_ONCE, kind="redis8"), server()
    write(source, [("SET", os.urandom(3000), os.urandom(6000)) for _ in range(300)] + [("SELECT", 1), *sessions(8, 150_000)])
    expected = contents(source)
    leave_free(source, 600_000)
    kvorum("export", tmp_path / "all.rdb", "--node", source.address)
    assert field(source, "evicted_keys") == "0"
    copy(tmp_path / "all.rdb", target)
    assert contents(target) == expected


@pytest.mark.peer
def test_a_value_above_the_free_memory_is_never_dumped(server):
    source, target = server(kind="redis8"), server()
    write(source, sessions(1, 1_000_000))
    write(source, [("SELECT", 1), ("RPUSH", "queue", os.urandom(1_000_000))])
    url, expected = url_for(source), contents(source)
    leave_free(source, 600_000)
    copy(f"{url}/0", target)
    said = copy(f"{url}/1", target, code=1)
    assert "key queue" in said and "noeviction" in said
    assert "send key queue; give the user +info" in copy(url_for(source, "~* +@read +select"), target, "--check", code=1)
    url_for(source)
    assert b"cmdstat_dump" not in source.call("INFO", "commandstats") and field(source, "evicted_keys") == "0"
    source.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
    copy(f"{url}/1", target)
    assert contents(target) == expected


@pytest.mark.peer
@pytest.mark.parametrize(("rule", "cause"), [("+info", "has evicted"), ("-info", "may be evicting")])
def test_a_copy_fails_if_the_source_evicts_meanwhile(server, proxy, rule, cause):
    source = server(kind="redis8")
    write(source, sessions(20))

    def evict(reply):
        leave_free(source, -500_000)
        leave_free(source, 5_000_000)
        return reply

    address = proxy(source, b"FUNCTION", evict).removeprefix("redis://")
    assert cause in copy(url_for(source, f"~* +@all {rule}").replace(source.address, address), server(), code=1)


@pytest.mark.peer
def test_keys_that_scan_omits_are_noticed(server, proxy):
    source = server(kind="redis8")
    write(source, sessions(20))
    url = proxy(source, b"SCAN", lambda reply: [reply[0], [key for key in reply[1] if key != b"app:8:7"]])
    said = copy(url, server(), code=1)
    assert "counts 20 keys in database 0, but SCAN listed 19" in said and "equal" not in said


def test_a_failure_to_list_indexes_is_not_an_empty_list(server, proxy):
    source, target = server(), server()
    write(source, [*sessions(3), ("FT.CREATE", "docs", "SCHEMA", "topic", "TAG")])
    url = proxy(source, b"FT._LIST", lambda _: ReplyError("ERR timeout"))
    assert "cannot list the search indexes" in copy(url, target, code=1)
    assert contents(target) == contents(source)


@pytest.mark.peer
@pytest.mark.parametrize("state", ["primary", "paused", "replica"])
def test_expired_keys_that_are_still_counted_are_not_missed(server, state):
    source = primary = server(SYNC_AT_ONCE | {"enable-debug-command": "yes"}, kind="redis8")
    write(primary, [("DEBUG", "SET-ACTIVE-EXPIRE", 0), *sessions(5), ("SET", "brief", 1, "PX", 1)])
    if state == "paused":
        primary.call("CLIENT", "PAUSE", 600_000, "WRITE")
    if state == "replica":
        source = server(kind="redis8")
        source.call("REPLICAOF", HOST, primary.port)
        wait_until("the replica is in sync", lambda: field(source, "master_link_status") == "up")
    target = server()
    assert source.call("DBSIZE") == 6
    assert "compared 5 keys" in copy(f"redis://{source.address}", target)
    if state == "replica":
        primary.kill()
        wait_until("the link is down", lambda: field(source, "master_link_status") == "down")
        assert "copy from the primary" in copy(f"redis://{source.address}", target, "--replace", code=1)


@pytest.fixture
def primaries(server):
    """A Redis Cluster of two primaries, with 200 keys."""
    nodes = [server(SYNC_AT_ONCE | {"cluster-enabled": "yes", "cluster-port": free_port()}, kind="redis8") for _ in range(2)]
    for number, node in enumerate(nodes):
        node.call("CLUSTER", "ADDSLOTSRANGE", 8192 * number, 8192 * number + 8191)
    nodes[0].call("CLUSTER", "MEET", HOST, nodes[1].port, nodes[1].settings["cluster-port"])
    for node in nodes:
        wait_until("it is a cluster", lambda node=node: b"cluster_state:ok" in node.call("CLUSTER", "INFO"))
        write(node, sessions(200, 10_000))
    return nodes


@pytest.mark.peer
def test_a_restricted_user_copies_all_of_a_full_cluster_or_nothing(server, primaries, tmp_path):
    (first, second), target = primaries, server()
    expected, users = contents(first) | contents(second), ("~app:* +@all", f"{READER} +cluster|slots")

    def url(rules):
        url_for(second, rules)
        return url_for(first, rules)

    for node in primaries:
        leave_free(node, 700_000)
    assert "+cluster|slots" in copy(url(READER), target, code=1) and target.call("DBSIZE") == 0
    assert "only its own keys" in kvorum("export", tmp_path / "part.rdb", "--node", first.address, code=1)
    for rules in users:
        target.call("FLUSHALL")
        assert f"{second.address} has {second.call('DBSIZE')} keys" in copy(url(rules), target)
        assert contents(target) == expected
    second.call("CLUSTER", "SETSLOT", 9000, "MIGRATING", first.call("CLUSTER", "MYID"))
    for rules in users:
        assert "migrating slots" in copy(url(rules), target, "--replace", code=1)
    assert [field(node, "evicted_keys") for node in primaries] == ["0", "0"]


def test_a_restricted_user_reads_a_kvorum_cluster_through_the_main_port(server, cluster):
    made, target = cluster(shards=3), server()
    made.wait_leaders_at_home()
    source = made.nodes[0]
    write(source, [*sessions(60), ("SELECT", 3), *sessions(2)])
    target.call("SET", "own", 1)
    assert "the target has 1 more keys" in copy(url_for(source, f"{READER} +ft._list"), target)
    assert target.call("DEL", "own") == 1 and contents(target) == contents(source)


@pytest.mark.peer
def test_a_copy_from_kvrocks_does_not_depend_on_its_last_count(server, servers, tmp_path):
    try:
        servers.append(source := Kvrocks("kvrocks", tmp_path / "kvrocks"))
    except Unavailable as error:
        pytest.skip(str(error))
    write(source.start(), [*sessions(50), ("HSET", "hash", "a", 1), ("RPUSH", "list", 1, "b"), ("ZADD", "zset", 0.5, "a")])
    target = server()
    for number, path in enumerate(("/0", "")):
        source.call("DEL", f"app:8:{number}")
        target.call("FLUSHALL")
        copy(f"redis://{source.address}{path}", target)
        assert contents(target) == contents(source, databases=1)


@pytest.mark.peer
def test_a_live_import_keeps_its_keys_until_all_new_files_are_complete(server, primaries):
    (quick, slow), target = primaries, server()
    target.call("REPLICAOF", HOST, quick.port)
    wait_until("the import is level", lambda: field(target, "import_state") == "level")
    before = contents(target)
    # This file would take minutes.
    slow.call("CONFIG", "SET", "rdb-key-save-delay", 2_000_000)
    quick.call("FLUSHALL")
    wait_until("both send again", lambda: all(int(field(node, "sync_full")) >= 2 for node in primaries))
    wait_until("one file is sent", lambda: b"state=online" in quick.call("INFO", "replication"))
    wait_until("the other has begun", lambda: field(slow, "rdb_bgsave_in_progress") == "1")
    with suppress(Disconnected):
        slow.call("SHUTDOWN", "NOSAVE", "NOW")
    wait_until("the loss is noticed", lambda: "cannot be reached" in field(target, "import_problem"))
    target.call("REPLICAOF", "NO", "ONE", "FORCE")
    assert len(before) == 200 and contents(target) == before


def test_search_indexes_come_from_valkey(server, proxy):
    source, target = server(), server()
    source.call("FT.CREATE", "docs", "SCHEMA", "unused", "TAG")
    source.call("HSET", "doc:1", "topic", "Billing;Tax", "body", "running", "v", "aaaabbbb")
    algorithm = ["name", "HNSW", "m", 16, "ef_construction", 200, "ef_runtime", 10]
    vector = ["capacity", 10240, "dimensions", 2, "distance_metric", "COSINE", "size", "1", "data_type", "FLOAT32", "algorithm", algorithm]
    fields = {
        "topic": ["TAG", "SEPARATOR", ";", "CASESENSITIVE", "1", "size", "1", "sortable", "1"],
        "body": ["TEXT", "WITH_SUFFIX_TRIE", "0", "NO_STEM", "1"],
        "v": ["VECTOR", "index", vector],
    }
    attributes = [["identifier", name, "attribute", name, "user_indexed_memory", 8, "type", *rest] for name, rest in fields.items()]
    described = ["index_name", "docs", "index_definition", ["key_type", "HASH", "prefixes", ["doc:"]], "attributes", attributes]
    copy(proxy(source, b"FT.INFO", lambda _: described), target)
    queries = {"@topic:{Tax}": 1, "@topic:{tax}": 0, "running": 1, "run": 0, "*=>[KNN 1 @v $v]": 1}
    for query, count in queries.items():
        assert target.call("FT.SEARCH", "docs", query, "PARAMS", 2, "v", "aaaabbbb", "DIALECT", 2)[0] == count, query


def test_aliases_that_cannot_be_listed_are_named(server, proxy):
    source = server()
    source.call("FT.CREATE", "docs", "SCHEMA", "topic", "TAG")
    url = proxy(source, b"FT.ALIASLIST", lambda _: ReplyError("ERR unknown command 'FT.ALIASLIST'"))
    assert "cannot list the aliases" in copy(url, server(), code=1)
