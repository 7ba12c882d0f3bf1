"""Transfers between accounts, which keep the sum and never overdraw."""

from collections.abc import Sequence

from harness import Violation

from .load import Operation, Workload
from .session import Session

ACCOUNTS = 8
OPENING_BALANCE = 20
NO_ACCOUNT = "ERR no such account"
# The payee depends on the payer's balance, so a run with other data needs other slots. A run that has not locked the payee may
# read a replica that does not have the account yet. The server must discard that run, with its error.
TRANSFER = f"""
local balance = tonumber(redis.call('GET', KEYS[1]))
if not balance then return redis.error_reply('{NO_ACCOUNT}') end
local amount = math.min(balance, tonumber(ARGV[1]))
local payee = ARGV[2 + balance % (#ARGV - 1)]
redis.call('DECRBY', KEYS[1], amount)
local before = redis.call('GET', payee)
if not before then return redis.error_reply('{NO_ACCOUNT}') end
return redis.call('SET', payee, before + amount)
"""


class Bank(Workload):
    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        self.accounts = self.names("account", ACCOUNTS)

    def prepare(self, session: Session) -> None:
        # A repeated request that arrives late must not undo a transfer.
        for account in self.accounts:
            session.call("SETNX", account, OPENING_BALANCE)

    def operations(self) -> Sequence[Operation]:
        return [self.by_watch, self.by_script, self.check]

    def by_watch(self, session: Session) -> None:
        payer, payee = keys = session.chance.sample(self.accounts, 2)
        balances = session.watch(keys, [["GET", key] for key in keys])
        if None in balances:
            raise Violation(f"missing account: {keys} have {balances}")
        has, gets = map(int, balances)
        amount = min(has, session.chance.randint(1, OPENING_BALANCE))
        session.multi([["SET", payer, has - amount], ["SET", payee, gets + amount]])

    def by_script(self, session: Session) -> None:
        payer, *payees = session.chance.sample(self.accounts, 4)
        amount = session.chance.randint(1, OPENING_BALANCE)
        if session.call("EVAL", TRANSFER, 1, payer, amount, *payees, allowed=NO_ACCOUNT) is None:
            raise Violation(f"missing account: a script did not find {payer} or one of {payees}")

    def check(self, session: Session) -> None:
        balances = session.call("MGET", *self.accounts)
        if None in balances or min(map(int, balances)) < 0 or sum(map(int, balances)) != ACCOUNTS * OPENING_BALANCE:
            raise Violation(f"wrong balances: {balances}; each of {self.accounts} began with {OPENING_BALANCE}")
