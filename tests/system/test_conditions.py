"""The harness imposes the conditions that it is given. A busy machine only adds time, so most bounds are lower ones."""

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from conditions import Conditions
from harness import HOST
from network import Network
from test_stalling_proxy import GREETING

# Runs each line of its input, and prints the seconds that it took.
INTERPRETER = """
import mmap, os, sys, time
file = open(sys.argv[1], "w+b", buffering=0)
for line in sys.stdin:
    begun = time.monotonic()
    exec(line)
    print(time.monotonic() - begun, flush=True)
"""


@pytest.fixture
def throttled(tmp_path):
    """Conditions, and a function that times a statement under them."""
    conditions = Conditions.create()
    command = [*conditions.prefix(), sys.executable, "-c", INTERPRETER, tmp_path / "file"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def seconds(statement):
            print(statement, file=process.stdin, flush=True)
            return float(process.stdout.readline())

        yield conditions, seconds
        process.kill()


def test_syncs_take_their_time_and_that_of_their_bytes(throttled):
    conditions, seconds = throttled
    seconds("file.write(bytes(100_000))")
    conditions.sync_ms = 200
    for sync in ("os.fsync(file)", "os.fdatasync(file)", "mmap.mmap(file.fileno(), 0).flush()"):
        assert seconds(sync) >= 0.2
    conditions.set(sync_ms=0, disk_mb_per_s=1)
    assert seconds("file.write(bytes(500_000)); os.fsync(file)") >= 0.5
    assert conditions.largest_sync_bytes == 500_000


def test_a_hung_disk_holds_a_sync_until_it_returns(throttled):
    conditions, seconds = throttled
    conditions.is_disk_hung = True
    seconds("file.write(b'cached')")
    with ThreadPoolExecutor(1) as pool:
        sync = pool.submit(seconds, "os.fsync(file)")
        time.sleep(1)
        was_held, conditions.is_disk_hung = not sync.done(), False
        assert was_held and sync.result(60)


def test_a_quota_slows_a_busy_process(throttled):
    conditions, seconds = throttled
    conditions.cores = 0.1
    seconds("time.sleep(0.2); end = time.process_time() + 0.3")
    assert seconds("while time.process_time() < end: pass") >= 0.6


def test_a_link_delays_bytes_and_limits_their_rate():
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        port = listener.getsockname()[1]
        near, far = (SimpleNamespace(settings={"cluster-port": port}, conditions=Conditions.create()) for _ in range(2))
        network = stack.enter_context(closing(Network([near, far])))
        network.names[0] = 0
        dialler = stack.enter_context(socket.create_connection((HOST, network.port(1))))
        dialled = stack.enter_context(listener.accept()[0])
        pool = stack.enter_context(ThreadPoolExecutor(1))

        def seconds(sender, receiver, data):
            begun = time.monotonic()
            pool.submit(sender.sendall, data)
            assert receiver.recv(len(data), socket.MSG_WAITALL) == data
            return time.monotonic() - begun

        seconds(dialler, dialled, GREETING)
        far.conditions.round_trip_ms = 400
        assert seconds(dialler, dialled, b"there") >= 0.2 and seconds(dialled, dialler, b"back") >= 0.2
        # These are 128 chunks, which would take 25 s if each waited for the one before.
        assert seconds(dialler, dialled, os.urandom(8 << 20)) < 20
        far.conditions.round_trip_ms, near.conditions.mbit_per_s = 0, 8
        assert seconds(dialler, dialled, os.urandom(500_000)) >= 0.5
