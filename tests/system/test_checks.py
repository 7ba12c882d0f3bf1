"""The test tools themselves: a skip, a typing mistake or a broken checker is never a pass."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from drivers import DRIVERS, RUN_ELSEWHERE, Driver
from harness import CANNOT_RUN, ROOT, wait_until
from recording import check_histories

DRIVERS_WITH_ONLY = [
    path
    for path in sorted(ROOT.glob("tests/*/*"))
    if path.is_file() and os.access(path, os.X_OK) and 'add_argument("--only"' in path.read_text()
    # It passes the option on to a Rust program.
    and path.parent.name != "differential"
]


@pytest.mark.parametrize("driver", DRIVERS_WITH_ONLY, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_mistyped_only_is_refused(driver):
    done = subprocess.run([driver, "--only", "no_such_check"], capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "no_such_check" in done.stderr


@pytest.mark.parametrize(
    ("script", "status", "summary"),
    [
        ("true", 0, "all steps passed"),
        (f"echo SKIPPED needs root; exit {CANNOT_RUN}", 0, "did not run:\nSKIPPED needs root"),
        ("echo '  SKIPPED one of many'", 0, "did not run:\n  SKIPPED one of many"),
        (f"exit {CANNOT_RUN}", CANNOT_RUN, None),
        ("echo SKIPPED one; exit 1", 1, None),
    ],
)
def test_step_reports_skips(tmp_path, script, status, summary):
    def step(*arguments):
        environment = {"PATH": os.environ["PATH"], "XDG_CACHE_HOME": str(tmp_path), "KVORUM_RUN": "1"}
        return subprocess.run([ROOT / "scripts/step", *arguments], env=environment, capture_output=True, text=True)

    assert step("name", "sh", "-c", script).returncode == status
    if summary:
        printed = step("--summary").stdout
        assert summary in printed
        assert ("all steps passed" in printed) == (script == "true")


@pytest.mark.parametrize("checker", ["false", "true"])
def test_checker_that_judges_nothing_ends_the_run(tmp_path, monkeypatch, checker):
    (tmp_path / "round.jsonl").touch()
    monkeypatch.setenv("KVORUM_FAULTS_CHECKER", checker)
    with pytest.raises(SystemExit, match="did not judge"):
        check_histories(tmp_path)


def test_every_executable_is_run():
    executables = {
        str(path.relative_to(ROOT))
        for folder in ("tests", "redis-tests")
        for path in (ROOT / folder).rglob("*")
        if path.is_file() and os.access(path, os.X_OK) and "node_modules" not in path.parts
    }
    listed = {driver.command[0] for driver in DRIVERS} - {"make"} | set(RUN_ELSEWHERE)
    assert executables == listed, "tests/drivers.py must list exactly the executables that exist"


def test_each_name_selects_one_driver():
    for driver in DRIVERS:
        assert [other.name for other in DRIVERS if driver.name in other.name] == [driver.name]


def outcome_of(script, **options):
    """The verdict on a driver that is this shell script, and the reason for it."""
    try:
        Driver("lane_1", "fake", ["sh", "-c", script]).run(lambda _: None, **options)
    except pytest.skip.Exception as skip:
        return "skipped", skip.msg
    except pytest.fail.Exception as failure:
        return "failed", failure.msg
    return "passed", ""


@pytest.mark.parametrize(
    ("script", "verdict", "reason"),
    [
        ("echo nothing SKIPPED", "passed", ""),
        (f"echo SKIPPED needs root; exit {CANNOT_RUN}", "skipped", "needs root"),
        ("echo '  SKIPPED one'; echo '  SKIPPED two'", "skipped", "one; two"),
        (f"exit {CANNOT_RUN}", "skipped", "no reason"),
        ("echo SKIPPED one; exit 1", "failed", "status 1"),
        ("kill -KILL $$", "failed", "status -9"),
    ],
)
def test_verdict_on_a_driver(script, verdict, reason):
    found, message = outcome_of(script)
    assert found == verdict
    assert reason in message


def test_time_limit_kills_the_process_group(tmp_path):
    verdict, reason = outcome_of(f"(trap '' TERM; exec sleep 600) & echo $! >{tmp_path}/pid; wait", limit_s=2)
    assert verdict == "failed"
    assert "killed after 2 s" in reason
    # A zombie has an empty command line.
    child = Path("/proc", (tmp_path / "pid").read_text().strip(), "cmdline")
    wait_until("the driver's child ends", lambda: not child.exists() or not child.read_bytes(), 10)


def test_failure_stops_both_lanes(tmp_path):
    for name in ("pytest.ini", "conftest.py", "test_drivers.py"):
        shutil.copy(ROOT / "tests" / name, tmp_path)
    scripts = [
        ("lane_1", f"until [ -e {tmp_path}/begun ]; do sleep 0.1; done; echo lost $((6 * 7)) writes; exit 1"),
        ("lane_1", f"touch {tmp_path}/too-late"),
        ("lane_2", f"touch {tmp_path}/begun; until [ -e {tmp_path}/kvorum/steps-1-failed ]; do sleep 0.1; done"),
        ("lane_2", f"touch {tmp_path}/too-late"),
    ]
    fakes = [Driver(lane, f"fake-{at}", ["sh", "-c", script]) for at, (lane, script) in enumerate(scripts)]
    (tmp_path / "drivers.py").write_text(f"{(ROOT / 'tests/drivers.py').read_text()}\nDRIVERS = {fakes!r}\n")
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(ROOT / "scripts"),
        "XDG_CACHE_HOME": str(tmp_path),
        "KVORUM_RUN": "1",
        "KVORUM_SIDE_BY_SIDE": "yes",
    }
    options = {"cwd": tmp_path, "env": environment, "stdout": subprocess.PIPE, "text": True}
    step = ROOT / "scripts/step"
    lanes = [
        subprocess.Popen([step, lane, sys.executable, "-m", "pytest", ".", "--exitfirst", "-m", lane], **options)
        for lane in ("lane_1", "lane_2")
    ]
    outputs = [lane.communicate(timeout=120)[0] for lane in lanes]
    assert [lane.returncode for lane in lanes] == [1, 2]
    assert "begun: fake-2" in outputs[1]
    assert not (tmp_path / "too-late").exists()
    summary = subprocess.run([step, "--failed"], **options).stdout
    assert "lost 42 writes" in summary
    assert "lane_2" not in summary


@pytest.mark.parametrize(("crate", "is_found"), [("itoa", True), ("not-a-dependency", False)])
def test_an_advisory_fails_the_dependency_check(tmp_path, crate, is_found):
    # cargo-deny names the folder after the database's address.
    database = tmp_path / "advisory-dbs/advisory-db-3157b0e258782691"
    advisory = database / "crates" / crate / "RUSTSEC-2020-9999.md"
    advisory.parent.mkdir(parents=True)
    fields = f'[advisory]\nid = "RUSTSEC-2020-9999"\npackage = "{crate}"\ndate = "2020-01-01"\n[versions]\npatched = []'
    advisory.write_text(f"```toml\n{fields}\n```\n\n# Planted\n\nA test.\n")
    git = ["git", "-C", database, "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for arguments in (["init"], ["add", "."], ["commit", "-m", "plant"]):
        subprocess.run([*git, *arguments], check=True, capture_output=True)
    cargo_home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    for name in ("registry", "bin", "config.toml"):
        if (cargo_home / name).exists():
            (tmp_path / name).symlink_to(cargo_home / name)

    environment = {**os.environ, "CARGO_HOME": str(tmp_path), "CARGO_NET_OFFLINE": "true", "GIT_ALLOW_PROTOCOL": "file"}
    done = subprocess.run([ROOT / "scripts/check-dependencies"], env=environment, capture_output=True, text=True)
    assert (done.returncode != 0, "RUSTSEC-2020-9999" in done.stderr) == (is_found, is_found), done.stderr
    assert "SKIPPED" not in done.stdout
