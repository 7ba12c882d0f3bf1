"""Encodings and stream nodes that depend on how a value was made are as in Redis 8."""

import pytest

SETTINGS = {"hash-max-listpack-entries": 3, "set-max-intset-entries": 4, "stream-node-max-bytes": 120}
SIX = "SADD a 1 2 3 4 5 6"
EXPIRE = "HEXPIRE k 1000 FIELDS 1 f"

# Commands, and the encoding of `k` after them.
CASES = [
    (["HSET k f 1 f 2 f 3"], "listpack"),
    (["HSET k f 1 f 2 f 3 f 4"], "hashtable"),
    (["HSET k f 1", "HMSET k f 1 f 2 f 3 f 4"], "hashtable"),
    (["HSETEX k EX 1000 FIELDS 4 f 1 f 2 f 3 f 4"], "hashtable"),
    (["HSET k f 1 g 1", EXPIRE, "HSET k g 1 g 2 g 3 g 4"], "hashtable"),
    (["HSET k f 1", EXPIRE, "RENAME k a", "COPY a k"], "listpackex"),
    ([SIX, "SINTERSTORE k a"], "listpack"),
    ([SIX, "SADD b 1 2 3 4 x", "SINTERSTORE k a b"], "intset"),
    ([SIX, "SUNIONSTORE k a"], "hashtable"),
    ([SIX, "SADD b 1 2 3", "SDIFFSTORE k a b"], "intset"),
    ([SIX, "SADD b 1", "SADD c 2", "SADD d 3", "SDIFFSTORE k a b c d"], "hashtable"),
]


@pytest.fixture
def client(server, engine):
    with server(SETTINGS, engine).client() as connection:
        yield connection


def encoding_after(client, lines):
    for line in ["FLUSHALL", *lines]:
        client.call(*line.split())
    return client.call("OBJECT", "ENCODING", "k").decode()


def test_encodings_follow_the_arguments(client):
    for lines, expected in CASES:
        assert encoding_after(client, lines) == expected, lines


def test_the_copy_of_a_table_with_expiring_fields_is_a_table(client):
    lines = ["HSET k f 1 g 2 h 3 i 4", "HDEL k h i", EXPIRE, "RENAME k a", "COPY a k"]
    assert encoding_after(client, lines) == "hashtable"


def test_xadd_continues_the_node_before_an_emptied_one(client):
    for line in ["XADD s 1 f v", "XADD s 2 f " + "v" * 200, "XDEL s 2", "XADD s 3 f v"]:
        client.call(*line.split())
    # Only whole nodes are trimmed.
    assert client.call("XTRIM", "s", "MAXLEN", "~", 1) == 0
