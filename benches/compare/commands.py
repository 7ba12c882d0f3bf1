"""The CPU time of each family of commands on values of two sizes, beside Valkey and Redis."""

import random
from collections.abc import Iterator

from harness import Client

from compare import loads
from compare.contenders import Bench
from compare.results import HASH, REDIS_AOF, VALKEY_AOF, Case
from compare.workload import feed

SIZES = (500, 20_000)
# Separates the command from the size in the name of a case.
SIZE = ", size "
BYTES_PER_ELEMENT = 32
# A run lasts this share of `--seconds`: CPU time varies less than a rate does, and there are many commands.
SHARE = 1 / 25
# Keeps the cost of the network from hiding that of a cheap command.
PIPELINE = 4
# Repeating a command must not change its cost. `{part}` is a twentieth of the size.
COMMANDS = {
    "GET of a long string": "GET text:a",
    "SET of a long string": "SET result {text}",
    "SETRANGE": "SETRANGE text:b {size} patch",
    "MGET": "MGET {keys}",
    "BITCOUNT": "BITCOUNT text:a",
    "BITOP": "BITOP XOR result text:a text:b",
    "BITPOS": "BITPOS zeros 1",
    "PFCOUNT": "PFCOUNT visitors:a visitors:b",
    "PFMERGE": "PFMERGE visitors:all visitors:a visitors:b",
    "LRANGE": "LRANGE ids 0 {part}",
    "LINSERT": "LINSERT ids BEFORE nobody x",
    "LREM": "LREM ids 1 nobody",
    "SORT": "SORT ids DESC LIMIT 0 20",
    "SORT BY": "SORT ids BY price:* LIMIT 0 20",
    "HGETALL": "HGETALL names",
    "HRANDFIELD": "HRANDFIELD names {part} WITHVALUES",
    "SMEMBERS": "SMEMBERS tags:a",
    "SINTERSTORE": "SINTERSTORE result tags:a tags:b",
    "SUNIONSTORE": "SUNIONSTORE result tags:a tags:b",
    "SDIFF": "SDIFF tags:a tags:b",
    "ZRANGE": "ZRANGE scores:a 0 {part} REV WITHSCORES",
    "ZCOUNT": "ZCOUNT scores:a 0.25 0.75",
    "ZUNIONSTORE": "ZUNIONSTORE result 2 scores:a scores:b",
    "GEOSEARCH": "GEOSEARCH shops FROMLONLAT 2 48 BYBOX 40 40 km ASC COUNT 20",
    "XREVRANGE": "XREVRANGE events + - COUNT {part}",
    "XPENDING": "XPENDING events workers - + {part}",
    "COPY": "COPY scores:a result REPLACE",
    "DUMP": "DUMP ids",
    "KEYS": "KEYS price:*77",
    "SCAN": "SCAN 0 MATCH price:*77 COUNT {part}",
    "INFO": "INFO",
    "script of writes": 'EVAL "for id = 1, ARGV[1] do redis.call([[HINCRBY]], KEYS[1], id, 2) end return 1" 1 n {part}',
    "script of strings": 'EVAL "local n = 0 for i = 1, ARGV[1] do n = n + #([[x]] .. i):upper() end return n" 0 {part}',
    "script with cjson": 'EVAL "return #cjson.encode(redis.call([[LRANGE]], KEYS[1], 0, ARGV[1]))" 1 ids {part}',
}


def long_string(size: int, seed: int) -> str:
    return random.Random(seed).randbytes(size * BYTES_PER_ELEMENT // 2).hex()


def data(size: int) -> Iterator[tuple[object, ...]]:
    """The commands that build the values. The collections `a` and `b` share about half of their elements."""
    chance = random.Random(size)
    yield ("FLUSHALL",)
    yield ("SETBIT", "zeros", size * BYTES_PER_ELEMENT * 8, 1)
    for seed, side in enumerate("ab"):
        yield ("SET", f"text:{side}", long_string(size, seed))
        members = [f"user:{number}" for number in chance.sample(range(2 * size), size)]
        yield ("SADD", f"tags:{side}", *members)
        yield ("PFADD", f"visitors:{side}", *members)
        yield ("ZADD", f"scores:{side}", *(word for member in members for word in (chance.random(), member)))
    ids = chance.sample(range(size), size)
    yield ("RPUSH", "ids", *ids)
    yield ("MSET", *(word for each in ids for word in (f"price:{each}", chance.randrange(10_000))))
    yield ("HSET", "names", *(word for each in ids for word in (each, f"name of {each}")))
    yield ("GEOADD", "shops", *(word for each in ids for word in (chance.uniform(1, 3), chance.uniform(47, 49), each)))
    yield from (("XADD", "events", "*", "id", each) for each in ids)
    yield ("XGROUP", "CREATE", "events", "workers", 0)
    yield ("XREADGROUP", "GROUP", "workers", "first", "STREAMS", "events", ">")


def measure(bench: Bench) -> list[Case]:
    cases = []
    with bench.stack:
        contenders = list(map(bench.standalone, (VALKEY_AOF, HASH, REDIS_AOF)))
        for size in SIZES:
            filling, part = list(map(Client.encode, data(size))), size // 20
            for contender in contenders:
                feed(contender.servers[0].port, filling)
            words = {"text": long_string(size, 2), "keys": " ".join(f"price:{each}" for each in range(part))}
            for name, line in COMMANDS.items():
                load = loads.Load([loads.request(line.format(size=size, part=part, **words))], 1, PIPELINE)
                cases.append(loads.compare(bench, contenders, f"{name}{SIZE}{size:,}", load, SHARE))
    return cases
