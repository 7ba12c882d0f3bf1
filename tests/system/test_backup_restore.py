"""`kvorum backup` and `kvorum restore`, with an archive in a directory."""

import re
import shlex
import socket
import threading
import time
from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest
from backups import Archive, backup_status, contents, fields, kvorum, wait_for_full_backup
from clusters import problems
from harness import HOST, ROOT, Disconnected, ReplyError, Server, free_port, info, wait_until

LIBRARY = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)"
FILLER_KEYS = 1500
FAR_MS = 4_000_000_000_000


def fill(node):
    """Writes every type, with and without expiries, in two databases. Most bytes are in incompressible strings."""
    chance = Random(1)
    commands = [["SET", f"key:{number}", chance.randbytes(1000)] for number in range(FILLER_KEYS)] + [
        ["SET", b"\xff\r\n", "binary", "PXAT", FAR_MS],
        ["RPUSH", "list", *range(300)],
        ["SADD", "set", "a", 1],
        ["ZADD", "zset", "-inf", "a", 0.1, "b"],
        ["HSET", "hash", "a", 1, "b", 2],
        ["HPEXPIREAT", "hash", FAR_MS, "FIELDS", 1, "a"],
        ["XADD", "stream", "1-1", "a", 1],
        ["XGROUP", "CREATE", "stream", "group", 0],
        ["XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">"],
        ["SELECT", 9],
        ["SET", "key:0", "another database"],
    ]
    with node.client() as client:
        assert not [reply for reply in client.pipeline(commands) if isinstance(reply, ReplyError)]


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    """The archive of a server that is gone, and what that had at the mark `filled`."""
    directory = tmp_path_factory.mktemp("backup")
    archive = Archive(directory)
    with Server("kvorum", directory / "source", {**archive.settings, "shards": 2}) as node:
        wait_for_full_backup(node)
        fill(node)
        node.call("FUNCTION", "LOAD", LIBRARY)
        node.call("ACL", "SETUSER", "reader", "on", ">secret", "~key:*", "+get")
        node.call("CONFIG", "SET", "slowlog-max-len", 77)
        assert "mark 'filled' is restorable" in kvorum("backup", "mark", "filled", "--node", node.address)
        archive.expected = contents(node)
        node.call("SET", "later", 1)
        assert "is complete" in kvorum("backup", "now", "--node", node.address)
        assert "backup ok" in kvorum("backup", "status", "--node", node.address)
        assert archive.url in kvorum("backup", "list", "--node", node.address)
    return archive


def assert_restored(backup, node):
    assert contents(node) == backup.expected
    assert node.call("HPEXPIRETIME", "hash", "FIELDS", 2, "a", "b") == [FAR_MS, -1]
    assert node.call("FCALL", "answer", 0) == 42


def assert_closed(node):
    for command in (["GET", "key:0"], ["SET", "new", 1], ["DBSIZE"], ["EVAL", "return 1", 0], ["SAVE"]):
        with pytest.raises(ReplyError, match="^LOADING a backup is being restored"):
            node.call(*command)
    with node.client() as client:
        assert info(client, "persistence")["loading"] == "1"


def interrupt(backup, node, after_bytes=1_200_000):
    """Runs a restore through a proxy that cuts a connection after so many bytes."""

    def copy(source, sink, left):
        with suppress(OSError):
            while left > 0 and (data := source.recv(min(left, 1 << 16))):
                sink.sendall(data)
                left -= len(data)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        source.close()

    def serve():
        with suppress(OSError):
            while True:
                near, far = (listener.accept()[0], socket.create_connection((HOST, node.port)))
                for args in ((near, far, after_bytes), (far, near, 1 << 40)):
                    threading.Thread(target=copy, args=args, daemon=True).start()

    with socket.create_server((HOST, 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        proxy = SimpleNamespace(address=f"{HOST}:{listener.getsockname()[1]}")
        assert "Repeat this command" in backup.restore(proxy, "--mark", "filled", code=1)
        listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.quiet  # A flush waits only 200 ms for its mark.
def test_example_of_the_manual(server, tmp_path):
    page = (ROOT / "docs/operate/backup.md").read_text()
    example = re.search(r"^## Example.*?^```console\n(.*?)^```", page, re.MULTILINE | re.DOTALL)[1]
    example = example.replace("/var/backups/kvorum", str(tmp_path / "archive"))
    node, steps = (None, [step.partition("\n") for step in re.split(r"^\$ ", example, flags=re.MULTILINE)[1:]])

    def general(text):
        return re.sub(r"\d{4}-\S+Z|[\d.]+ (?:Ki)?B|\d+:\d\d\b", "…", text.replace(node.address, f"{HOST}:6379")).strip()

    for line, _, shown in steps:
        match shlex.split(line):
            case ["kvorum", "server", "--backup-url", url, "&"]:
                node = server({"backup-url": url})
            case ["redis-cli", *command]:
                reply = node.call(*command)
                forms = {str: "{}", int: "(integer) {}", bytes: '"{}"', type(None): "(nil)"}
                assert forms[type(reply)].format(reply.decode() if isinstance(reply, bytes) else reply) == shown.strip()
            case ["kvorum", *arguments]:
                arguments = [node.address if it == f"{HOST}:6379" else it for it in arguments]
                printed = kvorum(*arguments, environment={"KVORUM_NODE": node.address, "TMPDIR": str(tmp_path)})
                assert general(printed) == general(shown)
            case _:
                pytest.fail(f"this test cannot run `{line}`")
    assert "FLUSHALL" in example and "--before-flush" in example


def test_everything_comes_along_into_a_server(backup, server, engine):
    node = server(engine=engine)
    printed = backup.restore(node, "--mark", "filled")
    assert f"restored {len(backup.expected)} keys" in printed
    assert_restored(backup, node)
    assert node.call("CONFIG", "GET", "slowlog-max-len")[1] == b"77"
    with node.client() as client:
        client.call("AUTH", "reader", "secret")
        with pytest.raises(ReplyError, match="NOPERM"):
            client.call("GET", "list")
    assert not list(backup.work_dir.iterdir())


def test_interrupted_restore_into_a_cluster_that_redirects(backup, cluster):
    made = cluster(3, 5, 2, {"cluster-routing": "redirect"})
    interrupt(backup, made.nodes[0])
    made.nodes[1].kill()
    made.nodes[1].start()
    made.wait_healthy()
    for node in made.nodes:
        assert_closed(node)
    assert any("kvorum restore" in problem for problem in problems(made.nodes[2]))

    backup.restore(made.nodes[2], "--mark", "filled")
    made.nodes[0].call("CONFIG", "SET", "cluster-routing", "proxy")
    assert_restored(backup, made.nodes[1])
    assert b"reader" in made.nodes[1].call("ACL", "USERS")
    assert made.nodes[1].call("CONFIG", "GET", "slowlog-max-len")[1] == b"77"


def test_interrupted_restore_survives_a_crash_and_can_be_aborted(backup, server):
    node = server()
    assert "no unfinished restore" in kvorum("restore", "--abort", "--node", node.address, code=1)
    with node.client() as earlier, node.client() as blocked:
        earlier.call("GET", "key:0")
        blocked.send(blocked.encode(["BLPOP", "list", 0]))
        wait_until("the client blocks", lambda: info(earlier, "clients")["blocked_clients"] == "1")
        interrupt(backup, node)
        with pytest.raises(ReplyError, match="LOADING"):
            earlier.call("GET", "key:0")
        with pytest.raises(Disconnected):
            blocked.read()
    node.kill()
    node.start()
    assert_closed(node)
    assert 0 < fields(node.call("RESTORING", "STATUS"))["keys"] < FILLER_KEYS
    kvorum("restore", "--abort", "--node", node.address)
    assert contents(node) == {}


def test_a_second_restore_takes_over(backup, server):
    node = server()
    with node.client() as first:
        first.call("RESTORING", "BEGIN", "another backup")
        first.call("SET", "stray", 1)
        with pytest.raises(ReplyError, match="not restoring"):
            node.call("RESTORING", "END")
        backup.restore(node, "--mark", "filled")
        with pytest.raises(ReplyError, match="^ABORTED"):
            first.call("SET", "stray", 1)
    assert_restored(backup, node)


def test_unfit_targets_are_left_alone(backup, server):
    node = server()
    with node.client() as client:
        client.pipeline([["SELECT", 15], ["SET", "mine", 1]])
    assert "is not empty" in backup.restore(node, code=1)
    with pytest.raises(ReplyError, match="not empty"):
        node.call("RESTORING", "BEGIN", "a backup")
    assert "would restore" in backup.restore(node, "--replace", "--dry-run")
    assert contents(node) == {(15, b"mine"): (b"1", -1)}

    for settings, cause in (({"databases": 4}, "'databases 10'"), ({"maxmemory": "1mb"}, "maxmemory")):
        small = server(settings)
        assert cause in backup.restore(small, code=1)
        assert small.call("DBSIZE") == 0

    backup.restore(node, "--mark", "filled", "--replace", "--keep-users", "--keep-settings")
    assert_restored(backup, node)
    assert node.call("ACL", "USERS") == [b"default"]
    assert node.call("CONFIG", "GET", "slowlog-max-len")[1] == b"128"


def test_eviction_fails_the_restore(backup, server):
    node = server({"maxmemory-policy": "allkeys-random"})
    with node.client() as client:
        client.call("CONFIG", "SET", "maxmemory", max(int(info(client, "memory")["used_memory"]) + 500_000, 1_700_000))
    assert "INCOMPLETE" in backup.restore(node, code=1)
    assert_closed(node)


def test_eviction_between_the_pieces_of_a_value_fails_the_restore(server, tmp_path):
    archive, chance = Archive(tmp_path), Random(3)
    source, target = (
        server(archive.settings),
        server({"maxmemory-policy": "allkeys-random", "proto-max-bulk-len": "1mb"}),
    )
    # Compressible, so that the size of the backup does not show that it cannot fit.
    source.call("RPUSH", "list", *(chance.randbytes(300) + bytes(3700) for _ in range(4500)))
    archive.mark(source, "large")
    with target.client() as client:
        client.call("CONFIG", "SET", "maxmemory", int(info(client, "memory")["used_memory"]) + 14_000_000)
    assert "INCOMPLETE" in archive.restore(target, "--mark", "large", code=1)
    assert_closed(target)


def test_the_password_of_the_target_stays(backup, server):
    node = server()
    node.call("CONFIG", "SET", "requirepass", "word")
    assert "NOAUTH" in backup.restore(node, code=1)
    assert "default user was kept" in backup.restore(node, "--password", "word")
    with pytest.raises(ReplyError, match="NOAUTH"):
        node.call("GET", "key:0")
    assert node.call("AUTH", "reader", "secret") == "OK"


def test_a_restore_may_delete_its_own_user(backup, server):
    node = server()
    node.call("ACL", "SETUSER", "operator", "on", ">word", "~*", "+@all")
    backup.restore(node, "--mark", "filled", "--user", "operator", "--password", "word")
    assert node.call("ACL", "USERS") == [b"default", b"reader"]
    assert_restored(backup, node)


def test_times_and_files(backup, server, tmp_path):
    (chain,) = backup.list()["chains"]
    (mark,) = [mark for mark in chain["marks"] if mark["name"] == "filled"]
    local = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(mark["time_ms"] // 1000 + 7200))
    at, file = f"{local}.{mark['time_ms'] % 1000:03}", tmp_path / "backup.rdb"
    arguments = ["restore", backup.url, "--rdb", file, "--work-dir", tmp_path]
    assert "has no zone" in kvorum(*arguments, "--at", at, code=2)
    assert "in the future" in kvorum(*arguments, "--at", f"@{mark['time_ms']}", code=2)
    kvorum(*arguments, "--at", "400 days ago", code=1)
    assert "unknown" in kvorum(*arguments, "--mark", "unknown", code=1)
    kvorum(*arguments, "--before-flush", code=1)
    assert not file.exists()

    assert "(mark 'filled')" in kvorum(*arguments, "--at", f"{at} +02:00")
    assert "exists already" in kvorum(*arguments, code=1)
    node = server()
    kvorum("import", file, "--port", node.port)
    assert_restored(backup, node)
    assert "S3 needs credentials" in kvorum(
        "backup", "list", "s3://bucket", "--s3-endpoint", f"http://{node.address}", code=1
    )


@pytest.mark.parametrize("harm", ["flipped byte", "missing"])
def test_damage_is_an_error_and_leaves_the_target_alone(backup, server, harm):
    node = server()
    node.call("SET", "mine", 1)
    assert "images match" in kvorum("backup", "verify", backup.url, "--replay", "--work-dir", backup.work_dir)
    for kind in ("image", "log", "meta"):
        files = {path: path.read_bytes() for path in backup.objects() if kind in path.relative_to(backup.path).parts}
        assert files
        try:
            for path, data in files.items():
                at = len(data) // 2
                path.unlink() if harm == "missing" else path.write_bytes(
                    data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]
                )
            assert kind in kvorum("backup", "verify", backup.url, code=1)
            backup.restore(node, "--mark", "filled", "--replace", code=1)
        finally:
            for path, data in files.items():
                path.write_bytes(data)
        assert contents(node) == {(0, b"mine"): (b"1", -1)}


@pytest.mark.parametrize("kind", ["log", "marks"])
def test_the_loss_of_the_very_last_object_is_reported(server, tmp_path, kind):
    archive = Archive(tmp_path)
    source, target = (server(archive.settings | {"shards": 1, "backup-mark-interval-ms": 60000}), server())
    wait_for_full_backup(source)
    for name in ("first", "last"):
        source.call("SET", "key", name)
        archive.mark(source, name)
    source.kill()
    assert "warning" not in kvorum("backup", "verify", archive.url) + archive.restore(target, "--dry-run")
    [path for path in archive.objects() if kind in path.relative_to(archive.path).parts][-1].unlink()
    assert "is lost" in kvorum("backup", "verify", archive.url)
    assert "is lost" in archive.restore(target)
    assert target.call("GET", "key") == b"first"
    if kind == "log":
        assert "the newest restorable point is" in archive.restore(target, "--mark", "last", "--replace", code=1)


def test_large_values_and_expiries(server, tmp_path):
    archive, chance = Archive(tmp_path), Random(2)
    source, target = (
        server(archive.settings),
        server({"proto-max-bulk-len": "1mb", "client-query-buffer-limit": "2mb"}),
    )
    pieces = [chance.randbytes(5000) for _ in range(250)]
    commands = [["SET", "string", chance.randbytes(2_500_000)], ["RPUSH", "list", *pieces], ["SADD", "set", *pieces]]
    for number, piece in enumerate(pieces):
        commands += [["HSET", "hash", number, piece], ["HSET", "fields", number, piece]]
        commands += [["ZADD", "zset", number / 7 or "inf", piece], ["XADD", "stream", "*", "field", piece]]
    commands += [["XADD", "long entries", "*", "field", chance.randbytes(size)] for size in [3_000_000, 9, 9] * 3]
    commands += [["SETBIT", "compressible", 24_000_000, 1], ["HSET", "compressible field", "a", bytes(1_500_000)]]
    commands += [["PEXPIREAT", "list", FAR_MS], ["HPEXPIREAT", "fields", FAR_MS, "FIELDS", 1, 7]]
    with source.client() as client:
        assert not [reply for reply in client.pipeline(commands) if isinstance(reply, ReplyError)]
    archive.mark(source, "large")
    archive.restore(target, "--mark", "large", "--keep-settings")
    assert contents(target) == contents(source)
    assert target.call("HPEXPIRETIME", "fields", "FIELDS", 2, 7, 8) == [FAR_MS, -1]
    assert target.call("CONFIG", "GET", "proto-max-bulk-len")[1] == b"1048576"

    source.call("DEL", *source.call("KEYS", "*"))
    source.call("SET", "session", 1, "EX", 1000)
    archive.mark(source, "session")
    archive.restore(target, "--mark", "session", "--replace", "--shift-expiry")
    assert 0 < target.call("PEXPIRETIME", "session") - source.call("PEXPIRETIME", "session") < 600_000


@pytest.mark.quiet  # A flush waits only 200 ms for its mark.
def test_flushed_cluster_gets_its_data_back(cluster, tmp_path):
    archive = Archive(tmp_path)
    nodes = cluster(3, 4, 3, archive.settings).nodes
    wait_for_full_backup(nodes[1])
    wait_until("the node writes to the chain", lambda: backup_status(nodes[1])["state"] == "ok")
    fill(nodes[0])
    script, expected = nodes[0].call("SCRIPT", "LOAD", "return 7"), contents(nodes[0])
    nodes[1].call("FLUSHALL")
    nodes[1].call("SET", "after", "the flush")
    nodes[1].call("SCRIPT", "FLUSH")
    archive.mark(nodes[0], "flushed")

    # The first restore empties the cluster too, and that must not count as the last flush.
    for _ in range(2):
        assert "before FLUSHALL by user 'default'" in archive.restore(nodes[2], "--before-flush", "--replace")
        assert contents(nodes[0]) == expected
        assert nodes[0].call("EVALSHA", script, 0) == 7
        archive.mark(nodes[0], "restored")
    archive.restore(nodes[2], "--mark", "flushed", "--replace")
    assert contents(nodes[0]) == {(0, b"after"): (b"the flush", -1)}
    archive.restore(nodes[2], "--mark", "restored", "--replace")
    assert contents(nodes[0]) == expected


def test_marks_before_and_after_a_conversion_restore(server, tmp_path):
    archive = Archive(tmp_path)
    node, target = server(archive.settings | {"cluster-port": free_port()}), server()
    for name in ("server", "cluster"):
        if name == "cluster":
            kvorum("cluster", "create", "--nodes", node.address)
        node.call("SET", "key", name)
        wait_until("a mark", lambda name=name: archive.mark(node, name))
    for name in ("server", "cluster"):
        archive.restore(target, "--replace", "--mark", name)
        assert target.call("GET", "key") == name.encode()
