"""Requests with keys on several shards are atomic and strictly serializable under faults.

Each fault has one round, and KVORUM_SEED is added to its seed. KVORUM_ROUNDS adds the long form: so many rounds with
consecutive seeds, of which a third run on six nodes. Every tenth is played again with a crowd. The long form also
asserts how soon a dead driver's slots are free, and how long bystanders wait, so it needs a quiet machine.
`-s` shows a line for each round.
"""

import os
import time
from dataclasses import replace

import pytest
from atomicity.appends import Appends, Skews
from atomicity.bank import Bank
from atomicity.crowd import CrowdedRound, has_enough_descriptors
from atomicity.load import Load
from atomicity.queues import Sleepers
from atomicity.registers import PlainRegisters, Registers, SlowRenewals
from atomicity.rounds import FAULTS, Plan, Round, all_workloads, finish, plan
from atomicity.stage import SETTINGS, SHARDS, Stage, check_no_panic, wait_unlocked
from cases import FIXED_SEED, SEED, WIDE_DELAY_MS, WIDE_NODES, seed_of
from harness import ENGINES, Violation

pytestmark = [pytest.mark.required_in_ci, pytest.mark.heavy]

LONG_PLANS = [plan(SEED + number) for number in range(int(os.environ.get("KVORUM_ROUNDS", 0)))]
ROUNDS_OF_A_CLUSTER = 20
FREE_WITHIN_S = 3.5
BYSTANDER_EXCESS_S = 1.0
# For each defect, the faults and the workloads that may reveal it.
PLANTED = {
    "sweep-past-lock": (("transfer",), (SlowRenewals,)),
    "validate-ignores-locks": (("transfer", "pause"), (Registers, Bank, Appends)),
    "no-wake-after-unlock": (("transfer",), (Sleepers,)),
    "first-run-counts": (("transfer",), (Bank, Appends)),
    "guard-without-watches": (("transfer",), (Skews,)),
}
ROUNDS_TO_FIND = 100
RARELY_HIT = {
    # This bug needs slow scripts. `sweeps_stop_at_a_lock` in src/shard/locks/tests.rs plants it in `make test`.
    "sweep-past-lock": [pytest.mark.slow],
    # This one needs a narrow race, which a slow server seldom has. test_cross_shard_transactions.py forces it with a fail point.
    "guard-without-watches": [pytest.mark.slow],
}


def long_groups():
    for is_wide in (False, True):
        for engine in ENGINES:
            plans = [it for it in LONG_PLANS if it.engine == engine and (it.seed % 3 == 2) == is_wide]
            for at in range(0, len(plans), ROUNDS_OF_A_CLUSTER):
                name = f"{engine}-{plans[at].seed}{'-six_nodes' * is_wide}"
                yield pytest.param(plans[at : at + ROUNDS_OF_A_CLUSTER], is_wide, id=name)


@pytest.fixture
def stage(tmp_path, servers, request):
    def make(engine, planted=None, is_wide=False):
        made = Stage(tmp_path, engine, planted, *((WIDE_NODES, WIDE_DELAY_MS) if is_wide else ()))
        servers.extend(made.nodes)
        if made.network:
            request.addfinalizer(made.network.close)
        made.open()
        return made

    return make


def play(stage, fault, is_wide):
    planned = replace(plan(seed_of(f"transactions {fault} {is_wide}")), fault=fault)
    print(planned)
    print(Round(stage(planned.engine, is_wide=is_wide), planned).play())


@pytest.mark.parametrize("fault", FAULTS)
def test_transactions_survive(stage, fault):
    play(stage, fault, is_wide=False)


@pytest.mark.quiet
@pytest.mark.parametrize("fault", ["driver-first-committed"])
def test_transactions_survive_on_six_nodes(stage, fault):
    play(stage, fault, is_wide=True)


def play_crowded(stage, planned):
    if not has_enough_descriptors():
        pytest.skip("needs more file descriptors")
    print(planned)
    played = CrowdedRound(stage(planned.engine), planned)
    print(played.play())
    return played


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_a_crowd_survives(stage, fault):
    play_crowded(stage, replace(plan(seed_of(f"crowd {fault}")), fault=fault))


if LONG_PLANS:

    @pytest.mark.parametrize("planned", LONG_PLANS[::10], ids=lambda it: f"{it.seed}-{it.fault}")
    def test_bystanders_of_a_crowd_wait_only_for_a_leader(stage, planned):
        assert play_crowded(stage, planned).excess_s <= BYSTANDER_EXCESS_S

    @pytest.mark.parametrize(("plans", "is_wide"), list(long_groups()))
    def test_transactions_survive_many_faults(stage, plans, is_wide, summary):
        cluster, waits = stage(plans[0].engine, is_wide=is_wide), {}
        for planned in plans:
            print(f"to repeat: KVORUM_SEED={planned.seed} KVORUM_ROUNDS=1 and -k many_faults")
            played = Round(cluster, planned)
            print(played.play())
            if played.freed_after_s is not None:
                waits[planned.seed] = played.freed_after_s
        if waits:
            summary.append(f"atomicity: slots were free at most {max(waits.values()):.2f} s after {len(waits)} kills")
            assert max(waits.values()) <= FREE_WITHIN_S, f"seconds until slots were free, by seed: {waits}"


def test_standalone_transactions_survive_a_crash(server, tmp_path):
    node = server({**SETTINGS, "shards": SHARDS, "appendfsync": "always"}, ENGINES[SEED % len(ENGINES)])
    with Load([node], all_workloads(SEED), SEED) as load:
        load.wait_for_successes(5)
        node.kill()
        node.start()
        load.note_healed()
        load.wait_for_successes(5)
    finish(load, tmp_path)
    wait_unlocked([node])
    check_no_panic([node])


def test_unordered_pipelines_show_a_cycle(stage):
    nodes = stage("hash").nodes
    nodes[0].call("CONFIG", "SET", "ordered-pipelines", "no")
    with pytest.raises(Violation, match="sent on its connection before"):
        for number in range(ROUNDS_TO_FIND):
            with Load(nodes, [Appends(f"round-{number}")], FIXED_SEED + number) as load:
                load.wait_for_successes(20)
            load.finish()


def test_split_commands_show_a_mixture(stage):
    nodes = stage("hash").nodes
    nodes[0].call("CONFIG", "SET", "multi-key-commands", "split")
    with pytest.raises(Violation, match="mixture"), Load(nodes, [PlainRegisters("split")], FIXED_SEED) as load:
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            load.wait_for_successes(10)


@pytest.mark.parametrize("defect", [pytest.param(it, marks=RARELY_HIT.get(it, [])) for it in PLANTED])
@pytest.mark.usefixtures("debug_build")
def test_planted_defect_is_found(stage, defect):
    cluster, (faults, kinds) = stage("hash", defect), PLANTED[defect]
    with pytest.raises(Violation) as found:
        for number in range(ROUNDS_TO_FIND):
            played = Round(cluster, Plan(FIXED_SEED + number, faults[number % len(faults)], "hash", "lease"))
            workloads = [kind(f"round-{number}-{index}") for index, kind in enumerate(kinds)]
            played.load = Load(cluster.nodes, workloads, FIXED_SEED + number)
            print(played.play())
    print(found.value)


def test_keys_outlive_the_script_that_renews_them(stage):
    cluster = stage("hash")
    played = Round(cluster, Plan(FIXED_SEED, "transfer", "hash", "lease"))
    played.load = Load(cluster.nodes, [SlowRenewals("renewed")], FIXED_SEED)
    print(played.play())
