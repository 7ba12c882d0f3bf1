"""kvorum in a directory with Redis's files, and imports of such files."""

import shutil
import subprocess
import time

import pytest
from harness import Client, Disconnected, ReplyError, info, kvorum_binary, wait_until

END = b"\xff" + bytes(8)
LIBRARY = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)"


def rdb(*records):
    """An RDB file without a checksum."""
    return b"REDIS0010" + b"".join(records) + END


def short(text):
    return bytes([len(text)]) + text


def string(key, value=b"v"):
    return b"\x00" + short(key) + short(value)


def select(db):
    return bytes([0xFE, db])


def aux(name, value):
    return b"\xfa" + short(name) + short(value)


def module_value(key):
    return b"\x07" + short(key) + b"\x81" + bytes(8) + b"\x00"


def kvorum(*args):
    done = subprocess.run([kvorum_binary(), *map(str, args)], capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stdout + done.stderr


def refusal(node):
    """Starts a server that must refuse to, and returns what it says."""
    with pytest.raises(RuntimeError, match="ended with 1") as raised:
        node.start()
    return str(raised.value)


def keys_in(file):
    code, output = kvorum("import", "--check", file)
    assert code == 0, output
    return int(output.split()[3])


@pytest.fixture
def beside(server, tmp_path):
    """`beside({name: bytes}, settings)` makes a server, not yet started, in a directory with those files."""

    def make(files, settings=None):
        node = server(settings, directory=tmp_path / "data", start=False)
        for name, content in files.items():
            (node.directory / name).parent.mkdir(exist_ok=True)
            (node.directory / name).write_bytes(content)
        return node

    return make


def test_first_start_loads_the_dump_once(server, engine):
    redis = server({"enable-debug-command": "yes"}, kind="redis")
    with redis.client() as client:
        client.pipeline([("SET", f"key:{number}", f"{number:x}" * 40) for number in range(300)])
        client.pipeline([("SELECT", 3), ("RPUSH", "list", 1, 2), ("HSET", "hash", "f", "v"), ("SADD", "set", "a")])
        client.pipeline([("ZADD", "zset", 1.5, "m"), ("XADD", "stream", "1-1", "f", "v"), ("EXPIRE", "list", 9999)])
        client.pipeline([("FUNCTION", "LOAD", LIBRARY), ("SAVE",)])
        expires_at = client.call("PEXPIRETIME", "list")
    redis.kill()
    node = server({"shards": 2}, engine, directory=redis.directory)
    with node.client() as client:
        assert client.pipeline([("DBSIZE",), ("GET", "key:10"), ("FCALL", "answer", 0)]) == [300, b"a" * 40, 42]
        assert client.pipeline([("SELECT", 3), ("DBSIZE",), ("PEXPIRETIME", "list")]) == ["OK", 5, expires_at]
        assert info(client, "persistence")["rdb_last_load_keys_loaded"] == "305"
        client.call("FLUSHDB")
    node.kill()
    with node.start().client() as client:
        assert client.pipeline([("DBSIZE",), ("SELECT", 3), ("DBSIZE",)]) == [300, "OK", 0]


def test_no_kind_of_save_replaces_a_foreign_file(beside):
    files = {"dump.rdb": rdb(string(b"theirs")), "other.rdb": rdb(string(b"other"))}
    node = beside(files, {"save": "3600 1", "enable-protected-configs": "yes"}).start()
    with node.client() as client:
        client.call("SET", "ours", 1)
        client.call("SAVE")
        assert info(client, "persistence")["rdb_last_save_file"] == "kvorum-dump.rdb"
        assert keys_in(node.directory / "kvorum-dump.rdb") == 2
        client.pipeline([("FLUSHALL",), ("CONFIG", "SET", "dbfilename", "other.rdb", "save", "1 1")])
        client.call("SET", "ours", 2)
        wait_until("a save point", (node.directory / "kvorum-other.rdb").exists)
        client.call("CONFIG", "SET", "dbfilename", "dump.rdb")
    assert node.stop() == 0
    assert {name: (node.directory / name).read_bytes() for name in files} == files
    assert keys_in(node.directory / "kvorum-dump.rdb") == 1

    (node.directory / "dump.rdb").unlink()
    node.start().call("SAVE")
    assert keys_in(node.directory / "dump.rdb") == 1
    assert not (node.directory / "kvorum-dump.rdb").exists()


def test_files_that_arrive_later_are_not_replaced(server):
    node, other = server(), server()
    for each in (node, other):
        each.call("SAVE")
    dump, fallback = node.directory / "dump.rdb", node.directory / "kvorum-dump.rdb"
    shutil.copy(other.directory / "dump.rdb", dump)
    subprocess.run(["redis-cli", "-p", str(node.port), "--rdb", fallback], capture_output=True, timeout=60, check=True)
    before = dump.read_bytes(), fallback.read_bytes()
    node.call("SET", "key", 1)
    with pytest.raises(ReplyError, match="move one away"):
        node.call("SAVE")
    assert (dump.read_bytes(), fallback.read_bytes()) == before
    assert not list(node.directory.glob("temp-*"))


SET = Client.encode(("SET", "later", 1))


@pytest.mark.parametrize(
    ("files", "settings", "words"),
    [
        ({"appendonly.aof": SET}, {}, ["appendonly.aof", "REPLICAOF"]),
        ({"dump.rdb": rdb(), "appendonlydir/appendonly.aof.1.incr.aof": SET}, {}, ["appendonlydir", "kvorum import"]),
        ({"mine.aof": SET}, {"appendfilename": "mine.aof", "appendonly": "no"}, ["mine.aof"]),
        ({"dump.rdb": rdb(aux(b"aof-base", b"1"))}, {}, ["base of an append-only file"]),
        ({"dump.rdb": rdb(string(b"a"), string(b"b"))[:-12]}, {}, ["dump.rdb", "damaged"]),
        ({"dump.rdb": rdb(select(20), string(b"a"))}, {}, ["'databases' to at least 21"]),
        ({"dump.rdb": rdb(module_value(b"one"), module_value(b"two"))}, {}, ["key one", "key two"]),
        ({"dump.rdb": rdb(string(b"a"))}, {"cluster-enabled": "yes"}, ["dump.rdb", "kvorum import"]),
        ({"dump.rdb": rdb(), "kvorum-dump.rdb": rdb()}, {}, ["may be newer"]),
    ],
)
def test_first_start_refuses_what_it_cannot_load(beside, files, settings, words):
    node = beside(files, {"save": "60 1", **settings})
    for _ in range(2):
        node.directory.joinpath("server.log").write_bytes(b"")
        message = refusal(node)
        assert all(word in message for word in words), message
    assert {name: (node.directory / name).read_bytes() for name in files} == files


def test_a_partial_load_is_never_served(beside):
    broken_listpack = b"\x10" + short(b"broken") + short(b"no listpack")
    node = beside({"dump.rdb": rdb(string(b"first"), broken_listpack)})
    assert "key broken in database 0" in refusal(node)
    refusal(node)
    (node.directory / "dump.rdb").write_bytes(rdb(string(b"second")))
    assert node.start().call("KEYS", "*") == [b"second"]


def test_a_used_directory_starts_beside_any_file(server):
    node = server()
    node.call("SET", "ours", 1)
    node.stop()
    (node.directory / "dump.rdb").write_bytes(rdb(string(b"theirs")))
    (node.directory / "appendonly.aof").write_bytes(SET)
    assert node.start().call("KEYS", "*") == [b"ours"]
    assert any("not loaded" in line and "appendonly.aof" in line for line in node.log_tail().splitlines())


def test_save_points_keep_data_without_appendonly(server, engine):
    node = server({"appendonly": "no", "save": "3600 1"}, engine)
    node.call("SET", "stopped", 1)
    assert node.stop() == 0
    node.start().call("CONFIG", "SET", "maxmemory", "1gb")
    node.call("SET", "killed", 1)
    node.kill()
    assert sorted(node.start().call("KEYS", "*")) == [b"killed", b"stopped"]
    assert node.call("CONFIG", "GET", "appendonly") == [b"appendonly", b"no"]


def test_a_cache_starts_empty_until_it_gets_save_points(server):
    node = server({"appendonly": "no"})
    node.call("SET", "key", 1)
    with pytest.raises(Disconnected):
        node.call("SHUTDOWN", "SAVE")
    node.process.wait(60)
    assert node.start().call("DBSIZE") == 0
    node.stop()
    node.settings["save"] = "3600 1"
    assert node.start().call("KEYS", "*") == [b"key"]


def test_a_server_that_loses_its_save_points_starts_empty_and_sets_its_data_aside(server, engine):
    node = server({"appendonly": "no", "save": "3600 1"}, engine)
    node.call("SET", "key", 1)
    node.kill()
    node.settings["save"] = ""
    assert node.start().call("KEYS", "*") == []
    assert "before-cache-1" in node.log_tail()
    earlier = server({}, engine, directory=node.directory / "before-cache-1")
    assert earlier.call("KEYS", "*") == [b"key"]


def test_import_lists_every_key_that_it_leaves_out(server, tmp_path):
    node, file = server(), tmp_path / "in.rdb"
    taken = [b"taken:%d" % number for number in range(30)]
    node.call("MSET", *(word for key in [b"shared", *taken] for word in (key, "ours")))
    expired = b"\xfc" + (1).to_bytes(8, "little") + string(b"expired")
    for records, options, left_out in [
        ([select(20), string(b"shared"), select(1), string(b"fits")], ["--replace"], ["shared in database 20", "databases"]),
        ([module_value(b"vec\n\x1b"), string(b"plain")], [], [r"key vec\n\x1b in database 0"]),
        ([module_value(b"vectors")], ["--check"], ["key vectors"]),
        (map(string, taken), [], [f"key {key.decode()} in" for key in taken]),
        ([b"\x63" + short(b"newer")], [], ["key newer", "rest of the file"]),
        ([expired, select(2), module_value(b"elsewhere")], ["--db", 0], []),
    ]:
        file.write_bytes(rdb(*records))
        code, output = kvorum("import", file, "--port", node.port, *options)
        assert code == (1 if left_out else 0) and all(words in output for words in left_out), output
    with node.client() as client:
        assert client.pipeline([("MGET", "shared", "plain"), ("SELECT", 1), ("KEYS", "*")]) == [[b"ours", b"v"], "OK", [b"fits"]]


def test_no_part_of_an_append_only_file_imports_as_complete(server, tmp_path):
    redis, node = server({"appendonly": "yes"}, kind="redis"), server()
    redis.call("SET", "later", 1)
    redis.stop()
    parts = redis.directory / "appendonlydir"
    shutil.copy(next(parts.glob("*.base.rdb")), tmp_path / "renamed.rdb")
    (tmp_path / "adopted.aof.1.base.rdb").write_bytes(rdb())
    (tmp_path / "preamble.aof").write_bytes(rdb(aux(b"aof-preamble", b"1")) + SET)
    for path in [parts, *parts.iterdir(), *tmp_path.glob("*.rdb"), tmp_path / "preamble.aof"]:
        for options in (["--check"], ["--port", node.port]):
            code, output = kvorum("import", path, *options)
            assert code == 1 and "append-only" in output and "REPLICAOF" in output, (path, output)


def test_the_header_names_the_version_that_the_values_need(server, tmp_path):
    node = server()
    node.call("HSET", "hash", "field", 1)
    for header in (b"REDIS0010", b"REDIS0012"):
        node.call("SAVE")
        assert kvorum("export", tmp_path / "export.rdb", "--force", "--port", node.port)[0] == 0
        for file in (node.directory / "dump.rdb", tmp_path / "export.rdb"):
            assert (file.read_bytes()[:9], keys_in(file)) == (header, 1)
        node.call("HEXPIREAT", "hash", int(time.time()) + 9999, "FIELDS", 1, "field")


def test_a_backup_beside_the_log_is_named_and_loads_in_an_empty_directory(server):
    settings = {"appendonly": "no", "save": "60 1"}
    node = server(settings)
    node.call("SET", "backed-up", 1)
    node.call("SAVE")
    backup = (node.directory / "dump.rdb").read_bytes()
    node.call("FLUSHALL")
    node.stop()
    (node.directory / "dump.rdb").write_bytes(backup)
    assert "dump.rdb is not loaded" in node.start().log_tail()
    fresh = server(settings, start=False)
    (fresh.directory / "dump.rdb").write_bytes(backup)
    assert fresh.start().call("KEYS", "*") == [b"backed-up"]
