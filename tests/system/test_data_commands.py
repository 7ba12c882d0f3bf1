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


def test_doubles_have_the_digits_of_redis(server):
    values = sample_doubles()
    texts = []
    for node in server({"appendonly": "no"}), server(kind="redis8"):
        node.call("ZADD", "z", *(word for member, value in enumerate(values) for word in (repr(value), member)))
        texts.append(node.call("ZMSCORE", "z", *range(len(values))))
    assert [pair for pair in zip(*texts, strict=True) if pair[0] != pair[1]] == []
    assert [float(text) for text in texts[0]] == values
    # The sample has doubles for which the shortest digits are not Redis's.
    assert b"99999999999999990000000" in texts[0]
