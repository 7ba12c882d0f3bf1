"""The answers of all primaries about their keys add up to each key once."""

import re
import subprocess

import pytest
from harness import Client

KEYS = 200


def primaries(made):
    made.wait_leaders_at_home()
    for key in range(KEYS):
        for node in made.nodes:
            with node.client() as client:
                if client.pipeline([("SET", f"key:{key}", 1)]) == ["OK"]:
                    break
    return {row[2][1] for row in made.nodes[0].call("CLUSTER", "SLOTS")}


def counts(port):
    with Client(port) as client:
        text = client.call("INFO", "keyspace", "keysizes")
        return [
            *(int(re.search(pattern, text)[1]) for pattern in (rb"keys=(\d+)", rb"sizes:1=(\d+)")),
            client.call("DBSIZE"),
            client.call("KEYCOUNT", "-", "+"),
            len(client.call("KEYRANGE", "-", "+", "LIMIT", KEYS)),
            len(client.call("KEYS", "*")),
            len(client.call("SCAN", 0, "COUNT", 1000)[1]),
            len(client.call("SCAN", 0, "MATCH", "key:*", "COUNT", 1000)[1]),
        ]


@pytest.mark.parametrize("routing", ["proxy", "redirect"])
def test_counts_add_up(cluster, routing):
    ports = primaries(cluster(shards=4, engine="btree", settings={"cluster-routing": routing, "cluster-balance": "off"}))
    assert [sum(column) for column in zip(*map(counts, ports), strict=True)] == [KEYS] * 8


@pytest.mark.parametrize("replicas", [2, 3])
def test_a_cluster_backup_has_each_key_once(cluster, tmp_path_factory, replicas):
    made, folder = cluster(shards=4, replicas=replicas, settings={"cluster-balance": "off"}), tmp_path_factory.mktemp("backup")
    primaries(made)
    subprocess.run(["redis-cli", "--cluster", "backup", made.nodes[0].address, folder], check=True, timeout=120)
    keys = [key for file in folder.glob("*.rdb") for key in re.findall(rb"key:\d+", file.read_bytes())]
    assert len(keys) == len(set(keys)) == KEYS
