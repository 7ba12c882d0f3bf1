"""A node goes on serving other nodes while a long command holds its only worker."""

import select

import pytest
from clusters import all_codes, identity, keys_by_leader, leader_first
from harness import wait_until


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


@pytest.mark.heavy
def test_a_leader_that_is_too_busy_for_a_report_is_not_missing(cluster):
    busy, other, _ = leader_first(cluster(settings={"io-threads": 1, "cluster-balance": "off"}))
    busy.call("SET", "key", "ab" * 5500)
    with busy.client() as client:
        client.send(b"".join(map(client.encode, [("MULTI",), *[("LCS", "key", "key", "LEN")] * 1000, ("EXEC",)])))
        found = wait_until("the leader sends no report", lambda: "overloaded" in (now := all_codes(other)) and now)
    assert "no-leader" not in found
