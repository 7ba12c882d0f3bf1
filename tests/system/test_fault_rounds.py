"""One round of `tests/faults/run` for each kind of fault, and the tests of clocks and failover.

A round draws its engine, read policy and thread count from its seed. KVORUM_SEED, or else a hash of the source, is added to every seed.
"""

import pytest
from cases import FIXED_SEED, SEED, WIDE, seed_of, tables_of
from programs import run_program

pytestmark = pytest.mark.required_in_ci

RUN = "tests/faults/run"
# These replace a leader that keeps running, so they test the lease.
AGAINST_THE_LEASE = ("isolate", "one_way")


def play(case, fault, *options):
    seed = seed_of(f"{case} {fault}", FIXED_SEED if "--planted" in options else SEED)
    run_program(RUN, "--faults", fault, "--seed", seed, "--rounds", 1, "--think-ms", 25, *options)


def play_with_lease(fault, *options):
    play("lease", fault, "--policies", "lease", *options)


# These fill the cluster as fast as it can write. Without enough CPU, the writes that probe for outages time out meanwhile.
FILLING = dict.fromkeys(("near_memory", "near_disk"), pytest.mark.quiet)
MARKS = FILLING | {"kill": ()}


@pytest.mark.parametrize("fault", [pytest.param(it, marks=MARKS.get(it, pytest.mark.heavy)) for it in tables_of(RUN).KINDS])
def test_round(fault):
    play("round", fault)


@pytest.mark.heavy
@pytest.mark.parametrize("fault", AGAINST_THE_LEASE)
def test_round_with_lease(fault):
    play_with_lease(fault)


@pytest.mark.quiet
@pytest.mark.parametrize("fault", ["kill", "isolate"])
def test_round_on_six_nodes(fault):
    play("wide", fault, *WIDE)


@pytest.mark.heavy
@pytest.mark.usefixtures("debug_build")
def test_ordinary_round_finds_reads_without_lease():
    """With `--planted`, the program succeeds only if the round fails with lost or wrong data."""
    play_with_lease("isolate", "--planted", "read")


@pytest.mark.heavy
@pytest.mark.usefixtures("debug_build")
def test_ordinary_round_finds_reads_without_confirmation():
    play("lease", "isolate", "--planted", "unconfirmed")


@pytest.mark.heavy
@pytest.mark.usefixtures("debug_build")
def test_ordinary_round_finds_early_acknowledgements():
    play_with_lease("isolate", "--planted", "acknowledge")


# A node gives a write up after 5 s, so it can resend one only if it has the CPU to rejoin its cluster sooner.
RESEND = pytest.param("outage", "resend", marks=pytest.mark.quiet)


@pytest.mark.heavy
@pytest.mark.parametrize(("fault", "bug"), [("stall", "repeat"), ("long_stall", "no-fence"), RESEND])
@pytest.mark.usefixtures("debug_build")
def test_stalls_find_repeated_and_late_writes(fault, bug):
    """The search ends with the first round that finds the bug. In one round, an election may hide it."""
    play_with_lease(fault, "--planted", bug, "--rounds", 8)


@pytest.mark.heavy
def test_round_during_an_upgrade():
    play("upgrade", "stall", "--upgrade-from", 8)


@pytest.mark.heavy
@pytest.mark.parametrize("where", ["server", "cluster"])
def test_clock_jumps(where):
    run_program("tests/faults/clocks", "--where", where)


def test_killed_leader_loses_no_write():
    run_program("tests/faults/failover", "kill", "--rounds", 3, "--no-limits")


@pytest.mark.heavy
def test_paused_leader_serves_no_stale_read():
    run_program("tests/faults/failover", "pause", "--rounds", 5)
