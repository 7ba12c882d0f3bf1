"""Keys that are always written, renewed and deleted together, and so must always be equal."""

import itertools
from collections.abc import Sequence

from harness import Violation

from .history import Outcome
from .load import Operation, Workload
from .session import Failed, Session

KEYS = 5
LIFETIMES_MS = (1, 30)
SLOW_LIFETIME_MS, SLOW_STEPS = 100, 30_000_000
RENEW = """
local renewed = {}
for at, key in ipairs(KEYS) do renewed[at] = redis.call('PEXPIRE', key, ARGV[1]) end
return renewed
"""


class PlainRegisters(Workload):
    """Only MSET and MGET, which `multi-key-commands split` executes shard by shard."""

    clients = 4

    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.groups = [self.names(group, KEYS) for group in "ab"]
        self.values = itertools.count()
        self.refused: set[int] = set()
        self.seen: set[int] = set()

    def operations(self) -> Sequence[Operation]:
        return [self.mset, self.mget, self.mget]

    def write(self, session: Session, before: Sequence[object], after: Sequence[object] = ()) -> None:
        value = next(self.values)
        try:
            session.call(
                *before, *(word for key in session.chance.choice(self.groups) for word in (key, value)), *after
            )
        except Failed as failure:
            if failure.outcome is Outcome.NOT_EXECUTED:
                self.refused.add(value)
            raise

    def mset(self, session: Session) -> None:
        self.write(session, ["MSET"])

    def look(self, session: Session, keys: list[str]) -> None:
        values = session.call("MGET", *keys)
        if values != values[:1] * KEYS:
            raise Violation(f"mixture: MGET {' '.join(keys)} answered {values}")
        if values[0] is not None:
            self.seen.add(int(values[0]))

    def mget(self, session: Session) -> None:
        self.look(session, session.chance.choice(self.groups))

    def has_evidence(self) -> bool:
        return bool(self.seen)

    def check(self, session: Session) -> None:
        for keys in self.groups:
            self.look(session, keys)
        if aborted := self.seen & self.refused:
            raise Violation(f"aborted write: the values {sorted(aborted)} were refused, and seen")


class Registers(PlainRegisters):
    """Also lifetimes that end while transactions are under way, and DEL."""

    def operations(self) -> Sequence[Operation]:
        return [*super().operations(), self.mget, self.msetex, self.msetex, self.renew, self.delete]

    def msetex(self, session: Session) -> None:
        self.write(session, ["MSETEX", KEYS], ["PX", session.chance.randint(*LIFETIMES_MS)])

    def renew(self, session: Session) -> None:
        keys = session.chance.choice(self.groups)
        renewed = session.call("EVAL", RENEW, KEYS, *keys, session.chance.randint(*LIFETIMES_MS))
        if len(set(renewed)) != 1:
            raise Violation(f"mixture: a script renewed {renewed} of {keys}")

    def delete(self, session: Session) -> None:
        keys = session.chance.choice(self.groups)
        if (count := session.call("DEL", *keys)) not in (0, KEYS):
            raise Violation(f"mixture: DEL {' '.join(keys)} answered {count}")


class SlowRenewals(Workload):
    """Keys whose lifetime ends while the script that renews them is running."""

    clients = 1

    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.numbers = itertools.count()
        self.renewals = 0

    def operations(self) -> Sequence[Operation]:
        return [self.renew]

    def renew(self, session: Session) -> None:
        keys = self.names(next(self.numbers), KEYS)
        session.call("MSETEX", KEYS, *(word for key in keys for word in (key, 1)), "PX", SLOW_LIFETIME_MS)
        renewed = sum(session.call("EVAL", f"for _ = 1, {SLOW_STEPS} do end {RENEW}", KEYS, *keys, 3_600_000))
        if (found := session.call("EXISTS", *keys)) != renewed:
            raise Violation(f"lost write: a script renewed {renewed} of {keys}, and {found} exist")
        self.renewals += bool(renewed)

    def has_evidence(self) -> bool:
        return self.renewals > 0

    def check(self, session: Session) -> None:
        self.renew(session)
