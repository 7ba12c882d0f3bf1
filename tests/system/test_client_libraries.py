"""Real cluster and Sentinel clients count and scan each key once, reach the leaders directly, and survive a killed node."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest
from harness import ROOT, cache_dir, start_process

sys.path.append(str(ROOT / "tests" / "clients"))

from libraries import GLIDE_PACKAGES, install_node, install_python

PROGRAMS = ROOT / "tests" / "clients" / "discovery"
KEYS = sorted(f"key:{number}" for number in range(10_000))


def redis_py():
    return [install_python(cache_dir() / "clients" / "python"), PROGRAMS / "with_redis_py.py"]


def glide():
    return [install_python(cache_dir() / "clients" / "glide", GLIDE_PACKAGES), PROGRAMS / "with_glide.py"]


def node_js():
    modules = install_node(cache_dir() / "clients" / "node")
    return ["env", f"KVORUM_NODE_MODULES={modules}", "node", PROGRAMS / "with_node.mjs"]


def filled(cluster, shards):
    made = cluster(shards=shards, settings={"appendfsync": "no", "cluster-balance": "off", "cross-shard-max-ms": 30_000})
    made.wait_leaders_at_home()
    assert made.nodes[0].call("MSET", *(word for key in KEYS for word in (key, 1))) == "OK"
    return made


def check_exact(found):
    assert (found["count"], len(found["keys"])) == (len(KEYS), len(KEYS))
    assert sorted(found["keys"]) == KEYS


def run(made, program, mode):
    command = [*program, mode, *(str(node.port) for node in made.nodes)]
    lines = subprocess.run(command, stdout=subprocess.PIPE, timeout=180, check=True).stdout.splitlines()
    assert lines
    for line in lines:
        check_exact(json.loads(line))


def run_without_forwarding(made, program):
    before = made.total("cluster", "cluster_forwarded_runs")
    run(made, program, "cluster")
    assert made.total("cluster", "cluster_forwarded_runs") == before


def survive_the_master(made, programs):
    def ask(client):
        print(file=client.stdin, flush=True)
        check_exact(found := json.loads(client.stdout.readline()))
        return found["port"]

    ports = [node.port for node in made.nodes]
    with ExitStack() as stack:
        clients = []
        for program in programs:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            clients.append(stack.enter_context(start_process([*program, "sentinel", *map(str, ports)], **pipes)))
            stack.callback(clients[-1].kill)
        [master] = set(map(ask, clients))
        made.nodes[ports.index(master)].kill()
        assert set(map(ask, clients)) <= set(ports) - {master}


@pytest.mark.heavy
def test_libraries_on_a_default_cluster(cluster):
    made = filled(cluster, 4)
    for program in (redis_py(), node_js(), glide()):
        run_without_forwarding(made, program)
    run(made, redis_py(), "plain")
    run(made, redis_py(), "cache")
    survive_the_master(made, [redis_py(), node_js()])


@pytest.mark.peer
@pytest.mark.parametrize(("shards", "routing"), [(1, "proxy"), (2, "proxy"), (4, "redirect")])
def test_libraries_with_replicas_or_redirection(cluster, shards, routing):
    made = filled(cluster, shards)
    made.nodes[0].call("CONFIG", "SET", "cluster-routing", routing)
    for program in (redis_py(), node_js(), glide()):
        run(made, program, "cluster")


@pytest.mark.slow
def test_go_redis(cluster, tmp_path):
    if not shutil.which("go"):
        pytest.skip("needs Go")
    source = shutil.copytree(PROGRAMS, tmp_path / "source")
    command, environment = ["go", "build", "-o", tmp_path / "client"], {**os.environ, "GOFLAGS": "-mod=mod"}
    built = subprocess.run(command, cwd=source, env=environment, capture_output=True, text=True, check=False)
    if "dial tcp" in built.stderr:
        pytest.skip("cannot download go-redis")
    assert built.returncode == 0, built.stderr
    made = filled(cluster, 4)
    run_without_forwarding(made, [tmp_path / "client"])
    survive_the_master(made, [[tmp_path / "client"]])
