"""A planned stop archives the last writes, or says that it could not."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from backups import Archive, backup_status, wait_for_full_backup
from buckets import Bucket
from harness import Disconnected, ReplyError, wait_until

# Nothing but the stop archives a write.
RARE = {"backup-mark-interval-ms": 60_000, "backup-upload-interval-ms": 600_000}
UNARCHIVED = "the last writes are not in the backup archive"


@pytest.fixture
def archive(tmp_path):
    made = Archive(tmp_path)
    made.settings |= RARE
    return made


def restored_count(archive, server):
    assert "warning" not in archive.restore(target := server())
    return sum(int(target.call("GET", key)) for key in target.call("KEYS", "*"))


def count_to(node, total):
    for number in range(total):
        node.call("INCR", f"counter-{number % 16}")


def ready_nodes(cluster, archive, **options):
    nodes = cluster(shards=3, settings=archive.settings, **options).nodes
    for node in nodes:
        wait_until("backups work", lambda node=node: backup_status(node)["state"] == "ok")
    return nodes


@pytest.mark.parametrize("how", ["signal", "command"])
def test_a_server_archives_its_last_writes(server, archive, how):
    wait_for_full_backup(node := server(archive.settings | {"shards": 2}))
    count_to(node, 40)
    if how == "command":
        with pytest.raises(Disconnected):
            node.call("SHUTDOWN")
        node.process.wait(60)
    assert node.stop() == 0
    assert restored_count(archive, server) == 40


def test_a_stop_right_after_the_first_start_waits_for_the_full_backup(server, archive):
    count_to(node := server(archive.settings), 1)
    assert node.stop() == 0
    assert restored_count(archive, server) == 1


@pytest.mark.heavy
def test_a_cluster_that_stops_at_once_archives_its_last_writes(server, cluster, archive):
    nodes = ready_nodes(cluster, archive)
    count_to(nodes[0], 40)
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda node: node.stop(), nodes)) == [0, 0, 0]
    assert restored_count(archive, server) == 40


@pytest.mark.heavy
def test_the_node_that_takes_the_majority_archives_the_writes_of_the_others(server, cluster, archive):
    nodes, acknowledged, is_over = ready_nodes(cluster, archive), [], threading.Event()

    def count():
        while not is_over.is_set():
            with suppress(ReplyError, Disconnected, OSError):
                acknowledged.append(nodes[2].call("INCR", "counter"))

    (writer := threading.Thread(target=count)).start()
    try:
        for node in nodes[:2]:
            before = len(acknowledged)
            wait_until("more writes", lambda before=before: len(acknowledged) > before)
            assert node.stop() == 0
        assert nodes[2].stop() == 0
    finally:
        is_over.set()
        writer.join()
    assert restored_count(archive, server) >= acknowledged[-1]


@pytest.mark.quiet  # A node with successors waits only five seconds.
@pytest.mark.parametrize("level", [8, 9])
def test_one_node_archives_the_writes_before_its_stop(server, cluster, archive, level):
    archive.settings["max-feature-level"] = level
    nodes = ready_nodes(cluster, archive)
    count_to(nodes[0], 40)
    assert nodes[0].stop() == 0
    for node in nodes[1:]:
        node.kill()
    assert restored_count(archive, server) == 40


@pytest.mark.heavy
@pytest.mark.parametrize("hangs", [False, True])
def test_an_unreachable_archive_fails_the_stop_in_bounded_time(server, hangs):
    bucket, released = Bucket(), threading.Event()
    link = bucket.link()
    try:
        wait_for_full_backup(node := server(link.settings))
        link.admits = lambda _method, _name: hangs and released.wait()
        count_to(node, 3)
        assert node.stop() == 1
        assert UNARCHIVED in node.log_tail() and "everything is on disk" in node.log_tail()
        link.admits = lambda _method, _name: True
        assert node.start().call("DBSIZE") == 3 and node.stop() == 0
    finally:
        released.set()
        bucket.close()


def test_a_standby_has_nothing_to_archive(server, archive):
    wait_for_full_backup(server(archive.settings))
    count_to(standby := server(archive.settings), 1)
    wait_until("it finds the archive", lambda: backup_status(standby)["storage_error"])
    assert standby.stop() == 0 and UNARCHIVED not in standby.log_tail()
