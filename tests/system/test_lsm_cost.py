"""What the LSM engine reads and which threads it runs, counted by the kernel."""

import contextlib
import os
import random
from pathlib import Path

import pytest
from harness import wait_until


def bytes_read(node):
    lines = Path(f"/proc/{node.process.pid}/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)["rchar"])


def test_small_keys_do_not_read_their_large_neighbours(server):
    node = server({"shards": 1, "scrub-interval": 0, "lsm-block-cache-bytes": "8mb"}, "lsm")
    small = [f"small:{number}" for number in range(200)]
    with node.client() as client:
        client.pipeline([("SET", key, "v") for key in small])
        for number in range(2):
            client.call("SET", f"large:{number}", random.Random(number).randbytes(10 << 20))
    assert node.call("SAVE") == "OK"
    node.stop()
    node.start()
    with node.client() as client:
        gets = [("GET", key) for key in small]
        assert client.pipeline(gets) == [b"v"] * len(small)
        before = bytes_read(node)
        assert client.pipeline(gets) == [b"v"] * len(small)
    # Opening may have started a compaction, which reads each value once.
    assert bytes_read(node) - before < 40 << 20


def test_the_row_cache_does_not_count_as_used_memory(server):
    node = server({"shards": 1, "maxmemory": "100mb", "lsm-block-cache-bytes": "1gb"}, "lsm")
    assert node.call("SET", "key", "value") == "OK"
    used = next(line for line in node.call("INFO", "memory").splitlines() if line.startswith(b"used_memory:"))
    assert int(used.split(b":")[1]) < 100 << 20


def test_compactions_have_several_threads(server):
    if len(os.sched_getaffinity(0)) < 2:
        pytest.skip("needs two cores")
    node = server({"shards": 2}, "lsm")

    def compaction_threads():
        names = []
        for path in Path(f"/proc/{node.process.pid}/task").glob("*/comm"):
            with contextlib.suppress(OSError):
                names.append(path.read_text().strip())
        return names.count("rocksdb:low")

    wait_until("two threads compact", lambda: compaction_threads() >= 2, 5)
