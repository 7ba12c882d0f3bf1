"""CI plays every kind of fault and every fail point."""

import re
import sys

from atomicity.rounds import FAULTS
from cases import tables_of
from harness import ROOT
from programs import run_program

FILES = ("test_fault_rounds.py", "test_fault_points.py", "test_atomicity.py")


def test_every_fault_and_fail_point_is_played(monkeypatch):
    monkeypatch.delenv("KVORUM_ROUNDS", raising=False)
    paths = [f"tests/system/{name}" for name in FILES]
    selection = "required_in_ci and not (slow or skip or skipif or xfail)"
    collected = run_program(sys.executable, "-m", "pytest", *paths, "--collect-only", "--quiet", "-m", selection)

    def played(*functions):
        """The id of a case is the fault or fail point that it is given."""
        return {name for function in functions for name in re.findall(rf"::{function}\[(.+)\]$", collected, re.M)}

    source = (ROOT / "src/fail_point.rs").read_text()
    points = set(re.findall(r'"([a-z]+(?:-[a-z]+)*)"', source))
    variants = re.findall(r"^    [A-Z]\w+\b.*,$", source.split("enum FailPoint")[1].split("\n}")[0], re.M)
    assert len(points) == len(variants) > 0, "the names of the fail points cannot be read"

    transactions = played("test_transactions_survive")
    assert not set(tables_of("tests/faults/run").KINDS) - played("test_round")
    during_changes = {name for name in tables_of("tests/faults/members").FAULTS if ":" not in name}
    assert not during_changes - played("test_round", "test_fault_during_membership_change")
    assert not set(FAULTS) - transactions
    assert not points - transactions - played("test_membership_change", "test_migration", "test_conversion")
