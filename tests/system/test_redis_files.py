"""kvorum in a directory with Redis's files, and imports of such files."""

import gzip
import hashlib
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


@pytest.mark.peer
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


def test_no_kind_of_save_destroys_a_foreign_file(beside):
    original, other = rdb(string(b"theirs")), rdb(string(b"other"))
    node = beside({"dump.rdb": original, "other.rdb": other}, {"save": "3600 1", "enable-protected-configs": "yes"}).start()
    with node.client() as client:
        client.call("SET", "ours", 1)
        client.call("SAVE")
        assert keys_in(node.directory / "dump.rdb") == 2
        client.pipeline([("FLUSHALL",), ("CONFIG", "SET", "dbfilename", "other.rdb", "save", "1 1")])
        client.call("SET", "ours", 2)
        wait_until("a save point", lambda: info(client, "persistence")["rdb_last_bgsave_status"] == "err")
        assert info(client, "persistence")["rdb_last_save_file"] == "kvorum-other.rdb"
        client.call("CONFIG", "SET", "dbfilename", "dump.rdb", "save", "3600 1")
    assert node.stop() == 0
    assert [(node.directory / name).read_bytes() for name in ("dump.rdb.kept-1", "other.rdb")] == [original, other]
    assert keys_in(node.directory / "dump.rdb") == 1
    assert sorted(path.name for path in node.directory.glob("*dump.rdb*")) == ["dump.rdb", "dump.rdb.kept-1"]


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


def aof(*lines):
    return b"".join(Client.encode(line.split() if isinstance(line, str) else line) for line in lines)


def listing(*kinds):
    """A manifest of incremental files."""
    return "".join(f"file appendonly.aof.{n}.incr.aof seq {n} type {kind}\r\n" for n, kind in enumerate(kinds, 1)).encode()


SET = aof("SET later 1")
MANIFEST, INCR = "appendonlydir/appendonly.aof.manifest", "appendonlydir/appendonly.aof.1.incr.aof"


@pytest.mark.parametrize(
    ("files", "settings", "words"),
    [
        ({"dump.rdb": rdb(), INCR: SET}, {}, ["appendonlydir", "no manifest", "kvorum import"]),
        ({MANIFEST: listing("i", "i"), INCR: SET}, {}, ["appendonly.aof.2.incr.aof", "No such file"]),
        ({MANIFEST: listing("i", "i"), INCR: SET[:-1], INCR.replace("1", "2"): SET}, {}, ["1.incr.aof", "ends in the middle"]),
        ({MANIFEST: b"file ../dump.rdb seq 1 type b\n"}, {}, ["line 1", "not a path"]),
        ({"mine.aof": SET + SET[:-1]}, {"appendfilename": "mine.aof", "aof-load-truncated": "no"}, ["mine.aof", f"byte {len(SET)}"]),
        ({"appendonly.aof": SET + bytes(9)}, {}, [f"damaged at byte {len(SET)}"]),
        ({"appendonly.aof": SET + aof("TS.ADD series 1 1")}, {}, ["TS.ADD series in database 0"]),
        ({"appendonly.aof": SET + aof("BF.ADD seen 1")}, {}, ["BF.ADD seen in database 0", "Bloom filters"]),
        ({"appendonly.aof": aof("SELECT 20") + SET}, {}, ["'databases' to at least 21"]),
        ({"appendonly.aof": SET}, {"cluster-enabled": "yes"}, ["appendonly.aof", "kvorum import"]),
        ({"dump.rdb": rdb(), "appendonly.aof": SET}, {}, ["dump.rdb", "appendonly.aof", "--appendonly no"]),
        ({MANIFEST: listing("i"), INCR: SET}, {"appendonly": "no"}, ["would start empty", "--appendonly yes"]),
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


def test_save_points_keep_data_without_appendonly(server, engine):
    node = server({"appendonly": "no"}, engine)
    node.call("SET", "stopped", 1)
    assert node.stop() == 0
    node.start().call("CONFIG", "SET", "maxmemory", "1gb")
    node.call("SET", "killed", 1)
    node.kill()
    assert sorted(node.start().call("KEYS", "*")) == [b"killed", b"stopped"]
    assert node.call("CONFIG", "GET", "appendonly") == [b"appendonly", b"no"]


def test_a_cache_starts_from_its_last_save(server):
    node = server({"appendonly": "no", "save": ""})
    node.call("SET", "unsaved", 1)
    node.stop()
    node.start().call("SET", "key", 1)
    with pytest.raises(Disconnected):
        node.call("SHUTDOWN", "SAVE")
    node.process.wait(60)
    assert node.start().call("KEYS", "*") == [b"key"]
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
    node = server()
    parts = {"renamed.rdb": rdb(aux(b"aof-base", b"1")), "adopted.aof.1.base.rdb": rdb(), "a.aof.1.incr.aof": SET}
    for name, content in parts.items():
        (tmp_path / name).write_bytes(content)
        for options in (["--check"], ["--port", node.port]):
            code, output = kvorum("import", tmp_path / name, *options)
            assert code == 1 and "only one of several append-only files" in output, (name, output)


@pytest.mark.parametrize(
    ("files", "appendonly", "keys", "logged"),
    [
        ({"appendonly.aof": SET}, "yes", [b"later"], "not loaded"),
        ({"appendonly.aof": SET}, "no", [b"dump"], "because 'appendonly' is no"),
        ({"appendonly.aof": b""}, "yes", [], "not loaded"),
        ({"appendonly.aof": rdb(string(b"first")) + SET + aof("MULTI", "DEL first")}, "yes", [b"first", b"later"], "truncated"),
        ({"appendonly.aof": aof("SET old 1"), MANIFEST: listing("i"), INCR: b"#TS:1\r\n" + SET}, "yes", [b"later"], "not loaded"),
        ({MANIFEST: listing("h", "i"), INCR: SET, INCR.replace("1", "2"): aof("SET new 1")}, "yes", [b"new"], "loaded the"),
        ({"appendonly.aof": SET, MANIFEST: b"file appendonly.aof seq 1 type b\n"}, "yes", [b"later"], "loaded the"),
    ],
)
def test_first_start_chooses_as_redis_does(beside, files, appendonly, keys, logged):
    files = {"dump.rdb": rdb(string(b"dump")), **files}
    node = beside(files, {"appendonly": appendonly, "save": "60 1"}).start()
    assert sorted(node.call("KEYS", "*")) == keys
    assert logged in node.log_tail()
    assert {name: (node.directory / name).read_bytes() for name in files} == files


def test_nothing_expires_in_the_middle_of_a_replay(beside):
    script = "redis.call('INCR', KEYS[1]) redis.call('SET', 'undeclared', 1, 'EX', 500)"
    log = b"\xfc" + (1000).to_bytes(8, "little") + string(b"base", b"5")
    log = rdb(aux(b"lua", b"return redis.call('INCR', 'base')"), log) + aof(
        "SET kept 1 PXAT 1000", "INCR kept", "PERSIST kept", "SET gone 1 PXAT 1000", "INCR gone",
        "SET extended 1 PXAT 1000", ("EVAL", script, 1, "extended"), "EXPIRE extended 500",
        ("EVALSHA", hashlib.sha1(b"return redis.call('INCR', 'base')").hexdigest(), 0), "PERSIST base",
        "HSETEX hash PXAT 1000 FIELDS 2 kept 1 gone 1", "HINCRBY hash kept 1", "HPERSIST hash FIELDS 1 kept",
        "XADD log 1-1 a 1", "PEXPIREAT log 1000", "XADD log 2-1 a 1", "PERSIST log",
        "XADD gone-log 1-1 a 1", "PEXPIREAT gone-log 1000", "XADD gone-log 2-1 a 1", "LPUSH kept wrong",
    )  # fmt: skip
    node = beside({"appendonly.aof": log}, {"shards": 3}).start()
    with node.client() as client:
        assert client.call("MGET", "kept", "gone", "extended", "base") == [b"2", None, b"2", b"6"]
        assert client.pipeline([("HGETALL", "hash"), ("XLEN", "log"), ("DBSIZE",)]) == [[b"kept", b"2"], 2, 6]
        assert all(400 < client.call("TTL", key) <= 500 for key in ("extended", "undeclared"))
    assert "LPUSH kept in database 0" in node.log_tail()


def test_renamed_commands_are_replayed(beside):
    node = beside({"appendonly.aof": aof("SET a 1", "hidden a", "INCR a")})
    command = [*node.command(), "--rename-command", "INCR", "hidden"]
    node.command = lambda: command
    assert node.start().call("GET", "a") == b"3"


def test_a_replayed_script_calls_commands_by_their_new_names(beside):
    script = "redis.call('hidden', 'a'); redis.pcall('incr', 'b')"
    node = beside({"appendonly.aof": aof(("EVAL", script, 0))})
    command = [*node.command(), "--rename-command", "INCR", "hidden"]
    node.command = lambda: command
    assert node.start().call("MGET", "a", "b") == [b"1", None]


def test_a_loading_server_knows_commands_by_their_new_names(beside):
    node = beside({"appendonly.aof": aof(("EVAL", "while true do end", 0))})
    command = [*node.command(), "--rename-command", "INFO", "hidden"]
    node.command = lambda: command
    node.launch()
    wait_until("INFO under its new name", lambda: b"loading:1" in node.call("hidden"))
    # While kvorum's own log is read, other names get LOADING.
    wait_until("the replay", lambda: "loading append-only files" in node.log_tail())
    wait_until("clients are admitted", lambda: node.call("SELECT", 0))
    with pytest.raises(ReplyError, match="unknown command"):
        node.call("INFO")
    node.kill()


def test_import_replays_renamed_commands(tmp_path):
    file = tmp_path / "appendonly.aof"
    file.write_bytes(aof("hidden a", "put b 1"))
    code, output = kvorum("import", "--check", file)
    assert code == 1 and "--rename-command NAME NEW" in output, output
    code, output = kvorum("import", "--check", "--rename-command", "INCR", "hidden", "--rename-command", "set", "put", file)
    assert code == 0 and "2 keys" in output, output


def test_import_does_not_guess_between_a_dump_and_a_log(beside):
    directory = beside({"dump.rdb": rdb(string(b"dump")), MANIFEST: listing("i"), INCR: SET}).directory
    code, output = kvorum("import", "--check", directory)
    assert code == 1 and "dump.rdb" in output and MANIFEST in output, output
    assert kvorum("import", "--check", directory / "appendonlydir")[0] == 0


def test_a_killed_replay_shows_progress_and_starts_over(beside):
    node = beside({"appendonly.aof": aof("INCR count") * 600 + aof(("EVAL", "while true do end", 0))})
    node.launch()
    wait_until("progress", lambda: b"loading_loaded_perc:4" in node.call("INFO"))
    node.kill()
    (node.directory / "appendonly.aof").write_bytes(aof("INCR count") * 600)
    for _ in range(2):
        assert node.start().call("GET", "count") == b"600"
        node.kill()


def test_an_imported_log_touches_only_its_own_keys(server, tmp_path):
    node, file = server({"shards": 2}), tmp_path / "commands"
    node.call("MSET", "ours", 1, "count", 7)
    file.write_bytes(aof("FLUSHALL", "INCR count", "SET a 1", "RENAME a b", "VADD vectors x", "SELECT 1", "SET other 1"))
    code, output = kvorum("import", file, "--port", node.port, "--db", 0)
    assert code == 1 and "VADD vectors" in output and "key count in database 0: it already exists" in output, output
    assert node.call("MGET", "ours", "count", "a", "b") == [b"1", b"7", None, b"1"]
    assert "db1" not in node.call("INFO", "keyspace").decode()


def test_rare_encodings_are_read_or_named(server, tmp_path):
    node, file, at = server(), tmp_path / "in.rdb", 4_000_000_000_000
    listpack = b"\x17\0\0\0\x03\0\x81f\x02\x81v\x02\xf4" + at.to_bytes(8, "little") + b"\x09\xff"
    candidates = b"\x16\x01a\x01\x81" + at.to_bytes(8, "big") + b"\x01f\x01v" + b"\x17\x01b" + short(listpack)
    with_module_data = b"\xf3\x01abcd\x02\x00\x00" + string(b"c")
    file.write_bytes(b"REDIS0013" + candidates + b"\x02\x05empty\x00" + with_module_data + END)
    assert kvorum("import", file, "--port", node.port)[0] == 0
    assert [node.call("HPEXPIRETIME", key, "FIELDS", 1, "f") for key in "ab"] + [node.call("DBSIZE")] == [[at], [at], 3]
    for content, words in [
        (b"VALKEY080\x16\x01h\x01\x01f\x01v" + (1 << 50).to_bytes(8, "little") + END, "after the year 10889"),
        (b"REDIS0010\x0f\x01s\x00\x02\x00\x00\x00" + END, "stream length does not match"),
        (gzip.compress(rdb()), "compressed with gzip"),
    ]:
        file.write_bytes(content)
        code, output = kvorum("import", file, "--port", node.port)
        assert code == 1 and words in output, output


def test_the_header_names_the_version_that_the_values_need(server, tmp_path):
    node = server()
    node.call("HSET", "hash", "field", 1)
    for header in (b"REDIS0010", b"REDIS0012"):
        node.call("SAVE")
        assert kvorum("export", tmp_path / "export.rdb", "--force", "--port", node.port)[0] == 0
        for file in (node.directory / "dump.rdb", tmp_path / "export.rdb"):
            assert (file.read_bytes()[:9], keys_in(file)) == (header, 1)
        node.call("HEXPIREAT", "hash", int(time.time()) + 9999, "FIELDS", 1, "field")


def test_a_backup_loads_in_an_empty_directory(server):
    settings = {"appendonly": "no", "save": "60 1"}
    node = server(settings)
    node.call("SET", "backed-up", 1)
    node.call("SAVE")
    backup = (node.directory / "dump.rdb").read_bytes()
    fresh = server(settings, start=False)
    (fresh.directory / "dump.rdb").write_bytes(backup)
    assert fresh.start().call("KEYS", "*") == [b"backed-up"]
