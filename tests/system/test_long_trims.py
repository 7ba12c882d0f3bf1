"""A long XTRIM on a disk engine takes bounded memory, and nobody sees the entries that wait for the sweep."""

import select

import pytest
from harness import wait_until

FILL = "for i = ARGV[1] + 1, ARGV[1] + 1000 do redis.call('XADD', KEYS[1], i .. '-1', 'f', i) end"
# More than a trim removes by itself.
ENTRIES = 90_000
DISK_ENGINES = pytest.mark.parametrize("engine", ["lsm", "btree"])


def fill(node, key, entries):
    with node.client(120) as client:
        for first in range(0, entries, 1000):
            client.call("EVAL", FILL, 1, key, first)


def views(key):
    return [
        ("XINFO", "STREAM", key, "FULL", "COUNT", 0),
        ("XREVRANGE", key, "+", "-"),
        ("XRANGE", key, "80000", "80005"),
        ("DEBUG", "DIGEST-VALUE", key),
    ]


def at_once(node, commands):
    """No sweep comes between the commands."""
    with node.client(120) as client:
        return client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


@pytest.mark.heavy
@DISK_ENGINES
@pytest.mark.parametrize("kept", [250, 0])
def test_a_long_trim_has_the_results_of_the_hash_engine(server, engine, kept):
    nodes = [server({"enable-debug-command": "yes", "shards": 1}, it) for it in (engine, "hash")]
    reuse = [("XSETID", "s", "79999-0")] if kept == 0 else [("XDEL", "s", "80000-1", f"{ENTRIES - kept + 1}-1")]
    adds = [("XADD", "s", f"{80_000 if kept == 0 else ENTRIES}-{number + 2}", "g", number) for number in range(300)]
    changes = [("XTRIM", "s", "MAXLEN", kept), *reuse, *adds, ("XTRIM", "s", "MAXLEN", "~", 200)]
    seen = []
    for node in nodes:
        fill(node, "s", ENTRIES)
        *replies, usage = at_once(node, [*changes, *views("s")[:-1], ("MEMORY", "USAGE", "s", "SAMPLES", 0)])
        assert usage < 100_000
        node.kill()
        node.start()
        seen.append([*replies, *(node.call(*view) for view in views("s"))])
    assert seen[0][0] == ENTRIES - kept
    assert seen[0] == seen[1]


@pytest.mark.heavy
@DISK_ENGINES
def test_a_long_trim_takes_bounded_memory_and_its_space_comes_back(server, engine):
    node = server({"lsm-block-cache-bytes": "8mb", "lsm-write-buffer-bytes": "8mb", "shards": 1}, engine)
    fill(node, "s", 500_000)
    wait_until("the rows are in files", lambda: node.disk_bytes(f"shard-1/{engine}") > 3 << 20)
    memory = [node.resident_bytes("RssAnon")]
    with node.client(120) as client:
        client.send(client.encode(["XTRIM", "s", "MAXLEN", 10]))
        while not select.select([client.socket], [], [], 0.005)[0]:
            memory.append(node.resident_bytes("RssAnon"))
        assert client.read() == 499_990
    assert max(memory) - memory[0] < 40 << 20
    wait_until("the space is back", lambda: node.disk_bytes(f"shard-1/{engine}") < 2 << 20, 120)
    assert [entry[0] for entry in node.call("XRANGE", "s", "-", "+")] == [b"%d-1" % it for it in range(499_991, 500_001)]
