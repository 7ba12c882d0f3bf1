"""Finds the outages that clients notice, and checks that `cluster status` admits them."""

import binascii
import itertools
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Disconnected, ReplyError, raft_shards

# A write that takes longer counts as failed.
PATIENCE_S = 1.0
PAUSE_S = 0.2


def key_of_each_shard(node):
    keys = []
    for shard in raft_shards(node):
        slots = {slot for first, last in shard["ranges"] for slot in range(first, last + 1)}
        candidates = (f"probe:{number}" for number in itertools.count())
        keys.append(next(key for key in candidates if binascii.crc_hqx(key.encode(), 0) % 16384 in slots))
    return keys


def spans_of_failure(attempts):
    """From the start of the first to the start of the last attempt of each run of failures."""
    runs = [list(run) for failed, run in itertools.groupby(attempts, lambda attempt: bool(attempt[1])) if failed]
    return [(run[0][0], run[-1][0], run[-1][1]) for run in runs]


class Outages:
    """Writes to every shard through every node, and asks every node for the status.

    Each pair of a node and a shard has its own client, so a fault elsewhere does not hold it up. The writes are part of
    the recorder's history, where they expose the stale reads of a leader that was replaced.
    """

    def __init__(self, nodes, recorder, slower_s=0.0):
        self.patience_s = PATIENCE_S + slower_s
        # A node that was cut off fences its abandoned writes before it sends new ones, which takes up to two commits.
        self.fencing_s = 2 * slower_s
        self.done, self.recorder, self.values = threading.Event(), recorder, itertools.count()
        # For each node and key: when a write began, and its error if it failed.
        self.attempts = {(node, key): [] for key in key_of_each_shard(nodes[0]) for node in nodes}
        # When a question began and ended that a node answered with `healthy`.
        self.healthy, self.answers = [], 0
        self.threads = [threading.Thread(target=self._write, args=pair, daemon=True) for pair in self.attempts]
        self.threads += [threading.Thread(target=self._ask, args=(node,), daemon=True) for node in nodes]

    def start(self):
        for thread in self.threads:
            thread.start()

    def finish(self):
        self.done.set()
        for thread in self.threads:
            thread.join()

    def _write(self, node, key):
        while not self.done.wait(PAUSE_S):
            began, value = time.monotonic(), f"v{next(self.values)}"
            error = self.recorder.record(node, key, {"set": value}, ["SET", value], self.patience_s)
            self.attempts[node, key].append((began, error and repr(error)))

    def _ask(self, node):
        while not self.done.wait(2 * PAUSE_S):
            began = time.monotonic()
            try:
                status = json.loads(node.call("CLUSTER", "STATUS", "JSON", timeout_s=3))
            except (OSError, Disconnected, ReplyError):
                continue
            self.answers += 1
            if status.get("healthy"):
                self.healthy.append((began, time.monotonic(), node))

    def read_through(self, node):
        """Reads from every shard through one node, and returns when all reads have ended."""
        keys = [key for asked, key in self.attempts if asked is node]
        with ThreadPoolExecutor(len(keys)) as pool:
            list(pool.map(lambda key: self.recorder.record(node, key, "get", ["GET"], 3 * self.patience_s), keys))

    def is_served_since(self, moment, without=None):
        """Whether a write to each shard through each running node began after this moment, and succeeded."""
        asked = [attempts for (node, _), attempts in self.attempts.items() if node.alive and node is not without]
        return all(any(began > moment and not error for began, error in attempts) for attempts in asked)

    def check(self, node_timeout_s):
        """No node said `healthy` during an outage that was older than `node-timeout`. Returns the longest outage."""
        assert self.answers, "no node has answered CLUSTER STATUS"
        longest_s = 0.0
        for (node, key), attempts in self.attempts.items():
            for first, last, error in spans_of_failure(attempts):
                longest_s = max(longest_s, last - first)
                for began, ended, asked in self.healthy:
                    assert not first + node_timeout_s < began < ended < last - self.fencing_s, (
                        f"{asked.directory.name} said healthy when writes of {key} through {node.directory.name} "
                        f"had failed for {began - first:.1f} s: {error}"
                    )
        return longest_s
