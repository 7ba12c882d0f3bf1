"""An empty server and its empty shards leave `maxmemory` to the data."""

from harness import ReplyError, info

KIB = 1 << 10
MIB = 1 << 20


def used_memory(node):
    with node.client() as client:
        return int(info(client, "memory")["used_memory"])


def test_ten_megabytes_hold_data_and_are_a_limit(server):
    node = server({"maxmemory": "10mb", "appendfsync": "no"})
    assert MIB // 2 < used_memory(node) < 3 * MIB
    with node.client() as client:
        for first in range(0, 20_000, 50):
            replies = client.pipeline([["SET", key, b"v" * 1000] for key in range(first, first + 50)])
            if any(isinstance(reply, ReplyError) for reply in replies):
                break
        assert "OOM" in str(replies)
        assert 4000 < client.call("DBSIZE") < 20_000


def test_an_empty_shard_uses_little_memory(server):
    one, many = (used_memory(server({"shards": shards})) for shards in (1, 33))
    assert 16 * KIB < (many - one) / 32 < 384 * KIB
