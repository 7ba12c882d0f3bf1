"""Flipped bytes and truncated files on every engine: never served, healed in a cluster, named by a standalone server."""

import os
import random
import struct
import threading
import zlib

import corpus
import pytest
from harness import Disconnected, ReplyError, info, leader_ports, wait_until
from programs import program_of_level
from upgrading import make_old, start_upgraded, stop_all

FAST = {"node-timeout": 2000, "scrub-bytes-per-second": "1gb"}
UNSCRUBBED = {**FAST, "scrub-interval": 0}
FILES = {
    "hash": "shard-*/snapshot-*.kvs",
    "lsm": "shard-*/lsm/*.sst",
    "btree": "shard-*/btree/data.mdb",
}
# Random, so that no engine compresses them.
DATA = {f"key:{n:04}".encode(): random.Random(n).randbytes(40) + b"=100" for n in range(300)}
KEY = b"key:0123"


def scrub_info(node):
    with node.client() as client:
        return {name: int(value) if value.isdigit() else value for name, value in info(client, "scrub").items()}


def scrub(*nodes):
    """Runs a pass on all nodes and waits for its end."""
    wait_until("the scrub starts", lambda: nodes[0].call("SCRUB") == "OK")
    wait_until(
        "the scrub ends",
        lambda: not any(scrub_info(node)["scrub_in_progress"] for node in nodes),
    )


def wait_for_checksums(*nodes):
    def have_checksums():
        return all(
            b"@checksums" in path.read_bytes() and scrub_info(node)["scrub_replicas_without_checksums"] == 0
            for node in nodes
            for path in node.directory.glob(FILES["btree"])
        )

    wait_until("all rows have checksums", have_checksums)


def fill(node, data=DATA):
    with node.client() as client:
        assert set(client.pipeline([("SET", key, value) for key, value in data.items()])) == {"OK"}


def snapshot(node):
    """Writes everything to the engines' files, so that a restart cannot get it from the log."""
    assert node.call("SAVE") == "OK"
    assert list(node.directory.glob(FILES["hash"]))


def filled_cluster(cluster, engine, settings=UNSCRUBBED, **options):
    made = cluster(settings=settings, engine=engine, **options)
    fill(made.nodes[0])
    made.wait_healthy()
    for node in made.nodes:
        snapshot(node)
    return made


def replace(node, engine, old, new):
    """Changes bytes in place, so that a running server sees the change."""
    count = 0
    for path in node.directory.glob(FILES[engine]):
        content, at = path.read_bytes(), -1
        with path.open("r+b") as file:
            while (at := content.find(old, at + 1)) >= 0:
                os.pwrite(file.fileno(), new, at)
                count += 1
    assert count, "the bytes are not in the files"


def change_value(node, engine, digit=b"9"):
    replace(node, engine, DATA[KEY][:20], digit + DATA[KEY][1:20])


def change_key(node, engine):
    replace(node, engine, KEY, b"key:012\xff")


def truncate(node, engine):
    path = max(node.directory.glob(FILES[engine]), key=os.path.getsize)
    os.truncate(path, path.stat().st_size // 2)


def read_all(node, data=DATA):
    """Asserts that no reply is wrong, and returns the errors."""
    with node.client() as client:
        replies = client.pipeline([("GET", key) for key in data])
    errors = [str(reply) for reply in replies if isinstance(reply, ReplyError)]
    assert {
        key
        for key, reply in zip(data, replies, strict=True)
        if reply != data[key] and not isinstance(reply, ReplyError)
    } == set()
    return errors


def lead(node):
    def leads():
        node.call("CLUSTER", "FAILOVER")
        return {port for *_, port in leader_ports(node)} == {node.port}

    wait_until("the node leads", leads)


def wait_healed(made, node):
    """The node's replica has been rebuilt, and serves everything."""

    def is_healed():
        for other in made.nodes:
            read_all(other)
        return "rebuilding a replica from" in node.log_path.read_text() and made.status()["healthy"]

    wait_until("the replica is rebuilt", is_healed)
    made.wait_healthy()
    lead(node)
    wait_until("all keys are served", lambda: not read_all(node))


DAMAGES = [
    ("btree", change_key),
    *((engine, damage) for engine in FILES for damage in (change_value, truncate)),
]


@pytest.mark.parametrize(("engine", "damage"), DAMAGES)
def test_standalone_server_names_the_damaged_file(server, engine, damage):
    node = server(engine=engine, settings={"shards": 1})
    fill(node)
    snapshot(node)
    node.stop()
    damage(node, engine)
    name = {"hash": ".kvs", "lsm": ".sst", "btree": "btree/data.mdb"}[engine]
    try:
        node.start()
    except RuntimeError:
        assert node.process.returncode == 1
        assert name in node.log_tail(5)
        return
    errors = read_all(node)
    assert errors and all(name in error for error in errors)
    assert len(errors) < len(DATA), "intact keys are still served"
    wait_until("INFO names the file", lambda: name in scrub_info(node)["scrub_last_finding"])


def test_truncating_the_file_of_a_running_server_raises_no_signal(server):
    node = server(engine="btree", settings={"shards": 1})
    fill(node)
    snapshot(node)
    os.truncate(next(node.directory.glob(FILES["btree"])), 8192)
    errors = read_all(node)
    assert len(errors) == len(DATA) and "data.mdb" in errors[0]
    assert node.call("PING") == "PONG"


@pytest.mark.parametrize(
    ("engine", "damage"),
    DAMAGES,
)
def test_cluster_heals_a_damaged_node(cluster, engine, damage):
    made = filled_cluster(cluster, engine)
    node = made.nodes[2]
    node.stop()
    damage(node, engine)
    node.start()

    def meets_damage():
        node.call("CLUSTER", "FAILOVER")
        return read_all(node) or "rebuilding a replica from" in node.log_path.read_text()

    wait_until("the node opens or reads the damaged file", meets_damage)
    wait_healed(made, node)


def test_write_does_not_spread_a_damaged_row(cluster):
    made = filled_cluster(cluster, "btree")
    node = made.nodes[2]
    lead(node)
    change_value(node, "btree")
    with pytest.raises((ReplyError, Disconnected)):
        node.call("APPEND", KEY, "")
    wait_healed(made, node)


def test_copy_does_not_spread_a_damaged_row(cluster):
    small_log = {"snapshot-log-bytes": "1mb", "log-segment-bytes": "256kb"}
    made = filled_cluster(cluster, "btree", UNSCRUBBED | small_log)
    port = made.wait_leaders_at_home() and leader_ports(made.nodes[0])[0][2]
    leader, other, emptied = sorted(made.nodes, key=lambda node: node.port != port)
    emptied.stop()
    # The log no longer reaches back to its start, so the emptied replica needs a copy.
    for _ in range(8):
        leader.call("SET", "padding", bytes(500_000))
        snapshot(leader)
    snapshot(other)
    change_value(leader, "btree")
    truncate(emptied, "btree")
    emptied.start()
    wait_until("the copy has met the damage", lambda: scrub_info(leader)["scrub_findings"])
    wait_healed(made, leader)
    wait_healed(made, emptied)


@pytest.mark.parametrize("engine", ["lsm", "btree"])
def test_scrub_finds_damage_that_no_client_reads(cluster, engine):
    made = filled_cluster(cluster, engine)
    node = made.nodes[2]
    change_value(node, engine)
    scrub(*made.nodes)
    assert FILES[engine].split("*")[-1] in scrub_info(node)["scrub_last_finding"]
    wait_healed(made, node)
    assert [scrub_info(other)["scrub_findings"] for other in made.nodes if other is not node] == [0, 0]


def test_scrub_replaces_a_damaged_snapshot(server):
    node = server(settings={"shards": 1, "scrub-interval": 1})
    fill(node)
    snapshot(node)
    change_value(node, "hash")
    wait_until("the scrub finds it", lambda: ".kvs" in scrub_info(node)["scrub_last_finding"])
    wait_until("it is replaced", lambda: scrub_info(node)["scrub_open_problems"] == 0)
    node.kill()
    assert read_all(node.start()) == []


def test_scrub_replaces_damaged_snapshots_of_an_idle_cluster(cluster):
    made = filled_cluster(cluster, "hash")
    for node in made.nodes:
        change_value(node, "hash")
        path = wait_until(
            "a snapshot of the metadata",
            lambda node=node: list(node.directory.glob("metadata/snapshot-*.kvs")),
        )[0]
        os.truncate(path, path.stat().st_size - 1)
    scrub(*made.nodes)
    assert [scrub_info(node)["scrub_findings"] for node in made.nodes] == [2, 2, 2]
    wait_until(
        "they are replaced",
        lambda: not any(scrub_info(node)["scrub_open_problems"] for node in made.nodes),
    )
    for node in made.nodes:
        node.kill()
    for node in made.nodes:
        node.start()
    wait_until("all keys are served", lambda: not read_all(made.nodes[0]))


def diverge(made, node, digit=b"9"):
    """Changes a value in a snapshot and corrects the file's checksum, so that only a comparison can find it."""
    node.stop()
    change_value(node, "hash", digit)
    (path,) = node.directory.glob(FILES["hash"])
    content = path.read_bytes()
    body_offset = 20 + struct.unpack_from("<I", content, 12)[0]
    path.write_bytes(content[:-4] + struct.pack("<I", zlib.crc32(content[body_offset:-4])))
    node.start()
    made.wait_healthy()


@pytest.mark.parametrize("leads", [True, False])
def test_scrub_rebuilds_the_replica_that_differs(cluster, leads):
    made = filled_cluster(cluster, "hash")
    node = made.nodes[2]
    diverge(made, node)
    lead(node if leads else made.nodes[0])
    scrub(*made.nodes)
    assert "differs from that of a majority" in scrub_info(node)["scrub_last_finding"]
    wait_until("the replica is rebuilt", lambda: "rebuilding a replica from" in node.log_path.read_text())
    wait_healed(made, node)


def test_scrub_only_reports_when_no_majority_agrees(cluster):
    made = filled_cluster(cluster, "hash")
    diverge(made, made.nodes[1], b"8")
    diverge(made, made.nodes[2], b"9")
    made.wait_leaders_at_home()
    scrub(*made.nodes)
    status = made.status()
    assert not status["healthy"] and "no majority agrees" in str(status)
    assert not any("rebuilding a replica from" in node.log_path.read_text() for node in made.nodes)


def test_status_shows_a_damaged_replica_that_cannot_be_rebuilt_yet(cluster):
    made = filled_cluster(cluster, "btree")
    made.nodes[1].stop()
    node = made.nodes[2]
    change_value(node, "btree")
    with pytest.raises(ReplyError, match=made.nodes[1].address):
        node.call("SCRUB")
    wait_until("the status names the file", lambda: "data.mdb" in str(made.status()))
    assert not made.status()["healthy"]
    wait_until(
        "the damaged replica still votes",
        lambda: made.nodes[0].call("SET", "other", 1) == "OK",
    )
    assert read_all(node) == []
    made.nodes[1].start()
    wait_healed(made, node)


def churn(node, stop):
    """Writes of all kinds, with keys and fields that expire at once."""
    rng = random.Random(1)
    with node.client() as client:
        while not stop.wait(0.01):
            prefix, n, ms = rng.choice("hlb"), rng.randrange(60), rng.randrange(1, 300)
            client.pipeline(
                [
                    ("SET", f"{prefix}:string:{n}", ms, "PX", ms),
                    ("HSET", f"{prefix}:hash:{n}", ms, n),
                    ("HPEXPIRE", f"{prefix}:hash:{n}", ms, "FIELDS", 1, ms),
                    ("SADD", f"{prefix}:set:{n}", ms, ms + 1),
                    ("SPOP", f"{prefix}:set:{n}"),
                    ("ZADD", f"{prefix}:zset:{n}", ms, ms),
                    ("LPUSH", f"{prefix}:list:{n}", ms),
                    ("XADD", f"{prefix}:stream:{n}", "*", "n", ms),
                ]
            )


@pytest.mark.heavy
def test_scrub_reports_no_false_difference(cluster, tmp_path):
    """Three engines, thresholds that differ by node, expiry, migrating slots and a restart."""
    config = tmp_path / "kvorum.toml"
    keyspace = "[[keyspace]]\nname = '{0}'\nprefix = '{0[0]}:'\nengine = '{0}'\n"
    config.write_text(keyspace.format("lsm") + keyspace.format("btree"))
    made = cluster(
        shards=2,
        settings={**FAST, "scrub-interval": 1, "enable-debug-command": "yes"},
        start=False,
    )
    for number, node in enumerate(made.nodes):
        node.settings |= {
            "hash-max-listpack-entries": 1 + number * 50,
            "set-max-intset-entries": 1 + number * 50,
        }
        node.settings["config"] = config
    made.start().wait_healthy()
    stop = threading.Event()
    writer = threading.Thread(target=churn, args=(made.nodes[0], stop))
    writer.start()

    def compare_more():
        before = made.total("scrub", "scrub_comparisons")
        wait_until(
            "replicas are compared",
            lambda: made.total("scrub", "scrub_comparisons") >= before + 6,
        )
        assert made.total("scrub", "scrub_findings") == 0

    try:
        compare_more()
        wait_until("slots migrate", lambda: made.nodes[0].call("DEBUG", "RING", 0, 4000, 2))
        compare_more()
        made.nodes[2].kill()
        made.nodes[2].start()
        compare_more()
        assert writer.is_alive()
    finally:
        stop.set()
        writer.join()


def test_the_file_of_the_corpus_gains_checksums(tmp_path):
    expected = corpus.unpack(corpus.fixture(4, "btree"), tmp_path)
    assert b"@checksums" not in (tmp_path / "data/shard-1/btree/data.mdb").read_bytes()
    with corpus.open_server(tmp_path / "data", "btree") as node:
        wait_for_checksums(node)
        node.kill()
        assert corpus.state(node.start()).items() <= expected.items()


@pytest.mark.slow
def test_old_file_gains_checksums_across_crashes(server):
    node = server(engine="btree", settings={"shards": 1}, start=False)
    node.program = program_of_level(4)
    data = {
        **DATA,
        **{f"large:{n}".encode(): random.Random(n).randbytes(100 + n * 7 % 9000) for n in range(1500)},
    }
    fill(node.start(), data)
    snapshot(node)
    node.stop()
    node.program = None
    for _ in range(3):
        node.start()
        wait_until(
            "the conversion is in progress",
            lambda: scrub_info(node)["scrub_replicas_without_checksums"],
            5,
        )
        node.kill()
    assert read_all(node.start(), data) == []
    wait_for_checksums(node)
    assert read_all(node, data) == []
    change_value(node, "btree")
    assert read_all(node)


@pytest.mark.slow
def test_a_change_from_before_the_checksums_is_found_by_comparison(cluster):
    made = cluster(settings={"node-timeout": 2000}, engine="btree", start=False)
    make_old(made.nodes, program_of_level(4))
    made.start().wait_healthy()
    first, _, third = made.nodes
    fill(first)
    made.wait_healthy()
    for node in made.nodes:
        snapshot(node)
    stop_all(made)
    change_value(third, "btree")
    start_upgraded(made)
    wait_for_checksums(*made.nodes)
    made.wait_leaders_at_home()
    scrub(*made.nodes)
    assert "differs" in scrub_info(third)["scrub_last_finding"]
    wait_until("the replica is rebuilt", lambda: "rebuilding a replica from" in third.log_path.read_text())
    wait_healed(made, third)
