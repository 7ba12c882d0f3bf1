"""Client-side caching tracks every key that a script reads, declared or not."""

import pytest

FOLLOW = "return redis.call('GET', redis.call('GET', KEYS[1]))"
SCRIPTS = [FOLLOW, "redis.call('INCR', KEYS[1] .. ':calls') " + FOLLOW]


def reply_to(client, *command):
    """Skips invalidations."""
    reply = client.call(*command)
    while isinstance(reply, list):
        reply = client.read()
    return reply


def check(node, writer):
    for number, script in enumerate(SCRIPTS):
        for tag in ("{a}", "{b}"):
            key = f"{tag}{node.port}:{number}".encode()
            writer.call("MSET", "{a}pointer", key, key, "old")
            with node.client() as client:
                client.call("HELLO", 3)
                client.call("CLIENT", "TRACKING", "ON")
                assert reply_to(client, "EVAL", script, 1, "{a}pointer") == b"old"
                writer.call("SET", key, "new")
                while client.read() not in ([b"invalidate", [key]], [b"invalidate", None]):
                    pass


@pytest.mark.parametrize("shards", [1, 4])
def test_on_one_server(server, shards):
    node = server({"shards": shards, "cross-shard-max-ms": 30000})
    check(node, node)


def test_on_leaders_followers_and_nodes_without_a_replica(cluster):
    made = cluster(nodes=4, shards=3, settings={"read-policy": "follower", "cross-shard-max-ms": 30000})
    made.wait_leaders_at_home()
    for node in made.nodes:
        check(node, made.nodes[0])


def test_only_scripts_that_opt_in_are_tracked(server):
    node = server()
    with node.client() as client:
        client.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON", "OPTIN")])
        client.pipeline([("EVAL", "redis.call('GET', 'a')", 0), ("CLIENT", "CACHING", "YES"), ("EVAL", "redis.call('GET', 'b')", 0)])
        node.call("MSET", "a", 1, "b", 1)
        assert client.read() == [b"invalidate", [b"b"]]


def test_a_block_that_turns_tracking_on_leaves_no_script_cached(server):
    with server().client() as client:
        client.pipeline([("HELLO", 3), ("MULTI",), ("CLIENT", "TRACKING", "ON"), ("EVAL", "redis.call('GET', 'a')", 0), ("EXEC",)])
        assert client.read() == [b"invalidate", None]


def test_a_replica_does_not_redirect_a_tracked_script(cluster):
    made = cluster()
    made.nodes[0].call("MSET", "{a}pointer", "{a}key", "{a}key", "value")
    made.nodes[0].call("CONFIG", "SET", "cluster-routing", "redirect")
    made.wait_healthy()
    for node in made.nodes:
        with node.client() as client:
            client.pipeline([("HELLO", 3), ("READONLY",), ("CLIENT", "TRACKING", "ON")])
            assert reply_to(client, "EVAL_RO", FOLLOW, 1, "{a}pointer") == b"value"
