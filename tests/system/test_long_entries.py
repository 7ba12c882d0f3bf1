"""An entry that turns out to be long does not keep a leader from its followers."""

import pytest
from clusters import terms

DIGEST = ("SET", "large", "v", "IFDEQ", "0123456789abcdef")
LOOP = "redis.call('INCR', KEYS[1]) for _ = 1, ARGV[1] do end"
BLOCKS = {
    "short commands on a large value": [DIGEST] * 400,
    "the same across shards": [*(("INCR", key) for key in "abcdefgh"), *[DIGEST] * 400],
    "a script that turns slow": [("EVAL", LOOP, 1, "a", 300_000_000)],
    "short scripts": [("EVAL", LOOP, 1, "a", 300_000)] * 1000,
}


@pytest.mark.quiet
def test_long_entries_cause_no_election(cluster):
    cluster = cluster(shards=2, settings={"script-max-steps": 10**10, "cross-shard-max-ms": 60000, "io-threads": 1})
    node = cluster.nodes[0]
    node.call("SETRANGE", "large", 50_000_000, "x")
    cluster.wait_leaders_at_home()
    before = terms(node)
    for name, commands in BLOCKS.items():
        with node.client(120) as client:
            replies = client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]
        # On a slow machine, the driver may not wait for the replies of its commit.
        assert isinstance(replies, list) or "was committed" in str(replies), name
        cluster.wait_healthy()
        assert terms(node) == before, name
