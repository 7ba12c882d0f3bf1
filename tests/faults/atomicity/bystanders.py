"""Clients of keys that nobody else uses. They measure how long they wait although their shard has a leader."""

import threading
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness import Disconnected, ReplyError, Server
from ownership import replicas_of

POLL_S = 0.02
PATIENCE_S = 60.0


@dataclass(frozen=True)
class Wait:
    node: Server
    slot: int
    began: float
    ended: float


@dataclass(frozen=True)
class Sample:
    at: float
    struck: frozenset[Server]
    # The slots that have a leader, as a bit set.
    led: int


def has_stopped(node: Server) -> bool:
    """Avoids `Server.alive`, which can be wrong in one thread while another asks."""
    try:
        return Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[0] in "TZX"
    except OSError:
        return True


def excess_s(wait: Wait, samples: Sequence[Sample]) -> float:
    """The part of a wait during which the client's node ran, and its slot had a leader."""
    return sum(
        max(0.0, min(after.at, wait.ended) - max(before.at, wait.began))
        for before, after in zip(samples, samples[1:], strict=False)
        if after.at > wait.began and all(it.led >> wait.slot & 1 and wait.node not in it.struck for it in (before, after))
    )


class Bystanders:
    """One client for each node and key. They run inside a `with` block."""

    def __init__(self, nodes: Sequence[Server], keys: Sequence[str]) -> None:
        self.nodes, self.is_over = nodes, False
        self.claims = dict.fromkeys(nodes, 0)
        self.samples: list[Sample] = []
        self.waits: list[Wait] = []
        self.successes = Counter({(node, key): 0 for node in nodes for key in keys})
        slots = {key: nodes[0].call("CLUSTER", "KEYSLOT", key) for key in keys}
        jobs = [(self.sample,), *((self.ask_roles, node) for node in nodes)]
        jobs += [(self.work, node, key, slots[key]) for node, key in self.successes]
        self.threads = [threading.Thread(target=self.repeat, args=job, daemon=True) for job in jobs]

    def __enter__(self) -> "Bystanders":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over = True
        for thread in self.threads:
            thread.join(PATIENCE_S)

    def repeat(self, step, *args) -> None:
        while not self.is_over:
            step(*args)
            time.sleep(POLL_S)

    def ask_roles(self, node: Server) -> None:
        """A node that is slow to answer keeps its claims, so that a jam is no excuse."""
        try:
            self.claims[node] = sum(it.owned for it in replicas_of([node], PATIENCE_S) if it.leads)
        except (OSError, Disconnected, ReplyError):
            self.claims[node] = 0

    def sample(self) -> None:
        struck, led = frozenset(filter(has_stopped, self.nodes)), 0
        for node in self.nodes:
            led |= 0 if node in struck else self.claims[node]
        self.samples.append(Sample(time.monotonic(), struck, led))

    def work(self, node: Server, key: str, slot: int) -> None:
        try:
            with node.client(PATIENCE_S) as client:
                while not self.is_over:
                    for command in ("INCR", "GET"):
                        began = time.monotonic()
                        [reply] = client.pipeline([(command, key)])
                        self.waits.append(Wait(node, slot, began, time.monotonic()))
                        self.successes[node, key] += not isinstance(reply, ReplyError)
                    time.sleep(5 * POLL_S)
        except (OSError, Disconnected):
            pass

    def wait_for_successes(self) -> None:
        """Waits until every client has written and read again."""
        before, deadline = dict(self.successes), time.monotonic() + PATIENCE_S
        while stuck := [(node.directory.name, key) for (node, key), count in before.items() if self.successes[node, key] < count + 3]:
            assert time.monotonic() < deadline, f"bystanders get no replies: {stuck}"
            time.sleep(POLL_S)

    def longest_excess_s(self) -> float:
        longest = 0.0
        for wait in sorted(self.waits, key=lambda it: it.began - it.ended):
            if wait.ended - wait.began <= longest:
                break
            longest = max(longest, excess_s(wait, self.samples))
        return longest
