"""How requests reach transactions across shards: MULTI, WATCH, pipelines, the settings, and what operators see."""

import re
import urllib.request

import pytest
from clusters import identity, keys_by_leader, status, wait_for_problem
from harness import HOST, Disconnected, ReplyError, free_port, info, wait_until

SETTINGS = {"cross-shard-max-ms": 30_000, "enable-debug-command": "yes"}
KEYS = [f"key{number}" for number in range(24)]


def metrics(node):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{HOST}:{node.settings['http-port']}/metrics", timeout=30) as response:
        return dict(re.findall(r"^kvorum_(\S+) (\S+)$", response.read().decode(), re.MULTILINE))


def figure(node, name):
    with node.client() as client:
        return int(info(client, "stats")[f"cross_shard_{name}"])


def transaction(client, *commands):
    return client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


def check_transactions(node, other):
    with node.client() as client:
        assert transaction(client, *[("INCR", key) for key in KEYS]) == [1] * len(KEYS)
        replies = transaction(client, ("MGET", *KEYS), ("PING",), ("DBSIZE",), ("MEMORY", "USAGE", "absent"))
        assert replies == [[b"1"] * len(KEYS), "PONG", len(KEYS), None]
        for changed in KEYS[:6]:
            client.call("WATCH", *KEYS)
            other.call("INCR", changed)
            assert transaction(client, ("SET", "written", 1)) is None
        assert client.call("EXISTS", "written") == 0
        client.pipeline([("WATCH", key) for key in KEYS])
        assert transaction(client, ("DEL", *KEYS), ("SET", "written", 1)) == [len(KEYS), "OK"]
        client.call("WATCH", *KEYS)
        assert transaction(client) == []
        assert transaction(client, ("FLUSHALL",), ("SET", "left", 1), ("KEYS", "*")) == ["OK", "OK", [b"left"]]
        assert transaction(client, ("SWAPDB", 0, 1), ("DBSIZE",), ("SWAPDB", 0, 1)) == ["OK", 0, "OK"]


def check_pipelines(node):
    with node.client() as client:
        commands, expected = [("SET", KEYS[0], 0)], ["OK"]
        for count, (source, target) in enumerate(zip(KEYS[:8], KEYS[1:9], strict=True), 1):
            commands += [("RENAME", source, target), ("MGET", *KEYS[:9]), ("INCR", target), ("GET", source)]
            expected += ["OK", [b"%d" % (count - 1) if key == target else None for key in KEYS[:9]], count, None]
        assert client.pipeline(commands) == expected
        silent = [("CLIENT", "REPLY", "SKIP"), ("MSET", *[word for key in KEYS for word in (key, "x")]), ("MGET", *KEYS)]
        client.send(b"".join(map(client.encode, silent)))
        assert client.read() == [b"x"] * len(KEYS)
        check_sort(client)


def check_sort(client):
    client.pipeline([("RPUSH", "ids", 1, 2, 3), *[("SET", f"weight{n}", -n) for n in (1, 2, 3)]])
    assert client.call("SORT", "ids", "BY", "weight*", "GET", "weight*") == [b"-3", b"-2", b"-1"]


def check_refused(node):
    with node.client() as client:
        for command in (("SUNION", *KEYS), ("WATCH", *KEYS)):
            with pytest.raises(ReplyError, match="CROSSSLOT"):
                client.call(*command)


def test_a_standalone_server(server):
    node = server({**SETTINGS, "shards": 4, "http-port": free_port()})
    check_transactions(node, node)
    check_pipelines(node)
    commits = figure(node, "commits")
    assert commits > 0
    assert metrics(node)['cross_shard_events_total{event="commits"}'] == str(commits)
    wait_until("no slot is locked", lambda: figure(node, "locked_slots") == 0)

    target = server()
    assert node.call("MIGRATE", HOST, target.port, "", 0, 5000, "KEYS", *KEYS) == "OK"
    assert (node.call("EXISTS", *KEYS), target.call("MGET", *KEYS)) == (0, [b"x"] * len(KEYS))

    node.call("CONFIG", "SET", "multi-key-commands", "split")
    commits = figure(node, "commits")
    assert node.call("MSET", *[word for key in KEYS for word in (key, "y")]) == "OK"
    assert node.call("DEL", *KEYS) == len(KEYS)
    assert figure(node, "commits") == commits


def test_a_cluster(cluster):
    made = cluster(nodes=3, shards=4, settings=SETTINGS)
    made.wait_leaders_at_home()
    first, second, _ = made.nodes
    check_transactions(first, second)
    check_pipelines(second)
    second.call("CONFIG", "SET", "cluster-routing", "redirect")
    check_refused(first)


def test_several_slots_of_one_shard_take_one_log_entry(server):
    node = server({**SETTINGS, "shards": 2, "http-port": free_port()})

    def entries():
        return sum(int(value) for name, value in metrics(node).items() if name.startswith("shard_entries_total"))

    at_start = entries()
    # Their slots are 3300 and 7365.
    node.call("SET", "b", 1)
    wait_until("the entry is counted", lambda: entries() > at_start)
    before = entries()
    assert node.call("RENAME", "b", "c") == "OK"
    with node.client() as client:
        assert transaction(client, ("INCR", "b"), ("INCR", "c")) == [1, 2]
    wait_until("the entries are counted", lambda: entries() >= before + 2)
    assert (entries(), figure(node, "commits")) == (before + 2, 0)


def test_a_cluster_of_one_shard_has_all_keys_at_hand(cluster):
    (node,) = cluster(nodes=1, shards=1, replicas=1).nodes
    with node.client() as client:
        check_sort(client)
        script = "return redis.call('SORT', KEYS[1], 'BY', 'weight*', 'STORE', 'sorted')"
        assert client.call("EVAL", script, 1, "ids") == 3


def lower_the_time_limit(node):
    """Only once the driver is dead: before, a slow sync would have the shards settle its transaction."""
    wait_until("the limit is lowered", lambda: node.call("CONFIG", "SET", "cross-shard-max-ms", 200))


def test_status_names_a_stuck_lock(cluster):
    cluster = cluster(nodes=3, shards=2, replicas=1, settings=SETTINGS)
    by_id = {identity(node): node for node in cluster.nodes}
    kept, lost = status(cluster.nodes[0])["shards"]
    survivor, driver = by_id[kept["leader"]], by_id[lost["leader"]]
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "KILL")
    with pytest.raises((Disconnected, OSError)):
        driver.call("MSET", *[word for key in KEYS for word in (key, "x")])
    lower_the_time_limit(survivor)
    wait_for_problem(survivor, "slots-unavailable", f"shard {kept['shard']} has slots that stuck", f"a leader of shard {lost['shard']}")
    (stuck,) = status(survivor)["stuck_locks"]
    assert (stuck["shard"], stuck["waits_for"]) == (kept["shard"], [lost["shard"]])
    assert set(stuck["slots"]) < {survivor.call("CLUSTER", "KEYSLOT", key) for key in KEYS}
    assert (figure(survivor, "stuck_transactions"), figure(survivor, "locked_slots")) == (1, len(stuck["slots"]))
    assert figure(survivor, "oldest_lock_ms") >= 2400


@pytest.mark.parametrize("point, value", [("driver-locked", None), ("driver-all-prepared", b"x")])
def test_a_dead_drivers_locks_do_not_last_for_the_time_limit(cluster, point, value):
    driver, survivor, _ = cluster(nodes=3, shards=3, settings={**SETTINGS, "cross-shard-max-ms": 600000}).nodes
    driver.call("DEBUG", "FAIL", point, "KILL")
    with pytest.raises((Disconnected, OSError)):
        driver.call("MSETNX", *[word for key in KEYS for word in (key, "x")])
    assert wait_until("the slots are free", lambda: survivor.call("MGET", *KEYS)) == [value] * len(KEYS)


@pytest.mark.usefixtures("debug_build")
def test_prepare_and_commit_are_synced_under_any_policy(cluster):
    # With one shard on each node, no entry shares its sync with another.
    nodes = cluster(nodes=2, shards=2, replicas=1, settings={**SETTINGS, "appendfsync": "no"}).nodes
    first, second = keys_by_leader(nodes[0]).values()

    def syncs(node):
        with node.client() as client:
            return int(info(client)["raft_log_fsyncs"])

    def syncs_of_each(*command, count=10):
        before = list(map(syncs, nodes))
        for _ in range(count):
            nodes[0].call(*command)
        return [(syncs(node) - earlier) // count for node, earlier in zip(nodes, before, strict=True)]

    assert syncs_of_each("MSET", first, 1, second, 1) == [2, 2]
    assert syncs_of_each("SET", first, 1) == [0, 0]
    nodes[1].call("DEBUG", "PLANT", "UNSYNCED-PREPARE")
    assert syncs_of_each("MSET", first, 1, second, 1) == [2, 1]


def test_a_stuck_lock_fails_no_other_client_of_a_group(cluster):
    cluster = cluster(nodes=3, shards=3, replicas=1, settings=SETTINGS)
    by_id = {identity(node): node for node in cluster.nodes}
    leaders = [shard["leader"] for shard in status(cluster.nodes[0])["shards"]]
    stuck, shared, lost = map(keys_by_leader(cluster.nodes[0]).get, leaders)
    node, driver = by_id[leaders[0]], by_id[leaders[2]]
    # Its slot is 3300, on the first shard.
    free = "b"
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "KILL")
    with pytest.raises((Disconnected, OSError)):
        driver.call("MSET", stuck, 1, lost, 1)
    lower_the_time_limit(node)
    wait_until("the lock is stuck", lambda: figure(node, "stuck_transactions"))
    with node.client() as first, node.client() as second, node.client() as third:
        waits = figure(node, "lock_waits")
        first.send(first.encode(("MSET", stuck, 2, shared, 2)))
        wait_until("the first waits", lambda: figure(node, "lock_waits") > waits)
        # These two form the next group.
        second.send(second.encode(("MSET", stuck, 3, shared, 3)))
        third.send(third.encode(("MSET", free, 4, shared, 4)))
        assert third.read() == "OK"
        assert all(str(client.read()).startswith("TRYAGAIN") for client in (first, second))
    assert node.call("MGET", free, shared) == [b"4", b"4"]


@pytest.mark.usefixtures("debug_build")
def test_exec_on_one_shard_waits_for_a_prepared_write_to_its_watched_key(cluster):
    cluster = cluster(nodes=2, shards=2, replicas=1, settings=SETTINGS)
    by_id = {identity(node): node for node in cluster.nodes}
    leaders = [shard["leader"] for shard in status(cluster.nodes[0])["shards"]]
    watched, lost = map(keys_by_leader(cluster.nodes[0]).get, leaders)
    node, driver = map(by_id.get, leaders)
    # The slot of "b" is 3300, on the first shard.
    block = [("MULTI",), ("SET", "b", 1), ("EXEC",)]
    with node.client() as first, node.client() as second:
        assert [client.call("WATCH", watched) for client in (first, second)] == ["OK", "OK"]
        driver.call("DEBUG", "FAIL", "driver-all-prepared", "KILL")
        with pytest.raises((Disconnected, OSError)):
            driver.call("MSET", watched, 1, lost, 1)
        assert str(first.pipeline(block)[-1]).startswith("TRYAGAIN")
        node.call("DEBUG", "PLANT", "GUARD-WITHOUT-WATCHES")
        assert second.pipeline(block)[-1] == ["OK"], "the test does not reach the guard"
