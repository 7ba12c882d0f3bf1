"""redis-py's json() and bf(). Usage: PORT plain|cluster…; prints a line for each client that passed."""

import sys
import unittest
import warnings

import redis

check = unittest.TestCase()
equal = check.assertEqual
BIKE = {"name": "Åsa", "stock": 2, "price": 9.5, "sold": False, "tags": ["a"], "parts": [{"kg": 1}, {"kg": 3}]}


def documents(client, key, protocol):
    json = client.json()
    equal(json.get(key), None)
    equal(json.set(key, "$", BIKE, xx=True), None)
    equal(json.set(key, "$", BIKE), True)
    equal(json.set(key, "$", {}, nx=True), None)
    equal(client.type(key), "ReJSON-RL")
    equal(json.get(key), BIKE)
    equal(json.get(key, ".name"), "Åsa")
    equal(json.get(key, "$.parts[?(@.kg>1)].kg"), [3])
    equal(json.get(key, "$.stock", "$..kg"), {"$.stock": [2], "$..kg": [1, 3]})
    equal(json.type(key, "$.price"), ["number"] if protocol == 2 else [["number"]])
    equal(json.objkeys(key), list(BIKE))
    equal(json.objlen(key, "$.parts[*]"), [1, 1])
    equal(json.resp(key, ".tags"), ["[", "a"])
    # The cluster client cannot find this key in Redis either.
    if not isinstance(client, redis.RedisCluster):
        check.assertGreater(json.debug("MEMORY", key), 0)

    equal(json.numincrby(key, "$..kg", 2), [3, 5])
    equal(json.numincrby(key, ".stock", 1), 3 if protocol == 2 else [3])
    with warnings.catch_warnings(action="ignore"):
        equal(json.nummultby(key, "$.price", 0.5), [4.75])
    equal(json.toggle(key, "$.sold"), [1])
    equal(json.toggle(key, ".sold"), False)
    equal(json.strappend(key, "bc", "$.tags[0]"), [3])
    equal(json.strlen(key, "$.stock"), [None])
    equal(json.arrappend(key, "$.tags", "d", "e"), [3])
    equal(json.arrinsert(key, "$.tags", 0, 7), [4])
    equal(json.arrindex(key, "$.tags", "d"), [2])
    equal(json.arrpop(key, ".tags"), "e")
    equal(json.arrtrim(key, "$.tags", 1, 1), [1])
    equal(json.arrlen(key, ".tags"), 1)
    equal(json.merge(key, "$", {"name": None, "new": 1}), True)
    equal(json.clear(key, "$.parts"), 1)
    equal(json.forget(key, "$.sold"), 1)
    equal(json.get(key), {"stock": 3, "price": 4.75, "tags": ["abc"], "parts": [], "new": 1})
    equal(json.delete(key), 1)
    with check.assertRaisesRegex(redis.ResponseError, "at the root"):
        json.set(key, "$.name", 1)


def several_documents(client, keys):
    json = client.json()
    equal(json.mset([(key, "$", {"n": number}) for number, key in enumerate(keys)]), True)
    equal(json.mget([*keys, f"{keys[0]}:absent"], "$.n"), [*([number] for number in range(len(keys))), None])
    pipeline = json.pipeline()
    for key in keys:
        pipeline.set(key, "$.n", key)
        pipeline.get(key, "$.n")
    equal(pipeline.execute(), [reply for key in keys for reply in (True, [key])])


def filters(client, key, protocol):
    bloom = client.bf()
    equal(bloom.reserve(key, 1e-6, 10, expansion=4), True)
    equal(client.type(key), "MBbloom--")
    with check.assertRaisesRegex(redis.ResponseError, "item exists"):
        bloom.create(key, 0.01, 10)
    equal([bloom.add(key, "a"), bloom.add(key, "a")], [1, 0])
    equal(bloom.madd(key, "a", *range(20)), [0] + [1] * 20)
    equal([bloom.exists(key, "a"), bloom.exists(key, "b")], [1, 0])
    equal(bloom.insert(key, ["a", "b"], noCreate=True), [0, 1])
    equal(bloom.card(key), 22)
    info = bloom.info(key)
    if protocol == 2:
        figures = [info.capacity, info.filterNum, info.insertedNum, info.expansionRate]
    else:
        figures = [value for name, value in info.items() if name != "Size"]
    equal(figures, [50, 2, 22, 4])

    cursor, chunk = bloom.scandump(key, 0)
    while cursor:
        bloom.loadchunk(f"{key}:copy", cursor, chunk)
        cursor, chunk = bloom.scandump(key, cursor)
    equal(bloom.mexists(f"{key}:copy", "c", *range(20)), [0] + [1] * 20)

    equal(bloom.insert(f"{key}:full", ["a", "b"], capacity=2, error=1e-6, noScale=True), [1, 1])
    with check.assertRaisesRegex(redis.ResponseError, "full"):
        bloom.add(f"{key}:full", "c")


def main():
    port, *modes = sys.argv[1:]
    for mode in modes:
        connect = {"plain": redis.Redis, "cluster": redis.RedisCluster}[mode]
        for protocol in (2, 3):
            prefix = f"python:{mode}:{protocol}"
            # A cluster-aware client requires one slot. A plain client's keys are on several shards.
            group = f"{{{prefix}}}" if mode == "cluster" else prefix
            with connect("127.0.0.1", int(port), protocol=protocol, decode_responses=True, socket_timeout=60) as client:
                # With three shards, each has one of these tags.
                for tag in "abc":
                    documents(client, f"{prefix}:document:{{{tag}}}", protocol)
                    filters(client, f"{prefix}:filter:{{{tag}}}", protocol)
                several_documents(client, [f"{group}:{{{tag}}}" for tag in "abc"])
            print(f"{mode} RESP{protocol}")


if __name__ == "__main__":
    main()
