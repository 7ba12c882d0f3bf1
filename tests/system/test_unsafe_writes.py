"""A server that knows a write to be unsafe refuses it."""

import shutil
import signal

import pytest
from clusters import codes, leader_first, wait_for_problem
from harness import ReplyError, info, wait_until

WRITES = [("SET", "other", 1), ("DEL", "key"), ("FLUSHALL",), ("EVAL", "redis.call('DEL', 'key')", 0), ("BLPOP", "list", 1)]
DELETED = ["*", "log/*", "log/*.log", "metadata", "shard-1"]


def delete(node, pattern):
    # A running node creates and renames files meanwhile.
    node.freeze()
    paths = list(node.directory.glob(pattern))
    assert paths
    for path in paths:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    node.process.send_signal(signal.SIGCONT)


def error_of(node, *command):
    with node.client() as client:
        (reply,) = client.pipeline([command])
    return str(reply) if isinstance(reply, ReplyError) else ""


def assert_only_reads_work(node, words):
    for write in WRITES:
        assert words in error_of(node, *write), write
    with node.client() as client:
        assert isinstance(client.pipeline([("MULTI",), ("INCR", "key"), ("EXEC",)])[-1], ReplyError)
    assert node.call("GET", "key") == node.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "key") == b"1"


def fill(node):
    node.call("SET", "key", 1)
    node.call("RPUSH", "list", 1)


@pytest.mark.parametrize("deleted", DELETED)
def test_a_server_without_its_files_serves_only_reads(server, deleted):
    fill(node := server())
    assert "files-missing" not in codes(node)
    delete(node, deleted)
    wait_for_problem(node, "files-missing", "kvorum export")
    assert "disk-full" not in codes(node)
    assert_only_reads_work(node, "MISCONF files in the data directory were deleted")
    assert node.stop() == 1


@pytest.mark.parametrize(
    ("engine", "deleted"),
    [("hash", "shard-1/snapshot-*.kvs"), ("hash", "metadata/snapshot-*.kvs"), ("lsm", "shard-1/lsm"), ("btree", "shard-1/btree/*")],
)
def test_a_server_without_the_files_behind_its_log_serves_only_reads(server, engine, deleted):
    fill(node := server({"enable-debug-command": "yes"}, engine=engine))
    node.call("DEBUG", "RELOAD")
    wait_until("a snapshot", lambda: list(node.directory.glob(deleted)))
    delete(node, deleted)
    wait_for_problem(node, "files-missing", "kvorum export")
    assert_only_reads_work(node, "MISCONF files in the data directory were deleted")


def test_a_server_without_an_older_log_segment_serves_only_reads(server):
    fill(node := server({"log-segment-bytes": "64kb"}))
    while len(segments := sorted(node.directory.glob("log/*.log"))) < 4:
        node.call("SET", "filler", "x" * 30_000)
    segments[1].unlink()
    wait_for_problem(node, "files-missing", "kvorum export")
    assert_only_reads_work(node, "MISCONF files in the data directory were deleted")


@pytest.mark.heavy
def test_a_replica_without_its_snapshot_is_rebuilt(cluster):
    leader, hit, _ = leader_first(cluster(settings={"enable-debug-command": "yes"}))
    fill(leader)
    hit.call("DEBUG", "RELOAD")
    delete(hit, "shard-1/snapshot-*")
    wait_until("the finding", lambda: "some of its files were deleted" in info(hit, "scrub").get("scrub_last_finding", ""))
    wait_until("the rebuild", lambda: not codes(leader) and not (hit.directory / "shard-1" / "DAMAGED").exists(), 60)
    hit.kill()
    with hit.start().client() as client:
        client.call("CLIENT", "READ-POLICY", "stale")
        wait_until("the rebuilt replica has the key", lambda: client.call("GET", "key") == b"1")


def test_writes_resume_when_the_directory_is_back(server, engine):
    fill(node := server(engine=engine))
    moved = node.directory.rename(node.directory.with_name("moved"))
    wait_for_problem(node, "files-missing")
    assert "MISCONF" in error_of(node, "INCR", "key")
    moved.rename(node.directory)
    wait_until("a write", lambda: node.call("SET", "later", 1))
    node.kill()
    assert node.start().call("MGET", "key", "later") == [b"1", b"1"]


def test_a_copy_in_the_place_of_the_directory_is_noticed(server):
    node = server()
    shutil.copytree(moved := node.directory.rename(node.directory.with_name("moved")), node.directory)
    wait_for_problem(node, "files-missing")
    node.stop()
    assert "everything is on disk" not in (log := (moved / "server.log").read_text()) and "will lack data" in log


@pytest.mark.heavy
@pytest.mark.parametrize("deleted", DELETED)
def test_a_node_without_its_files_counts_for_no_majority(cluster, deleted):
    hit, asked, third = leader_first(cluster())
    fill(asked)
    delete(hit, deleted)
    wait_for_problem(asked, "files-missing", "kvorum cluster replace")
    assert "disk-full" not in codes(asked)
    for node in (asked, hit):
        wait_until("the other two take writes", lambda node=node: node.call("SET", "other", 1))
    third.kill()
    assert error_of(asked, "SET", "alone", 1)


def test_min_replicas_to_write_counts_the_replicas_of_a_live_export(server):
    fill(node := server())
    node.call("CONFIG", "SET", "min-replicas-to-write", 1)
    assert_only_reads_work(node, "NOREPLICAS")
    wait_for_problem(node, "writes-refused", "NOREPLICAS")
    with node.client() as replica:
        node.call("CONFIG", "SET", "min-replicas-max-lag", 3600)
        replica.send(replica.encode(["SYNC"]))
        wait_until("a write", lambda: node.call("SET", "other", 1))
        node.call("CONFIG", "SET", "min-replicas-max-lag", 1)
        wait_until("the silent replica does not count", lambda: "NOREPLICAS" in error_of(node, "SET", "other", 1))
    node.call("CONFIG", "SET", "min-replicas-max-lag", 0)
    assert node.call("SET", "other", 1) == "OK"


def test_min_replicas_to_write_holds_from_the_start(server):
    assert "NOREPLICAS" in error_of(server({"min-slaves-to-write": 1}), "SET", "key", 1)


@pytest.mark.heavy
def test_min_replicas_to_write_counts_running_followers(cluster):
    leader, follower, other = leader_first(cluster(settings={"min-replicas-to-write": 2, "node-timeout": 1000}))
    wait_until("a write", lambda: follower.call("SET", "key", 1))
    other.kill()
    for node in (leader, follower):
        wait_until("a refusal", lambda node=node: "NOREPLICAS" in error_of(node, "SET", "key", 1))
        with node.client() as client:
            assert info(client, "replication")["connected_slaves"] == "1"
    other.start()
    wait_until("a write", lambda: follower.call("SET", "key", 2))
