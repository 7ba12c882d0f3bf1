"""What a node has accepted for other nodes leaves it even while a long command holds its only worker."""

import select

import pytest
from clusters import identity, keys_by_leader


@pytest.mark.quiet
def test_a_published_message_does_not_wait_for_a_long_command(cluster):
    nodes = cluster(nodes=3, shards=3, settings={"io-threads": 1})
    nodes.wait_leaders_at_home()
    busy, other, _ = nodes.nodes
    key = keys_by_leader(busy)[identity(busy)]
    busy.call("SET", key, "ab" * 5500)
    with other.client() as subscriber, busy.client() as publisher:
        subscriber.call("SUBSCRIBE", "news")
        publisher.call("PUBLISH", "news", "first")
        assert subscriber.read() == [b"message", b"news", b"first"]

        # DEBUG SLEEP would leave the worker free.
        requests = [("PUBLISH", "news", "second"), ("LCS", key, key, "LEN")]
        publisher.send(b"".join(map(publisher.encode, requests)))
        assert subscriber.read() == [b"message", b"news", b"second"]
        is_readable = select.select([publisher.socket], [], [], 0)[0]
        assert b":11000" not in (publisher.socket.recv(100) if is_readable else b"")
