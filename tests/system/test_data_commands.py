"""Data commands answer as in Redis 8 from feature level 5 on, and as before below it."""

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


# A request after `SETUP`, its reply at level 4, and its reply at level 5. An error is its text.
SETUP = ["FLUSHALL", "ZADD z 0.1 m", "GEOADD g 1 2 m", "RPUSH l a", "SET s 1", "HSET h f v", f"SET long {'x' * 40}"]
CHANGES = [
    ("ZSCORE z m", b"0.10000000000000001", b"0.1"),
    ("ZINCRBY z 0 m", b"0.10000000000000001", b"0.1"),
    ("ZPOPMIN z", [b"m", b"0.10000000000000001"], [b"m", b"0.1"]),
    ("ZRANGE z 0 0 WITHSCORES", [b"m", b"0.10000000000000001"], [b"m", b"0.1"]),
    ("ZSCAN z 0", [b"0", [b"m", b"0.10000000000000001"]], [b"0", [b"m", b"0.1"]]),
    ("ZSCAN z 0 NOSCORES", "ERR syntax error", [b"0", [b"m"]]),
    ("ZUNIONSTORE d 1 z AGGREGATE COUNT", "ERR syntax error", 1),
    ("GEOPOS g m", [[b"0.99999994039535522", b"2.0000001856465488"]], [[b"0.9999999403953552", b"2.000000185646549"]]),
    ("SSCAN none -1", [b"0", []], "ERR invalid cursor"),
    ("OBJECT ENCODING l", b"quicklist", b"listpack"),
    ("OBJECT ENCODING long", b"embstr", b"raw"),
    ("OBJECT REFCOUNT s", 2**31 - 1, 1),
    ("SET s 2 IFEQ 1 XX", "ERR syntax error", "OK"),
    ("HSETEX h NX FIELDS 1 f w", "ERR unknown argument: NX", 0),
    ("HEXPIRE h 9 FIELDS 1 f NX", "ERR The `numfields` parameter must match the number of arguments", [1]),
    ("HGETEX h FIELDS 0 f", "ERR Number of fields must be a positive integer", "ERR invalid number of fields"),
]


@pytest.mark.parametrize("level", [4, 5])
def test_replies_change_with_level_5(server, level):
    node = server({"appendonly": "no", "save": ""}, start=False)
    node.prefix = ["env", f"KVORUM_NEWEST_LEVEL={level}"]
    node.start()
    with node.client() as client:
        for request, *expected in CHANGES:
            reply = client.pipeline([line.split() for line in (*SETUP, request)])[-1]
            assert (str(reply) if isinstance(reply, ReplyError) else reply) == expected[level - 4], request
        _, emptiness = client.pipeline([("RPUSH", "blank", ""), ("SORT", "blank")])
        assert isinstance(emptiness, ReplyError) == (level == 5)
        *_, (_, _, count) = client.pipeline([["MULTI"], ["FLUSHALL"], ["SET", "k", "v", "PXAT", 1], ["DBSIZE"], ["EXEC"]])
        assert count == (level == 4)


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
