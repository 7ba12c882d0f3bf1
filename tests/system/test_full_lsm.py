"""On a nearly full disk `lsm` answers every request, and deleting a part of the data makes room for writes."""

import os
import shutil
import time

import pytest
from harness import wait_until
from test_full_disk import VALUE_BYTES, answer, assert_holds, fill_until_refused, start_on, write

MB = 1 << 20
DISK_MB = 400
SMALL_LOG = {"log-segment-bytes": "1mb", "snapshot-log-bytes": "4mb", "shards": 1}


def write_until_full(node):
    """Writes until the refusals last, and returns the keys with the beginnings of their values."""
    written, refusals, first = {}, [], 0

    def stays_full():
        nonlocal first
        more = write(node, range(first, first + 100_000))
        first += len(more) + 20
        written.update({key: value[:16] for key, value in more.items()})
        refusals.append(not more)
        return refusals[-30:] == [True] * 30 and len(written) * VALUE_BYTES > 0.8 * DISK_MB * MB

    wait_until("four fifths of the disk hold data, and it is full", stays_full, 300)
    return written


def wait_compacted(node, disk):
    """Another program would take the room that the reserve lends to a running compaction."""

    def files():
        node.call("BLPOP", "nothing", 1)
        return {path for path in (disk / "data/shard-1/lsm").iterdir() if path.suffix in (".sst", ".values")}

    wait_until("the files have stopped changing", lambda: files() == files() == files())


@pytest.mark.root
@pytest.mark.heavy
@pytest.mark.parametrize(("filler", "shards"), [("itself", 1), ("itself", 4), ("another program", 1)])
def test_deleting_a_fifth_of_the_keys_restores_writes(small_disk, server, filler, shards):
    disk = small_disk(DISK_MB)
    node = start_on(disk, server(SMALL_LOG | {"shards": shards}, "lsm", start=False)).start()
    if filler == "itself":
        keys = write_until_full(node)
    else:
        keys = {key: value[:16] for key, value in write(node, range(4000)).items()}
        wait_compacted(node, disk)
        fill_until_refused(node, disk)
    deleted = list(keys)[::5]
    assert node.call("DEL", *deleted) == len(deleted)
    new_keys = range(10**6, 10**6 + len(deleted) // 3)
    values = {}
    wait_until(
        "a third of the deleted data fits again",
        lambda: values.update(write(node, (it for it in new_keys if f"key:{it}" not in values))) or len(values) == len(new_keys),
        120,
    )
    node.kill()
    node.start()
    assert_holds(node, values)
    with node.client() as client:
        found = client.pipeline([("GETRANGE", key, 0, 15) for key in keys])
    assert found == list((keys | dict.fromkeys(deleted, b"")).values())


@pytest.mark.root
@pytest.mark.heavy
def test_a_tree_without_room_for_its_compaction_answers_every_request(small_disk, server):
    """The files are written on a large disk, so the next compaction takes them all."""
    # At level 8, the values are in the tree.
    node = server(SMALL_LOG | {"snapshot-log-bytes": "16mb", "max-feature-level": 8}, "lsm")
    values = write(node, range(2400))
    node.stop()
    disk = small_disk(210)
    shutil.copytree(node.directory, disk / "data")
    node.settings["lsm-write-buffer-bytes"] = "1mb"
    start_on(disk, node).start()
    # Each compressible value fills a memtable, and takes almost no space.
    added = [("MSET", *(it for key in range(20) for it in (f"new:{n}:{key}", os.urandom(VALUE_BYTES)))) for n in range(10)]
    replies = []
    for command in added + [("SET", "report", b"%08d" % number * 140_000) for number in range(70)]:
        replies.append(answer(node, *command))
        time.sleep(0.05)
    # The compaction fills the disk for a moment each time that it is tried.
    assert "OK" in replies
    assert all(reply == "OK" or reply.startswith("MISCONF") for reply in replies)
    assert_holds(node, values)
    fill_until_refused(node, disk)
    # The other program may have taken what the reserve has just released for the log.
    wait_until("deletions are taken", lambda: answer(node, "DEL", *list(values)[::10]) == len(values) // 10, 30)
    # The compactions for these deletions begin, and fail.
    node.call("BLPOP", "nothing", 5)
    wait_until("the flush is taken", lambda: answer(node, "FLUSHALL") == "OK", 30)
    wait_until("writes are accepted", lambda: len(write(node, range(100))) == 100, 60)


@pytest.mark.heavy
@pytest.mark.parametrize("settings", [{}, {"disk-reserve-bytes": "64mb"}], ids=["default", "configured"])
def test_the_reserve_grows_with_the_files_unless_it_is_configured(server, settings):
    node = server(SMALL_LOG | settings, "lsm")
    if shutil.disk_usage(node.directory).free < 4000 * MB:
        pytest.skip("the disk has no room for a larger reserve")
    write(node, range(1200))
    node.call("BLPOP", "nothing", 2)
    reserve_bytes = lambda: (node.directory / "log" / "reserve.tmp").stat().st_blocks * 512 // MB  # noqa: E731
    wait_until("the reserve has its size", lambda: reserve_bytes() == 64 if settings else 96 <= reserve_bytes() <= 160)
