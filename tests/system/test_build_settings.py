"""The build fits its settings to the memory, or stops at once."""

import os
import shutil
import subprocess

import pytest
from harness import ROOT

GB = 10**9
V1 = "4:memory:/outer/inner\n1:cpu:/other\n0::/\n"
V2 = "0::/outer/inner\n"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{text}\n")


@pytest.mark.parametrize(
    ("groups", "limits", "expected_mb"),
    [
        pytest.param("", {}, 20480, id="machine"),
        pytest.param(V2, {"outer/inner/memory.max": "max", "outer/memory.max": 5 * GB}, 5000, id="ancestor"),
        pytest.param(V2, {"outer/inner/memory.max": 3 * GB, "outer/memory.max": 5 * GB}, 3000, id="own"),
        pytest.param("0::/", {"memory.max": 6 * GB}, 6000, id="container"),
        pytest.param("0::/", {"memory.max": 64 * GB}, 20480, id="above-the-machine"),
        pytest.param(V1, {"memory/memory.limit_in_bytes": 4 * GB}, 4000, id="v1-container"),
        pytest.param(V1, {"memory/outer/inner/memory.limit_in_bytes": 2**63 - 4096}, 20480, id="v1-unlimited"),
    ],
)
def test_the_lowest_memory_limit_counts(tmp_path, groups, limits, expected_mb):
    write(tmp_path / "proc/meminfo", "MemTotal: 16000000 kB\nMemFree: 1000 kB\nSwapTotal: 4000000 kB")
    write(tmp_path / "proc/self/cgroup", groups)
    for name, limit in limits.items():
        write(tmp_path / "sys/fs/cgroup" / name, limit)
    assert int(subprocess.check_output([ROOT / "scripts/memory-limit", tmp_path])) == expected_mb


@pytest.fixture
def cargo(tmp_path):
    """Runs scripts/cargo on four cores, over a cargo that only prints its jobs and arguments."""
    for name, body in (("cargo", 'echo "jobs=$CARGO_BUILD_JOBS $*"'), ("nproc", "echo 4"), ("rocksdb", ""), ("align-mtimes", "")):
        write(tmp_path / name, f"#!/bin/sh\n{body}")
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    script = shutil.copy(ROOT / "scripts/cargo", tmp_path / "wrapper")

    def run(memory_mb, *arguments):
        command = [script, *arguments]
        return subprocess.run(command, env=environment | {"BUILD_MEMORY_MB": str(memory_mb)}, capture_output=True, text=True)

    return run


@pytest.mark.parametrize(
    ("memory_mb", "arguments", "jobs", "units"),
    [(16000, "build --lib", "", 4), (5000, "build --lib", 2, 32), (5000, "build --tests", 1, 32)],
)
def test_less_memory_means_smaller_units_and_fewer_jobs(cargo, memory_mb, arguments, jobs, units):
    expected = f"jobs={jobs} --config profile.release.package.kvorum.codegen-units={units} {arguments}\n"
    assert cargo(memory_mb, *arguments.split()).stdout == expected


@pytest.mark.parametrize(("memory_mb", "cause"), [(2000, "allows 2000 MB"), ("5G", "a number of megabytes")])
def test_too_little_memory_stops_the_build_before_it_compiles(cargo, memory_mb, cause):
    done = cargo(memory_mb, "build", "--lib")
    assert done.returncode != 0
    assert cause in done.stderr
    assert done.stdout == ""


def test_a_checkout_gets_new_times_only_for_the_sources_that_differ_from_the_last_build(tmp_path):
    def align(checkout, unit_test):
        for name in ("Cargo.toml", "clippy.toml", "build.rs", "src/lib.rs", "tests/a.rs", "examples/a.rs", "benches/a.rs"):
            write(tmp_path / checkout / name, "same")
        write(tmp_path / checkout / "src/unit test.rs", unit_test)
        (tmp_path / checkout / "scripts").mkdir()
        subprocess.run([shutil.copy(ROOT / "scripts/align-mtimes", tmp_path / checkout / "scripts"), tmp_path / "build"], check=True)
        return [(tmp_path / checkout / "src" / name).stat().st_mtime_ns for name in ("lib.rs", "unit test.rs")]

    first, clone, changed, reverted = align("first", "old"), align("clone", "old"), align("changed", "new"), align("reverted", "old")
    assert first == clone
    assert first[0] == changed[0] == reverted[0]
    assert first[1] < changed[1] < reverted[1]
