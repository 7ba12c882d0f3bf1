"""Appends unique elements to lists and reads them, in every way that must be a transaction."""

import itertools
import time
from collections.abc import Callable, Sequence
from typing import Any

from harness import ReplyError

from . import serial
from .history import Append, Outcome, Read, Step, Transaction
from .load import Operation, Workload
from .session import Command, Failed, Session, classify

KEYS = 6
# The keys in use move on by one after so many steps, which keeps the lists and so the history short.
STEPS_FOR_A_KEY = 60
SCRIPT = """
local replies = {}
for at = 1, #ARGV, 2 do
    local key, element = ARGV[at], ARGV[at + 1]
    replies[#replies + 1] = element == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, element)
end
return replies
"""


def command(step: Step) -> Command:
    return ["RPUSH", step.key, step.element] if isinstance(step, Append) else ["LRANGE", step.key, 0, -1]


def answered(step: Step, reply: Any) -> Step:
    if isinstance(step, Append):
        return Append(step.key, step.element, int(reply))
    return Read(step.key, tuple(map(int, reply)))


class Appends(Workload):
    clients = 5

    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.history: list[Transaction] = []
        self.numbers = itertools.count()

    def operations(self) -> Sequence[Operation]:
        singles = [self.push, self.read, self.pipeline]
        return [self.multi, self.watch, self.declared, self.undeclared, self.read_only, *singles]

    def draw(self, session: Session, count: int, writes: float = 0.6, ahead: int = 0) -> list[Step]:
        steps: list[Step] = []
        for _ in range(count):
            number = next(self.numbers)
            key = f"{self.prefix}:{number // STEPS_FOR_A_KEY + ahead + session.chance.randrange(KEYS)}"
            steps.append(Append(key, number) if session.chance.random() < writes else Read(key))
        return steps

    def record(self, way: str, steps: list[Step], send: Callable[[], list[Any]]) -> None:
        begun = time.monotonic()
        try:
            replies = send()
        except Failed as failure:
            self.history.append(Transaction(steps, begun, time.monotonic(), failure.outcome, way))
            raise
        ended = time.monotonic()
        steps = [answered(*pair) for pair in zip(steps, replies, strict=True)]
        self.history.append(Transaction(steps, begun, ended, Outcome.DONE, way))

    def multi(self, session: Session) -> None:
        steps = self.draw(session, session.chance.randint(2, 5))
        self.record("MULTI", steps, lambda: session.multi([*map(command, steps)]))

    def read_only(self, session: Session) -> None:
        steps = self.draw(session, 4, writes=0)
        self.record("MULTI", steps, lambda: session.multi([*map(command, steps)]))

    def watch(self, session: Session) -> None:
        """Reads of watched keys count as steps of the transaction."""
        # On a slow machine the keys in use change during nearly every attempt, so some attempts watch later ones.
        reads = self.draw(session, session.chance.randint(1, 2), writes=0, ahead=session.chance.choice([0, 0, KEYS]))
        writes = self.draw(session, session.chance.randint(1, 2), writes=1)

        def send() -> list[Any]:
            seen = session.watch([step.key for step in reads], [*map(command, reads)])
            return seen + session.multi([*map(command, writes)])

        self.record("WATCH", reads + writes, send)

    def script(self, session: Session, steps: list[Step], declared: int) -> None:
        keys = [step.key for step in steps[:declared]]
        words = [word for step in steps for word in (step.key, step.element if isinstance(step, Append) else "")]
        way = f"script with {len(keys)} declared keys"
        self.record(way, steps, lambda: session.call("EVAL", SCRIPT, len(keys), *keys, *words))

    def declared(self, session: Session) -> None:
        self.script(session, self.draw(session, 3), 3)

    def undeclared(self, session: Session) -> None:
        self.script(session, self.draw(session, 4), session.chance.randint(0, 2))

    def push(self, session: Session) -> None:
        steps = self.draw(session, 1, writes=1)
        self.record("RPUSH", steps, lambda: [session.call(*command(steps[0]))])

    def read(self, session: Session) -> None:
        steps = self.draw(session, 1, writes=0)
        self.record("LRANGE", steps, lambda: [session.call(*command(steps[0]))])

    def pipeline(self, session: Session) -> None:
        """Each command is a transaction of its own, which must follow the one before it."""
        steps = self.draw(session, session.chance.choice([2, 3, 6]), writes=session.chance.choice([0, 0.6, 1]))
        begun, previous, failure = time.monotonic(), None, None
        try:
            replies = session.exchange([*map(command, steps)])
        except Failed as lost:
            self.history.extend([Transaction([it], begun, time.monotonic(), lost.outcome, "pipeline") for it in steps])
            raise
        ended = time.monotonic()
        for step, reply in zip(steps, replies, strict=True):
            if isinstance(reply, ReplyError):
                failure = session.fail(classify(str(reply)), reply)
                self.history.append(Transaction([step], begun, ended, failure.outcome, "pipeline"))
            else:
                previous = Transaction([answered(step, reply)], begun, ended, way="pipeline", previous=previous)
                self.history.append(previous)
        if failure:
            raise failure

    def check(self, session: Session) -> None:
        keys = sorted({step.key for transaction in self.history for step in transaction.steps})
        lists = session.multi([command(Read(key)) for key in keys])
        final = {key: tuple(map(int, elements)) for key, elements in zip(keys, lists, strict=True)}
        now = time.monotonic()
        self.history.append(Transaction([Read(*item) for item in final.items()], now, now, way="final read"))
        serial.check(self.history, final)


class Skews(Appends):
    """Transactions on one shard that watch one slot and write another, beside transactions across shards."""

    def operations(self) -> Sequence[Operation]:
        return [self.watch_neighbor, self.write_across, self.read_back]

    def step(self, tag: str, writes: bool) -> Step:
        """The tags b and f are in the first quarter of the slots, and a in the last."""
        number = next(self.numbers)
        key = f"{{{tag}}}{self.prefix}:{number // STEPS_FOR_A_KEY}"
        return Append(key, number) if writes else Read(key)

    def watch_neighbor(self, session: Session) -> None:
        read, write = self.step("b", False), self.step("f", True)
        self.record(
            "WATCH", [read, write], lambda: session.watch([read.key], [command(read)]) + session.multi([command(write)])
        )

    def write_across(self, session: Session) -> None:
        self.script(session, [self.step("b", True), self.step("a", True)], 2)
        self.read_back(session)

    def read_back(self, session: Session) -> None:
        step = self.step("f", False)
        self.record("LRANGE", [step], lambda: [session.call(*command(step))])
