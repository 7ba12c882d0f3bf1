"""Redis's ways to back up and restore: SAVE and copy dump.rdb; put a copy back and start."""

import os
import shutil

import pytest
from harness import ReplyError, info
from test_configuration import Configured
from test_redis_files import SET, keys_in, kvorum, rdb, refusal, string

WAYS = {"redis.conf": ["redis.conf"], "appendonly no": ["--dir", ".", "--appendonly", "no"], "no setting": ["--dir", "."]}


@pytest.fixture(params=WAYS)
def node(request, tmp_path, servers):
    """A server that has not started yet."""
    servers.append(node := Configured("kvorum", tmp_path / "home"))
    (node.directory / "redis.conf").write_text("timeout 0\n")
    node.arguments, node.dump = list(WAYS[request.param]), node.directory / "dump.rdb"
    return node


def keys(node):
    return sorted(node.call("KEYS", "*"))


def start_once_with(node, choice):
    node.arguments += ["--changed-redis-files", choice]
    node.start()
    del node.arguments[-2:]
    return node


def put_back(node, content):
    node.dump.write_bytes(content)
    # The clock of a file system is coarse, and an operator is slower than a test.
    os.utime(node.dump, (later := node.dump.stat().st_mtime + 1, later))


def test_save_after_the_switch_writes_dump_rdb_and_keeps_the_original(node):
    node.dump.write_bytes(original := rdb(string(b"theirs")))
    node.dump.chmod(0o640)
    node.start()
    for count in (2, 3):
        node.call("SET", count, 1)
        node.call("SAVE")
        assert keys_in(node.dump) == count
        node.stop()
        node.start()
    assert node.dump.stat().st_mode & 0o777 == 0o640
    assert [path.read_bytes() for path in node.directory.glob("*dump.rdb?*") if path.is_file()] == [original]
    node.stop()
    put_back(node, original)
    assert "--changed-redis-files load" in refusal(node)


@pytest.mark.parametrize("choice", ["load", "ignore"])
@pytest.mark.parametrize("source", ["last save", "older save", "other server"])
def test_a_backup_that_is_put_back_is_neither_skipped_nor_overwritten(node, server, source, choice):
    saver = server() if source == "other server" else node
    for each in {node.start(), saver}:
        each.call("SET", "backed up", 1)
    saver.call("SAVE")
    backup = (saver.directory / "dump.rdb").read_bytes()
    node.call("RENAME", "backed up", "later")
    if source == "older save":
        node.call("SAVE")
    node.kill()
    put_back(node, backup)
    for _ in range(2):
        assert "--changed-redis-files load" in refusal(node)
    expected = [b"backed up" if choice == "load" else b"later"]
    assert keys(start_once_with(node, choice)) == expected
    node.kill()
    node.start().call("SAVE")
    assert (node.directory / "dump.rdb.kept-1").read_bytes() == backup
    node.stop()
    assert keys(node.start()) == expected


def test_a_backup_that_is_put_back_before_the_stop_survives_it(node):
    node.start().call("SET", "key", 1)
    put_back(node, backup := rdb(string(b"backed up")))
    with pytest.raises(ReplyError, match="saved to kvorum-dump.rdb"):
        node.call("SAVE")
    with node.client() as client:
        assert info(client, "persistence")["rdb_last_bgsave_status"] == "err"
    assert node.stop() == 0 and node.dump.read_bytes() == backup
    assert "--changed-redis-files load" in refusal(node)
    assert keys(start_once_with(node, "load")) == [b"backed up"]


def test_an_export_is_a_backup_where_redis_would_load_it(node, tmp_path):
    node.start().call("SET", "exported", 1)
    assert kvorum("export", tmp_path / "export.rdb", "--port", node.port)[0] == 0
    is_append_only = node.call("CONFIG", "GET", "appendonly")[1] == b"yes"
    node.call("FLUSHALL")
    node.stop()
    put_back(node, (tmp_path / "export.rdb").read_bytes())
    assert node.start().stop() == 0 if is_append_only else "--changed-redis-files load" in refusal(node)
    assert keys(start_once_with(node, "load")) == [b"exported"]


@pytest.mark.parametrize("copy", [shutil.copy, shutil.copy2])
def test_a_copy_of_the_whole_directory_starts(node, tmp_path, copy):
    node.start().call("SAVE")
    node.call("SET", "after the save", 1)
    node.kill()
    shutil.copytree(node.directory.rename(tmp_path / "original"), node.directory, copy_function=copy)
    for _ in range(2):
        assert keys(node.start()) == [b"after the save"]
        node.kill()
    node.start().call("SAVE")
    assert not list(node.directory.glob("*.kept-*"))


@pytest.mark.parametrize("saves", [False, True])
def test_a_directory_of_the_last_release_starts(node, server, saves):
    (other := server()).call("SET", "loaded", 1)
    other.call("SAVE")
    shutil.copy(other.directory / "dump.rdb", node.dump)
    node.arguments += ["--max-feature-level", 8]
    node.start()
    if saves:
        node.call("SAVE")
    node.kill()
    del node.arguments[-2:]
    # That release did not record a file of another kvorum server.
    (record,) = node.directory.rglob("kvorum-redis-files")
    record.write_text("\n")
    for _ in range(2):
        assert keys(node.start()) == [b"loaded"]
        node.kill()


def test_servers_that_share_dump_rdb_do_not_take_it_for_a_backup(tmp_path, servers):
    for name in "ab":
        servers.append(each := Configured("kvorum", tmp_path))
        (tmp_path / f"{name}.conf").write_text(f"appendonly yes\nappendfilename {name}.aof\n")
        each.arguments = [f"{name}.conf"]
        each.start().call("SET", name, 1)
    assert [each.stop() for each in servers] == [0, 0]
    assert [keys(each.start()) for each in servers] == [[b"a"], [b"b"]]


def test_a_backup_wins_over_the_append_only_file_of_the_switch(server):
    node = server({"appendonly": "yes"}, start=False)
    node.dump = node.directory / "dump.rdb"
    (node.directory / "appendonly.aof").write_bytes(SET)
    node.start().call("SET", "backed up", 1)
    node.call("SAVE")
    node.call("FLUSHALL")
    node.stop()
    put_back(node, node.dump.read_bytes())
    node.settings["changed-redis-files"] = "load"
    assert keys(node.start()) == [b"backed up", b"later"]
