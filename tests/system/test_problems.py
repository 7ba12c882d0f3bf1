"""One list of problems, in the status, INFO and the metrics; and the steps that check before they do harm."""

import contextlib
import os
import re
import shutil
import urllib.request

import pytest
from backups import kvorum
from clusters import codes, leader_first, start_behind_proxies, status, wait_for_problem, wait_healthy
from harness import HOST, ROOT, Client, free_port, info, wait_until


def metrics(node):
    with urllib.request.urlopen(f"http://{HOST}:{node.settings['http-port']}/metrics", timeout=30) as page:
        return page.read().decode()


def wait_for_metric(node, code):
    wait_until(code, lambda: re.search(rf'kvorum_problems{{code="{code}",severity="\w+"}} [1-9]', metrics(node)))


def status_text(node, code):
    return kvorum("cluster", "status", "--node", node.address, code=code)


def test_every_code_has_a_row_in_the_manual_and_a_test(server):
    node = server({"http-port": free_port()})
    listed = re.findall(r'kvorum_problems{code="(.+)",severity="(.+)"}', metrics(node))
    assert listed and listed == re.findall(r"(?m)^\| `([a-z-]+)` \| (critical|warning) ", (ROOT / "docs/operate/problems.md").read_text())
    tests = "".join(file.read_text() for file in (ROOT / "tests/system").glob("test_*.py"))
    assert {code for code, _ in listed} == set(re.findall(r'wait_for_(?:problem|metric)\([\w.\[\]]+, "([a-z-]+)"', tests))


@pytest.mark.parametrize("nodes", [0, 3], ids=["standalone", "cluster"])
@pytest.mark.parametrize("mode", ["write", "all"])
def test_a_pause_shows_everywhere(server, cluster, nodes, mode):
    if nodes:
        made = cluster(start=False)
        made.nodes[0].settings["http-port"] = free_port()
        asked, *_, pauser = made.start().nodes
        wait_healthy(asked)
    else:
        asked = pauser = server({"http-port": free_port()})
    assert not codes(asked) and "kvorum_healthy 1" in metrics(asked)
    pauser.call("CLIENT", "PAUSE", 600_000, mode)
    wait_for_problem(asked, "clients-paused", "CLIENT UNPAUSE")
    wait_for_metric(asked, "clients-paused")
    assert "kvorum_healthy 0" in metrics(asked) and "[critical: clients-paused]" in status_text(asked, 3)
    if mode == "write":
        with asked.client() as client:
            assert info(client, "problems")["problem0"] == f"code=clients-paused,severity=critical,count={nodes or 1}"
            assert info(client)["paused_actions"] == "write"
    pauser.call("CLIENT", "UNPAUSE")
    wait_until("it is healthy again", lambda: not codes(asked))


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_a_pause_ends_with_the_node_that_took_it(cluster, how):
    first, second, third = cluster().nodes
    second.call("CLIENT", "PAUSE", 300_000, "WRITE")
    third.call("CLIENT", "PAUSE", 900_000, "WRITE")
    for node, left_ms in [(third, range(1, 300_001)), (second, [0])]:
        getattr(node, how)()
        if how == "kill":
            node.start()
        with first.client() as client:
            wait_until("its pause ends", lambda left_ms=left_ms: int(info(client)["paused_timeout_milliseconds"]) in left_ms)
        if not node.alive:
            node.start()
    wait_until("a write", lambda: first.call("SET", "key", 1))


def test_an_outage_is_in_the_first_line(cluster):
    asked, *others = cluster().nodes
    for node in others:
        node.kill()
    wait_for_problem(asked, "no-leader", "shard 1")
    text = status_text(asked, 3)
    assert text.startswith("DEGRADED: 16384 of 16384 slots are not served") and re.search(r"16384 +- +- +NONE", text)


def recover(asked, server, flags=("--accept-data-loss",)):
    new = [server(asked.settings | {"cluster-port": free_port()}) for _ in range(2)]
    said = kvorum("cluster", "recover", *(it.address for it in new), "--node", asked.address, *flags, code=1)
    assert all(status(it)["cluster"] is None for it in new)
    return said


def test_a_wrong_secret_is_named_and_recovers_nothing(cluster, server):
    changed, other, _ = cluster(settings={"cluster-secret": "a" * 32}).nodes
    changed.kill()
    changed.settings["cluster-secret"] = "b" * 32
    changed.start()
    for node in (changed, other):
        wait_for_problem(node, "handshake-failed", "different secrets")
    assert "cluster recover" not in status_text(changed, 3)
    assert "is running, but its handshake fails" in recover(changed, server)


def test_recover_asks_the_members_that_a_node_cannot_reach(cluster, server, request):
    made = cluster(start=False)
    network, (asked, *others) = start_behind_proxies(made, request), made.nodes
    network.refuse([pair for other in others for pair in [(asked, other), (other, asked)]])
    wait_for_problem(asked, "no-leader")
    assert "is running and answers" in recover(asked, server, ["--accept-data-loss", "--force"])


def test_an_unrelated_server_at_a_lost_address_does_not_prevent_recovery(cluster, server):
    asked, *lost = cluster(settings={"cluster-secret": "a" * 32}).nodes
    for node in lost:
        node.kill()
    shutil.rmtree(lost[0].directory)
    lost[0].directory.mkdir()
    lost[0].settings["cluster-secret"] = "b" * 32
    lost[0].start()
    wait_for_problem(asked, "handshake-failed")
    wait_for_problem(asked, "no-leader")
    assert "takes the place" in recover(asked, server, [])
    lost[0].kill()
    lost[0].settings["requirepass"] = "other"
    lost[0].launch()
    wait_until("it listens", lambda: lost[0].call("AUTH", "other"))
    assert "add --force" in recover(asked, server, [])
    assert "takes the place" in recover(asked, server, ["--force"])


def test_a_held_level_is_explained_and_its_newer_problems_have_no_code(cluster):
    full, _, asked = cluster(settings={"max-feature-level": 8, "maxclients": 20}).nodes
    assert "max-feature-level holds this node at level 8" in str(status(asked)["notes"])
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(full.client())
        wait_until("earlier connections are gone", lambda: info(first, "clients")["connected_clients"] == "1")
        for _ in range(20):
            stack.enter_context(full.client())
        wait_for_problem(asked, "unclassified", "maxclients")


def test_memory_is_low_before_writes_fail(server):
    node = server({"maxmemory": "100mb"})
    with node.client() as client:
        while int(info(client, "memory")["used_memory"]) < 95 << 20:
            client.call("SETRANGE", os.urandom(8), 500_000, "x")
    wait_for_problem(node, "memory-low", "raise maxmemory")
    assert status_text(node, 0).startswith("healthy") and status(node)["problems"] == []
    node.call("CONFIG", "SET", "maxmemory", "50mb")
    wait_for_problem(node, "out-of-memory")


@pytest.mark.root
def test_a_disk_is_low_before_it_is_full(server, small_disk):
    node = server({"log-segment-bytes": "256kb", "disk-reserve-bytes": "1mb"}, directory=small_disk(100))
    (node.directory / "other").write_bytes(bytes(91 << 20))
    wait_for_problem(node, "disk-low", "enlarge")


@pytest.mark.heavy
def test_a_task_that_keeps_failing_is_listed_whatever_is_logged(server):
    node = server({"save": "1 1", "loglevel": "nothing"})
    (node.directory / "dump.rdb").mkdir()
    node.call("SET", "key", 1)
    wait_for_problem(node, "task-failing", "RDB save")


def test_a_replica_that_cannot_be_opened(cluster):
    asked, _, victim = cluster(engine="btree").nodes
    victim.stop()
    (file,) = victim.directory.rglob("data.mdb")
    file.unlink()
    file.mkdir()
    victim.start()
    wait_for_problem(asked, "replica-failed", victim.address)


def test_a_restore_that_was_interrupted(server):
    node = server()
    node.call("RESTORING", "BEGIN", "a test")
    wait_for_problem(node, "restoring", "--abort")


def test_a_script_that_makes_others_wait(server):
    node = server({"http-port": free_port(), "busy-reply-threshold": 50})
    with node.client() as client:
        client.send(Client.encode(("EVAL_RO", "while true do end", 0)) * 20)
        wait_for_metric(node, "writes-refused")


def test_only_the_rebuild_of_an_index_is_critical(server):
    node = server()
    node.call("EVAL", "for n = 1, 60000 do redis.call('HSET', n, 'text', string.rep('word' .. n .. ' ', 30)) end", 0)
    node.call("FT.CREATE", "index", "SCHEMA", "text", "TEXT")
    wait_for_problem(node, "index-building", "new search index")
    assert status(node)["healthy"] and b"critical" not in node.call("INFO", "problems")

    def rebuild():
        swap = ("SWAPDB", 0, 1)
        return b"index-building,severity=critical" in client.pipeline([swap, ("FT.SEARCH", "index", "*"), swap, ("INFO", "problems")])[-1]

    with node.client() as client:
        wait_until("a rebuild is critical", rebuild)


@pytest.mark.peer
def test_a_live_import_forbids_the_reboot_that_would_stop_it(cluster, server):
    (importer, asked, _), source = cluster().nodes, server({"repl-diskless-sync-delay": 0}, kind="redis8")
    wait_healthy(asked)
    importer.call("REPLICAOF", HOST, source.port)
    wait_for_problem(asked, "import-running", importer.address, "level")
    assert f"do not reboot {importer.address} now" in status_text(asked, 0)
    importer.stop()
    wait_for_problem(asked, "import-stopped", "does not answer")
    importer.start()
    wait_for_problem(asked, "import-stopped", "restarted")
    asked.call("REPLICAOF", "NO", "ONE", "FORCE")
    wait_healthy(asked)


@pytest.mark.quiet
def test_a_node_that_is_shutting_down_is_not_ready(cluster):
    asked, leaving, _ = leader_first(cluster())
    asked.call("SET", "key", bytes(1 << 20))
    with leaving.client() as client:
        # Replies that nobody reads keep the node draining its connections for five seconds.
        client.send(client.encode(["GET", "key"]) * 100)
        client.read()
        leaving.process.terminate()
        wait_for_problem(asked, "not-ready", leaving.address, "shutting down")


@pytest.mark.heavy
def test_a_node_that_reaches_no_leader_is_no_master(cluster):
    asked, *others = cluster().nodes

    def role():
        with asked.client() as client:
            return info(client, "replication")["role"]

    assert role() == "master"
    for node in others:
        node.kill()
    wait_until("load balancers drop the node", lambda: role() == "slave", 30)
    others[0].start()
    wait_until("they take it back", lambda: role() == "master", 30)


@pytest.mark.heavy
def test_a_node_with_other_users_or_settings_is_named(cluster):
    """From level 9 on, the configured users of one node become those of the cluster."""
    asked, _, odd = cluster(settings={"max-feature-level": 8}).nodes
    odd.stop()
    odd.settings |= {"users": "user ann on >hunter2 +@all", "notify-keyspace-events": "KEA", "slowlog-max-len": 7}
    odd.start()
    wait_for_problem(asked, "nodes-differ", f"users or passwords of {odd.address} differ")
    wait_for_problem(odd, "nodes-differ", f"notify-keyspace-events of {odd.address} differs")
    text = status_text(asked, 3)
    assert text.count("nodes-differ") == 2 and "hunter2" not in text
    wait_until("the node may be restarted to correct that", lambda: status(asked)["may_reboot"])
    asked.call("CONFIG", "SET", "notify-keyspace-events", "KEA")
    asked.call("ACL", "SETUSER", "bob")
    wait_healthy(asked)
