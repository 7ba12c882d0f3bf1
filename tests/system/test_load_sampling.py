"""The balancer and KEYSPACE HOT see a command, whichever way it is executed."""

import pytest
from harness import wait_until
from outages import key_of_each_shard

SETTINGS = {"cluster-balance": "plan", "cluster-balance-half-life": 1000}
SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[2])"
# A and B are on different shards. ON_DISK is in the slot of A, but in another engine.
REQUESTS = {
    "pipeline": [["SET", "A", 1], ["GET", "B"]] * 8,
    "block": [["MULTI"], ["INCR", "A"], ["GET", "B"], ["EXEC"]],
    "script": [["EVAL", SCRIPT, 2, "A", "B"]],
    "write": [["MSET", "A", 1, "B", 1]],
    "read": [["MGET", "A", "B"]],
    "copy": [["COPY", "A", "B", "REPLACE"]],
    "poll": [["LPOP", "A"]],
    "engines": [["COPY", "A", "ON_DISK", "REPLACE"]],
}


@pytest.mark.parametrize("nodes", [1, 3])
def test_keyspace_hot_names_the_keys_of_each_kind_of_request(cluster, tmp_path, nodes):
    config = tmp_path / "engines.toml"
    config.write_text('[[keyspace]]\nname = "disk"\nprefix = "disk:"\nengine = "btree"\n')
    made = cluster(nodes=nodes, shards=2, replicas=nodes, settings=SETTINGS | {"config": config})
    first, second = key_of_each_shard(made.nodes[0])

    def is_seen(commands, keys):
        for node in made.nodes:
            with node.client() as client:
                for _ in range(10):
                    client.pipeline(commands)
        return keys <= {entry[1].decode() for entry in made.nodes[0].call("KEYSPACE", "HOT")}

    for kind, request in REQUESTS.items():
        names = {"A": f"{kind}{{{first}}}", "B": f"{kind}{{{second}}}", "ON_DISK": f"disk:{{{first}}}"}
        if request[0][0] == "COPY":
            made.nodes[0].call("SET", names["A"], 1)
        commands = [[names.get(word, word) for word in command] for command in request]
        keys = {names[word] for command in request for word in command if word in names}
        wait_until(f"the keys of the {kind} are listed", lambda c=commands, k=keys: is_seen(c, k), 30)
