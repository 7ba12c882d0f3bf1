"""Transfers between indexed accounts. A search finds each once, with the constant sum, and agrees with a rebuilt index."""

from collections.abc import Sequence
from typing import Any

from harness import ReplyError, Violation

from .load import Operation, Workload
from .session import Session, classify

ACCOUNTS = 8
OPENING_BALANCE = 20


class Ledger(Workload):
    clients = 2

    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.accounts = self.names("account", ACCOUNTS)

    def create(self, session: Session, index: str) -> None:
        session.call("FT.CREATE", index, "PREFIX", 1, self.prefix, "SCHEMA", "n", "NUMERIC", allowed="Index already exists")

    def prepare(self, session: Session) -> None:
        self.create(session, self.prefix)
        for account in self.accounts:
            session.call("HSETNX", account, "n", OPENING_BALANCE)

    def operations(self) -> Sequence[Operation]:
        return [self.transfer, self.search]

    def transfer(self, session: Session) -> None:
        (payer, payee), amount = session.chance.sample(self.accounts, 2), session.chance.randint(1, 9)
        session.multi([["HINCRBY", payer, "n", -amount], ["HINCRBY", payee, "n", amount]])

    def search(self, session: Session, index: str = "") -> Any:
        [reply] = session.exchange([["FT.SEARCH", index or self.prefix, "@n:[-inf +inf]", "SORTBY", "n", "WITHSORTKEYS"]])
        if isinstance(reply, ReplyError):
            # A pause of the node counts towards the search's time.
            raise session.fail(classify("TRYAGAIN " if "Timeout limit" in str(reply) else str(reply)), reply)
        # Sort keys come from the index, and fields from the store.
        indexed, stored = [int(key[1:]) for key in reply[2::3]], [int(row[1]) for row in reply[3::3]]
        keys = sorted(key.decode() for key in reply[1::3])
        if (keys, indexed, sum(stored)) != (self.accounts, stored, ACCOUNTS * OPENING_BALANCE):
            raise Violation(f"a search found {reply}; each account began with {OPENING_BALANCE}")
        return reply

    def check(self, session: Session) -> None:
        rebuilt = f"{self.prefix}:rebuilt"
        self.create(session, rebuilt)
        for node in session.nodes:
            # With this policy, each node answers from its own replicas.
            own = Session([node], session.chance)
            try:
                if len(session.nodes) > 1:
                    own.call("CLIENT", "READ-POLICY", "follower")
                before, fresh, after = (self.search(own, index) for index in (self.prefix, rebuilt, self.prefix))
            finally:
                own.close()
            # A transfer with an unknown outcome may still take effect.
            if fresh not in (before, after):
                raise Violation(f"{node.address} finds {after}, and with a rebuilt index {fresh}")
