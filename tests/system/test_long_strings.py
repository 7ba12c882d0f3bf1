"""On the disk engines, a part of a long string costs only that part."""

import random

import pytest
from harness import ReplyError, wait_until
from programs import program_of_level

DISK_ENGINES = pytest.mark.parametrize("engine", ["lsm", "btree"])
SETTINGS = {"enable-debug-command": "yes", "appendonly": "yes"}
PAGE_BYTES = 4032


def random_command(chosen):
    def byte():
        pages = chosen.choice([3, 8, 300])
        return max(0, chosen.randrange(pages) * PAGE_BYTES + chosen.choice([-1, 0, chosen.randrange(PAGE_BYTES)]))

    def field():
        return chosen.choice(["u1", "i13", "u63", "i64"]), near + chosen.randrange(100)

    key, other, near = *chosen.sample("abc", 2), max(0, byte() * 8 - 50)
    text = chosen.choice([chosen.randbytes, lambda length: b"\xff" * length])(chosen.choice([0, 1, 9, 10_000]))
    start, unit = chosen.choice([byte(), -byte()]), chosen.choice(["BYTE", "BIT"])
    commands = [
        (30, "SETBIT", key, near + chosen.randrange(100), chosen.randrange(2)),
        (10, "GETBIT", key, near + chosen.randrange(100)),
        (30, "SETRANGE", key, byte(), text),
        (20, "APPEND", key, text),
        (20, "GETRANGE", key, start, start + chosen.randrange(10_000)),
        (20, "BITFIELD", key, "INCRBY", *field(), 77, "GET", *field(), "SET", *field(), 5, "GET", "u8", byte() * 8),
        (10, "BITFIELD_RO", key, "GET", *field(), "GET", *field()),
        (10, "BITCOUNT", key, start, start + byte(), unit),
        (10, "BITPOS", key, chosen.randrange(2), start, start + byte(), unit),
        (5, "BITPOS", key, chosen.randrange(2), start),
        (5, "STRLEN", key),
        (3, "GET", key),
        (3, "SET", key, text * 110, "KEEPTTL"),
        (3, "SET", key, 12),
        (2, "INCR", key),
        (2, "BITOP", "XOR", key, key, other),
        (2, "COPY", key, other, "REPLACE"),
        (2, "RENAME", key, other),
        (2, "EXPIREAT", key, 4_000_000_000),
        (2, "EXPIRETIME", key),
        (2, "OBJECT", "ENCODING", key),
        (2, "HLEN", key),
        (3, "DEL", key),
    ]
    return chosen.choices(commands, [command[0] for command in commands])[0][1:]


def reply(client, command):
    try:
        return client.call(*command)
    except ReplyError as error:
        return str(error)


def bytes_written(node):
    with open(f"/proc/{node.process.pid}/io") as file:
        return int(dict(line.split(": ") for line in file)["wchar"])


@DISK_ENGINES
@pytest.mark.parametrize("shards", [1, 4])
def test_long_strings_behave_as_in_memory(server, engine, shards):
    node, model, chosen = server(SETTINGS | {"shards": shards}, engine), server(SETTINGS | {"shards": shards}), random.Random(shards)
    with node.client() as client, model.client() as expected:
        for step in range(1500):
            command = random_command(chosen)
            assert reply(client, command) == reply(expected, command), (step, command[:3])
    node.kill()
    assert node.start().call("DEBUG", "DIGEST") == model.call("DEBUG", "DIGEST")


@DISK_ENGINES
def test_a_change_writes_only_its_pages(server, engine):
    # Under `always`, the log would fill spare files with zeros.
    node, value = server(SETTINGS | {"appendfsync": "everysec"}, engine), random.Random(1).randbytes(8_000_000)
    node.call("SET", "key", value)
    node.stop()
    before = bytes_written(node.start())
    with node.client() as client:
        for number in range(1, 200):
            client.call("SETRANGE", "key", number * 40_000, "x")
            client.call("BITFIELD", "key", "INCRBY", "u1", number * 300_000, 1)
            client.call("APPEND", "key", "x")
            client.call("EXPIRE", "key", 1000 + number)
    assert bytes_written(node) - before < 3 * len(value)


@DISK_ENGINES
def test_a_restart_does_not_build_the_strings_that_the_files_have(server, engine):
    node, offset = server(SETTINGS | {"lsm-write-buffer-bytes": "4mb"}, engine), 400 << 20
    node.call("SETBIT", "bit", offset * 8, 1)
    node.call("BITFIELD", "field", "SET", "u8", offset * 8, 1)
    node.call("SETRANGE", "range", offset, "x")
    for number in range(30):
        node.call("SET", number, random.randbytes(1_000_000))
    wait_until("the engine has written its files", lambda: node.disk_bytes(f"shard-1/{engine}") > 10_000_000)
    assert not list(node.directory.glob("shard-*/snapshot-*.kvs")), "the log would not be replayed"
    node.kill()
    assert node.start().call("STRLEN", "range") == offset + 1
    assert node.resident_bytes("VmHWM") < offset / 2


@pytest.mark.slow
@DISK_ENGINES
def test_a_long_string_of_an_earlier_level_is_read_and_changed(server, engine):
    node, value = server(SETTINGS, engine, start=False), random.Random(1).randbytes(2_000_000)
    node.program = program_of_level(7)
    node.start().call("SET", "key", value)
    node.call("APPEND", "key", "7")
    node.stop()
    node.program = None
    assert node.start().call("GETRANGE", "key", -3, -1) == value[-2:] + b"7"
    node.call("APPEND", "key", "8")
    node.kill()
    assert node.start().call("GET", "key") == value + b"78"


@DISK_ENGINES
def test_long_strings_migrate(cluster, engine):
    made = cluster(engine=engine)
    node, values = made.nodes[0], {f"key:{number}": random.Random(number).randbytes(300_000) for number in range(8)}
    for key, value in values.items():
        node.call("SETRANGE", key, 100_000, value)
    made.cli("shards", 4, "--node", node.address)
    for key, value in values.items():
        node.call("APPEND", key, "end")
        assert made.nodes[1].call("GET", key) == bytes(100_000) + value + b"end"
