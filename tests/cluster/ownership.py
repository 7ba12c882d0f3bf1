"""Who owns which slots, as the replicas tell it, and the wait for the end of migrations."""

import binascii
import time
from dataclasses import dataclass
from itertools import combinations

from harness import Disconnected, ReplyError, Server, info, wait_until

SLOTS = 16384
# A replica that lags or replays its log may claim slots that its shard has given away, but not all of them for so long.
TWO_OWNERS_S = 5.0


class TwoOwners(AssertionError):
    """Two shards own the same slot."""


def slot_of(tag: str) -> int:
    """The slot of a hash tag, or of a key without one."""
    return binascii.crc_hqx(tag.encode(), 0) % SLOTS


def slot_range(first: int, last: int) -> int:
    """A set of slots is a number with one bit for each."""
    return (1 << last + 1) - (1 << first)


def parse_slots(text: str) -> int:
    """The slots of a text like `0-99,200`."""
    ranges = (part.split("-") for part in text.split(",") if part)
    return sum(slot_range(int(ends[0]), int(ends[-1])) for ends in ranges)


@dataclass
class Replica:
    """One line of DEBUG MIGRATIONS."""

    node: Server
    shard: int
    leads: bool
    owned: int
    # No slot is given, arriving or left over.
    is_quiet: bool
    line: str


def replicas_of(nodes, timeout_s: float = 10.0) -> list:
    """The replicas of these nodes."""
    replicas = []
    for node in nodes:
        for line in node.call("DEBUG", "MIGRATIONS", timeout_s=timeout_s).decode().splitlines():
            fields = dict(field.split(":") for field in line.split())
            is_quiet = not (fields["given"] or fields["arriving"] or fields["leftover"])
            shard, leads, owned = int(fields["shard"]), fields["leads"] == "1", parse_slots(fields["owned"])
            replicas.append(Replica(node, shard, leads, owned, is_quiet, f"{node.directory.name} {line}"))
    return replicas


def leaders_of(nodes, timeout_s: float = 10.0) -> dict:
    """The node that leads each shard, if one of these does."""
    return {replica.shard: replica.node for replica in replicas_of(nodes, timeout_s) if replica.leads}


def migration_figures(node) -> dict:
    """The numbers of INFO about the migrations whose source a process has led, without `cluster_`."""
    with node.client() as client:
        fields = info(client, "cluster")
    return {name.removeprefix("cluster_"): int(fields[name]) for name in fields if name.startswith("cluster_migrat")}


class Owners:
    """The slots that each shard of a cluster should own."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.wanted = {replica.shard: replica.owned for replica in replicas_of(cluster.nodes)}
        assert sum(self.wanted.values()) == slot_range(0, SLOTS - 1), "the shards begin with all slots, once each"

    def wish(self, first: int, last: int, target: int):
        """Has slots migrate to a shard."""
        self.note(first, last, target)
        wait_until("the wish is committed", lambda: self.cluster.contact().call("DEBUG", "RING", first, last, target))

    def note(self, first: int, last: int, target: int):
        """Expects slots at a shard."""
        self.wanted = {shard: slots & ~slot_range(first, last) for shard, slots in self.wanted.items()}
        self.wanted[target] |= slot_range(first, last)

    def are_met(self, replicas: list) -> bool:
        """True if each shard has a leader, and all replicas own the wanted slots and keep no others."""
        is_led = {replica.shard for replica in replicas if replica.leads} == set(self.wanted)
        return is_led and all(replica.is_quiet and replica.owned == self.wanted[replica.shard] for replica in replicas)

    def wait(self, within_s: float = 60.0):
        """Waits until all migrations have ended. Then every slot has exactly one owner."""
        deadline, last_without_overlap, seen = time.monotonic() + within_s, time.monotonic(), ""
        while time.monotonic() < deadline:
            try:
                replicas = replicas_of(self.cluster.nodes)
            except (OSError, Disconnected, ReplyError) as error:
                replicas, seen = [], repr(error)
            if self.are_met(replicas):
                return
            seen = "".join(f"\n    {replica.line}" for replica in replicas) or seen
            if not overlap(replicas):
                last_without_overlap = time.monotonic()
            elif time.monotonic() > last_without_overlap + TWO_OWNERS_S:
                raise TwoOwners(f"slots have two owners: {seen}")
            time.sleep(0.05)
        raise AssertionError(f"the migrations have not ended within {within_s:.0f} s: {seen}")


def overlap(replicas: list) -> bool:
    """True if all replicas of two shards claim the same slot."""
    claimed = {}
    for replica in replicas:
        claimed[replica.shard] = claimed.get(replica.shard, replica.owned) & replica.owned
    return any(one & other for one, other in combinations(claimed.values(), 2))
