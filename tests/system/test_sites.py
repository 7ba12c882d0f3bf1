"""The two set-ups of the page on disaster recovery."""

import os
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import corpus
import pytest
from backups import Archive, backup_status, kvorum, wait_for_full_backup
from clusters import codes, identity, status, wait_for_problem, wait_healthy
from harness import HOST, ROOT, Disconnected, ReplyError, info, kvorum_binary, require, wait_until

KEYS = 20_000


@pytest.fixture
def archive(tmp_path):
    return Archive(tmp_path)


def answers(node, *command):
    try:
        return node.call(*command)
    except ReplyError as error:
        return str(error).split()[0]


def wait_writes_get(reply, nodes):
    wait_until(f"writes get {reply}", lambda: all(answers(node, "SET", "probe", 1) == reply for node in nodes))


def follow_page(heading, archive, primary, standby):
    """Runs the commands under a heading. Returns the seconds that they took."""
    section = (ROOT / "docs/operate/disasters.md").read_text().split(f"### {heading}\n")[1].split("\n#")[0]
    script = "".join(re.findall(r"(?s)```sh\n(.*?)```", section)).replace("s3://backups/kvorum", archive.url)
    for host, node in (("10.1.0.1", primary), ("10.2.0.1", standby)):
        script = script.replace(f"{host}:6379", node.address).replace(f"{host} -p 6379", f"{HOST} -p {node.port}")
    assert "take-over" in script and "10." not in script.replace(archive.url, "")
    began, script = time.monotonic(), f'kvorum() {{ "{Path(kvorum_binary()).resolve()}" "$@"; }}\n{script}'
    done = subprocess.run(["bash", "-e"], input=script, cwd=archive.work_dir, capture_output=True, text=True, timeout=400, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return time.monotonic() - began


@pytest.mark.peer
@pytest.mark.heavy
def test_the_procedure_for_two_sites(cluster, archive):
    require("redis-cli")
    first = cluster(settings={"backup-url": archive.url})
    primary, acknowledged_at = first.nodes[0], []
    wait_for_full_backup(primary)
    second = cluster(settings={"backup-url": archive.url})
    standby = second.nodes[0]
    with primary.client() as client:
        for start in range(0, KEYS, 500):
            assert set(client.pipeline([("SET", f"key:{it}", os.urandom(1000)) for it in range(start, start + 500)])) == {"OK"}

    def count():
        with pytest.raises((Disconnected, ReplyError)), primary.client() as client:
            while client.call("INCR", "count"):
                acknowledged_at.append(time.time())
                time.sleep(0.02)

    (writer := threading.Thread(target=count)).start()
    began_ms = time.time() * 1000 + 500
    wait_until("the first writes are archived", lambda: int(backup_status(primary)["restorable_ms"]) > began_ms)
    # Shortly before the next upload, which is the worst moment.
    time.sleep(8)
    for node in first.nodes:
        node.kill()
    writer.join()

    took_s = follow_page("Taking over", archive, primary, standby)
    lost_s = acknowledged_at[-1] - acknowledged_at[min(int(standby.call("GET", "count")), len(acknowledged_at)) - 1]
    assert standby.call("DBSIZE") == KEYS + 1 and standby.call("SET", "lock", "standby", "NX") == "OK"
    wait_healthy(standby)
    for node in first.nodes:
        node.start()
    wait_for_problem(primary, "cluster-replaced", "READONLY")
    wait_writes_get("READONLY", first.nodes)
    assert answers(primary, "SET", "lock", "primary", "NX") == "READONLY"

    back_s = follow_page("The way back", archive, primary, standby)
    assert [answers(node, "SET", "lock", "other", "NX") for node in second.nodes] == ["READONLY"] * 3
    assert [answers(node, "SET", "lock", "other", "NX") for node in first.nodes] == [None] * 3
    assert primary.call("GET", "lock") == b"standby" and primary.call("DBSIZE") == KEYS + 2
    wait_until("the primary has no problem", lambda: not codes(primary))
    kvorum("backup", "verify", archive.url)
    print(f"the take-over lost {lost_s:.1f} s of writes and took {took_s:.1f} s; the way back took {back_s:.1f} s")


def replace(server, archive, *options):
    new = server(archive.settings)
    archive.restore(new)
    kvorum("backup", "take-over", *options, "--node", new.address)
    return new


@pytest.mark.heavy
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_fence_needs_neither_the_new_site_nor_the_archive_until_it_is_lifted(server, cluster, archive, nodes):
    old = cluster(settings=archive.settings).nodes if nodes > 1 else [server(archive.settings)]
    old[0].call("SET", "key", "old")
    archive.mark(old[0], "before")
    replace(server, archive, "--fence").kill()
    wait_writes_get("READONLY", old)
    with old[-1].client() as client:
        writes = ["EVAL return(redis.call('set','a',1)) 0", "BLPOP list 1", "FLUSHALL", "FT.CREATE index SCHEMA a TEXT", "MULTI", "DEL key", "EXEC"]
        replies = [str(reply).split()[0] for reply in client.pipeline([write.split() for write in writes])]
        assert (info(client)["role"], client.call("ROLE")[0]) == ("slave", b"slave")
        assert replies == ["READONLY"] * 4 + ["OK", "READONLY", "EXECABORT"] and client.call("GET", "key") == b"old"

    kvorum("import", f"redis://{old[0].address}", "--node", (rescue := server()).address)
    assert rescue.call("GET", "key") == b"old"

    hidden = archive.path.rename(archive.path.with_name("hidden"))
    for node in old:
        node.kill()
    for node in old:
        node.start()
    assert "OK" not in [answers(node, "SET", "key", "after a restart") for node in old]
    wait_for_problem(old[0], "cluster-replaced", "kvorum backup unfence")
    hidden.rename(archive.path)
    wait_until("a leader", lambda: old[0].call("GET", "key"))
    wait_until("it is lifted", lambda: old[0].call("BACKUP", "UNFENCE"))
    wait_for_problem(old[0], "cluster-replaced", "both may accept writes")
    old[-1].kill()
    old[-1].start()
    wait_until("it has read the archive again", lambda: "another server or cluster writes" in backup_status(old[-1])["storage_error"])
    wait_writes_get("OK", old)
    assert "not fenced" in kvorum("backup", "unfence", "--node", old[0].address, code=1)


@pytest.mark.heavy
def test_a_take_over_stands_while_the_new_site_is_down_and_a_fence_outlasts_later_ones(server, archive):
    archive.mark(first := server(archive.settings), "first")
    first.kill()
    (second := replace(server, archive, "--fence")).kill()
    replace(server, archive, "--no-fence").kill()
    for node, reply in ((first, "READONLY"), (second, "OK")):
        wait_for_problem(node.start(), "cluster-replaced")
        assert answers(node, "SET", "key", 1) == reply
        assert (backup_status(node)["replaced"], backup_status(node)["fenced"]) == ("1", str(int(node is first)))


@pytest.mark.heavy
def test_no_other_client_can_write_to_a_fenced_cluster_during_a_restore(server, cluster, archive):
    old = cluster(settings=archive.settings).nodes
    archive.mark(old[0], "before")
    replace(server, archive, "--fence")
    wait_writes_get("READONLY", old)
    with ThreadPoolExecutor() as pool:
        restores = pool.submit(lambda: [archive.restore(node, "--replace") for node in old])

        def accepted_writes(node):
            with node.client() as client:
                pipelines = iter(lambda: restores.done() or client.pipeline([("INCR", "count")] * 5), True)
                return [reply for replies in pipelines for reply in replies if not isinstance(reply, ReplyError)]

        assert list(pool.map(accepted_writes, old)) == [[]] * 3 and restores.result()


def test_a_writer_that_would_ignore_the_fence_is_not_reported_as_fenced(tmp_path, server, archive):
    corpus.unpack(corpus.fixture(7, "shards"), tmp_path)
    new = server(archive.settings)
    wait_until("it finds the archive", lambda: backup_status(new)["storage_error"])
    assert "would ignore a fence" in kvorum("backup", "take-over", "--fence", "--node", new.address, code=1)


def test_renewals_of_the_lease_rewrite_no_object_and_do_not_pile_up(server, archive):
    wait_for_full_backup(server(archive.settings))
    lease, seen = archive.path / "lease", set()

    def count_renewals():
        seen.update(names := [path.name for path in lease.glob("*") if "#" not in path.name])
        assert len(names) <= 4
        return len(seen)

    wait_until("a renewal", count_renewals)
    written_at = (archive.path / "id").stat().st_mtime_ns
    wait_until("six renewals", lambda: count_renewals() >= 6)
    assert (archive.path / "id").stat().st_mtime_ns == written_at


def in_sites(cluster, zones, shards, settings=None):
    made = cluster(nodes=len(zones), shards=shards, settings=settings, start=False)
    for node, zone in zip(made.nodes, zones, strict=True):
        node.settings["zone"] = zone
    made.start()
    return made


@pytest.mark.heavy
def test_leaders_move_to_the_site_at_which_the_clients_enter(cluster):
    made = in_sites(cluster, "aabbcc", 6, {"cluster-balance-half-life": 2000})
    near = made.nodes[2:4]
    with near[0].client() as one, near[1].client() as other:

        def leaders_after_some_load():
            for number in range(100):
                (one, other)[number % 2].call("SET", f"key:{number}", 1)
            return {shard["leader"] for shard in status(near[0])["shards"]}

        wait_until("both nodes of the site lead, and no other", lambda: leaders_after_some_load() == set(map(identity, near)), 180)
    assert "most requests entered at zone b" in near[0].call("CLUSTER", "STATUS").decode()


@pytest.mark.heavy
def test_the_metadata_survives_the_largest_of_three_unequal_sites(cluster):
    made = in_sites(cluster, "aabc", 1)
    wait_until("three voters", lambda: sum(node["metadata_voter"] for node in status(made.nodes[0])["nodes"]) == 3)
    wait_healthy(made.nodes[0])
    for node in made.nodes[:2]:
        node.kill()
    wait_writes_get("OK", made.nodes[2:])
    wait_until("a change of the metadata", lambda: made.nodes[2].call("CONFIG", "SET", "timeout", 900))
