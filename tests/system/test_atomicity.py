"""Requests with keys on several shards are atomic and strictly serializable under faults.

KVORUM_ROUNDS is the number of rounds, and KVORUM_SEED the seed of the first. With KVORUM_ROUNDS the time in which a dead
driver's slots become free is asserted too, so that form needs a quiet machine. `-s` shows a line for each round.
"""

import os
import time

import pytest
from atomicity.load import Load
from atomicity.registers import PlainRegisters
from atomicity.rounds import Plan, Round, all_workloads, finish, plan
from atomicity.stage import SETTINGS, SHARDS, Stage, check_no_panic, wait_unlocked
from harness import ENGINES, Violation

IS_LONG = "KVORUM_ROUNDS" in os.environ
SEED = int(os.environ.get("KVORUM_SEED", 0))
PLANS = [plan(SEED + number) for number in range(int(os.environ.get("KVORUM_ROUNDS", 6)))]
ROUNDS_OF_A_CLUSTER = 20
FREE_WITHIN_S = 3.5
# For each defect, the faults that may reveal it.
PLANTED = {
    "sweep-past-lock": ("pause", "transfer"),
    "validate-ignores-locks": ("transfer", "pause"),
    "no-wake-after-unlock": ("transfer",),
    "first-run-counts": ("transfer",),
}
ROUNDS_TO_FIND = 30


def groups():
    for engine in ENGINES:
        plans = [it for it in PLANS if it.engine == engine]
        for at in range(0, len(plans), ROUNDS_OF_A_CLUSTER):
            yield pytest.param(plans[at : at + ROUNDS_OF_A_CLUSTER], id=f"{engine}-{plans[at].seed}")


@pytest.fixture
def stage(tmp_path, servers):
    def make(engine, planted=None):
        made = Stage(tmp_path, engine, planted)
        servers.extend(made.nodes)
        made.open()
        return made

    return make


@pytest.mark.parametrize("plans", list(groups()))
def test_transactions_survive_faults(stage, plans, summary):
    cluster, waits = stage(plans[0].engine), {}
    for planned in plans:
        print(f"to repeat: KVORUM_SEED={planned.seed} KVORUM_ROUNDS=1")
        played = Round(cluster, planned)
        print(played.play())
        if played.freed_after_s is not None:
            waits[planned.seed] = played.freed_after_s
    if waits:
        summary.append(f"atomicity: slots were free at most {max(waits.values()):.2f} s after {len(waits)} kills")
        assert not IS_LONG or max(waits.values()) <= FREE_WITHIN_S, f"seconds until slots were free, by seed: {waits}"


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


def test_split_commands_show_a_mixture(stage):
    nodes = stage("hash").nodes
    nodes[0].call("CONFIG", "SET", "multi-key-commands", "split")
    with pytest.raises(Violation, match="mixture"), Load(nodes, [PlainRegisters("split")], SEED) as load:
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            load.wait_for_successes(10)


@pytest.mark.slow
@pytest.mark.parametrize("defect", PLANTED)
def test_planted_defect_is_found(stage, defect):
    cluster, faults = stage("hash", defect), PLANTED[defect]
    with pytest.raises(Violation) as found:
        for number in range(ROUNDS_TO_FIND):
            Round(cluster, Plan(SEED + number, faults[number % len(faults)], "hash", "lease")).play()
    print(found.value)
