"""The system tests that are programs of their own. Each entry of the list runs as one test."""

import ast

import pytest
from harness import ENGINES, ROOT
from programs import run_program

# Units of Redis's suite that depend on how the engines on disk store values. `make redis-tests ENGINE=all` runs all.
STORED_UNITS = "unit/keyspace unit/scan unit/expire unit/bitops unit/dump unit/type/incr unit/type/stream-cgroups".split()
# Both engines store the same rows, so each of the longer units runs on one of them.
LSM_UNITS = "unit/multi unit/type/list unit/type/zset unit/type/stream".split()
BTREE_UNITS = "unit/sort unit/type/string unit/type/hash unit/type/set".split()
# Units that involve more of a cluster than one key's leader: commands about all keys or the server, several keys,
# expiry, blocked clients. The others send thousands of commands to the same handlers; `make cluster-tests` runs all.
PROXIED_UNITS = (
    "unit/keyspace unit/scan unit/info-command unit/expire unit/slowlog unit/introspection unit/introspection-2 "
    "unit/pause unit/multi unit/type/list unit/type/stream-cgroups unit/dump"
).split()
REDIRECTED_UNITS = ["unit/keyspace", "unit/scan", "unit/multi"]


def entry(command, quiet=False):
    """A test that is named after its command line, with no spaces, so that `-k` can select it."""
    name = "-".join(word.lstrip("-") for word in command.removeprefix("tests/").split() if word != "--only")
    return pytest.param(command.split(), id=name, marks=[pytest.mark.quiet] if quiet else [])


def statements(program):
    return ast.parse((ROOT / program).read_text()).body


def elements(program, variable):
    """The strings or function names in a program's constant."""
    assignments = (it for it in statements(program) if isinstance(it, ast.Assign))
    (value,) = (it.value for it in assignments if ast.unparse(it.targets[0]) == variable)
    return [it.id if isinstance(it, ast.Name) else ast.literal_eval(it) for it in value.elts]


def each_check(program, *variables, quiet=()):
    """An entry for each check that these constants list, or else for each function with the decorator `check`."""
    names = [name for variable in variables for name in elements(program, variable)] or [
        it.name
        for it in statements(program)
        if isinstance(it, ast.FunctionDef) and any(ast.unparse(mark).startswith("check(") for mark in it.decorator_list)
    ]
    assert names and set(quiet) <= set(names), program
    return [entry(f"{program} --only {name}", name in quiet) for name in names]


def each_unit(options, units):
    timed = elements("redis-tests/run", "TIMED_UNITS")
    return [entry(f"redis-tests/run {options} {unit}", unit in timed) for unit in units]


PROGRAMS = [
    *each_unit("--engine hash", elements("redis-tests/run", "UNITS")),
    *each_unit("--engine lsm", STORED_UNITS + LSM_UNITS),
    *each_unit("--engine btree", STORED_UNITS + BTREE_UNITS),
    *each_unit("--cluster proxy", PROXIED_UNITS),
    *each_unit("--cluster redirect", REDIRECTED_UNITS),
    entry("redis-tests/acl"),
    entry("tests/acl/run"),
    entry("tests/bus/strangers"),
    entry("tests/clients/run", quiet=True),
    entry("tests/cluster/all_keys"),
    entry("tests/cluster/balance"),
    *each_check("tests/cluster/from_standalone"),
    entry("tests/cluster/log_length"),
    *each_check("tests/cluster/loss_of_power", "CHECKS"),
    *each_check("tests/cluster/membership"),
    *each_check("tests/cluster/migration", "CHECKS"),
    entry("tests/cluster/outsiders"),
    *each_check("tests/cluster/resharding"),
    # The first engine gets all checks, and the others only those that depend on the engine.
    entry("tests/cluster/run --routing proxy --without long_values_cost_no_leader"),
    entry("tests/cluster/run --routing redirect"),
    entry("tests/cluster/run --only long_values_cost_no_leader", quiet=True),
    *each_check("tests/cluster/slots"),
    entry("tests/cluster/upgrade"),
    entry("tests/connections/divided"),
    entry("tests/connections/endings"),
    entry("tests/connections/replies"),
    entry("tests/connections/tls"),
    entry("tests/connections/turns"),
    *(entry(f"tests/crash/disk_full --engine {engine}") for engine in ENGINES),
    entry("tests/crash/lost_log"),
    *(entry(f"tests/crash/run --rounds 3 --variant {name}") for name in elements("tests/crash/run", "VARIANTS")),
    entry("tests/crash/run --rounds 2 --shards 4 --engine hash"),
    entry("tests/eviction/run"),
    entry("tests/import/export"),
    entry("tests/import/run"),
    entry("tests/keyspaces/databases_that_differ"),
    entry("tests/keyspaces/lists_that_change"),
    entry("tests/notifications/run"),
    entry("tests/operations/away"),
    entry("tests/operations/descriptors"),
    entry("tests/operations/monitoring"),
    entry("tests/operations/process"),
    entry("tests/operations/slow_read", quiet=True),
    entry("tests/power/hand_overs"),
    entry("tests/power/losses"),
    entry("tests/pubsub/run"),
    entry("tests/rdb/corrupt"),
    entry("tests/rdb/run --cluster"),
    *each_check("tests/recovery/rebuild", "CHECKS", "OTHER_CHECKS"),
    entry("tests/robustness/random_commands"),
    *each_check("tests/robustness/run", "TESTS"),
    entry("tests/scripts/language"),
    entry("tests/scripts/replicas --only alone"),
    entry("tests/scripts/replicas --only in_a_cluster"),
    entry("tests/shards/run"),
    entry("tests/transactions/across_engines"),
    entry("tests/transactions/run"),
]


@pytest.mark.heavy
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("command", PROGRAMS)
def test_program(command):
    run_program(*command)


@pytest.mark.heavy
@pytest.mark.usefixtures("debug_build")
def test_commands_that_panic():
    run_program("tests/crash/panics")
