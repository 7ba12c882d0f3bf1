"""An archive among copies of its writer, clock steps and expiry rules; encryption, kept marks and partial restores."""

import os
import random
import re
import shutil
import time

import pytest
from backups import Archive, backup_status, kvorum
from harness import ReplyError, info, wait_until

HOUR_MS = 3_600_000
DEBUG = {"enable-debug-command": "yes"}


@pytest.fixture
def archive(tmp_path):
    return Archive(tmp_path)


@pytest.fixture
def restored(server, archive):
    """`restored(*options)` restores into a scratch server, and returns the value of `key`."""
    target = server()

    def restore(*options):
        archive.restore(target, "--replace", *options)
        return target.call("GET", "key")

    restore.target = target
    return restore


def save(archive, node, value):
    """Writes `key`, and returns the time of a restorable mark that is named after the value."""
    wait_until("the write", lambda: node.call("SET", "key", value))
    return wait_until("a mark", lambda: archive.mark(node, value), 120)


def full_backup(node):
    kvorum("backup", "now", "--node", node.address)


def wait_superseded(node):
    wait_until("it gives up", lambda: "another server or cluster writes" in backup_status(node)["storage_error"])
    assert backup_status(node)["state"] == "failing"


def copy_of(server, node):
    directory = shutil.copytree(node.directory, node.directory.with_name(f"copy-of-{node.directory.name}"))
    return server(node.settings, directory=directory, start=False)


def step_clock(node, offset_ms):
    """Sets the wall clock, and waits until marks follow it."""
    node.call("DEBUG", "CLOCK", "OFFSET", offset_ms)

    def follows():
        now = backup_status(node)
        return now["state"] == "ok" and abs(int(now["restorable_ms"]) - offset_ms - time.time() * 1000) < 20_000

    wait_until("marks follow the clock", follows)


def at(time_ms):
    return "--at", f"@{time_ms / 1000:.3f}"


def test_a_copy_never_takes_the_archive_from_a_running_server(server, archive, restored):
    production = server(archive.settings)
    save(archive, production, "first")
    chain = backup_status(production)["chain"]
    production.stop()
    staging = copy_of(server, production)
    production.start()
    staging.start().call("SET", "key", "staging")
    wait_superseded(staging)
    save(archive, production, "second")
    production.stop()
    staging.stop()
    wait_superseded(staging.start())
    with pytest.raises(ReplyError, match="take-over"):
        staging.call("BACKUP", "NOW")
    assert restored() == b"second"
    assert [it["id"] for it in archive.list()["chains"]] == [chain]

    staging.stop()
    staging.settings |= (own := Archive(archive.path.parent, "own")).settings
    save(own, staging.start(), "staging")


@pytest.mark.heavy
def test_a_server_whose_copy_took_over_says_so_and_can_take_the_archive_back(server, archive, restored):
    production = server(archive.settings)
    save(archive, production, "production")
    production.stop()
    staging = copy_of(server, production).start()
    save(archive, staging, "moved")
    assert restored() == b"moved"
    assert "for the original's data, pass --chain" in archive.restore(restored.target, "--replace")
    wait_superseded(production.start())
    staging.stop()
    kvorum("backup", "take-over", "--node", production.address)
    wait_superseded(staging.start())
    assert (restored(), restored("--mark", "moved")) == (b"production", b"moved")
    kvorum("backup", "verify", archive.url)


def test_of_two_servers_that_both_pass_for_the_original_one_gives_up(server, archive, restored):
    original, clone = server(archive.settings), server(Archive(archive.path.parent, "unused").settings)
    save(archive, original, "first")
    wait_until("its place", (clone.directory / "kvorum-backup-place").exists)
    for node in (original, clone):
        node.stop()
    for folder in ("log", "metadata", "shard-1"):
        shutil.rmtree(clone.directory / folder)
        shutil.copytree(original.directory / folder, clone.directory / folder)
    clone.settings = original.settings
    nodes = [original.start(), clone.start()]
    [loser] = wait_until("one gives up", lambda: [it for it in nodes if "take-over" in backup_status(it)["storage_error"]])
    loser.call("SET", "key", "loser")
    save(archive, clone if loser is original else original, "winner")
    assert restored() == b"winner"


def test_a_deleted_full_backup_is_replaced(server, archive, restored):
    node = server(archive.settings)
    save(archive, node, "old")
    shutil.rmtree(*archive.path.glob("*/image"))
    save(archive, node, "new")
    assert restored() == b"new"


@pytest.mark.heavy
def test_rebooted_nodes_continue_their_chain(cluster, archive, restored):
    made = cluster(nodes=4, shards=3, settings=archive.settings)
    save(archive, made.nodes[0], "before")
    chain = backup_status(made.nodes[0])["chain"]
    for nodes in (made.nodes[:1], made.nodes):
        for node in nodes:
            wait_until("it has checked the archive", (place := node.directory / "kvorum-backup-place").exists)
            node.kill()
            place.write_text(place.read_text() + "-earlier-boot")
        for node in nodes:
            node.launch()
        save(archive, made.nodes[0], f"after {len(nodes)}")
        assert restored() == b"after %d" % len(nodes)
    assert backup_status(made.nodes[0])["chain"] == chain


@pytest.mark.heavy
def test_a_rebuilt_server_is_told_how_to_continue_the_archive(server, archive, restored):
    lost = server(archive.settings)
    save(archive, lost, "old")
    lost.kill()
    rebuilt = server(archive.settings)
    wait_until("it finds the archive", lambda: backup_status(rebuilt)["storage_error"])
    assert "kvorum backup take-over" in archive.restore(rebuilt)
    kvorum("backup", "take-over", "--node", rebuilt.address)
    save(archive, rebuilt, "new")
    assert (restored(), restored("--mark", "old")) == (b"new", b"old")


@pytest.mark.parametrize("has_full_backup", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_writes_after_a_fast_clock_are_the_newest(server, archive, restored, restarts, has_full_backup):
    # Without a full backup in the future, only the marks show the step.
    node = server(archive.settings | DEBUG)
    first = save(archive, node, "first")
    for _ in range(3):
        full_backup(node)
    step_clock(node, 720 * HOUR_MS if has_full_backup else 2 * HOUR_MS)
    save(archive, node, "future")
    if has_full_backup:
        full_backup(node)
    if restarts:
        node.kill()
        node.start()
    step_clock(node, 0)
    corrected = save(archive, node, "corrected")
    assert [restored(), restored("--mark", "future"), restored(*at(first))] == [b"corrected", b"future", b"first"]
    assert restored(*at(corrected)) == b"corrected"
    assert int(backup_status(node)["next_full_ms"]) < corrected + 25 * HOUR_MS


def test_times_are_those_of_the_wall_clock_and_expiries_are_not(server, archive, restored):
    node = server(archive.settings | DEBUG)
    node.call("SET", "lock", 1, "EX", 200)
    step_clock(node, 240_000)
    save(archive, node, "good")
    between = time.time() * 1000 + 240_000
    time.sleep(0.1)
    save(archive, node, "mistake")
    assert restored(*at(between), "--shift-expiry") == b"good"
    assert 100 < restored.target.call("TTL", "lock") <= 201


def test_a_time_that_came_twice_needs_a_chain(server, archive, restored):
    node = server(archive.settings | DEBUG)
    save(archive, node, "first")
    step_clock(node, 120_000)
    save(archive, node, "ahead")
    step_clock(node, 0)
    twice = at(save(archive, node, "second"))
    chains = re.findall(r"--chain (\w+)", archive.restore(restored.target, *twice, code=1))
    assert [restored(*twice, "--chain", chain) for chain in chains] == [b"first", b"second"]


def test_random_histories_restore_what_was_asked_for_or_fail(server, archive, restored):
    draw, node = random.Random(os.environ.get("KVORUM_SEED", "1")), server(archive.settings | DEBUG | {"shards": 2})
    times, offset_ms, successes = {"start": save(archive, node, "start")}, 0, 0
    node.stop()
    staging = copy_of(server, node)
    node.start()
    staging.start().call("SET", "key", "staging")
    wait_superseded(staging)
    rounds = int(os.environ.get("KVORUM_MARKS", "24")) // 3 + 1
    for number in range(rounds):
        match draw.choice(["step", "step", "restart", "full", "expire"]):
            case "step":
                offset_ms = draw.choice([-50 * HOUR_MS, -HOUR_MS, -60_000, 0, 60_000, 200_000])
            case "restart":
                node.kill()
                node.start()
            case "full":
                full_backup(node)
            case "expire":
                old = [path for path in archive.objects() if path.name != "id"]
                node.call("INCR", "other")
                began = time.time()
                full_backup(node)
                for path in old:
                    if path.exists() and path.stat().st_mtime < began - 3:
                        path.unlink(missing_ok=True)
        step_clock(node, offset_ms)
        times[f"v{number}"] = save(archive, node, f"v{number}")
        assert restored() == b"v%d" % number
        value = draw.choice(list(times))
        for options in (("--mark", value), at(times[value])):
            try:
                output = archive.restore(restored.target, "--replace", *options)
            except AssertionError as refusal:
                assert "exit code 1" in str(refusal)
                continue
            # A time may have come again after the first history of it had expired.
            is_listed = any(mark["name"] == value for chain in archive.list()["chains"] for mark in chain["marks"])
            if options[0] == "--mark" or is_listed:
                assert restored.target.call("GET", "key") == value.encode(), output
                successes += 1
    assert successes


def test_a_full_backup_needs_no_older_object(server, archive, restored):
    node = server(archive.settings)
    save(archive, node, "old")
    old = archive.objects()
    node.call("SET", "key", "new")
    full_backup(node)
    node.kill()
    for path in old:
        path.unlink()
    assert restored() == b"new"
    shutil.rmtree(*archive.path.glob("*/meta"))
    assert "--keys-only" in archive.restore(restored.target, "--replace", code=1)
    assert restored("--keys-only") == b"new"


def test_a_copy_of_a_live_archive_names_a_time_that_restores(server, archive, restored):
    node = server(archive.settings)
    save(archive, node, "copied")
    copied = set(archive.path.glob("*/log/*/*"))
    for value in ("later", "last"):
        save(archive, node, value)
    node.kill()
    for path in set(archive.path.glob("*/log/*/*")) - copied:
        path.unlink()
    named = archive.restore(restored.target, code=1).split("the newest restorable point is ")[1].strip()
    assert restored("--at", named) == restored(*at(archive.list()["chains"][0]["restorable"]["to_ms"])) == b"copied"


def test_a_kept_mark_outlasts_retention_until_it_is_released(server, archive, restored):
    node = server(archive.settings | {"backup-retention": 1, "shards": 2})
    save(archive, node, "wanted")
    images = list(archive.path.glob("*/image/*/*"))
    assert "expires after" in kvorum("backup", "mark", "plain", "--node", node.address)
    kvorum("backup", "mark", "release", "--keep", "--node", node.address)
    assert "release it" in kvorum("backup", "mark", "release", "--node", node.address, code=1)

    def age():
        node.call("MSET", "key", "later", *range(20))
        full_backup(node)
        return not list(archive.path.glob("*/labels/*"))

    wait_until("the other marks expire", age)
    node.stop()
    assert "mark 'release', kept" in kvorum("backup", "list", archive.url)
    assert restored("--mark", "release") == b"wanted"
    kvorum("backup", "verify", archive.url, "--replay")
    kvorum("backup", "release", "release", "--node", node.start().address)
    wait_until("its images are deleted", lambda: age() and not any(path.exists() for path in images))


def test_an_encrypted_archive_needs_its_keys(server, archive, restored, tmp_path):
    file, old, new, secret = tmp_path / "keys", "a1" * 32, "b2" * 32, os.urandom(20).hex()
    file.write_text(f"\ufeff{old}\r\n")
    node = server(archive.settings | {"backup-encryption-key-file": file})
    save(archive, node, secret)
    full_backup(node)
    node.stop()
    file.write_text(f"# rotated\n{new}\n{old}\n")
    save(archive, node.start(), secret[::-1])
    node.stop()
    stored = b"".join(path.read_bytes() for path in archive.objects())
    assert not any(text.encode() in stored for text in (secret[:12], secret[::-1][:12], "user default", old, new))
    assert restored("--encryption-key-file", file) == secret[::-1].encode()
    kvorum("backup", "verify", archive.url, "--replay", "--encryption-key-file", file)
    assert "is encrypted" in archive.restore(restored.target, code=1)
    for text, cause in [(new, "is encrypted"), ("hunter2", "at least 32")]:
        file.write_text(text)
        output = archive.restore(restored.target, "--encryption-key-file", file, code=1)
        assert cause in output and text not in output


def test_a_restore_names_what_will_differ(server, archive, tmp_path):
    config = tmp_path / "source.toml"
    config.write_text('[[keyspace]]\nname = "jobs"\nprefix = "k"\nengine = "hash"\nmaxmemory-policy = "noeviction"\n')
    save(archive, server(archive.settings | {"config": config, "maxmemory-policy": "allkeys-lru"}), "job")
    target = server({"timeout": 500})
    output = archive.restore(target, code=1)
    assert "maxmemory-policy will change from 'noeviction' to 'allkeys-lru'" in output
    assert "timeout stays '500'; the source had '0'" in output
    assert target.call("DBSIZE") == 0
    assert "[[keyspace]]" in archive.restore(target, "--ignore-keyspaces", "--dry-run")
    config.write_text(re.search(r"\[\[keyspace\]\]\n(.+ = .+\n)+", output)[0])
    assert "keyspace" not in archive.restore(server({"config": config}))


def test_a_prefix_or_a_database_goes_into_a_live_cluster(server, cluster, archive):
    source = server(archive.settings | {"timeout": 500})
    with source.client() as client:
        client.pipeline([("MSET", "user:1", "old", "user:2", "old", "other", "old"), ("SELECT", 1), ("SET", "user:3", "old")])
    archive.mark(source, "all")
    target = cluster(nodes=4, shards=3).nodes[0]
    target.call("MSET", "user:2", "new", "user:4", "new", "other", "new")
    keys, part = ("user:1", "user:2", "user:4", "other"), ("--prefix", "user:", "--db", 0)
    assert "user:2" in archive.restore(target, *part, code=1)
    assert target.call("MGET", *keys) == [b"old", b"new", b"new", b"new"]
    archive.restore(target, *part, "--replace")
    assert "no such keys" in archive.restore(target, "--prefix", "none", "--replace", code=1)
    archive.restore(target, "--db", 1)
    with target.client() as client:
        assert client.call("MGET", *keys) == [b"old", b"old", b"new", b"new"]
        assert client.pipeline([("CONFIG", "GET", "timeout"), ("SELECT", 1), ("KEYS", "*")]) == [[b"timeout", b"0"], "OK", [b"user:3"]]


@pytest.mark.heavy
def test_a_held_feature_level_keeps_the_way_back_open(server, archive, restored):
    node = server(archive.settings | {"max-feature-level": 8}, start=False)
    old = os.environ.get("KVORUM_OLD_BIN")
    for is_old in (True, False, True):
        node.program = old if is_old else None
        count = node.start().call("INCR", "count")
        save(archive, node, f"start {count}")
        with node.client() as client:
            assert info(client, "everything")["feature_level"] == "8"
        node.stop()
    node.program = None
    del node.settings["max-feature-level"]
    assert restored() == b"start 3"
    save(archive, node.start(), "upgraded")
    assert (restored(), restored("--mark", "start 1")) == (b"upgraded", b"start 1")
    node.stop()
    node.settings["max-feature-level"] = 8
    with pytest.raises(RuntimeError, match="max-feature-level allows"):
        node.start()
