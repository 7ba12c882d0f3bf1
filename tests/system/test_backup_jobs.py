"""Full backups as jobs, their settings, and the states that an operator is shown."""

import http.client
import json
import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from backups import backup_status
from clusters import identity, status
from harness import HOST, ReplyError, free_port, info, wait_until


def settings(archive, **more):
    quick = {"backup-mark-interval-ms": 100, "backup-upload-interval-ms": 100}
    base = {"appendonly": "yes", "backup-url": f"file://{archive}", **quick}
    return base | {name.replace("_", "-"): value for name, value in more.items()}


@pytest.fixture
def archive(tmp_path):
    (tmp_path / "archive").mkdir()
    return tmp_path / "archive"


def state(node):
    # The ID of a chain is hexadecimal, and may have only digits.
    return {name: int(it) if it.isdigit() and name != "chain" else it for name, it in backup_status(node).items()}


def wait_for(node, what, condition):
    return wait_until(what, lambda: condition(now := state(node)) and now)


def wait_ok(node):
    return wait_for(node, "backups are ok", lambda now: now["state"] == "ok" and not now["running_id"])


def backup_now(node):
    number = node.call("BACKUP", "NOW")
    return wait_for(node, "the full backup is done", lambda now: now["last_full_id"] >= number)


def metric(node, name):
    connection = http.client.HTTPConnection(HOST, node.settings["http-port"], timeout=30)
    connection.request("GET", "/metrics")
    with connection.getresponse() as response:
        return float(re.search(rf"^kvorum_backup_{name} (.*)", response.read().decode(), re.M)[1])


def manifests(archive):
    """Without the temporary files of unfinished uploads."""
    return sorted(path for path in archive.glob("*/full/*") if "#" not in path.name)


def test_without_a_url_backups_are_off(server):
    node = server()
    assert state(node)["state"] == "off"
    with node.client() as client:
        assert list(info(client, "backup")) == ["backup_enabled"]
    with pytest.raises(ReplyError, match="set backup-url"):
        node.call("BACKUP", "NOW")


@pytest.mark.parametrize(
    ("wrong", "cause"),
    [
        ({"appendonly": "no", "save": ""}, "appendonly"),
        ({"backup-url": "ftp://somewhere"}, "backup-url"),
        ({"backup-url": "s3://bucket"}, "backup-s3-access-key-id"),
        (
            {
                "backup-url": "s3://name:hunter2@bucket",
                "backup-s3-access-key-id": "a",
                "backup-s3-secret-access-key": "b",
            },
            "must not contain",
        ),
        ({"backup-url": "s3://bucket", "backup-s3-access-key-id-file": "/nonexistent"}, "/nonexistent"),
        ({"backup-url": "s3://bucket", "backup-s3-credentials": "environment"}, "AWS_ACCESS_KEY_ID"),
        ({"backup-full-at": "24:00"}, "a time of day"),
        ({"backup-full-at": "03:00", "backup-full-interval": 0}, "backup-full-interval"),
    ],
)
def test_bad_settings_are_named(server, archive, wrong, cause):
    command = [*server(settings(archive) | wrong, start=False).command(), "--check"]
    done = subprocess.run(command, env={}, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode != 0
    assert cause in done.stderr
    assert "hunter2" not in done.stderr


def test_secrets_stay_hidden(server, tmp_path):
    (key_file := tmp_path / "key-id").write_text("\ufeffidentity\r\n")
    with socket.socket() as refusing:
        refusing.bind((HOST, 0))
        s3 = {
            "backup-url": "s3://bucket/prefix",
            "backup-s3-endpoint": f"http://{HOST}:{refusing.getsockname()[1]}",
            "backup-s3-access-key-id-file": key_file,
            "backup-s3-secret-access-key": "hunter2",
        }
        node = server(s3)
        shown = wait_for(node, "the storage is failing", lambda now: now["storage_error"])
        assert node.call("CONFIG", "GET", "backup-s3-secret-access-key")[1] == b"(redacted)"
        assert b"hunter2" not in Path(f"/proc/{node.process.pid}/cmdline").read_bytes()
        assert "hunter2" not in node.log_tail(1000) + str(shown)
        with pytest.raises(ReplyError, match="immutable"):
            node.call("CONFIG", "SET", "backup-url", "")
        node.kill()


def test_the_schedule_follows_the_time_of_day(server, archive):
    now = wait_ok(server(settings(archive, backup_full_at="3:30")))
    assert now["next_full_ms"] % 86_400_000 == (3 * 60 + 30) * 60_000
    assert 0 < now["next_full_ms"] - now["last_full_id"] <= 86_400_000


def test_full_backups_marks_and_retention(server, archive):
    node = server(settings(archive, backup_retention=1, http_port=free_port()))
    first = wait_ok(node)
    (oldest,) = manifests(archive)
    node.call("SET", "key", "value")
    marked = node.call("BACKUP", "MARK", "before the release")
    assert state(node)["restorable_ms"] >= marked > first["last_full_id"]
    with pytest.raises(ReplyError, match="control characters"):
        node.call("BACKUP", "MARK", "two\nlines")
    wait_until("the oldest backup is deleted", lambda: backup_now(node) and not oldest.exists())
    assert len(manifests(archive)) >= 2
    assert state(node)["chain"] == first["chain"]
    assert metric(node, "last_full_time_seconds") * 1000 > marked

    node.call("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "-@admin")
    assert b"no permissions" in node.call("ACL", "DRYRUN", "reader", "BACKUP", "NOW")


def test_the_schedule_runs_without_continuous_archiving(server, archive):
    node = server(settings(archive, backup_continuous="no", backup_full_interval=1))
    wait_until("a second full backup", lambda: len(manifests(archive)) >= 2)
    assert len({manifest.parent for manifest in manifests(archive)}) >= 2, "each has a chain of its own"
    with pytest.raises(ReplyError, match="backup-continuous"):
        node.call("BACKUP", "MARK", "name")


def test_unreachable_storage_stops_neither_writes_nor_a_start(server, archive):
    node = server(settings(archive, http_port=free_port()))
    before = wait_ok(node)
    node.stop()
    away = archive.rename(archive.with_name("away"))
    archive.write_text("not a directory")
    node.start()
    node.call("SET", "key", "x" * 100_000)
    wait_for(node, "the storage is failing", lambda now: now["storage_error"] and now["state"] == "failing")
    assert metric(node, "storage_failing") == 1
    wait_until("the backup is stale", lambda: metric(node, "stale") == 1)
    assert metric(node, "held_log_bytes") >= 100_000

    # In one step, since an upload would create a missing directory, and a check would take the archive for lost.
    (link := archive.with_name("link")).symlink_to(away)
    link.replace(archive)
    after = wait_ok(node)
    assert after["chain"] == before["chain"]
    assert after["restorable_ms"] > before["restorable_ms"]


def test_a_foreign_or_emptied_archive_is_not_written(server, archive):
    owner = server(settings(archive))
    chain = wait_ok(owner)["chain"]
    other = server(settings(archive))
    wait_for(other, "the archive is refused", lambda now: "another" in now["storage_error"])
    assert {path.name.split("#")[0] for path in archive.iterdir()} - {"lease"} == {"id", chain}
    other.kill()

    owner.stop()
    shutil.rmtree(archive)
    archive.mkdir()
    owner.start()
    wait_for(owner, "the archive is missed", lambda now: "kvorum backup now" in now["storage_error"])
    assert not list(archive.iterdir())
    assert backup_now(owner)["chain"] != chain
    assert len(manifests(archive)) == 1


def test_a_gap_is_shown_and_a_new_chain_begins(server, archive):
    node = server(settings(archive, http_port=free_port()))

    def write_without_backups():
        node.stop()
        url = node.settings.pop("backup-url")
        node.start()
        node.call("INCR", "counter")
        node.call("BGREWRITEAOF")
        with node.client() as client:
            wait_until("the log is truncated", lambda: int(info(client, "persistence")["aof_rewrite_in_progress"]) == 0)
        node.stop()
        node.settings["backup-url"] = url
        node.start()

    first = wait_ok(node)["chain"]
    write_without_backups()
    wait_for(node, "a new chain begins by itself", lambda now: now["chain"] != first and now["state"] == "ok")
    # After a second break in a row, the next chain waits.
    write_without_backups()
    wait_for(node, "the gap is shown", lambda now: now["gap"] and now["gap_reason"])
    assert metric(node, "gap") == 1
    assert backup_now(node)["gap"] == 0


def test_a_cluster_finishes_a_backup_after_losing_its_coordinator(cluster, archive, tmp_path):
    made = cluster(nodes=3, shards=3, settings=settings(archive))
    wait_ok(made.nodes[0])
    leader = next(node["id"] for node in status(made.nodes[0])["nodes"] if node["metadata_leader"])
    coordinator = next(node for node in made.nodes if identity(node) == leader)
    survivor = next(node for node in made.nodes if node is not coordinator)
    number = survivor.call("BACKUP", "NOW")
    coordinator.kill()
    wait_for(survivor, "the successor finishes", lambda now: now["last_full_id"] == number)
    assert len(manifests(archive)) == 2
    assert wait_until("a mark is taken", lambda: survivor.call("BACKUP", "MARK", "after")) > number

    coordinator.settings["backup-url"] = f"file://{tmp_path}/elsewhere"
    coordinator.start()
    wait_until("the URL is reported", lambda: "elsewhere" in status(survivor)["backup"]["storage_error"])
    assert f"backup: node {coordinator.address}" in made.cli("status", "--node", survivor.address)
    coordinator.stop()
    del coordinator.settings["backup-url"]
    coordinator.start()
    wait_until("the missing URL is reported", lambda: "not set" in json.dumps(status(survivor)["backup"]["problems"]))
