"""Backups through key rotations, and what a restore says about users."""

import json
import os
from contextlib import suppress

import pytest
from backups import Archive, backup_status, kvorum, wait_for_full_backup
from clusters import identity, leaders, wait_for_problem
from harness import ReplyError, wait_until

OLD, NEW = "a1" * 32, "b2" * 32


@pytest.fixture
def archive(tmp_path):
    return Archive(tmp_path)


def restart(node, *keys):
    """Returns the options with which the CLI has the same keys."""
    node.stop()
    (file := node.directory / "keys").write_text("\n".join(keys))
    node.settings["backup-encryption-key-file"] = file
    node.start()
    return ("--encryption-key-file", file)


def wait_ok(node):
    wait_until("backups work", lambda: backup_status(node)["state"] == "ok")


def save(archive, node, value, fulls=0):
    node.call("SET", "key", value)
    for _ in range(fulls):
        kvorum("backup", "now", "--node", node.address)
    return wait_until("a mark", lambda: archive.mark(node, value))


def listed_keys(archive, options):
    keys = json.loads(kvorum("backup", "list", archive.url, "--json", *options))["keys"]
    return {it["number"]: it["full_backups"] for it in keys}


@pytest.mark.parametrize("fulls", [0, 2])
def test_the_newest_point_restores_after_the_old_key_is_removed(server, archive, fulls):
    node, target = server(archive.settings, start=False), server()
    restart(node, OLD)
    save(archive, node, "first")
    options = restart(node, NEW, OLD)
    save(archive, node, "second", fulls)
    assert len(backup_status(node)["needed_key_ids"].split()) == (1 if fulls else 2)
    assert listed_keys(archive, options) == {1: fulls, 2: 1}
    restart(node, NEW)
    wait_ok(node)
    archive.restore(target, *options)
    assert target.call("GET", "key") == b"second"
    assert "key ID" in archive.restore(target, "--replace", "--mark", "first", *options, code=1)
    save(archive, node, "third", 1)
    assert listed_keys(archive, options)[None] == 1
    assert "needs more keys" in kvorum("backup", "verify", archive.url, *options, code=1)
    restart(node, NEW, OLD)
    for point, value in [((), b"third"), (("--mark", "first"), b"first")]:
        archive.restore(target, "--replace", *point, *options)
        assert target.call("GET", "key") == value


def test_a_key_that_only_the_middle_of_the_log_needs_is_listed(server, archive):
    node, between = server(archive.settings, start=False), "c" * 64
    restart(node, OLD)
    save(archive, node, "first")
    restart(node, between, OLD)
    save(archive, node, "second", 0)
    options = restart(node, NEW, between, OLD)
    save(archive, node, "third", 1)
    assert "(number 2 in the key file): needed for parts of the log" in kvorum("backup", "list", archive.url, *options)


def test_backups_expire_without_their_key_but_kept_marks_do_not(server, archive):
    node, target = server(archive.settings, start=False), server()
    restart(node, OLD)
    save(archive, node, "first")
    node.call("BACKUP", "MARK", "kept", "KEEP")
    restart(node, NEW, OLD)
    save(archive, node, "second", 2)
    node.settings["backup-retention"] = 1
    options = restart(node, NEW)
    wait_until("the old backup expires", lambda: save(archive, node, "third", 1) and listed_keys(archive, options)[None] == 0)
    wait_for_problem(node, "retention-failing", "/kept/", "key ID")
    archive.restore(target, "--mark", "kept", *restart(node, NEW, OLD))
    assert target.call("GET", "key") == b"first"


@pytest.mark.parametrize("keys", [(), (NEW,)], ids=["no_key", "other_key"])
def test_a_node_that_lacks_the_key_is_reported_and_writes_nothing_in_clear(cluster, server, archive, keys):
    nodes, secret = cluster(settings=archive.settings).nodes, os.urandom(12).hex()
    wait_for_full_backup(nodes[0])
    for node in nodes if keys else []:
        restart(node, *keys)
        wait_until("a leader", lambda node=node: node.call("SET", "key", 1))
    missed = wait_until("a leader", lambda: [node for node in nodes if identity(node) == leaders(node)["metadata"]])[0]
    restart(next(node for node in nodes if node is not missed), OLD, *keys)
    wait_for_problem(missed, "backup-failing", "backup-encryption-key-file")
    wait_until("the write", lambda: missed.call("SET", "key", secret))
    with suppress(ReplyError):
        missed.call("BACKUP", "NOW")
    for node in sorted(nodes, key=lambda node: node is missed):
        options = restart(node, OLD, *keys)
        wait_until("a leader", lambda node=node: node.call("SET", "other", 1))
    wait_ok(missed)
    wait_until("a mark", lambda: archive.mark(missed, "last"))
    assert not any(secret.encode() in path.read_bytes() for path in archive.objects())
    archive.restore(target := server(), *options)
    assert target.call("GET", "key") == secret.encode()


def test_a_restore_names_the_users_that_it_changes(server, archive):
    node = server(archive.settings)
    for name in ("same", "shop", "gone", "reader"):
        node.call("ACL", "SETUSER", name, "on", ">leaked", "+@all")
    save(archive, node, "good", 1)
    for command in ("SETUSER shop resetpass >fresh", "DELUSER gone", "SETUSER new", "SETUSER reader -@write"):
        node.call("ACL", *command.split())
    options = ("--mark", "good", "--replace", "--dry-run")
    assert [line for line in archive.restore(node, *options, "--restore-users").splitlines() if "user" in line] == [
        "user 'gone' will be added",
        "user 'new' will be removed",
        "user 'reader' will get the permissions of the backup",
        "user 'shop' will get the passwords of the backup",
        "--keep-users leaves the target's users as they are",
    ]
    assert "user" not in archive.restore(node, *options, "--keep-users")
    assert "not a pattern" in archive.restore(node, *options, "--prefix", "user:*")
