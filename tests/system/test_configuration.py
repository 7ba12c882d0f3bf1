"""A Redis user's configuration: files, standard input, flags, renamed commands, users, CONFIG REWRITE and --check."""

import os
import subprocess
from pathlib import Path

import peers
import pytest
from harness import HOST, ReplyError, Server, kvorum_binary


class Configured(Server):
    """A server that gets nothing but `arguments`, its port and a loopback address."""

    arguments = ()

    def command(self):
        program = [self.program] if self.program else [kvorum_binary(), "server"]
        return [*program, *map(str, self.arguments), "--port", str(self.port), "--bind", HOST]


@pytest.fixture
def start(tmp_path, servers):
    """`start(text, *flags)` writes redis.conf into the server's working directory, and starts with it."""

    def make(text, *flags, kind="kvorum"):
        node = Configured(kind, tmp_path / kind)
        node.file = node.directory / "redis.conf"
        node.file.write_bytes(text.encode())
        node.arguments = ["redis.conf", *flags]
        servers.append(node)
        return node.start()

    return make


def check(directory, *arguments, text=""):
    command = [kvorum_binary(), "server", *map(str, arguments), "--check"]
    return subprocess.run(command, input=text, capture_output=True, text=True, cwd=directory, timeout=60, check=False)


def settings(node, *patterns):
    flat = [word.decode() for word in node.call("CONFIG", "GET", *patterns)]
    return dict(zip(flat[::2], flat[1::2], strict=True))


@pytest.mark.peer
def test_a_file_means_what_it_means_to_redis(start, tmp_path):
    (tmp_path / "part-1.conf").write_text("timeout 1\nsave 7 7\n")
    (tmp_path / "part-2.conf").write_text("timeout 2\n")
    text = f"""
        MaxMemory "64MB"\r
        masterauth "a\\x41 \\"#"
        masteruser 'it\\'s'
        save 900 1
        include {tmp_path}/part-*.conf
        save 300 10
        client-output-buffer-limit normal 1k 1kb 1
        client-output-buffer-limit pubsub 1m 1mb 2
        latency-tracking-info-percentiles 1 2
        latency-tracking-info-percentiles "3 4"
        dir ..
    """
    flags = ["--MAXCLIENTS", "50", "--hz 20", "--save", "5", "5", "--bind", "127.0.0.2"]
    names = "maxmemory master[au][us]* save timeout client-output* *percentiles dir maxclients hz bind appendonly"
    ours, theirs = (settings(start(text, *flags, kind=kind), *names.split()) for kind in ("kvorum", "redis8"))
    assert ours == theirs


def test_data_survives_with_the_defaults_of_redis(start):
    node = start("dir data\nlogfile server-log\ndbfilename backup.db\nhz 10\nHZ 11\nslave-read-only yes\n")
    node.call("SET", "key", "value")
    assert node.stop() == 0
    log = (node.directory / "data/server-log").read_text()
    assert [line.split(": ")[-1] for line in log.splitlines() if "no effect" in line] == ["hz, slave-read-only"]
    assert (node.directory / "data/backup.db").read_bytes().startswith(b"REDIS")
    assert node.start().call("GET", "key") == b"value"


@pytest.mark.peer
def test_without_persistence_every_start_loads_the_last_save(start):
    redis = start('save ""\n', kind="redis8")
    redis.call("SET", "count", 0)
    redis.call("SAVE")
    redis.kill()
    node = start('save ""\n')
    node.kill()
    (node.directory / "dump.rdb").write_bytes((redis.directory / "dump.rdb").read_bytes())
    for count in range(3):
        assert node.start().call("GET", "count") == b"%d" % count
        node.call("INCR", "count")
        node.call("SAVE")
        node.call("INCR", "count")
        node.kill()
    saved = node.directory / "dump.rdb"
    saved.write_bytes(saved.read_bytes()[:-12])
    with pytest.raises(RuntimeError, match="cannot load"):
        node.start()


def test_a_refused_start_without_persistence_keeps_the_log(start):
    node = start("appendonly yes\n")
    node.call("SAVE")
    node.call("SET", "unsaved", 1)
    node.kill()
    with pytest.raises(RuntimeError, match="ended with 1"):
        start('save ""\n')
    assert start("appendonly yes\n").call("GET", "unsaved") == b"1"


@pytest.mark.peer
@pytest.mark.parametrize("kind", ["redis8", "valkey"])
def test_every_setting_of_a_peer_is_known(server, start, kind):
    theirs = settings(server(kind=kind), "*")
    # These are valid only in CONFIG GET, or need files.
    left_out = {"dir", "replicaof", "slaveof", "rdma-bind", "tls-port"}
    node = start("".join(f'{name} "{value}"\n' for name, value in theirs.items() if name not in left_out))
    assert set(theirs) - set(settings(node, *theirs)) == set()


@pytest.mark.peer
@pytest.mark.parametrize("kind", ["redis", "redis8"])
def test_stock_files_are_valid(tmp_path, kind):
    file = Path("/etc/redis/redis.conf") if kind == "redis" else peers.program(kind).parents[1] / "etc/redis.conf"
    if not os.access(file, os.R_OK):
        pytest.skip(f"cannot read {file}")
    done = check(tmp_path, file)
    assert done.returncode == 0, done.stderr


def test_check_finds_what_a_start_would_and_creates_nothing(tmp_path):
    done = check(tmp_path, "-", text="dir data\nlogfile log.txt\nloadmodule ./rejson.so\nrename-command FAILOVER ''\n")
    assert done.returncode == 0 and "rejson.so is ignored: the JSON.* commands are built in" in done.stdout, done.stderr
    for text, expected in [
        ("\nuser app on >s3cret +nonsense", "standard input:2: Unknown command"),
        ("user app on\nuser app off", "standard input:2: Duplicate user"),
        ("rename-command FLUSHAL s3cret", "standard input:1: rename-command FLUSHAL: no such command"),
        ("rename-command GET set", "standard input:1: rename-command GET: the new name is already"),
        ("requirepass s3cret s3cret", "standard input:1: wrong number of arguments"),
        ("dir data\naclfile users.acl", "data/users.acl"),
        ("tls-port 6380", "tls-cert-file"),
        (f"unixsocket {'s' * 120}", "longer than 107 bytes"),
        ("unixsocket s\nunixsocketgroup no-such-group", "there is no group"),
    ]:
        done = check(tmp_path, "-", text=text)
        assert done.returncode == 1 and expected in done.stderr and "s3cret" not in done.stderr, done.stderr
    assert "will not start until" in check(tmp_path, "-", text="unixsocket run/s").stdout
    assert "warning" not in check(tmp_path, "-", text="dir data\nunixsocket s").stdout
    assert check(tmp_path, "--maxmemory", "lots").returncode == 2
    assert check(tmp_path, "--version").stdout.startswith("kvorum ")
    assert list(tmp_path.iterdir()) == []


def test_renamed_commands_are_logged_under_their_own_names(start):
    node = start('rename-command FLUSHALL ""\nrename-command SET put\n', "--rename-command", "incr", "Count Up")
    with node.client() as client:
        replies = client.pipeline([["MULTI"], ["PUT", "a", "1"], ["count up", "a"], ["EXEC"], ["COMMAND", "LIST"]])
    assert replies[3] == ["OK", 2]
    assert b"flushall" not in replies[4]
    for request in (["FLUSHALL"], ["SET", "a", "0"], [""]):
        with pytest.raises(ReplyError, match=f"unknown command '{request[0]}'"):
            node.call(*request)
    node.kill()
    assert start("").call("GET", "a") == b"2"


def test_scripts_see_the_renames_also_in_a_replay(start):
    node = start('rename-command DEL ""\nrename-command GET fetch\nrename-command SET get\n')
    assert node.call("EVAL", "return redis.call('get', KEYS[1], 'kept')", 1, "a") == "OK"
    with pytest.raises(ReplyError, match="Unknown Redis command called from script"):
        node.call("EVAL", "return redis.call('del', KEYS[1])", 1, "a")
    node.kill()
    assert start("").call("GET", "a") == b"kept"


def test_renames_are_those_of_the_clients_node(cluster, tmp_path):
    (tmp_path / "renames.conf").write_text("rename-command SET put\n")
    nodes = cluster(nodes=2, shards=2, replicas=2, start=False)
    nodes.nodes[0].settings["include"] = tmp_path / "renames.conf"
    nodes.start().wait_healthy()
    first, second = nodes.nodes
    for key in "abcd":
        assert first.call("put", key, "1") == "OK"
        assert first.call("EVAL", "return redis.call('put', KEYS[1], 2)", 1, key) == "OK"
        assert second.call("SET", key, "3", "GET") == b"2"


@pytest.mark.parametrize("name", ["disk-reserve-bytes", "lsm-write-buffer-bytes", "scrub-bytes-per-second"])
def test_rewrite_keeps_an_explicit_default_that_would_otherwise_grow(start, name):
    node = start("")
    default = settings(node, name)[name]
    node.call("CONFIG", "REWRITE")
    assert name not in node.file.read_text()
    node.stop()
    node = start("", f"--{name}", default)
    node.call("CONFIG", "REWRITE")
    assert name in node.file.read_text()


@pytest.mark.peer
def test_rewrite_keeps_users_and_redis_reads_the_result(start, tmp_path):
    (tmp_path / "users.conf").write_text("user shared on >one +get ~*\n")
    kept = f'# users\ninclude {tmp_path}/users.conf\nuser app on ">two words" "(~a:* +get)"\n'
    node = start(kept + "user gone on\n")
    assert node.call("AUTH", "app", "two words") == "OK"
    node.call("ACL", "DELUSER", "gone")
    node.call("ACL", "SETUSER", "new", "on", ">three", "~it's", "+set")
    node.call("CONFIG", "SET", "save", "", "masterauth", 'a "b"\n', "client-output-buffer-limit", "normal 1mb 0 0")
    node.call("CONFIG", "REWRITE")
    users, text = node.call("ACL", "LIST"), node.file.read_text()
    assert text.startswith(kept)
    node.stop()
    assert node.start().call("ACL", "LIST") == users

    node.call("ACL", "SETUSER", "shared", "off")
    with pytest.raises(ReplyError, match=r"users\.conf:1 has changed"):
        node.call("CONFIG", "REWRITE")
    assert node.file.read_text() == text

    redis, names = start(text, kind="redis8"), ["save", "masterauth", "client-output-buffer-limit"]
    assert settings(redis, *names) == settings(node, *names)
    assert sorted(redis.call("ACL", "USERS")) == [b"app", b"default", b"new", b"shared"]


def test_a_container_command_may_begin_with_redis_server(tmp_path):
    (tmp_path / "defaults.toml").write_text('dir = "."\n')
    assert check(tmp_path, "--defaults", "defaults.toml", "redis-server", "--appendonly", "yes").returncode == 0
    assert check(tmp_path, "--defaults", "defaults.toml", "redis-server", "--appendonly", "maybe").returncode == 2
