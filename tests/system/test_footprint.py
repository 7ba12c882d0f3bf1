"""An empty server and its empty shards take little memory, and leave `maxmemory` to the data."""

import re
import subprocess
import time

from harness import ReplyError, info, kvorum_binary

KIB = 1 << 10
MIB = 1 << 20


def used_memory(node):
    with node.client() as client:
        return int(info(client, "memory")["used_memory"])


def test_ten_megabytes_hold_data_and_are_a_limit(server):
    node = server({"maxmemory": "10mb", "appendfsync": "no"})
    assert MIB // 2 < used_memory(node) < 3 * MIB
    with node.client() as client:
        for first in range(0, 20_000, 50):
            replies = client.pipeline([["SET", key, b"v" * 1000] for key in range(first, first + 50)])
            if any(isinstance(reply, ReplyError) for reply in replies):
                break
            # Memory is sampled ten times a second, and a quick client writes all of this between two samples.
            time.sleep(0.01)
        assert "OOM" in str(replies)
        assert 4000 < client.call("DBSIZE") < 20_000


def test_an_empty_shard_uses_little_memory(server):
    one, many = (used_memory(server({"shards": shards})) for shards in (1, 33))
    assert 16 * KIB < (many - one) / 32 < 384 * KIB


def test_an_empty_server_keeps_no_tables_and_no_startup_code(server):
    node = server({"io-threads": 2})
    assert node.resident_bytes("RssAnon") < 12 * MIB
    assert node.resident_bytes() < node.resident_bytes("VmHWM") - 3 * MIB


def test_the_linker_puts_hot_functions_together():
    sections = subprocess.check_output(["readelf", "--wide", "--sections", kvorum_binary()], text=True)
    size = re.search(r"\.text\.serving +PROGBITS +\w+ \w+ (\w+)", sections)
    assert size, "build.rs orders only an optimised build, with the default linker"
    assert int(size[1], 16) > MIB, "src/hot-functions.txt is outdated; run 'make hot-functions'"
