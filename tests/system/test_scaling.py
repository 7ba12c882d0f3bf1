"""Added nodes relieve a full cluster, and slow no program down without need."""

import itertools
import os
import re
import shutil
import subprocess
import time

import pytest
from clusters import identity, status, wait_healthy
from harness import ReplyError, free_port, info, wait_until

QUICK = {"cluster-balance-half-life": 500}
DISK_MIB = 160
DEBUG = {"enable-debug-command": "yes"}
KEYS = [f"key:{number}" for number in range(100)]
CROSSING = {
    "pipeline": [("SET", key, 1) for key in KEYS],
    "block": [("MULTI",), ("INCR", "a"), ("INCR", "b"), ("EXEC",)],
    "script": [("EVAL", "return redis.call('INCR', KEYS[1])", 2, "a", "b")],
    "pop": [("BRPOP", "high", "low", 0.001)],
}


def send(node, commands, times=30):
    with node.client() as client:
        for _ in range(times):
            assert not any(isinstance(reply, ReplyError) for reply in client.pipeline(commands))


def add_node(made, server, *flags, directory=None, **settings):
    """Returns what the tool says."""
    first = made.nodes[0]
    new = server(first.settings | {"cluster-port": free_port()} | settings, first.engine, directory=directory)
    made.nodes += [] if "--dry-run" in flags else [new]
    return made.cli("add-node", new.address, "--node", first.address, *flags, within_s=300)


def shards(made):
    return len(status(made.nodes[0])["shards"])


def obstacle(made):
    # A node that has just been added knows no jobs until it has the metadata.
    return next((job["obstacle"] for job in status(made.nodes[-1]).get("jobs", []) if job["obstacle"]), "")


def shards_on(node):
    name = identity(node)
    return {shard["shard"] for shard in status(node)["shards"] if any(it["node"] == name for it in shard["replicas"])}


@pytest.mark.parametrize("traffic", CROSSING)
def test_a_new_node_is_a_spare_while_requests_would_cross_shards(cluster, server, traffic):
    made = cluster(shards="auto")
    send(made.nodes[1], CROSSING[traffic], 200)
    for said in (add_node(made, server, "--dry-run"), add_node(made, server), str(status(made.nodes[0])["notes"])):
        assert "1 of 4 nodes as spares" in said and "kvorum cluster shards 4" in said
    send(made.nodes[3], CROSSING[traffic])
    assert (shards(made), made.total("stats", "cross_shard_commits")) == (1, 0)


def test_a_spare_replaces_a_lost_replica(cluster, server):
    made = cluster(shards="auto", settings={"node-timeout": 2000, "replica-replacement-delay": 1000})
    send(made.nodes[0], CROSSING["pipeline"])
    add_node(made, server)
    spare = made.nodes[3]
    assert not shards_on(spare)
    made.nodes[1].kill()
    wait_until("the spare holds the shard", lambda: shards_on(spare), 120)
    assert spare.call("EXISTS", *KEYS) == len(KEYS)


@pytest.mark.heavy
def test_shards_follow_the_traffic(cluster, server):
    made = cluster(shards="auto", settings=QUICK)
    tagged = [("SET", "{tag}" + key, 1) for key in KEYS]
    send(made.nodes[0], tagged)
    assert "has chosen 4 shards" in add_node(made, server)
    for commands, expected in [(CROSSING["pipeline"], 1), (tagged, 4)]:

        def has_followed(commands=commands, expected=expected):
            with made.nodes[0].client() as client:
                for _ in range(10):
                    client.pipeline(commands)
            return shards(made) == expected

        wait_until(f"there are {expected} shards", has_followed, 200)
    wait_healthy(made.nodes[0])
    made.cli("remove-node", made.nodes.pop().address, "--node", made.nodes[0].address)
    assert (shards(made), made.nodes[0].call("DBSIZE")) == (1, 2 * len(KEYS))


@pytest.mark.heavy
def test_shards_merge_when_their_data_is_gone(cluster):
    made = cluster(shards="auto", settings=QUICK | {"cluster-shard-max-bytes": "2mb"})
    for key in KEYS:
        wait_until("a write", lambda key=key: made.nodes[0].call("SETRANGE", key, 30_000, "x"))
    wait_until("it splits", lambda: shards(made) == 3)
    wait_healthy(made.nodes[0])
    made.nodes[0].call("FLUSHALL")
    wait_until("it merges", lambda: shards(made) == 1)


def fill(made, numbers, request):
    """Writes until a write is refused or a key is evicted, with requests that cross slots. Returns the number of keys."""
    node, evicted = made.nodes[0], made.total("stats", "evicted_keys")
    with node.client() as client:
        while made.total("stats", "evicted_keys") == evicted:
            replies = client.pipeline([request(f"key:{next(numbers)}") for _ in range(50)])
            if any(code in str(reply) for reply in replies for code in ("OOM", "MISCONF")):
                break
            # Memory is sampled ten times a second, so a quicker client would get well past the limit.
            time.sleep(0.015)
    return node.call("DBSIZE")


@pytest.mark.heavy
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru", "volatile-ttl"])
def test_one_node_relieves_full_memory(cluster, server, policy):
    made = cluster(shards="auto", settings=DEBUG | {"maxmemory": "100mb", "maxmemory-policy": policy})
    numbers = itertools.count()
    script = "redis.call('SET', KEYS[1], string.rep('x', 8000), 'EX', 10000)"
    before = fill(made, numbers, lambda key: ("EVAL", script, 1, key))
    assert "has chosen 4 shards" in add_node(made, server)
    if policy == "noeviction":
        assert made.nodes[3].call("DBSIZE") == before
    assert fill(made, numbers, lambda key: ("EVAL", script, 1, key)) > 1.15 * before
    made.check_replicas(120)


def fill_share(made, share):
    """Fills the first node to a share of 100 MiB."""
    with made.nodes[0].client() as client:
        for number in itertools.count():
            client.call("SETRANGE", f"large:{number}", 65_000, "x")
            if number % 20 == 0 and int(info(client, "memory")["used_memory"]) > share * (100 << 20):
                return number + 1


@pytest.mark.heavy
def test_a_well_filled_cache_does_not_merge_for_its_traffic(cluster):
    made = cluster(nodes=6, shards="auto", settings=QUICK | {"maxmemory": "100mb", "maxmemory-policy": "allkeys-lru"})
    fill_share(made, 0.5)
    end = time.monotonic() + 12
    while time.monotonic() < end:
        send(made.nodes[0], CROSSING["block"], 10)
        assert shards(made) == 6
        time.sleep(0.2)


@pytest.mark.heavy
def test_a_removal_that_does_not_fit_begins_no_merge(cluster):
    made = cluster(nodes=4, shards="auto", settings={"maxmemory": "100mb"})
    keys, order = fill_share(made, 0.8), ("--node", made.nodes[0].address)
    made.cli("remove-node", made.nodes[3].address, "--no-wait", *order)
    wait_until("the job says why", lambda: "lacks memory" in obstacle(made))
    made.cli("cancel", status(made.nodes[0])["jobs"][0]["job"], *order)
    wait_healthy(made.nodes[0])
    assert (shards(made), made.nodes[0].call("DBSIZE")) == (4, keys)


def test_a_merge_that_is_no_longer_wanted_keeps_its_shards(cluster):
    made = cluster(nodes=4, shards="auto", settings={"snapshot-bytes-per-second": "64kb"})
    keys, order = fill_share(made, 0.2), ("--node", made.nodes[0].address)
    made.cli("remove-node", made.nodes[3].address, "--no-wait", *order)
    wait_until("the merge has begun", lambda: len(status(made.nodes[0])["jobs"]) == 2)
    made.cli("cancel", status(made.nodes[0])["jobs"][0]["job"], *order)
    made.nodes[0].call("CONFIG", "SET", "snapshot-bytes-per-second", "128mb")
    wait_healthy(made.nodes[0])
    assert ([shard["shard"] for shard in status(made.nodes[0])["shards"]], made.nodes[0].call("DBSIZE")) == ([1, 2, 3, 4], keys)


def test_a_passing_buffer_splits_nothing(cluster, server):
    made = cluster(shards="auto", settings={"maxmemory": "100mb"})
    send(made.nodes[0], CROSSING["pipeline"])
    add_node(made, server)
    with made.nodes[0].client() as holder, made.nodes[3].client() as spare:
        for client in (holder, spare):
            client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (70 << 20) + bytes(66 << 20))
        time.sleep(3)
    assert shards(made) == 1


def test_a_large_request_does_not_split_a_cluster_that_is_under_half_full(cluster, server):
    made = cluster(shards="auto", settings={"maxmemory": "100mb"})
    fill_share(made, 0.43)
    send(made.nodes[0], CROSSING["pipeline"], 200)
    add_node(made, server)
    with made.nodes[0].client() as client:
        client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (30 << 20) + bytes(29 << 20))
        time.sleep(3)
    assert shards(made) == 1


def on_small_disks(cluster, small_disk, engine, mib=DISK_MIB):
    settings = DEBUG | {"snapshot-log-bytes": "1mb", "log-segment-bytes": "256kb"}
    made = cluster(shards="auto", settings=settings, engine=engine, start=False)
    for node in made.nodes:
        small_disk(mib, node.directory)
    made.start().wait_healthy()
    return made


@pytest.mark.root
def test_a_spare_relieves_disks_before_they_are_full(cluster, server, small_disk, engine):
    made, numbers = on_small_disks(cluster, small_disk, engine), itertools.count()
    send(made.nodes[0], CROSSING["pipeline"])
    assert "spares" in add_node(made, server, directory=small_disk(DISK_MIB))
    with made.nodes[0].client() as client:
        while shards(made) == 1:
            client.pipeline([("SET", f"large:{next(numbers)}", os.urandom(12_000)) for _ in range(50)])
            time.sleep(0.1)
    wait_healthy(made.nodes[0])
    assert (shards(made), len(shards_on(made.nodes[3]))) == (4, 3)


@pytest.mark.root
@pytest.mark.parametrize("engine", ["hash", "btree"])
def test_a_job_says_that_full_disks_leave_no_room_for_a_split(cluster, server, small_disk, engine):
    made, numbers = on_small_disks(cluster, small_disk, engine), itertools.count()
    while fill(made, numbers, lambda key: ("SET", key, os.urandom(12_000))) * 12_000 < 0.7 * (DISK_MIB << 20):
        time.sleep(0.5)
    add_node(made, server, "--no-wait", directory=small_disk(DISK_MIB))
    wait_until("the job says why", lambda: "lacks disk space" in obstacle(made))
    assert shards(made) == 1


@pytest.mark.root
@pytest.mark.heavy
@pytest.mark.timeout(2700)
def test_one_node_relieves_full_lsm_disks(cluster, server, small_disk):
    mib, value_bytes = 260, 12_000
    made, numbers = on_small_disks(cluster, small_disk, "lsm", mib), itertools.count()

    def write(key):
        return *(("HSET", key, "field") if key.endswith("0") else ("SET", key)), os.urandom(value_bytes)

    def fill_up():
        return fill(made, numbers, write)

    def has_split():
        time.sleep(1)
        return shards(made) == 4 and status(made.nodes[0])["settled"]

    wait_until("the disks are nearly full", lambda: fill_up() * value_bytes > 0.8 * (mib << 20), 300)
    wait_until("writes are refused", lambda: len({fill_up() for _ in range(20)}) == 1, 300)
    before = made.nodes[0].call("DBSIZE")
    add_node(made, server, "--no-wait", directory=small_disk(mib))
    wait_until("the split has ended", has_split, 1800)
    assert made.nodes[3].call("DBSIZE") == before
    made.check_replicas(300)
    wait_until("a tenth more fits", lambda: fill_up() > 1.1 * before, 300)


@pytest.mark.root
@pytest.mark.heavy
@pytest.mark.timeout(1500)
def test_a_key_that_does_not_fit_leaves_the_reserve_alone(cluster, server, small_disk):
    made = on_small_disks(cluster, small_disk, "lsm", 300)
    with made.nodes[0].client() as client:
        for number in range(700):
            client.pipeline([("HSET", "a", number, os.urandom(100_000)), *(("SET", f"{number}:{it}", 1) for it in range(4))])
    for node in made.nodes:
        used = shutil.disk_usage(node.directory).used
        (node.directory / "other").write_bytes(bytes(max(0, (280 << 20) - used)))
    add_node(made, server, "--no-wait", directory=small_disk(300))
    # The key has 67 MiB, and needs three times that.
    wait_until("the job says why", lambda: re.search(r"[2-9]\d\d\.\d MiB needed", obstacle(made)), 300)
    wait_until("writes are accepted", lambda: made.nodes[0].call("SET", "probe", 1), 120)
    made.check_replicas(120)
    assert made.total("cluster", "cluster_migrated_bytes") < 1 << 20, "a part of the key was sent"
    for node in made.nodes:
        subprocess.run(["mount", "-o", "remount,size=1g", node.directory], check=True)
    wait_until("the key has migrated", lambda: shards(made) == 4 and status(made.nodes[0])["settled"], 600)
    assert made.total("cluster", "cluster_migrated_bytes") > 70_000_000
    assert made.nodes[3].call("HLEN", "a") == 700


@pytest.mark.heavy
def test_a_job_that_cannot_relieve_the_cluster_stays_open(cluster, server):
    made = cluster(shards=1, settings={"maxmemory": "100mb"})
    fill(made, itertools.count(), lambda key: ("SETRANGE", key, 8000, "x"))
    add_node(made, server, "--no-wait")
    wait_until("the job says why", lambda: "kvorum cluster shards" in obstacle(made))
    made.cli("shards", "auto", "--node", made.nodes[0].address, within_s=300)
    wait_until("the job is done", lambda: status(made.nodes[0])["settled"])
    assert len(shards_on(made.nodes[3])) == 3


@pytest.mark.heavy
def test_a_changed_engine_stays_when_a_minority_restarts_first(cluster):
    made = cluster(nodes=5, shards=5, settings=DEBUG)
    nodes = made.nodes
    nodes[0].call("DEBUG", "POPULATE", 2000)

    def in_memory(node):
        with node.client() as client:
            return not info(client).get("engine_hash", "keys=0,").startswith("keys=0,")

    for node in nodes:
        node.stop()
        node.engine = "lsm"
        node.start()
        made.wait_healthy()
    wait_until("all keys are on disk", lambda: not any(map(in_memory, nodes)))
    wait_until("the change has ended", lambda: status(nodes[0])["keyspaces"]["moved_permille"] is None)
    held = {node: shards_on(node) for node in nodes}
    early = max(itertools.combinations(nodes, 2), key=lambda pair: len(held[pair[0]] & held[pair[1]]))
    for node in nodes:
        node.kill()
    for node in early:
        node.start()
    with pytest.raises(AssertionError, match="not within"):
        wait_until("keys go back", lambda: any(map(in_memory, early)), 15)
    for node in set(nodes) - set(early):
        node.start()
    wait_until("all keys are served", lambda: nodes[0].call("DBSIZE") == 2000)
