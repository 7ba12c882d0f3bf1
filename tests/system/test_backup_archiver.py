"""The log reaches the archive through failovers, outages and resharding, or the chain breaks and says why."""

import contextlib
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from backups import QUICK, Archive, backup_status, contents, kvorum
from clusters import identity, leaders, wait_healthy
from harness import ReplyError, wait_until

MIB = 1 << 20


class Stage(Archive):
    """An archive that gets segments only on demand, from servers that purge their logs as soon as they may."""

    def __init__(self, tmp_path, server):
        super().__init__(tmp_path)
        self.server, self.marks = server, 0
        self.real = self.path.rename(self.path.with_name("real"))
        self.point_to(self.real)
        self.settings |= {"backup-upload-interval-ms": 600_000, "log-segment-bytes": "64kb", "snapshot-log-bytes": "1mb"}

    @contextlib.contextmanager
    def unreachable(self):
        self.point_to(os.devnull)
        yield
        self.point_to(self.real)

    def point_to(self, target):
        """Atomic, since an upload would create a missing directory, and a check would take the archive for lost."""
        link = self.path.with_name("link")
        link.symlink_to(target)
        link.replace(self.path)

    def upload(self, node):
        """Has everything so far archived, and returns the name of its mark."""
        self.marks += 1
        wait_until("a mark is restorable", lambda: self.mark(node, f"mark {self.marks}"))
        return f"mark {self.marks}"

    def check_restore(self, node):
        """A restore of the present gives the node's data."""
        mark, target = self.upload(node), self.server()
        self.restore(target, "--mark", mark)
        expected = contents(node, databases=1)
        assert expected
        assert contents(target, databases=1) == expected
        target.kill()


@pytest.fixture
def archive(tmp_path, server):
    return Stage(tmp_path, server)


def wait_for_chain(node, other_than=""):
    """Waits for a chain with a full backup, and returns its ID."""

    def chain():
        now = backup_status(node)
        is_ready = (now["running_id"], now["gap"]) == ("0", "0") and now["last_full_id"] != "0"
        return is_ready and now["chain"] not in ("", other_than) and now["chain"]

    return wait_until("a chain has a full backup", chain)


def write(node, mib=0):
    """Counters, which show an entry that is missing or applied twice, and so much log that leaves little data."""
    with node.client() as client:
        for step in range(max(16 * mib, 4)):
            commands = [("INCR", f"counter-{number}") for number in range(20)]
            commands += [("SET", f"bulk-{step % 4}", str(step % 10) * (MIB // 16))] if mib else []
            assert not [reply for reply in client.pipeline(commands) if isinstance(reply, ReplyError)]


def log_bytes(node):
    """The log's segments, without its spare files and the reserve."""
    return sum(path.stat().st_size for path in (node.directory / "log").iterdir() if path.suffix != ".tmp")


def wait_for_snapshot(node):
    wait_until("a snapshot is taken", lambda: list(node.directory.glob("shard-*/snapshot-*.kvs")))


def leader_of(nodes, shard=1):
    def find():
        leader = leaders(nodes[0])[shard]
        return next((node for node in nodes if identity(node) == leader), None)

    return wait_until("the shard has a leader", find)


def test_a_new_leader_continues_the_archive(cluster, archive):
    nodes = cluster(nodes=3, shards=1, settings=archive.settings).nodes
    chain = wait_for_chain(nodes[0])
    write(nodes[0])
    archive.upload(nodes[0])
    write(nodes[0], mib=5)
    for node in nodes:
        wait_for_snapshot(node)
    leader = leader_of(nodes)
    leader.kill()
    nodes.remove(leader)
    leader_of(nodes)
    wait_until("writes go on", lambda: nodes[0].call("SET", "after", "the failover"))
    archive.check_restore(nodes[0])
    assert backup_status(nodes[0])["chain"] == chain


def test_another_replica_archives_what_the_leader_lacks(cluster, archive):
    made = cluster(nodes=3, shards=1, settings=archive.settings)
    chain = wait_for_chain(made.nodes[0])
    made.wait_leaders_at_home()
    home = leader_of(made.nodes)
    others = [node for node in made.nodes if node is not home]
    home.stop()
    leader_of(others)
    wait_until("writes go on", lambda: others[0].call("SET", "key", "value"))
    write(others[0], mib=5)
    archive.upload(others[0])
    wait_until("the log is trimmed", lambda: all(log_bytes(node) < 4 * MIB for node in others))
    with archive.unreachable():
        write(others[0], mib=3)
        home.start()
        wait_until("it takes over", lambda: home.call("CLUSTER", "FAILOVER"))
        wait_until("it leads again", lambda: leader_of(made.nodes) is home)
        assert any("sending a snapshot" in node.log_tail(1000) for node in others)
    archive.check_restore(home)
    assert backup_status(home)["chain"] == chain


def test_the_log_waits_for_the_storage_also_across_a_restart(server, archive, engine):
    node = server(archive.settings, engine)
    chain = wait_for_chain(node)
    with archive.unreachable():
        write(node, mib=5)
        wait_for_snapshot(node)
        node.kill()
        node.start()
        write(node, mib=1)
        wait_until("the status shows it", lambda: backup_status(node)["storage_error"])
        wait_until("the log is held", lambda: int(backup_status(node)["held_log_bytes"]) > 5 * MIB)
    archive.check_restore(node)
    assert backup_status(node)["chain"] == chain
    wait_until("the log is released", lambda: log_bytes(node) < 4 * MIB)


def test_an_image_right_after_a_restart_fits_the_log(server, archive, engine):
    node = server(engine=engine)
    write(node)
    node.stop()
    node.settings |= archive.settings
    node.start()
    wait_for_chain(node)
    write(node)
    archive.check_restore(node)


@pytest.mark.root
def test_writes_go_on_when_the_log_cannot_be_held(server, archive, small_disk):
    node = server(archive.settings | QUICK | {"disk-reserve-bytes": "1mb"}, directory=small_disk(32))
    chain = wait_for_chain(node)
    with archive.unreachable():
        for _ in range(40):
            write(node, mib=1)
            # Snapshots run in the background, and a full disk is not what this test is about.
            wait_until("the log leaves room", lambda: node.disk_bytes() < 22 * MIB)
        wait_until("the status shows the gap", lambda: "before it was archived" in backup_status(node)["gap_reason"])
    wait_for_chain(node, other_than=chain)
    archive.check_restore(node)


def test_shards_come_and_go_within_one_chain(cluster, archive):
    made = cluster(nodes=3, shards=2, settings=archive.settings)
    node = made.nodes[0]
    chain = wait_for_chain(node)
    for count in (3, 1):
        write(node)
        made.cli("shards", count, "--node", node.address)
        wait_healthy(node)
        write(node)
        archive.check_restore(node)
    assert backup_status(node)["chain"] == chain


def test_a_named_mark_waits_for_the_first_image_of_a_new_shard(cluster, archive):
    made = cluster(nodes=1, shards=1, replicas=1, settings=archive.settings)
    [node] = made.nodes
    obstacle = archive.path / wait_for_chain(node) / "image" / "2"
    obstacle.touch()
    made.cli("shards", 2, "--node", node.address)
    write(node)
    with ThreadPoolExecutor() as pool:
        marking = pool.submit(archive.mark, node, "early")
        assert not wait([marking], timeout=0.3).done
        write(node)
        obstacle.unlink()
        marking.result()
    archive.restore(target := archive.server(), "--mark", "early")
    assert contents(target, databases=1) == contents(node, databases=1)


def test_a_failing_image_is_reported_while_other_uploads_succeed(server, archive):
    node = server(archive.settings)
    images = archive.path / wait_for_chain(node) / "image" / "1"
    aside = images.rename(archive.work_dir / "images")
    images.touch()
    number = node.call("BACKUP", "NOW")
    wait_until("the status shows it", lambda: backup_status(node)["storage_error"])
    for _ in range(3):
        write(node)
        archive.upload(node)
        assert "/image/1/" in backup_status(node)["storage_error"]
    (link := archive.work_dir / "link").symlink_to(aside)
    link.replace(images)
    wait_until("the backup is complete", lambda: int(backup_status(node)["last_full_id"]) == number)
    wait_until("the error is gone", lambda: backup_status(node)["state"] == "ok")


@pytest.mark.quiet  # A flush waits only 200 ms for its mark.
def test_a_flush_is_marked_after_a_start_without_the_storage(server, archive):
    node = server(archive.settings)
    wait_for_chain(node)
    node.stop()
    with archive.unreachable():
        node.start()
        node.call("SET", "key", "value")
        node.call("FLUSHALL")
    archive.upload(node)
    archive.restore(node, "--before-flush")
    assert node.call("GET", "key") == b"value"


@pytest.mark.heavy
def test_a_hung_mount_does_not_use_up_threads(server, archive):
    node = server(archive.settings | QUICK)
    chain = wait_for_chain(node)
    # Opening a pipe without a writer blocks, as any call does on a hung NFS mount.
    identifier, pipe = archive.path / "id", archive.work_dir / "pipe"
    saved = Path(shutil.copy(identifier, archive.work_dir))
    os.mkfifo(pipe)

    def hangs():
        # A renewal in progress replaces the link.
        (link := archive.work_dir / "link").symlink_to(pipe)
        link.replace(identifier)
        return "does not answer" in backup_status(node)["storage_error"]

    wait_until("the status shows it", hangs)
    # Another check would be due after a second.
    time.sleep(3)
    write(node)
    threads = Path(f"/proc/{node.process.pid}/task")
    waits = wait_until("no thread ends meanwhile", lambda: [it.read_text() for it in threads.glob("*/wchan")])
    if not (blocked := waits.count("wait_for_partner")):
        pytest.skip("the kernel does not show what threads wait for")
    assert blocked == 1
    saved.replace(identifier)
    os.close(os.open(pipe, os.O_WRONLY))
    archive.check_restore(node)
    assert backup_status(node)["chain"] == chain


def test_an_idle_shard_uploads_nothing(server, archive):
    node = server(archive.settings)
    wait_for_chain(node)
    write(node)
    archive.upload(node)
    segments = sorted(archive.path.glob("*/log/*/*"))
    archive.upload(node)
    assert segments
    assert sorted(archive.path.glob("*/log/*/*")) == segments


def panic(node):
    node.call("DEBUG", "PLANT", "PANIC", "bad")
    with pytest.raises(ReplyError):
        node.call("SET", "bad", "value")


def roll_back(node):
    copy = node.directory.with_name("copy")
    node.stop()
    shutil.copytree(node.directory, copy)
    node.start()
    write(node)
    wait_until("the later writes are archived", lambda: node.call("BACKUP", "MARK", "lost"))
    node.stop()
    # In place, as a file system's rollback does it, so that only the log shows it.
    for path in node.directory.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    shutil.copytree(copy, node.directory, dirs_exist_ok=True)
    node.start()


def convert(node):
    kvorum("cluster", "create", "--nodes", node.address)


def check_new_chain(server, archive, event, reason):
    node = server(archive.settings | {"enable-debug-command": "yes", "shards": 2})
    chain = wait_for_chain(node)
    write(node)
    event(node)
    wait_for_chain(node, other_than=chain)
    assert any("gap" in line and reason in line for line in node.log_tail(1000).splitlines())
    write(node)
    archive.check_restore(node)


@pytest.mark.parametrize(("event", "reason"), [(roll_back, "restored data directory"), (convert, "became a cluster")])
def test_a_state_that_the_archived_log_does_not_give_begins_a_new_chain(server, archive, event, reason):
    check_new_chain(server, archive, event, reason)


@pytest.mark.usefixtures("debug_build")
def test_a_panic_begins_a_new_chain(server, archive):
    check_new_chain(server, archive, panic, "panicked")
