"""Elements that move between lists or are delivered, and clients that wait for them."""

import itertools
import select
import time
from collections import Counter
from collections.abc import Sequence

from harness import Client, Disconnected, ReplyError, Violation

from .history import Outcome
from .load import Operation, Workload
from .session import Failed, Session, classify

LISTS = 5
TOKENS = 8
BLOCK_S = 0.03
# A client counts as forgotten when so many later ones were served before it. A slow server delays those too.
OVERTAKERS = 15
# Until then a client may still wait at a node that was struck. Below the five seconds after which such a wait ends by itself.
GRACE_S = 3.5
ANSWERED_WITHIN_S = 60.0
FILL = "if redis.call('SETNX', KEYS[1], 1) == 1 then redis.call('RPUSH', KEYS[2], unpack(ARGV)) end"


class Moves(Workload):
    """The ways in which elements go from one list to another."""

    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.lists = self.names("list", LISTS)

    def lmove(self, session: Session) -> None:
        session.call("LMOVE", *session.chance.sample(self.lists, 2), "LEFT", "RIGHT")

    def blmove(self, session: Session) -> None:
        session.call("BLMOVE", *session.chance.sample(self.lists, 2), "RIGHT", "LEFT", BLOCK_S)

    def elements(self, session: Session) -> list[int]:
        lists = session.multi([["LRANGE", key, 0, -1] for key in self.lists])
        return sorted(int(element) for elements in lists for element in elements)


class Tokens(Moves):
    """A fixed set of elements, each of which is always in exactly one list."""

    def prepare(self, session: Session) -> None:
        session.call("EVAL", FILL, 2, f"{self.prefix}:filled", self.lists[0], *range(TOKENS))

    def operations(self) -> Sequence[Operation]:
        return [self.lmove, self.blmove, self.rename, self.renamenx, self.check]

    def rename(self, session: Session) -> None:
        """RENAME would destroy the elements of a target that exists."""
        source, target = keys = session.chance.sample(self.lists, 2)
        can_rename = session.watch(keys, [["EXISTS", key] for key in keys]) == [1, 0]
        session.multi([["RENAME", source, target] if can_rename else ["EXISTS", source, target]])

    def renamenx(self, session: Session) -> None:
        session.call("RENAMENX", *session.chance.sample(self.lists, 2), allowed="ERR no such key")

    def check(self, session: Session) -> None:
        if (elements := self.elements(session)) != list(range(TOKENS)):
            raise Violation(f"not in exactly one place: {self.lists} have {elements} of {TOKENS} elements")


class Jobs(Moves):
    """Elements that are pushed, moved, and delivered once."""

    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.numbers = itertools.count()
        self.pushed: dict[int, Outcome] = {}
        self.delivered: list[int] = []
        # Each may have taken one element.
        self.unknown_pops: list[Failed] = []

    def operations(self) -> Sequence[Operation]:
        return [self.push, self.lmove, self.blmove, self.blpop]

    def push(self, session: Session) -> None:
        job = next(self.numbers)
        try:
            session.call("RPUSH", session.chance.choice(self.lists), job)
            self.pushed[job] = Outcome.DONE
        except Failed as failure:
            self.pushed[job] = failure.outcome
            raise

    def blpop(self, session: Session) -> None:
        try:
            if popped := session.call("BLPOP", *session.chance.sample(self.lists, 3), BLOCK_S):
                self.delivered.append(int(popped[1]))
        except Failed as failure:
            if failure.outcome is Outcome.UNKNOWN:
                self.unknown_pops.append(failure)
            raise

    def check(self, session: Session) -> None:
        found = Counter(self.elements(session) + self.delivered)
        if doubled := [job for job, count in found.items() if count > 1]:
            raise Violation(f"doubled jobs: {doubled}")
        if aborted := [job for job in found if self.pushed.get(job, Outcome.NOT_EXECUTED) is Outcome.NOT_EXECUTED]:
            raise Violation(f"jobs that were never pushed: {aborted}")
        lost = [job for job, outcome in self.pushed.items() if outcome is Outcome.DONE and job not in found]
        if len(lost) > len(self.unknown_pops):
            raise Violation(f"lost jobs: {lost}, with {len(self.unknown_pops)} pops of unknown outcome")

    def has_evidence(self) -> bool:
        return bool(self.delivered)


def has_input(client: Client, within_ms: int) -> bool:
    """A crowded round has more descriptors than `select` accepts."""
    poll = select.poll()
    poll.register(client.socket, select.POLLIN)
    return bool(poll.poll(within_ms))


class Sleepers(Workload):
    """A client waits without a time limit for new keys, and a transaction gives one of them an element."""

    clients = 2

    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.numbers = itertools.count()

    def operations(self) -> Sequence[Operation]:
        return [self.by_blpop, self.by_blmove]

    def by_blpop(self, session: Session) -> None:
        keys = self.names(next(self.numbers), session.chance.randint(1, 3))
        key = session.chance.choice(keys)
        self.wake(session, ["BLPOP", *keys, 0], key, [key.encode(), b"element"])

    def by_blmove(self, session: Session) -> None:
        source, target = self.names(next(self.numbers), 2)
        self.wake(session, ["BLMOVE", source, target, "LEFT", "LEFT", 0], source, b"element")

    def wake(self, session: Session, wait: Sequence[object], key: str, expected: object) -> None:
        sleeper, other = Session(session.nodes, session.chance), f"{self.prefix}:wakes"
        try:
            client = sleeper.connect()
            client.send(Client.encode(wait))
            time.sleep(session.chance.uniform(0, 0.01))
            session.multi([["RPUSH", key, "element"], ["INCR", other]])
            pushed_at = time.monotonic()
            # The client may look while this has the slot locked again.
            session.multi([["LLEN", key], ["INCR", other]])
            self.await_reply(session, client, wait, key, pushed_at)
            reply = client.read()
        except (OSError, Disconnected) as error:
            raise Failed(Outcome.UNKNOWN, error) from error
        finally:
            sleeper.close()
        if isinstance(reply, ReplyError):
            raise Failed(classify(str(reply)), reply)
        if reply != expected:
            raise Violation(f"{wait} answered {reply!r} after a push to {key}")

    def await_reply(self, session: Session, client: Client, wait: Sequence[object], key: str, pushed_at: float) -> None:
        """Silence alone is no `Violation`. It is one if the element is there, and the node keeps serving later clients."""
        node = next(node for node in session.nodes if node.port == client.socket.getpeername()[1])
        overtakers = 0
        while not has_input(client, 100):
            if not self.healed_at:
                continue
            waited_s = time.monotonic() - max(pushed_at, self.healed_at)
            assert waited_s < ANSWERED_WITHIN_S, f"{wait} has no reply after {waited_s:.0f} s"
            overtakers = overtakers + 1 if self.overtake(Session([node], session.chance), wait, key) else 0
            if overtakers >= OVERTAKERS and waited_s > GRACE_S and session.call("LLEN", key):
                if not has_input(client, 0):
                    raise Violation(f"asleep: {key} has an element, and {overtakers} later clients overtook {wait}")

    def overtake(self, session: Session, wait: Sequence[object], key: str) -> bool:
        """Whether the same wait is served for other keys of the same slots. A plain push ends it."""
        number, pusher = next(self.numbers), Session(session.nodes, session.chance)

        def twin(word: object) -> object:
            return f"{{{word}}}:{number}" if str(word).startswith(self.prefix) else word

        try:
            client = session.connect()
            client.send(Client.encode([*map(twin, wait)]))
            pusher.call("RPUSH", twin(key), "element")
            return not isinstance(client.read(), ReplyError)
        except (Failed, OSError, Disconnected):
            return False
        finally:
            session.close()
            pusher.close()

    def check(self, session: Session) -> None:
        """Each operation has judged itself."""
