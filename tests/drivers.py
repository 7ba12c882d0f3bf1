"""The drivers: system tests that are programs of their own. `test_drivers.py` runs each as one pytest test."""

import os
import re
import resource
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from typing import NamedTuple

import pytest
from harness import CANNOT_RUN, ROOT, start_process

# Units of Redis's suite that depend on how the engines on disk store values. `make redis-tests ENGINE=all` runs all.
STORED_UNITS = (
    "unit/keyspace unit/scan unit/expire unit/multi unit/sort unit/bitops unit/dump unit/type/string unit/type/incr "
    "unit/type/hash unit/type/list unit/type/set unit/type/zset unit/type/stream unit/type/stream-cgroups"
)
# Units that involve more of a cluster than one key's leader: commands about all keys or the server, several keys,
# expiry, blocked clients. The others send thousands of commands to the same handlers; `make cluster-tests` runs all.
PROXIED_UNITS = (
    "unit/keyspace unit/scan unit/info-command unit/expire unit/slowlog unit/introspection unit/introspection-2 "
    "unit/pause unit/multi unit/type/list unit/type/stream-cgroups unit/dump"
)
REDIRECTED_UNITS = "unit/keyspace unit/scan unit/multi"

# Names and commands by marker, in the order in which they run. No name contains another, so `-k NAME` selects one.
LANES = {
    # These keep every core busy and expect no election, so nothing runs beside them.
    "exclusive": {
        "cluster/run-long_values": "tests/cluster/run --only long_values_cost_no_leader",
        "operations/slow_read": "tests/operations/slow_read",
    },
    # The two lanes run side by side: most tests of clusters wait more than they compute.
    "lane_1": {
        "redis-tests/run-hash": "redis-tests/run",
        "redis-tests/run-disk": f"redis-tests/run --engine disk {STORED_UNITS}",
        # Seeded, like all quick property tests. `make differential` alone draws a new seed.
        "differential": "make differential COMMANDS=200000 ARGS=--seed=804910919119",
        "clients/run": "tests/clients/run",
        "clients/programs": "tests/clients/programs",
        "scripts/language": "tests/scripts/language",
        "crash/run-one_shard": "tests/crash/run --rounds 3",
        "crash/disk_full": "tests/crash/disk_full",
        "crash/lost_log": "tests/crash/lost_log",
        "crash/panics": "tests/crash/panics",
        "power/losses": "tests/power/losses",
        "power/hand_overs": "tests/power/hand_overs",
        "crash/run-four_shards": "tests/crash/run --rounds 2 --shards 4 --engine hash",
        "acl/run": "tests/acl/run",
        "redis-tests/acl": "redis-tests/acl",
        "shards/run": "tests/shards/run",
        "keyspaces/databases_that_differ": "tests/keyspaces/databases_that_differ",
        "keyspaces/lists_that_change": "tests/keyspaces/lists_that_change",
        "rdb/run": "tests/rdb/run --cluster",
        "import/run": "tests/import/run",
        "import/export": "tests/import/export",
        "rdb/corrupt": "tests/rdb/corrupt",
        "eviction/run": "tests/eviction/run",
        "robustness/run": "tests/robustness/run",
        "robustness/random_commands": "tests/robustness/random_commands",
        "notifications/run": "tests/notifications/run",
        "operations/descriptors": "tests/operations/descriptors",
        "operations/process": "tests/operations/process",
        "operations/monitoring": "tests/operations/monitoring",
        "operations/away": "tests/operations/away",
        "connections/replies": "tests/connections/replies",
        "connections/endings": "tests/connections/endings",
        "connections/tls": "tests/connections/tls",
        "connections/turns": "tests/connections/turns",
        "connections/divided": "tests/connections/divided",
    },
    "lane_2": {
        "redis-tests/run-proxy": f"redis-tests/run --cluster proxy {PROXIED_UNITS}",
        "redis-tests/run-redirect": f"redis-tests/run --cluster redirect {REDIRECTED_UNITS}",
        "transactions/run": "tests/transactions/run",
        "scripts/replicas": "tests/scripts/replicas",
        "transactions/across_engines": "tests/transactions/across_engines",
        "pubsub/run": "tests/pubsub/run",
        "cluster/run-main": "tests/cluster/run --without long_values_cost_no_leader",
        "cluster/balance": "tests/cluster/balance",
        "cluster/all_keys": "tests/cluster/all_keys",
        "cluster/outsiders": "tests/cluster/outsiders",
        "cluster/upgrade": "tests/cluster/upgrade",
        "recovery/rebuild": "tests/recovery/rebuild",
        "cluster/loss_of_power": "tests/cluster/loss_of_power",
        "cluster/log_length": "tests/cluster/log_length",
        "bus/strangers": "tests/bus/strangers",
        "cluster/from_standalone": "tests/cluster/from_standalone",
        "cluster/slots": "tests/cluster/slots",
        "cluster/membership": "tests/cluster/membership",
        "cluster/resharding": "tests/cluster/resharding",
        "cluster/migration": "tests/cluster/migration",
        "faults/members": "tests/faults/members --rounds 8",
        "faults/slots": "tests/faults/slots --rounds 6",
        "faults/run": "tests/faults/run --rounds 16",
        "faults/clocks": "tests/faults/clocks",
        "faults-planted": "make faults-planted",
        "faults/failover-kill": "tests/faults/failover kill --rounds 3 --no-limits",
        "faults/failover-pause": "tests/faults/failover pause --rounds 5",
    },
}
# The tests that are not drivers run in lane 1, after this driver.
OTHER_TESTS_FOLLOW = "redis-tests/run-disk"

# Executables that are not a command above, and what runs them.
RUN_ELSEWHERE = {
    "tests/differential/run": "`make differential`, which builds its client first",
    "tests/system/corpus.py": "a developer, to write the replay corpus of a release",
}

LIMIT_S = 1800
# How long a driver may take to clean up after each signal.
GRACE_S = 10
# A make that a driver starts must not inherit the job server, which is closed by then, or the ARGS meant for pytest.
NOT_INHERITED = ("MAKEFLAGS", "MFLAGS", "ARGS", "KVORUM_PROGRESS_FD", "KVORUM_STOP_FILE")
SKIP_LINE = re.compile(r"^ *SKIPPED\b *(.*)", re.MULTILINE)
CLOSING_LINE = re.compile(r"^(?:[a-z-]+: \d+ passed, \d+ failed|NOTE:).*", re.MULTILINE)


class Driver(NamedTuple):
    lane: str
    name: str
    command: list[str]

    def run(self, note, limit_s=LIMIT_S):
        """Runs the driver, and fails or skips the current test as it did. `note` receives the lines for the summary."""
        begun, cpu_before = time.monotonic(), cpu_of_children_s()
        status, output = run_in_group(self.command, limit_s)
        note(f"{time.monotonic() - begun:6.0f} s, CPU {cpu_of_children_s() - cpu_before:4.0f} s  {self.name}")
        for line in CLOSING_LINE.findall(output):
            note(line)

        if status not in (0, CANNOT_RUN):
            ending = f"was killed after {limit_s} s" if status is None else f"exited with status {status}"
            pytest.fail(f"`{' '.join(self.command)}` {ending}", pytrace=False)
        reasons = SKIP_LINE.findall(output)
        if reasons or status == CANNOT_RUN:
            extent = "did not run" if status == CANNOT_RUN else "skipped some checks"
            pytest.skip(f"{self.name} {extent}: {'; '.join(reasons) or 'no reason given'}")


DRIVERS = [Driver(lane, name, line.split()) for lane, lines in LANES.items() for name, line in lines.items()]


def cpu_of_children_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_in_group(command, limit_s):
    """Runs a command in its own process group and prints its output. Returns its status, or None at the limit, and
    the output."""
    environment = {name: value for name, value in os.environ.items() if name not in NOT_INHERITED}
    # Otherwise a driver that is killed loses the lines that say where it was.
    environment["PYTHONUNBUFFERED"] = "1"
    # A file, because a pipe would stay open for as long as any process that the driver left behind.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        process = start_process(command, cwd=ROOT, env=environment, start_new_session=True, **streams)
        try:
            status = process.wait(limit_s)
        except subprocess.TimeoutExpired:
            status = None
        except KeyboardInterrupt:
            # Ctrl-C does not reach another process group.
            signal_group(process, signal.SIGINT)
            raise
        finally:
            # SIGTERM first: on it, the harness kills the children that have groups of their own.
            signal_group(process, signal.SIGTERM)
            signal_group(process, signal.SIGKILL)
        log.seek(0)
        output = log.read()
    print(output, end="")
    return status, output


def signal_group(process, number):
    with suppress(ProcessLookupError, subprocess.TimeoutExpired):
        os.killpg(process.pid, number)
        process.wait(GRACE_S)
