"""Undoing a flush restores the state before the last one, and no access that was revoked since."""

from functools import partial

import pytest
from backups import Archive, backup_status, wait_for_full_backup
from harness import ReplyError, wait_until

SCRIPT = "return redis.call('FLUSHALL')"
LIBRARY = "#!lua name=tools\nredis.register_function('wipe', function() return redis.call('FLUSHDB') end)"
FLUSHES = {
    "script": [("EVAL", SCRIPT, 0)],
    "argument": [("EVAL", "return redis.call(ARGV[1])", 0, "flushall")],
    "script with INFO": [("EVAL", f"redis.call('INFO', 'keyspace') {SCRIPT}", 0)],
    "function": [("FCALL", "wipe", 0)],
    "script in a block": [("MULTI",), ("SET", "queued", 1), ("EVAL", SCRIPT, 0), ("EXEC",)],
    "watched block": [("WATCH", "a"), ("MULTI",), ("FLUSHALL",), ("EXEC",)],
    "before an aborted block": [("FLUSHALL",), ("WATCH", "a"), ("SET", "a", 1), ("DEL", "a"), ("MULTI",), ("FLUSHDB",), ("EXEC",)],
    "before a script that does not flush": [("EVAL", SCRIPT, 0), ("EVAL", f"if ARGV[1] then {SCRIPT} end", 0)],
}


@pytest.fixture
def archive(tmp_path):
    made = Archive(tmp_path)
    # Only marks on demand have the last writes.
    made.settings |= {"backup-mark-interval-ms": 60_000, "backup-upload-interval-ms": 600_000}
    return made


def start(request, archive, shape):
    if shape == "cluster":
        nodes = request.getfixturevalue("cluster")(shards=3, settings=archive.settings).nodes
    else:
        nodes = [request.getfixturevalue("server")(archive.settings | {"shards": shape})]
    for node in nodes:
        wait_until("backups work", lambda node=node: backup_status(node)["state"] == "ok")
    return nodes


def flush_and_undo(archive, node, name):
    """Returns False if the flush got no mark. It waits only 200 ms for one, which a busy machine may miss."""
    with node.client() as client:
        replies = client.pipeline([("MSET", "a", name, "b", name), *FLUSHES[name]])
    assert not any(isinstance(reply, ReplyError) for reply in replies) and node.call("DBSIZE") == 0, replies
    try:
        archive.restore(node, "--before-flush")
    except AssertionError as failure:
        if "no mark right before the last flush" in str(failure):
            return False
        raise
    return True


@pytest.mark.heavy
@pytest.mark.parametrize("shape", [1, 4, "cluster"])
def test_the_flush_that_ran_last_is_undone(request, archive, shape):
    nodes = start(request, archive, shape)
    nodes[0].call("FUNCTION", "LOAD", LIBRARY)
    nodes[0].call("FLUSHALL")
    for number, name in enumerate(FLUSHES):
        node = nodes[number % len(nodes)]
        wait_until(f"a flush gets its mark: {name}", partial(flush_and_undo, archive, node, name))
        assert node.call("MGET", "a", "b", "queued") == [name.encode(), name.encode(), None]


@pytest.mark.parametrize("shape", [1, 4])
@pytest.mark.parametrize("script", ["return redis.call('FLUSH' .. 'ALL')", "return redis.call('SWAPDB', 0, 1)"])
def test_a_flush_without_a_mark_is_not_mistaken_for_an_earlier_one(request, archive, shape, script):
    [node] = start(request, archive, shape)
    node.call("FLUSHALL")
    node.call("SET", "key", "value")
    node.call("EVAL", script, 0)
    refusal = archive.restore(node, "--before-flush", "--replace", code=1)
    assert "no mark right before the last flush" in refusal and "--at" in refusal


@pytest.mark.quiet  # A flush waits only 200 ms for its mark.
def test_a_mark_that_a_crash_has_lost_is_noticed(server, archive):
    wait_for_full_backup(node := server(archive.settings))
    node.call("FLUSHALL")
    node.call("SET", "key", "value")
    archive.mark(node, "filled")
    node.kill()
    # Without its archive, the server keeps marks only in memory.
    hidden = archive.path.rename(archive.path.with_name("hidden"))
    node.start().call("FLUSHALL")
    node.kill()
    hidden.rename(archive.path)
    assert "no mark right before the last flush" in archive.restore(node.start(), "--before-flush", code=1)


def can_log_in(node, user, password):
    try:
        return node.call("AUTH", user, password) == "OK"
    except ReplyError:
        return False


@pytest.mark.parametrize("into", ["the writer", "a new server"])
def test_revoked_access_stays_revoked(server, archive, into):
    node = server(archive.settings)
    for user in ("deleted", "rotated", "disabled", "unchanged"):
        node.call("ACL", "SETUSER", user, "on", ">old", "~*", "+@all")
    archive.mark(node, "good")
    for change in ("DELUSER deleted", "SETUSER rotated resetpass >new", "SETUSER disabled off"):
        node.call("ACL", *change.split())
    if into == "a new server":
        archive.mark(node, "revoked")
        node = server()
    archive.restore(node, "--mark", "good")
    node.kill()
    node.start()
    assert [user for user in ("deleted", "rotated", "disabled", "unchanged") if can_log_in(node, user, "old")] == ["unchanged"]
    assert can_log_in(node, "rotated", "new")

    archive.restore(node, "--mark", "good", "--restore-users")
    assert all(can_log_in(node, user, "old") for user in ("deleted", "rotated", "disabled"))
