"""Clients that write to a cluster while something is done to it, and the check that nothing they were told is lost."""

import threading
import time

from harness import Disconnected, ReplyError


def at_leader(cluster, client_of: dict, key: str, *request):
    """Sends a request to the node that leads the key's slot, as a client that knows Redis Cluster does."""
    node = cluster.nodes[0]
    for attempt in range(200):
        if node.port not in client_of:
            client_of[node.port] = node.client()
        try:
            return client_of[node.port].call(*request)
        except ReplyError as error:
            if not str(error).startswith("MOVED"):
                raise
            if attempt > 2:
                # While leadership is handed over, the old leader and the next name each other.
                time.sleep(0.01)
            port = int(str(error).rsplit(":", 1)[1])
            node = next(node for node in cluster.nodes if node.port == port)
    raise AssertionError(f"no node takes {request}")


class Load:
    """One writer for each node, which remembers what was acknowledged and how long it waited."""

    def __init__(self, cluster, pause_s: float = 0.01):
        """Without a pause, the writers take the CPU from the change that a test waits for."""
        self.cluster, self.pause_s, self.done = cluster, pause_s, threading.Event()
        self.acknowledged, self.longest, self.errors = {}, 0.0, []
        self.threads = [threading.Thread(target=self._run, args=(number,)) for number in range(3)]

    def _run(self, number):
        cluster, value, last, clients = _Rotated(self.cluster, number), 0, time.monotonic(), {}
        while not self.done.is_set():
            key = f"load:{number}:{value % 50}"
            try:
                if at_leader(cluster, clients, key, "SET", key, value) == "OK":
                    self.acknowledged[key] = value
                now = time.monotonic()
                self.longest, last = max(self.longest, now - last), now
            except (OSError, Disconnected):
                clients.clear()
                time.sleep(0.005)
                # As a client that is given several addresses: the next one.
                cluster = _Rotated(cluster)
            except ReplyError as error:
                # A node that goes down says so, or that the outcome is not known; anything else is a defect.
                if not str(error).startswith(("CLUSTERDOWN", "TRYAGAIN", "ERR outcome unknown", "LOADING", "UNKNOWN")):
                    self.errors.append(str(error))
                time.sleep(0.005)
            except AssertionError as error:
                self.errors.append(str(error))
            value += 1
            self.done.wait(self.pause_s)

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.done.set()
        for thread in self.threads:
            thread.join()


class _Rotated:
    """The same nodes, another one first."""

    def __init__(self, cluster, by: int = 1):
        self.nodes = [*cluster.nodes[by:], *cluster.nodes[:by]]


def check_acknowledged(cluster, load):
    """No acknowledged write is gone: the value is the last acknowledged one, or a later attempt of the same writer."""
    clients = {}
    for key, value in load.acknowledged.items():
        now = at_leader(cluster, clients, key, "GET", key)
        assert now is not None and int(now) >= value and int(now) % 50 == value % 50, f"{key}: {value} became {now!r}"
