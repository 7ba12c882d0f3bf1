"""A disk whose syncs do not return is named in the status, and a majority with working disks goes on serving."""

import os
import re
import time

import pytest
from clusters import codes, identity, keys_by_leader, leader_first, leaders, status, wait_for_problem, wait_healthy
from harness import Client, free_port, info, wait_until
from test_problems import metrics, status_text, wait_for_metric
from traffic import Traffic

# The balancer would move leaders too.
SETTINGS = {"cluster-balance": "off"}
VALUE = os.urandom(250_000)
# A replica syncs a note on the end of a script of more than 100 ms, in the middle of its entry.
LONG_SCRIPT = "for i = 1, 3e7 do end return redis.call('incr', KEYS[1])"
MB = 10**6


def stall_seconds(node):
    return float(re.search(r"(?m)^kvorum_log_stall_seconds (\S+)$", metrics(node))[1])


def write(node, key, megabytes):
    with node.client(60) as client:
        for _ in range(megabytes * MB // len(VALUE)):
            client.call("SET", key, VALUE)


@pytest.mark.heavy
@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_a_standalone_server_names_its_hung_disk(server, fsync):
    node = server({"http-port": free_port(), "appendfsync": fsync}, conditions={})
    with node.client(60) as writer:
        # If these syncs are quick, the thread that serves the clients does the next one itself.
        for _ in range(200):
            writer.call("SET", "key", "before")
        node.impose(is_disk_hung=True)
        writer.send(Client.encode(["SET", "key", "during"]))
        wait_for_problem(node, "disk-stalled", "disk")
        assert fsync == "everysec" or node.call("GET", "key") == b"before"
        wait_for_metric(node, "disk-stalled")
        assert "[critical: disk-stalled]" in status_text(node, 3)
        wait_until("the metric shows the age of the sync", lambda: stall_seconds(node) >= 3)
        with node.client() as client:
            wait_until("the delay is counted meanwhile", lambda: int(info(client)["aof_delayed_fsync"]) >= 3)
        node.impose(is_disk_hung=False)
        assert writer.read() == "OK"
        assert int(info(writer)["aof_delayed_fsync"]) >= 3
    wait_until("the stall is over", lambda: not codes(node) and stall_seconds(node) < 1)
    assert node.call("GET", "key") == b"during"


@pytest.mark.quiet
@pytest.mark.parametrize("shards", [1, 4])
def test_a_leader_with_a_hung_disk_hands_over(cluster, engine, shards):
    made = cluster(shards=shards, settings=SETTINGS, engine=engine, conditions={})
    hung, other, _ = leader_first(made)
    name = identity(hung)
    key = keys_by_leader(other)[name]

    def request(client, count):
        if client < 6:
            return ("INCR", f"{{{key}}}:{client}") if client < 3 else ("GET", key)
        return "MSET", *(it for prefix in "abcdefgh" for it in (f"{prefix}:{client}", count))

    with Traffic(made.nodes * 3, request) as traffic:
        traffic.wait_served()
        hung.impose(is_disk_hung=True)
        # Each of these makes the leader's state machine wait for the disk.
        if engine == "hash":
            assert other.call("EVAL", LONG_SCRIPT, 1, f"{{{key}}}:script") == 1
        else:
            commands = [("SET", f"{{{key}}}:value:{number}", VALUE) for number in range(100)]
            with other.client() as client:
                assert [client.call(*command) for command in commands] == ["OK"] * len(commands)
        wait_until("others lead all groups", lambda: not {name, None} & set(leaders(other).values()), 30)
        traffic.wait_served()
        wait_for_problem(other, "disk-stalled", hung.address)
        assert not status(other)["may_reboot"]
    assert not traffic.errors
    hung.impose(is_disk_hung=False)
    wait_healthy(other)
    for client, node in enumerate(made.nodes):
        assert int(node.call("GET", f"{{{key}}}:{client}")) == len(traffic.replies[client])


@pytest.mark.quiet
@pytest.mark.parametrize("shards", [1, 4])
def test_the_own_clients_of_a_leader_that_hangs_within_their_entry_get_their_replies(cluster, shards):
    made = cluster(shards=shards, settings=SETTINGS, conditions={})
    hung, other, _ = leader_first(made)
    tag = f"{{{keys_by_leader(other)[identity(hung)]}}}"
    with hung.client(60) as writer, hung.client(60) as first, hung.client(60) as second:
        for blocked in (first, second):
            blocked.send(blocked.encode(["BLPOP", f"{tag}:list", 0]))
        wait_until("the clients are blocked", lambda: info(writer, "clients")["blocked_clients"] == "2")
        hung.impose(is_disk_hung=True)
        commands = [("EVAL", LONG_SCRIPT, 1, f"{tag}:count"), ("RPUSH", f"{tag}:list", "a", "b", "c"), ("INCR", f"{tag}:count")]
        assert writer.pipeline(commands) == [1, 3, 2]
        assert {first.read()[1], second.read()[1]} == {b"a", b"b"}
        hung.impose(is_disk_hung=False)
        # The old entry's replies are made only now, and must not be taken for those of a later request.
        wait_healthy(other)
        assert writer.pipeline([("INCR", f"{tag}:count"), ("LRANGE", f"{tag}:list", 0, -1)]) == [3, [b"c"]]


@pytest.mark.quiet
def test_reads_of_all_keys_do_not_wait_for_a_commit_behind_a_hung_disk(cluster):
    made = cluster(shards=4, settings=SETTINGS, conditions={})
    hung, other, _ = leader_first(made)
    name = identity(hung)
    key = keys_by_leader(other)[name]

    def request(client, count):
        if client < 3:
            return [("DBSIZE",), ("KEYS", "a:*"), ("SCAN", 0, "COUNT", 1000)][client]
        return "MSET", *(it for prefix in "abcdefgh" for it in (f"{prefix}:{client}", count))

    with Traffic([hung] * 3 + [other] * 4, request, pause_s=0.005) as traffic:
        traffic.wait_served()
        hung.impose(is_disk_hung=True)
        assert other.call("EVAL", LONG_SCRIPT, 1, f"{{{key}}}:script") == 1
        wait_until("others lead all groups", lambda: not {name, None} & set(leaders(other).values()), 30)
        traffic.wait_served()
    assert not traffic.errors


@pytest.mark.quiet
def test_the_status_allows_no_reboot_beside_a_hung_leader(cluster):
    """With only small writes, the followers commit by themselves, and no client notices the disk."""
    made = cluster(settings=SETTINGS, conditions={})
    hung, other, _ = leader_first(made)
    wait_until("a reboot is allowed", lambda: status(other)["may_reboot"])
    with Traffic([other], lambda _, count: ("SET", "key", count)):
        hung.impose(is_disk_hung=True)
        for node in made.nodes:
            wait_for_problem(node, "disk-stalled", hung.address)
            assert not status(node)["may_reboot"]
        assert "any one machine may be rebooted" not in status_text(other, 3)
        hung.impose(is_disk_hung=False)
        wait_until("a reboot is allowed again", lambda: (now := status(other))["healthy"] and now["may_reboot"])


@pytest.mark.quiet
@pytest.mark.parametrize(("engine", "shards"), [("hash", 1), ("lsm", 4)])
def test_a_follower_with_a_hung_disk_keeps_its_memory(cluster, engine, shards):
    made = cluster(shards=shards, settings=SETTINGS | {"enable-debug-command": "yes"}, engine=engine, conditions={})
    leader, hung, _ = leader_first(made)
    key = keys_by_leader(leader)[identity(leader)]

    def received_bytes():
        with hung.client() as client:
            return int(info(client, "cluster")["cluster_bus_bytes_in"])

    memory_before, received_before = hung.resident_bytes("RssAnon"), received_bytes()
    hung.impose(is_disk_hung=True)
    write(leader, key, 40)
    # A leader that sends unacknowledged entries again shows on the bus long before it does in the memory.
    time.sleep(6)
    received_after_writes = received_bytes()
    time.sleep(6)
    assert received_bytes() - received_after_writes < 5 * MB
    assert received_after_writes - received_before > len(VALUE)
    write(leader, key, 140)
    assert hung.resident_bytes("RssAnon") - memory_before <= 150 * MB
    wait_for_problem(leader, "disk-stalled", hung.address)
    assert not status(leader)["may_reboot"]
    hung.impose(is_disk_hung=False)
    wait_healthy(leader)
    made.check_replicas(60)
