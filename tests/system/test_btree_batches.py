"""The B+ tree's batches, which a thread commits, hold whole log entries."""

KEYS = [f"counter:{number * 7919 % 6000}" for number in range(6000)]


def test_a_kill_between_batches_neither_loses_nor_repeats_a_write(server):
    node = server({"shards": 1, "appendfsync": "always"}, "btree")
    for count in (2, 4, 6):
        with node.client() as client:
            for expected in (count - 1, count):
                for at in range(0, len(KEYS), 500):
                    assert set(client.pipeline([("INCR", key) for key in KEYS[at : at + 500]])) == {expected}
        node.kill()
        node.start()
        assert set(node.call("MGET", *KEYS)) == {str(count).encode()}
        assert node.call("DBSIZE") == len(KEYS)
