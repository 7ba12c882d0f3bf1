"""CI's make targets together run every case that is not marked `slow`, and the quick suite needs no tool that it does not install."""

import re
import shlex
import shutil
import sys

import peers
import pytest
from cases import source_seed
from harness import ROOT
from programs import run_program

ESSENTIALS = {
    "test_build.py::test_rust_tests_pass[kvorum]",
    "test_build.py::test_rust_tests_pass[integration]",
    "system/test_fault_rounds.py::test_round[kill]",
    "system/test_failover.py::test_blocked_clients_wait_through_a_split_a_merge_and_a_failover",
    "system/test_first_split.py::test_a_flush_that_meets_the_first_split_becomes_a_transaction",
    *(f"system/test_backup_restore.py::test_everything_comes_along_into_a_server[{it}]" for it in ("hash", "lsm", "btree")),
}


def collected(*arguments):
    output = run_program(sys.executable, "-m", "pytest", "--collect-only", "--quiet", *arguments)
    return {line for line in output.splitlines() if "::" in line}


@pytest.mark.heavy
def test_ci_runs_every_case_but_the_slow_ones():
    suites = []
    for target in re.findall(r"(?m)^(?:\S+ )?make (test\S*)", (ROOT / ".ci/run").read_text()):
        (arguments,) = re.findall(r"pytest --numprocesses \d+ (.*)", run_program("make", "--dry-run", target))
        suites.append(collected(*shlex.split(arguments)))
    quick, rest = suites
    assert quick | rest == collected("tests", "-m", "not slow")
    assert quick & rest == {"test_build.py::test_rust_tests_compile"}
    assert ESSENTIALS - quick == set()
    assert "test_build.py::test_lint_with_the_compiler" in rest


@pytest.mark.peer
def test_the_bare_path_has_only_what_make_test_installs():
    script = 'for name; do if command -v "$name" >/dev/null; then echo "$name"; fi; done'
    tools = ["sed", "cc", "cargo", "python3", "redis-cli"]
    assert shutil.which("tclsh")
    found = run_program("scripts/with-bare-path", "sh", "-c", script, "sh", *tools, "tclsh", "redis-server", "promtool")
    assert found.split() == tools


@pytest.mark.parametrize(("banner", "is_redis"), [("Redis server v=7.0.15", True), ("Valkey server v=9.1.0", False)])
def test_a_redis_server_on_the_path_is_asked_what_it_is(tmp_path, monkeypatch, banner, is_redis):
    (installed := tmp_path / "redis-server").write_text(f"#!/bin/sh\necho {banner}\n")
    installed.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("KVORUM_SUITE", "")
    monkeypatch.setattr(peers, "program", lambda pinned: pinned)
    assert peers.installed_redis() == (installed if is_redis else "redis8")


def test_a_quick_case_cannot_start_a_peer(server, monkeypatch):
    monkeypatch.setenv("KVORUM_SUITE", "quick")
    for kind in ("redis", "redis8"):
        with pytest.raises(AssertionError, match="mark it `peer`"):
            server(kind=kind)


def test_the_seed_follows_the_source_and_not_its_place(tmp_path):
    for checkout, text in (("one", "same"), ("two", "same"), ("three", "changed")):
        (tmp_path / checkout / "raft").mkdir(parents=True)
        (tmp_path / checkout / "raft/mod.rs").write_text(text)
    assert source_seed(tmp_path / "one") == source_seed(tmp_path / "two") != source_seed(tmp_path / "three")
