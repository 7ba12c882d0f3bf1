"""JSON documents and Bloom filters in imports, exports and backups. The peers have no modules, so the tests build the files."""

import struct
import subprocess

import pytest
import test_redis_replication
from backups import Archive, kvorum
from harness import HOST, ReplyError, wait_until
from test_redis_files import aof, aux, rdb, refusal, short, string
from test_redis_replication import import_until_settled, replication

scripted_master = test_redis_replication.scripted_master

ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
DOCUMENT = b'{"z":[1,2,3],"a":1.5}'
ITEMS = range(300)
FAR_MS = 4_000_000_000_000


def module_value(key, name, version, text):
    module_id = sum(ALPHABET.index(letter) << (58 - 6 * at) for at, letter in enumerate(name)) | version
    return b"\x07" + short(key) + b"\x81" + module_id.to_bytes(8, "big") + b"\x05" + short(text) + b"\x00"


TEXT = module_value(b"doc", "ReJSON-RL", 3, DOCUMENT)
CBOR = module_value(b"cbor", "ReJSON-RL", 4, b"\xa2az\x83\x01\x02\x03aa\xf9\x3e\x00")
MALFORMED = module_value(b"bad", "ReJSON-RL", 3, b"{")
FILTER = module_value(b"seen", "MBbloom--", 4, b"bits")
UNSUPPORTED = [
    (FILTER, "seen", "Bloom filter in Redis's"),
    (module_value(b"seen", "bloomfltr", 1, b"bits"), "seen", "Bloom filter in Valkey's"),
    (MALFORMED, "bad", "JSON document"),
]


def fill(node):
    node.call("JSON.SET", "doc", "$", DOCUMENT)
    node.call("BF.MADD", "seen", *ITEMS)
    node.call("PEXPIREAT", "seen", FAR_MS)
    return node


def assert_filled(node):
    assert node.call("JSON.GET", "doc") == DOCUMENT
    assert all(node.call("BF.MEXISTS", "seen", *ITEMS))
    assert node.call("PEXPIRETIME", "seen") == FAR_MS


@pytest.mark.parametrize(("value", "key", "cause"), UNSUPPORTED, ids=["redis", "valkey", "malformed"])
def test_documents_arrive_and_other_values_are_named(server, scripted_master, tmp_path, value, key, cause):
    node, file = server(), tmp_path / "old" / "dump.rdb"
    file.parent.mkdir()
    file.write_bytes(rdb(TEXT, value, CBOR))
    for message in (
        kvorum("import", file, "--check", code=1),
        kvorum("import", file, "--port", node.port, code=1),
        refusal(server(directory=file.parent, start=False)),
        import_until_settled(server(), scripted_master(file.read_bytes(), []))["import_problem"],
    ):
        assert f" {key} " in message and cause in message, message
    assert node.call("JSON.MGET", "doc", "cbor", key, ".") == [DOCUMENT, DOCUMENT, None]


def test_later_commands_do_not_revive_a_skipped_key(server, tmp_path):
    node, file = server(), tmp_path / "appendonly.aof"
    adds = aof("BF.ADD seen x", "RENAME seen new", "BF.MADD new y", ["EVAL", "redis.call('BF.ADD', 'seen', 1)", 0])
    file.write_bytes(rdb(TEXT, FILTER, MALFORMED) + adds + aof("JSON.MERGE bad $ {}", "JSON.DEL doc $.z"))
    output = kvorum("import", file, "--port", node.port, code=1)
    assert "BF.ADD seen" in output and "BF.MADD new" in output and "JSON.MERGE bad" in output
    assert node.call("KEYS", "*") == [b"doc"]
    assert node.call("JSON.GET", "doc") == b'{"a":1.5}'


@pytest.mark.parametrize(("writer", "code", "left"), [(b"redis-ver", 0, b"[2,3]"), (b"valkey-ver", 1, b"[1,2,3]")])
def test_commands_mean_what_they_meant_to_their_writer(server, tmp_path, writer, code, left):
    node, file = server(), tmp_path / "appendonly.aof"
    replaced = aof("JSON.SET new $ 1", f"PEXPIREAT new {FAR_MS}", "JSON.SET new . 2")
    file.write_bytes(rdb(aux(writer, b"9"), TEXT) + replaced + aof("JSON.ARRTRIM doc .z -2 5", "JSON.CLEAR doc .a"))
    kvorum("import", file, "--port", node.port, code=code)
    assert node.call("JSON.GET", "doc", ".z") == left
    assert node.call("PEXPIRETIME", "new") == (FAR_MS if writer == b"redis-ver" else -1)


def test_valkey_keeps_an_emptied_document_and_its_other_paths_are_reported(server, tmp_path):
    node, file = server(), tmp_path / "appendonly.aof"
    edits = aof("JSON.SET doc $.*.new 1", "JSON.DEL doc $.z[?(@.x!=1)]", "JSON.MSET doc .a 1 doc $a 9")
    edits += aof(f"PEXPIREAT doc {FAR_MS}", "JSON.DEL doc $.z", "JSON.FORGET doc a")
    file.write_bytes(rdb(aux(b"valkey-ver", b"9"), TEXT) + edits)
    assert kvorum("import", file, "--port", node.port, code=1).count("evaluate this path differently") == 3
    assert (node.call("JSON.GET", "doc"), node.call("PEXPIRETIME", "doc")) == (b"{}", FAR_MS)


def test_live_import_divides_json_mset_and_stops_at_a_filter(server, scripted_master):
    node = server({"shards": 4})
    mset = ["JSON.MSET", "a", "$", 1, "b", "$", 2, "doc", "$.a", 3, "a", "$", 4]
    assert import_until_settled(node, scripted_master(rdb(TEXT), [mset]))["import_state"] == "level"
    assert [node.call("JSON.GET", key) for key in ("a", "b", "doc")] == [b"4", b"2", b'{"z":[1,2,3],"a":3}']

    node = server()
    status = import_until_settled(node, scripted_master(rdb(string(b"a")), [["BF.ADD", "seen", 1]]))
    assert status["import_state"] == "stopped" and " seen " in status["import_problem"]
    assert node.call("EXISTS", "seen") == 0


def test_exports_for_peers_list_the_filters_that_they_lack(server, tmp_path):
    node = fill(server())
    for name in ("redis", "redis-7.2", "valkey"):
        output = kvorum("export", tmp_path / name, "--format", name, "--port", node.port, "--accept-data-loss")
        assert "skipped key seen in database 0" in output and "JSON module" in output
        assert (tmp_path / name).read_bytes()[:-8].endswith(b"\xfe\x00" + TEXT + b"\xff")


def test_files_and_migrate_carry_both_types_to_kvorum(server, engine, tmp_path):
    source, target = fill(server({"shards": 2}, engine)), server(None, engine)
    kvorum("export", tmp_path / "export.rdb", "--format", "kvorum", "--port", source.port)
    subprocess.run(["redis-cli", "-p", str(source.port), "--rdb", tmp_path / "sync.rdb"], check=True, timeout=60)
    source.call("SAVE")
    wait_until("the warning", lambda: "only kvorum can load" in source.log_path.read_text())
    for file in (tmp_path / "export.rdb", tmp_path / "sync.rdb", source.directory / "dump.rdb"):
        kvorum("import", file, "--port", target.port)
        assert_filled(target)
        target.call("FLUSHALL")
    payloads = {key: source.call("DUMP", key) for key in ("doc", "seen")}
    source.call("MIGRATE", HOST, target.port, "", 0, 30_000, "KEYS", *payloads)
    assert {key: target.call("DUMP", key) for key in payloads} == payloads


@pytest.mark.peer
def test_a_redis_replica_follows_without_the_filters(server):
    master = server({"shards": 4, "cross-shard-max-ms": 30_000, "accept-data-loss": "yes"})
    replica = server({"propagation-error-behavior": "panic"}, kind="redis8")
    master.call("BF.ADD", "seen", 1)
    with pytest.raises(ReplyError, match="Bad data format"):
        master.call("MIGRATE", HOST, replica.port, "seen", 0, 30_000)
    master.call("MSET", "{seen}copy", 1, "{seen}renamed", 1, "restored", 1, "a", 1, "b", 1)
    replica.call("REPLICAOF", HOST, master.port)
    wait_until("the copy", lambda: replication(replica)["master_link_status"] == "up")
    assert replication(master)["slave0"].endswith(",skipped_keys=1")
    master.call("BF.ADD", "new", 1)
    master.call("MOVE", "new", 1)
    master.call("RESTORE", "restored", 0, master.call("DUMP", "seen"), "REPLACE")
    master.call("COPY", "seen", "{seen}copy", "REPLACE")
    master.call("COPY", "seen", "a", "REPLACE")
    master.call("RENAME", "a", "b")
    master.call("RENAME", "seen", "{seen}renamed")
    master.call("SET", "last", 1)
    wait_until("the stream", lambda: replica.call("KEYS", "*") == [b"last"])
    wait_until("all shards have counted", lambda: replication(master)["slave0"].endswith(",skipped_keys=8"))
    wait_until("the warning", lambda: "does not get key new in database 1" in master.log_path.read_text())


def test_replicas_get_whole_documents_unless_an_edit_is_plain(server):
    master = fill(server({"repl-ping-replica-period": 3600}))
    with master.client() as replica, replica.socket.makefile("rb") as stream:
        replica.send(replica.encode(["SYNC"]))
        stream.read(int(next(line for line in stream if line.startswith(b"$"))[1:]))
        for command, effect in [
            ("JSON.SET doc $.z[0] 7", b"JSON.SET"),
            ("JSON.ARRAPPEND doc $['z'] 8", b"JSON.ARRAPPEND"),
            ("JSON.NUMINCRBY doc $.z[0] 0.2", b"JSON.SET"),
            ("JSON.ARRPOP doc $.z x", b"JSON.SET"),
            ("JSON.MERGE doc $.a 2", b"JSON.SET"),
            ("JSON.MERGE doc $ {}", b"RESTORE"),
            ("JSON.DEL doc $..a", b"RESTORE"),
            ("JSON.DEL doc $.z", b"DEL"),
        ]:
            master.call(*command.split())
            assert next(it for it in iter(replica.read, None) if it[0] != b"SELECT")[:2] == [effect, b"doc"]


def test_backups_restore_both_types_at_any_size(server, cluster, tmp_path):
    archive = Archive(tmp_path)
    source = fill(server(archive.settings))
    source.call("JSON.SET", "long", "$", f'"{"x" * 1_500_000}"')
    source.call("BF.INSERT", "large", "CAPACITY", 600_000, "ERROR", 1e-9, "ITEMS", *range(15_000))
    large = source.call("DUMP", "large")
    assert len(large) > 1 << 20
    archive.mark(source, "filled")

    target = cluster(nodes=1, shards=2, replicas=1, settings={"proto-max-bulk-len": "1mb"}).nodes[0]
    assert "only kvorum" not in archive.restore(target, "--keep-settings")
    file = tmp_path / "loaded" / "dump.rdb"
    file.parent.mkdir()
    assert "only kvorum can load" in kvorum("restore", archive.url, "--rdb", file, "--work-dir", archive.work_dir)
    for node in (target, server(directory=file.parent)):
        assert_filled(node)
        assert node.call("JSON.STRLEN", "long") == 1_500_000
        assert node.call("DUMP", "large") == large


def test_filters_travel_from_and_to_valkey(server, engine, scripted_master, tmp_path):
    """Valkey replicates the creation of a filter with its seed, and other writes as they were sent."""
    reserve = ["BF.INSERT", "seen", "CAPACITY", 100, "ERROR", 0.01, "TIGHTENING", 0.5, "SEED", "a" * 16 + "b" * 16, "EXPANSION", 2]
    adds = [["BF.ADD", "seen", 0], ["BF.INSERT", "seen", "VALIDATESCALETO", 9, "items", 1], ["BF.MADD", "seen", *ITEMS[2:]]]
    live, loaded, preamble = server(None, engine), server(None, engine), rdb(aux(b"valkey-ver", b"9"))
    assert import_until_settled(live, scripted_master(preamble, [reserve, *adds]))["import_state"] == "level"
    live.call("REPLICAOF", "NO", "ONE")
    assert all(live.call("BF.MEXISTS", "seen", *ITEMS)) and sum(live.call("BF.MEXISTS", "seen", *range(1000, 2000))) < 40
    payload = live.call("DUMP", "seen")
    rates = b"".join(b"\x04" + struct.pack("<d", rate) for rate in (0.01, 0.5))
    assert payload.startswith(bytes.fromhex("0781 6e5a2899f96dac01 0202 0202") + rates + bytes.fromhex("0201 024064 05"))

    (tmp_path / "appendonly.aof").write_bytes(preamble + aof(reserve, *adds, "BF.ADD skipped 1"))
    assert "skipped" in kvorum("import", tmp_path / "appendonly.aof", "--port", loaded.port, code=1)
    assert (loaded.call("DUMP", "seen"), loaded.call("DEL", "seen", "skipped")) == (payload, 1)

    kvorum("export", tmp_path / "redis.rdb", "--format", "redis", "--port", live.port, code=1)
    assert "Bloom" in kvorum("export", tmp_path / "valkey.rdb", "--format", "valkey", "--port", live.port)
    kvorum("import", tmp_path / "valkey.rdb", "--port", loaded.port)
    loaded.stop()
    assert loaded.start().call("DUMP", "seen") == payload


def test_an_import_reports_the_items_that_exceed_a_filters_limit(server, tmp_path):
    insert = f"BF.INSERT seen CAPACITY 1 ERROR 1e-9 TIGHTENING 1e-200 SEED {'a' * 31}b EXPANSION 1 ITEMS 1 2 3"
    (tmp_path / "appendonly.aof").write_bytes(rdb(aux(b"valkey-ver", b"9")) + aof(insert))
    assert "is limited to" in kvorum("import", tmp_path / "appendonly.aof", "--port", server().port, code=1)
