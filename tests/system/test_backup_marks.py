"""Marks of backups: before flushes, in an idle server, and with the users and functions of their instant."""

import threading

import pytest
from backups import Archive, backup_status, contents, wait_for_full_backup
from clusters import wait_healthy
from harness import ReplyError, wait_until

# Only labelled marks can have the last writes.
RARE = {"backup-mark-interval-ms": 60000}


def start(request, shape, settings):
    if shape == "cluster":
        nodes = request.getfixturevalue("cluster")(nodes=3, shards=3, settings=settings).nodes
        wait_healthy(nodes[0])
    else:
        nodes = [request.getfixturevalue("server")({**settings, "shards": shape})]
    wait_for_full_backup(nodes[0])
    for node in nodes:
        wait_until("the node writes to the chain", lambda node=node: backup_status(node)["state"] == "ok")
    return nodes


def values(node):
    return {(db, key.decode()): value.decode() for (db, key), (value, _) in contents(node).items()}


def flush_labels(archive):
    return [mark for chain in archive.list()["chains"] for mark in chain["marks"] if mark["before"]]


def before_flush(archive, source, target):
    # This mark returns when all before it can be restored.
    archive.mark(source, "after")
    archive.restore(target, "--before-flush", "--replace")
    return values(target)


@pytest.mark.parametrize("shape", [1, 4, "cluster"])
@pytest.mark.quiet  # A flush waits only 200 ms for its mark.
def test_mark_has_the_pipeline_before_a_flush_and_nothing_after(request, server, tmp_path, shape):
    archive, target = Archive(tmp_path), server()
    nodes = start(request, shape, {**archive.settings, **RARE})
    flushes = [[("FLUSHALL",)], [("MULTI",), ("SET", "queued", "x"), ("FLUSHDB",), ("EXEC",)], [("FLUSHDB", "ASYNC")]]
    if shape == 1:
        flushes.append([("SWAPDB", 0, 1)])
    for number, flush in enumerate(flushes):
        node = nodes[number % len(nodes)]
        expected = values(node) | {(0, f"key{key}"): str(number) for key in range(20)}
        with node.client() as client:
            writes = [("SET", f"key{key}", number) for key in range(20)]
            replies = client.pipeline([*writes, *flush, ("SET", "later", number)])
        assert not any(isinstance(reply, ReplyError) for reply in replies), replies
        assert node.call("GET", "key0") is None
        assert before_flush(archive, node, target) == expected, flush


@pytest.mark.quiet  # A flush waits only 200 ms for its mark.
def test_only_flushes_that_may_run_are_labelled(request, tmp_path):
    archive = Archive(tmp_path)
    [node] = start(request, 1, archive.settings)
    node.call("ACL", "SETUSER", "reader", "on", ">secret", "+get", "~*")
    node.call("ACL", "SETUSER", "cleaner", "on", ">secret", "+@all", "~*")
    with node.client() as client:
        client.pipeline([("MULTI",), ("FLUSHALL",), ("DISCARD",), ("MULTI",), ("FLUSHALL",), ("NOSUCH",), ("EXEC",)])
        client.call("EVAL", "if ARGV[1] then redis.call('FLUSHALL') end", 0)
        client.call("AUTH", "reader", "secret")
        with pytest.raises(ReplyError, match="NOPERM"):
            client.call("FLUSHALL")
        client.call("AUTH", "cleaner", "secret")
        assert client.pipeline([("FLUSHDB",), ("FLUSHALL",)]) == ["OK", "OK"]
        harmless = [("FLUSHDB", 3), ("FLUSHALL", "NOW"), ("SWAPDB", 0, 99), ("SWAPDB", "x", 1), ("SWAPDB", 1, 1)]
        client.pipeline([*harmless, ("MULTI",), *harmless, ("EXEC",)])
    archive.mark(node, "after")
    labels = [(mark["before"], mark["user"]) for mark in flush_labels(archive)]
    assert labels == [("FLUSHDB", "cleaner"), ("FLUSHALL", "cleaner")]


def test_idle_server_uploads_nothing_and_stays_current(request, tmp_path):
    archive = Archive(tmp_path)
    [node] = start(request, 4, archive.settings)
    node.call("SET", "key", "value")

    def wait_for_point(time):
        wait_until("the restorable point advances", lambda: int(backup_status(node)["restorable_ms"]) > time)

    archive.mark(node, "last")
    seconds, micros = map(int, node.call("TIME"))
    # A periodic mark may have been taken during the upload of the named one.
    wait_for_point(seconds * 1000 + micros // 1000 + 500)
    objects = archive.objects()
    wait_for_point(int(backup_status(node)["restorable_ms"]) + 700)
    assert archive.objects() == objects


def test_mark_is_one_instant_of_all_shards(request, server, tmp_path):
    archive, target = Archive(tmp_path), server()
    nodes = start(request, "cluster", archive.settings)
    keys, done, rounds = [f"counter{key}" for key in range(8)], threading.Event(), []

    def count():
        with nodes[1].client() as client:
            while not done.is_set():
                rounds.append([client.call("INCR", key) for key in keys])

    writer = threading.Thread(target=count)
    writer.start()
    try:
        wait_until("a round is written", lambda: rounds)
        acknowledged = [(len(rounds), archive.mark(nodes[number], f"m{number}")) for number in range(3)]
    finally:
        done.set()
        writer.join()
    for number, (least, _) in enumerate(acknowledged):
        archive.restore(target, "--mark", f"m{number}", "--replace")
        counts = [int(target.call("GET", key)) for key in keys]
        assert counts == sorted(counts, reverse=True) and counts[0] - counts[-1] <= 1 and counts[-1] >= least
