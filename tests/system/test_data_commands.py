"""Data commands answer as in Redis 8 where that differs from Redis 7."""

import math
import random
import struct

import pytest
from harness import ReplyError


def sample_doubles() -> list[float]:
    chance = random.Random(1)
    any_bits = (struct.unpack("d", chance.randbytes(8))[0] for _ in range(20_000))
    prices = (chance.randrange(10**12) / 10 ** chance.randrange(16) for _ in range(10_000))
    powers = [2.0**exponent for exponent in range(-1074, 1024)] + [float(f"1e{exponent}") for exponent in range(-323, 309)]
    neighbours = (math.nextafter(power, direction) for power in powers for direction in (0, math.inf))
    return [value for value in (*any_bits, *prices, *powers, *neighbours) if not math.isnan(value)]


@pytest.mark.peer
def test_doubles_have_the_digits_of_redis(server):
    values = sample_doubles()
    texts = []
    for node in server({"appendonly": "no", "save": ""}), server(kind="redis8"):
        node.call("ZADD", "z", *(word for member, value in enumerate(values) for word in (repr(value), member)))
        texts.append(node.call("ZMSCORE", "z", *range(len(values))))
    assert [pair for pair in zip(*texts, strict=True) if pair[0] != pair[1]] == []
    assert [float(text) for text in texts[0]] == values
    # The sample has doubles for which the shortest digits are not Redis's.
    assert b"99999999999999990000000" in texts[0]


# A request after `SETUP`, and its reply. An error is its text.
SETUP = ["FLUSHALL", "ZADD z 0.1 m", "GEOADD g 1 2 m", "RPUSH l a", "SET s 1", "HSET h f v", f"SET long {'x' * 40}"]
REPLIES = [
    ("ZSCORE z m", b"0.1"),
    ("ZINCRBY z 0 m", b"0.1"),
    ("ZPOPMIN z", [b"m", b"0.1"]),
    ("ZRANGE z 0 0 WITHSCORES", [b"m", b"0.1"]),
    ("ZSCAN z 0", [b"0", [b"m", b"0.1"]]),
    ("ZSCAN z 0 NOSCORES", [b"0", [b"m"]]),
    ("ZUNIONSTORE d 1 z AGGREGATE COUNT", 1),
    ("GEOPOS g m", [[b"0.9999999403953552", b"2.000000185646549"]]),
    ("SSCAN none -1", "ERR invalid cursor"),
    ("OBJECT ENCODING l", b"listpack"),
    ("OBJECT ENCODING long", b"raw"),
    ("OBJECT REFCOUNT s", 1),
    ("SET s 2 IFEQ 1 XX", "OK"),
    ("HSETEX h NX FIELDS 1 f w", 0),
    ("HEXPIRE h 9 FIELDS 1 f NX", [1]),
    ("HGETEX h FIELDS 0 f", "ERR invalid number of fields"),
]


def test_replies_are_those_of_redis_8(server):
    with server({"appendonly": "no", "save": ""}).client() as client:
        for request, expected in REPLIES:
            reply = client.pipeline([line.split() for line in (*SETUP, request)])[-1]
            assert (str(reply) if isinstance(reply, ReplyError) else reply) == expected, request
        _, emptiness = client.pipeline([("RPUSH", "blank", ""), ("SORT", "blank")])
        assert isinstance(emptiness, ReplyError)
        *_, (_, _, count) = client.pipeline([["MULTI"], ["FLUSHALL"], ["SET", "k", "v", "PXAT", 1], ["DBSIZE"], ["EXEC"]])
        assert count == 0


@pytest.mark.peer
def test_a_list_is_a_listpack_while_it_fits_one_node(server, engine):
    encodings = []
    for node in server({"appendonly": "no", "save": ""}, engine), server(kind="redis8"):
        commands = []
        for size, element, count in [(3, "a", 3), (0, "a", 1), (-1, "a" * 100, 39), (-6, "a" * 1000, 65), (9, "a" * 5000, 1)]:
            commands += [["FLUSHALL"], ["CONFIG", "SET", "list-max-listpack-size", size], ["RPUSH", "l", *[element] * count]]
            commands += [["OBJECT", "ENCODING", "l"], ["RPUSH", "l", element], ["OBJECT", "ENCODING", "l"]]
        with node.client() as client:
            encodings.append([reply for reply in client.pipeline(commands) if isinstance(reply, bytes)])
    assert encodings == [[b"listpack", b"quicklist"] * 5] * 2
