"""One round for each fail point of membership changes, slot migrations and the conversion of a standalone server.

Each fails if its fail point is not reached. `test_atomicity.py` has the fail points of transactions.
"""

import signal
from collections import Counter
from random import Random

import pytest
from cases import SEED, seed_of, tables_of
from harness import ENGINES, Cluster, info, wait_until
from programs import run_program

pytestmark = [pytest.mark.required_in_ci, pytest.mark.heavy]

MEMBERS, SLOTS = tables_of("tests/faults/members"), tables_of("tests/faults/slots")
SLOT_POINTS = SLOTS.SOURCE_POINTS + SLOTS.TARGET_POINTS


def change_for(point):
    """Gives the fail points different changes, so that every change is played."""
    used, chance, changes = Counter(), Random(SEED), {}
    for name, allowed in sorted(MEMBERS.FAIL_POINTS.items(), key=lambda row: len(row[1])):
        changes[name] = min(chance.sample(list(allowed), len(allowed)), key=used.__getitem__)
        used[changes[name]] += 1
    return changes[point]


def play_members(fault, *options):
    run_program("tests/faults/members", "--faults", fault, "--seed", seed_of(fault), "--rounds", 1, *options)


@pytest.mark.parametrize("point", MEMBERS.FAIL_POINTS)
def test_membership_change(point):
    action = Random(seed_of(point)).choice(["kill", "stop"])
    play_members(f"{point}:{action}", "--changes", change_for(point), "--think-ms", 50)


@pytest.mark.parametrize("fault", ["kill_all", "partition", "power", "power_all"])
def test_fault_during_membership_change(fault):
    play_members(fault, "--think-ms", 50)


@pytest.mark.parametrize("point", SLOT_POINTS)
def test_migration(point):
    actions = list(SLOTS.ACTIONS)
    action = actions[(SEED + SLOT_POINTS.index(point)) % len(actions)]
    options = ("--points", point, "--actions", action, "--seed", seed_of(point), "--rounds", 1, "--think-ms", 50)
    run_program("tests/faults/slots", *options)


@pytest.mark.parametrize("point", ["conversion-prepared", "conversion-decided", "conversion-elected"])
def test_conversion(tmp_path, servers, point):
    engine = Random(seed_of(point)).choice(ENGINES)
    print(f"seed {seed_of(point)}: {engine}")
    cluster = Cluster(tmp_path, 1, 2, 1, {"enable-debug-command": "yes", "shards": 2}, engine)
    (node,) = cluster.nodes
    servers.append(node)
    del node.settings["cluster-enabled"]
    values = {f"key:{number}": b"%d" % number for number in range(100)}
    node.start().call("MSET", *(word for pair in values.items() for word in pair))

    node.call("DEBUG", "FAIL", point, "KILL")
    with pytest.raises(RuntimeError):
        cluster.cli("create", "--nodes", node.address)
    assert node.process.wait(60) == -signal.SIGKILL
    assert f"fail point {point}" in node.log_tail()

    with node.start().client() as client:
        is_node = info(client, "cluster")["cluster_enabled"] == "1"
    assert is_node == (point != "conversion-prepared")
    if not is_node:
        cluster.cli("create", "--nodes", node.address)
    cluster.wait_healthy()
    assert wait_until("the keys are read", lambda: node.call("MGET", *values)) == list(values.values())
