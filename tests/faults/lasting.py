"""Conditions that last for a whole fault round, and the check that clients make progress under them."""

import random
import time

from harness import wait_until

ROUND_TRIPS_MS = (0, 2, 2, 20, 80, 150, 250)
SYNCS_MS = (0, 2, 2, 20, 100, 300)
# A link's bandwidth and a node's CPU quota; 0 is no limit.
MBITS_PER_S = (0, 0, 1000, 100)
CORES = (0, 0, 0, 0.5, 0.25)
# A quota would wake a node that these faults have stopped.
STOPPING = ("pause", "restored")
# These store up to 100 MB before their fault, at the speed of loopback.
FILLING = ("near_memory", "near_disk")
# A release that discards late answers is down under anything slower.
OLD_RELEASE_MAX = {"round_trip_ms": 20, "sync_ms": 20}
HUNG_SHARE = 0.4
# Three times the longest supported failover, because the rounds' clients load the machine.
PROGRESS_S = 30


class Lasting:
    """The conditions of one round. They have their own random numbers, so the round's fault is that of its seed."""

    def __init__(self, seed: int, kind: str) -> None:
        self.chance = chance = random.Random(f"conditions {seed}")
        self.limits = {
            "round_trip_ms": chance.choice(ROUND_TRIPS_MS),
            "sync_ms": chance.choice(SYNCS_MS),
            "mbit_per_s": chance.choice(MBITS_PER_S),
            "cores": chance.choice(CORES) * (kind not in STOPPING),
        }
        # Either all nodes are slow, or one is.
        self.is_one_node = chance.random() < 0.3
        self.hangs_disk = chance.random() < HUNG_SHARE
        self.is_mild = kind in FILLING
        # A forwarded write takes two round trips and a sync, and may queue behind as much again.
        self.write_s = 2 * (2 * self.limits["round_trip_ms"] + self.limits["sync_ms"]) / 1000

    def __str__(self) -> str:
        limits = ", ".join(f"{name} {value:g}" for name, value in self.limits.items() if value) or "no limits"
        return limits + " on one node" * self.is_one_node + ", a hung disk" * self.hangs_disk

    def impose(self, nodes: list, has_old_release: bool) -> None:
        """Under an old release only mild conditions apply. Call this again when the last node has been upgraded."""
        limits = dict(self.limits)
        if has_old_release or self.is_mild:
            limits |= {name: min(limits[name], most) for name, most in OLD_RELEASE_MAX.items()}
            limits |= {"mbit_per_s": 0, "cores": 0}
        for node in nodes[-1:] if self.is_one_node else nodes:
            node.impose(**limits)

    def check_progress(self, outages, what: str) -> None:
        """A write to every shard through every node succeeds."""
        since = time.monotonic()
        wait_until(f"clients are served {what}", lambda: outages.is_served_since(since), PROGRESS_S)

    def hang_disk(self, cluster, outages) -> None:
        """One node's disk hangs while all others are well. A second fault would take a majority away."""
        if not self.hangs_disk:
            return
        cluster.wait_healthy(lag=100)
        node = self.chance.choice(cluster.nodes)
        node.impose(is_disk_hung=True)
        time.sleep(self.chance.uniform(1, 6))
        self.check_progress(outages, f"while the disk of {node.directory.name} hangs")
        node.impose(is_disk_hung=False)
