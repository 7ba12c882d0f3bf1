"""The JSON and Bloom filter APIs of redis-py and node-redis work in RESP2 and RESP3."""

import subprocess
import sys

import pytest
from harness import ROOT, cache_dir

sys.path.append(str(ROOT / "tests" / "clients"))

from libraries import install_node, install_python

PROGRAMS = ROOT / "tests" / "clients" / "extensions"


def run_libraries(node, *modes):
    python = install_python(cache_dir() / "clients" / "python")
    modules = install_node(cache_dir() / "clients" / "node")
    for program in (
        [python, PROGRAMS / "with_redis_py.py"],
        ["env", f"KVORUM_NODE_MODULES={modules}", "node", PROGRAMS / "with_node_redis.mjs"],
    ):
        passed = subprocess.check_output([*program, str(node.port), *modes], text=True, timeout=180)
        assert passed.splitlines() == [f"{mode} RESP{protocol}" for mode in modes for protocol in (2, 3)]


@pytest.mark.peer
def test_json_and_bloom_apis_on_a_server(server):
    run_libraries(server(), "plain")


@pytest.mark.heavy
def test_json_and_bloom_apis_on_a_cluster(cluster):
    settings = {"appendfsync": "no", "cluster-balance": "off", "enable-debug-command": "yes", "cross-shard-max-ms": 30_000}
    made = cluster(shards=3, settings=settings)
    made.wait_leaders_at_home()
    run_libraries(made.nodes[0], "plain", "cluster")
    made.check_replicas()
