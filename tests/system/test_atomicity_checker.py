"""The checker of transactions finds each anomaly in made-up histories, and accepts what is allowed."""

from contextlib import closing
from random import Random

import pytest
from atomicity.bank import Bank
from atomicity.history import Append, Outcome, Read, Transaction, to_elle
from atomicity.load import Load
from atomicity.registers import PlainRegisters
from atomicity.rounds import FAULTS, plan
from atomicity.serial import check
from atomicity.session import Session, UnexpectedError, classify
from harness import Violation

X1, X2, Y1, Y2 = Append("x", 1), Append("x", 2), Append("y", 1), Append("y", 2)
UNKNOWN, REFUSED = Outcome.UNKNOWN, Outcome.NOT_EXECUTED


def did(*steps, at=0, outcome=Outcome.DONE):
    return Transaction(steps, at, at + 1, outcome)


def saw(key, *elements):
    return Read(key, elements)


ANOMALIES = {
    "write cycle": ("cycle of 2", [did(X1, Y1), did(X2, Y2)], {"x": (1, 2), "y": (2, 1)}),
    "circular reads": ("cycle of 2", [did(X1, saw("y", 1)), did(Y1, saw("x", 1))], {"x": (1,), "y": (1,)}),
    "write skew": ("cycle of 2", [did(saw("y"), X1), did(saw("x"), Y1)], {"x": (1,), "y": (1,)}),
    "lost update": ("cycle of 2", [did(saw("x"), X1), did(saw("x"), X2)], {"x": (1, 2)}),
    "fractured read": ("cycle of 2", [did(X1, Y1), did(saw("x", 1), saw("y"))], {"x": (1,), "y": (1,)}),
    "intermediate read": ("cycle of 2", [did(X1, X2), did(saw("x", 1))], {"x": (1, 2)}),
    "unrepeatable read": ("cycle of 2", [did(X1), did(saw("x"), saw("x", 1))], {"x": (1,)}),
    "long fork": (
        "cycle of 4",
        [did(X1), did(Y1), did(saw("x", 1), saw("y")), did(saw("x"), saw("y", 1))],
        {"x": (1,), "y": (1,)},
    ),
    "stale read": ("ended before", [did(X1), did(Y1, at=2), did(saw("x"), at=4)], {"x": (1,), "y": (1,)}),
    "writes against time": ("ended before", [did(X1), did(X2, at=2)], {"x": (2, 1)}),
    "unknown before its start": ("ended before", [did(saw("x", 1)), did(X1, at=2, outcome=UNKNOWN)], {"x": (1,)}),
    "aborted": ("aborted write", [did(X1, outcome=REFUSED)], {"x": (1,)}),
    "aborted and gone": ("dirty read", [did(X1, outcome=REFUSED), did(saw("x", 1))], {}),
    "other order": ("dirty read", [did(X1), did(X2), did(saw("x", 2, 1))], {"x": (1, 2)}),
    "doubled": ("doubled write", [did(X1, outcome=UNKNOWN)], {"x": (1, 1)}),
    "partial": ("partial write", [did(X1, Y1, outcome=UNKNOWN)], {"x": (1,)}),
    "lost": ("lost write", [did(X1)], {}),
    "invented": ("invented element", [], {"x": (1,)}),
    "own write missing": ("own write not seen", [did(X1, saw("x"))], {"x": (1,)}),
    "own write early": ("out of order", [did(saw("x", 1), X1)], {"x": (1,)}),
    "own writes swapped": ("out of order", [did(X1, X2)], {"x": (2, 1)}),
    "reply of another run": ("wrong length", [did(X1), did(Append("x", 2, 1))], {"x": (1, 2)}),
}
ALLOWED = {
    "nothing": ([], {}),
    "own writes": ([did(saw("x"), X1, saw("x", 1), X2, saw("x", 1, 2))], {"x": (1, 2)}),
    "overlap": ([did(X1), did(X2), did(saw("x"))], {"x": (2, 1)}),
    "unknown never": ([did(X1, Y1, outcome=UNKNOWN), did(saw("x"), at=2)], {}),
    "unknown late": ([did(X1, Y1, outcome=UNKNOWN), did(saw("x"), at=2)], {"x": (1,), "y": (1,)}),
    "refused": ([did(X1, Read("y"), outcome=REFUSED), did(X2)], {"x": (2,)}),
}


@pytest.mark.parametrize("name", ANOMALIES)
def test_anomaly_is_found(name):
    words, history, final = ANOMALIES[name]
    with pytest.raises(Violation, match=words):
        check(history, final)


@pytest.mark.parametrize("name", ALLOWED)
def test_correct_history_passes(name):
    check(*ALLOWED[name])


@pytest.mark.timeout(60)
def test_long_history_has_a_short_witness():
    count = 20_000
    history, final = [did(Append("x", number), at=2 * number) for number in range(count)], {"x": tuple(range(count))}
    check(history, final)
    with pytest.raises(Violation, match="cycle of 2 "):
        check([*history, did(saw("x"), at=2 * count)], final)


def test_export_for_elle():
    assert to_elle([did(X1, saw("y", 1, 2)), did(Read("x"), at=0.5, outcome=UNKNOWN)]).splitlines() == [
        "{:index 0 :time 0 :process 0 :type :invoke :f :txn :value [[:append 0 1] [:r 1 nil]]}",
        "{:index 1 :time 500000000 :process 1 :type :invoke :f :txn :value [[:r 0 nil]]}",
        "{:index 2 :time 1000000000 :process 0 :type :ok :f :txn :value [[:append 0 1] [:r 1 [1 2]]]}",
        "{:index 3 :time 1500000000 :process 1 :type :info :f :txn :value [[:r 0 nil]]}",
    ]


def test_errors_are_classified_strictly():
    assert classify("TRYAGAIN The slot is being migrated; the command was not executed") is REFUSED
    assert classify("ERR outcome unknown: the connection to the shard's leader was lost") is UNKNOWN
    for error in ("ERR executed in part: …", "CROSSSLOT …", "ERR the command was not executed: it failed with …"):
        with pytest.raises(UnexpectedError):
            classify(error)


@pytest.mark.parametrize("shards", [1, 4])
def test_missing_account_is_a_violation(server, shards):
    bank = Bank("bank")
    with closing(Session([server({"shards": shards})], Random(1))) as session:
        # One account exists, so that some transfers lack the payer and others only the payee.
        session.call("SET", bank.accounts[0], 1)
        for operation in [*bank.operations()] * 50:
            with pytest.raises(Violation):
                operation(session)


def test_load_without_successes_fails(server):
    with (
        Load([server(start=False)], [PlainRegisters("none")], 0) as load,
        pytest.raises(AssertionError, match="too few"),
    ):
        load.wait_for_successes(1, within_s=0.1)


def test_seeds_reach_every_combination():
    plans = map(plan, range(100 * len(FAULTS)))
    assert len({(it.fault, it.engine, it.policy) for it in plans}) == 9 * len(FAULTS)
