"""The conditions of a real machine for a server on loopback: distance, bandwidth, a slow or hung disk, and a CPU quota.

`throttle.c` applies those of the disk and the CPU. The bus's proxy (`tests/faults/network.py`) applies the others.
"""

import ctypes
import functools
import hashlib
import mmap
import os
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from harness import alone, cache_dir, skip

# The bytes in flight on one connection, like a TCP window.
WINDOW_BYTES = 4 << 20


@functools.cache
def compiled(source: Path) -> Path:
    """Compiles a C program, once for each version of its source."""
    program = cache_dir() / f"{source.stem}-{hashlib.sha256(source.read_bytes()).hexdigest()[:16]}"
    with alone(source.stem):
        if not program.exists():
            unfinished = program.with_suffix(".new")
            subprocess.run(["cc", "-O2", "-Wall", "-o", unfinished, source, "-lm"], check=True, timeout=300)
            unfinished.rename(program)
    return program


class Conditions(ctypes.Structure):
    """The conditions of one server. Assign to a field at any time; it outlasts restarts. A limit of 0 is no limit."""

    # The layout of the control file of `throttle.c`, followed by the fields that only the proxy reads.
    _fields_ = (
        # Added to each sync.
        ("sync_ms", ctypes.c_double),
        # A sync also waits until the bytes appended to its file, and those of earlier syncs, are written at this rate.
        ("disk_mb_per_s", ctypes.c_double),
        # Enforced with SIGSTOP and SIGCONT, so it does not combine with `Server.freeze`.
        ("cores", ctypes.c_double),
        # While true, no sync returns. Writes still reach the page cache.
        ("is_disk_hung", ctypes.c_int64),
        # A measurement: the most appended bytes that one sync has written.
        ("largest_sync_bytes", ctypes.c_int64),
        # A link has the longer round trip of its two nodes.
        ("round_trip_ms", ctypes.c_double),
        # Shared by everything that the node sends on the bus.
        ("mbit_per_s", ctypes.c_double),
    )

    @classmethod
    def create(cls, **limits: float) -> "Conditions":
        """Conditions in memory that a supervisor can map."""
        with open(os.memfd_create("conditions"), "r+b") as file:
            file.truncate(ctypes.sizeof(cls))
            conditions = cls.from_buffer(mmap.mmap(file.fileno(), 0))
            conditions.descriptor = os.dup(file.fileno())
        conditions.set(**limits)
        probe = subprocess.run([*conditions.prefix(), "true"], capture_output=True, text=True, timeout=60)
        if probe.returncode != 0:
            skip(f"slow disks need seccomp notifications, and Linux 5.19: {probe.stderr.strip()}")
        return conditions

    def __del__(self) -> None:
        os.close(self.descriptor)

    def set(self, **limits: float) -> None:
        """Assigns several fields."""
        for name, value in limits.items():
            if name not in (field[0] for field in self._fields_):
                raise TypeError(f"there is no condition {name}")
            setattr(self, name, value)

    def prefix(self) -> list[str]:
        """The command that runs a program under these conditions."""
        return [str(compiled(Path(__file__).with_name("throttle.c"))), f"/proc/{os.getpid()}/fd/{self.descriptor}"]


class Uplink:
    """A node's bandwidth. Its connections take turns, so a small message waits for one chunk of each of the others."""

    def __init__(self, conditions: Conditions) -> None:
        self.conditions, self.free_at, self.lock = conditions, 0.0, threading.Lock()

    def transmit(self, size: int) -> float:
        """Waits for the turn of so many bytes. Returns when the last of them will have left."""
        now, mbit_per_s = time.monotonic(), self.conditions.mbit_per_s
        if not mbit_per_s:
            return now
        with self.lock:
            turn_at = max(now, self.free_at)
            self.free_at = left_at = turn_at + size * 8 / (mbit_per_s * 1e6)
        time.sleep(turn_at - now)
        return left_at


class DelayLine:
    """One direction of a connection. Bytes arrive in order, each at its own time, so a delay does not limit throughput."""

    def __init__(self, deliver: Callable[[bytes], object]) -> None:
        self.deliver = deliver
        self.chunks: deque[tuple[float, bytes]] = deque()
        self.bytes_in_flight, self.is_closed = 0, False
        self.changed = threading.Condition()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def send(self, data: bytes, arrives_at: float) -> None:
        """Waits while the window is full. Raises OSError once the receiver has gone."""
        with self.changed:
            self.changed.wait_for(lambda: self.bytes_in_flight < WINDOW_BYTES or self.is_closed)
            if self.is_closed:
                raise BrokenPipeError
            self.chunks.append((arrives_at, data))
            self.bytes_in_flight += len(data)
            self.changed.notify_all()

    def close(self) -> None:
        """Returns when the bytes in flight have arrived, or the receiver has gone."""
        self._end()
        self.thread.join()

    def _end(self) -> None:
        with self.changed:
            self.is_closed = True
            self.changed.notify_all()

    def _run(self) -> None:
        while True:
            with self.changed:
                self.changed.wait_for(lambda: self.chunks or self.is_closed)
                if not self.chunks:
                    return
                arrives_at, data = self.chunks.popleft()
            time.sleep(max(0.0, arrives_at - time.monotonic()))
            try:
                self.deliver(data)
            except OSError:
                self._end()
                return
            with self.changed:
                self.bytes_in_flight -= len(data)
                self.changed.notify_all()
