"""No value counts for more than it did in 0.6.0, so an upgrade evicts nothing, and the count still explains the memory."""

import pytest
from harness import info, wait_until

KEYSPACE = '[[keyspace]]\nname = "counted"\nprefix = "{k}"\nengine = "hash"\nmaxmemory = "1gb"\n'
STREAM = ("XADD @ 1 f v", "XGROUP CREATE @ g 0", "XREADGROUP GROUP g c STREAMS @ >")
# The commands that make a value, and the bytes that 0.6.0 counts for it.
KINDS = {
    "string": (["SET @ v EX 9999"], 72),
    "hash": ([f"HSET @ f {'v' * 100}"], 256),
    "list": ([f"RPUSH @ {'v' * 9000}"], 10452),
    "set": ([f"SADD @ {'v' * 100}"], 252),
    "sorted_set": ([f"ZADD @ 1 {'v' * 100}"], 821),
    "expiring_fields": (["HSETEX @ EX 9999 FIELDS 2 a 1 b 2"], 332),
    "stream": (STREAM[:1], 436),
    "group": (STREAM[:2], 820),
    "pending": (STREAM, 1107),
    "producer": (["XADD @ IDMP p i * f v"], 902),
    "document": (['JSON.SET @ $ {"a":[1,"text"]}'], 276),
    "filter": (["BF.ADD @ item"], 436),
}


@pytest.fixture
def client(tmp_path, server):
    (config := tmp_path / "kvorum.toml").write_text(KEYSPACE)
    with server({"config": config}).client() as connection:
        yield connection


def add(client, kind, count):
    """Returns the bytes that the keyspace counts afterwards."""
    calls = "".join(f"redis.call({str(command.split())[1:-1]}) " for command in KINDS[kind][0])
    client.call("EVAL", f"for n = 1, {count} do " + calls.replace("'@'", "'{k}' .. n") + "end", 0)
    # The shard reports an entry's sizes after its replies.
    client.call("DEL", "other")
    return int(dict(pair.split("=") for pair in info(client)["mem_keyspace_counted"].split(","))["used"])


def test_no_value_counts_for_more_than_it_did(client):
    for kind, (_, released_bytes) in KINDS.items():
        client.call("FLUSHALL")
        assert 0 < add(client, kind, 1) <= released_bytes, kind


@pytest.mark.parametrize("kind", ["expiring_fields", "stream", "pending"])
def test_small_values_take_what_they_count_for(client, kind):
    add(client, kind, 0)
    empty = int(info(client)["used_memory"])
    counted = add(client, kind, 15_000)
    wait_until("the count explains the memory", lambda: int(info(client)["used_memory"]) - empty < 1.3 * counted, 20)
