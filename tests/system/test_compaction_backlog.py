"""Writes that wait for the flushes and compactions of `lsm` show in INFO and in the list of problems."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import free_port, info
from test_problems import wait_for_metric


@pytest.mark.heavy
def test_a_long_wait_for_flushes_is_a_problem(server):
    settings = {"lsm-write-buffer-bytes": "1mb", "appendfsync": "no", "shards": 1, "http-port": free_port()}
    node = server(settings, "lsm", conditions={})
    ended = threading.Event()

    def write():
        with node.client(120) as client:
            while not ended.is_set():
                client.call("HSET", os.urandom(8), "field", os.urandom(100_000))

    def engines():
        with node.client(120) as client:
            return info(client, "engines")

    assert engines()["lsm_write_stall_ms"] == "0"
    # A flush takes three syncs, and closing a memtable only one.
    node.impose(sync_ms=2000)
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            wait_for_metric(node, "compaction-behind")
        finally:
            ended.set()
            node.impose(sync_ms=0)
        writing.result()
    assert int(engines()["lsm_write_stall_ms"]) >= 2000
    assert engines()["lsm_background_errors"] == "0"
