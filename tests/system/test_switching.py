"""The switch from Redis and back: shared directories, Redis's flags, newer files, and the load itself."""

import os
import pwd
import random
import shlex
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path

import pytest
from harness import ROOT, ReplyError, free_port, info, kvorum_binary, wait_until
from test_configuration import Configured, check
from test_redis_files import INCR, MANIFEST, SET, aof, kvorum, listing, rdb, refusal, string

MODES = {
    "cache": ["--appendonly", "no", "--save", ""],
    "save points": ["--appendonly", "no", "--save", "3600 1"],
    "append only": ["--appendonly", "yes"],
}
INSIDE_FOLDERS = [
    *("log/development.log", "log/cafe.log", "log/upload.tmp", "log/old.damaged", "log/2024/01.log"),
    *("metadata/schema.json", "metadata/snapshot-notes.tmp", "shard-1/notes.txt", "shard-7/plan.txt"),
    *("shard-notes/plan.txt", "shard-1.bak/panics", "before-cache-1/mine", "temp-17.rdb", "REPLACED", "RDB-LOADING"),
]
RESERVED = ["LOCK", "VERSION", "CACHE/page", "CLEAN", "BOOT", "IMPORT", "clock", "node-id", "history", "VERSION.tmp"]


def write(directory, files):
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    return files


def length(count):
    return b"\x80" + count.to_bytes(4, "big")


def text(data):
    return length(len(data)) + data


@pytest.fixture
def home(tmp_path):
    return tmp_path / "home"


@pytest.fixture
def instance(tmp_path, home, servers):
    """`instance(conf, *flags)` makes a server that runs in `home`, with a file in Redis's format unless `conf` is None."""

    def make(conf, *flags, kind="kvorum"):
        node = Configured(kind, home)
        node.arguments = list(flags)
        if conf is not None:
            node.arguments.insert(0, tmp_path / f"{node.port}.conf")
            node.arguments[0].write_text(conf + "\n")
        servers.append(node)
        return node

    return make


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("conf", ["", None])
def test_other_peoples_files_stay_unchanged(instance, home, conf, seed):
    draw = random.Random(seed)
    engine = ["hash", "lsm", "btree"][seed % 3]
    # With odd seeds the names are taken before the first start. Otherwise files arrive between kvorum's own.
    early = draw.sample(INSIDE_FOLDERS + RESERVED, 12) if seed % 2 else []
    files = write(home, {name: draw.randbytes(30) for name in early})
    files["dump.rdb.kept-1"] = write(home, {"dump.rdb": rdb(string(b"theirs"))})["dump.rdb"]
    modes = [*draw.choices(["cache", "save points"], k=2), "save points", "cache", "cache", "append only", "append only"]
    port = free_port()
    for number, mode in enumerate(modes):
        node = instance(conf, "--dir", home, "--default-engine", engine, *MODES[mode])
        node.port = port
        node.start()
        if number == 0:
            assert node.call("GET", "theirs") == b"v"
        else:
            assert node.call("EXISTS", number - 1) == ("cache" not in modes[number - 1 : number + 1]), modes
        node.call("SAVE")
        node.call("SET", number, 1)
        node.kill()
        names = [name for name in draw.sample(INSIDE_FOLDERS, 5) if name not in ("REPLACED", "RDB-LOADING")]
        assert {name: (home / name).read_bytes() for name in files} == files
        files |= write(home, {name: draw.randbytes(30) for name in names})


def test_a_file_with_the_name_of_a_marker_deletes_nothing(server):
    node = server()
    node.call("SET", "key", 1)
    node.stop()
    files = write(node.directory, dict.fromkeys(["CACHE", "REPLACED", "RDB-LOADING", "SAVE-POINTS"], b"notes"))
    assert node.start().call("GET", "key") == b"1"
    assert {name: (node.directory / name).read_bytes() for name in files} == files


@pytest.mark.parametrize(
    "lines",
    [
        "dbfilename {}.rdb",
        "appendonly yes\nappendfilename {}.aof",
        "appendonly yes\nappendfilename {0}.aof\ndbfilename {0}.rdb",
    ],
)
@pytest.mark.parametrize("as_flags", [False, True])
def test_instances_that_share_a_dir_keep_their_data_apart(instance, home, lines, as_flags):
    nodes = {}
    for name in "ab":
        write(home, {f"{name}.rdb": rdb(string(b"who", name.encode())), f"{name}.aof": aof(f"SET who {name}")})
        flags = [f"--{line}" for line in lines.format(name).splitlines()]
        nodes[name] = (instance(None, "--dir", home, *flags) if as_flags else instance(lines.format(name))).start()
        nodes[name].call("APPEND", "who", "!")
    for node in nodes.values():
        node.kill()
    for name in "ba":
        assert nodes[name].start().call("GET", "who") == f"{name}!".encode()


def test_caches_share_a_dir_but_durable_twins_do_not(instance):
    nodes = [instance(conf).start() for conf in ('save ""', 'save ""', "save 3600 1")]
    assert [node.call("INCR", "count") for node in nodes] == [1, 1, 1]
    assert "in use by process" in refusal(instance("save 3600 1"))
    for node in nodes:
        node.kill()
    assert [node.start().call("INCR", "count") for node in reversed(nodes)] == [2, 1, 1]


def test_a_cache_leaves_the_log_of_a_crashed_instance_alone(instance):
    durable = instance("").start()
    durable.call("SET", "key", 1)
    durable.kill()
    instance('save ""').start()
    assert durable.start().call("GET", "key") == b"1"


def test_an_upgrade_gives_no_instance_the_data_of_another(instance, server, home):
    write(home, {f"{name}.rdb": rdb(string(b"who", name.encode())) for name in "ab"})
    old = server({"dbfilename": "a.rdb", "save": "3600 1", "appendonly": "no"}, directory=home)
    old.call("APPEND", "who", "!")
    old.stop()
    for name in ("kvorum-instance", "kvorum-redis-files", "kvorum-saves"):
        (home / name).unlink()
    assert "saved a.rdb" in refusal(instance("dbfilename b.rdb"))
    assert [instance(f"dbfilename {name}.rdb").start().call("GET", "who") for name in "ab"] == [b"a!", b"b"]


def test_old_append_only_files_are_not_new_but_an_export_is(instance, server, home):
    write(home, {"dump.rdb": rdb(string(b"dump")), "appendonly.aof": SET})
    os.utime(home / "appendonly.aof", (0, 0))
    instance("").start().stop()
    assert instance("appendonly yes").start().stop() == 0
    assert kvorum("export", home / "dump.rdb", "--force", "--port", server().port)[0] == 0
    assert "--changed-redis-files" in refusal(instance(""))


def test_data_follows_a_renamed_dump(instance):
    node = instance("enable-protected-configs yes").start()
    node.call("CONFIG", "SET", "dbfilename", "new.rdb")
    for count, conf in enumerate(["", "dbfilename new.rdb", "appendonly yes", "appendonly yes\ndbfilename third.rdb", ""]):
        assert node.call("INCR", "count") == count + 1
        node.kill()
        node = instance(conf).start()


def test_the_layout_of_earlier_releases_opens(instance, server, home):
    write(home, {"dump.rdb": rdb(string(b"theirs"))})
    node = server(directory=home)
    node.call("SET", "ours", 1)
    node.stop()
    for name in ("kvorum-instance", "kvorum-redis-files", "kvorum-saves"):
        (home / name).unlink()
    later = (home / "CLEAN").stat().st_mtime + 60
    os.utime(home / "dump.rdb", (later, later))
    assert "--changed-redis-files" in refusal(instance("appendonly yes"))
    os.utime(home / "dump.rdb", (0, 0))
    assert instance("appendonly yes").start().call("DBSIZE") == 2


@pytest.mark.parametrize("choice", ["load", "ignore"])
@pytest.mark.parametrize(
    ("conf", "before", "after"),
    [
        ("", {"dump.rdb": rdb(string(b"older"))}, {"dump.rdb": rdb(string(b"later"))}),
        ("", {}, {"dump.rdb": rdb(string(b"later"))}),
        ("appendonly yes", {MANIFEST: listing("i"), INCR: b""}, {INCR: SET}),
        ("appendonly yes", {}, {"appendonly.aof": SET}),
    ],
    ids=["rdb", "new rdb", "manifest", "new aof"],
)
def test_files_that_redis_wrote_after_a_trial_need_a_choice(instance, server, home, conf, before, after, choice):
    write(home, before)
    node = instance(conf).start()
    node.call("SET", "trial", 1)
    node.kill()
    write(home, before)
    assert "not loaded: /" not in node.start().log_tail(), "only the times have changed"
    node.stop()
    write(home, after)
    for _ in range(2):
        assert "--changed-redis-files load" in refusal(node)
    for flags in (["--changed-redis-files", choice], []):
        node = instance(conf, *flags).start()
        assert [node.call("EXISTS", key) for key in ("later", "trial")] == [choice == "load", choice == "ignore"]
        node.kill()
    if choice == "load":
        (aside,) = home.glob("*/before-load-1")
        assert server(directory=aside).call("GET", "trial") == b"1"
        node.start().call("SAVE")
        node.stop()
        write(home, {"dump.rdb": rdb()})
        assert "move it away" in refusal(instance(conf, "--changed-redis-files", "load"))


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        (["--appendonly", "no"], "--dir ."),
        (["--include", "part.conf"], "--dir ."),
        (["--save", "30", "1"], "--dir ."),
        ([], "--dir ."),
    ],
)
def test_flags_that_would_lose_the_data_are_refused_with_advice_that_works(instance, home, flags, advice):
    write(home, {"dump.rdb": rdb(string(b"theirs")), "part.conf": b"appendonly no\n"})
    for _ in range(2):
        assert advice in refusal(instance(None, *flags))
    node = instance(None, *flags, *shlex.split(advice)).start()
    node.call("SET", "ours", 1)
    node.stop()
    assert node.start().call("DBSIZE") == 2


def test_flags_that_mean_something_else_to_redis_give_a_warning(tmp_path):
    assert "--appendonly no" in check(tmp_path, "--save", "").stdout
    assert "warning" not in check(tmp_path, *MODES["cache"]).stdout


def test_stock_modules_are_accepted(tmp_path):
    names = "libjson json librejson libvalkey_bloom valkey-bloom libsearch redisearch rediscompat redisgears"
    lines = [f"loadmodule /modules/{name}.so" for name in names.split()]
    done = check(tmp_path, "-", text="\n".join([*lines, "json.max-path-limit 128", "bf.bloom-capacity 100"]))
    assert done.returncode == 0, done.stderr
    assert check(tmp_path, "-", text="loadmodule libvalkey_ldap.so").returncode == 1


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru", "allkeys-lfu", "volatile-ttl"])
@pytest.mark.parametrize("file", ["dump.rdb", "appendonly.aof"])
def test_a_full_cache_loads(instance, home, policy, file):
    expiry = b"\xfc" + (1 << 42).to_bytes(8, "little")
    write(home, {file: rdb(*(expiry + b"\0" + text(b"%d" % n) + text(os.urandom(10000)) for n in range(2000)))})
    node = instance(f"appendonly yes\nmaxmemory 12mb\nmaxmemory-policy {policy}")
    if policy != "noeviction":
        assert "would be evicted" in refusal(node)
        node.arguments += ["--accept-data-loss", "yes"]
    node.start()
    with node.client() as client:
        assert info(client, "persistence")["rdb_last_load_keys_loaded"] == "2000"
        wait_until("the warning", lambda: "exceeds maxmemory" in node.log_tail())
        if policy == "noeviction":
            assert client.call("DBSIZE") == 2000
        else:
            wait_until("eviction", lambda: 0 < client.call("DBSIZE") < 1300)


def test_json_commands_of_redis_keep_their_meaning(instance, home):
    write(home, {"appendonly.aof": aof(f"JSON.SET a $ [{2**63},{2**64 - 1}]", "JSON.NUMINCRBY a $[*] -1")})
    node = instance("appendonly yes").start()
    assert node.call("JSON.GET", "a") == b"[%d,%d]" % (2**63 - 1, 2**64 - 2)
    with pytest.raises(ReplyError, match="FORMAT"):
        node.call("JSON.GET", "a", "FORMAT", "EXPAND", "$")


def test_a_full_keyspace_loads(instance, home):
    write(home, {"dump.rdb": rdb(*(b"\0" + text(b"k%d" % n) + text(os.urandom(10000)) for n in range(400)))})
    conf = 'dir = "."\n[[keyspace]]\nname = "k"\nprefix = "k"\nengine = "hash"\nmaxmemory = "1mb"'
    assert instance(conf).start().call("DBSIZE") == 400


def test_a_large_list_loads_within_twice_its_size(instance, home, server):
    count, element = 10000, os.urandom(10000)
    write(home, {"dump.rdb": rdb(b"\1" + text(b"queue") + length(count) + text(element) * count)})
    node = instance("").start()
    assert node.call("LLEN", "queue") == count
    assert node.resident_bytes("VmHWM") - server().resident_bytes("VmHWM") < 2 * count * len(element)


def test_an_append_only_file_that_a_trial_skipped_is_not_forgotten(instance, home):
    write(home, {"dump.rdb": rdb(string(b"key", b"old")), "appendonly.aof": b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$3\r\nnew\r\n"})
    instance(None, "--dir", ".", *MODES["save points"]).start().stop()
    with pytest.raises(RuntimeError, match="was not loaded then"):
        instance(None, "--dir", ".", "--appendonly", "yes").start()
    assert instance(None, "--dir", ".", "--appendonly", "yes", "--changed-redis-files", "load").start().call("GET", "key") == b"new"


def test_an_interrupted_move_of_the_data_is_completed(server):
    node = server()
    node.call("SET", "key", 1)
    node.stop()
    aside = node.directory / "before-load-1"
    write(aside, {name: (node.directory / name).read_bytes() for name in ("VERSION", "node-id")})
    write(node.directory, {"SETTING-ASIDE": b"before-load-1"})
    (node.directory / "log").rename(aside / "log")
    assert node.start().call("GET", "key") is None
    assert (aside / "metadata").is_dir() and server(directory=aside).call("GET", "key") == b"1"


def test_a_string_that_loads_in_parts_is_whole(instance, home, engine):
    value, expiry = os.urandom(5_000_003), 4_000_000_000_000
    write(home, {"dump.rdb": rdb(b"\xfc" + expiry.to_bytes(8, "little") + b"\0" + text(b"large") + text(value))})
    node = instance(f"default-engine {engine}").start()
    assert (node.call("GET", "large") == value, node.call("PEXPIRETIME", "large")) == (True, expiry)


@pytest.mark.peer
def test_collections_that_load_in_parts_are_whole(instance, engine):
    redis, draw = instance("", kind="redis8").start(), random.Random(1)
    items = [draw.randbytes(500) for _ in range(2000)]
    scores = ["-inf", "inf", *(repr(struct.unpack("d", b"%s\x40" % item[:7])[0]) for item in items[2:])]
    pairs = [word for pair in zip(scores, items, strict=True) for word in pair]
    reads = [("LRANGE", "list", 0, -1), ("SCARD", "set"), ("SMISMEMBER", "set", *items)]
    reads += [("ZRANGE", "zset", 0, -1, "WITHSCORES"), ("HMGET", "hash", *scores), ("HMGET", "timed", *scores)]
    reads += [("HPEXPIRETIME", "timed", "FIELDS", len(scores), *scores), ("PEXPIRETIME", "list"), ("DBSIZE",)]
    with redis.client() as client:
        client.pipeline([("RPUSH", "list", *items), ("SADD", "set", *items), ("ZADD", "zset", *pairs)])
        client.pipeline([("HSET", "hash", *pairs), ("HSET", "timed", *pairs), ("EXPIRE", "list", 9999)])
        client.call("HEXPIRE", "timed", 9999, "FIELDS", 1000, *scores[::2])
        expected = client.pipeline(reads)
    redis.stop()
    with instance(f"default-engine {engine}\nshards 2").start().client() as client:
        assert client.pipeline(reads) == expected
        assert info(client, "persistence")["rdb_last_load_keys_loaded"] == "5"


@pytest.mark.heavy
def test_clients_log_in_during_the_load_and_keep_their_state(instance, home):
    write(home, {"appendonly.aof": aof(("EVAL", "for i = 1, 4e8 do end", 0), "SELECT 2", "SET key 1")})
    node = instance("appendonly yes\nrequirepass secret")
    node.launch()
    wait_until("a login", lambda: node.call("AUTH", "secret"))
    with node.client() as client, node.client() as subscriber:
        early = [("INFO",), ("AUTH", "wrong"), ("AUTH", "secret"), ("SELECT", 2), ("CLIENT", "SETNAME", "early")]
        early += [("GET", "key"), ("PING",), ("SHUTDOWN", "SAVE")]
        words = [str(reply).split()[0] for reply in client.pipeline(early)]
        assert words == ["NOAUTH", "WRONGPASS", "OK", "OK", "OK", "LOADING", "LOADING", "LOADING"]
        subscriber.call("HELLO", 2, "AUTH", "default", "secret")
        subscriber.call("SUBSCRIBE", "news")
        wait_until("the end of the load", lambda: info(client, "persistence")["loading"] == "0", 240)
        assert client.pipeline([("GET", "key"), ("CLIENT", "GETNAME"), ("PUBLISH", "news", 1)]) == [b"1", b"early", 1]


@pytest.mark.peer
@pytest.mark.parametrize("kind", ["redis8", "valkey"])
@pytest.mark.parametrize("conf", ["", "appendonly yes", 'appendonly yes\nappendfilename "my log"\ndbfilename my.db'])
def test_the_way_there_and_back(instance, home, kind, conf):
    redis = instance(conf, kind=kind).start()
    redis.call("INCR", "count")
    redis.stop()
    others = write(home, {"appendonlydir/other.aof.manifest": b"another instance's"} if conf else {})
    for count in (2, 4):
        node = instance(conf, "--changed-redis-files", "load").start()
        assert node.call("INCR", "count") == count
        code, output = kvorum("export", "--redis-dir", home, "--port", node.port)
        assert code == 1 and "--force" in output, output
        assert kvorum("export", "--redis-dir", home, "--port", node.port, "--force")[0] == 0
        node.stop()
        assert redis.start().call("INCR", "count") == count + 1
        redis.stop()
        assert "--changed-redis-files" in refusal(instance(conf))
    assert {name: (home / name).read_bytes() for name in others} == others


@pytest.fixture
def as_redis(servers):
    """`as_redis(program, *arguments)` makes a server that runs as the user `redis`, in a directory that it can only read."""
    with tempfile.TemporaryDirectory() as name:
        top = Path(name)
        top.chmod(0o755)
        shutil.copy(kvorum_binary(), top / "kvorum")

        def make(*command):
            node = Configured("kvorum", top)
            node.program, node.arguments = "setpriv", ["--reuid=redis", "--regid=redis", "--clear-groups", *command]
            servers.append(node)
            return node

        make.top = top
        yield make
        for node in servers:
            node.kill()


@pytest.mark.root
def test_a_cache_runs_in_a_directory_that_it_cannot_write(as_redis):
    write(as_redis.top, {"dump.rdb": rdb(string(b"theirs")), "redis.conf": b""})
    assert "must own its files" in refusal(as_redis("./kvorum", "server", "redis.conf"))
    node = as_redis("./kvorum", "server", "redis.conf", "--save", "").start()
    assert node.call("APPEND", "theirs", "!") == 2
    with pytest.raises(ReplyError):
        node.call("SAVE")
    temporary = Path(node.log_tail(99).split("working files in ")[1].split()[0])
    assert temporary.is_dir()
    assert node.stop() == 0 and not temporary.exists()


@pytest.mark.root
@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_debians_redis_switches_there_and_back(as_redis, appendonly):
    data, conf, user = as_redis.top / "data", as_redis.top / "redis.conf", pwd.getpwnam("redis")
    data.mkdir(0o750)
    paths = f"dir {data}\nlogfile {data}/redis.log\npidfile {data}/redis.pid\nappendonly {appendonly}\n"
    conf.write_text(Path("/etc/redis/redis.conf").read_text() + paths)
    os.chown(data, user.pw_uid, user.pw_gid)

    def service(unit):
        line = Path(unit).read_text().rsplit("\nExecStart=", 1)[1].splitlines()[0]
        return as_redis(*line.replace("/etc/redis/redis.conf", str(conf)).replace("/usr/bin/kvorum", "./kvorum").split())

    redis = service("/lib/systemd/system/redis-server.service").start()
    redis.call("INCR", "count")
    redis.stop()
    node = service(ROOT / "configs/package/redis-server.conf").start()
    assert node.call("INCR", "count") == 2
    (data / "redis.log").rename(data / "redis.log.1")
    export = [kvorum_binary(), "export", "--redis-dir", data, "--force", "--port", str(node.port)]
    subprocess.run(export, check=True, timeout=60)
    assert node.stop() == 0
    assert "goodbye" in (data / "redis.log").read_text(), "the log goes on after a rotation without a signal"
    assert redis.start().call("INCR", "count") == 3


@pytest.mark.parametrize("name", ["node-id", "cluster-id"])
def test_a_node_names_the_identity_file_that_it_has_lost(cluster, name):
    made = cluster()
    node = made.nodes[0]
    wait_until("its history", (node.directory / "history").exists)
    node.stop()
    content = (node.directory / name).read_bytes()
    (node.directory / name).unlink()
    assert f"{name} is missing" in (message := refusal(node))
    advised = message.rsplit("'kvorum ", 1)[1].split("'")[0].split()
    subprocess.run([kvorum_binary(), *advised, "--help"], check=True, timeout=60)
    (node.directory / name).write_bytes(content)
    node.start()
    made.wait_healthy()
