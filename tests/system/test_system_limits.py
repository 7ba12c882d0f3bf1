"""Limits are found where systems put them: in disk quotas, in a parent's cgroup, and in `maxclients`."""

import contextlib
import errno
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from clusters import codes, leader_first, wait_for_problem
from harness import info, wait_until
from test_full_disk import answer, assert_holds, wait_writable, write
from test_large_collections import seeing_limit

SETTINGS = {"lsm-write-buffer-bytes": "2mb", "enable-debug-command": "yes"}


class Quota:
    def __init__(self, directory):
        self.rule, library = directory / "quota", directory / "quota.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("quota.c")], check=True, timeout=120)
        self.prefix = ["env", f"LD_PRELOAD={library}", f"QUOTA={self.rule}"]

    def impose(self, pattern, step=1, code=errno.EDQUOT):
        self.rule.write_text(f"{code} {step} {pattern}")

    def lift(self):
        self.rule.unlink()


@pytest.fixture
def quota(tmp_path):
    return Quota(tmp_path)


def start(node, quota):
    node.prefix = quota.prefix
    return node.start()


@pytest.mark.parametrize(
    ("engine", "pattern", "step"), [("lsm", "*/lsm/*", 1), ("lsm", "*/lsm/MANIFEST*", 1), ("btree", "*/btree/*", 1_000_000)]
)
def test_an_engine_resumes_when_its_quota_is_raised(server, quota, engine, pattern, step):
    node = start(server(SETTINGS, engine=engine, start=False), quota)
    values = write(node, range(40))
    quota.impose(pattern, step)
    values |= write(node, range(40, 4000))
    wait_for_problem(node, "disk-full")
    assert "MISCONF" in answer(node, "SET", "probe", 1)
    assert_holds(node, values)
    quota.lift()
    wait_writable(node)
    values |= write(node, range(4000, 4100))
    assert "key:4099" in values
    node.call("DEBUG", "RELOAD")
    node.kill()
    assert_holds(node.start(), values)


@pytest.mark.parametrize("engine", ["lsm", "btree"])
def test_a_server_stops_at_its_quota_and_loses_nothing(server, quota, engine):
    node = start(server(SETTINGS, engine=engine, start=False), quota)
    quota.impose(f"*/{engine}/*")
    values = write(node, range(4000))
    wait_for_problem(node, "disk-full")
    node.process.terminate()
    assert node.process.wait(120) >= 0
    quota.lift()
    assert_holds(node.start(), values)


@pytest.mark.heavy
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT], ids=errno.errorcode.get)
@pytest.mark.parametrize("engine", ["lsm", "btree"])
def test_a_copy_that_met_a_full_disk_is_installed_when_there_is_room(cluster, quota, engine, code):
    leader, other, rebuilt = leader_first(cluster(settings=SETTINGS | {"default-engine": engine}))
    rebuilt.stop()
    values = write(leader, range(300))
    for node in (leader, other):
        node.call("DEBUG", "RELOAD")
    shutil.rmtree(rebuilt.directory / "shard-1")
    # The engine can be created, but cannot take the rows.
    quota.impose(f"*/{engine}/*", 1 << 16, code)
    start(rebuilt, quota)
    wait_until("the copy fails", lambda: re.search("(?i)no space|storage space|quota exceeded", rebuilt.log_tail()))
    quota.lift()
    wait_until("the replica is back", lambda: not codes(leader), 120)
    with rebuilt.client() as client:
        client.call("CLIENT", "READ-POLICY", "stale")
        assert [key for key, value in values.items() if client.call("GET", key) != value] == []


def test_a_maxmemory_above_the_memory_limit_is_named(server, tmp_path):
    for maxmemory, is_named in [("200mb", False), ("1gb", True)]:
        node = server({"maxmemory": maxmemory}, start=False)
        node.prefix = seeing_limit(tmp_path / maxmemory, 256)
        assert ("is above the container's memory limit" in node.start().log_tail()) == is_named


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.heavy)])
def test_a_node_that_refuses_new_clients_is_not_healthy(server, cluster, count):
    nodes = cluster(settings={"maxclients": 20}).nodes if count > 1 else [server({"maxclients": 20})]
    full, asked = nodes[0], nodes[-1]
    with contextlib.ExitStack() as stack:
        # A closed connection that still counts would cost one of these its place, and then leave that place free.
        first = stack.enter_context(full.client())
        wait_until("earlier connections are gone", lambda: info(first, "clients")["connected_clients"] == "1")
        for _ in range(20):
            stack.enter_context(full.client())
        wait_for_problem(asked, "clients-refused", "maxclients")
    wait_until("clients are admitted", lambda: "clients-refused" not in codes(asked))
