"""Network stalls, after which requests and replies arrive late."""

import threading
import time
from contextlib import contextmanager

from harness import Disconnected, ReplyError, wait_until
from mishaps import Mishaps
from recording import PATIENCE_S, Connection
from settling import settle_timeouts

STALLS = ("stall", "long_stall", "outage", "blackout")
OUTAGE_S = 10
PAUSE_S = 0.1


class Counter(threading.Thread):
    """Increments a key that has no other writer, so a repeated or late increment shows in the next reply."""

    def __init__(self, recorder, node, key, done):
        super().__init__(daemon=True)
        self.recorder, self.node, self.key, self.done = recorder, node, key, done
        self.replies = self.failures = 0

    def run(self):
        connection = None
        while not self.done.wait(PAUSE_S):
            try:
                connection = connection or Connection(self.recorder, self.node)
                has_failed = isinstance(connection.record(self.key, {"incr_by": 1}, ["INCR"]), ReplyError)
            except (Disconnected, OSError):
                connection, has_failed = None, True
            self.failures += has_failed
            self.replies += not has_failed
            if connection and connection.failed:
                other = next(node for node in self.recorder.nodes if node is not self.node)
                self.recorder.record(other, self.key, "get", ["GET"], PATIENCE_S)


def wait_counted(counters):
    """The first reply may have been in flight, so this waits for two."""
    goals = {counter: counter.replies + 2 for counter in counters}
    wait_until("every counter advances", lambda: all(counter.replies >= goal for counter, goal in goals.items()))


class Stalls(Mishaps):
    """All other faults, and the stalls."""

    @contextmanager
    def counting(self):
        """Runs a counter for each node and shard, so that a stall catches a write on every route."""
        done = threading.Event()
        counters = [Counter(self.recorder, node, f"{{{key}}}:{node.port}", done) for node, key in self.outages.attempts]
        for counter in counters:
            counter.start()
        try:
            wait_counted(counters)
            yield counters
        finally:
            done.set()
            for counter in counters:
                counter.join()

    def deliver_late(self, counters):
        """The held bytes arrive only after later writes have been acknowledged over new connections."""
        self.network.resume()
        wait_counted(counters)
        self.network.heal()
        time.sleep(0.5)
        wait_counted(counters)
        self.wait_recovered()

    def stall(self):
        """A node's writes are executed, but their replies are held. Then requests are held, briefly and for longer."""
        network, chance = self.network, self.chance
        with self.counting() as counters:
            network.stall(network.links(self.node(), outward=False))
            time.sleep(chance.uniform(0.5, 2.5))
            self.deliver_late(counters)
            network.stall(network.links(self.node(), inward=False), despite_reset=True)
            time.sleep(0.3)
            self.deliver_late(counters)
            network.stall(network.links(self.node(), inward=chance.random() < 0.5), despite_reset=chance.random() < 0.5)
            time.sleep(chance.uniform(0.3, 4))
            late_s = chance.uniform(0, 2)
            network.resume(late_s)
            time.sleep(late_s)
            wait_counted(counters)

    def long_stall(self):
        """A node's requests are held until its clients have got errors, and arrive even if it resets its connections."""
        node = self.node()
        with self.counting() as counters:
            before = {counter: counter.failures for counter in counters if counter.node is node}
            self.network.stall(self.network.links(node), despite_reset=True)
            wait_until("the stalled writes fail", lambda: all(it.failures > count for it, count in before.items()))
            self.deliver_late(counters)

    def outage(self):
        """A node is cut off for ten seconds. Its packets are lost, so only a new attempt can execute an old write."""
        node = self.node()
        with self.counting() as counters:
            self.network.stall(self.network.links(node))
            since_ns = time.monotonic_ns()
            self.wait_served(OUTAGE_S, without=node)
            settle_timeouts(list(self.recorder.operations), node, since_ns, time.monotonic_ns())
            self.network.reset(set(self.network.links(node)))
            self.deliver_late(counters)

    def blackout(self):
        """No node hears another for ten seconds, so the leaders keep their terms and their uncommitted entries."""
        with self.counting() as counters:
            self.network.stall(link for node in self.cluster.nodes for link in self.network.links(node))
            time.sleep(OUTAGE_S)
            self.deliver_late(counters)
