"""A command that waits for the disk delays no other client."""

import contextlib
import os
import random

import pytest
from clusters import identity
from harness import Client, info, wait_until

# The scrub would bring the files into memory.
SETTINGS = {"enable-debug-command": "yes", "scrub-interval": 0}
ITEMS = 400
NOISE = random.Random(1).randbytes(1000)
LAST_KEYS = [f"key:{number:04}" for number in range(ITEMS - 30, ITEMS)]
# More rows than either engine keeps before it writes them to its files.
BATCH = [("SET", f"other:{number}", number) for number in range(5000)]


def fill(node):
    """Writes strings and collections that each take many pages."""
    commands = []
    for number in range(ITEMS):
        name = f"{number:04}"
        commands += [
            ("SET", f"key:{name}", NOISE),
            ("HSET", "hash", f"field:{name}", NOISE),
            ("SADD", "set", NOISE[:300] + f"member:{name}".encode()),
            ("ZADD", "zset", number, NOISE[:300] + f"ranked:{name}".encode()),
        ]
    with node.client() as client:
        client.pipeline(commands)


def drop_from_page_cache(node):
    """Pages that the server has mapped stay."""
    for path in filter(lambda path: path.suffix in (".sst", ".values", ".mdb"), node.directory.rglob("*")):
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def restart(nodes):
    """Restarts servers with the rows in their files, and none in memory."""
    for node in nodes:
        assert node.call("DEBUG", "LOADAOF") == "OK"
    for node in nodes:
        node.stop()
    for node in nodes:
        drop_from_page_cache(node)
        node.start()
    for node in nodes:
        with node.client() as client:
            wait_until("no scan reads the files", lambda: info(client, "engines")["lsm_key_directories_missing"] == "0")
        drop_from_page_cache(node)


def read_from_disk(node, client):
    """Makes a read go to the disk, after which the shard prefetches."""

    def device_bytes():
        with open(f"/proc/{node.process.pid}/io") as lines:
            return next(line for line in lines if line.startswith("read_bytes"))

    drop_from_page_cache(node)
    before = device_bytes()
    assert client.call("MGET", *LAST_KEYS) == [NOISE] * len(LAST_KEYS)
    # The value log's cleaner may just have loaded those strings, to sample their file.
    assert client.call("HGET", "hash", f"field:{ITEMS - 1:04}") == NOISE
    if device_bytes() == before:
        pytest.skip("the file system keeps its files in memory, or the kernel does not count reads")


def send_and_hold(node, client, name, *commands):
    """Sends commands, and returns when `node` holds their read of a key or member."""
    node.call("DEBUG", "HOLD-READ", "OF", name)
    client.send(b"".join(map(Client.encode, commands)))
    wait_until("the read is held", lambda: node.call("DEBUG", "HOLD-READ", "STATUS") == 1, within_s=20)


@pytest.mark.parametrize("engine", ["lsm", "btree"])
def test_other_clients_are_served_during_a_read_from_the_disk(server, engine):
    node = server(SETTINGS, engine)
    fill(node)
    restart([node])
    cases = [
        ("key:0040", [("GET", "key:0040")], [NOISE]),
        ("key:0080", [("APPEND", "key:0080", "x")], [len(NOISE) + 1]),
        ("key:0120", [("EXISTS", "key:0100"), ("MGET", "absent", "key:0120")], [1, [None, NOISE]]),
        ("key:0160", [("MULTI",), ("PEXPIRE", "key:0160", 10**9), ("EXEC",)], ["OK", "QUEUED", [1]]),
        ("field:0202", [("HGET", "hash", "field:0202")], [NOISE]),
        ("member:0200", [("SREM", "set", NOISE[:300] + b"member:0200")], [1]),
        ("ranked:0200", [("ZRANK", "zset", NOISE[:300] + b"ranked:0200")], [200]),
    ]
    with node.client() as slow, node.client(timeout_s=20) as other:
        read_from_disk(node, other)
        for name, commands, replies in cases:
            send_and_hold(node, slow, name, *commands)
            assert other.call("SET", "hot", name) == "OK"
            assert other.call("GET", "hot") == name.encode()
            node.call("DEBUG", "HOLD-READ", "OFF")
            assert [slow.read() for _ in commands] == replies

        # The engine writes its files meanwhile, and the value that the held read has found is outdated.
        send_and_hold(node, slow, "key:0300", ("GET", "key:0300"))
        assert set(other.pipeline([("SET", "key:0300", "new"), *BATCH])) == {"OK"}
        node.call("DEBUG", "HOLD-READ", "OFF")
        assert slow.read() == b"new"


def test_a_pipeline_of_prefetched_reads_is_answered_in_parts(server):
    node, large = server(SETTINGS, "lsm"), NOISE * 100
    fill(node)
    node.call("SET", "large", large)
    restart([node])
    with node.client(timeout_s=20) as client:
        read_from_disk(node, client)
        # Small replies let the connection's batches grow.
        client.pipeline([("EXISTS", LAST_KEYS[0])] * 2000)
        send_and_hold(node, client, "key:0040", *[("GET", "large")] * 100, ("GET", "key:0040"))
        assert client.read() == large
        assert node.call("DEBUG", "HOLD-READ", "STATUS") == 1
        node.call("DEBUG", "HOLD-READ", "OFF")
        assert [client.read() for _ in range(100)] == [large] * 99 + [NOISE]


def test_a_pause_waits_for_a_write_whose_rows_are_being_read(server):
    node = server(SETTINGS, "lsm")
    fill(node)
    restart([node])
    with node.client() as slow, node.client() as other:
        read_from_disk(node, other)
        send_and_hold(node, slow, "key:0080", ("APPEND", "key:0080", "x"))
        assert "still in flight" in str(other.pipeline([("CLIENT", "PAUSE", 60_000, "WRITE")])[0])
        node.call("DEBUG", "HOLD-READ", "OFF")
        assert slow.read() == len(NOISE) + 1
        assert wait_until("a complete pause", lambda: other.call("CLIENT", "PAUSE", 60_000, "WRITE")) == "OK"


@pytest.mark.heavy
def test_forwarded_commands_and_followers_wait_without_the_lock(cluster):
    made = cluster(settings=SETTINGS | {"read-policy": "stale"}, engine="lsm")
    nodes = made.nodes
    fill(nodes[0])
    for node in nodes:
        wait_until("the replica has all entries", lambda node=node: node.call("ZCARD", "zset") == ITEMS)
    restart(nodes)
    [shard] = made.wait_leaders_at_home()["shards"]
    leader = next(node for node in nodes if identity(node) == shard["leader"])
    follower = next(node for node in nodes if node is not leader)
    for node, name in [(leader, "key:0100"), (follower, "key:0200")]:
        with follower.client() as slow, node.client(timeout_s=20) as other:
            read_from_disk(node, other)
            send_and_hold(node, slow, name, ("APPEND", name, "x"))
            assert other.call("GET", LAST_KEYS[0]) == NOISE
            node.call("DEBUG", "HOLD-READ", "OFF")
            assert slow.read() == len(NOISE) + 1
