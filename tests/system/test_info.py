"""INFO counts a shard's data while a long write holds it."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import info, wait_until

SLOW_WRITE = "redis.call('INCR', KEYS[1]) for _ = 1, 3e6 do end"


def figures(client, section, field):
    pairs = info(client, section).get(field, "keys=0")
    return dict(pair.split("=") for pair in pairs.split(","))


@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_busy_shard_is_counted(server, cluster, is_cluster):
    node = cluster(nodes=1, replicas=1).nodes[0] if is_cluster else server()
    node.call("SET", "count", 0)
    with node.client() as client, ThreadPoolExecutor() as pool:
        wait_until("the key is counted", lambda: figures(client, "engines", "engine_hash")["keys"] == "1")
        writing = pool.submit(lambda: [node.call("EVAL", SLOW_WRITE, 1, "count") for _ in range(10)])
        while not writing.done():
            assert figures(client, "engines", "engine_hash")["keys"] == "1"
            shard = figures(client, "shards", "shard1")
            assert shard["keys"] == "1" and int(shard["bytes"]) > 0
        writing.result()
