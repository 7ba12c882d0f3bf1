"""What plain, cluster and Sentinel clients are told about the nodes, and what each kind of port answers."""

import re
import socket
import subprocess
from contextlib import ExitStack, suppress

import peers
import pytest
from clusters import assert_counted, identity, keys_by_leader
from harness import HOST, Client, ReplyError, free_port, leader_ports, wait_until
from programs import program_of_level
from upgrading import make_old, start_upgraded, stop_all

OFFSET = 20_000
KEYS = 600


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def listed_ports(node):
    return {at[1] for row in node.call("CLUSTER", "SLOTS") for at in row[2:]}


def flags(node):
    lines = node.call("CLUSTER", "NODES").decode().splitlines()
    return {line.split()[0]: line.split()[2].removeprefix("myself,") for line in lines}


def at(port, *command):
    with Client(port) as client:
        return client.call(*command)


def fill(node):
    node.call("MSET", *(word for number in range(KEYS) for word in (f"key:{number}", 1)))


def cluster_tool(kind, *args):
    tool = "redis-cli" if kind == "redis" else peers.program(kind, "redis-cli")
    command = [tool, "--cluster", *args]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, stdin=subprocess.DEVNULL, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.peer
def test_both_kinds_of_port(cluster):
    made = cluster(shards=4, settings={"cluster-balance": "off"}, start=False)
    first, second, third = made.nodes
    second.settings["cluster-member-port"] = free_port()
    with ExitStack() as stack:
        # If this fails, the port is taken already.
        with suppress(OSError):
            stack.enter_context(socket.create_server((HOST, first.port + OFFSET)))
        made.start()
        # The very first reply has the member ports: a client keeps it.
        assert not listed_ports(third) & {node.port for node in made.nodes}
        made.wait_leaders_at_home()
        ports = listed_ports(first)
        assert len(ports) == 3
        assert second.settings["cluster-member-port"] in ports
    fill(first)
    assert [node.call("DBSIZE") for node in made.nodes] == [KEYS] * 3
    assert sum(at(port, "DBSIZE") for port in ports) == KEYS
    assert sum(len(at(port, "KEYS", "*")) for port in ports) == KEYS
    assert sum(int(re.search(rb"keys=(\d+)", at(port, "INFO", "keyspace"))[1]) for port in ports) == KEYS
    slot = first.call("CLUSTER", "KEYSLOT", "key:0")
    assert sorted(at(port, "CLUSTER", "COUNTKEYSINSLOT", slot) for port in ports) == [0, 0, 1]
    wait_until("all replicas count", lambda: all(node.call("CLUSTER", "COUNTKEYSINSLOT", slot) for node in made.nodes))
    [owner] = [row[2][1] for row in first.call("CLUSTER", "SLOTS") if row[0] <= slot <= row[1]]
    assert at(owner, "GET", "key:0") == b"1"
    with pytest.raises(ReplyError, match=f"^MOVED {slot} {HOST}:{owner}$"):
        at(min(ports - {owner}), "GET", "key:0")
    assert len(first.call("CLUSTER", "SHARDS")) == 3

    for kind in ("redis", "redis8"):
        code, text = cluster_tool(kind, "check", first.address)
        assert (code, f"{KEYS} keys in 3 masters" in text) == (0, True), text
    with first.client() as client:
        assert client.pipeline([["PING"], ["INFO"], ["CLUSTER", "NODES"], ["DBSIZE"]])[-1] == KEYS

    # What cluster clients send to every primary.
    library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
    assert [at(port, "FUNCTION", "LOAD", library) for port in ports] == [b"lib"] * 3
    with pytest.raises(ReplyError, match="already exists"):
        at(owner, "FUNCTION", "LOAD", library + " ")
    assert [at(port, "FUNCTION", "DELETE", "lib") for port in ports] == ["OK"] * 3
    with third.client() as listener:
        assert_counted(lambda: listener.call("SSUBSCRIBE", "news"), lambda: [it.call("SPUBLISH", "news", "x") for it in made.nodes], [1] * 3)
        assert first.call("SPUBLISH", "other", "x") == 0
        assert sum(at(port, "PUBSUB", "SHARDNUMSUB", "news")[1] for port in ports) == 1

    keys = [key.encode() for key in keys_by_leader(first).values()]
    first.call("CONFIG", "SET", "slowlog-log-slower-than", 0, "commandlog-request-larger-than", 1000)
    with first.client() as client:
        client.call("CLIENT", "SETNAME", "sender")
        client.pipeline([command for key in keys for command in (["APPEND", key, "x" * 1000], ["STRLEN", key])])

    def logged(node, log):
        entries = node.call("COMMANDLOG", "GET", -1, log)
        return sorted((*entry[3][:2], entry[5]) for entry in entries if entry[3][0] in (b"APPEND", b"STRLEN"))

    assert logged(first, "slow") == sorted((name, key, b"sender") for name in (b"APPEND", b"STRLEN") for key in keys)
    assert logged(first, "large-request") == sorted((b"APPEND", key, b"sender") for key in keys)
    assert logged(second, "slow") == logged(third, "slow") == []
    assert [at(port, "FLUSHALL") for port in ports] == ["OK"] * 3
    assert first.call("DBSIZE") == 0


def test_preferred_endpoint_types(cluster):
    made = cluster(shards=1, settings={"cluster-announce-hostname": "localhost"})
    made.wait_leaders_at_home()
    other = next(node for node in made.nodes if node.port != leader_ports(node)[0][2])
    [[_, _, primary, *replicas]] = other.call("CLUSTER", "SLOTS")
    [replica] = [it for it in replicas if it[2] == identity(other).encode()]
    for kind, host in (("hostname", b"localhost"), ("unknown-endpoint", None)):
        other.call("CONFIG", "SET", "cluster-preferred-endpoint-type", kind)
        told = other.call("CLUSTER", "SLOTS")[0][2]
        assert (told[0], pairs(told[3])[b"ip"]) == (host, HOST.encode())
        with pytest.raises(ReplyError, match=f"^MOVED \\d+ {(host or b'').decode()}:{primary[1]}$"):
            at(replica[1], "SET", "key", 1)


def test_replicas_names_and_a_dead_master(cluster):
    made = cluster(shards=1, settings={"cluster-announce-hostname": "localhost"})
    made.wait_leaders_at_home()
    leader, other, last = sorted(made.nodes, key=lambda node: node.port != leader_ports(node)[0][2])
    fill(other)
    dead, own = identity(leader), identity(other)
    assert flags(other) == {dead: "master", own: "slave", identity(last): "slave"}
    assert len(other.call("CLUSTER", "REPLICAS", dead)) == 2
    with other.client() as client:
        client.call("HELLO", 3)
        [[_, _, primary, replica, _]] = client.call("CLUSTER", "SLOTS")
        assert (primary[0], primary[2:]) == (HOST.encode(), [dead.encode(), {b"hostname": b"localhost"}])
    with Client(replica[1]) as client:
        assert client.pipeline([["DBSIZE"], ["READONLY"], ["DBSIZE"], ["GET", "key:0"]]) == [KEYS, "OK", KEYS, b"1"]
    assert other.call("CLUSTER", "NODES").count(b",localhost ") == 3

    ask = ("SENTINEL", "get-master-addr-by-name", "mymaster")
    assert [node.call(*ask) for node in made.nodes] == [[HOST.encode(), b"%d" % leader.port]] * 3
    for subcommand, expected in (("REPLICAS", set()), ("SENTINELS", {leader, last})):
        told = {int(pairs(it)[b"port"]) for it in other.call("SENTINEL", subcommand, "mymaster")}
        assert told == {node.port for node in expected}
    with other.client() as listener:
        listener.call("SUBSCRIBE", "+switch-master")
        leader.kill()
        *old, _, port = listener.read()[2].decode().split()
    assert old == ["mymaster", HOST, str(leader.port)]
    assert at(int(port), "ROLE")[0] == b"master"
    wait_until("the dead node is flagged", lambda: "fail" in flags(other)[dead].split(","))
    assert primary[1] not in listed_ports(other)
    nodes = [pairs(node) for shard in other.call("CLUSTER", "SHARDS") for node in shard[3]]
    assert sorted((node[b"id"] == dead.encode(), node[b"health"]) for node in nodes) == [(False, b"online")] * 2 + [(True, b"fail")]

    last.kill()
    with other.client() as client:
        wait_until("a minority names no master", lambda: str(client.pipeline([ask])[0]).startswith("CLUSTERDOWN"))
    assert b"s_down" in pairs(other.call("SENTINEL", "MASTERS")[0])[b"flags"]


@pytest.mark.slow
def test_upgraded_nodes_keep_their_ports(cluster):
    made = cluster(nodes=2, replicas=2, shards=2, start=False)
    first, second = made.nodes
    make_old(made.nodes, program_of_level(4))
    made.start().wait_healthy()
    stop_all(made)
    start_upgraded(made)
    assert first.call("CONFIG", "GET", "cluster-use-member-ports")[1] == b"no"
    made.wait_leaders_at_home()
    assert listed_ports(first) == {first.port, second.port}
    assert "listening for cluster clients" not in first.log_path.read_text()
    assert all(len({at[1] for at in row[2:]}) == len(row[2:]) for row in first.call("CLUSTER", "SLOTS"))

    first.call("CONFIG", "SET", "cluster-use-member-ports", "yes")
    wait_until("member ports are used", lambda: uses_member_ports(first))
    assert not listed_ports(first) & {first.port, second.port}


def uses_member_ports(node):
    return b"cluster_member_ports:1" in node.call("CLUSTER", "INFO")


def test_mapped_nodes_keep_their_ports(cluster):
    made = cluster(nodes=2, replicas=2, shards=2)
    first, second = made.nodes
    made.wait_leaders_at_home()
    wait_until("member ports are used", lambda: uses_member_ports(first))
    mapped, member = free_port(), free_port()
    second.call("CONFIG", "SET", "cluster-announce-port", mapped)
    wait_until("main ports are listed", lambda: listed_ports(first) == {first.port, mapped})
    wait_until("the log names the setting", lambda: "set cluster-announce-member-port" in second.log_path.read_text())
    second.call("CONFIG", "SET", "cluster-announce-member-port", member)
    wait_until("the mapped member port is listed", lambda: member in listed_ports(first))


def test_nodes_before_their_cluster(server):
    settings = {"cluster-enabled": "yes", "cluster-port": free_port()}
    node = server(settings)
    with pytest.raises(ReplyError, match="kvorum cluster create"):
        node.call("CLUSTER", "ADDSLOTS", 1)
    with pytest.raises(RuntimeError, match="cluster-member-port"):
        server({**settings, "cluster-port": free_port(), "cluster-member-port": node.port})


def test_standalone_server_is_its_own_sentinel(server):
    node = server({"sentinel-master-name": "one two"})
    assert node.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "two") == [HOST.encode(), b"%d" % node.port]
    assert node.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") is None
    masters = map(pairs, node.call("SENTINEL", "MASTERS"))
    assert [(it[b"name"], it[b"flags"]) for it in masters] == [(b"one", b"master"), (b"two", b"master")]
    assert node.call("SENTINEL", "REPLICAS", "one") == node.call("SENTINEL", "SENTINELS", "one") == []
    with pytest.raises(ReplyError, match="No such master"):
        node.call("SENTINEL", "MASTER", "three")


@pytest.mark.peer
def test_failover_fails_as_in_redis(server):
    forms = ["", "ABORT", "abort x", "TIMEOUT 0", "TIMEOUT x", "TO h", "TO h x", "FORCE FORCE", "TO h 1 FORCE TIMEOUT 5"]
    commands = [["FAILOVER", *form.split()] for form in forms]
    with server().client() as ours, server(kind="redis8").client() as theirs:
        assert list(map(str, ours.pipeline(commands))) == list(map(str, theirs.pipeline(commands)))


@pytest.mark.heavy
def test_no_slot_has_several_owners(cluster):
    made = cluster(shards=4)
    made.wait_leaders_at_home()
    fill(made.nodes[0])
    code, text = cluster_tool("redis8", "check", made.nodes[0].address, "--cluster-search-multiple-owners")
    assert code == 0, text[-1000:]
