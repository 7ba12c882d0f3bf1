"""A data directory that was restored, rolled back or cloned never harms the intact replicas."""

import os
import re
import shutil
import signal
import subprocess
import time

import pytest
from harness import Disconnected, ReplyError, free_port, kvorum_binary, wait_until

KEYS = [f"key-{number}" for number in range(20)]
# Several election timeouts: long enough for a wrong leader to be elected and to answer.
ELECTIONS_S = 4


def back_up(node, kind="files"):
    """Copies a node's directory. A "volume" snapshot keeps the identity of the file that would give a copy away."""
    backup = node.directory.with_name(f"{node.directory.name}-backup")
    if node.alive:
        node.process.send_signal(signal.SIGSTOP)
        os.waitpid(node.process.pid, os.WUNTRACED)
    shutil.copytree(node.directory, backup, ignore=shutil.ignore_patterns("server.log"))
    if kind == "volume" and (backup / "history").exists():
        (backup / "history").unlink()
        os.link(node.directory / "history", backup / "history")
    if node.alive:
        node.process.send_signal(signal.SIGCONT)
    return backup


def restore(node, backup):
    node.kill()
    shutil.rmtree(node.directory)
    backup.rename(node.directory)


def repair_restored(node):
    command = [kvorum_binary(), "repair", "--restored", "--dir", node.directory]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def write(node, value):
    for key in KEYS:
        wait_until(f"{key} is written", lambda key=key: node.call("SET", key, value))


def read(node):
    """The distinct values of all keys."""
    return wait_until("the keys are read", lambda: {node.call("GET", key) for key in KEYS})


def assert_never_reads(nodes, stale, seconds=ELECTIONS_S):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for node in nodes:
            try:
                assert node.call("GET", KEYS[0], timeout_s=1) != stale, f"{node.directory.name} serves old data"
            except (OSError, Disconnected, ReplyError):
                pass
        time.sleep(0.1)


def assert_recovered(made, value):
    made.wait_healthy()
    wait_until("the cluster is healthy", lambda: made.status()["healthy"])
    for node in made.nodes:
        assert read(node) == {value}
    made.check_replicas()


def logged(node, text):
    return text in node.log_path.read_text(errors="replace")


def remembers_start(peer, node):
    """Whether a peer has saved the current start of a node."""
    own, theirs = node.directory / "history", peer.directory / "history"
    token = [line.split()[1] for line in own.read_text().splitlines() if line.startswith("run ")][-1]
    return token in theirs.read_text()


def counter(directory, kind):
    """The counter in the last line of a history that begins with `kind`, or 0."""
    path = directory / "history"
    lines = [line.split() for line in path.read_text().splitlines() if line.startswith(kind)] if path.exists() else []
    return int(lines[-1][2 if kind == "run" else 3], 16) if lines else 0


@pytest.fixture
def three(cluster):
    """`three(engine)` makes a cluster of three nodes in which all keys are "old"."""

    def make(engine=None, **settings):
        made = cluster(settings={"enable-debug-command": "yes", **settings}, engine=engine)
        write(made.nodes[0], "old")
        made.check_replicas()
        return made

    return make


def grown_from_one(cluster, kind):
    """A cluster that grew from one node to three, and a backup of that node from before."""
    made = cluster(settings={"enable-debug-command": "yes"}, start=False)
    first, *others = made.nodes
    first.settings["cluster-enabled"] = "no"
    first.start()
    made.cli("create", "--nodes", first.address)
    first.settings["cluster-enabled"] = "yes"
    write(first, "old")
    backup = back_up(first, kind)
    made.cli("add-node", *[node.start().address for node in others], "--node", first.address)
    made.wait_healthy()
    write(first, "new")
    copied = counter(backup, "run")
    wait_until("a peer knows a later state", lambda: counter(others[0].directory, "peer 0000000000000001") > copied)
    return made, backup


@pytest.mark.parametrize("kind", ["volume", "files"])
def test_a_copy_from_when_the_node_was_alone_does_not_lead(cluster, kind):
    made, backup = grown_from_one(cluster, kind)
    first = made.nodes[0]
    restore(first, backup)
    first.start()
    assert_never_reads(made.nodes, b"old", seconds=2)
    assert_recovered(made, b"new")
    first.kill()
    assert read(made.nodes[1]) == {b"new"}


@pytest.mark.heavy
def test_a_copy_that_served_alone_is_rebuilt_when_the_others_return(cluster):
    made, backup = grown_from_one(cluster, "files")
    first, *others = made.nodes
    for node in others:
        node.kill()
    restore(first, backup)
    write(first.start(), "fork")
    for node in others:
        node.start()
    assert_never_reads(others, b"fork")
    wait_until("the node has restarted", lambda: logged(first, "its replicas wait for the other nodes"))
    assert_recovered(made, b"new")


@pytest.mark.heavy
def test_a_copy_that_served_alone_does_not_win_by_its_term(cluster):
    made, backup = grown_from_one(cluster, "volume")
    first, second, third = made.nodes
    made.check_replicas()
    for node in made.nodes:
        node.kill()
    restore(first, backup)
    for _ in range(5):
        write(first.start(), "fork")
        first.kill()
    for node in (first, third):
        assert repair_restored(node).returncode == 0
    for node in (second, third, first):
        node.start()
    assert_never_reads(made.nodes, b"fork")
    wait_until("a node takes over", lambda: second.call("CLUSTER", "FAILOVER", "TAKEOVER", timeout_s=60), 120)
    assert_recovered(made, b"new")


@pytest.mark.heavy
def test_a_marked_copy_does_not_serve_alone(cluster):
    made, backup = grown_from_one(cluster, "volume")
    first, *others = made.nodes
    for node in others:
        node.kill()
    restore(first, backup)
    assert repair_restored(first).returncode == 0
    assert_never_reads([first.start()], b"old")
    for node in others:
        node.start()
    assert_recovered(made, b"new")


def lose_the_second_copy(made, backup):
    """Writes "new" to the first two nodes only, stops both, and rolls the second back."""
    first, second, third = made.nodes
    third.kill()
    write(first, "new")
    first.kill()
    restore(second, backup)


@pytest.mark.heavy
@pytest.mark.parametrize(
    "evidence",
    ["files", "peer", "peer-later", "command"],
)
def test_a_restored_voter_does_not_elect_a_stale_leader(three, evidence):
    made = three()
    first, second, third = made.nodes
    if evidence.startswith("peer"):
        second.stop()
    backup = back_up(second, "files" if evidence == "files" else "volume")
    if evidence.startswith("peer"):
        second.start()
        made.wait_healthy()
        wait_until("the start is remembered", lambda: remembers_start(third, second))
    lose_the_second_copy(made, backup)
    if evidence == "command":
        assert repair_restored(second).returncode == 0
    for node in (second, third) if evidence == "peer-later" else (third, second):
        node.start()
    assert_never_reads([second, third], b"old")
    wait_until("the cause is named", lambda: b"restored from a copy" in second.call("CLUSTER", "STATUS"))
    first.start()
    assert_recovered(made, b"new")


@pytest.mark.heavy
def test_an_operator_can_accept_the_loss_of_the_newest_replica(three):
    made = three()
    _, second, third = made.nodes
    lose_the_second_copy(made, back_up(second))
    second.start(), third.start()
    wait_until("the node takes over", lambda: second.call("CLUSTER", "FAILOVER", "TAKEOVER", timeout_s=60))
    assert read(third) == {b"old"}


def test_a_snapshot_of_a_running_node_is_rebuilt(three, engine):
    made = three(engine)
    node = made.nodes[1]
    wait_until("there is a history", (node.directory / "history").exists)
    backup = back_up(node, "volume")
    copied, line = counter(backup, "run"), f"peer {(node.directory / 'node-id').read_text()[:16]}"

    def write_and_look():
        write(node, "new")
        return all(counter(peer.directory, line) > copied for peer in made.nodes if peer is not node)

    wait_until("the peers know a later state", write_and_look)
    restore(node, backup)
    node.start()
    assert logged(node, "has seen a later state")
    assert_recovered(made, b"new")


@pytest.mark.parametrize("restored", [2, 3])
def test_the_longest_log_wins_when_most_nodes_are_restored(three, restored):
    made = three()
    backups = [back_up(node) for node in made.nodes[:2]]
    write(made.nodes[2], "newer")
    made.check_replicas()
    if restored == 3:
        backups.append(back_up(made.nodes[2]))
        write(made.nodes[2], "lost")
    for node in made.nodes:
        node.kill()
    for node, backup in zip(made.nodes[:restored], backups, strict=True):
        restore(node, backup)
    for node in made.nodes:
        node.start()
    assert_recovered(made, b"newer")


def test_all_nodes_are_restored_at_new_addresses(three):
    made = three()
    for node in made.nodes:
        node.stop()
    for node in made.nodes:
        restore(node, back_up(node))
        node.port, node.settings["cluster-port"] = free_port(), free_port()
        node.start()
    made.cli("add-node", *made.addresses()[1:], "--node", made.nodes[0].address)
    assert_recovered(made, b"old")


@pytest.mark.heavy
def test_a_single_node_cluster_serves_from_a_copy(cluster):
    node = cluster(nodes=1, replicas=1).nodes[0]
    write(node, "old")
    restore(node, back_up(node))
    assert read(node.start()) == {b"old"}
    assert "in use" in repair_restored(node).stderr
    node.stop()
    assert "TAKEOVER" in repair_restored(node).stdout
    node.start().call("CLUSTER", "FAILOVER", "TAKEOVER", timeout_s=60)
    assert read(node) == {b"old"}


def test_restarts_are_not_taken_for_restores(three):
    made = three()
    for round_ in range(2):
        for node in made.nodes:
            node.kill()
        for node in made.nodes[round_ : round_ + 2]:
            node.start()
        write(made.nodes[1], f"value-{round_}")
    made.nodes[0].start()
    assert_recovered(made, b"value-1")
    assert not any(logged(node, "restored") for node in made.nodes)


def test_a_clone_of_a_running_node_is_refused(three, server):
    made = three()
    original = made.nodes[1]
    for kind in ("files", "volume"):
        backup = back_up(original, kind)
        clone = server({**original.settings, "cluster-port": free_port()}, directory=backup, start=False)
        clone.launch()
        wait_until("the clone ends", lambda clone=clone: not clone.alive, 30)
        assert clone.process.returncode == 1
        assert logged(clone, "another process is already running as this node")
        shutil.rmtree(backup)
    write(original, "new")
    assert_recovered(made, b"new")


@pytest.mark.heavy
def test_a_node_that_was_replaced_without_its_volume_joins_again(three):
    made = three(**{"node-timeout": 2000})
    node = made.nodes[2]
    old_name = (node.directory / "node-id").read_text().strip()
    node.kill()
    volume = node.directory.rename(node.directory.with_name("volume"))
    node.directory.mkdir()
    node.start()

    def is_member():
        status, name = made.status(), (node.directory / "node-id").read_text().strip()
        names = {it["id"] for it in status["nodes"]}
        return status["healthy"] and status["settled"] and len(names) == 3 and name in names and old_name not in names

    wait_until("the empty node has taken its place", is_member, 90)
    write(made.nodes[0], "new")
    restore(node, volume)
    node.start()
    wait_until("the node is a member again", is_member, 120)
    assert_recovered(made, b"new")


def test_a_volume_that_returns_during_the_replacement_keeps_its_place(three):
    made = three(**{"node-timeout": 2000, "snapshot-bytes-per-second": "1mb"})
    first, _, node = made.nodes
    names = {it["id"] for it in made.status()["nodes"]}

    def order(*words):
        return made.cli(*words, "--node", first.address)

    # The copy takes so long that the job cannot end before the volume is back.
    for number in range(30):
        first.call("SET", f"large-{number}", os.urandom(1_000_000))
    node.kill()
    volume = node.directory.rename(node.directory.with_name("volume"))
    node.directory.mkdir()
    node.start()
    wait_until("the replacement begins", lambda: re.search(r"job \d+, replace", order("jobs")))
    empty_name = (node.directory / "node-id").read_text().strip()
    write(first, "new")
    restore(node, volume)
    node.start()
    wait_until(
        "the empty node is missed",
        lambda: any(it["id"] == empty_name and not it["up"] for it in made.status()["nodes"]),
    )

    order("remove-node", empty_name[:8], "--dead")
    assert_recovered(made, b"new")
    assert {it["id"] for it in made.status()["nodes"]} == names
