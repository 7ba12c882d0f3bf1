"""`kvorum health` and `kvorum prepare-stop`, which reach a server through the socket that KVORUM_CONTROL_SOCKET names."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import identity, status, wait_healthy
from harness import HOST, Client, free_port, kvorum_binary, wait_until

MUST_STAY = 3


def in_container(node):
    node.prefix = ["env", f"KVORUM_CONTROL_SOCKET=kvorum-{os.getpid()}-{node.port}"]
    return node


def ask(node, *command):
    done = subprocess.run([*node.prefix, kvorum_binary(), *command], capture_output=True, text=True, timeout=90, check=False)
    return done.returncode, done.stdout + done.stderr


def wait_for(node, command, code, words=""):
    wait_until(f"{command} exits with {code}", lambda: (answer := ask(node, *command.split()))[0] == code and words in answer[1])


@pytest.fixture
def formed(server):
    def start(count):
        ports = [free_port() for _ in range(count)]
        settings = {"cluster-enabled": "yes", "cluster-peers": ",".join(f"{HOST}:{port}" for port in ports), "cluster-initial-shards": 2}
        nodes = [in_container(server({**settings, "cluster-port": port}, start=False)).start() for port in ports]
        for node in nodes:
            wait_for(node, "health", 0)
        wait_healthy(nodes[0])
        return nodes

    return start


def test_health_needs_no_password_and_no_port(server):
    node = in_container(server({"requirepass": "secret", "port": 0, "unixsocket": "socket"}, start=False))
    code, text = ask(node, "health")
    assert code == 1 and "no server runs" in text
    node.launch()
    wait_for(node, "health", 0, "ready")
    assert ask(node, "prepare-stop", "--leave") == (0, "this node may stop\n")


def test_a_server_that_loads_is_not_healthy(server, tmp_path):
    (tmp_path / "appendonly.aof").write_bytes(Client.encode(["EVAL", "while true do end", 0]))
    node = in_container(server({"appendonly": "yes", "script-max-steps": 10**12}, directory=tmp_path, start=False))
    node.launch()
    wait_until("the replay", lambda: "loading append-only files" in node.log_tail())
    assert ask(node, "health") == (1, "not ready: the dataset is loading\n")


@pytest.mark.heavy
def test_nodes_that_stop_together_take_turns(formed):
    waiting = formed(3)
    while waiting:

        def allowed():
            with ThreadPoolExecutor() as pool:
                codes = list(pool.map(lambda node: ask(node, "prepare-stop")[0], waiting))
            assert set(codes) <= {0, MUST_STAY} and codes.count(0) <= 1, codes
            return 0 in codes and waiting[codes.index(0)]

        waiting.remove(node := wait_until("a node may stop", allowed))
        node.stop()
        for other in waiting:
            assert ask(other, "prepare-stop")[0] == MUST_STAY
            wait_until("a write", lambda other=other: other.call("SET", "key", 1))
        node.start()


@pytest.mark.heavy
def test_a_node_without_a_majority_is_unhealthy_and_may_stop(formed):
    first, *others = formed(3)
    for node in others:
        node.kill()
    wait_for(first, "health", 1, "cannot reach any shard leader")
    wait_for(first, "prepare-stop", 0)


@pytest.mark.heavy
def test_a_node_leaves_if_enough_remain_and_returns_empty(formed):
    first, _, third, last = formed(4)
    first.call("SET", "key", "value")
    former = identity(last)
    wait_for(last, "prepare-stop --leave", 0)
    last.stop()
    wait_until("it is no member", lambda: former not in [node["id"] for node in status(first)["nodes"]])

    wait_for(third, "prepare-stop --leave", MUST_STAY, "3 replicas of each shard need 3 nodes")

    last.start()
    wait_for(last, "health", 0)
    assert identity(last) != former and last.call("GET", "key") == b"value"
