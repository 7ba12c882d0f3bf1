"""redis-py as a plain, cluster, Sentinel and caching client. Usage: plain|cluster|sentinel|cache PORT…; prints lines of JSON."""

import json
import sys
import time

import redis
from redis.cache import CacheConfig
from redis.cluster import LoadBalancingStrategy

HOST = "127.0.0.1"
PATIENCE_S = 60


def say(value: object) -> None:
    print(json.dumps(value), flush=True)


def cluster(ports: list[int]) -> None:
    client = redis.RedisCluster(HOST, ports[0], decode_responses=True)
    strategy = LoadBalancingStrategy.ROUND_ROBIN
    readers = redis.RedisCluster(HOST, ports[0], decode_responses=True, load_balancing_strategy=strategy, protocol=3)
    for number in range(30):
        client.set(f"key:{number}", number)
        assert readers.get(f"key:{number}") == str(number)
    for it in (client, readers):
        say({"count": it.dbsize(target_nodes=it.PRIMARIES), "keys": list(it.scan_iter(count=1000))})


def plain(ports: list[int]) -> None:
    for port in ports:
        client = redis.Redis(HOST, port, decode_responses=True)
        say({"count": client.dbsize(), "keys": list(client.scan_iter(count=1000))})


def cache(ports: list[int]) -> None:
    client = redis.RedisCluster(HOST, ports[0], decode_responses=True, protocol=3, cache_config=CacheConfig())
    writer = redis.Redis(HOST, ports[1])
    for key in map("key:{}".format, range(10)):
        writer.set(key, "old")
        assert client.get(key) == "old"
        assert client.get_node_from_key(key).redis_connection.get_cache().size > 0
        writer.set(key, "new")
        deadline = time.monotonic() + PATIENCE_S
        while client.get(key) != "new":
            assert time.monotonic() < deadline, f"{key} was not invalidated"
    say({"count": client.dbsize(target_nodes=client.PRIMARIES), "keys": list(client.scan_iter(count=1000))})


def sentinel(ports: list[int]) -> None:
    sentinels = redis.Sentinel([(HOST, port) for port in ports])
    master = sentinels.master_for("mymaster", decode_responses=True)
    assert sentinels.slave_for("mymaster").exists("key:0") == 1
    for _ in sys.stdin:
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                master.set("key:0", "redis-py")
                keys = list(master.scan_iter(count=1000))
                say({"port": master.info("server")["tcp_port"], "count": master.dbsize(), "keys": keys})
                break
            except redis.RedisError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)


{"plain": plain, "cluster": cluster, "cache": cache, "sentinel": sentinel}[sys.argv[1]](list(map(int, sys.argv[2:])))
