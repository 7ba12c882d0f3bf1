"""What clients wrote and what was acknowledged, and whether a server still has it after a crash.

A *cell* is one thing that is written again and again, each write with the next number: a string, a counter, the keys of
one MSET, a key that moves between engines. What a cell holds tells which write was its last. Nobody else writes to a
cell, and its writer sends its writes in order, so after a crash it must hold a write between the last acknowledged and
the last sent. Where the end of the history may be missing, [check_tail] tells whether it is an end: nothing that was sent after
the acknowledgement of a lost write may be there.
"""

import random
import socket
import threading
import time
import zlib

from harness import Client, Disconnected, ReplyError

GROUP_WIDTH = 5
FIELDS = 4
# Elements that stay in a queue's second list.
QUEUE_KEPT = 8
# Long enough that no clock jump makes it end, and different for each write.
LIFETIME_MS = 86_400_000
# Short enough to be over when a server is up again.
MOMENT_MS = 20
# How long it is known of a write when it was acknowledged; no crash may take longer back.
KEPT_S = 20.0
# Keys of the three keyspaces; the first is the default engine's.
PREFIXES = ("", "l.", "t.")
KEYSPACES = """
[[keyspace]]
name = "log-structured"
database = 0
prefix = "l."
engine = "lsm"

[[keyspace]]
name = "tree"
database = 0
prefix = "t."
engine = "btree"
"""


def value_of(name: str, number: int) -> bytes:
    """The value that `name` holds after a write: name, number, checksum and filling."""
    head = f"{name}:{number}".encode()
    # Lengths on both sides of what engines keep inline, and now and then a large one.
    length = (number * 2654435761) % 200 if number % 37 else 20_000
    body = head + b":" + b"x" * length
    return b"%s:%08x" % (body, zlib.crc32(body))


def number_of(name: str, value) -> int:
    """The number in a value; 0 for an absent key; raises when the value is not whole."""
    if value is None:
        return 0
    parts = value.split(b":")
    if len(parts) < 4 or parts[0].decode() != name or value != value_of(name, int(parts[1])):
        raise AssertionError(f"{name}: the value is damaged: {value[:80]!r}… ({len(value)} bytes)")
    return int(parts[1])


class Write:
    """One write that was sent, and when."""

    __slots__ = ("sent_at", "acknowledged_at", "is_firm")

    def __init__(self):
        self.sent_at = time.monotonic()
        self.acknowledged_at = None
        # Acknowledged when it was on disk, so that no loss of power excuses its absence.
        self.is_firm = False


class Cell:
    """What is known of one thing that is written: the last number sent and the last acknowledged."""

    __slots__ = ("name", "kind", "sent", "acknowledged", "born_ms", "writes")

    def __init__(self, name: str, kind: str):
        self.name, self.kind = name, kind
        self.sent = self.acknowledged = 0
        self.born_ms = int(time.time() * 1000)
        # The latest writes; those before them had long been acknowledged when the cell was last read.
        self.writes = []

    def parts(self) -> list:
        """The keys of a group, the places of a traveller, source and copy, or the fields of a hash."""
        if self.kind == "traveller":
            return [prefix + self.name for prefix in PREFIXES]
        if self.kind in ("copy", "queue"):
            return [PREFIXES[2] + self.name, PREFIXES[1] + self.name]
        if self.kind == "wide":
            return [f"{PREFIXES[i % 3]}{self.name}/{i}" for i in range(GROUP_WIDTH)]
        count = GROUP_WIDTH if self.kind == "group" else FIELDS
        return [f"{self.name}/{i}" for i in range(count)]

    def keys(self) -> int:
        """How many keys there are after what was sent."""
        if self.sent == 0:
            return 0
        if self.kind == "copy":
            return min(self.sent, 2)
        if self.kind == "queue":
            return 1 + (self.sent % 3 == 2)
        return GROUP_WIDTH if self.kind in ("group", "wide") else 1

    def write(self) -> list:
        """The next write."""
        self.sent += 1
        self.writes.append(Write())
        return self.command(self.sent)

    def command(self, number: int) -> list:
        """The write with a number."""
        value = value_of(self.name, number)
        if self.kind == "string":
            return ["SET", self.name, value]
        if self.kind == "counter":
            return ["INCR", self.name]
        if self.kind == "lasting":
            return ["SET", self.name, value, "PXAT", self.born_ms + LIFETIME_MS + number]
        if self.kind == "brief":
            return ["SET", self.name, value, *(["PX", MOMENT_MS] if number % 2 == 0 else [])]
        if self.kind == "traveller":
            # Written in one place, moved to the next, written there, and so on.
            places = self.parts()
            if number % 2:
                return ["SET", places[number // 2 % 3], value]
            return ["RENAME", places[(number - 2) // 2 % 3], places[number // 2 % 3]]
        if self.kind == "copy":
            source, copy = self.parts()
            if number % 2:
                return ["SET", source, value]
            return ["COPY", source, copy, "REPLACE"]
        if self.kind == "queue":
            first, second = self.parts()
            if number == 1:
                return ["RPUSH", second, *[0] * QUEUE_KEPT]
            return [
                ["LMOVE", first, second, "LEFT", "RIGHT"],
                ["LTRIM", second, -QUEUE_KEPT, -1],
                ["RPUSH", first, number],
            ][number % 3]
        pairs = [item for part in self.parts() for item in (part, value_of(part, number))]
        return ["MSET", *pairs] if self.kind in ("group", "wide") else ["HSET", self.name, *pairs]

    def acknowledge(self, number: int, is_firm: bool = False):
        """Notes that a write was answered; `is_firm` says that it was on disk by then."""
        self.acknowledged = number
        write = self.writes[number - self.sent - 1]
        write.acknowledged_at, write.is_firm = time.monotonic(), is_firm

    def reads(self) -> list:
        """The commands that read it back."""
        if self.kind in ("string", "counter", "brief"):
            return [["GET", self.name]]
        if self.kind == "lasting":
            return [["GET", self.name], ["PEXPIRETIME", self.name]]
        if self.kind == "queue":
            return [["LRANGE", key, 0, -1] for key in self.parts()]
        return [["HMGET", self.name, *self.parts()] if self.kind == "hash" else ["MGET", *self.parts()]]

    def find(self, replies: list) -> tuple:
        """The first and the last write after which these are the replies; raises when there is none."""
        for reply in replies:
            if isinstance(reply, ReplyError):
                raise AssertionError(f"{self.name}: reading answered {reply}")
        reply = replies[0]
        if self.kind == "string":
            found = number_of(self.name, reply)
        elif self.kind == "counter":
            found = int(reply or 0)
        elif self.kind == "lasting":
            found = number_of(self.name, reply)
            if found and replies[1] != self.born_ms + LIFETIME_MS + found:
                raise AssertionError(f"{self.name}: write {found} is there, and expires at {replies[1]}")
        elif self.kind == "brief":
            found = number_of(self.name, reply)
            if found == 0:
                # Any of those whose value has expired.
                return 0, self.sent - self.sent % 2
            if found % 2 == 0 and found <= self.acknowledged:
                raise AssertionError(f"{self.name}: write {found} is there, and its time is over")
        elif self.kind == "traveller":
            found = self.find_traveller(reply)
        elif self.kind == "queue":
            found = self.find_queue(*replies)
        elif self.kind == "copy":
            source, copy = (number_of(self.name, value) for value in reply)
            if copy not in (source, max(source - 2, 0)):
                raise AssertionError(f"{self.name}: the copy has number {copy}, its source {source}")
            found = source + 1 if source and copy == source else source
        else:
            numbers = [number_of(part, value) for part, value in zip(self.parts(), reply)]
            if len(set(numbers)) != 1:
                raise AssertionError(f"{self.name}: one write of a {self.kind} is there in part: numbers {numbers}")
            found = numbers[0]
        return found, found

    def find_traveller(self, reply) -> int:
        """The last write to a key that is written and moved."""
        places = [place for place, value in enumerate(reply) if value is not None]
        if not places:
            return 0
        number = number_of(self.name, reply[places[0]])
        moves = places[0] - number // 2 % 3
        if len(places) != 1 or moves % 3 > 1:
            raise AssertionError(f"{self.name}: a key that is moved, written by write {number}, is in places {places}")
        return number + moves % 3

    def find_queue(self, first, second) -> int:
        """The last write to two lists, between which elements are moved."""
        first, second = ([int(element) for element in elements] for elements in (first, second))
        if not first and not second:
            return 0
        newest = (first or second)[-1]
        number = newest if first else newest + 1 + (len(second) == QUEUE_KEPT) if newest else 1
        pushed = [0] * QUEUE_KEPT + list(range(2, number + 1, 3))
        # Every third write pushes one, the next moves it, and the one after that removes the oldest.
        expected_first = pushed[-1:] if number % 3 == 2 else []
        moved = pushed[: len(pushed) - len(expected_first)]
        expected_second = moved[-QUEUE_KEPT - (number % 3 == 0) :]
        if first != expected_first or second != expected_second:
            raise AssertionError(f"{self.name}: elements are lost or doubled: {first} and {second} after write {number}")
        return number

    def check(self, replies: list):
        """Checks what was read after a crash that may lose nothing, and takes it as the state to go on from."""
        first, last = self.find(replies)
        if last < self.acknowledged or first > self.sent:
            raise AssertionError(
                f"{self.name} ({self.kind}): found write {last}, "
                f"but {self.acknowledged} was acknowledged and {self.sent} the last one sent"
            )
        self.settle(last)

    def settle(self, number: int):
        """Takes a write as the last one there was. What was read is as good as acknowledged, and may yet be lost."""
        now = time.monotonic()
        base = self.sent - len(self.writes)
        self.writes = self.writes[: max(0, number - base)]
        for write in self.writes:
            write.acknowledged_at = write.acknowledged_at or now
        while self.writes and self.writes[0].acknowledged_at < now - KEPT_S:
            self.writes.pop(0)
        self.acknowledged = self.sent = number


def is_down(reply) -> bool:
    """Whether a request was refused because there is no leader, or the node has just started."""
    return isinstance(reply, ReplyError) and str(reply).startswith(("CLUSTERDOWN", "LOADING"))


def read_cells(client: Client, cells: list) -> list:
    """What a server has of each cell: pairs of the cell and the replies to its reads."""
    found = []
    for at in range(0, len(cells), 200):
        part = cells[at : at + 200]
        reads = [read for cell in part for read in cell.reads()]
        replies = client.pipeline(reads)
        deadline = time.monotonic() + 20
        while any(is_down(reply) for reply in replies) and time.monotonic() < deadline:
            # A leader that has just changed.
            time.sleep(0.1)
            replies = client.pipeline(reads)
        replies = iter(replies)
        found += [(cell, [next(replies) for _ in cell.reads()]) for cell in part]
    return found


class Tail:
    """The end of a history that a crash has cost."""

    def __init__(self):
        self.writes = 0
        self.age_s = 0.0


def check_tail(found: list, began_at: float, ended_at: float, part_of, age_s_max: float) -> Tail:
    """Checks what was read after a crash that may lose the end of the history, and takes it as the state to go on from.

    `found` is of [read_cells]. The crash took from `began_at` to `ended_at`: nothing that was sent later may be missing, nor anything that
    was acknowledged more than `age_s_max` before. `part_of` names the part of the data that a cell belongs to: each has an
    end of its own.
    """
    tail, lost, present = Tail(), {}, {}
    for cell, replies in found:
        first, last = cell.find(replies)
        if first > cell.sent:
            raise AssertionError(f"{cell.name} ({cell.kind}): found write {first}, and {cell.sent} was the last one sent")
        base = cell.sent - len(cell.writes)
        if last < base:
            raise AssertionError(f"{cell.name} ({cell.kind}): found write {last}, and {base} was there {KEPT_S:.0f} s ago")
        part = part_of(cell)
        for number, write in enumerate(cell.writes, base + 1):
            if write.acknowledged_at is None:
                continue
            if number <= first:
                # What was acknowledged afterwards may have been executed afterwards.
                if write.acknowledged_at <= ended_at:
                    present[part] = max(present.get(part, (0.0, "")), (write.sent_at, f"{cell.name} write {number}"))
            elif number > last:
                name = f"{cell.name} ({cell.kind}) write {number} of {cell.sent}"
                if write.is_firm:
                    raise AssertionError(f"{name} was acknowledged under 'appendfsync always', and is lost")
                if write.sent_at > ended_at:
                    raise AssertionError(f"{name} was sent and acknowledged after the crash, and is lost")
                lost[part] = min(lost.get(part, (float("inf"), "")), (write.acknowledged_at, name))
                tail.writes += 1
        cell.settle(min(last, cell.sent))
    for part, (acknowledged_at, name) in lost.items():
        sent_at, other = present.get(part, (0.0, ""))
        if sent_at > acknowledged_at:
            later_ms = 1000 * (sent_at - acknowledged_at)
            raise AssertionError(f"a hole: {name} is lost, and {other} is there, which was sent {later_ms:.1f} ms after its reply")
        tail.age_s = max(tail.age_s, began_at - acknowledged_at)
    if tail.age_s > age_s_max:
        raise AssertionError(f"{tail.writes} writes are lost, the oldest of them {tail.age_s:.2f} s before the crash: {lost}")
    return tail


class Promise:
    """What an acknowledgement means now: `token` is None when a loss of power may cost the write."""

    def __init__(self):
        self.token = None


class Writer(threading.Thread):
    """One connection that writes pipelined batches to cells of its own until the server is gone.

    With `make_cell` it goes on with another connection, to any of `ports`, until [Writer.finish]. The cells whose writes were
    not acknowledged are then left alone, since nobody knows what becomes of them, and new ones take their places.
    """

    def __init__(self, ports: list, cells: list, seed: int, promise: Promise = None, make_cell=None, batch_max: int = 16):
        super().__init__(daemon=True)
        self.ports, self.cells, self.random = ports, cells, random.Random(seed)
        self.promise = promise or Promise()
        self.make_cell, self.batch_max = make_cell, batch_max
        self.given_up = []
        self.errors = {}
        self.done = threading.Event()
        self.problem = None
        self.writes = 0

    def finish(self, within_s: float = 60.0) -> list:
        """Ends it, and answers all cells that it wrote to."""
        self.done.set()
        self.join(within_s)
        if self.is_alive():
            raise AssertionError("a connection did not notice that the server is gone")
        if self.problem:
            raise self.problem
        return self.cells + self.given_up

    def run(self):
        try:
            while not self.done.is_set():
                try:
                    # Without a majority, each of a batch's commands may wait six seconds for a leader.
                    with Client(self.random.choice(self.ports), timeout_s=50) as client:
                        while not self.done.is_set():
                            self.write(client)
                except (Disconnected, ConnectionError):
                    if not self.make_cell:
                        return
                    time.sleep(0.02)
        except (AssertionError, socket.timeout) as problem:
            self.problem = problem

    def write(self, client: Client):
        """Sends one batch and reads the replies."""
        count = self.random.randint(1, self.batch_max)
        if self.make_cell:
            # One write to a cell at a time: a refused one would make nonsense of those behind it.
            batch = self.random.sample(self.cells, min(count, len(self.cells)))
        else:
            batch = self.random.choices(self.cells, k=count)
        token = self.promise.token
        requests, expected = [], []
        for cell in batch:
            requests.append(Client.encode(cell.write()))
            expected.append((cell, cell.sent))
        open_ended = list(batch)
        try:
            client.send(b"".join(requests))
            for cell, number in expected:
                reply = client.read()
                if isinstance(reply, ReplyError):
                    if not self.make_cell:
                        raise AssertionError(f"{cell.name}: a write was answered with {reply}")
                    self.errors[str(reply)] = self.errors.get(str(reply), 0) + 1
                    continue
                if cell.kind == "counter" and reply != number:
                    raise AssertionError(f"{cell.name}: INCR number {number} answered {reply}")
                cell.acknowledge(number, token is not None and token is self.promise.token)
                open_ended.remove(cell)
                self.writes += 1
        finally:
            if self.make_cell:
                for cell in open_ended:
                    self.cells[self.cells.index(cell)] = self.make_cell(cell)
                self.given_up += open_ended
