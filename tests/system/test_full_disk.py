"""Deletions work on a full disk, their space comes back, and ordinary writes work again without a restart."""

import contextlib
import itertools
import os
import shutil

import pytest
from harness import ReplyError, info, wait_until
from test_order import transactions

VALUE_BYTES = 50_000


def answer(node, *args):
    """The reply, or the text of the error."""
    try:
        return node.call(*args)
    except ReplyError as error:
        return str(error)


def start_on(disk, node):
    """Moves a server's data to a small disk. Its own log stays outside, where it can be written."""
    node.settings["dir"] = disk / "data"
    return node


def fill_from_outside(disk):
    with open(disk / "other-program", "ab", buffering=0) as file:
        for size in (1 << 20, 4096):
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(size))


def write(node, keys, batch=20):
    """Writes incompressible values until one is refused. Returns those that were acknowledged."""
    written, keys = {}, iter(keys)
    with node.client() as client:
        while values := {f"key:{number}": os.urandom(VALUE_BYTES) for number in itertools.islice(keys, batch)}:
            replies = client.pipeline([("SET", *pair) for pair in values.items()])
            written |= {key: value for (key, value), reply in zip(values.items(), replies, strict=False) if reply == "OK"}
            if errors := {str(reply) for reply in replies if reply != "OK"}:
                print("refused:", errors)
                break
    return written


def fill_until_refused(node, *disks):
    """Fills the disks again and again, because a node that runs short deletes the spare files of its log."""

    def is_refused():
        for disk in disks:
            fill_from_outside(disk)
        return "MISCONF" in answer(node, "SET", "probe", 1)

    wait_until("writes are refused", is_refused, 30)


def wait_writable(node):
    wait_until("writes are accepted", lambda: answer(node, "SET", "probe", 1) == "OK", 45)


def assert_holds(node, values):
    with node.client() as client:
        assert [key for key, value in values.items() if client.call("GET", key) != value] == []


@pytest.mark.root
def test_deletions_work_on_a_disk_that_another_program_has_filled(small_disk, server, engine):
    disk = small_disk(64)
    node = start_on(disk, server(engine=engine, start=False)).start()
    values = write(node, range(120))
    node.call("HSET", "hash", "a", 1, "b", 2)
    node.call("SET", "short-lived", 1, "PX", 1500)
    fill_until_refused(node, disk)

    assert node.call("DEL", "key:0") == 1
    assert node.call("UNLINK", "key:1") == 1
    assert node.call("HDEL", "hash", "a") == 1
    with node.client() as client:
        wait_until("the key is swept", lambda: info(client, "stats")["expired_keys"] == "1", 30)
    assert node.call("GET", "key:2") == values["key:2"]
    assert node.call("FLUSHALL") == "OK"

    wait_writable(node)
    wait_until("the space is back", lambda: shutil.disk_usage(disk).free > 4 << 20, 30)
    values = write(node, range(200, 210))
    assert len(values) == 10
    node.kill()
    node.start()
    assert_holds(node, values)
    assert node.call("DBSIZE") == 11


@pytest.mark.root
@pytest.mark.parametrize("fsync", ["everysec", "always"])
@pytest.mark.parametrize("removal", ["FLUSHALL", "DEL"])
def test_a_server_that_has_filled_its_disk_recovers(small_disk, server, engine, fsync, removal):
    disk = small_disk(48)
    node = start_on(disk, server({"appendfsync": fsync, "shards": 2}, engine, start=False)).start()
    values = write(node, range(5000))
    assert 100 < len(values) < 5000
    kept = dict(itertools.islice(values.items(), 10)) if removal == "DEL" else {}
    if removal == "DEL":
        assert node.call("DEL", *(key for key in values if key not in kept)) == len(values) - len(kept)
    else:
        assert node.call("FLUSHALL") == "OK"
    wait_writable(node)
    new_keys, is_stuck = range(6000, 6200), False
    try:
        wait_until("ten megabytes fit again", lambda: len(write(node, new_keys)) == len(new_keys), 45)
    except AssertionError:
        if (engine, removal) != ("btree", "DEL"):
            raise
        is_stuck = True
        node.call("DEL", *(f"key:{number}" for number in new_keys))
        wait_until("the space is back", lambda: shutil.disk_usage(disk).free > 24 << 20, 45)
        wait_until("ten megabytes fit now", lambda: len(write(node, new_keys)) == len(new_keys), 45)
    assert_holds(node, kept)
    node.kill()
    node.start()
    assert_holds(node, kept)
    assert node.call("EXISTS", *values) == len(kept)
    if is_stuck:
        pytest.xfail("writes that refill the disk before the deleted data is reclaimed block it until the next deletion")


@pytest.mark.root
def test_a_server_starts_on_a_full_disk(small_disk, server, engine):
    disk = small_disk(64)
    node = start_on(disk, server(engine=engine, start=False)).start()
    values = write(node, range(120))
    node.kill()
    fill_from_outside(disk)
    node.start()
    assert_holds(node, values)
    assert node.call("FLUSHALL") == "OK"
    wait_writable(node)


def cluster_on_small_disks(cluster, small_disk, engine, sizes_mib, settings=None):
    made = cluster(shards=2, engine=engine, settings=settings, start=False)
    disks = [small_disk(mib) for mib in sizes_mib]
    for disk, node in zip(disks, made.nodes, strict=False):
        start_on(disk, node)
    made.start().wait_healthy()
    return made, disks


@pytest.mark.root
def test_cancel_and_deletions_work_when_all_disks_are_full(small_disk, cluster, engine):
    made, disks = cluster_on_small_disks(cluster, small_disk, engine, [96] * 3, {"snapshot-bytes-per-second": "64kb"})
    node = made.nodes[0]
    assert len(write(node, range(120))) == 120
    job = node.call("CLUSTER", "RESHARD", 3)[0]
    wait_until("the new shard exists", lambda: len(made.status()["shards"]) == 3)
    fill_until_refused(node, *disks)

    made.cli("cancel", job.decode() if isinstance(job, bytes) else job, "--node", node.address)
    assert node.call("DEL", "key:0", "key:1", "key:2") == 3
    assert node.call("FLUSHALL") == "OK"

    wait_writable(node)
    wait_until("the cluster is healthy", lambda: (status := made.status())["healthy"] and status["settled"], 90)
    # Each leader counts a follower as full for a second after its last notice, so the shards resume one by one.
    wait_until("all shards take writes", lambda: len(write(node, range(10))) == 10, 15)


@pytest.mark.root
@pytest.mark.parametrize("sizes_mib", [[48, 48, 48], [40, 52, 200]], ids=["equal", "unequal"])
def test_a_cluster_that_has_filled_its_disks_recovers(small_disk, cluster, engine, sizes_mib):
    made, _ = cluster_on_small_disks(cluster, small_disk, engine, sizes_mib)
    node = made.nodes[2]
    for first in range(0, 6000, 1000):
        write(node, range(first, first + 1000), batch=4)
    wait_until("the flush is taken", lambda: answer(node, "FLUSHALL") == "OK", 30)
    wait_writable(node)
    wait_until("five megabytes fit again", lambda: len(write(node, range(100), batch=4)) == 100, 45)


@pytest.mark.parametrize("engine", ["lsm", "btree"])
@pytest.mark.parametrize("removal", ["FLUSHALL", "DEL"])
def test_engine_files_shrink_after_a_large_deletion(server, engine, removal):
    node = server({"shards": 1, "snapshot-log-bytes": "4mb"}, engine)
    node.call("SET", "other", "kept")
    with node.client() as client:
        for field in range(500):
            client.call("HSET", "hash", field, os.urandom(VALUE_BYTES))
    wait_until("the rows are in files", lambda: node.disk_bytes(f"shard-1/{engine}") > 16 << 20)
    node.call(*(["DEL", "hash"] if removal == "DEL" else ["FLUSHALL"]))

    def has_shrunk():
        with contextlib.suppress(FileNotFoundError):
            return node.disk_bytes(f"shard-1/{engine}") < 6 << 20

    wait_until("the files have shrunk", has_shrunk, 30)
    node.kill()
    node.start()
    assert node.call("MGET", "other", "hash") == [b"kept" if removal == "DEL" else None, None]
    assert node.call("EXISTS", "hash") == 0


def test_a_nearly_empty_shard_allocates_little(server, engine):
    node = server({"shards": 1}, engine)
    node.call("SET", "key", "value")
    assert node.disk_bytes("shard-1") < 1 << 20


def stored_bytes(node):
    """The log, the snapshots and the engines' files."""
    total = 0
    for path in node.directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


@pytest.mark.heavy
def test_idle_servers_give_back_all_the_space_of_deleted_keys(server):
    nodes = [server({"shards": 1, "snapshot-log-bytes": "16mb"}, engine) for engine in ("hash", "lsm", "btree")]
    kept = []
    for node in nodes:
        values = write(node, range(800))
        kept.append({key: values.pop(key) for key in list(values)[:10]})
        assert stored_bytes(node) > 32 << 20
        node.call("DEL", *values)
    for node, values in zip(nodes, kept, strict=True):
        # A server leaves its files alone below 16 MiB and four times its data, where an ordinary snapshot may have put them.
        wait_until("the space is back", lambda node=node: stored_bytes(node) < 19 << 20, 60)
        node.kill()
        node.start()
        assert_holds(node, values)
        assert node.call("DBSIZE") == len(values)


@pytest.mark.heavy
@pytest.mark.parametrize(("fsync", "left_mib"), [("everysec", 8), ("always", 20)])
def test_idle_servers_give_back_the_space_of_small_shards_and_overwritten_values(server, fsync, left_mib):
    """With `always`, the log's last segment can be below 16 MiB and four times the data, which a server leaves alone."""
    cases = [*itertools.product(["lsm", "btree"], [(8, None), (1, b"x")], [True]), ("lsm", (8, b"x"), False)]
    nodes = []
    for engine, (shards, value), is_in_files in cases:
        node = server({"shards": shards, "enable-debug-command": "yes", "appendfsync": fsync}, engine)
        values = write(node, range(500))
        if is_in_files:
            node.call("DEBUG", "LOADAOF")
        assert stored_bytes(node) > 20 << 20
        changes = dict.fromkeys(list(values)[10:], value)
        with node.client() as client:
            client.pipeline([("SET", key, value) if value else ("DEL", key) for key in changes])
        nodes.append((node, values | changes))
    for case, (node, values) in zip(cases, nodes, strict=True):
        wait_until(f"the space is back in {case}", lambda node=node: stored_bytes(node) < left_mib << 20, 60)
        node.kill()
        node.start()
        assert node.call("MGET", *values) == list(values.values())


@pytest.mark.root
def test_only_small_deletions_use_the_reserve(server, small_disk):
    disk = small_disk(96)
    node = start_on(disk, server({"shards": 4, "cross-shard-max-ms": 30000}, start=False)).start()
    node.call("MSET", "a", os.urandom(8 << 20), "b", 1, "c", 1, "d", 1)
    fill_until_refused(node, disk)
    for request in [
        ("EVAL", "return redis.call('SET', ARGV[1], 1)", 0, "new"),
        ("EVAL", "redis.call('DEL', ARGV[1]) return redis.call('SET', ARGV[2], 1)", 0, "c", "new"),
        ("RENAME", "a", "b"),
        ("HDEL", "hash", os.urandom(40 << 20)),
    ]:
        assert "MISCONF" in str(answer(node, *request)), request[:2]
    assert node.call("DEL", "c", "d") == 2
    with node.client() as client:
        before = transactions(client)
        assert client.pipeline([("FLUSHALL",), ("DBSIZE",)]) == ["OK", 0]
        assert transactions(client) == before + 1


@pytest.mark.root
def test_a_move_between_engines_does_not_use_the_reserve(server, small_disk, tmp_path):
    (config := tmp_path / "two.toml").write_text('[[keyspace]]\nname = "disk"\nprefix = "d:"\nengine = "lsm"\n')
    disk = small_disk(128)
    node = start_on(disk, server({"config": config}, start=False)).start()
    node.call("SETRANGE", "large", 15 << 20, "x")
    fill_until_refused(node, disk)
    with pytest.raises(ReplyError, match="MISCONF"):
        node.call("RENAME", "large", "d:large")
    assert node.call("DEL", "large") == 1
