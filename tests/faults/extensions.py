"""Clients that write to JSON documents and Bloom filters in two engines during a round of faults."""

import itertools
import json
import threading
from collections import Counter

from harness import Client, Disconnected, ReplyError, Violation, wait_until
from recording import PATIENCE_S

NAMES = ("a", "b", "other:c", "other:d")
NEVER_EXCUSED = ("wrong", "doesn't exist", "filter", "unknown command", "a bug in kvorum")


class ExtensionWriters:
    """One client for each node. Each appends unique items to arrays, and adds them to filters that keep scaling."""

    def __init__(self, nodes, stop):
        self.stop, self.errors = stop, []
        self.appended, self.added = ({name: [] for name in NAMES} for _ in range(2))
        for name in NAMES:
            for command in (("JSON.SET", f"{name}:json", "$", "[]"), ("BF.INSERT", f"{name}:bloom", "CAPACITY", 2, "ITEMS", "")):
                wait_until("a key is created", lambda command=command: nodes[0].call(*command))
        self.threads = [threading.Thread(target=self._write, args=(node,), daemon=True) for node in nodes]
        for thread in self.threads:
            thread.start()

    def _write(self, node):
        items = ((NAMES[number % len(NAMES)], f"{node.port}/{number}") for number in itertools.count())
        while not self.stop.wait(0.02):
            try:
                with Client(node.port, PATIENCE_S) as client:
                    while not self.stop.wait(0.02):
                        name, item = next(items)
                        client.call("JSON.ARRAPPEND", f"{name}:json", "$", json.dumps(item))
                        self.appended[name].append(item)
                        client.call("BF.ADD", f"{name}:bloom", item)
                        self.added[name].append(item)
            except ReplyError as error:
                if any(text in str(error).lower() for text in NEVER_EXCUSED):
                    self.errors.append(str(error))
            except (Disconnected, OSError):
                continue

    def finish(self):
        for thread in self.threads:
            thread.join(PATIENCE_S + 10)

    def check(self, node):
        """Every acknowledged item is there, and none was appended twice."""
        assert not self.errors, self.errors[:3]
        assert any(self.added.values()), "no document or filter was written"
        for name in NAMES:
            reads = (("JSON.GET", f"{name}:json"), ("BF.MEXISTS", f"{name}:bloom", "", *self.added[name]))
            text, found = wait_until("the keys are read", lambda reads=reads: [node.call(*read) for read in reads])
            counts = Counter(json.loads(text or "[]"))
            if wrong := [item for item in (*self.appended[name], *counts) if counts[item] != 1]:
                raise Violation(f"{name}:json has lost or repeated {wrong[:5]}")
            if not all(found):
                raise Violation(f"{name}:bloom has lost {found.count(0)} items")
